//! `connection add`, `rotate`, `login` and `seal`: the commands that seal a secret or tokens.

use std::collections::BTreeMap;

use chancery_admin::{
    Failure,
    actions::connection::PutView,
    connection::{
        Registry, confirmed,
        definition::{Definition, has_secret},
        delivery, grants, sealing_key,
    },
};
use chancery_connection::account::has_account;
use chancery_signin::account::{self, no_account};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::{
    options::ApiArgs,
    sealing::{BrowserArgs, ProviderRootsArgs, SealingArgs},
    setup::Setup,
};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output, print},
    write_args::WriteArgs,
};

/// Arguments of `connection add`.
#[derive(Debug, Args)]
pub struct AddArgs {
    /// Name of the connection, such as `github`. Grants name it as `connection:NAME`
    name: String,
    /// Replace the connection if it exists, for example to change its hosts or a setting. Give all
    /// options again
    #[arg(long)]
    replace: bool,
    #[command(flatten)]
    browser: BrowserArgs,
    #[command(flatten)]
    sealing: SealingArgs,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `connection rotate`.
#[derive(Debug, Args)]
pub struct RotateArgs {
    /// Name of the connection
    name: String,
    /// Confirm the connection's hosts and settings, with the digest that the command shows when
    /// your profile does not know them. Your profile remembers it
    #[arg(long, value_name = "DIGEST")]
    confirm: Option<String>,
    #[command(flatten)]
    sealing: SealingArgs,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `connection login`.
#[derive(Debug, Args)]
pub struct LoginArgs {
    /// Request this scope too, now and at later sign-ins; repeat for more
    #[arg(long = "add-scope", value_name = "SCOPE")]
    added_scopes: Vec<String>,
    #[command(flatten)]
    browser: BrowserArgs,
    #[command(flatten)]
    connection: RotateArgs,
}

/// Arguments of `connection seal`.
#[derive(Debug, Args)]
pub struct SealArgs {
    /// Name of the connection
    name: String,
    /// The cluster's trust domain. With this option, the command calls no node
    #[arg(long, value_name = "DOMAIN")]
    trust_domain: Option<String>,
    #[command(flatten)]
    trust: ProviderRootsArgs,
    #[command(flatten)]
    sealing: SealingArgs,
    #[command(flatten)]
    api: ApiArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct AddView<'a> {
    #[serde(flatten)]
    put: &'a PutView,
    #[serde(skip_serializing_if = "Option::is_none")]
    setup: Option<&'a Setup>,
}

const COLUMNS: [Column; 6] = [
    ("audience", "/audience"),
    ("hosts", "/hosts"),
    ("sealing key", "/sealing_key_id"),
    ("gateways", "/gateways"),
    ("state", "/committed/reached"),
    ("consistency token", "/committed/consistency_token"),
];

/// Builds the connection's definition from the options. With `--login`, also discovers the OAuth
/// settings of the account.
async fn definition(
    api: &ApiArgs,
    sealing: &SealingArgs,
    trust: &ProviderRootsArgs,
    output: Output,
) -> Result<Definition, Failure> {
    let mut entry = api.definition()?.completed();
    if api.login {
        let (choice, roots) = (api.oauth_provider.as_deref(), trust.roots.as_deref());
        let has_secret = sealing.secret.input().has_file();
        account::complete(&mut entry, choice, has_secret, roots, output.notes()).await?;
    }
    Ok(entry)
}

/// Runs `connection add`, or `connection update`, for which the connection must exist.
pub async fn add(args: &AddArgs, is_update: bool, output: Output) -> Result<(), Failure> {
    let replaces = args.replace || is_update;
    args.sealing.secret.refuse_arguments()?;
    let entry = definition(&args.api, &args.sealing, &args.browser.trust, output).await?;
    if !args.api.login {
        args.browser.refuse()?;
    }
    let spec = entry.spec(&args.name).map_err(Failure::usage)?;
    let key = args.sealing.key_for(&spec, &args.cluster)?;
    let change = args
        .sealing
        .begin(&args.write, &args.cluster, output)
        .await?;

    if is_update {
        change.registry.get(&args.name)?;
    }

    let setup = Setup::read(&change.client, &spec).await?;
    let secret = &args.sealing.secret;
    let view = match args.api.login {
        true => {
            let sign_in = args.browser.sign_in(secret, output);
            change.add(&spec, key, sign_in, replaces).await?
        }
        false => change.add(&spec, key, secret.input(), replaces).await?,
    };
    let (put, setup) = (&view, setup.as_ref());
    output.record(&AddView { put, setup }, &COLUMNS)?;
    setup.iter().try_for_each(|it| it.print(output))?;
    delivery::report(&view.gateways, output.notes())?;
    if change.registry.find(&args.name).is_none() {
        output.note(&format!(
            "\nnext: allow an agent to use it, and run a program as that agent:\n  \
             chancery allow AGENT '{}'\n  chancery agent run AGENT -- COMMAND",
            grants::example(&spec)
        ));
    }
    Ok(())
}

pub async fn rotate(args: &RotateArgs, output: Output) -> Result<(), Failure> {
    args.sealing.secret.refuse_arguments()?;
    let change = args
        .sealing
        .begin(&args.write, &args.cluster, output)
        .await?;
    let spec = change.registry.get(&args.name)?.spec.as_ref();
    let spec = spec.ok_or_else(|| Failure::unexpected("connection"))?;
    if has_account(spec) {
        return Err(
            Failure::usage("gateways rotate the tokens of an OAuth account themselves").next(
                format_args!(
                    "to sign in again, run `chancery connection login {}`",
                    args.name
                ),
            ),
        );
    }
    if !has_secret(spec) {
        let message = format_args!("connection `{}` has no secret to rotate", args.name);
        return Err(Failure::usage(message)
            .next("to change its settings, run `chancery connection add --replace`"));
    }
    let key = args.sealing.key_for(spec, &args.cluster)?;
    confirmed::require(&args.cluster, spec, args.confirm.as_deref())?;
    let secret = args.sealing.secret.input();
    let view = change.put(spec, key, secret, true).await?;
    output.record(&view, &COLUMNS)?;
    delivery::report(&view.gateways, output.notes())?;
    output.note(
        "\nnext: once every gateway is ready, revoke the previous secret at its provider. If \
         `chancery apply` manages this connection, also replace its entry with the output of \
         `chancery connection seal`, or the next `apply` puts the previous secret back",
    );
    Ok(())
}

pub async fn login(args: &LoginArgs, output: Output) -> Result<(), Failure> {
    let (added_scopes, browser, args) = (&args.added_scopes, &args.browser, &args.connection);
    args.sealing.secret.refuse_arguments()?;
    let change = args
        .sealing
        .begin(&args.write, &args.cluster, output)
        .await?;

    let spec = change.registry.spec(&args.name)?;
    if !has_account(spec) {
        return Err(no_account(&args.name));
    }
    let key = args.sealing.key_for(spec, &args.cluster)?;
    confirmed::require(&args.cluster, spec, args.confirm.as_deref())?;
    let next = account::with_scopes(spec, added_scopes, output.notes())?;
    let sign_in = browser.sign_in(&args.sealing.secret, output);
    let view = change.put(&next, key, sign_in, true).await?;
    output.record(&view, &COLUMNS)?;
    if next != *spec {
        output.note(
            "\nnext: if `chancery apply` manages this connection, give its entry the same `scope`, \
             or the next `apply` signs the account out",
        );
    }
    delivery::report(&view.gateways, output.notes())
}

pub async fn seal(args: &SealArgs, output: Output) -> Result<(), Failure> {
    args.sealing.secret.refuse_arguments()?;
    let mut entry = definition(&args.api, &args.sealing, &args.trust, output).await?;
    let mut spec = entry.spec(&args.name).map_err(Failure::usage)?;
    let key = match args.api.login {
        true => None,
        false => args.sealing.key_for(&spec, &args.cluster)?,
    };
    if let Some(key) = &key {
        let trust_domain = match &args.trust_domain {
            Some(given) => given.clone(),
            None => {
                let registry = Registry::read(&args.cluster.client()?, String::new()).await?;
                let source = &args.sealing.key;
                sealing_key::require_current(
                    source.sealing_key.is_some(),
                    key,
                    &registry,
                    &args.name,
                )
                .await?;
                registry.trust_domain
            }
        };
        let input = args.sealing.secret.input();
        let secret = input.seal_for(key, &trust_domain, &mut spec, output.notes())?;
        entry
            .placeholder_prefix
            .clone_from(&spec.placeholder_prefix);
        entry.set_secret(&trust_domain, &spec, &secret);
        sealing_key::remember(&args.cluster, key, output.notes());
    }
    confirmed::remember(&args.cluster, &spec, output.notes());
    let entries: BTreeMap<&str, Definition> = [(args.name.as_str(), entry)].into();
    let file = BTreeMap::from([("connection", entries)]);
    let text = toml::to_string(&file).map_err(Failure::local)?;
    if !output.is_json() {
        return print(text.trim_end());
    }
    let key_id = key.map(|key| key.id());
    let view = json!({ "name": args.name, "sealing_key_id": key_id, "toml": text });
    output.record(&view, &[])
}
