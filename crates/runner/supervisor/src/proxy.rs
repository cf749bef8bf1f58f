//! The proxy through which the program calls the agent's connections.

use std::{collections::BTreeSet, ffi::OsStr, path::Path, process::Command};

use chancery_admin::{Failure, Notes};
use chancery_client::{Client, Profile, v1};
use chancery_connection::{AUDIENCE_PREFIX, ApiKind, api_kind};
use chancery_proxy::{
    Config, Environment, Isolation, Network, NetworkPlan, OnRefusal, Proxy, SharedTraffic,
    Variables, check_runtime,
};
use rustix::process::{Resource, getrlimit, setrlimit};

use crate::{
    IsolationOptions, RunOptions, instance_dir::Instance, recipe::Recipe,
    token_files::is_for_connection,
};

/// The registered connections that the agent has grants for. The cluster is asked only if a grant
/// names one.
pub(crate) async fn list_connections(
    client: &Client,
    who: &v1::WhoAmIResponse,
) -> Result<v1::ListConnectionsResponse, Failure> {
    let names_connection = |grant: &v1::Grant| grant.audience.starts_with(AUDIENCE_PREFIX);
    if !who.grants.iter().any(names_connection) {
        return Ok(v1::ListConnectionsResponse::default());
    }
    let request = v1::ListConnectionsRequest::default();
    Ok(client.send(request).await?)
}

/// Warns about each connection that a grant names, and that does not exist.
pub(crate) fn report_missing(
    who: &v1::WhoAmIResponse,
    listed: &v1::ListConnectionsResponse,
    notes: Notes,
) {
    let specs = listed.connections.iter().filter_map(|it| it.spec.as_ref());
    let registered: BTreeSet<_> = specs.map(|spec| spec.name.clone()).collect();
    let grants = who
        .grants
        .iter()
        .filter(|grant| is_for_connection(grant, &registered));
    let names = grants.filter_map(|grant| grant.audience.strip_prefix(AUDIENCE_PREFIX));
    let missing: BTreeSet<_> = names.filter(|name| !registered.contains(*name)).collect();
    for name in missing {
        notes.note_always(&format!(
            "warning: the agent has a grant for the connection `{name}`, which does not exist. \
             Check the name with `chancery connection list`, or ask an admin to add it, and then \
             restart the program"
        ));
    }
}

/// Whether a connection could be a model API.
pub(crate) fn has_model(listed: &v1::ListConnectionsResponse) -> bool {
    let mut specs = listed.connections.iter().filter_map(|it| it.spec.as_ref());
    specs.any(|it| {
        !matches!(
            api_kind(it),
            ApiKind::Mcp | ApiKind::GitHub | ApiKind::Slack
        )
    })
}

/// Says who pays for a coding agent's model calls, unless its user would expect that.
pub(crate) fn report_model(options: &RunOptions, has_model: bool, notes: Notes) {
    let Some(recipe) = (options.recipe().cloned()).or_else(|| Recipe::of_command(&options.command))
    else {
        return;
    };
    let program = &recipe.name;
    let note = match has_model {
        _ if options.is_subscription => format!(
            "{program} uses your subscription. Its model calls are not counted, limited or recorded"
        ),
        true if recipe.is_signed_in() => format!(
            "{program} is signed in to a subscription, but this run gives it an API key, whose calls are \
             billed. To use the subscription, run: chancery run --subscription {program}"
        ),
        // None of its model calls would be refused: it would ask for a key, or use its user's account.
        false if !recipe.models.is_empty() => format!(
            "warning: the agent has no grant for a model API, so {program} gets no key, and budgets \
             and suspension do not apply to its model calls. To add one, run: chancery allow \
             AGENT 'connection:NAME POST /PATH'"
        ),
        _ => return,
    };
    notes.note_always(&note);
}

/// A running proxy, and the environment variables that direct the program's traffic to it.
pub(crate) struct ProgramProxy {
    proxy: Proxy,
    environment: Environment,
    /// The key to which the proxy's tokens are bound.
    key_thumbprint: String,
}

impl ProgramProxy {
    /// Starts the proxy, and writes its CA bundles to `directory`.
    pub(crate) async fn start(
        instance: &Instance,
        client: &Client,
        who: &v1::WhoAmIResponse,
        listed: v1::ListConnectionsResponse,
        directory: &Path,
        isolation: Option<&IsolationOptions>,
        notes: Notes,
    ) -> Result<Self, Failure> {
        let profile = Profile::read(&instance.home).map_err(Failure::local)?;
        let lacks_gateway = listed.gateways.is_empty() && !listed.connections.is_empty();
        let inherited = inherited();
        let passed: Variables = std::env::vars_os()
            .filter(|(name, _)| isolation.is_some_and(|it| it.passes(name)))
            .collect();
        let started = Proxy::start(Config {
            caller: client.clone(),
            who,
            listed,
            nodes: &profile.endpoints,
            inherited: &inherited,
            directory,
            isolation: isolation.map(|it| Isolation {
                hosts: &it.hosts,
                passed: &passed,
            }),
            fails_at_budget: isolation.is_some_and(|it| it.recipe.is_some()),
        });
        let (proxy, environment) = started.await.map_err(|error| {
            Failure::local(error)
                .next("to run the program without its connections, pass --no-proxy")
        })?;
        if lacks_gateway {
            notes.note_always(
                "warning: no gateway is registered, so calls to connections fail. An admin can \
                 register one with `chancery gateway add`",
            );
        }
        Ok(Self {
            proxy,
            environment,
            key_thumbprint: who.key_thumbprint.clone(),
        })
    }

    /// The network of an isolated program, and what it needs in the namespaces.
    pub(crate) fn network(&self) -> Option<(Network, NetworkPlan)> {
        let network = self.proxy.network()?;
        let plan = network.plan(self.environment.trust_stores.clone());
        Some((network, plan))
    }

    pub(crate) fn traffic(&self) -> SharedTraffic {
        self.proxy.traffic()
    }

    pub(crate) fn on_refusal(&self, report: OnRefusal) {
        self.proxy.on_refusal(report);
    }

    /// Prints what the user should know before `program` starts.
    pub(crate) async fn report(&self, program: &OsStr, notes: Notes) {
        // Under isolation every runtime reaches the proxy, and none may be started outside.
        let runtime = match self.proxy.network() {
            Some(_) => None,
            None => check_runtime(program, &inherited()).await,
        };
        for note in self.environment.notes.iter().chain(&runtime) {
            notes.note_always(note);
        }
    }

    /// Sets the proxy variables in `command`, and raises this process's open-file limit, because
    /// the proxy needs up to two files per program socket. `command` must already carry the
    /// original limit.
    pub(crate) fn attach(&self, command: &mut Command) {
        for (name, value) in &self.environment.changes {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        let _ = setrlimit(Resource::Nofile, limit);
    }

    /// Switches to the instance's new key after it has enrolled again.
    pub(crate) fn follow(&mut self, client: &Client, who: &v1::WhoAmIResponse) {
        if self.key_thumbprint != who.key_thumbprint {
            self.proxy.replace_caller(client.clone());
            self.key_thumbprint.clone_from(&who.key_thumbprint);
        }
    }
}

fn inherited() -> Variables {
    std::env::vars_os().collect()
}
