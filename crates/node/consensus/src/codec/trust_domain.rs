//! Other trust domains, and their bundles.

use chancery_authority::{
    BundleProfile, BundleRenewal, FetchedBundle, RefreshFailure, TrustBundle, TrustDomainRecord,
    TrustDomainSpec,
};
use chancery_credential::{NodeNumber, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    raft::required,
    scalar::{bytes, parse, text},
};

fn bundle(bundle: &TrustBundle) -> pb::TrustBundle {
    let TrustBundle {
        x509_authorities,
        jwt_authorities,
    } = bundle;
    pb::TrustBundle {
        x509_authorities: x509_authorities.iter().map(|it| bytes(it)).collect(),
        jwt_authorities: jwt_authorities.clone(),
    }
}

fn read_bundle(bundle: &pb::TrustBundle) -> TrustBundle {
    let certificates = bundle.x509_authorities.iter();
    TrustBundle {
        x509_authorities: certificates.map(|it| it.as_ref().into()).collect(),
        jwt_authorities: bundle.jwt_authorities.clone(),
    }
}

pub(super) fn trust_domain_spec(spec: &TrustDomainSpec) -> pb::TrustDomainSpec {
    let TrustDomainSpec {
        name,
        bundle_url,
        profile,
        bundle: given,
    } = spec;
    let (endpoint_id, roots) = match profile {
        BundleProfile::Web { roots } => (String::new(), roots.clone()),
        BundleProfile::Spiffe { endpoint } => (text(endpoint), String::new()),
    };
    pb::TrustDomainSpec {
        name: text(name),
        bundle_url: bundle_url.clone(),
        endpoint_id,
        roots,
        bundle: given.as_ref().map(bundle),
    }
}

pub(super) fn read_trust_domain_spec(
    spec: &pb::TrustDomainSpec,
) -> Result<TrustDomainSpec, Undecodable> {
    Ok(TrustDomainSpec {
        name: parse("a trust domain", &spec.name)?,
        bundle_url: spec.bundle_url.clone(),
        profile: match spec.endpoint_id.as_str() {
            "" => BundleProfile::Web {
                roots: spec.roots.clone(),
            },
            id => BundleProfile::Spiffe {
                endpoint: parse("the SPIFFE ID of an endpoint", id)?,
            },
        },
        bundle: spec.bundle.as_ref().map(read_bundle),
    })
}

pub(super) fn renewal(renewal: &BundleRenewal) -> pb::BundleRenewal {
    use pb::bundle_renewal::Outcome;
    let BundleRenewal {
        trust_domain,
        changed_at,
        outcome,
    } = renewal;
    pb::BundleRenewal {
        trust_domain: text(trust_domain),
        changed_at: changed_at.0,
        outcome: Some(match outcome {
            Ok(fetched) => Outcome::Bundle(bundle(fetched)),
            Err(why) => Outcome::Failure(why.clone()),
        }),
    }
}

pub(super) fn read_renewal(renewal: &pb::BundleRenewal) -> Result<BundleRenewal, Undecodable> {
    use pb::bundle_renewal::Outcome;
    Ok(BundleRenewal {
        trust_domain: parse("a trust domain", &renewal.trust_domain)?,
        changed_at: Revision(renewal.changed_at),
        outcome: match required(renewal.outcome.as_ref(), "bundle_renewal.outcome")? {
            Outcome::Bundle(fetched) => Ok(read_bundle(fetched)),
            Outcome::Failure(why) => Err(why.clone()),
        },
    })
}

pub(super) fn trust_domain(record: &TrustDomainRecord) -> pb::TrustDomain {
    let TrustDomainRecord {
        spec,
        changed_at,
        asked_ms,
        fetched,
        failure,
    } = record;
    pb::TrustDomain {
        spec: Some(trust_domain_spec(spec)),
        changed_at: changed_at.0,
        asked_ms: *asked_ms,
        fetched: fetched.as_ref().map(|fetched| pb::FetchedBundle {
            bundle: Some(bundle(&fetched.bundle)),
            node: fetched.node.0,
            since: fetched.since.0,
            since_ms: fetched.since_ms,
        }),
        failure: failure.as_ref().map(|failure| pb::RefreshFailure {
            node: failure.node.0,
            since_ms: failure.since_ms,
            why: failure.why.clone(),
        }),
    }
}

pub(super) fn read_trust_domain(row: &pb::TrustDomain) -> Result<TrustDomainRecord, Undecodable> {
    let fetched = row.fetched.as_ref().map(|fetched| {
        let bundle = required(fetched.bundle.as_ref(), "fetched_bundle.bundle")?;
        Ok::<_, Undecodable>(FetchedBundle {
            bundle: read_bundle(bundle),
            node: NodeNumber(fetched.node),
            since: Revision(fetched.since),
            since_ms: fetched.since_ms,
        })
    });
    Ok(TrustDomainRecord {
        spec: read_trust_domain_spec(required(row.spec.as_ref(), "trust_domain.spec")?)?,
        changed_at: Revision(row.changed_at),
        asked_ms: row.asked_ms,
        fetched: fetched.transpose()?,
        failure: row.failure.as_ref().map(|failure| RefreshFailure {
            node: NodeNumber(failure.node),
            since_ms: failure.since_ms,
            why: failure.why.clone(),
        }),
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary trust domains.

    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::samples::{agent_id, node_number, revision, text as any_text};

    fn bundle() -> impl Strategy<Value = TrustBundle> {
        let certificate = vec(any::<u8>(), 0..20).prop_map(Into::into);
        (vec(certificate, 0..3), any_text()).prop_map(|(x509_authorities, jwt_authorities)| {
            TrustBundle {
                x509_authorities,
                jwt_authorities,
            }
        })
    }

    pub(crate) fn trust_domain_spec() -> impl Strategy<Value = TrustDomainSpec> {
        let profile = prop_oneof![
            any_text().prop_map(|roots| BundleProfile::Web { roots }),
            agent_id().prop_map(|endpoint| BundleProfile::Spiffe { endpoint }),
        ];
        ("[a-z]{1,9}", any_text(), profile, option::of(bundle())).prop_map(
            |(name, bundle_url, profile, bundle)| TrustDomainSpec {
                name: name.parse().unwrap(),
                bundle_url,
                profile,
                bundle,
            },
        )
    }

    pub(crate) fn renewal() -> impl Strategy<Value = BundleRenewal> {
        let outcome = prop_oneof![bundle().prop_map(Ok), any_text().prop_map(Err)];
        ("[a-z]{1,9}", revision(), outcome).prop_map(|(name, changed_at, outcome)| BundleRenewal {
            trust_domain: name.parse().unwrap(),
            changed_at,
            outcome,
        })
    }

    pub(crate) fn trust_domain_record() -> impl Strategy<Value = TrustDomainRecord> {
        let fetched = (bundle(), node_number(), revision(), any::<u64>()).prop_map(
            |(bundle, node, since, since_ms)| FetchedBundle {
                bundle,
                node,
                since,
                since_ms,
            },
        );
        let failure =
            (node_number(), any::<u64>(), any_text()).prop_map(|(node, since_ms, why)| {
                RefreshFailure {
                    node,
                    since_ms,
                    why,
                }
            });
        let rest = (revision(), any::<u64>());
        (
            trust_domain_spec(),
            rest,
            option::of(fetched),
            option::of(failure),
        )
            .prop_map(|(spec, (changed_at, asked_ms), fetched, failure)| {
                TrustDomainRecord {
                    spec,
                    changed_at,
                    asked_ms,
                    fetched,
                    failure,
                }
            })
    }
}
