//! Encodes and decodes agents, in commands and in state rows.

use std::sync::Arc;

use bytes::Bytes;
use chancery_authority::{AgentRecord, AgentSpec, AgentTerms};
use chancery_credential::Revision;
use chancery_wire::log as pb;

use super::{
    Undecodable,
    embedded::{join, split},
    grant::{grants, limits, read_grants, read_limits},
    scalar::{parse, parse_all, read_thumbprints, text, texts, thumbprints},
};

pub(super) fn agent_spec(spec: &AgentSpec) -> pb::AgentSpec {
    // Destructured completely, so that a new field does not compile until it is stored in the log.
    let AgentSpec {
        id,
        keys,
        terms,
        expires_at,
        description,
    } = spec;
    let AgentTerms {
        owners,
        grants: list,
        grant_sets,
        limits: bounds,
    } = &**terms;
    pb::AgentSpec {
        id: text(id),
        owners: texts(owners),
        keys: thumbprints(keys),
        grants: grants(list),
        grant_sets: texts(grant_sets),
        limits: Some(limits(bounds)),
        expires_at: *expires_at,
        description: text(description),
    }
}

pub(super) fn read_agent_spec(spec: &pb::AgentSpec) -> Result<AgentSpec, Undecodable> {
    read_with_terms(spec, read_terms(spec)?)
}

/// Decodes agent specifications. Agents of a fleet mostly share their terms (owners, grants and
/// limits), so repeated terms are decoded only once.
pub(super) fn read_agent_specs(specs: &[pb::AgentSpec]) -> Result<Vec<AgentSpec>, Undecodable> {
    let mut read = Vec::with_capacity(specs.len());
    for alike in specs.chunk_by(|one, next| terms_of(one) == terms_of(next)) {
        let Some(first) = alike.first() else { continue };
        let terms = read_terms(first)?;
        for spec in alike {
            read.push(read_with_terms(spec, terms.clone())?);
        }
    }
    Ok(read)
}

/// The fields that [`read_terms`] decodes, for comparing two specifications.
fn terms_of(spec: &pb::AgentSpec) -> (&[String], &[pb::Grant], &[String], Option<pb::Limits>) {
    (&spec.owners, &spec.grants, &spec.grant_sets, spec.limits)
}

fn read_terms(spec: &pb::AgentSpec) -> Result<Arc<AgentTerms>, Undecodable> {
    let (owners, grants, grant_sets, limits) = terms_of(spec);
    Ok(Arc::new(AgentTerms {
        owners: parse_all("an owner's name", owners)?.into(),
        grants: read_grants(grants)?.into(),
        grant_sets: parse_all("a grant set's name", grant_sets)?.into(),
        limits: read_limits(limits)?,
    }))
}

fn read_with_terms(spec: &pb::AgentSpec, terms: Arc<AgentTerms>) -> Result<AgentSpec, Undecodable> {
    Ok(AgentSpec {
        id: parse("an agent's id", &spec.id)?,
        keys: read_thumbprints(&spec.keys)?.into(),
        terms,
        expires_at: spec.expires_at,
        description: spec.description.as_str().into(),
    })
}

pub(super) fn agent(record: &AgentRecord) -> Bytes {
    let AgentRecord {
        spec,
        registered_at,
        changed_at,
        templates,
    } = record;
    let row = pb::AgentRow {
        registered_at: registered_at.0,
        changed_at: changed_at.0,
        templates: texts(templates),
    };
    join(&agent_spec(spec), &row)
}

pub(super) fn read_agent(row: Bytes) -> Result<AgentRecord, Undecodable> {
    let (spec, row): (_, pb::AgentRow) = split(row)?;
    Ok(AgentRecord {
        spec: read_agent_spec(&spec)?,
        registered_at: Revision(row.registered_at),
        changed_at: Revision(row.changed_at),
        templates: parse_all("a template's id", &row.templates)?.into(),
    })
}

#[cfg(test)]
pub(super) mod samples {
    //! Strategies for arbitrary agents, for the round-trip tests.

    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::codec::samples::{
        agent_id, grant, grant_set_name, limits, owner_name, revision, text, thumbprint,
    };

    fn terms() -> impl Strategy<Value = Arc<AgentTerms>> {
        let lists = (
            vec(owner_name(), 0..4),
            vec(grant(), 0..4),
            vec(grant_set_name(), 0..4),
        );
        (lists, limits()).prop_map(|((owners, grants, grant_sets), limits)| {
            Arc::new(AgentTerms {
                owners: owners.into(),
                grants: grants.into(),
                grant_sets: grant_sets.into(),
                limits,
            })
        })
    }

    pub(in crate::codec) fn agent_spec() -> impl Strategy<Value = AgentSpec> {
        let keys = vec(thumbprint(), 0..4);
        (agent_id(), keys, terms(), any::<u64>(), text()).prop_map(
            |(id, keys, terms, expires_at, description)| AgentSpec {
                id,
                keys: keys.into(),
                terms,
                expires_at,
                description: description.into(),
            },
        )
    }

    pub(in crate::codec) fn agent_record() -> impl Strategy<Value = AgentRecord> {
        let parts = (agent_spec(), revision(), revision(), vec(agent_id(), 0..3));
        parts.prop_map(|(spec, registered_at, changed_at, templates)| AgentRecord {
            spec,
            registered_at,
            changed_at,
            templates: templates.into(),
        })
    }
}
