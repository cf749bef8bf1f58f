//! The SPIFFE Workload API: serves SVIDs, with which programs authenticate, and the trust bundles
//! with which they verify others.

mod any_host;
mod authorities;
mod cache;
mod certificate;
mod federated;
mod foreign_token;
#[cfg(any(test, fuzzing))]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
pub(crate) mod fuzz_targets;
mod keys;
mod protocol;
mod refusal;
mod token;

use std::{pin::Pin, sync::Arc};

use axum::Router;
use chancery_client::Rejected;
use futures::{Stream, stream};
use tokio::sync::watch;
use tonic::{Request, Response, Status, service::interceptor::InterceptedService};

pub(crate) use any_host::AnyHost;
pub(crate) use authorities::Authorities;
pub(crate) use cache::{Cached, Follower};
pub(crate) use certificate::Certificate;
pub(crate) use federated::{Bundle, Federated};

use crate::identities::{Agent, Identities, VerifierSlot};
use cache::Source;
use keys::Keys;
use protocol::{
    JwtBundlesRequest, JwtBundlesResponse, JwtsvidRequest, JwtsvidResponse, ValidateJwtsvidRequest,
    ValidateJwtsvidResponse, X509BundlesRequest, X509BundlesResponse, X509svid, X509svidRequest,
    X509svidResponse,
    spiffe_workload_api_server::{SpiffeWorkloadApi, SpiffeWorkloadApiServer},
};
use token::Tokens;

/// The maximum request size, which is enough for every valid request.
const MAX_REQUEST: usize = 64 * 1024;

/// The cached X.509-SVID and trust bundles, shared by the Workload API and Envoy's APIs.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) certificate: Cached<Certificate>,
    pub(crate) authorities: Cached<Authorities>,
    pub(crate) federated: Cached<Federated>,
}

impl Credentials {
    pub(crate) fn of(identities: &Identities) -> Self {
        Self {
            certificate: Cached::of(identities.agent.clone()),
            authorities: Cached::of(identities.agent.clone()),
            federated: Cached::of(identities.agent.clone()),
        }
    }
}

/// `/SpiffeWorkloadAPI/…`
pub(crate) fn routes(identities: &Identities, credentials: &Credentials) -> Router {
    let api = WorkloadApi {
        credentials: credentials.clone(),
        tokens: Tokens::of(identities.agent.clone()),
        keys: Cached::of(identities.agent.clone()),
        agent: identities.agent.clone(),
        verifier: identities.verifier.clone(),
    };
    let server = SpiffeWorkloadApiServer::new(api).max_decoding_message_size(MAX_REQUEST);
    let server = InterceptedService::new(server, require_spiffe_header);
    Router::new().route_service("/SpiffeWorkloadAPI/{method}", server)
}

/// Requires the `workload.spiffe.io` header, as the specification demands. It prevents request
/// forgery: a program that was tricked into calling the socket does not send it.
fn require_spiffe_header(request: Request<()>) -> Result<Request<()>, Status> {
    match request.metadata().get("workload.spiffe.io") {
        Some(value) if value == "true" => Ok(request),
        _ => Err(Status::invalid_argument(
            "the header `workload.spiffe.io: true` is missing: use a library for the SPIFFE Workload API",
        )),
    }
}

struct WorkloadApi {
    credentials: Credentials,
    tokens: Tokens,
    keys: Cached<Keys>,
    agent: watch::Receiver<Option<Arc<Agent>>>,
    verifier: VerifierSlot,
}

type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Subscriptions to a value of the local trust domain and to the federated bundles.
struct WithFederated<S: Source> {
    own: Follower<S>,
    federated: Follower<Federated>,
    began: bool,
}

impl<S: Source> WithFederated<S> {
    fn of(own: &Cached<S>, credentials: &Credentials) -> Self {
        Self {
            own: own.follow(),
            federated: credentials.federated.follow(),
            began: false,
        }
    }

    /// Returns both current values on the first call, and afterwards whenever either changes.
    async fn next(&mut self) -> Result<(Arc<S>, Arc<Federated>), Status> {
        if std::mem::replace(&mut self.began, true) {
            tokio::select! {
                own = self.own.next() => own.map(drop)?,
                federated = self.federated.next() => federated.map(drop)?,
            }
        }
        Ok((self.own.present().await?, self.federated.present().await?))
    }
}

/// Streams a response for each new value, until the cluster refuses the agent.
fn answers<S: Source, T: 'static>(
    both: WithFederated<S>,
    answer: fn(&S, &Federated) -> Result<T, Status>,
) -> Response<Answers<T>> {
    let answers = stream::unfold(Some(both), move |both| async move {
        let mut both = both?;
        let next = both.next().await;
        match next.and_then(|(own, federated)| answer(&own, &federated)) {
            Ok(answer) => Some((Ok(answer), Some(both))),
            Err(status) => Some((Err(status), None)),
        }
    });
    Response::new(Box::pin(answers))
}

#[tonic::async_trait]
impl SpiffeWorkloadApi for WorkloadApi {
    type FetchX509SVIDStream = Answers<X509svidResponse>;
    type FetchX509BundlesStream = Answers<X509BundlesResponse>;
    type FetchJWTBundlesStream = Answers<JwtBundlesResponse>;

    async fn fetch_x509svid(
        &self,
        _request: Request<X509svidRequest>,
    ) -> Result<Response<Self::FetchX509SVIDStream>, Status> {
        let both = WithFederated::of(&self.credentials.certificate, &self.credentials);
        Ok(answers(both, |certificate, federated| {
            let svid = X509svid {
                spiffe_id: certificate.spiffe_id.clone(),
                x509_svid: certificate.chain.clone(),
                x509_svid_key: certificate.key.to_vec(),
                bundle: certificate.root.clone(),
                hint: String::new(),
            };
            Ok(X509svidResponse {
                svids: vec![svid],
                federated_bundles: federated.certificates(),
                ..X509svidResponse::default()
            })
        }))
    }

    async fn fetch_x509_bundles(
        &self,
        _request: Request<X509BundlesRequest>,
    ) -> Result<Response<Self::FetchX509BundlesStream>, Status> {
        let both = WithFederated::of(&self.credentials.authorities, &self.credentials);
        Ok(answers(both, |authorities, federated| {
            let mut bundles = federated.certificates();
            let root = authorities.root()?.to_vec();
            bundles.insert(authorities.trust_domain.clone(), root);
            Ok(X509BundlesResponse {
                bundles,
                ..X509BundlesResponse::default()
            })
        }))
    }

    async fn fetch_jwtsvid(
        &self,
        request: Request<JwtsvidRequest>,
    ) -> Result<Response<JwtsvidResponse>, Status> {
        let request = request.into_inner();
        let [audience] = &*request.audience else {
            return Err(Status::invalid_argument(format!(
                "a token can have only one audience, not {}: request each audience separately",
                request.audience.len()
            )));
        };
        let svid = self.tokens.get(audience, &request.spiffe_id).await?;
        Ok(Response::new(JwtsvidResponse { svids: vec![svid] }))
    }

    async fn fetch_jwt_bundles(
        &self,
        _request: Request<JwtBundlesRequest>,
    ) -> Result<Response<Self::FetchJWTBundlesStream>, Status> {
        let both = WithFederated::of(&self.keys, &self.credentials);
        Ok(answers(both, |keys, federated| {
            let mut bundles = federated.key_sets();
            let key_set = keys.jwks.clone().into_bytes();
            bundles.insert(keys.trust_domain.clone(), key_set);
            Ok(JwtBundlesResponse { bundles })
        }))
    }

    async fn validate_jwtsvid(
        &self,
        request: Request<ValidateJwtsvidRequest>,
    ) -> Result<Response<ValidateJwtsvidResponse>, Status> {
        let ValidateJwtsvidRequest { audience, svid } = request.into_inner();
        if self.is_foreign(&svid) {
            let federated = self.credentials.federated.get().await?;
            let verified = foreign_token::verify(&svid, &audience, &federated);
            let id = verified.map_err(|why| not_accepted(&why))?;
            return Ok(Response::new(ValidateJwtsvidResponse {
                spiffe_id: id.to_string(),
                claims: Some(token::claims(&svid)),
            }));
        }
        let verifier = self.verifier.get().ok_or_else(|| {
            Status::failed_precondition(
                "the workload agent cannot check revocations: start it with a service's profile, \
                 or verify tokens against the JWT bundle",
            )
        })?;
        let audience = audience
            .parse()
            .map_err(|why| Status::invalid_argument(format!("`audience`: {why}")))?;
        let accepted = verifier.verify_svid(&svid, audience).await;
        let accepted = accepted.map_err(|rejected| match rejected {
            Rejected::Stale | Rejected::Unsure => Status::unavailable(rejected.to_string()),
            refused => not_accepted(&refused),
        })?;
        Ok(Response::new(ValidateJwtsvidResponse {
            spiffe_id: accepted.sub.as_str().to_owned(),
            claims: Some(token::claims(&svid)),
        }))
    }
}

impl WorkloadApi {
    /// Whether a token says that it is of another trust domain than the agent of this machine.
    fn is_foreign(&self, svid: &str) -> bool {
        let agent = self.agent.borrow();
        let own = agent.as_ref().map(|agent| &agent.who.trust_domain);
        let claimed = foreign_token::claimed_trust_domain(svid);
        own.is_some_and(|own| claimed.is_some_and(|claimed| claimed != *own))
    }
}

fn not_accepted(why: &impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("the JWT-SVID is not accepted: {why}"))
}
