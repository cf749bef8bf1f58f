//! The commands: one file or folder for each command or group of commands.

mod activity;
mod admin_keys;
pub(crate) mod agent;
mod allow;
mod apply;
mod approve;
mod audience;
mod backup;
mod bench;
pub(crate) mod budget;
mod calls;
mod certificate;
mod checkpoint;
mod completions;
mod connection;
mod console;
pub mod dev;
mod disallow;
mod discovery;
mod doctor;
mod epoch;
mod export;
mod findings;
mod gateway;
mod grant_set;
mod held;
mod history;
mod init;
mod join;
mod key;
mod kubernetes;
mod login;
mod manual;
mod migrate;
mod node;
mod operator;
mod owner;
pub(crate) mod platform;
mod pool;
mod price;
mod principal;
mod probe;
mod profile;
mod prove;
mod records;
mod recover;
mod refusals;
mod restore;
mod review;
mod root;
mod run;
mod serve;
mod service;
mod settings;
mod signals;
mod spending;
mod start;
mod stop_agent;
pub(crate) mod token;
mod top;
mod trust_domain;
mod upgrade;
mod verb;
mod watch;
mod whoami;
mod workload;
mod workload_root;

use chancery_admin::Failure;
use clap::Subcommand;

use crate::{
    cluster_args::ClusterArgs,
    output::{Output, print},
};

/// The command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a coding agent in this project, isolated and within a daily budget
    ///
    /// The first run shows a plan and asks once: the model key, this repository, a daily budget and
    /// the package registries. Later runs start without a question, and remember the plan's options.
    /// Without a profile, the command starts a personal cluster in the background.
    ///
    /// There are recipes for claude, codex, gemini, opencode and aider. Another program needs
    /// --model-api, or your own recipe in `~/.config/chancery/recipes/PROGRAM.toml`.
    Run(run::RunArgs),
    /// List what was blocked during a run, and choose what to allow
    ///
    /// The list shows blocked hosts, exhausted budgets, held calls, refused calls and changes that
    /// the sandbox undid. Each comes with the narrowest fix. On a terminal, the command asks which
    /// fixes to apply. The fixes are numbered, and keep their numbers when you list the same run
    /// again.
    ///
    /// The agent chose these hosts and calls, so allow only those that you expect.
    Refusals(refusals::RefusalsArgs),
    /// Run a local cluster to try Chancery, and print the next steps
    Dev(dev::DevArgs),

    /// Create a cluster on this machine, with you as its operator (Debian package)
    Start(start::StartArgs),
    /// Grant an agent access to an audience, and register the agent if it is new
    Allow(allow::AllowArgs),
    /// Remove a grant from an agent, or some of its rules or scopes
    Disallow(disallow::DisallowArgs),
    /// Suspend an agent: revoke its tokens, and refuse new ones until it is resumed
    Stop(stop_agent::StopArgs),

    /// Create a cluster: its root CA, its first operator and its first node
    ///
    /// With --name and --host, the command prints a join token and waits until the first node has
    /// joined with `chancery join --token`. With --request, it works offline: it reads the node's
    /// join request from a file, and writes the node's join bundle to another.
    Init(init::InitArgs),
    /// On a new node: join a cluster with a join token or a join bundle
    ///
    /// With --token, the command creates the node's keys and configuration, and waits until the
    /// operator's command has added the node. A bundle is installed without network access.
    Join(join::JoinArgs),
    /// Run a node
    ///
    /// The node answers plain HTTP on its `admin_listen` address, which is on loopback: `/livez`
    /// (the process runs), `/readyz` (the node serves; 503 and the reason while its state is not
    /// fresh, its key is not settled, or it drains) and `/metrics` (Prometheus).
    Serve(serve::ServeArgs),

    /// Add, list, promote, replace and remove nodes, and renew their certificates
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// Create replica pools, and run replicas that join and leave by themselves
    #[command(subcommand)]
    Pool(pool::PoolCommand),
    /// Create a cluster on Kubernetes, and keep its nodes in step with its pods
    #[command(subcommand)]
    Kubernetes(kubernetes::KubernetesCommand),
    /// Raise the cluster version after an upgrade
    #[command(subcommand)]
    Cluster(upgrade::ClusterCommand),
    /// Find current and upcoming problems, and say how to fix them
    Doctor(doctor::DoctorArgs),
    /// Watch each node's request rates, replication lag and resource use
    Top(top::TopArgs),
    /// Create and verify encrypted backups
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Create the first node of a new cluster from a backup
    Restore(restore::RestoreArgs),
    /// Recover a cluster from its last surviving node
    Recover(recover::RecoverArgs),
    /// Pin a profile to a cluster, for example after a restore
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Apply files that declare agents, grants, services, audiences and connections
    ///
    /// Nothing is removed unless a file has a `[complete]` section, a `budgets` list or a `[prices]`
    /// table.
    Apply(apply::ApplyArgs),
    /// Show what `apply` would change
    Diff(apply::DiffArgs),
    /// Sign in with single sign-on (SSO), as an operator or as a person who runs agents
    Login(login::LoginArgs),
    /// End your SSO session
    Logout(ClusterArgs),
    /// Manage operators and their roles
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Manage the services that verify tokens
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Manage connections: outside APIs whose keys a gateway holds for agents
    #[command(subcommand)]
    Connection(connection::ConnectionCommand),
    /// Set up and run gateways, which add connections' keys to agents' requests
    #[command(subcommand)]
    Gateway(gateway::GatewayCommand),
    /// Limit the calls, model tokens or spending of an agent or an owner
    #[command(subcommand)]
    Budget(budget::BudgetCommand),
    /// Import, set and list the model prices that money budgets use
    #[command(subcommand)]
    Price(price::PriceCommand),
    /// Publish the OIDC discovery document and JWKS for AWS, OpenAI and Anthropic
    #[command(subcommand)]
    Discovery(discovery::DiscoveryCommand),
    /// Choose an audience's signing algorithm and status lists
    #[command(subcommand)]
    Audience(audience::AudienceCommand),
    /// Manage identity providers: Kubernetes, GitHub Actions, other OIDC issuers
    #[command(subcommand)]
    Platform(platform::IdentityProviderCommand),
    /// Manage federated trust domains (SPIFFE Federation)
    #[command(subcommand)]
    TrustDomain(trust_domain::TrustDomainCommand),
    /// Manage tenants, and the owners who are accountable for agents
    #[command(subcommand)]
    Owner(owner::OwnerCommand),
    /// Register, inspect, change and run agents
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Manage grant sets: lists of grants that many agents share
    #[command(subcommand)]
    GrantSet(grant_set::GrantSetCommand),
    /// Mint, exchange, verify, inspect and revoke tokens
    #[command(subcommand)]
    Token(token::TokenCommand),

    /// Replace or retire the root CA that certifies the nodes
    #[command(subcommand)]
    Root(root::RootCommand),
    /// Protect the private key of a root CA or a node
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Issue X.509 certificates (SVIDs) to agents
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// Renew the nodes' CAs, which issue certificates to agents
    #[command(subcommand)]
    WorkloadRoot(workload_root::WorkloadRootCommand),

    /// Suspend an agent, instance, person, owner, tenant, grant set or everything
    Suspend(verb::VerbArgs),
    /// End a suspension; revoked tokens stay revoked
    Resume(verb::ResumeArgs),
    /// Revoke a subject's tokens; it can mint new ones immediately
    Revoke(verb::VerbArgs),
    /// Show, rotate and revoke signing keys
    #[command(subcommand)]
    Epoch(epoch::EpochCommand),
    /// Show, explain and change cluster-wide settings
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// Read the audit log: who sent each command, why, and its outcome
    #[command(visible_alias = "audit")]
    History(history::HistoryArgs),
    /// List, follow and close the findings of anomaly detection
    Findings(findings::FindingsArgs),
    /// List, approve or decline pending changes (two-person approval)
    Approve(approve::ApproveArgs),
    /// List, approve or decline the calls that agents need approval for
    Held(held::HeldArgs),
    /// Throttle an agent's mints and calls for a time; its tokens stay valid
    ///
    /// For a permanent limit in tokens a second, use `chancery agent update AGENT --rate N`.
    #[command(visible_alias = "throttle")]
    Slow(findings::SlowArgs),
    /// Show the calls that an agent, a person or a token made to services
    Calls(calls::CallsArgs),
    /// Show the usage and cost of model calls by owner, agent, model or day
    Spending(spending::SpendingArgs),
    /// Show agents' recent activity and unused grants
    Activity(activity::ActivityArgs),
    /// Find unused grants, and propose narrower ones from recorded calls
    Review(review::ReviewArgs),
    /// Open the web console for agents, calls, approvals and the audit log
    Console(console::ConsoleArgs),
    /// Search, verify, summarize and archive a node's issuance log
    #[command(subcommand)]
    Records(records::RecordsCommand),
    /// Export calls, mints and the audit log as Parquet or JSON lines
    Export(export::ExportArgs),
    /// Create or verify a proof that a token was minted
    Prove(prove::ProveArgs),
    /// Follow the nodes' signed checkpoints, to detect a rewritten log
    #[command(subcommand)]
    Checkpoint(checkpoint::CheckpointCommand),
    /// Follow revocations and changes of signing keys as they happen
    Watch(watch::WatchArgs),
    /// Show your identity and roles
    Whoami(ClusterArgs),
    /// Run the workload agent (sidecar), which serves a machine's programs
    Workload(workload::WorkloadArgs),
    /// Measure a cluster's throughput, latency and CPU cost under load
    ///
    /// Needs a profile with the role registrar, and for `suspend` also responder. It registers its
    /// own agents, whose registrations end ten minutes after the load.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print the completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Show the state of each node (the same as `node status`)
    Status(ClusterArgs),
    /// Show an agent (the same as `agent get`)
    #[command(visible_alias = "get")]
    Show(agent::read::GetArgs),
    /// Check that a node or a workload agent is ready, for a container's health check
    ///
    /// The exit code is 0 if it is ready, and 1 if not. The check needs no profile.
    Probe(probe::ProbeArgs),
    /// List all commands
    Commands,
    /// Print the version
    Version,
    /// Write the manual pages
    #[command(hide = true)]
    Manual(manual::ManualArgs),
}

impl Command {
    /// Whether the command generates load, and so needs several threads.
    pub const fn needs_threads(&self) -> bool {
        matches!(self, Self::Bench(_))
    }

    /// Whether this command may start the user's personal cluster (the local background cluster of
    /// `chancery run`) if that cluster is stopped. False for commands that do not need it.
    pub const fn wakes_cluster(&self) -> bool {
        match self {
            Self::Doctor(args) => !args.isolation,
            _ => !matches!(self, Self::Login(_) | Self::Logout(_)),
        }
    }

    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Run(args) => run::run(args, output).await,
            Self::Refusals(args) => refusals::run(args, output).await,
            Self::Dev(args) => dev::run(args, output).await,
            Self::Start(args) => start::run(args),
            Self::Allow(args) => allow::run(args, output).await,
            Self::Disallow(args) => disallow::run(args, output).await,
            Self::Stop(args) => stop_agent::run(args, output).await,
            Self::Init(args) => init::run(args, output).await,
            Self::Join(args) => join::run(args, output).await,
            Self::Serve(args) => serve::run(args).await,
            Self::Node(command) => command.run(output).await,
            Self::Pool(command) => command.run(output).await,
            Self::Kubernetes(command) => command.run(output).await,
            Self::Cluster(command) => command.run(output).await,
            Self::Doctor(args) => doctor::run(args, output).await,
            Self::Top(args) => top::run(args, output).await,
            Self::Backup(command) => command.run(output).await,
            Self::Restore(args) => restore::run(args, output).await,
            Self::Recover(args) => recover::run(args, output).await,
            Self::Profile(command) => command.run(output).await,
            Self::Apply(args) => apply::apply(args, output).await,
            Self::Diff(args) => apply::diff(args, output).await,
            Self::Login(args) => login::login(args, output).await,
            Self::Logout(args) => login::logout(args, output).await,
            Self::Operator(command) => command.run(output).await,
            Self::Service(command) => command.run(output).await,
            Self::Connection(command) => command.run(output).await,
            Self::Gateway(command) => command.run(output).await,
            Self::Price(command) => command.run(output).await,
            Self::Budget(command) => command.run(output).await,
            Self::Discovery(command) => command.run(output).await,
            Self::Audience(command) => command.run(output).await,
            Self::Platform(command) => command.run(output).await,
            Self::TrustDomain(command) => command.run(output).await,
            Self::Owner(command) => command.run(output).await,
            Self::Agent(command) => command.run(output).await,
            Self::GrantSet(command) => command.run(output).await,
            Self::Token(command) => command.run(output).await,
            Self::Root(command) => command.run(output).await,
            Self::Key(command) => command.run(output),
            Self::Certificate(command) => command.run(output).await,
            Self::WorkloadRoot(command) => command.run(output).await,
            Self::Suspend(args) => verb::suspend(args, output).await,
            Self::Resume(args) => verb::resume(args, output).await,
            Self::Revoke(args) => verb::revoke_tokens(args, output).await,
            Self::Epoch(command) => command.run(output).await,
            Self::Settings(command) => command.run(output).await,
            Self::History(args) => history::run(args, output).await,
            Self::Findings(args) => findings::run(args, output).await,
            Self::Approve(args) => approve::run(args, output).await,
            Self::Held(args) => held::run(args, output).await,
            Self::Slow(args) => findings::slow(args, output).await,
            Self::Spending(args) => spending::run(args, output).await,
            Self::Calls(args) => calls::run(args, output).await,
            Self::Activity(args) => activity::run(args, output).await,
            Self::Review(args) => review::run(args, output).await,
            Self::Console(args) => console::run(args, output).await,
            Self::Records(command) => command.run(output).await,
            Self::Export(args) => export::run(args).await,
            Self::Prove(args) => args.run(output).await,
            Self::Checkpoint(command) => command.run(output).await,
            Self::Watch(args) => watch::run(args, output).await,
            Self::Whoami(args) => whoami::run(args, output).await,
            Self::Workload(args) => workload::run(args, output).await,
            Self::Bench(command) => command.run(output).await,
            Self::Completions(args) => completions::run(args),
            Self::Status(args) => node::status::run(args, output).await,
            Self::Show(args) => agent::read::get(args, output).await,
            Self::Probe(args) => probe::run(args).await,
            Self::Commands => crate::help::print_all_commands(output),
            Self::Version => version(output),
            Self::Manual(args) => manual::run(args),
        }
    }
}

fn version(output: Output) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    match output.is_json() {
        true => output.record(
            &serde_json::json!({ "version": version, "commit": crate::COMMIT }),
            &[],
        ),
        false => print(&format!("chancery {}", crate::VERSION)),
    }
}
