//! Secret discovery (SDS v3): serves Envoy's certificate and its trust bundles.

use std::pin::Pin;

use axum::Router;
use futures::{Stream, StreamExt as _, stream};
use prost::Message as _;
use prost_types::Any;
use tonic::{Request, Response, Status, Streaming};

use super::{
    protocol::secret::{
        CertificateValidationContext, DataSource, DiscoveryRequest, DiscoveryResponse, Secret,
        SpiffeCertValidatorConfig, TlsCertificate, TypedExtensionConfig,
        secret::Type,
        secret_discovery_service_server::{SecretDiscoveryService, SecretDiscoveryServiceServer},
        spiffe_cert_validator_config::TrustDomain,
    },
    subscription::{RequestedSecrets, Subscription},
};
use crate::spiffe::{Authorities, Bundle, Certificate, Credentials, Federated, Follower};

const TYPE: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";
const VALIDATOR: &str =
    "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig";
/// The maximum request size. Envoy's first request is large, because it lists all of its
/// extensions.
const MAX_REQUEST: usize = 1024 * 1024;

/// The SDS secret name of the workload's certificate, as SPIRE and Istio use it. The agent's SPIFFE
/// ID also works as a name.
const CERTIFICATE: &str = "default";
const SCHEME: &str = "spiffe://";
const ROOT: &str = "ROOTCA";
/// The name of the secret with the roots of all trust domains, including federated ones.
const ALL: &str = "ALL";

/// `/envoy.service.secret.v3.SecretDiscoveryService/…`
pub(super) fn routes(credentials: &Credentials) -> Router {
    let server = SecretDiscoveryServiceServer::new(Secrets(credentials.clone()))
        .max_decoding_message_size(MAX_REQUEST);
    let path = "/envoy.service.secret.v3.SecretDiscoveryService/{method}";
    Router::new().route_service(path, server)
}

struct Secrets(Credentials);

type Answers = Pin<Box<dyn Stream<Item = Result<DiscoveryResponse, Status>> + Send>>;

#[tonic::async_trait]
impl SecretDiscoveryService for Secrets {
    type StreamSecretsStream = Answers;

    async fn stream_secrets(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Answers>, Status> {
        let stream = SecretStream {
            requests: request.into_inner(),
            subscription: Subscription::default(),
            present: SecretSources::of(&self.0),
        };
        let answers = stream::unfold(Some(stream), |stream| async move {
            let mut stream: SecretStream = stream?;
            match stream.next().await.transpose()? {
                Ok(answer) => Some((Ok(answer), Some(stream))),
                Err(status) => Some((Err(status), None)),
            }
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn fetch_secrets(
        &self,
        request: Request<DiscoveryRequest>,
    ) -> Result<Response<DiscoveryResponse>, Status> {
        let requested = RequestedSecrets::first(request.into_inner().resource_names);
        let resources = SecretSources::of(&self.0).secrets(&requested).await?;
        Ok(Response::new(answer(resources, String::new())))
    }
}

struct SecretStream {
    requests: Streaming<DiscoveryRequest>,
    subscription: Subscription,
    present: SecretSources,
}

impl SecretStream {
    /// The next answer; `None` when Envoy has ended the stream.
    async fn next(&mut self) -> Result<Option<DiscoveryResponse>, Status> {
        loop {
            let is_due = tokio::select! {
                request = self.requests.message() => match request? {
                    Some(request) => self.subscription.receive(request),
                    None => return Ok(None),
                },
                changed = self.present.changed(&self.subscription.requested) => {
                    changed?;
                    true
                }
            };
            if is_due {
                let secrets = self.present.secrets(&self.subscription.requested).await?;
                return Ok(Some(answer(secrets, self.subscription.number())));
            }
        }
    }
}

fn answer(resources: Vec<Any>, number: String) -> DiscoveryResponse {
    DiscoveryResponse {
        version_info: number.clone(),
        resources,
        type_url: TYPE.to_owned(),
        nonce: number,
    }
}

/// One stream's subscriptions to the certificate and the trust bundles.
struct SecretSources {
    certificates: Follower<Certificate>,
    authorities: Follower<Authorities>,
    federated: Follower<Federated>,
}

impl SecretSources {
    fn of(credentials: &Credentials) -> Self {
        Self {
            certificates: credentials.certificate.follow(),
            authorities: credentials.authorities.follow(),
            federated: credentials.federated.follow(),
        }
    }

    /// Builds the requested secrets, each under the name by which it was requested.
    async fn secrets(&mut self, requested: &RequestedSecrets) -> Result<Vec<Any>, Status> {
        let mut secrets = Vec::new();
        match requested {
            RequestedSecrets::Nothing => {}
            RequestedSecrets::All => {
                let certificate = self.certificates.present().await?;
                let authorities = self.authorities.present().await?;
                secrets.push(secret(&certificate.spiffe_id, own(&certificate)));
                secrets.push(secret(&authorities.trust_domain, roots(&authorities)?));
                let federated = self.federated.present().await?;
                for (id, bundle) in federated.with_certificates() {
                    secrets.push(secret(id, roots_of([(id, bundle.pem())])));
                }
            }
            RequestedSecrets::Named(names) => {
                for name in names {
                    secrets.push(secret(name, self.secret(name).await?));
                }
            }
        }
        Ok(secrets)
    }

    async fn secret(&mut self, name: &str) -> Result<Type, Status> {
        if is_certificate(name) {
            let certificate = self.certificates.present().await?;
            if name == CERTIFICATE || name == certificate.spiffe_id {
                return Ok(own(&certificate));
            }
        } else {
            let authorities = self.authorities.present().await?;
            if name == ROOT || name == authorities.trust_domain {
                return roots(&authorities);
            }
            let federated = self.federated.present().await?;
            let others = federated.with_certificates();
            let mut others: Vec<_> = others.map(|(id, bundle)| (id, bundle.pem())).collect();
            if name == ALL && others.is_empty() {
                return roots(&authorities);
            }
            if name == ALL {
                others.push((&authorities.trust_domain, authorities.root_pem()?));
                return Ok(roots_of(others));
            }
            if name.starts_with(SCHEME) {
                let bundle = federated.of(name).map(Bundle::pem);
                // For a removed trust domain, serve the cluster's own root, which certifies no
                // workload of that domain. On an error Envoy would keep the old bundle, and
                // continue to accept its workloads.
                let bundle = match bundle.filter(|pem| !pem.is_empty()) {
                    Some(pem) => pem,
                    None => {
                        tracing::warn!(
                            name,
                            "Envoy requested a trust domain that the cluster does not know"
                        );
                        authorities.root_pem()?
                    }
                };
                return Ok(roots_of([(name, bundle)]));
            }
        }
        Err(self.unknown(name).await)
    }

    async fn unknown(&mut self, name: &str) -> Status {
        let agent = self.certificates.present().await;
        let agent = agent.map_or_else(|_| String::new(), |svid| format!("`{}`, ", svid.spiffe_id));
        let domain = self.authorities.present().await;
        let domain = domain.map_or_else(|_| String::new(), |ca| format!("`{}`, ", ca.trust_domain));
        Status::invalid_argument(format!(
            "Envoy requested the unknown secret `{name}`: request the certificate as \
             {agent}`{CERTIFICATE}`, or the root CA as {domain}`{ROOT}`, `{ALL}`"
        ))
    }

    /// Waits until one of the requested secrets changes.
    async fn changed(&mut self, requested: &RequestedSecrets) -> Result<(), Status> {
        let (certificate, root, others) = match requested {
            RequestedSecrets::Nothing => (false, false, false),
            RequestedSecrets::All => (true, true, true),
            RequestedSecrets::Named(names) => (
                names.iter().any(|name| is_certificate(name)),
                names.iter().any(|name| !is_certificate(name)),
                (names.iter()).any(|name| !is_certificate(name) && name != ROOT),
            ),
        };
        tokio::select! {
            changed = self.certificates.next(), if certificate => changed.map(drop),
            changed = self.authorities.next(), if root => changed.map(drop),
            changed = self.federated.next(), if others => changed.map(drop),
            else => std::future::pending().await,
        }
    }
}

/// Whether a secret name refers to a certificate rather than a trust bundle. An agent's SPIFFE ID
/// has a path, and a trust domain's does not.
fn is_certificate(name: &str) -> bool {
    let id = name.strip_prefix(SCHEME);
    name == CERTIFICATE || id.is_some_and(|id| id.contains('/'))
}

fn secret(name: &str, kind: Type) -> Any {
    let secret = Secret {
        name: name.to_owned(),
        r#type: Some(kind),
    };
    Any {
        type_url: TYPE.to_owned(),
        value: secret.encode_to_vec(),
    }
}

fn own(certificate: &Certificate) -> Type {
    Type::TlsCertificate(TlsCertificate {
        certificate_chain: inline(&certificate.chain_pem),
        private_key: inline(&certificate.key_pem),
    })
}

fn roots(authorities: &Authorities) -> Result<Type, Status> {
    Ok(Type::ValidationContext(CertificateValidationContext {
        trusted_ca: inline(&authorities.root_pem()?),
        ..CertificateValidationContext::default()
    }))
}

/// Builds a validation context from pairs of a trust domain ID and its roots. Envoy then verifies
/// each workload only against its own domain's roots, which `trusted_ca` would not do.
fn roots_of<'a>(bundles: impl IntoIterator<Item = (&'a str, String)>) -> Type {
    let bundles = bundles.into_iter().map(|(id, pem)| TrustDomain {
        name: id.trim_start_matches(SCHEME).to_owned(),
        trust_bundle: inline(&pem),
    });
    let config = SpiffeCertValidatorConfig {
        trust_domains: bundles.collect(),
    };
    Type::ValidationContext(CertificateValidationContext {
        trusted_ca: None,
        custom_validator_config: Some(TypedExtensionConfig {
            name: "envoy.tls.cert_validator.spiffe".to_owned(),
            typed_config: Some(Any {
                type_url: VALIDATOR.to_owned(),
                value: config.encode_to_vec(),
            }),
        }),
    })
}

fn inline(pem: &str) -> Option<DataSource> {
    Some(DataSource {
        inline_bytes: pem.as_bytes().to_vec(),
    })
}
