//! `chancery platform`: the platforms whose tokens enrol instances of agents.

mod change;
mod operators;
pub(crate) mod people;
pub(crate) mod rule;

use std::path::PathBuf;

use chancery_client::{
    Client, PlatformAccess,
    v1::{self, platform::Keys},
};
use clap::{Args, Subcommand};
use serde::Serialize;

use self::{
    change::{Mode, combine, removed_rules},
    operators::OperatorRule,
    people::PeopleRule,
    rule::{Jobs, Pods, Rule},
};
use crate::{
    caller::who_am_i,
    cluster::ClusterArgs,
    failure::Failure,
    order::{CommittedView, OrderArgs},
    output::{Column, Output, print},
    read::ReadArgs,
};

/// The issuer of GitHub Actions' tokens.
const GITHUB: &str = "https://token.actions.githubusercontent.com";

/// Platforms. A process that has a token of its platform becomes an instance of an agent with
/// `chancery agent run --platform FILE`, without a secret of yours.
#[derive(Debug, Subcommand)]
pub enum PlatformCommand {
    /// Trust a Kubernetes cluster: its service accounts are agents
    ///
    /// A pod needs a projected token whose audience is the cluster's issuer URL. A platform of this
    /// name is replaced, unless --add is given.
    Kubernetes(KubernetesArgs),
    /// Trust GitHub Actions: jobs of your repositories are agents
    ///
    /// A job needs `permissions: id-token: write`, and asks for a token whose audience is the
    /// cluster's issuer URL. A platform of this name is replaced, unless --add is given.
    Github(GithubArgs),
    /// Trust any OpenID Connect issuer
    ///
    /// A platform of this name is replaced, unless --add is given. Of several rules that a
    /// token matches, the first counts. A value with spaces stands in double quotes:
    /// `--rule 'ci repository_id=42 workflow="Nightly build"'`.
    Put(PutArgs),
    /// Trust a sign-in service: agents may act for the people who sign in there
    ///
    /// An agent exchanges the ID token or access token of a person (`chancery token exchange`) for one in
    /// which `sub` is the person. It allows no more than both may. `chancery suspend agent people/ann` ends
    /// what all agents hold for that person. A platform of this name is replaced, unless --add is given.
    People(PeopleArgs),
    /// Let operators sign in with their company's account, for a working day (`chancery login`)
    ///
    /// Register a public client for this at the provider, without a secret, with the redirect address
    /// `http://127.0.0.1/` and any port. A person gets the roles of all rules that match; what rules limit to
    /// owners is limited, unless another rule gives the same roles without. Needs an admin. A platform of this
    /// name is replaced, unless --add is given, and whoever signed in by other rules is signed out.
    Operators(OperatorsArgs),
    /// Write the file with which processes on a platform find the cluster; it holds no secret
    Access(AccessArgs),
    /// List the platforms, and whether the node that answers has their public keys
    List(ListArgs),
    /// Remove an identity provider; its instances stay, and the tokens of its people's grant sets are revoked
    Remove(RemoveArgs),
}

/// Where a platform's public keys come from, and what they are for.
#[derive(Debug, Clone, Args)]
pub struct TrustArgs {
    /// The only audience that its tokens may have [default: the cluster's issuer URL]
    #[arg(long, value_name = "TEXT")]
    audience: Option<String>,
    /// URL of its key set [default: the one that the issuer's metadata name]
    #[arg(long, value_name = "URL", conflicts_with = "key_set")]
    keys_url: Option<String>,
    /// File with its key set (JWKS), for nodes that cannot reach it
    #[arg(long, value_name = "FILE")]
    key_set: Option<PathBuf>,
    /// File with the certificates by which its servers are trusted, PEM [default: those of the
    /// nodes' systems]
    #[arg(long, value_name = "FILE", conflicts_with = "key_set")]
    roots: Option<PathBuf>,
    /// Keep the platform's present rules, and its settings that are not given
    #[arg(long)]
    add: bool,
    /// Replace the platform's rules even if the new ones share no agent and no claims with them
    #[arg(long, conflicts_with = "add")]
    replace: bool,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `platform kubernetes`.
#[derive(Debug, Args)]
pub struct KubernetesArgs {
    /// Name for the platform
    name: String,
    /// Its issuer: `kubectl get --raw /.well-known/openid-configuration` shows it
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Pods that are an agent: `AGENT NAMESPACE/SERVICE-ACCOUNT [like=AGENT] [lasts=SPAN]`; repeat
    /// the option
    #[arg(long = "pods", value_name = "RULE", required = true)]
    pods: Vec<Pods>,
    /// Address of the API server, so that tokens of deleted pods enrol nobody. The nodes need the
    /// role `system:auth-delegator` there, and `kubernetes_server` and `kubernetes_token` in their
    /// configuration
    #[arg(long, value_name = "URL")]
    api_server: Option<String>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Arguments of `platform github`.
#[derive(Debug, Args)]
pub struct GithubArgs {
    /// Name for the platform
    name: String,
    /// Jobs that are an agent: `AGENT repository_id=ID [CLAIM=VALUE...] [like=AGENT] [lasts=SPAN]`;
    /// repeat the option. `{repository_id}` in AGENT stands for the value of that claim
    #[arg(long = "jobs", value_name = "RULE", required = true)]
    jobs: Vec<Jobs>,
    /// The issuer, for GitHub Enterprise Server
    #[arg(long, value_name = "URL", default_value = GITHUB)]
    issuer: String,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Arguments of `platform put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Name for the platform
    name: String,
    /// The `iss` of its tokens
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Whose tokens are an agent: `AGENT CLAIM=VALUE... [like=AGENT] [lasts=SPAN]`; repeat the
    /// option. CLAIM may be a JSON pointer into a claim. `{CLAIM}` in AGENT stands for its value;
    /// agents that are not registered are then registered like the one that `like` names
    #[arg(long = "rule", value_name = "RULE", required = true)]
    rules: Vec<Rule>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Arguments of `platform people`.
#[derive(Debug, Args)]
pub struct PeopleArgs {
    /// Name for the platform
    name: String,
    /// The `iss` of its tokens
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// Who they are, and what agents may do for them: `people/{sub} [CLAIM=VALUE...] grant-set=NAME
    /// [agent=AGENT...]`; repeat the option. `{sub}` stands for the claim that names a person for good.
    /// Other agents than those need a token with their name in its claim `may_act`
    #[arg(long = "people", value_name = "RULE", required = true)]
    people: Vec<PeopleRule>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Arguments of `platform operators`.
#[derive(Debug, Args)]
pub struct OperatorsArgs {
    /// Name for the platform
    name: String,
    /// The provider's issuer: the `iss` of its tokens
    #[arg(long, value_name = "URL")]
    issuer: String,
    /// The client that was registered for `chancery login` at the provider
    #[arg(long, value_name = "ID", conflicts_with = "audience")]
    client_id: String,
    /// Who they are, and what they may do: `{email} [CLAIM=VALUE...] role=ROLE... [owner=NAME...]
    /// [lasts=SPAN]`; repeat the option. `{email}` stands for the claim that is the operator's name. A claim
    /// with several values, such as `groups`, matches if one of them does
    #[arg(long = "people", value_name = "RULE", required = true)]
    rules: Vec<OperatorRule>,
    #[command(flatten)]
    trust: TrustArgs,
}

/// Arguments of `platform access`.
#[derive(Debug, Args)]
pub struct AccessArgs {
    /// Where a process finds the token that its platform gives it
    #[arg(
        long,
        value_name = "FILE",
        default_value = "/var/run/secrets/chancery/token"
    )]
    token_file: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `platform list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `platform remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the platform
    name: String,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct PlatformView {
    name: String,
    issuer: String,
    audience: String,
    rules: Vec<String>,
    /// How many of its public keys the node that answered has.
    keys: u32,
    /// Why it has none, or could not renew them.
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
}

const COLUMNS: [Column; 6] = [
    ("name", "/name"),
    ("issuer", "/issuer"),
    ("audience", "/audience"),
    ("rules", "/rules"),
    ("keys", "/keys"),
    ("problem", "/problem"),
];

/// The answer to a command that changed a platform.
#[derive(Serialize)]
struct ChangedView {
    name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    removed_rules: Vec<String>,
    committed: CommittedView,
}

const CHANGED_COLUMNS: [Column; 3] = [
    ("removed rules", "/removed_rules"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

impl PlatformCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Kubernetes(args) => {
                let rules = args.pods.iter().map(|pods| pods.0.clone()).collect();
                let review = args.api_server.as_ref().map(|server| {
                    let server = server.trim_end_matches('/');
                    format!("{server}/apis/authentication.k8s.io/v1/tokenreviews")
                });
                put(&args.name, &args.issuer, rules, review, &args.trust, output).await
            }
            Self::Github(args) => {
                let rules = args.jobs.iter().map(|jobs| jobs.0.clone()).collect();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::Put(args) => {
                let rules = args.rules.clone();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::People(args) => {
                let rules = args.people.iter().map(|people| people.0.clone()).collect();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::Operators(args) => {
                let rules = args.rules.iter().map(|rule| rule.0.clone()).collect();
                let trust = TrustArgs {
                    audience: Some(args.client_id.clone()),
                    ..args.trust.clone()
                };
                put(&args.name, &args.issuer, rules, None, &trust, output).await
            }
            Self::Access(args) => access(args),
            Self::List(args) => list(args, output).await,
            Self::Remove(args) => remove(args, output).await,
        }
    }
}

async fn put(
    name: &str,
    issuer: &str,
    rules: Vec<Rule>,
    review_url: Option<String>,
    trust: &TrustArgs,
    output: Output,
) -> Result<(), Failure> {
    let client = trust.cluster.client()?;
    let domain = who_am_i(&client).await?.trust_domain;
    let order = trust.order.order()?;
    let is_for_operators = rules.iter().any(|rule| rule.operators.is_some());
    let is_for_people = rules.iter().all(|rule| rule.people.is_some());
    let read = |file: &Option<PathBuf>| file.as_deref().map(chancery_admission::read).transpose();
    let keys = match (&trust.keys_url, read(&trust.key_set)?) {
        (_, Some(keys)) => Some(Keys::KeySet(keys)),
        (Some(url), None) => Some(Keys::KeysUrl(url.clone())),
        (None, None) => None,
    };
    let mut platform = v1::Platform {
        name: name.to_owned(),
        issuer: issuer.to_owned(),
        audience: trust.audience.clone().unwrap_or_default(),
        keys,
        roots: read(&trust.roots)?.unwrap_or_default(),
        review_url: review_url.unwrap_or_default(),
        rules: rules.iter().map(|rule| message(rule, &domain)).collect(),
    };
    let mut removed = Vec::new();
    if let Some(present) = present(&client, name).await? {
        let mode = match (trust.add, trust.replace) {
            (true, _) => Mode::Add,
            (_, true) => Mode::Replace,
            _ => Mode::Edit,
        };
        platform = combine(&present, platform, mode)?;
        removed = removed_rules(&present, &platform.rules);
        if platform.review_url.is_empty() && !present.review_url.is_empty() {
            output.note_always("this turns off the platform's TokenReview; --api-server keeps it");
        }
    }
    let request = v1::PutPlatformRequest {
        meta: order.meta(),
        platform: Some(platform),
    };
    let put = order.send(client.put_platform(request)).await;
    // The change may still be approved, or its outcome may be unknown.
    let put = put.map_err(|mut failure| {
        if !removed.is_empty() {
            let rules = removed.join("; ");
            failure.message = format!("{}. The change removes: {rules}", failure.message);
        }
        failure
    })?;
    show_change(name, removed, order.committed(put.committed).await?, output)?;
    if is_for_operators {
        output.note(
            "\nnext: each of them types `chancery login --endpoint HOST:PORT --root root.pem` once, with a \
             node's address and `root.pem` of your profile, and later `chancery login`",
        );
        return Ok(());
    }
    if is_for_people {
        output.note(
            "\nnext: an agent acts for a person with\n  chancery token exchange FILE --audience URL --scope \
             SCOPE\nwhere FILE has the token that the person got when signing in",
        );
        return Ok(());
    }
    output.note(
        "\nnext: `chancery platform access > cluster.toml` makes the file for its processes, which \
         run\n  chancery agent run --platform cluster.toml -- COMMAND",
    );
    Ok(())
}

/// The platform of this name, if there is one.
async fn present(client: &Client, name: &str) -> Result<Option<v1::Platform>, Failure> {
    let listed = client.list_platforms(v1::ListPlatformsRequest::default());
    let mut platforms = (listed.await?.platforms.into_iter()).filter_map(|it| it.platform);
    Ok(platforms.find(|platform| platform.name == name))
}

fn show_change(
    name: &str,
    removed_rules: Vec<String>,
    committed: CommittedView,
    output: Output,
) -> Result<(), Failure> {
    let view = ChangedView {
        name: format!("platform {name}"),
        removed_rules,
        committed,
    };
    output.record(&view, &CHANGED_COLUMNS)
}

fn message(rule: &Rule, domain: &str) -> v1::PlatformRule {
    let id = |name: &str| match name.starts_with("spiffe://") {
        true => name.to_owned(),
        false => format!("spiffe://{domain}/{}", name.trim_start_matches('/')),
    };
    v1::PlatformRule {
        claims: rule.claims.clone().into_iter().collect(),
        agent: match rule.operators {
            Some(_) => rule.agent.clone(),
            None => id(&rule.agent),
        },
        like: rule.like.as_deref().map(id).unwrap_or_default(),
        instance_lasts: rule.lasts.and_then(|span| span.0.try_into().ok()),
        people: rule.people.as_ref().map(|people| v1::People {
            grant_set: people.grant_set.clone(),
            agents: people.agents.iter().map(|agent| id(agent)).collect(),
        }),
        operators: rule.operators.clone(),
    }
}

fn access(args: &AccessArgs) -> Result<(), Failure> {
    let (endpoints, root) = args.cluster.endpoints_and_root()?;
    let access = PlatformAccess {
        endpoints,
        token_file: args.token_file.clone(),
        root,
    };
    print(access.text().map_err(Failure::local)?.trim_end())
}

async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let request = v1::ListPlatformsRequest {
        min_revision: args.read.min_revision(),
    };
    let listed = args.cluster.client()?.list_platforms(request).await?;
    let view = |status: v1::PlatformStatus| {
        let platform = status.platform.unwrap_or_default();
        PlatformView {
            rules: platform.rules.iter().map(rule::text).collect(),
            name: platform.name,
            issuer: platform.issuer,
            audience: platform.audience,
            keys: status.keys,
            problem: status.problem,
        }
    };
    let views: Vec<_> = listed.platforms.into_iter().map(view).collect();
    output.list(&views, &COLUMNS)
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let order = args.order.order()?;
    let request = v1::RemovePlatformRequest {
        meta: order.meta(),
        name: args.name.clone(),
    };
    let client = args.cluster.client()?;
    let present = present(&client, &args.name).await?.unwrap_or_default();
    let removed = order.send(client.remove_platform(request)).await?;
    let committed = order.committed(removed.committed).await?;
    show_change(&args.name, removed_rules(&present, &[]), committed, output)
}
