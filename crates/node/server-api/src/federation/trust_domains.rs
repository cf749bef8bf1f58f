//! `TrustDomainService`: other trust domains, and the bundles by which their workloads are verified.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::Arc,
};

use chancery_authority::{
    BundleProfile, Command, State, TrustBundle, TrustDomainRecord, TrustDomainSpec,
};
use chancery_credential::TrustDomain;
use chancery_machine::SystemClock;
use chancery_server_federation::{
    suspensions::{FederatedClusters, LastPoll},
    trust_domains::PublishedBundle,
};
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, trust_domain_service_server::TrustDomainService};
use serde_json::Value;
use tonic::{Request, Response, Status};

use crate::split;

/// The `TrustDomainService` of a node.
pub(crate) struct TrustDomains {
    pub replica: Replica,
    pub federated_clusters: Arc<FederatedClusters>,
}

#[tonic::async_trait]
impl TrustDomainService for TrustDomains {
    async fn put(
        &self,
        request: Request<v1::PutTrustDomainRequest>,
    ) -> Result<Response<v1::PutTrustDomainResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let meta = message.meta.take();
        let command = Command::PutTrustDomain(spec(message)?);
        let committed = self.replica.commit(&caller, meta, command).await?;
        Ok(Response::new(v1::PutTrustDomainResponse { committed }))
    }

    async fn list(
        &self,
        request: Request<v1::ListTrustDomainsRequest>,
    ) -> Result<Response<v1::ListTrustDomainsResponse>, Status> {
        let message = request.into_inner();
        let (records, revision) = self
            .replica
            .read_after(&message.min_revision, records)
            .await?;
        Ok(Response::new(v1::ListTrustDomainsResponse {
            consistency_token: self.replica.token_for(revision),
            trust_domains: records
                .iter()
                .map(|record| {
                    let heard = self.federated_clusters.last_poll(&record.spec.name);
                    status(record, heard)
                })
                .collect(),
        }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveTrustDomainRequest>,
    ) -> Result<Response<v1::RemoveTrustDomainResponse>, Status> {
        let (caller, message) = split(request)?;
        let name = parse::field("name", &message.name)?;
        let command = Command::RemoveTrustDomain(name);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveTrustDomainResponse { committed }))
    }

    async fn bundles(
        &self,
        request: Request<v1::BundlesRequest>,
    ) -> Result<Response<v1::BundlesResponse>, Status> {
        let known = request.into_inner().version;
        let (records, _) = self.replica.read_state(records).await?;
        let version = version_of(&records);
        let bundle = |record: &Arc<TrustDomainRecord>| {
            let bundle = record.bundle()?;
            let certificates = bundle.x509_authorities.iter();
            Some(v1::TrustBundle {
                trust_domain: record.spec.name.to_string(),
                x509_authorities: certificates.map(|it| it.to_vec()).collect(),
                jwt_authorities: bundle.jwt_authorities.clone(),
            })
        };
        let bundles = match version == known {
            true => Vec::new(),
            false => records.iter().filter_map(bundle).collect(),
        };
        Ok(Response::new(v1::BundlesResponse { version, bundles }))
    }
}

fn records(state: &State) -> Vec<Arc<TrustDomainRecord>> {
    state.trust_domains().cloned().collect()
}

/// A non-zero version that changes whenever any bundle changes.
fn version_of(records: &[Arc<TrustDomainRecord>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for record in records {
        let fetched = record.fetched.as_ref().map(|fetched| fetched.since);
        (
            record.spec.name.as_str(),
            record.changed_at.0,
            fetched.map(|it| it.0),
        )
            .hash(&mut hasher);
    }
    hasher.finish().max(1)
}

fn spec(message: v1::PutTrustDomainRequest) -> Result<TrustDomainSpec, Status> {
    let v1::TrustDomain {
        name,
        bundle_url,
        endpoint_id,
        roots,
    } = parse::required("trust_domain", message.trust_domain)?;
    let name: TrustDomain = parse::field("trust_domain.name", &name)?;
    let profile = match endpoint_id.is_empty() {
        true => BundleProfile::Web { roots },
        false if !roots.is_empty() => {
            let why = "an endpoint with a SPIFFE ID is verified only against the trust bundle: \
                omit the root certificates";
            return Err(parse::invalid("trust_domain.roots", why));
        }
        false => BundleProfile::Spiffe {
            endpoint: parse::field("trust_domain.endpoint_id", &endpoint_id)?,
        },
    };
    let bundle = Some(message.bundle).filter(|text| !text.is_empty());
    let bundle = bundle.map(|text| PublishedBundle::parse(&text, &name));
    let bundle = bundle
        .transpose()
        .map_err(|why| parse::invalid("bundle", why))?;
    Ok(TrustDomainSpec {
        name,
        bundle_url,
        profile,
        bundle: bundle.map(|published| published.bundle),
    })
}

fn status(record: &TrustDomainRecord, heard: Option<LastPoll>) -> v1::TrustDomainStatus {
    let TrustDomainSpec {
        name,
        bundle_url,
        profile,
        bundle: _,
    } = &record.spec;
    let (endpoint_id, roots) = match profile {
        BundleProfile::Web { roots } => (String::new(), roots.clone()),
        BundleProfile::Spiffe { endpoint } => (endpoint.to_string(), String::new()),
    };
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let certificates = |bundle: &TrustBundle| count(bundle.x509_authorities.len());
    let failure = record.failure.as_ref();
    v1::TrustDomainStatus {
        trust_domain: Some(v1::TrustDomain {
            name: name.to_string(),
            bundle_url: bundle_url.clone(),
            endpoint_id,
            roots,
        }),
        x509_authorities: record.bundle().map_or(0, certificates),
        jwt_authorities: record.bundle().map_or(0, |bundle| count(key_count(bundle))),
        fetched_at: (record.fetched.as_ref()).map_or(0, |fetched| fetched.since_ms / 1_000),
        problem: failure.map_or_else(String::new, |failure| {
            format!("{} (node {})", failure.why, failure.node)
        }),
        problem_since: failure.map_or(0, |failure| failure.since_ms / 1_000),
        asked_ms_ago: heard.as_ref().map(|heard| {
            let ago = SystemClock::boot().since(heard.at).unwrap_or_default();
            u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)
        }),
        agents: (heard.into_iter().flat_map(|heard| heard.agents))
            .map(|(agent, stopped)| v1::AgentElsewhere { agent, stopped })
            .collect(),
    }
}

fn key_count(bundle: &TrustBundle) -> usize {
    let set: Value = serde_json::from_str(&bundle.jwt_authorities).unwrap_or_default();
    let keys = set.get("keys").and_then(Value::as_array);
    keys.map_or(0, Vec::len)
}
