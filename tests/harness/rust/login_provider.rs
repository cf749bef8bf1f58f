//! An OpenID Connect provider at which people log in. Its refresh tokens rotate, and using one twice
//! ends the session.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, BufRead, BufReader, Write},
    process::{Command, Stdio},
    sync::Arc,
};

use axum::{Json, Router, http::StatusCode, routing::post};
use jsonwebtoken::{Algorithm, EncodingKey, Header};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};

use crate::{
    platform::{IdentityProvider, KEY_ID, now_s},
    until::until,
};

/// The OAuth client's ID.
pub const CLIENT_ID: &str = "chancery";

/// What the provider knows, and how it behaves.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent habits")]
pub struct Accounts {
    /// The groups of each user who is not only in `staff`.
    pub groups: BTreeMap<String, Vec<&'static str>>,
    /// Maps a user's `sub` to their user name, where the two differ.
    pub names: BTreeMap<String, String>,
    /// The number of seconds by which ID tokens are backdated.
    pub backdates_s: u64,
    /// Whether a refreshed ID token lacks the groups.
    pub omits_groups: bool,
    /// Whether revoking one refresh token ends all sessions.
    pub revokes_all: bool,
    /// The users whose refresh tokens are refused.
    pub disabled: BTreeSet<String>,
    /// Whether the token endpoint answers with status 503.
    pub is_down: bool,
    /// Whether a refresh returns no ID token.
    pub omits_id_tokens: bool,
    /// The sessions whose refreshes wait, by number.
    pub held: BTreeSet<usize>,
    /// The number of refreshes that are waiting.
    pub waiting: usize,
    /// Every session, in the order of the logins.
    pub sessions: Vec<Session>,
}

impl Accounts {
    fn id_token(
        &self,
        user: &str,
        mut claims: Value,
        is_refresh: bool,
        key: &EncodingKey,
    ) -> String {
        claims["sub"] = json!(user);
        claims["preferred_username"] = json!(self.names.get(user).map_or(user, |it| it));
        if !(is_refresh && self.omits_groups) {
            claims["groups"] = json!(self.groups.get(user).unwrap_or(&vec!["staff"]));
        }
        let header = Header {
            kid: Some(KEY_ID.to_owned()),
            ..Header::new(Algorithm::RS256)
        };
        jsonwebtoken::encode(&header, &claims, key).unwrap()
    }
}

/// One login at the provider.
#[derive(Default)]
pub struct Session {
    /// Its user.
    pub user: String,
    /// The number of successful refreshes.
    pub refreshes: usize,
    /// Whether its refresh token is refused.
    pub has_ended: bool,
}

/// The provider. Its server runs until it is dropped.
pub struct LoginProvider {
    /// Its URL and its root certificate.
    pub server: IdentityProvider,
    key: EncodingKey,
    accounts: Arc<Mutex<Accounts>>,
}

struct Endpoint {
    issuer: String,
    key: EncodingKey,
    accounts: Arc<Mutex<Accounts>>,
}

fn field(form: &str, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(form.as_bytes());
    pairs.find(|it| it.0 == name).map(|it| it.1.into())
}

/// A refresh token is `refresh-SESSION-GENERATION`.
fn numbers(token: &str) -> (usize, usize) {
    let (session, generation) = token["refresh-".len()..].split_once('-').unwrap();
    (session.parse().unwrap(), generation.parse().unwrap())
}

impl Endpoint {
    async fn token(&self, form: &str) -> (StatusCode, Json<Value>) {
        let presented = field(form, "refresh_token").map(|it| numbers(&it));
        if let Some((number, _)) = presented {
            self.accounts.lock().waiting += 1;
            until("the refresh was released", async || {
                (!self.accounts.lock().held.contains(&number)).then_some(())
            })
            .await;
            self.accounts.lock().waiting -= 1;
        }
        let accounts = &mut *self.accounts.lock();
        if accounts.is_down {
            return (StatusCode::SERVICE_UNAVAILABLE, Json(Value::Null));
        }
        let mut claims = json!({ "iss": self.issuer, "aud": field(form, "client_id"), "iat": now_s() - accounts.backdates_s, "exp": now_s() + 300 });
        let number = if let Some((number, generation)) = presented {
            let session = &mut accounts.sessions[number];
            session.has_ended |= generation != session.refreshes;
            if session.has_ended || accounts.disabled.contains(&session.user) {
                return (
                    StatusCode::BAD_REQUEST,
                    Json(json!({ "error": "invalid_grant" })),
                );
            }
            session.refreshes += 1;
            number
        } else {
            let code = field(form, "code").unwrap();
            let (user, nonce) = code.split_once('.').unwrap();
            claims["nonce"] = nonce.into();
            accounts.sessions.push(Session {
                user: user.to_owned(),
                ..Session::default()
            });
            accounts.sessions.len() - 1
        };
        let Session {
            user, refreshes, ..
        } = &accounts.sessions[number];
        let id_token = accounts.id_token(user, claims, presented.is_some(), &self.key);
        let tokens = json!({
            "access_token": "unused",
            "token_type": "Bearer",
            "refresh_token": format!("refresh-{number}-{refreshes}"),
            "id_token": (presented.is_none() || !accounts.omits_id_tokens).then_some(id_token),
        });
        (StatusCode::OK, Json(tokens))
    }
}

impl LoginProvider {
    /// Starts the server.
    pub async fn start() -> Self {
        let accounts = Arc::new(Mutex::new(Accounts::default()));
        let signing_key = Mutex::new(None);
        let routes = |issuer: &str, key: &EncodingKey| {
            *signing_key.lock() = Some(key.clone());
            let endpoint = Arc::new(Endpoint {
                issuer: issuer.to_owned(),
                key: key.clone(),
                accounts: accounts.clone(),
            });
            let accounts = accounts.clone();
            let revoke = async move |form: String| {
                let (number, _) = numbers(&field(&form, "token").unwrap());
                let accounts = &mut *accounts.lock();
                for (index, session) in accounts.sessions.iter_mut().enumerate() {
                    session.has_ended |= index == number || accounts.revokes_all;
                }
            };
            Router::new()
                .route(
                    "/token",
                    post(async move |form: String| endpoint.token(&form).await),
                )
                .route("/revoke", post(revoke))
        };
        let server = IdentityProvider::start_with(routes).await;
        let key = signing_key.into_inner().unwrap();
        Self {
            server,
            key,
            accounts,
        }
    }

    /// Returns an ID token for `user`, valid for five minutes.
    pub fn id_token(&self, user: &str) -> String {
        let claims = json!({ "iss": self.server.url, "aud": CLIENT_ID, "iat": now_s(), "exp": now_s() + 300 });
        self.accounts().id_token(user, claims, false, &self.key)
    }

    /// Reads or changes the provider's state.
    pub fn accounts(&self) -> MutexGuard<'_, Accounts> {
        self.accounts.lock()
    }

    /// Runs a `chancery login` command as `user`. Returns whether it succeeded, and its output.
    pub fn log_in(&self, mut command: Command, user: &str) -> (bool, String) {
        let (reader, writer) = io::pipe().unwrap();
        command.arg("--paste").stdin(Stdio::piped());
        command.stdout(writer.try_clone().unwrap()).stderr(writer);
        let mut process = command.spawn().unwrap();
        drop(command);
        let mut printed = String::new();
        for line in BufReader::new(reader).lines().map(Result::unwrap) {
            if let Some((_, query)) = line.split_once(&format!("{}/authorize?", self.server.url)) {
                let [state, nonce] = ["state", "nonce"].map(|it| field(query, it).unwrap());
                let address = format!("http://127.0.0.1/?state={state}&code={user}.{nonce}");
                writeln!(process.stdin.as_ref().unwrap(), "{address}").unwrap();
            }
            printed.extend([&line, "\n"]);
        }
        (process.wait().unwrap().success(), printed)
    }
}
