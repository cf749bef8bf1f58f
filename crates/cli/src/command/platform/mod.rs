//! `chancery platform`: manages identity providers, whose tokens identify workloads, people and
//! operators.

mod args;
mod change;
mod cloud;
mod operators;
pub(crate) mod people;
pub(crate) mod rule;
mod token_review;

use std::path::PathBuf;

use chancery_admin::{Failure, caller::who_am_i, person::person_id, write::CommittedView};
use chancery_client::{
    Client, PlatformAccess, reasons,
    v1::{self, platform::Keys},
};
use clap::Subcommand;
use serde::Serialize;

use self::{
    args::{
        AccessArgs, AwsArgs, AzureArgs, GithubArgs, GoogleArgs, KubernetesArgs, OperatorsArgs,
        PeopleArgs, PutArgs, RebindArgs, RemoveArgs, TrustArgs,
    },
    change::{Mode, combine, removed_rules},
    rule::Rule,
};
use crate::{
    output::{Column, Output, print},
    read::ListArgs,
    verb::Verb,
};

/// Identity providers. With a token from its identity provider, a process enrols as an instance of
/// an agent (`chancery agent run --platform FILE`) and needs no enrolment secret.
#[derive(Debug, Subcommand)]
pub enum IdentityProviderCommand {
    /// Trust a Kubernetes cluster, so that its pods can enrol as agents
    ///
    /// Each pod needs a projected service account token whose audience is Chancery's issuer URL.
    ///
    /// If an identity provider with this name exists, this command replaces it, unless you give
    /// --add.
    Kubernetes(KubernetesArgs),
    /// Trust GitHub Actions, so that workflow jobs can enrol as agents
    ///
    /// Each job needs `permissions: id-token: write`, and must request a token whose audience is
    /// Chancery's issuer URL.
    ///
    /// If an identity provider with this name exists, this command replaces it, unless you give
    /// --add.
    Github(GithubArgs),
    /// Trust an AWS account, so that workloads with its IAM roles can enrol as agents
    ///
    /// Each workload calls `sts:GetWebIdentityToken`, with Chancery's issuer URL as the audience.
    Aws(AwsArgs),
    /// Trust Google Cloud, so that workloads with your service accounts can enrol as agents
    ///
    /// Each workload requests an ID token whose audience is Chancery's issuer URL.
    Google(GoogleArgs),
    /// Trust an Entra ID directory, so that Azure workloads with managed identities can enrol as agents
    ///
    /// Register an application for Chancery, and give its Application ID URI as --audience. Each
    /// workload requests an access token for that application.
    Azure(AzureArgs),
    /// Trust any OIDC issuer, so that its workloads can enrol as agents
    ///
    /// If a token matches several rules, the first matching rule applies. Put a value that contains
    /// spaces in double quotes: `--rule 'ci repository_id=42 workflow="Nightly build"'`.
    ///
    /// If an identity provider with this name exists, this command replaces it, unless you give
    /// --add.
    #[command(visible_aliases = ["add", "update"])]
    Put(PutArgs),
    /// Trust an identity provider for people, so that agents can act on their behalf
    ///
    /// A person runs `chancery login`, and can then run the agents that their rule lists. Such an
    /// agent can also exchange a person's ID token or access token (`chancery token exchange`).
    /// Either way, its token's `sub` is that person, and the token is limited by both the agent's
    /// grants and the person's grant set. `chancery suspend person ann` revokes the tokens that
    /// any agent holds for the person `ann`.
    ///
    /// If an identity provider with this name exists, this command replaces it, unless you give
    /// --add.
    People(PeopleArgs),
    /// Set up single sign-on (SSO) for operators, who then use `chancery login`
    ///
    /// First register an OAuth client for a native application at the identity provider. Allow the
    /// redirect URI `http://127.0.0.1/` with any port. If the client has a secret, operators give it
    /// to `chancery login --client-secret-file`; the cluster does not store it. This command requires
    /// the admin role.
    ///
    /// A person gets the roles of every rule that matches their ID token. A role from a rule with
    /// `owner=` applies only to the agents of those owners, unless another matching rule gives the
    /// same role without `owner=`.
    ///
    /// If an identity provider with this name exists, this command replaces it, unless you give
    /// --add. Operators who signed in under different rules are signed out.
    Operators(OperatorsArgs),
    /// Print the access file that workloads need to enrol with an identity provider's token
    ///
    /// The file contains the cluster's addresses, its root certificate and the path of the token.
    /// It contains no secret. Pass it to `chancery agent run --platform FILE`.
    Access(AccessArgs),
    /// List identity providers, and show whether the responding node has their public keys
    List(ListArgs),
    /// Let a different account take over a person's name
    ///
    /// Each person's name belongs to the first account at the identity provider that logged in with
    /// it. This command frees the name. The next account to log in with that name gets its budgets
    /// and call records, and the previous account's runs end. Use this when a person has a new
    /// account, or after you have changed the provider's issuer or audience.
    ///
    /// If the provider has renamed the person, they get their new name, without the budgets and
    /// records of the old name. This command requires the admin role.
    Rebind(RebindArgs),
    /// Remove an identity provider
    ///
    /// The instances that enrolled through the provider end. If the provider has rules for
    /// people, the tokens minted under those rules' grant sets are revoked.
    Remove(RemoveArgs),
}

#[derive(Serialize)]
struct IdentityProviderView {
    name: String,
    issuer: String,
    audience: String,
    rules: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account_claim: Option<String>,
    /// How many of the provider's public keys the responding node has.
    keys: u32,
    /// Why the node could not fetch or refresh the provider's keys.
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
}

const COLUMNS: [Column; 8] = [
    ("name", "/name"),
    ("issuer", "/issuer"),
    ("audience", "/audience"),
    ("rules", "/rules"),
    ("tenant", "/tenant"),
    ("account claim", "/account_claim"),
    ("keys", "/keys"),
    ("problem", "/problem"),
];

/// The result of a command that changed an identity provider.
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

impl IdentityProviderCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Kubernetes(args) => {
                let rules = args.pods.iter().map(|pods| pods.0.clone()).collect();
                let more = Some(Settings {
                    review_url: Some(token_review::url(args, &args.trust.cluster.client()?).await?),
                    ..Settings::default()
                });
                put(&args.name, &args.issuer, rules, more, &args.trust, output).await
            }
            Self::Github(args) => {
                let rules = args.jobs.iter().map(|jobs| jobs.0.clone()).collect();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::Aws(args) => {
                let rules = args.roles.iter().map(|it| it.0.clone()).collect();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::Google(args) => {
                let rules = args.accounts.iter().map(|it| it.0.clone()).collect();
                put(&args.name, cloud::GOOGLE, rules, None, &args.trust, output).await
            }
            Self::Azure(args) => {
                let rules = args.identities.iter().map(|it| it.0.clone()).collect();
                let issuer = match args.v2 {
                    true => format!("https://login.microsoftonline.com/{}/v2.0", args.directory),
                    false => format!("https://sts.windows.net/{}/", args.directory),
                };
                let mut trust = args.trust.clone();
                if let Some(audience) = trust.audience.as_mut().filter(|_| args.v2) {
                    *audience = cloud::version_2_audience(audience).map_err(|why| {
                        Failure::usage(why).next("give the client ID as --audience")
                    })?;
                }
                put(&args.name, &issuer, rules, None, &trust, output).await
            }
            Self::Put(args) => {
                if let Some(verb) = Verb::typed("platform") {
                    check(verb, args).await?;
                }
                let rules = args.rules.clone();
                put(&args.name, &args.issuer, rules, None, &args.trust, output).await
            }
            Self::People(args) => {
                let rules = args.people.iter().map(|people| people.0.clone()).collect();
                let more = Some(Settings {
                    tenant: args.tenant.clone(),
                    account_claim: args.account_claim.clone(),
                    review_url: None,
                });
                put(&args.name, &args.issuer, rules, more, &args.trust, output).await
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
            Self::Rebind(args) => rebind(args, output).await,
            Self::Remove(args) => remove(args, output).await,
        }
    }
}

async fn check(verb: Verb, args: &PutArgs) -> Result<(), Failure> {
    let client = args.trust.cluster.client()?;
    let exists = present(&client, &args.name).await?.is_some();
    verb.check("platform", &args.name, exists, &args.trust.write)
}

/// The settings that only some subcommands have. `None` keeps the current value.
#[derive(Default)]
struct Settings {
    review_url: Option<String>,
    tenant: Option<String>,
    account_claim: Option<String>,
}

/// Adds or replaces an identity provider.
async fn put(
    name: &str,
    issuer: &str,
    rules: Vec<Rule>,
    settings: Option<Settings>,
    trust: &TrustArgs,
    output: Output,
) -> Result<(), Failure> {
    let client = trust.cluster.client()?;
    let domain = who_am_i(&client).await?.trust_domain;
    let write = trust.write.request()?;
    let settings = settings.unwrap_or_default();
    let is_for_operators = rules.iter().any(|rule| rule.operators.is_some());
    let is_for_people = rules.iter().all(|rule| rule.people.is_some());
    let read = |file: &Option<PathBuf>| {
        file.as_deref()
            .map(chancery_files::managed::read)
            .transpose()
    };
    let keys = match (&trust.keys_url, read(&trust.key_set)?) {
        (_, Some(keys)) => Some(Keys::KeySet(keys)),
        (Some(url), None) => Some(Keys::KeysUrl(url.clone())),
        (None, None) => None,
    };
    let mut identity_provider = v1::Platform {
        name: name.to_owned(),
        issuer: issuer.to_owned(),
        audience: trust.audience.clone().unwrap_or_default(),
        keys,
        roots: read(&trust.roots)?.unwrap_or_default(),
        rules: rules.iter().map(|rule| message(rule, &domain)).collect(),
        review_url: String::new(),
        tenant: settings.tenant,
        account_claim: settings.account_claim,
    };
    let mut removed = Vec::new();
    if let Some(present) = present(&client, name).await? {
        let mode = match (trust.add, trust.replace) {
            (true, _) => Mode::Add,
            (_, true) => Mode::Replace,
            _ => Mode::Edit,
        };
        identity_provider = combine(&present, identity_provider, mode)?;
        removed = removed_rules(&present, &identity_provider.rules);
        if identity_provider.issuer == present.issuer {
            identity_provider.review_url = present.review_url;
        }
    }
    if let Some(url) = settings.review_url {
        identity_provider.review_url = url;
    }
    let request = v1::PutPlatformRequest {
        platform: Some(identity_provider),
        ..Default::default()
    };
    let put = write.send(client.send(request)).await;
    // List the removed rules in the error too, because a pending or unconfirmed change may still
    // take effect.
    let put = put.map_err(|mut failure| {
        if !removed.is_empty() {
            let rules = removed.join("; ");
            failure.message = format!(
                "{}. The change removes these rules: {rules}",
                failure.message
            );
        }
        failure
    })?;
    show_change(name, removed, write.committed(put.committed).await?, output)?;
    if is_for_operators {
        output.note(
            "\nnext: each operator runs `chancery login --endpoint HOST:PORT --root \
             root.pem` the first time, with a node's address and a copy of `root.pem` from \
             your profile. After that, `chancery login` is enough",
        );
        return Ok(());
    }
    if is_for_people {
        output.note(
            "\nnext: to run an agent, a person runs `chancery login --endpoint HOST:PORT --root \
             root.pem`, with a node's address and a copy of `root.pem` from your profile.\n\
             To act for a person in a service, an agent runs\n  chancery token exchange FILE \
             --audience URL --scope SCOPE\nwhere FILE contains the token that the person got \
             from the identity provider",
        );
        return Ok(());
    }
    output.note(
        "\nnext: create the access file with `chancery platform access > cluster.toml`. Then \
         start each workload with\n  chancery agent run --platform cluster.toml -- COMMAND\nIf the token is not in a \
         file, add --token-command with a command that prints it",
    );
    Ok(())
}

/// The identity provider with this name, if any.
async fn present(client: &Client, name: &str) -> Result<Option<v1::Platform>, Failure> {
    let listed = client.send(v1::ListPlatformsRequest::default());
    let mut identity_providers = (listed.await?.platforms.into_iter()).filter_map(|it| it.platform);
    Ok(identity_providers.find(|identity_provider| identity_provider.name == name))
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
        instance_lasts: rule.lasts.and_then(|duration| duration.0.try_into().ok()),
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
        ..Default::default()
    };
    let listed = args.cluster.client()?.send(request).await?;
    let view = |status: v1::PlatformStatus| {
        let identity_provider = status.platform.unwrap_or_default();
        IdentityProviderView {
            rules: identity_provider.rules.iter().map(rule::text).collect(),
            name: identity_provider.name,
            issuer: identity_provider.issuer,
            audience: identity_provider.audience,
            tenant: identity_provider.tenant,
            account_claim: identity_provider.account_claim,
            keys: status.keys,
            problem: status.problem,
        }
    };
    let views: Vec<_> = listed.platforms.into_iter().map(view).collect();
    args.selection.print(output, &views, &COLUMNS)
}

async fn rebind(args: &RebindArgs, output: Output) -> Result<(), Failure> {
    let (client, write) = (args.cluster.client()?, args.write.request()?);
    let identity_providers = client.send(v1::ListPlatformsRequest::default()).await?;
    let people = args
        .people
        .iter()
        .map(|it| person_id(&identity_providers, it));
    let request = v1::ReleaseNamesRequest {
        platform: args.name.clone(),
        people: people.collect::<Result<_, _>>()?,
        everyone: args.everyone,
        ..Default::default()
    };
    let released = write.send(client.send(request)).await;
    let released =
        released.map_err(|failure| match failure.reason == reasons::AGENT_HELD_DOWN {
            true => failure.next("a suspended person keeps their name; resume them first"),
            false => failure,
        })?;
    let committed = write.committed(released.committed).await?;
    output.committed(&args.name, committed)?;
    output
        .note("\nnext: the people run `chancery login`, which binds each name to its new account");
    Ok(())
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::RemovePlatformRequest {
        name: args.name.clone(),
        ..Default::default()
    };
    let client = args.cluster.client()?;
    let present = present(&client, &args.name).await?.unwrap_or_default();
    let removed = write.send(client.send(request)).await?;
    let committed = write.committed(removed.committed).await?;
    show_change(&args.name, removed_rules(&present, &[]), committed, output)
}
