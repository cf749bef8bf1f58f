//! The authorization code flow with PKCE. The redirect arrives at a loopback listener (RFC 8252 §7.3),
//! or as an address that the user pastes from a browser on another machine.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{RawQuery, State},
    http::StatusCode,
    routing::get,
};
use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_admin::{Failure, Notes};
use chancery_oauth::Grant;
use sha2::{Digest, Sha256};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
    time::timeout,
};
use url::Url;

use crate::browser::OpeningPage;

/// How long a person may take to sign in.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const LAST_PAGE: Duration = Duration::from_secs(1);
/// The default port in the redirect URI with `--paste`. Nothing is expected to listen there.
const UNUSED_PORT: u16 = 47411;

/// An OAuth redirect URI and, unless the user pastes the result, its listener.
pub struct Redirect {
    /// The loopback listener for the redirect, or `None` if the user pastes the redirect URL.
    listener: Option<TcpListener>,
    pub url: String,
    /// The PKCE code verifier (RFC 7636 §4.1) of the last authorization request.
    verifier: String,
}

/// An authorization response with the expected `state`.
pub struct Answer {
    /// The authorization code, or the provider's error.
    result: Result<String, String>,
    issuer: Option<String>,
}

/// The `state` that an authorization response must have.
struct Expected {
    state: String,
}

impl Answer {
    pub const fn has_issuer(&self) -> bool {
        self.issuer.is_some()
    }

    /// The authorization code, after checking `iss` (RFC 9207 §2.4).
    pub fn code(
        self,
        is_own: impl Fn(&str) -> bool,
        needs_signing_key: bool,
    ) -> Result<String, Failure> {
        let why = match (self.issuer, self.result) {
            (Some(issuer), _) if !is_own(&issuer) => {
                format!("the response names another issuer, `{issuer:.200}`, so it was not used")
            }
            (None, Ok(_)) if needs_signing_key => {
                "the response lacks the `iss` parameter that the provider announces, so another \
                 server may have sent it, and it was not used"
                    .to_owned()
            }
            (_, Ok(code)) => return Ok(code),
            (_, Err(why)) => format!("the identity provider returned an error: {why}"),
        };
        Err(Failure::refused(why).next(
            "run `chancery login` again; if the problem persists, contact the identity provider's \
             administrator",
        ))
    }
}

impl Redirect {
    /// Listens for the redirect on a loopback port; 0 means any free port.
    pub async fn listen(port: u16) -> Result<Self, Failure> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|error| {
            Failure::local(format_args!("cannot listen on 127.0.0.1:{port}: {error}")).next(
                "choose another port with --port, or use --paste to sign in without a local \
                     listener",
            )
        })?;
        let port = listener.local_addr().map_err(Failure::local)?.port();
        Ok(Self {
            listener: Some(listener),
            ..Self::pasted(port)
        })
    }

    /// A redirect that the user pastes. PKCE makes its code useless to anyone else who sees it.
    pub fn pasted(port: u16) -> Self {
        let port = if port == 0 { UNUSED_PORT } else { port };
        Self {
            listener: None,
            verifier: String::new(),
            url: format!("http://127.0.0.1:{port}/"),
        }
    }

    /// The grant that redeems the code of an [`Answer`].
    pub fn grant<'a>(&'a self, code: &'a str) -> Grant<'a> {
        Grant::AuthorizationCode {
            code,
            redirect_uri: &self.url,
            verifier: &self.verifier,
        }
    }

    /// Sends the user to the authorization endpoint `page`, and returns the authorization response.
    /// The OAuth parameters are appended to any query that `page` already has.
    pub async fn authorize(
        &mut self,
        mut page: Url,
        client_id: &str,
        notes: Notes,
    ) -> Result<Answer, Failure> {
        let expected = Expected {
            state: random_text()?,
        };
        self.verifier = random_text()?;
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&self.verifier));
        page.query_pairs_mut().extend_pairs([
            ("response_type", "code"),
            ("client_id", client_id),
            ("redirect_uri", &self.url),
            ("state", &expected.state),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        if let Some(listener) = self.listener.take() {
            notes.tell(&format!(
                "to sign in, open this URL in your browser:\n  {page}"
            ));
            let _page = OpeningPage::show(page.as_str(), notes)?;
            received_answer(listener, expected).await
        } else {
            let text = format!(
                "to sign in, open this URL in a browser on any machine:\n  {page}\nthe browser then \
                 fails to load a page at {}. Paste that page's full address here:",
                self.url
            );
            notes.tell(&text);
            pasted_answer(&expected).await
        }
    }
}

fn random_text() -> Result<String, Failure> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(Failure::local)?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

impl Expected {
    /// Extracts the authorization code or error from a redirect's query string. Returns `None` if
    /// `state` does not match this sign-in.
    fn answer(&self, query: &str) -> Option<Answer> {
        let value = |name: &str| {
            let mut pairs = form_urlencoded::parse(query.as_bytes());
            let found = pairs.find(|(key, _)| key == name);
            found.map(|(_, value)| value.into_owned())
        };
        if value("state").as_ref() != Some(&self.state) {
            return None;
        }
        let result = value("code").ok_or_else(|| {
            let why = value("error_description").or_else(|| value("error"));
            why.unwrap_or_else(|| "the sign-in response has no authorization code".to_owned())
        });
        let issuer = value("iss");
        Some(Answer { result, issuer })
    }

    fn answer_in_address(&self, address: &str) -> Option<Answer> {
        let (_, query) = address.trim().split('#').next()?.split_once('?')?;
        self.answer(query)
    }
}

async fn pasted_answer(expected: &Expected) -> Result<Answer, Failure> {
    let line = tokio::task::spawn_blocking(|| io::stdin().lines().next().transpose()).await;
    let line = line.map_err(Failure::local)?.map_err(Failure::local)?;
    let answer = line.and_then(|address| expected.answer_in_address(&address));
    answer.ok_or_else(|| {
        Failure::usage("the pasted text is not the address that this sign-in redirected to").next(
            "run `chancery login --paste` again, and paste the whole address that begins with \
             `http://127.0.0.1`",
        )
    })
}

async fn received_answer(listener: TcpListener, expected: Expected) -> Result<Answer, Failure> {
    let (answers, mut answered) = mpsc::channel(1);
    let pages = Router::new()
        .route("/", get(come_back))
        .route("/{*path}", get(come_back))
        .with_state((Arc::new(expected), answers));
    let (stop, stopped) = oneshot::channel::<()>();
    let serving = axum::serve(listener, pages).with_graceful_shutdown(async {
        let _ = stopped.await;
    });
    let serving = tokio::spawn(serving.into_future());
    let answer = timeout(WAIT_TIMEOUT, answered.recv()).await;
    drop(stop);
    // Give the server time to finish sending the result page to the browser.
    let _ = timeout(LAST_PAGE, serving).await;
    let answer = answer.map_err(|_| {
        Failure::refused("the sign-in was not completed within 10 minutes")
            .next("run `chancery login` again")
    })?;
    answer.ok_or_else(|| {
        Failure::local("the sign-in ended without a response from the identity provider")
    })
}

async fn come_back(
    State((expected, answers)): State<(Arc<Expected>, mpsc::Sender<Answer>)>,
    RawQuery(query): RawQuery,
) -> (StatusCode, &'static str) {
    let Some(answer) = expected.answer(&query.unwrap_or_default()) else {
        let said = "This response does not belong to the running `chancery` command. Continue \
             on the page where you started to sign in.";
        return (StatusCode::BAD_REQUEST, said);
    };
    let said = match &answer.result {
        Ok(_) => "Return to the terminal, where `chancery` continues. You can close this page.",
        Err(_) => "You are not signed in. See the terminal for the reason.",
    };
    // Only the first authorization response is used.
    let _ = answers.try_send(answer);
    (StatusCode::OK, said)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pasted_redirect_url_must_match_the_authorization_request() {
        let expected = Expected {
            state: "s".to_owned(),
        };
        let answer = |query| expected.answer_in_address(&format!(" http://127.0.0.1:1/{query}\r"));
        for other in ["", "?code=c", "?code=c&state=t"] {
            assert!(answer(other).is_none(), "{other}");
        }
        for (query, needs_signing_key, expected) in [
            ("?code=a%2Fb&state=s#", false, "a/b"),
            ("?code=a%2Fb&state=s&iss=own", true, "a/b"),
            ("?error=declined&state=s", false, "an error: declined"),
            ("?code=c&state=s&iss=other", false, "another issuer"),
            ("?code=c&state=s", true, "lacks the `iss`"),
        ] {
            let code = answer(query)
                .unwrap()
                .code(|it| it == "own", needs_signing_key);
            let text = code.unwrap_or_else(|it| it.message);
            assert!(text.contains(expected), "{query}: {text}");
        }
    }
}
