//! The command-line options and output columns for an agent's registration.

use std::time::SystemTime;

use chancery_admin::{
    Failure,
    connection::grants,
    grant::{Grant, GrantView},
    time::{Ending, instant},
};
use chancery_client::{Client, v1};
use clap::Args;
use serde::Serialize;

use crate::{
    key_files::ReplacementKeyArgs,
    output::{Column, Output},
    subject::subject_text,
};

/// The owners, grants and limits of an agent.
#[derive(Debug, Clone, Args)]
pub struct RegistrationArgs {
    /// Name of an owner who is accountable for the agent; repeat for up to 8 owners. Every agent
    /// needs at least one owner
    #[arg(long = "owner", value_name = "NAME")]
    owners: Vec<String>,
    /// Tokens that the agent may mint, as one argument: `AUDIENCE SCOPE... [OPTION...]`; repeat for
    /// more grants
    ///
    /// `ttl=DURATION` sets the maximum token lifetime, such as `ttl=2m`. The default is the
    /// cluster's maximum.
    ///
    /// `bearer` also allows bearer tokens, which are not bound to a key or certificate.
    ///
    /// `from=TIME` and `until=TIME` limit the period in which the grant applies. TIME is a
    /// timestamp, such as `2030-01-31T00:00:00Z`, or a duration from now, such as `8h`.
    ///
    /// `depth=N` limits delegation: a token can be passed along a chain of at most N more agents by
    /// token exchange. N is 0 to 8, and 0 forbids token exchange.
    ///
    /// `tool=CALLS` restricts tokens to certain tool calls, such as
    /// `tool=pay.send(amount<=100,currency=EUR|USD)`. `branch~agent/*` is a pattern, `!force`
    /// forbids an argument, and `event?=COMMENT` makes one optional.
    ///
    /// `approval=required` makes a gateway hold each call until a person approves it with `chancery
    /// held approve`. It applies only to connections.
    ///
    /// A grant for a connection has rules in place of scopes, such as `connection:github GET,POST
    /// /repos/acme/`. A path that ends in `/` is a prefix, and `ANY` stands for every method. For an
    /// operation, a bundle or an MCP tool, use `tool=CALLS`.
    ///
    /// `scope=WORD` adds WORD as a scope, even if WORD looks like an option.
    ///
    /// For an `http://` audience, add `bearer` yourself, because a service without TLS cannot check
    /// a token that is bound to a client certificate. `chancery allow` adds `bearer` to such grants
    /// automatically, but this command does not.
    #[arg(long = "grant", value_name = "GRANT")]
    grants: Vec<Grant>,
    /// Name of a grant set whose grants the agent may use (see `chancery grant-set`); repeat for
    /// more
    #[arg(long = "grant-set", value_name = "NAME")]
    grant_sets: Vec<String>,
    /// Maximum number of tokens that the agent may mint per second on each node; 0 means unlimited
    /// [default for a new agent: 0]
    #[arg(long, value_name = "N")]
    rate: Option<u32>,
    /// Give the agent tokens only when it acts for a person; `--people-only=false` undoes that
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    people_only: Option<bool>,
    /// Let the agent choose a tenant for each token, and act for callers of every tenant;
    /// `--any-tenant=false` undoes that
    #[arg(long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    any_tenant: Option<bool>,
    /// When the registration expires: a timestamp such as `2030-01-31T00:00:00Z`, a duration from
    /// now such as `90d`, or `never` [default for a new agent: never]
    #[arg(long, value_name = "WHEN")]
    expires: Option<Ending>,
    /// Description of the agent, at most 256 bytes
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
}

/// The options that only `agent update` has: they replace the keys, or remove grants.
#[derive(Debug, Args)]
pub struct UpdateOnlyArgs {
    #[command(flatten)]
    keys: ReplacementKeyArgs,
    /// Remove all of the agent's own grants; `chancery disallow` removes single ones
    #[arg(long, conflicts_with = "grants")]
    no_grants: bool,
    /// Remove the agent from all of its grant sets
    #[arg(long, conflicts_with = "grant_sets")]
    no_grant_sets: bool,
}

impl RegistrationArgs {
    /// These options with each `--grant` checked against its connection, and its bundles expanded.
    pub async fn resolved(&self, client: &Client, output: Output) -> Result<Self, Failure> {
        let mut written: Vec<_> = self.grants.iter().map(|grant| grant.0.clone()).collect();
        grants::resolve(client, &mut written, output.notes()).await?;
        Ok(Self {
            grants: written.into_iter().map(Grant).collect(),
            ..self.clone()
        })
    }

    /// A new registration with these options.
    pub fn spec(
        &self,
        id: &str,
        public_keys: Vec<Vec<u8>>,
        now: SystemTime,
    ) -> Result<v1::AgentSpec, Failure> {
        if self.owners.is_empty() {
            return Err(
                Failure::usage("an agent needs an owner who is accountable for it")
                    .next("give --owner NAME; to create an owner, run `chancery owner add NAME`"),
            );
        }
        let mut spec = v1::AgentSpec {
            id: id.to_owned(),
            public_keys,
            ..v1::AgentSpec::default()
        };
        self.apply(&mut spec, now);
        Ok(spec)
    }

    /// A registration in which the given options replace the previous values. Anything else
    /// stays.
    pub fn change(
        &self,
        previous: &v1::AgentSpec,
        update: &UpdateOnlyArgs,
        now: SystemTime,
    ) -> Result<v1::AgentSpec, Failure> {
        let mut spec = previous.clone();
        if !update.keys.is_empty() {
            spec.public_keys = update.keys.read()?;
            spec.key_thumbprints.clear();
        }
        if update.no_grants {
            spec.grants.clear();
        }
        if update.no_grant_sets {
            spec.grant_sets.clear();
        }
        self.apply(&mut spec, now);
        Ok(spec)
    }

    fn apply(&self, spec: &mut v1::AgentSpec, now: SystemTime) {
        // Exhaustive destructuring makes the compiler flag a new field that has no option.
        let v1::AgentSpec {
            id: _,
            public_keys: _,
            key_thumbprints: _,
            owners,
            grants,
            grant_sets,
            limits,
            expires_at,
            description,
        } = spec;
        if !self.owners.is_empty() {
            owners.clone_from(&self.owners);
        }
        if !self.grants.is_empty() {
            *grants = self.grants.iter().map(|grant| grant.0.clone()).collect();
        }
        if !self.grant_sets.is_empty() {
            grant_sets.clone_from(&self.grant_sets);
        }
        if let Some(rate) = self.rate {
            limits.get_or_insert_default().rate = rate;
        }
        if self.people_only.is_some() {
            limits.get_or_insert_default().people_only = self.people_only;
        }
        if self.any_tenant.is_some() {
            limits.get_or_insert_default().any_tenant = self.any_tenant;
        }
        if let Some(expires) = self.expires {
            *expires_at = expires.seconds(now);
        }
        if let Some(given) = &self.description {
            description.clone_from(given);
        }
    }
}

/// An agent's registration and suspensions, as the CLI prints them.
#[derive(Debug, Serialize)]
pub struct AgentView {
    id: String,
    owners: Vec<String>,
    /// Whether the agent itself is suspended.
    suspended: bool,
    /// Whether any suspension stops the agent: `yes`, `no`, or `partly` if only grant sets are
    /// suspended.
    suspension: &'static str,
    /// The suspensions that affect the agent: its own, and those of its templates, owners and grant sets.
    kept_down_by: Vec<String>,
    /// The template agents from which this agent was created, the nearest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    templates: Option<Vec<String>>,
    grants: Vec<GrantView>,
    grant_sets: Vec<String>,
    rate: u32,
    /// The mint rate limit as text for tables, such as `unlimited`.
    rate_limit: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    people_only: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    any_tenant: Option<bool>,
    expires_at: Option<String>,
    description: String,
    registered_at: u64,
    changed_at: u64,
    key_thumbprints: Vec<String>,
}

/// The columns for a single agent.
pub const COLUMNS: [Column; 15] = [
    ("id", "/id"),
    ("template", "/templates"),
    ("owners", "/owners"),
    ("suspended", "/suspension"),
    ("suspended by", "/kept_down_by"),
    ("grants", "/grants"),
    ("grant sets", "/grant_sets"),
    ("mints per second", "/rate_limit"),
    ("only for people", "/people_only"),
    ("any tenant", "/any_tenant"),
    ("expires", "/expires_at"),
    ("description", "/description"),
    ("registered at", "/registered_at"),
    ("changed at", "/changed_at"),
    ("keys", "/key_thumbprints"),
];

/// The columns for a list of agents.
pub const LIST_COLUMNS: [Column; 6] = [
    ("id", "/id"),
    ("owners", "/owners"),
    ("suspended", "/suspension"),
    ("suspended by", "/kept_down_by"),
    ("expires", "/expires_at"),
    ("description", "/description"),
];

impl From<v1::Agent> for AgentView {
    fn from(agent: v1::Agent) -> Self {
        // Exhaustive destructuring makes the compiler flag a new field that is not displayed.
        let v1::AgentSpec {
            id,
            public_keys: _,
            key_thumbprints: _,
            owners,
            grants,
            grant_sets,
            limits,
            expires_at,
            description,
        } = agent.spec.unwrap_or_default();
        let rate = limits.map_or(0, |limits| limits.rate);
        let is_itself = |subject: &v1::Subject| matches!(&subject.subject, Some(v1::subject::Subject::Agent(other)) if *other == id);
        let is_grant_set =
            |it: &v1::Subject| matches!(it.subject, Some(v1::subject::Subject::GrantSet(_)));
        let suspension = if agent.suspended || !agent.suspensions.iter().all(is_grant_set) {
            "yes"
        } else if agent.suspensions.is_empty() {
            "no"
        } else {
            "partly"
        };
        let kept_down_by = agent.suspensions.into_iter().map(|subject| {
            if is_itself(&subject) {
                "itself".to_owned()
            } else {
                subject_text(Some(subject))
            }
        });
        Self {
            kept_down_by: kept_down_by.collect(),
            templates: (!agent.templates.is_empty()).then_some(agent.templates),
            id,
            owners,
            suspended: agent.suspended,
            suspension,
            grants: grants.into_iter().map(GrantView::from).collect(),
            grant_sets,
            rate,
            people_only: limits.and_then(|it| it.people_only),
            any_tenant: limits.and_then(|it| it.any_tenant),
            rate_limit: match rate {
                0 => "unlimited".to_owned(),
                rate => format!("{rate} on each node"),
            },
            expires_at: instant(expires_at),
            description,
            registered_at: agent.registered_at,
            changed_at: agent.changed_at,
            key_thumbprints: agent.key_thumbprints,
        }
    }
}

#[cfg(test)]
mod tests {
    use v1::subject::Subject;

    use super::*;

    #[test]
    fn the_suspended_column_reflects_every_suspension() {
        let shown = |subject: Option<Subject>| {
            let suspension = subject.map(|it| v1::Subject { subject: Some(it) });
            let view = AgentView::from(v1::Agent {
                suspensions: suspension.into_iter().collect(),
                ..v1::Agent::default()
            });
            assert!(!view.suspended);
            let (_, pointer) = LIST_COLUMNS.iter().find(|it| it.0 == "suspended").unwrap();
            serde_json::json!(view).pointer(pointer).cloned().unwrap()
        };
        assert_eq!(shown(None), "no");
        assert_eq!(shown(Some(Subject::Owner("a".to_owned()))), "yes");
        assert_eq!(shown(Some(Subject::GrantSet("a".to_owned()))), "partly");
    }
}
