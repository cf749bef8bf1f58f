//! The commands: one file or folder for each command or group of commands.

mod activity;
pub(crate) mod agent;
mod allow;
mod apply;
mod approve;
mod audience;
mod backup;
mod bench;
mod certificate;
mod checkpoint;
mod completions;
mod console;
mod dev;
mod doctor;
mod epoch;
mod findings;
mod grant_set;
mod history;
mod init;
mod join;
mod key;
mod login;
mod manual;
mod node;
mod operator;
mod owner;
pub(crate) mod platform;
mod principal;
mod profile;
mod prove;
mod records;
mod recover;
mod restore;
mod review;
mod root;
mod serve;
mod service;
mod settings;
mod signals;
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

use clap::Subcommand;

use crate::{failure::Failure, output::Output};

/// The command.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Try Chancery: run a node on loopback, and print what to type next
    Dev(dev::DevArgs),

    /// On a machine with the Debian package: start a node, and make you the operator of its cluster
    Start(start::StartArgs),
    /// Let an agent mint tokens for an audience; it is registered if it is new
    Allow(allow::AllowArgs),
    /// Stop an agent everywhere: its tokens are revoked, and it gets no new ones until it is resumed
    Stop(stop_agent::StopArgs),

    /// On the operator's machine: create a cluster from the first node's request file
    Init(init::InitArgs),
    /// On a node: install the admission file that the operator made
    Join(join::JoinArgs),
    /// On a node: run it
    ///
    /// The node answers plain HTTP on its `admin_listen` address, which is on loopback: `/livez`
    /// (the process runs), `/readyz` (the node serves; 503 and the reason while its state is not
    /// fresh, its key is not settled, or it drains) and `/metrics` (Prometheus).
    Serve(serve::ServeArgs),

    /// Nodes: request, add, renew, promote, demote, transfer, remove, replace, readmit, status,
    /// list
    #[command(subcommand)]
    Node(node::NodeCommand),
    /// The cluster as a whole: upgrade
    #[command(subcommand)]
    Cluster(upgrade::ClusterCommand),
    /// Say what is wrong with the cluster, or soon will be, and what to do
    Doctor(doctor::DoctorArgs),
    /// Watch the nodes work: rates, freshness, lag, records
    Top(top::TopArgs),
    /// Backups of the registry, the settings and the history: key, create, verify
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    /// Make the first node of a cluster that begins with a backup
    Restore(restore::RestoreArgs),
    /// On the only node that is left: go on without the others, whose disks are lost
    Recover(recover::RecoverArgs),
    /// The cluster that a profile belongs to: pin
    #[command(subcommand)]
    Profile(profile::ProfileCommand),
    /// Register owners, agents, grant sets and services as files say; remove others only with `[complete]`
    Apply(apply::ApplyArgs),
    /// Show what `apply` would change
    Diff(apply::DiffArgs),
    /// Sign in with your company's account, and be an operator for a working day
    Login(login::LoginArgs),
    /// End your sign-in at once
    Logout(login::LogoutArgs),
    /// Operators, and their roles
    #[command(subcommand)]
    Operator(operator::OperatorCommand),
    /// Services, and their audiences
    #[command(subcommand)]
    Service(service::ServiceCommand),
    /// Audiences: the algorithm that signs their tokens
    #[command(subcommand)]
    Audience(audience::AudienceCommand),
    /// Platforms whose tokens make processes instances of agents: Kubernetes, GitHub Actions, others
    #[command(subcommand)]
    Platform(platform::PlatformCommand),
    /// Other trust domains, whose workloads the agents' programs can accept (SPIFFE Federation)
    #[command(subcommand)]
    TrustDomain(trust_domain::TrustDomainCommand),
    /// Owners, who are accountable for agents
    #[command(subcommand)]
    Owner(owner::OwnerCommand),
    /// Agents, and what they may mint
    #[command(subcommand)]
    Agent(agent::AgentCommand),
    /// Grant sets: grants that many agents share
    #[command(subcommand)]
    GrantSet(grant_set::GrantSetCommand),
    /// Tokens: mint, verify, inspect, revoke
    #[command(subcommand)]
    Token(token::TokenCommand),

    /// The root that certifies the nodes: replace, retire
    #[command(subcommand)]
    Root(root::RootCommand),
    /// Private keys of roots and nodes: protect
    #[command(subcommand)]
    Key(key::KeyCommand),
    /// Certificates of agents, for TLS with others
    #[command(subcommand)]
    Certificate(certificate::CertificateCommand),
    /// The root that certifies the nodes' issuing CAs: renew
    #[command(subcommand)]
    WorkloadRoot(workload_root::WorkloadRootCommand),

    /// Revoke a subject's tokens, and refuse new ones until it is resumed
    Suspend(verb::VerbArgs),
    /// Let a subject mint again; its revoked tokens stay revoked
    Resume(verb::ResumeArgs),
    /// Revoke a subject's tokens; it can mint new ones at once
    Revoke(verb::VerbArgs),
    /// Signing keys: show, rotate, revoke
    #[command(subcommand)]
    Epoch(epoch::EpochCommand),
    /// The replicated settings: show, explain, set
    #[command(subcommand)]
    Settings(settings::SettingsCommand),
    /// List past commands: who sent them, through which node, why, and with what outcome
    History(history::HistoryArgs),
    /// Show what agents never did before, as the nodes noticed it; close findings
    Findings(findings::FindingsArgs),
    /// Approve or decline what another operator sent and needs a second one; without a number, list it
    Approve(approve::ApproveArgs),
    /// Slow an agent for a time; its tokens stay valid
    Slow(findings::SlowArgs),
    /// Show what agents did lately: when each last got a token, how many, and what it never used
    Activity(activity::ActivityArgs),
    /// Show what an owner's agents may do and never did, and take it from them
    Review(review::ReviewArgs),
    /// Show findings, owners and agents in your browser, and act on them
    Console(console::ConsoleArgs),
    /// Records of minted tokens, read from a node's files: verify, find, sums, archive
    #[command(subcommand)]
    Records(records::RecordsCommand),
    /// Prove that a token was minted, to somebody who trusts no single node; check such a proof offline
    Prove(prove::ProveArgs),
    /// What the nodes have signed of their log, for auditors: keys, follow
    #[command(subcommand)]
    Checkpoint(checkpoint::CheckpointCommand),
    /// Follow every change of issuers and revocations, as it happens
    Watch(watch::WatchArgs),
    /// Show as which principal the cluster identifies you
    Whoami(whoami::WhoAmIArgs),
    /// On a machine with programs: give them tokens and certificates, and check the tokens of their callers,
    /// over a socket
    Workload(workload::WorkloadArgs),
    /// Put load on a cluster, and measure its throughput, its delays and the cost for its nodes
    ///
    /// Needs a profile with the role registrar, and for `suspend` also responder. It registers its
    /// own agents, whose registrations end ten minutes after the load.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print the completion script for a shell
    Completions(completions::CompletionsArgs),
    /// Write the manual pages
    #[command(hide = true)]
    Manual(manual::ManualArgs),
}

impl Command {
    /// Whether the command puts load on a cluster, and so needs several threads.
    pub const fn is_load(&self) -> bool {
        matches!(self, Self::Bench(_))
    }

    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Dev(args) => dev::run(args, output).await,
            Self::Start(args) => start::run(args),
            Self::Allow(args) => allow::run(args, output).await,
            Self::Stop(args) => stop_agent::run(args, output).await,
            Self::Init(args) => init::run(args, output),
            Self::Join(args) => join::run(args, output),
            Self::Serve(args) => serve::run(args).await,
            Self::Node(command) => command.run(output).await,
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
            Self::Slow(args) => findings::slow(args, output).await,
            Self::Activity(args) => activity::run(args, output).await,
            Self::Review(args) => review::run(args, output).await,
            Self::Console(args) => console::run(args, output).await,
            Self::Records(command) => command.run(output).await,
            Self::Prove(args) => args.run(output).await,
            Self::Checkpoint(command) => command.run(output).await,
            Self::Watch(args) => watch::run(args, output).await,
            Self::Whoami(args) => whoami::run(args, output).await,
            Self::Workload(args) => workload::run(args, output).await,
            Self::Bench(command) => command.run(output).await,
            Self::Completions(args) => completions::run(args),
            Self::Manual(args) => manual::run(args),
        }
    }
}
