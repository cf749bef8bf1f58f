//! Identity providers, and the enrolments and sign-ins that use their tokens.

use chancery_authority::{
    IdentityProviderRecord, IdentityProviderSpec, Operators, People, ProviderClaim,
    ProviderEnrolment, ProviderKeySource, ProviderRule, ProviderTokenRecord, SignIn,
};
use chancery_credential::{InstanceNumber, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    instance::read_secret_hash,
    principal::read_roles,
    raft::required,
    scalar::{bytes, parse, parse_all, read_thumbprint, text, texts},
};

pub(super) fn claims(claims: &[ProviderClaim]) -> Vec<pb::PlatformClaim> {
    let claim = |claim: &ProviderClaim| pb::PlatformClaim {
        name: claim.name.clone(),
        value: claim.value.clone(),
    };
    claims.iter().map(claim).collect()
}

pub(super) fn read_claims(claims: &[pb::PlatformClaim]) -> Vec<ProviderClaim> {
    let claim = |claim: &pb::PlatformClaim| ProviderClaim {
        name: claim.name.clone(),
        value: claim.value.clone(),
    };
    claims.iter().map(claim).collect()
}

pub(super) fn identity_provider_spec(spec: &IdentityProviderSpec) -> pb::PlatformSpec {
    let IdentityProviderSpec {
        name,
        issuer,
        audience,
        keys,
        review_url,
        rules,
        tenant,
        account_claim,
    } = spec;
    let (keys_url, roots, given_keys) = match keys {
        ProviderKeySource::Fetched { url, roots } => (url.clone(), roots.clone(), String::new()),
        ProviderKeySource::Given(keys) => (String::new(), String::new(), keys.clone()),
    };
    pb::PlatformSpec {
        name: text(name),
        issuer: issuer.clone(),
        audience: audience.clone(),
        given_keys,
        keys_url,
        roots,
        review_url: review_url.clone(),
        rules: rules.iter().map(rule).collect(),
        tenant: tenant.clone(),
        account_claim: account_claim.clone(),
    }
}

fn rule(rule: &ProviderRule) -> pb::PlatformRule {
    let ProviderRule {
        claims: compared,
        agent,
        like,
        lifetime_ms,
        people,
        operators,
    } = rule;
    pb::PlatformRule {
        claims: claims(compared),
        agent: agent.clone(),
        like: like.as_ref().map(text),
        lifetime_ms: *lifetime_ms,
        people: people.as_ref().map(|people| pb::People {
            grant_set: text(&people.grant_set),
            agents: texts(&people.agents),
        }),
        operators: operators.as_ref().map(|operators| pb::Operators {
            roles: u32::from(operators.roles.bits()),
            owners: texts(&operators.owners),
        }),
    }
}

pub(super) fn read_identity_provider_spec(
    spec: &pb::PlatformSpec,
) -> Result<IdentityProviderSpec, Undecodable> {
    Ok(IdentityProviderSpec {
        name: parse("an identity provider's name", &spec.name)?,
        issuer: spec.issuer.clone(),
        audience: spec.audience.clone(),
        keys: match spec.given_keys.as_str() {
            "" => ProviderKeySource::Fetched {
                url: spec.keys_url.clone(),
                roots: spec.roots.clone(),
            },
            given => ProviderKeySource::Given(given.to_owned()),
        },
        review_url: spec.review_url.clone(),
        rules: spec.rules.iter().map(read_rule).collect::<Result<_, _>>()?,
        tenant: spec.tenant.clone(),
        account_claim: spec.account_claim.clone(),
    })
}

fn read_rule(rule: &pb::PlatformRule) -> Result<ProviderRule, Undecodable> {
    Ok(ProviderRule {
        claims: read_claims(&rule.claims),
        agent: rule.agent.clone(),
        like: match &rule.like {
            Some(id) => Some(parse("an agent's id", id)?),
            None => None,
        },
        lifetime_ms: rule.lifetime_ms,
        people: match &rule.people {
            Some(people) => Some(Box::new(People {
                grant_set: parse("a grant set's name", &people.grant_set)?,
                agents: parse_all("an agent's id", &people.agents)?,
            })),
            None => None,
        },
        operators: match &rule.operators {
            Some(operators) => Some(Box::new(Operators {
                roles: read_roles(operators.roles)?,
                owners: parse_all("an owner's name", &operators.owners)?,
            })),
            None => None,
        },
    })
}

pub(super) fn identity_provider(record: &IdentityProviderRecord) -> pb::Platform {
    let IdentityProviderRecord {
        spec,
        changed_at,
        asked_ms,
    } = record;
    pb::Platform {
        spec: Some(identity_provider_spec(spec)),
        changed_at: changed_at.0,
        asked_ms: *asked_ms,
    }
}

pub(super) fn read_identity_provider(
    row: &pb::Platform,
) -> Result<IdentityProviderRecord, Undecodable> {
    Ok(IdentityProviderRecord {
        spec: read_identity_provider_spec(required(row.spec.as_ref(), "platform.spec")?)?,
        changed_at: Revision(row.changed_at),
        asked_ms: row.asked_ms,
    })
}

pub(super) fn provider_token(record: &ProviderTokenRecord) -> pb::PlatformToken {
    let ProviderTokenRecord {
        token,
        instance,
        ends_ms,
        blocked,
    } = record;
    pb::PlatformToken {
        token: bytes(token.as_bytes()),
        instance: instance.0,
        ends_ms: *ends_ms,
        barred: *blocked,
    }
}

pub(super) fn read_provider_token(
    row: &pb::PlatformToken,
) -> Result<ProviderTokenRecord, Undecodable> {
    Ok(ProviderTokenRecord {
        token: read_secret_hash(&row.token)?,
        instance: InstanceNumber(row.instance),
        ends_ms: row.ends_ms,
        blocked: row.barred,
    })
}

pub(super) fn provider_enrolment(enrolment: &ProviderEnrolment) -> pb::PlatformEnrolment {
    let ProviderEnrolment {
        identity_provider_changed_at,
        claims: shown,
        valid_ms,
        key,
        description,
    } = enrolment;
    pb::PlatformEnrolment {
        claims: claims(shown),
        valid_ms: *valid_ms,
        key: bytes(key.as_bytes()),
        description: text(description),
        platform_changed_at: identity_provider_changed_at.0,
    }
}

pub(super) fn read_provider_enrolment(
    enrolment: &pb::PlatformEnrolment,
) -> Result<ProviderEnrolment, Undecodable> {
    Ok(ProviderEnrolment {
        identity_provider_changed_at: Revision(enrolment.platform_changed_at),
        claims: read_claims(&enrolment.claims),
        valid_ms: enrolment.valid_ms,
        key: read_thumbprint(&enrolment.key)?,
        description: enrolment.description.as_str().into(),
    })
}

pub(super) fn sign_in(sign_in: &SignIn) -> pb::SignIn {
    let SignIn {
        name,
        identity_provider_changed_at,
        claims: shown,
        valid_ms,
        key,
        lasts_ms,
    } = sign_in;
    pb::SignIn {
        name: text(name),
        platform_changed_at: identity_provider_changed_at.0,
        claims: claims(shown),
        valid_ms: *valid_ms,
        key: bytes(key.as_bytes()),
        lasts_ms: *lasts_ms,
    }
}

pub(super) fn read_sign_in(sign_in: &pb::SignIn) -> Result<SignIn, Undecodable> {
    Ok(SignIn {
        name: parse("an operator's name", &sign_in.name)?,
        identity_provider_changed_at: Revision(sign_in.platform_changed_at),
        claims: read_claims(&sign_in.claims),
        valid_ms: sign_in.valid_ms,
        key: read_thumbprint(&sign_in.key)?,
        lasts_ms: sign_in.lasts_ms,
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary identity providers.

    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::{
        instance::samples::secret,
        samples::{
            agent_id, grant_set_name, owner_name, principal_name, revision, roles,
            text as any_text, thumbprint,
        },
    };

    pub(crate) fn claims() -> impl Strategy<Value = Vec<ProviderClaim>> {
        let claim =
            (any_text(), any_text()).prop_map(|(name, value)| ProviderClaim { name, value });
        vec(claim, 0..4)
    }

    pub(crate) fn identity_provider_spec() -> impl Strategy<Value = IdentityProviderSpec> {
        let people = (grant_set_name(), vec(agent_id(), 0..3))
            .prop_map(|(grant_set, agents)| Box::new(People { grant_set, agents }));
        let operators = (roles(), vec(owner_name(), 0..3))
            .prop_map(|(roles, owners)| Box::new(Operators { roles, owners }));
        let for_people = (option::of(people), option::of(operators));
        let rest = (option::of(agent_id()), any::<u64>(), for_people);
        let rule = (claims(), any_text(), rest).prop_map(
            |(claims, agent, (like, lifetime_ms, (people, operators)))| ProviderRule {
                claims,
                agent,
                like,
                lifetime_ms,
                people,
                operators,
            },
        );
        let keys = prop_oneof![
            (any_text(), any_text())
                .prop_map(|(url, roots)| ProviderKeySource::Fetched { url, roots }),
            "[a-z]{1,9}".prop_map(ProviderKeySource::Given),
        ];
        let texts = (any_text(), any_text(), any_text(), any_text(), any_text());
        (principal_name(), texts, keys, vec(rule, 0..3)).prop_map(
            |(name, (issuer, audience, review_url, tenant, account_claim), keys, rules)| {
                IdentityProviderSpec {
                    tenant,
                    account_claim,
                    name,
                    issuer,
                    audience,
                    keys,
                    review_url,
                    rules,
                }
            },
        )
    }

    pub(crate) fn identity_provider_record() -> impl Strategy<Value = IdentityProviderRecord> {
        (identity_provider_spec(), revision(), any::<u64>()).prop_map(
            |(spec, changed_at, asked_ms)| IdentityProviderRecord {
                spec,
                changed_at,
                asked_ms,
            },
        )
    }

    pub(crate) fn provider_token_record() -> impl Strategy<Value = ProviderTokenRecord> {
        (secret(), any::<[u64; 2]>(), any::<bool>()).prop_map(
            |(token, [instance, ends_ms], blocked)| ProviderTokenRecord {
                token,
                instance: InstanceNumber(instance),
                ends_ms,
                blocked,
            },
        )
    }

    pub(crate) fn sign_in() -> impl Strategy<Value = SignIn> {
        let times = any::<[u64; 2]>();
        (principal_name(), claims(), times, thumbprint(), revision()).prop_map(
            |(name, claims, [valid_ms, lasts_ms], key, identity_provider_changed_at)| SignIn {
                name,
                identity_provider_changed_at,
                claims,
                valid_ms,
                key,
                lasts_ms,
            },
        )
    }

    pub(crate) fn provider_enrolment() -> impl Strategy<Value = ProviderEnrolment> {
        (claims(), any::<u64>(), thumbprint(), any_text(), revision()).prop_map(
            |(claims, valid_ms, key, description, identity_provider_changed_at)| {
                ProviderEnrolment {
                    identity_provider_changed_at,
                    claims,
                    valid_ms,
                    key,
                    description: description.into(),
                }
            },
        )
    }
}
