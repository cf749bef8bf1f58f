//! Encodes and decodes an audience's settings, and the introspection settings of audiences and
//! services.

use chancery_authority::{
    AudienceAgent, AudienceRecord, Checks, IntrospectedCalls, Introspection, TokenRules,
};
use chancery_credential::{Algorithm, Revision, SpiffeId};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    scalar::{parse, parse_all, text, texts},
};

pub(super) const fn algorithm(algorithm: Algorithm) -> pb::Algorithm {
    match algorithm {
        Algorithm::EdDsa => pb::Algorithm::Eddsa,
        Algorithm::Es256 => pb::Algorithm::Es256,
    }
}

pub(super) const fn read_algorithm(algorithm: pb::Algorithm) -> Result<Algorithm, Undecodable> {
    match algorithm {
        pb::Algorithm::Eddsa => Ok(Algorithm::EdDsa),
        pb::Algorithm::Es256 => Ok(Algorithm::Es256),
        pb::Algorithm::Unspecified => Err(Undecodable::Unknown("an algorithm")),
    }
}

pub(super) fn introspection(settings: Introspection) -> Option<pb::Introspection> {
    let Introspection { checks, calls } = settings;
    (!settings.is_empty()).then(|| pb::Introspection {
        checks: checks.map(
            |Checks {
                 binding,
                 tool_limits,
             }| u32::from(binding) + 2 * u32::from(tool_limits),
        ),
        calls: calls.map(|calls| match calls {
            IntrospectedCalls::Record => 1,
            IntrospectedCalls::Throttle => 2,
            IntrospectedCalls::SelfReported => 3,
        }),
    })
}

pub(super) fn read_introspection(
    settings: Option<pb::Introspection>,
) -> Result<Introspection, Undecodable> {
    let pb::Introspection { checks, calls } = settings.unwrap_or_default();
    let checks = checks.map(|bits| match bits {
        0..4 => Ok(Checks {
            binding: bits & 1 != 0,
            tool_limits: bits & 2 != 0,
        }),
        _ => Err(Undecodable::Unknown("a service's check")),
    });
    let calls = calls.map(|number| match number {
        1 => Ok(IntrospectedCalls::Record),
        2 => Ok(IntrospectedCalls::Throttle),
        3 => Ok(IntrospectedCalls::SelfReported),
        _ => Err(Undecodable::Unknown("a way to handle introspected calls")),
    });
    Ok(Introspection {
        checks: checks.transpose()?,
        calls: calls.transpose()?,
    })
}

pub(super) fn token_rules(rules: &TokenRules) -> Option<pb::TokenRules> {
    let TokenRules {
        claims,
        onward,
        ttl_s,
    } = rules;
    let list = |texts| pb::token_rules::Texts { texts };
    (!rules.is_empty()).then(|| pb::TokenRules {
        claims: claims.as_deref().map(texts).map(list),
        onward: onward.as_deref().map(texts).map(list),
        ttl_s: *ttl_s,
    })
}

pub(super) fn read_token_rules(rules: Option<&pb::TokenRules>) -> Result<TokenRules, Undecodable> {
    let pb::TokenRules {
        claims,
        onward,
        ttl_s,
    } = rules.cloned().unwrap_or_default();
    Ok(TokenRules {
        claims: claims
            .map(|it| parse_all("a claim rule", &it.texts))
            .transpose()?,
        onward: onward
            .map(|it| parse_all("an onward rule", &it.texts))
            .transpose()?,
        ttl_s,
    })
}

/// Parses the ID of the agent that may introspect an audience's tokens. An empty string means that
/// there is none.
pub(super) fn read_agent(id: &str) -> Result<Option<SpiffeId>, Undecodable> {
    (!id.is_empty())
        .then(|| parse("an agent's id", id))
        .transpose()
}

pub(super) fn audience(record: &AudienceRecord) -> pb::Audience {
    let AudienceRecord {
        audience,
        algorithm: signs,
        status_list,
        agent,
        introspection: settings,
        token_rules: rules,
        changed_at,
        asked_ms,
    } = record;
    pb::Audience {
        audience: text(audience),
        algorithm: signs.map_or(0, |signs| algorithm(signs).into()),
        changed_at: changed_at.0,
        asked_ms: *asked_ms,
        status_list: *status_list,
        agent: agent.as_ref().map(|it| text(&it.id)).unwrap_or_default(),
        agent_named_at: agent.as_ref().map_or(0, |it| it.named_at.0),
        introspection: introspection(*settings),
        token_rules: token_rules(rules),
    }
}

pub(super) fn read_audience(row: &pb::Audience) -> Result<AudienceRecord, Undecodable> {
    Ok(AudienceRecord {
        audience: parse("an audience", &row.audience)?,
        algorithm: match row.algorithm {
            0 => None,
            _ => Some(read_algorithm(row.algorithm())?),
        },
        changed_at: Revision(row.changed_at),
        asked_ms: row.asked_ms,
        status_list: row.status_list,
        agent: read_agent(&row.agent)?.map(|id| AudienceAgent {
            id,
            named_at: Revision(row.agent_named_at),
        }),
        introspection: read_introspection(row.introspection)?,
        token_rules: read_token_rules(row.token_rules.as_ref())?,
    })
}
