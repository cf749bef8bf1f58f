//! The steps of a request that exist only if the connection has a provider.

use std::sync::Arc;

use chancery_client::Accepted;
use chancery_connection::{ConnectionTest, Refusal, Route, provider::AWS_SCOPE_HEADER};
use http::{HeaderValue, header, request::Parts};

use super::{
    admit,
    authorize::{self, Buffering},
    forward::secret_of,
};
use crate::{
    body::{Received, RequestBody, Stream},
    connections::{Connection, Secret, Upstream},
    credential::Credential,
    gateway::Shared,
    providers::{Caller, Issued, Provider, aws},
    refusals::PROVIDER_REFUSED,
};

/// A request's provider, and the headers that it needs after they have been cleaned.
pub(super) struct Provided<'a> {
    pub(super) provider: &'a Arc<Provider>,
    authorization: Option<HeaderValue>,
    aws_scope: Option<HeaderValue>,
    range: Option<HeaderValue>,
}

impl<'a> Provided<'a> {
    /// `None` without a provider. Refuses a request to an endpoint that issues credentials.
    pub(super) fn of(
        secret: &'a Secret,
        route: &Route<'_>,
        head: &Parts,
    ) -> Result<Option<Box<Self>>, Refusal> {
        let Some(provider) = &secret.provider else {
            return Ok(None);
        };
        provider.check_path(route.target.path())?;
        Ok(Some(Box::new(Self::new(provider, head))))
    }

    fn new(provider: &'a Arc<Provider>, head: &Parts) -> Self {
        Self {
            provider,
            authorization: head.headers.get(header::AUTHORIZATION).cloned(),
            aws_scope: head.headers.get(AWS_SCOPE_HEADER).cloned(),
            range: head.headers.get(header::RANGE).cloned(),
        }
    }

    /// Prepares the body for AWS, and refuses what returns credentials or cannot be signed.
    pub(super) async fn aws_body(
        &self,
        route: &Route<'_>,
        head: &mut Parts,
        body: Received,
        stream: &Arc<Stream>,
        buffering: Buffering<'_>,
    ) -> Result<RequestBody, Refusal> {
        // SDKs download a large object in ranges, and would corrupt it if they got the whole for
        // each. No range can reveal the secret key, which is never sent.
        head.headers
            .extend(self.range.clone().map(|it| (header::RANGE, it)));
        let scope = aws::Scope::of(self.aws_scope.as_ref());
        let (host, service) = (
            route.upstream.host(),
            scope.as_ref().map_or("", |it| it.service),
        );
        let call = aws::Call::new(host, service, &head.method, route.target, &head.headers);
        let has_hash = aws::payload_hash(&head.headers)?.is_some();
        let body = if has_hash && !call.may_have_form() {
            call.check(b"")?;
            RequestBody::of(body, stream).await?
        } else {
            let what = "a form, or an AWS request without `x-amz-content-sha256`,";
            let body = buffering.read(body, what).await?;
            call.check(&body)?;
            RequestBody::Buffered(body)
        };
        scope.map(|_| body)
    }

    /// The agent's credential. The socket checks the token again before anything is written.
    pub(super) async fn credential(
        &self,
        shared: &Arc<Shared>,
        connection: &Arc<Connection>,
        token: &Accepted,
    ) -> Result<Arc<Issued>, Refusal> {
        let bearer = self
            .authorization
            .as_ref()
            .and_then(admit::bearer)
            .unwrap_or_default();
        let caller = Caller {
            shared,
            connection,
            token,
            bearer,
        };
        self.provider.credential(&caller).await
    }

    /// Attaches the credential, or signs with it. Nothing may change the request afterwards.
    /// Returns the credential whose scrubber covers all that was attached.
    pub(super) fn attach(
        &self,
        issued: Arc<Issued>,
        upstream: &Upstream,
        head: &mut Parts,
        target: &mut String,
        body: &RequestBody,
    ) -> Result<Arc<Issued>, Refusal> {
        if let Some(keys) = &issued.answer.aws_keys {
            let body = match body {
                RequestBody::Buffered(bytes) => bytes.as_ref(),
                RequestBody::Streamed(..) => &[],
            };
            let scope = aws::Scope::of(self.aws_scope.as_ref())?;
            let url = format!("https://{}{target}", upstream.authority);
            let signature = scope.sign(keys, head, &url, body, std::time::SystemTime::now())?;
            return issued.with_signature(&signature).map(Arc::new);
        }
        let credential = Credential::new(&upstream.placement, issued.answer.token.as_bytes());
        let invalid = || PROVIDER_REFUSED.because("no header can carry the provider's credential");
        credential
            .ok_or_else(invalid)?
            .attach(&mut head.headers, target);
        self.provider.add_headers(&mut head.headers);
        Ok(issued)
    }
}

/// Answers `GET /NAME`. It fetches a new credential, unless the agent has just caused a fetch.
pub(super) async fn test(
    shared: &Arc<Shared>,
    connection: &Arc<Connection>,
    token: &Accepted,
    head: &Parts,
) -> Result<ConnectionTest, Refusal> {
    authorize::token(token, connection)?;
    let _permit = shared.agents.get(token.acting_agent()).open_stream()?;
    let Some(provider) = &secret_of(connection)?.provider else {
        let issued = "the stored secret (not tried at the API)".to_owned();
        return Ok(ConnectionTest {
            issued,
            expires_in_seconds: None,
        });
    };
    provider.discard(token)?;
    let issued = Provided::new(provider, head)
        .credential(shared, connection, token)
        .await?;
    let left = issued
        .answer
        .lifetime
        .saturating_sub(issued.requested_at.elapsed());
    Ok(ConnectionTest {
        issued: provider.describe(token)?,
        expires_in_seconds: Some(left.as_secs()),
    })
}
