//! Stage 5: attaches the connection's stored secret or a short-lived credential, or signs with one.

use std::{sync::Arc, time::SystemTime};

use chancery_connection::Refusal;
use futures::future::BoxFuture;
use http::{HeaderMap, uri::PathAndQuery};

use super::{reserved::Reserved, state::State};
use crate::{
    body::RequestBody,
    budgets::Charge,
    connections::Upstream,
    credential::Credential,
    issued::Issued,
    providers::{Caller, Provider, aws},
    refusals::{INVALID_TARGET, PROVIDER_REFUSED},
    upstream::Head,
    websocket,
};

/// A request with its credential. It may be signed, so nothing may change it any more.
pub(super) struct Credentialed<'a> {
    state: Box<State<'a>>,
    charge: Charge,
    /// The path and query that are sent. The query may contain the credential.
    target: PathAndQuery,
}

/// Gets the agent's short-lived credential from a provider. Tests implement it without a network.
pub(super) trait FetchCredential: Sync {
    fn fetch<'a>(
        &'a self,
        provider: &'a Arc<Provider>,
    ) -> BoxFuture<'a, Result<Arc<Issued>, Refusal>>;
}

impl FetchCredential for Caller<'_> {
    fn fetch<'a>(
        &'a self,
        provider: &'a Arc<Provider>,
    ) -> BoxFuture<'a, Result<Arc<Issued>, Refusal>> {
        Box::pin(provider.credential(self))
    }
}

impl<'a> Reserved<'a> {
    /// The token may be revoked during a fetch. The socket checks it again before every write.
    pub(super) async fn attach_credential(
        self,
        credentials: &dyn FetchCredential,
    ) -> Result<Credentialed<'a>, Refusal> {
        let (mut state, charge) = self.into_parts();
        let mut target = state.route.target.as_str().to_owned();
        if state.is_handshake() {
            websocket::announce(&mut state.head.headers);
        }
        if !state.is_anonymous {
            for credential in &state.upstream.credentials {
                credential.attach(&mut state.head.headers, &mut target);
            }
        }
        if let Some(provider) = state.provider.filter(|_| !state.is_anonymous) {
            // A long body cannot be sent again if a refresh ends the token.
            let is_streamed = matches!(state.body, RequestBody::Streamed(..));
            if let Some(account) = provider.account.get().filter(|_| is_streamed) {
                account.await_refresh().await;
            }
            let issued = credentials.fetch(provider).await?;
            let issued = attach_issued(&mut state, provider, issued, &mut target)?;
            state.stream.issued.get_or_init(|| issued);
        }
        let target = PathAndQuery::try_from(target);
        let target = target.map_err(|_| INVALID_TARGET.because("the URL is too long"))?;
        Ok(Credentialed {
            state,
            charge,
            target,
        })
    }
}

impl<'a> Credentialed<'a> {
    pub(super) fn into_parts(self) -> (Box<State<'a>>, Charge, PathAndQuery) {
        (self.state, self.charge, self.target)
    }
}

/// Attaches a short-lived credential, or signs with it. Returns the credential with a scrubber that
/// covers everything that was attached.
fn attach_issued(
    state: &mut State<'_>,
    provider: &Provider,
    issued: Arc<Issued>,
    target: &mut String,
) -> Result<Arc<Issued>, Refusal> {
    let (head, upstream) = (&mut state.head, state.upstream);
    if let Some(keys) = &issued.answer.aws_keys {
        let scope = aws::Scope::of(state.aws.as_ref().and_then(|saved| saved.scope.as_ref()))?;
        let url = format!("https://{}{target}", upstream.uri_authority);
        let signature = scope.sign(keys, head, &url, state.body.buffered(), SystemTime::now())?;
        return issued.with_signature(&signature).map(Arc::new);
    }
    let credential = (upstream.placement.as_ref())
        .and_then(|it| Credential::new(it, issued.answer.token.as_bytes()))
        .ok_or_else(|| PROVIDER_REFUSED.because("no header can carry the provider's credential"))?;
    credential.attach(&mut head.headers, target);
    provider.add_headers(&mut head.headers);
    Ok(issued)
}

/// Replaces the bearer token of a request that has been through this stage. `target` is its path and
/// query without a credential.
pub(super) fn replace_token(
    mut head: Head,
    upstream: &Upstream,
    target: &str,
    issued: &Issued,
) -> Option<Head> {
    let mut target = target.to_owned();
    Credential::new(upstream.placement.as_ref()?, issued.answer.token.as_bytes())?
        .attach(&mut head.headers, &mut target);
    head.target = PathAndQuery::try_from(target).ok()?;
    Some(head)
}

impl Credential {
    /// Adds the secret to the headers or to the path and query. This method is private to this
    /// stage, so that no earlier stage can call it.
    fn attach(&self, headers: &mut HeaderMap, target: &mut String) {
        match self {
            Self::Header(name, value) => {
                headers.insert(name, value.clone());
            }
            Self::Query(pair) => {
                target.push(if target.contains('?') { '&' } else { '?' });
                target.push_str(pair);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_client::v1::upstream::Credential as Placement;
    use http::header::AUTHORIZATION;

    use super::*;

    fn attach(placement: Placement, secret: &str, target: &str) -> (HeaderMap, String) {
        let (mut headers, mut target) = (HeaderMap::new(), target.to_owned());
        let credential = Credential::new(&placement, secret.as_bytes()).unwrap();
        credential.attach(&mut headers, &mut target);
        (headers, target)
    }

    #[test]
    fn basic_credentials_are_encoded_and_never_printed() {
        for (user, secret) in [("Aladdin", "open sesame"), ("", "Aladdin:open sesame")] {
            let (headers, _) = attach(Placement::BasicUser(user.to_owned()), secret, "/");
            assert_eq!(headers[AUTHORIZATION], "Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==");
            assert!(!format!("{headers:?}").contains("QWxh"));
        }
    }

    #[test]
    fn a_query_parameter_is_appended_and_encoded() {
        let query = || Placement::QueryParameter("key".to_owned());
        assert_eq!(attach(query(), "a&b#", "/x").1, "/x?key=a%26b%23");
        assert_eq!(attach(query(), "a", "/x?y=1").1, "/x?y=1&key=a");
    }
}
