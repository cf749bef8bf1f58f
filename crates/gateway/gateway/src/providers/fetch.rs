//! One attempt to get a credential from a provider.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use chancery_client::{Accepted, Client, Error, Verifier, v1};
use chancery_connection::{Authority, Refusal};
use futures::future::BoxFuture;
use http::{Request, Response, header};
use metrics::Counter;
use tokio::time::{Instant, timeout};
use zeroize::Zeroizing;

use super::{
    CredentialRequest, FetchedCredential, Issued, Provider, ProviderError,
    cache::{Failure, Outcome},
};
use crate::{
    credential::scrub_patterns,
    dial::{self, Dialer},
    issued::retry_after,
    refusals::{self, ADDRESS, PROVIDER_REFUSED, PROVIDER_UNAVAILABLE},
    scrub::{Scrubber, Text},
    telemetry::Meters,
};

/// The time limit for minting the assertion and getting the provider's response, together.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Only this many trailing bytes of a credential are scrubbed; the rest is useless without them. A
/// scrubber for a whole JWT would take hundreds of kilobytes for each agent.
const SCRUBBED_BYTES: usize = 48;
/// Longer words are omitted when a provider's error is quoted, because they may be part of the
/// assertion.
const MAX_WORD_BYTES: usize = 40;
const MAX_WORDS: usize = 40;

/// The token and the connection for which a credential is needed, and the clients that fetch it.
pub(crate) struct Caller<'a> {
    pub(crate) client: &'a Client,
    pub(crate) verifier: &'a Verifier,
    pub(crate) dialer: &'a Arc<Dialer>,
    pub(crate) spec: &'a v1::ConnectionSpec,
    pub(crate) meters: &'a Meters,
    pub(crate) token: &'a Accepted,
    /// The token as it was sent.
    pub(crate) bearer: &'a str,
}

/// Creates a fetch that can outlive the request. Its socket is closed if the request's token is
/// revoked.
pub(super) fn start(
    provider: &Arc<Provider>,
    caller: &Caller<'_>,
    narrowing: &str,
) -> BoxFuture<'static, Outcome> {
    let (provider, narrowing) = (provider.clone(), narrowing.to_owned());
    let (client, verifier) = (caller.client.clone(), caller.verifier.clone());
    let dialer = caller.dialer.clone();
    let (spec, meters) = (caller.spec.clone(), caller.meters.clone());
    let (token, bearer) = (
        caller.token.clone(),
        Zeroizing::new(caller.bearer.to_owned()),
    );
    Box::pin(async move {
        let caller = Caller {
            client: &client,
            verifier: &verifier,
            dialer: &dialer,
            spec: &spec,
            meters: &meters,
            token: &token,
            bearer: &bearer,
        };
        let outcome = timeout(TIMEOUT, fetch(&provider, &caller, &narrowing)).await;
        let outcome = outcome.unwrap_or_else(|_| {
            let late = format!(
                "{} issued no credential within {TIMEOUT:?}: try again",
                provider.server
            );
            Err(Failure::Provider(PROVIDER_UNAVAILABLE.because(late)))
        });
        let Err(Failure::Provider(refusal) | Failure::Token(refusal)) = &outcome else {
            meters.fetch_issued.increment(1);
            return outcome;
        };
        match refusal.retry_after {
            Some(_) => meters.fetch_unavailable.increment(1),
            None => meters.fetch_refused.increment(1),
        }
        if let Err(ended) = verifier.hold(&token) {
            return Err(Failure::Token(refusals::ended(&ended)));
        }
        let (connection, agent) = (&spec.name, token.acting_agent().as_str());
        tracing::warn!(
            connection,
            agent,
            reason = refusal.reason,
            "cannot get a credential; see `chancery connection test`"
        );
        outcome
    })
}

async fn fetch(provider: &Provider, caller: &Caller<'_>, narrowing: &str) -> Outcome {
    let server = &provider.server;
    let assertion = match provider.kind.has_secret() {
        true => Zeroizing::default(),
        false => mint_assertion(caller).await?,
    };
    let post = Request::post(&provider.target)
        .header(header::HOST, server.to_string())
        .header(header::USER_AGENT, "chancery-gateway")
        .header(header::ACCEPT_ENCODING, "identity");
    let requested = CredentialRequest {
        agent: caller.token.acting_agent(),
        narrowing,
        assertion: &assertion,
    };
    let (post, body) = provider
        .source
        .request(post, &requested)
        .map_err(Failure::Provider)?;
    let request = post
        .header(header::CONTENT_LENGTH, body.len())
        .body(body.into());
    let request = request.map_err(|_| refused("the provider's token URL is invalid".to_owned()))?;
    let hold = caller.verifier.hold(caller.token);
    let hold = hold.map_err(|ended| Failure::Token(refusals::ended(&ended)))?;
    let requested_at = Instant::now();
    let response = dial::exchange(caller.dialer, hold, server, request).await;
    let response = response.map_err(|refusal| {
        Failure::Provider(match refusal.reason == ADDRESS.as_str() {
            true => refusal,
            false => PROVIDER_UNAVAILABLE
                .because(format!("cannot get a credential: {}", refusal.message)),
        })
    })?;
    if !response.status().is_success() {
        return Err(Failure::Provider(provider.refusal(&response)));
    }
    let answer = provider.source.answer(response.body()).ok_or_else(|| {
        refused(format!(
            "{server} answered without a usable bearer credential, or with an expired one: check \
             the connection's token URL, the gateway's clock, and that any `token_type` is `Bearer`"
        ))
    })?;
    let scrubber = scrubber(provider, &answer, caller)?;
    Ok(Arc::new(Issued {
        answer,
        scrubber,
        requested_at,
    }))
}

async fn mint_assertion(caller: &Caller<'_>) -> Result<Zeroizing<String>, Failure> {
    let request = v1::MintAssertionRequest {
        token: caller.bearer.to_owned(),
        ..Default::default()
    };
    match caller.client.send(request).await {
        Ok(response) => Ok(Zeroizing::new(response.assertion)),
        Err(Error::Refused(refusal)) if refusal.retry_after.is_none() => {
            let message = format!("the cluster refused an assertion for the provider: {refusal}");
            Err(Failure::Token(PROVIDER_REFUSED.because(message)))
        }
        Err(error) => {
            let message = format!("the cluster issued no assertion for the provider: {error}");
            Err(Failure::Provider(PROVIDER_UNAVAILABLE.because(message)))
        }
    }
}

fn scrubber(
    provider: &Provider,
    answer: &FetchedCredential,
    caller: &Caller<'_>,
) -> Result<Scrubber, Failure> {
    let mut texts = provider.scrub_patterns();
    let placements = caller.spec.upstreams.iter().flat_map(|it| &it.credential);
    texts.extend(placements.flat_map(|it| scrub_patterns(it, answer.token.as_bytes())));
    scrubber_of(texts, answer, caller.meters.scrubbed.clone()).map_err(|it| refused(it.to_string()))
}

/// Builds a scrubber for the last [`SCRUBBED_BYTES`] of each of `texts`, and of an AWS session's
/// secret key and token.
pub(super) fn scrubber_of(
    mut texts: Vec<Text>,
    answer: &FetchedCredential,
    found: Counter,
) -> Result<Scrubber, aho_corasick::BuildError> {
    let token = answer.token.as_bytes();
    if let Some(keys) = &answer.aws_keys {
        texts.extend([keys.secret_access_key().as_bytes(), token].map(|it| Text::new(it.into())));
    }
    for text in &mut texts {
        let excess = text.len().saturating_sub(SCRUBBED_BYTES);
        text.drain(..excess);
    }
    let scrubber = Scrubber::new(&texts, found)?;
    if answer.aws_keys.is_none() {
        return Ok(scrubber);
    }
    // S3's errors have the canonical request, with the session token, also in spaced hex.
    let end = token
        .iter()
        .skip(token.len().saturating_sub(SCRUBBED_BYTES));
    let digits = Zeroizing::new(end.map(|it| format!("{it:02x}")).collect::<Vec<_>>());
    scrubber.with(&Text::new(digits.join(" ").into()))
}

fn refused(message: String) -> Failure {
    Failure::Provider(PROVIDER_REFUSED.because(message))
}

impl Provider {
    /// The refusal for a response that is not a success. The caller scrubs the client secret.
    pub(super) fn refusal(&self, response: &Response<Bytes>) -> Refusal {
        self.source
            .problem(response)
            .refusal(&self.server, response)
    }
}

impl ProviderError {
    pub(super) fn refusal(self, server: &Authority, response: &Response<Bytes>) -> Refusal {
        let Self {
            code,
            detail,
            hint,
            is_temporary,
            default_wait,
        } = self;
        let status = response.status().as_u16();
        let words = code
            .split_whitespace()
            .chain(detail.split_whitespace())
            .take(MAX_WORDS);
        let is_safe =
            |it: &str| it.len() <= MAX_WORD_BYTES && it.bytes().all(|it| it.is_ascii_graphic());
        let said: String = words
            .flat_map(|it| [" ", if is_safe(it) { it } else { "..." }])
            .collect();
        if is_temporary || matches!(status, 408 | 429 | 500..) {
            let message =
                format!("{server} cannot issue a credential now ({status}{said}): try again");
            let refusal = PROVIDER_UNAVAILABLE.because(message);
            return Refusal {
                retry_after: retry_after(response.headers())
                    .or(default_wait)
                    .or(refusal.retry_after),
                ..refusal
            };
        }
        let hint = match status {
            300..400 => "redirects are not followed, so set the final URL in the connection",
            _ => hint,
        };
        PROVIDER_REFUSED.because(format!(
            "{server} refused to issue a credential ({status}{said}): {hint}"
        ))
    }
}
