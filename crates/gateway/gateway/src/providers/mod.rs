//! Short-lived credentials, which a connection's provider issues for each agent.
//!
//! ```text
//! Provider ─► cache: by agent and narrowing ─► fetch: [assertion ─►] token endpoint
//!                                                └ Source: aws, github, oauth, federation
//! ```

pub(crate) mod aws;
mod cache;
mod federation;
mod fetch;
mod github;
mod oauth;

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use chancery_client::v1;
use chancery_connection::{
    Authority, Refusal,
    provider::{Kind, Settings, check_secret, split_url},
};
use chancery_credential::{Claims, SpiffeId};
use http::{HeaderMap, Response, StatusCode, header, request};
use serde_json::Value;
use tokio::time::Instant;

use self::cache::Cache;
pub(crate) use self::fetch::Caller;
use crate::{
    accounts::{Account, sign_in_needed},
    hygiene::normalized_path,
    issued::{FetchedCredential, Issued},
    refusals::CREDENTIAL_CALL,
    scrub::Text,
};

/// The protocol of one kind of provider. It does no I/O.
trait Source: Send + Sync {
    /// Completes a `POST` to the token URL, and returns it with its body.
    fn request(
        &self,
        post: request::Builder,
        requested: &CredentialRequest<'_>,
    ) -> Result<(request::Builder, String), Refusal>;

    /// Extracts the credential from the body of a successful response. By default, parses an OAuth
    /// token response, which most providers send.
    fn answer(&self, body: &[u8]) -> Option<FetchedCredential> {
        oauth::answer(body)
    }

    /// Extracts the cause from an error response.
    fn problem(&self, response: &Response<bytes::Bytes>) -> ProviderError;

    /// Describes the credential for the output of `chancery connection test`.
    fn describe(&self, _agent: &SpiffeId, _narrowing: &str) -> String {
        "an access token".to_owned()
    }

    /// The narrowing: a provider-specific description of the limits to request for this token's
    /// credential. An agent's tokens with the same narrowing share a credential.
    fn narrowing(&self, _token: &Claims) -> Result<String, Refusal> {
        Ok(String::new())
    }

    /// Whether a [`normalized_path`] other than the token URL's issues or manages credentials.
    fn is_credential_path(&self, _path: &str) -> bool {
        false
    }

    /// Adds the headers that the API needs besides the credential.
    fn add_headers(&self, _headers: &mut HeaderMap) {}
}

/// The agent for which a credential is requested, and the credential's limits.
struct CredentialRequest<'a> {
    agent: &'a SpiffeId,
    narrowing: &'a str,
    /// The JWT that proves the agent's identity. Empty if the provider takes a secret instead.
    assertion: &'a str,
}

/// Why a provider did not issue a credential. `code` and `detail` are quoted from its response.
#[derive(Default)]
struct ProviderError {
    code: String,
    detail: String,
    hint: &'static str,
    /// Whether a retry may succeed, although the status does not say so.
    is_temporary: bool,
    /// How long to wait if the headers do not say.
    default_wait: Option<Duration>,
}

/// The provider of one version of a connection, with the credentials that it has issued.
pub(crate) struct Provider {
    kind: Kind,
    source: Box<dyn Source>,
    server: Arc<Authority>,
    target: String,
    /// The token URL's [`normalized_path`].
    token_path: String,
    /// A secret that is sent to the provider.
    client_secret: Option<Text>,
    cache: Cache,
    /// The connection's OAuth account, which takes the place of the cache and of fetches.
    pub(crate) account: OnceLock<Arc<Account>>,
}

impl Provider {
    /// `secret` is empty if the connection has none.
    pub(crate) fn new(
        provider: &v1::Provider,
        secret: &[u8],
        trust_domain: &str,
    ) -> Result<Self, String> {
        let settings = Settings::parse(provider).map_err(|error| error.to_string())?;
        let (kind, url) = (settings.kind, settings.token_url());
        if kind.has_secret() {
            check_secret(kind, secret).map_err(|error| error.to_string())?;
        }
        let (server, target) = split_url(&url).ok_or("the provider's token URL is invalid")?;
        let source: Box<dyn Source> = match kind {
            Kind::Aws => Box::new(aws::Sts::new(&settings, trust_domain)),
            Kind::GitHubApp => Box::new(github::App::new(&settings, secret)?),
            Kind::OAuth | Kind::Account => Box::new(oauth::Client::new(settings, secret)?),
            Kind::OpenAi => Box::new(federation::OpenAi(settings)),
            Kind::Anthropic => Box::new(federation::Anthropic(settings)),
        };
        Ok(Self {
            kind,
            source,
            server: Arc::new(server),
            target: target.to_owned(),
            token_path: normalized_path(target),
            client_secret: (kind == Kind::OAuth).then(|| Text::new(secret.to_vec())),
            cache: Cache::default(),
            account: OnceLock::new(),
        })
    }

    /// Whether requests are signed, so that the secret part of a credential is never sent.
    pub(crate) fn signs(&self) -> bool {
        self.kind == Kind::Aws
    }

    /// The byte strings to scrub because the provider could echo them: the client secret, if any.
    pub(crate) fn scrub_patterns(&self) -> Vec<Text> {
        self.client_secret.iter().cloned().collect()
    }

    /// Refuses a path that issues credentials, on any host, because a server may have several
    /// names. AWS has one path for all of STS, so [`aws::Call`] decides there.
    pub(crate) fn check_path(&self, path: &str) -> Result<(), Refusal> {
        if self.signs() {
            return Ok(());
        }
        let path = normalized_path(path);
        let rest = path.strip_prefix(&self.token_path);
        let is_below = |rest: &str| !self.token_path.is_empty() && rest.starts_with(['/', '.']);
        match rest.is_some_and(|it| it.is_empty() || is_below(it))
            || self.source.is_credential_path(&path)
        {
            true => Err(credential_call()),
            false => Ok(()),
        }
    }

    /// The cached credential for the caller's token, or else a new one.
    pub(crate) async fn credential(
        self: &Arc<Self>,
        caller: &Caller<'_>,
    ) -> Result<Arc<Issued>, Refusal> {
        if self.kind == Kind::Account {
            let missing = || sign_in_needed(&caller.spec.name, "nobody has signed in yet");
            let account = self.account.get().ok_or_else(missing)?;
            return account.credential(caller.spec, None).await;
        }
        let narrowing = self.source.narrowing(caller.token)?;
        let fetch = || fetch::start(self, caller, &narrowing);
        self.cache
            .get(caller.token.acting_agent(), &narrowing, fetch)
            .await
    }

    pub(crate) fn add_headers(&self, headers: &mut HeaderMap) {
        self.source.add_headers(headers);
    }

    /// Discards a credential that the API no longer accepts. The request is not sent again.
    pub(crate) fn observe<B>(&self, token: &Claims, used: &Issued, response: &Response<B>) {
        if response.status() == StatusCode::UNAUTHORIZED
            || self.signs() && aws::is_expired(response.headers())
        {
            (self.cache).discard(token.acting_agent(), |_, it| {
                it.answer.token == used.answer.token
            });
        }
    }

    /// Discards the credential for this token, so that the next request fetches one.
    pub(crate) fn discard(&self, token: &Claims) -> Result<(), Refusal> {
        let narrowing = self.source.narrowing(token)?;
        self.cache
            .discard(token.acting_agent(), |key, _| key == narrowing);
        Ok(())
    }

    pub(crate) fn describe(&self, token: &Claims) -> Result<String, Refusal> {
        Ok(self
            .source
            .describe(token.acting_agent(), &self.source.narrowing(token)?))
    }

    pub(crate) fn sweep(&self) {
        self.cache.sweep(Instant::now());
    }
}

fn credential_call() -> Refusal {
    CREDENTIAL_CALL.because(
        "this call issues or manages credentials, which an agent may never hold: call the API \
         directly, and the gateway authenticates the request",
    )
}

fn with_form<'a>(
    post: request::Builder,
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> (request::Builder, String) {
    let form = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish();
    (
        post.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded"),
        form,
    )
}

/// The first string that a JSON body has at one of these pointers, or the empty string.
fn json_text(body: &[u8], pointers: &[&str]) -> String {
    let json: Value = serde_json::from_slice(body).unwrap_or_default();
    let text = pointers.iter().find_map(|it| json.pointer(it)?.as_str());
    text.unwrap_or_default().to_owned()
}

#[cfg(any(test, fuzzing))]
pub(crate) fn read_as_every_kind(body: &[u8]) -> Vec<FetchedCredential> {
    [aws::answer, github::answer, oauth::answer]
        .iter()
        .filter_map(|read| read(body))
        .collect()
}

#[cfg(test)]
mod tests;
