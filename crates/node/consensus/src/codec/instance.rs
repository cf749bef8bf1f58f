//! Instances of agents, and their enrolment secrets.

use chancery_authority::{EnrolmentRecord, EnrolmentSpec, InstanceRecord, InstanceSource, Run};
use chancery_credential::{InstanceNumber, Revision, SecretHash};
use chancery_wire::log as pb;

use super::{
    Undecodable, person,
    scalar::{array, bytes, parse, read_thumbprint, text},
};

pub(super) fn read_secret_hash(secret: &[u8]) -> Result<SecretHash, Undecodable> {
    array("the hash of a secret", secret).map(SecretHash::from_bytes)
}

pub(super) fn instance(record: &InstanceRecord) -> pb::Instance {
    let InstanceRecord {
        number,
        agent,
        key,
        description,
        lifetime_ms,
        ends_ms,
        provider_token,
        workload,
        run,
        origin,
        exposes,
        source,
    } = record;
    pb::Instance {
        number: number.0,
        agent: text(agent),
        key: bytes(key.as_bytes()),
        description: text(description),
        lifetime_ms: *lifetime_ms,
        ends_ms: *ends_ms,
        platform_token: provider_token.as_ref().map(|it| bytes(it.as_bytes())),
        workload: workload.as_ref().map(|it| bytes(it.as_bytes())),
        origin: origin.as_deref().map(person::origin),
        exposes: exposes.iter().map(|it| bytes(it.as_bytes())).collect(),
        source: source.as_ref().map(|source| pb::InstanceSource {
            rules: source.rules.iter().map(|it| bytes(it.as_bytes())).collect(),
            identity: source.identity.map(|it| bytes(it.as_bytes())),
            covered_by: text(&source.covered_by),
        }),
        run: run.as_ref().map(|run| pb::Run {
            number: run.number,
            from: text(&run.from),
            asked_ms: run.asked_ms,
            exclusive: run.exclusive.map(|secret| bytes(secret.as_bytes())),
        }),
    }
}

pub(super) fn read_instance(row: &pb::Instance) -> Result<InstanceRecord, Undecodable> {
    let hash = |it: Option<&[u8]>| it.map(|it| read_secret_hash(it).map(Box::new)).transpose();
    Ok(InstanceRecord {
        number: InstanceNumber(row.number),
        agent: parse("an agent's id", &row.agent)?,
        key: read_thumbprint(&row.key)?,
        description: row.description.as_str().into(),
        lifetime_ms: row.lifetime_ms,
        ends_ms: row.ends_ms,
        provider_token: hash(row.platform_token.as_deref())?,
        workload: hash(row.workload.as_deref())?,
        exposes: row
            .exposes
            .iter()
            .map(|it| read_secret_hash(it))
            .collect::<Result<_, _>>()?,
        run: row.run.as_ref().map(read_run).transpose()?.map(Box::new),
        origin: row.origin.as_ref().map(person::read_origin).transpose()?,
        source: row.source.as_ref().map(read_source).transpose()?,
    })
}

fn read_source(source: &pb::InstanceSource) -> Result<Box<InstanceSource>, Undecodable> {
    let rules = source.rules.iter().map(|it| read_secret_hash(it));
    let identity = source.identity.as_deref().map(read_secret_hash);
    Ok(Box::new(InstanceSource {
        rules: rules.collect::<Result<_, _>>()?,
        identity: identity.transpose()?,
        covered_by: parse("an agent's id", &source.covered_by)?,
    }))
}

fn read_run(run: &pb::Run) -> Result<Run, Undecodable> {
    Ok(Run {
        number: run.number,
        from: parse("an address", &run.from)?,
        asked_ms: run.asked_ms,
        exclusive: run.exclusive.as_deref().map(read_secret_hash).transpose()?,
    })
}

pub(super) fn enrolment(record: &EnrolmentRecord) -> pb::Enrolment {
    let EnrolmentRecord {
        secret,
        agent,
        made_at,
        ends_ms,
        lifetime_ms,
        origin,
        maker,
    } = record;
    pb::Enrolment {
        maker: maker.as_ref().map(text),
        secret: bytes(secret.as_bytes()),
        agent: text(agent),
        made_at: made_at.0,
        ends_ms: *ends_ms,
        lifetime_ms: *lifetime_ms,
        origin: origin.as_deref().map(person::origin),
    }
}

pub(super) fn read_enrolment(row: &pb::Enrolment) -> Result<EnrolmentRecord, Undecodable> {
    let maker = row.maker.as_ref().map(|it| parse("an operator's name", it));
    Ok(EnrolmentRecord {
        maker: maker.transpose()?,
        secret: read_secret_hash(&row.secret)?,
        agent: parse("an agent's id", &row.agent)?,
        made_at: Revision(row.made_at),
        ends_ms: row.ends_ms,
        lifetime_ms: row.lifetime_ms,
        origin: row.origin.as_ref().map(person::read_origin).transpose()?,
    })
}

pub(super) fn enrolment_spec(spec: &EnrolmentSpec) -> pb::AddEnrolment {
    let EnrolmentSpec {
        secret,
        agent,
        valid_ms,
        lifetime_ms,
        run,
    } = spec;
    pb::AddEnrolment {
        secret: bytes(secret.as_bytes()),
        agent: text(agent),
        valid_ms: *valid_ms,
        lifetime_ms: *lifetime_ms,
        run: run.as_deref().map(person::run_start),
    }
}

pub(super) fn read_enrolment_spec(spec: &pb::AddEnrolment) -> Result<EnrolmentSpec, Undecodable> {
    Ok(EnrolmentSpec {
        secret: read_secret_hash(&spec.secret)?,
        agent: parse("an agent's id", &spec.agent)?,
        valid_ms: spec.valid_ms,
        lifetime_ms: spec.lifetime_ms,
        run: spec
            .run
            .as_ref()
            .map(person::read_run_start)
            .transpose()?
            .map(Box::new),
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary instances and enrolment secrets.

    use std::net::IpAddr;

    use proptest::{option, prelude::*};

    use super::*;
    use crate::codec::samples::{agent_id, revision, text as any_text, thumbprint};

    pub(crate) fn secret() -> impl Strategy<Value = SecretHash> {
        any::<[u8; 32]>().prop_map(SecretHash::from_bytes)
    }

    pub(crate) fn instance_record() -> impl Strategy<Value = InstanceRecord> {
        let run = (any::<u64>(), address(), any::<u64>(), option::of(secret()));
        let run = run.prop_map(|(number, from, asked_ms, exclusive)| Run {
            number,
            from,
            asked_ms,
            exclusive,
        });
        let rest = (
            any::<u64>(),
            any::<u64>(),
            option::of(secret()),
            option::of(secret()),
            option::of(run),
            person::samples::origin(),
        );
        (any::<u64>(), agent_id(), thumbprint(), any_text(), rest).prop_map(
            |(
                number,
                agent,
                key,
                description,
                (lifetime_ms, ends_ms, provider_token, workload, run, origin),
            )| {
                InstanceRecord {
                    number: InstanceNumber(number),
                    agent: agent.clone(),
                    key,
                    description: description.into(),
                    lifetime_ms,
                    ends_ms,
                    provider_token: provider_token.map(Box::new),
                    exposes: workload.into_iter().chain(provider_token).collect(),
                    source: provider_token.map(|rule| {
                        Box::new(InstanceSource {
                            rules: [rule].into(),
                            identity: workload,
                            covered_by: agent,
                        })
                    }),
                    workload: workload.map(Box::new),
                    run: run.map(Box::new),
                    origin,
                }
            },
        )
    }

    pub(crate) fn address() -> impl Strategy<Value = IpAddr> {
        prop_oneof![
            any::<[u8; 4]>().prop_map(IpAddr::from),
            any::<[u8; 16]>().prop_map(IpAddr::from),
        ]
    }

    pub(crate) fn enrolment_record() -> impl Strategy<Value = EnrolmentRecord> {
        let times = (any::<u64>(), any::<u64>());
        (
            secret(),
            agent_id(),
            revision(),
            times,
            person::samples::origin(),
        )
            .prop_map(|(secret, agent, made_at, (ends_ms, lifetime_ms), origin)| {
                EnrolmentRecord {
                    maker: (ends_ms % 2 == 0).then(|| "rita".parse().unwrap()),
                    origin,
                    secret,
                    agent,
                    made_at,
                    ends_ms,
                    lifetime_ms,
                }
            })
    }

    pub(crate) fn enrolment_spec() -> impl Strategy<Value = EnrolmentSpec> {
        let times = (any::<u64>(), any::<u64>());
        (
            secret(),
            agent_id(),
            times,
            option::of(person::samples::run_start()),
        )
            .prop_map(
                |(secret, agent, (valid_ms, lifetime_ms), run)| EnrolmentSpec {
                    run: run.map(Box::new),
                    secret,
                    agent,
                    valid_ms,
                    lifetime_ms,
                },
            )
    }
}
