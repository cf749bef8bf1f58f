//! Conversions between agents on the wire and in the model.

use std::sync::Arc;

use chancery_authority::{AgentRecord, AgentSpec, AgentTerms, Limits, State};
use chancery_credential::{Conditions, Grant, KeyThumbprint, Subject};
use chancery_server_replica::{Replica, feed::watch::wire_subject, parse};
use chancery_wire::v1;
use tonic::Status;

use crate::tokens::restrictions::{tool_calls, tool_calls_message};

/// Reads the agent in the field `name`.
pub(crate) fn spec(name: &str, message: Option<v1::AgentSpec>) -> Result<AgentSpec, Status> {
    spec_with(name, &parse::required(name, message)?, None)
}

/// Parses the agent in an update request. If `people_only` or `any_tenant` is absent, the stored
/// value is kept.
pub(super) fn updated_spec(replica: &Replica, message: v1::AgentSpec) -> Result<AgentSpec, Status> {
    let mut spec = spec_with("agent", &message, None)?;
    let stored = |state: &State| state.agent(&spec.id).map(|it| it.terms.limits);
    let stored = replica.consensus.read_state(stored).unwrap_or_default();
    let (given, limits) = (
        message.limits.unwrap_or_default(),
        &mut spec.terms_mut().limits,
    );
    limits.people_only = given.people_only.unwrap_or(stored.people_only);
    limits.any_tenant = given.any_tenant.unwrap_or(stored.any_tenant);
    Ok(spec)
}

/// Parses the agents in the field `name`. Agents in a batch usually have the same owners, grants
/// and limits, which are then parsed only once.
pub(super) fn specs(name: &str, messages: &[v1::AgentSpec]) -> Result<Vec<AgentSpec>, Status> {
    let mut specs: Vec<AgentSpec> = Vec::new();
    for alike in messages.chunk_by(|one, next| terms_of(one) == terms_of(next)) {
        let mut terms = None;
        for message in alike {
            let spec = spec_with(&format!("{name}[{}]", specs.len()), message, terms)?;
            terms = Some(spec.terms.clone());
            specs.push(spec);
        }
    }
    Ok(specs)
}

/// Parses an agent. `known` supplies its owners, grants and limits if they are already parsed.
fn spec_with(
    name: &str,
    message: &v1::AgentSpec,
    known: Option<Arc<AgentTerms>>,
) -> Result<AgentSpec, Status> {
    let field = |field| [name, field].join(".");
    let mut keys = parse::public_keys(&field("public_keys"), &message.public_keys)?;
    keys.extend(parse::list::<KeyThumbprint>(
        &field("key_thumbprints"),
        &message.key_thumbprints,
    )?);
    Ok(AgentSpec {
        id: parse::field(&field("id"), &message.id)?,
        keys: keys.into(),
        terms: known.map_or_else(|| terms(name, message), Ok)?,
        expires_at: message.expires_at,
        description: message.description.as_str().into(),
    })
}

/// An agent message's owners, grants, grant sets and limits: the fields that [`terms`] parses.
fn terms_of(message: &v1::AgentSpec) -> (&[String], &[v1::Grant], &[String], Limits) {
    let limits = message.limits.unwrap_or_default();
    let limits = Limits {
        rate: limits.rate,
        people_only: limits.people_only(),
        any_tenant: limits.any_tenant(),
    };
    (
        &message.owners,
        &message.grants,
        &message.grant_sets,
        limits,
    )
}

fn terms(name: &str, message: &v1::AgentSpec) -> Result<Arc<AgentTerms>, Status> {
    let field = |field| [name, field].join(".");
    let (owners, granted, grant_sets, limits) = terms_of(message);
    Ok(Arc::new(AgentTerms {
        owners: parse::list(&field("owners"), owners)?.into(),
        grants: grants(&field("grants"), granted)?.into(),
        grant_sets: parse::list(&field("grant_sets"), grant_sets)?.into(),
        limits,
    }))
}

/// Parses grant messages. `name` is the request field to name in errors.
pub(crate) fn grants(name: &str, messages: &[v1::Grant]) -> Result<Vec<Grant>, Status> {
    let parse = |(position, message)| grant(&format!("{name}[{position}]"), message);
    messages.iter().enumerate().map(parse).collect()
}

fn grant(at: &str, message: &v1::Grant) -> Result<Grant, Status> {
    let name = |field: &str| format!("{at}.{field}");
    let limited = conditions(at, message)?.boxed();
    if limited.is_some() && !message.audience.is_empty() {
        return Err(parse::invalid(
            &name("audience"),
            "a grant with conditions must set `limited_audience` instead of `audience`",
        ));
    }
    let (field, audience) = match message.audience.as_str() {
        "" if limited.is_some() => ("limited_audience", &message.limited_audience),
        _ => ("audience", &message.audience),
    };
    Ok(Grant {
        audience: parse::field(&name(field), audience)?,
        scopes: parse::list(&name("scopes"), &message.scopes)?,
        max_ttl_seconds: message.max_ttl_seconds,
        bearer: message.bearer,
        limited,
    })
}

fn conditions(at: &str, message: &v1::Grant) -> Result<Conditions, Status> {
    let name = |field: &str| format!("{at}.{field}");
    let depth = message.depth.map(u8::try_from).transpose().ok();
    let depth = depth.filter(|depth| {
        depth.is_none_or(|depth| usize::from(depth) <= chancery_credential::MAX_ACTORS)
    });
    Ok(Conditions {
        from: message.from,
        until: message.until,
        depth: depth.ok_or_else(|| {
            parse::invalid(&name("depth"), "the delegation depth can be at most 8")
        })?,
        tool_calls: tool_calls(&name("tool_calls"), &message.tool_calls)?,
    })
}

pub(crate) fn agent(record: &AgentRecord, suspensions: &[Subject]) -> v1::Agent {
    let spec = spec_message(&record.spec);
    v1::Agent {
        key_thumbprints: spec.key_thumbprints.clone(),
        spec: Some(spec),
        suspended: suspensions
            .iter()
            .any(|subject| matches!(subject, Subject::Agent(id) if *id == record.id)),
        templates: texts(&record.templates),
        suspensions: suspensions.iter().map(wire_subject).collect(),
        registered_at: record.registered_at.0,
        changed_at: record.changed_at.0,
    }
}

fn spec_message(spec: &AgentSpec) -> v1::AgentSpec {
    // Every field is named, so that a new one does not compile until the API has it.
    let AgentSpec {
        id,
        keys,
        terms,
        expires_at,
        description,
    } = spec;
    let AgentTerms {
        owners,
        grants,
        grant_sets,
        limits:
            Limits {
                rate,
                people_only,
                any_tenant,
            },
    } = &**terms;
    v1::AgentSpec {
        id: id.to_string(),
        owners: texts(owners),
        // Only the thumbprint of a key is stored.
        public_keys: Vec::new(),
        grants: grants.iter().map(grant_message).collect(),
        grant_sets: texts(grant_sets),
        limits: Some(v1::Limits {
            rate: *rate,
            people_only: people_only.then_some(true),
            any_tenant: any_tenant.then_some(true),
        }),
        expires_at: *expires_at,
        description: description.to_string(),
        key_thumbprints: texts(keys),
    }
}

fn texts<T: ToString>(list: &[T]) -> Vec<String> {
    list.iter().map(ToString::to_string).collect()
}

pub(super) fn grant_message(grant: &Grant) -> v1::Grant {
    let Conditions {
        from,
        until,
        depth,
        tool_calls,
    } = grant.conditions();
    let audience = grant.audience.to_string();
    let (audience, limited_audience) = match grant.limited {
        None => (audience, String::new()),
        Some(_) => (String::new(), audience),
    };
    v1::Grant {
        audience,
        limited_audience,
        scopes: grant.scopes.iter().map(ToString::to_string).collect(),
        max_ttl_seconds: grant.max_ttl_seconds,
        bearer: grant.bearer,
        from: *from,
        until: *until,
        depth: depth.map(u32::from),
        tool_calls: tool_calls.iter().map(tool_calls_message).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plain() -> v1::AgentSpec {
        v1::AgentSpec {
            id: "spiffe://example.org/agent".into(),
            owners: vec!["team".into()],
            ..v1::AgentSpec::default()
        }
    }

    #[test]
    fn each_agent_in_a_batch_keeps_its_own_grants_and_limits() {
        let changes: [fn(&mut v1::AgentSpec); 4] = [
            |it| it.owners.push("other".into()),
            |it| it.grant_sets.push("set".into()),
            |it| it.limits.get_or_insert_default().rate = 1,
            |it| {
                it.grants.push(v1::Grant {
                    audience: "*".into(),
                    ..v1::Grant::default()
                });
            },
        ];
        for change in changes {
            let mut fleet = [plain(), plain(), plain(), plain()];
            change(&mut fleet[2]);
            let together = specs("agents", &fleet).unwrap();
            assert_eq!(together, fleet.map(|it| spec("agent", Some(it)).unwrap()));
            assert!(Arc::ptr_eq(&together[0].terms, &together[1].terms));
        }
    }

    #[test]
    fn the_error_for_an_invalid_agent_in_a_batch_names_its_index() {
        let mut fleet = [plain(), plain(), plain()];
        fleet[2].id.clear();
        let refused = specs("agents", &fleet).unwrap_err();
        assert!(refused.message().contains("`agents[2].id`"), "{refused}");
    }
}
