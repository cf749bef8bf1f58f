//! The client of a cluster.

use std::{future::Future, sync::Arc, time::Duration};

use chancery_wire::{
    headers,
    v1::{
        self, principal_service_client::PrincipalServiceClient,
        revocation_service_client::RevocationServiceClient,
        token_service_client::TokenServiceClient,
    },
};
use tonic::{Response, Status, metadata::MetadataValue, transport::Channel};

use crate::{
    attempt::Attempt,
    call::{Idempotence, Try, call},
    clock::SystemClock,
    endpoints::{Endpoints, InvalidEndpoint, Node},
    error::Error,
    identity::Identity,
    mint_stream::MintStream,
    pin::ClusterId,
    retry::RetryPolicy,
    seen::with_limits,
    statistics::Statistics,
    tenant,
    trace::TraceSource,
};

/// The configuration of a [`Client`].
#[derive(Debug)]
pub struct Config {
    /// The nodes to call first, as `host:port`. With several endpoints, the client
    /// [follows the membership](Client::following_membership). With one, it calls only that node.
    pub endpoints: Vec<String>,
    /// The cluster's root certificate, in PEM. To keep the client working after the root CA is
    /// replaced, also call [`Client::following_root`].
    pub root: String,
    /// The caller's key and certificate. Without them, the client can only read the nodes' health
    /// and the published keys.
    pub identity: Option<Identity>,
    /// Limits on the retries of every call.
    pub retry: RetryPolicy,
}

/// A newly minted token.
pub struct Minted {
    /// The token, as a compact JWS. Keep a bearer token secret, because it is not bound to a
    /// certificate.
    pub token: String,
    /// When the token expires, seconds since the Unix epoch.
    pub expires_at: u64,
    /// How long the token is valid after it was minted. This does not depend on the clock of this
    /// machine.
    pub lasts: Duration,
    /// The token's id, its `jti`.
    pub token_id: String,
    /// The consistency token of a cluster state that includes the registration under which the
    /// token was minted.
    pub consistency_token: String,
    /// Whether the token's signing key is so new that verifiers with a cached JWKS may not know it
    /// yet. The client mints the next tokens at another node, if one answers.
    pub settling: bool,
}

impl std::fmt::Debug for Minted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Minted")
            .field("token_id", &self.token_id)
            .finish_non_exhaustive()
    }
}

impl From<v1::MintResponse> for Minted {
    fn from(response: v1::MintResponse) -> Self {
        Self {
            token: response.token,
            expires_at: response.expires_at,
            lasts: Duration::from_secs(response.expires_in.into()),
            token_id: response.token_id,
            consistency_token: response.consistency_token,
            settling: response.settling,
        }
    }
}

/// A client of a cluster. Cheap to clone; clones share connections.
#[derive(Clone)]
pub struct Client {
    endpoints: Arc<Endpoints>,
    retry: RetryPolicy,
    trace: TraceSource,
    /// The tenant for which this client mints tokens, as set by [`Self::for_tenant`].
    pub(crate) tenant: Option<Arc<str>>,
}

impl Client {
    /// Creates a client. It connects on its first call.
    ///
    /// # Errors
    /// When an endpoint, the root certificate or the identity cannot be used.
    pub fn new(config: Config) -> Result<Self, InvalidEndpoint> {
        let identity = config.identity.map(Arc::new);
        let endpoints = Endpoints::new(&config.endpoints, &config.root, &identity)?;
        Ok(Self {
            endpoints: Arc::new(endpoints),
            retry: config.retry,
            trace: TraceSource::of_program(),
            tenant: None,
        })
    }

    /// Creates a client over existing connections, for tests.
    #[cfg(test)]
    pub(crate) fn over(endpoints: Endpoints, retry: RetryPolicy) -> Self {
        Self {
            endpoints: Arc::new(endpoints),
            retry,
            trace: TraceSource::default(),
            tenant: None,
        }
    }

    /// Restricts this client and its clones to one cluster. A node of another cluster, such as a
    /// restored copy, executes none of their calls. The client then tries the other nodes. If none
    /// of them responds, the call fails with the reason [`OTHER_CLUSTER`](crate::OTHER_CLUSTER).
    ///
    /// This does not apply to a [`Verifier`](crate::Verifier) or to calls over [`Self::channel`].
    #[must_use]
    pub fn pinned_to(self, cluster: ClusterId) -> Self {
        self.endpoints.seen.pin(cluster);
        self
    }

    /// Returns a client that propagates your trace context. `current` must return the `traceparent`
    /// (W3C Trace Context) of the current span, if there is one.
    ///
    /// With the feature `opentelemetry`, every client reads it from the current span automatically.
    #[must_use]
    pub fn with_traceparent(
        self,
        current: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        let trace = TraceSource::new(current);
        Self { trace, ..self }
    }

    /// Mints a token for the calling agent at the preferred node, and fails over to other nodes. If
    /// the response is marked [`settling`](Minted::settling), later tokens are minted at another
    /// node if there is one.
    ///
    /// Concurrent or frequent mints share a few streams, which are opened and closed on demand. Each
    /// mint still succeeds, fails, is retried or is cancelled independently. A response never
    /// reflects an older state than this client has already seen.
    ///
    /// While the cluster is overloaded, the client sends fewer mints at a time. The others wait,
    /// and fail with [`Error::Unavailable`] if they cannot be sent before their deadline.
    ///
    /// # Errors
    /// [`Error::Refused`] is final. A mint changes nothing in the cluster, so other failures are
    /// retried at every node until the deadline.
    pub async fn mint(&self, request: v1::MintRequest) -> Result<Minted, Error> {
        let trace = self.trace.current();
        let (endpoints, mut retry) = (&self.endpoints, self.retry);
        let slot = endpoints.mint_limit.acquire(&mut retry).await;
        let _slot = slot.inspect_err(|_| {
            endpoints.counters.call_began();
            endpoints.counters.gave_up();
        })?;
        let request = tenant::request_for(self.tenant.as_deref(), request);
        let tenant = request.tenant.clone();
        if endpoints.mint_limit.is_lowered() {
            // An overloaded node still signs an abandoned request, so an early retry doubles its work.
            retry.try_timeout = retry.try_timeout.saturating_mul(2);
        }
        let mint = |node: Arc<Node>, _| {
            let (request, trace) = (request.clone(), trace.clone());
            async move {
                let answer = endpoints.mint_at(&node, request, trace, self.retry.try_timeout);
                answer.await.map(Response::new)
            }
        };
        let (node, response) = call(endpoints, retry, Idempotence::Repeatable, mint).await?;
        endpoints.minted(&node, &response);
        tenant::checked(tenant.as_deref(), response).map_err(Error::Refused)
    }

    /// As [`Self::mint`], for a token that nobody needs yet. The header rules out a shared stream.
    pub(crate) async fn prefetch(&self, message: v1::MintRequest) -> Result<Minted, Error> {
        let message = tenant::request_for(self.tenant.as_deref(), with_limits(message));
        let mint = |attempt: Attempt| {
            let mut request = tonic::Request::new(message.clone());
            request
                .metadata_mut()
                .insert(headers::PREFETCH, MetadataValue::from_static("1"));
            async move { TokenServiceClient::new(attempt).mint(request).await }
        };
        let (node, response) = self.call_any(Idempotence::Repeatable, mint).await?;
        self.endpoints.minted(&node, &response);
        tenant::checked(message.tenant.as_deref(), response).map_err(Error::Refused)
    }

    /// For the proxy: tells a node of a call that this stopped agent got no token for. The node
    /// records it as it refuses this request.
    #[doc(hidden)]
    pub async fn report_attempt(&self, audience: &str, method: &str, tool: &str) {
        let tool = String::from_iter(tool.chars().filter(char::is_ascii_graphic).take(128));
        let Ok(value) = format!("{audience} {method} {tool}")
            .trim_end()
            .parse::<tonic::metadata::AsciiMetadataValue>()
        else {
            return;
        };
        let report = |attempt: Attempt| {
            let mut request = tonic::Request::new(v1::WhoAmIRequest::default());
            request
                .metadata_mut()
                .insert(headers::ATTEMPTED_CALL, value.clone());
            async move { PrincipalServiceClient::new(attempt).who_am_i(request).await }
        };
        let _ = self.call(Idempotence::Repeatable, report).await;
    }

    /// Shorthand for [`Self::mint`] with only an audience and scopes. All other options have their
    /// defaults, within the agent's grant.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub async fn mint_for(&self, audience: &str, scopes: &[&str]) -> Result<Minted, Error> {
        self.mint(v1::MintRequest {
            audience: audience.to_owned(),
            scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
            ..v1::MintRequest::default()
        })
        .await
    }

    /// Opens a stream of mints to the preferred node.
    ///
    /// # Errors
    /// As [`Self::mint`].
    pub async fn mint_stream(&self) -> Result<MintStream, Error> {
        MintStream::open(
            &self.endpoints,
            self.retry,
            self.trace.clone(),
            self.tenant.clone(),
        )
        .await
    }

    /// Makes any call of the public API through a generated gRPC client, with failover and retries.
    /// Prefer the typed calls, such as [`Self::status`], unless you need to set headers or limits:
    ///
    /// ```no_run
    /// # use chancery_client::{Client, Error, Idempotence, v1};
    /// # async fn f(client: &Client) -> Result<(), Error> {
    /// let status = client
    ///     .call(Idempotence::Repeatable, |attempt| async move {
    ///         v1::cluster_service_client::ClusterServiceClient::new(attempt)
    ///             .status(v1::StatusRequest::default())
    ///             .await
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// A response from any node reflects at least the newest state that this client or its clones
    /// have seen. A client therefore always sees the effect of its own commands.
    ///
    /// Commands are repeatable when they carry a request id ([`crate::meta`]). To send one again
    /// after [`Error::Unknown`], pass [`Idempotence::Repeated`].
    ///
    /// # Errors
    /// [`Error::Refused`] is final. After [`Error::Unavailable`] nothing was changed. After
    /// [`Error::Unknown`], repeat the call with the same request id.
    pub async fn call<T, F, Fut>(&self, idempotence: Idempotence, attempt: F) -> Result<T, Error>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.call_any(idempotence, attempt).await?.1)
    }

    /// As [`Self::call`], and also returns the node that answered.
    async fn call_any<T, F, Fut>(
        &self,
        idempotence: Idempotence,
        attempt: F,
    ) -> Result<(Arc<Node>, T), Error>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let trace = self.trace.current();
        let attempt = |node: Arc<Node>, this: Try| {
            let (attempt, endpoints, trace) = (&attempt, &self.endpoints, &trace);
            let channel = node.channel.clone();
            let limit = self.retry.try_timeout.min(self.retry.deadline);
            async move {
                let begin = || {
                    Attempt::new(this.clone(), channel.clone(), limit, endpoints.seen.clone())
                        .within(trace.clone())
                };
                let names_state = endpoints.seen.is_known();
                match attempt(begin()).await {
                    // The SDK, not the caller, added a consistency token from another cluster.
                    // Retry without it.
                    Err(status) if names_state && endpoints.forget_other_cluster(&status) => {
                        attempt(begin()).await
                    }
                    answer => answer,
                }
            }
        };
        call(&self.endpoints, self.retry, idempotence, attempt).await
    }

    /// Waits until an earlier change reaches the enforcement stage `wait`, or until `within` has
    /// passed. Returns the stage reached. Any node can answer.
    ///
    /// Use it after a command returned `COMMITTED`, or after you found that a command with a lost
    /// response was applied.
    ///
    /// # Errors
    /// As [`Self::call`], including when no node responds in time.
    pub async fn await_enforced(
        &self,
        consistency_token: &str,
        wait: v1::Wait,
        within: Duration,
    ) -> Result<v1::Enforcement, Error> {
        let began = SystemClock::boot();
        loop {
            let left = within.saturating_sub(SystemClock::boot().since(began).unwrap_or_default());
            let wait_at_most = left.min(self.retry.try_timeout);
            let request = v1::AwaitEnforcedRequest {
                consistency_token: consistency_token.to_owned(),
                wait: wait.into(),
                wait_at_most: wait_at_most.try_into().ok(),
            };
            let answer = self.call(Idempotence::Repeatable, |attempt| {
                let request = request.clone();
                async move {
                    RevocationServiceClient::new(attempt)
                        .await_enforced(request)
                        .await
                }
            });
            let response: v1::AwaitEnforcedResponse = match answer.await {
                Err(Error::Unavailable { .. } | Error::Unknown { .. }) if !left.is_zero() => {
                    continue;
                }
                answer => answer?,
            };
            let enforcement = response.enforcement.unwrap_or_default();
            let is_in_force = enforcement.state() == v1::EnforcementState::Enforced
                && (enforcement.verifiers || wait != v1::Wait::Verifiers);
            if is_in_force || left.is_zero() {
                return Ok(enforcement);
            }
        }
    }

    /// The key and certificate with which this client authenticates. Its tokens are bound to that
    /// certificate, so present it to the services that you call.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.endpoints.identity.as_deref()
    }

    pub(crate) const fn endpoints(&self) -> &Arc<Endpoints> {
        &self.endpoints
    }

    pub(crate) const fn retry(&self) -> RetryPolicy {
        self.retry
    }

    /// Returns a client with a different retry policy. Both clients share their connections and
    /// their newest consistency token.
    #[must_use]
    pub fn with_retry(&self, retry: RetryPolicy) -> Self {
        Self {
            retry,
            ..self.clone()
        }
    }

    /// Returns the call counters of this client and all of its clones.
    #[must_use]
    pub fn statistics(&self) -> Statistics {
        self.endpoints.counters.read()
    }

    /// Returns a channel to the preferred node, for streams and for calls without retries. Calls
    /// over it neither send nor update the client's newest consistency token.
    #[must_use]
    pub fn channel(&self) -> Option<Channel> {
        self.endpoints.preferred().map(|node| node.channel.clone())
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client")
            .field("nodes", &self.endpoints.len())
            .finish_non_exhaustive()
    }
}
