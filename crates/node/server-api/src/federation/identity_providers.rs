//! `PlatformService`: manages identity providers ("platforms" in the API).

use std::{sync::Arc, time::Duration};

use chancery_authority::{
    Command, IdentityProviderRecord, IdentityProviderSpec, Operators, People, ProviderClaim,
    ProviderKeySource, ProviderRule, State,
};
use chancery_credential::SpiffeId;
use chancery_server_federation::identity_providers::{
    ProviderJwks, ProviderKeys, join_roots, split_roots,
};
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, platform::Keys, platform_service_server::PlatformService};
use tonic::{Request, Response, Status};

use crate::{
    registry::{
        instances::{DEFAULT_LASTS, milliseconds},
        principals::{roles, wire_role},
    },
    split,
};

/// How long operators stay signed in when their rule does not say.
const WORKING_DAY: Duration = Duration::from_secs(10 * 3_600);

/// The response that lists identity providers also lists the people whom a provider has renamed.
/// This caps each such list, to keep the response within the message size limit.
const MAX_RENAMED_LISTED: usize = 4_096;
/// The most agents in `ListPlatformsResponse.agents_without_rule`.
const MAX_AGENTS_LISTED: usize = 20;

/// The `PlatformService` of a node.
pub(crate) struct IdentityProviders {
    pub replica: Replica,
    pub provider_keys: Arc<ProviderKeys>,
}

#[tonic::async_trait]
impl PlatformService for IdentityProviders {
    async fn put(
        &self,
        request: Request<v1::PutPlatformRequest>,
    ) -> Result<Response<v1::PutPlatformResponse>, Status> {
        let (caller, message) = split(request)?;
        let identity_provider = parse::required("platform", message.platform)?;
        let spec = self.spec(identity_provider)?;
        let command = Command::PutIdentityProvider(spec);
        crate::registry::misleading_input::refuse(&self.replica, &command)?;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutPlatformResponse { committed }))
    }

    async fn list(
        &self,
        request: Request<v1::ListPlatformsRequest>,
    ) -> Result<Response<v1::ListPlatformsResponse>, Status> {
        let message = request.into_inner();
        let list = |state: &State| {
            let namesakes = state.namesakes().take(MAX_RENAMED_LISTED);
            let renamed = state.renamed_people().take(MAX_RENAMED_LISTED);
            let renamed = renamed.map(|(new, kept)| (new.to_string(), kept.to_string()));
            (
                state.identity_providers().cloned().collect::<Vec<_>>(),
                renamed.collect(),
                namesakes
                    .map(|(kept, new)| (kept.to_string(), new.to_string()))
                    .collect(),
            )
        };
        let ((identity_providers, renamed_people, namesakes), revision) =
            self.replica.read_after(&message.min_revision, list).await?;
        let status = |record: &Arc<IdentityProviderRecord>| {
            let (keys, problem) = self.provider_keys.status(&record.spec.name);
            v1::PlatformStatus {
                platform: Some(identity_provider_message(&record.spec)),
                keys: u32::try_from(keys).unwrap_or(u32::MAX),
                problem,
            }
        };
        let without_rule = |state: &State| {
            let agents = state.agents_without_rule().into_iter();
            (agents.take(MAX_AGENTS_LISTED).map(ToString::to_string)).collect()
        };
        Ok(Response::new(v1::ListPlatformsResponse {
            agents_without_rule: self.replica.consensus.read_state(without_rule),
            consistency_token: self.replica.token_for(revision),
            platforms: identity_providers.iter().map(status).collect(),
            renamed_people,
            namesakes,
        }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemovePlatformRequest>,
    ) -> Result<Response<v1::RemovePlatformResponse>, Status> {
        let (caller, message) = split(request)?;
        let name = parse::field("name", &message.name)?;
        let command = Command::RemoveIdentityProvider(name);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemovePlatformResponse { committed }))
    }

    async fn release_names(
        &self,
        request: Request<v1::ReleaseNamesRequest>,
    ) -> Result<Response<v1::ReleaseNamesResponse>, Status> {
        let (caller, message) = split(request)?;
        if message.people.is_empty() != message.everyone {
            return Err(parse::invalid(
                "people",
                "give either `people` or `everyone`",
            ));
        }
        let people = message.people.iter().map(|it| parse::field("people", it));
        let command = Command::ReleaseNames {
            identity_provider: parse::field("platform", &message.platform)?,
            people: people.collect::<Result<_, _>>()?,
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::ReleaseNamesResponse { committed }))
    }
}

impl IdentityProviders {
    fn spec(&self, identity_provider: v1::Platform) -> Result<IdentityProviderSpec, Status> {
        let settings = self.replica.settings();
        let audience = match identity_provider.audience {
            empty if empty.is_empty() => settings.map_or(empty, |it| it.issuer_url.clone()),
            given => given,
        };
        let keys = match identity_provider.keys {
            Some(Keys::KeySet(keys)) => {
                ProviderJwks::parse(&keys)
                    .map_err(|why| parse::invalid("platform.key_set", why))?;
                let stored = join_roots(keys, &identity_provider.roots);
                ProviderKeySource::Given(
                    stored.map_err(|why| parse::invalid("platform.roots", why))?,
                )
            }
            Some(Keys::KeysUrl(url)) => ProviderKeySource::Fetched {
                url,
                roots: identity_provider.roots,
            },
            None => ProviderKeySource::Fetched {
                url: String::new(),
                roots: identity_provider.roots,
            },
        };
        let rules = identity_provider.rules.into_iter().map(rule);
        let name = parse::field("platform.name", &identity_provider.name)?;
        // `tenant` and `account_claim` are optional, so keep the stored value of an omitted field.
        let stored = |state: &State| {
            state
                .identity_provider(&name)
                .map(|it| (it.spec.tenant.clone(), it.spec.account_claim.clone()))
        };
        let (tenant, account_claim) = self
            .replica
            .consensus
            .read_state(stored)
            .unwrap_or_default();
        Ok(IdentityProviderSpec {
            name,
            tenant: identity_provider.tenant.unwrap_or(tenant),
            account_claim: identity_provider.account_claim.unwrap_or(account_claim),
            issuer: identity_provider.issuer,
            audience,
            keys,
            review_url: identity_provider.review_url,
            rules: rules.collect::<Result<_, _>>()?,
        })
    }
}

fn rule(rule: v1::PlatformRule) -> Result<ProviderRule, Status> {
    let claims = rule.claims.into_iter();
    let mut claims: Vec<_> = claims
        .map(|(name, value)| ProviderClaim { name, value })
        .collect();
    claims.sort();
    let like = Some(rule.like).filter(|id| !id.is_empty());
    let default_lasts = match rule.operators {
        Some(_) => WORKING_DAY,
        None => DEFAULT_LASTS,
    };
    Ok(ProviderRule {
        claims,
        agent: rule.agent,
        like: like
            .map(|id| parse::field("platform.rules.like", &id))
            .transpose()?,
        lifetime_ms: milliseconds(
            "platform.rules.instance_lasts",
            rule.instance_lasts,
            default_lasts,
        )?,
        people: rule.people.map(people).transpose()?.map(Box::new),
        operators: rule.operators.map(operators).transpose()?.map(Box::new),
    })
}

fn people(people: v1::People) -> Result<People, Status> {
    Ok(People {
        grant_set: parse::field("platform.rules.people.grant_set", &people.grant_set)?,
        agents: parse::list("platform.rules.people.agents", &people.agents)?,
    })
}

fn operators(operators: v1::OperatorRule) -> Result<Operators, Status> {
    Ok(Operators {
        roles: roles(&operators.roles)?,
        owners: parse::list("platform.rules.operators.owners", &operators.owners)?,
    })
}

fn identity_provider_message(spec: &IdentityProviderSpec) -> v1::Platform {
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
    let (keys, roots) = match keys {
        ProviderKeySource::Given(keys) => {
            let (jwks, roots) = split_roots(keys);
            (Some(Keys::KeySet(jwks)), roots)
        }
        ProviderKeySource::Fetched { url, roots } => {
            let url = Some(url).filter(|url| !url.is_empty()).cloned();
            (url.map(Keys::KeysUrl), roots.clone())
        }
    };
    v1::Platform {
        name: name.to_string(),
        issuer: issuer.clone(),
        audience: audience.clone(),
        keys,
        roots,
        review_url: review_url.clone(),
        rules: rules.iter().map(rule_message).collect(),
        tenant: Some(tenant.clone()).filter(|it| !it.is_empty()),
        account_claim: Some(account_claim.clone()).filter(|it| !it.is_empty()),
    }
}

pub(crate) fn rule_message(rule: &ProviderRule) -> v1::PlatformRule {
    let claim = |claim: &ProviderClaim| (claim.name.clone(), claim.value.clone());
    v1::PlatformRule {
        claims: rule.claims.iter().map(claim).collect(),
        agent: rule.agent.clone(),
        like: rule
            .like
            .as_ref()
            .map_or_else(String::new, SpiffeId::to_string),
        instance_lasts: Duration::from_millis(rule.lifetime_ms).try_into().ok(),
        people: rule.people.as_ref().map(|people| v1::People {
            grant_set: people.grant_set.to_string(),
            agents: people.agents.iter().map(SpiffeId::to_string).collect(),
        }),
        operators: rule.operators.as_ref().map(|operators| v1::OperatorRule {
            roles: (operators.roles.iter())
                .map(|role| wire_role(role).into())
                .collect(),
            owners: operators.owners.iter().map(ToString::to_string).collect(),
        }),
    }
}
