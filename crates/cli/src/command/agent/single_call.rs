//! Decides one call to an HTTP connection for `agent can`, as a gateway would.

use std::sync::Arc;

use chancery_admin::{
    Failure,
    agent::get_agent,
    connection::{Registry, grants::connection_of, operations::api_of},
};
use chancery_client::{Client, v1};
use chancery_connection::{
    Authority, Call, Decision, Denial, HttpCall, Target, decide,
    operations::{Api, Kind, Operation, Request},
    rule_from_message,
};
use chancery_credential::Alternative;
use reqwest::header::HeaderMap;
use serde_json::Value;

/// A rule without wildcards, lists or ranges, which therefore describes one call.
pub struct SingleCall {
    api: Arc<Api>,
    form: Form,
}

enum Form {
    Request {
        method: String,
        upstream: Authority,
        path: String,
    },
    Operation(Box<Operation>),
}

impl SingleCall {
    /// `None` unless `rules` describe one call. A path without a host is at the first host.
    pub fn of(registry: &Registry, connection: &str, rules: &[v1::ToolCalls]) -> Option<Self> {
        let [rule] = rules else { return None };
        let spec = registry.spec(connection).ok()?;
        let api = api_of(spec, registry.routes(connection)).ok()?;
        let is_path = Target::parse(&rule.tool).is_ok() && !rule.tool.ends_with('*');
        let form = match (&*rule.actions, &*rule.locations) {
            ([method], [] | [_]) if is_path => Form::Request {
                method: method.clone(),
                upstream: match rule.locations.first() {
                    Some(origin) => origin.strip_prefix("https://")?.parse().ok()?,
                    None => Authority::of(spec.upstreams.first()?).ok()?,
                },
                path: rule.tool.clone(),
            },
            ([], []) => Form::Operation(Box::new(operation(&api, rule)?)),
            _ => return None,
        };
        Some(Self { api, form })
    }

    /// Whether the rules allow the call with the connection's credential (true) or only without it.
    pub fn check(&self, rules: &[v1::ToolCalls]) -> Result<bool, Denial> {
        let rules: Vec<_> = rules.iter().filter_map(rule_from_message).collect();
        let api = &*self.api;
        let decision = match &self.form {
            Form::Request {
                method,
                upstream,
                path,
            } => {
                let target = Target::parse(path).map_err(|_| Denial::NoRule)?;
                let http = HttpCall {
                    method,
                    upstream,
                    target,
                };
                let has_no_body = !matches!(method.as_str(), "POST" | "PUT" | "PATCH");
                let inspection =
                    &api.inspect(&Request::new(http, &HeaderMap::new(), &[], has_no_body));
                decide(
                    &rules,
                    &Call::Request {
                        http,
                        api,
                        inspection,
                    },
                )
            }
            Form::Operation(operation) => {
                let operations = std::slice::from_ref(&**operation);
                decide(
                    &rules,
                    &Call::Operations {
                        http: None,
                        api,
                        operations,
                    },
                )
            }
        };
        match decision {
            Decision::Allow(_) => Ok(true),
            Decision::AllowAnonymously(_) => Ok(false),
            Decision::Deny(why) => Err(why),
        }
    }
}

fn operation(api: &Api, rule: &v1::ToolCalls) -> Option<Operation> {
    let definition = api.definition(&rule.tool)?;
    let mut operation = Operation::new(&rule.tool);
    for limit in &rule.arguments {
        let [entry] = &*limit.one_of else { return None };
        let value = match (
            Alternative::decode(entry),
            definition.argument(&limit.name)?.kind,
        ) {
            (Alternative::Absent, _) => continue,
            (Alternative::Pattern(_), _) => return None,
            (Alternative::Literal(text), Kind::Number) => Value::Number(text.parse().ok()?),
            (Alternative::Literal(text), _) => text.into(),
        };
        operation = operation.with(&limit.name, value);
    }
    Some(operation)
}

/// An agent's grants for a connection, including those of its grant sets.
pub async fn grants_at(
    client: &Client,
    agent: &str,
    connection: &str,
    min_revision: &str,
) -> Result<Vec<v1::Grant>, Failure> {
    let spec = get_agent(client, agent, min_revision.to_owned())
        .await?
        .spec
        .unwrap_or_default();
    let mut grants = spec.grants;
    for name in spec.grant_sets {
        let request = v1::GetGrantSetRequest {
            name,
            min_revision: min_revision.to_owned(),
            ..Default::default()
        };
        grants.extend(
            client
                .send(request)
                .await?
                .grant_set
                .unwrap_or_default()
                .grants,
        );
    }
    grants.retain(|it| connection_of(it) == Some(connection));
    Ok(grants)
}
