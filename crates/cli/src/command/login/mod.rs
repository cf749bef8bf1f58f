//! `chancery login` and `chancery logout`: single sign-on (SSO) for operators.

mod client_settings;
pub(super) mod provider;
pub(super) mod redirect;
mod session;

use std::path::PathBuf;

use chancery_admin::{
    Failure, Kind,
    time::{DurationArg, instant},
    write::{CommittedView, WriteRequest},
};
use chancery_client::{Client, Identity, api};
use clap::Args;
use serde::Serialize;
use serde_json::Value;

use self::{
    client_settings::ClientSettings, provider::Provider, redirect::Redirect, session::KeyFiles,
};
use super::operator::{api_role_name, role_name};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::COMMITTED,
};

/// Arguments of `login`.
#[derive(Debug, Args)]
#[command(after_help = "\
The first time you sign in, identify the cluster with --endpoint HOST:PORT --root FILE. Ask an \
operator for the address and the root certificate. Both are saved in your profile, together with \
a new key that is valid until your session ends. The port and the client secret are saved too, in \
`login.json`, and are used only with the same identity provider and client.

You can be signed in on only one machine at a time. Signing in on another machine ends the \
session on this machine.")]
pub struct LoginArgs {
    /// Name of the identity provider to sign in with; optional if the cluster has only one for
    /// operators
    platform: Option<String>,
    /// Sign in with a browser on another machine, using a URL and a code (OAuth device flow)
    #[arg(long)]
    device: bool,
    /// Sign in with a browser on another machine, and paste the address that it is redirected to;
    /// works with providers whose device flow does not
    #[arg(long, conflicts_with = "device")]
    paste: bool,
    /// File with the OAuth client's secret, if the identity provider requires one, as Google does
    /// [default: the secret of your last sign-in]
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Maximum session length, such as `2h`: 1m to 12h [default: the longest that the cluster's SSO
    /// rules allow]
    #[arg(long = "for", value_name = "DURATION")]
    lasts: Option<DurationArg>,
    /// Additional OAuth scope to request, for example if the ID token lacks your groups; repeat for
    /// more
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Port on 127.0.0.1 for the browser redirect, if the identity provider requires a fixed port;
    /// 0 for any free port [default: as at your last sign-in, or 0]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `logout`.
#[derive(Debug, Args)]
pub struct LogoutArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct SignInView {
    operator: String,
    roles: Vec<&'static str>,
    role_names: Vec<&'static str>,
    /// The owners whose agents the operator may manage; empty means all owners.
    owners: Vec<String>,
    expires_at: Option<String>,
}

const COLUMNS: [Column; 4] = [
    ("operator", "/operator"),
    ("roles", "/role_names"),
    ("owners", "/owners"),
    ("expires", "/expires_at"),
];

#[derive(Serialize)]
struct SignOutView {
    committed: CommittedView,
}

pub async fn login(args: &LoginArgs, output: Output) -> Result<(), Failure> {
    let directory = session::directory(&args.cluster)?;
    let cluster = args.cluster.before_profile();
    let (endpoints, root) = cluster
        .endpoints_and_root()
        .map_err(|failure| match failure.kind {
            Kind::Usage => {
                failure.next("identify the cluster with --endpoint HOST:PORT --root FILE")
            }
            _ => failure,
        })?;
    let identity = Identity::generate().map_err(Failure::local)?;
    let (key, files) = (
        identity.key_thumbprint().to_string(),
        KeyFiles::of(&identity),
    );
    let client = cluster.client_as(identity, 0)?;
    let place = place(&client, args.platform.as_deref()).await?;
    let secret_file = args.client_secret_file.as_deref();
    let settings = ClientSettings::load(&directory, &place, args.port, secret_file)?;
    let provider = Provider::find(&place, settings.secret.clone(), &args.scopes, key).await?;
    let token = match (args.device, args.paste) {
        (true, _) => provider.sign_in_by_device(output).await?,
        (_, true) => {
            provider
                .sign_in_by_redirect(Redirect::pasted(settings.port), output)
                .await?
        }
        _ => {
            provider
                .sign_in_by_redirect(Redirect::listen(settings.port).await?, output)
                .await?
        }
    };
    let advice = no_rule_advice(&provider::claims(&token)?);
    let write = WriteRequest::step("")?;
    let lasts = args.lasts.map(|duration| duration.0.try_into());
    let request = api::SignInRequest {
        meta: write.meta(),
        token,
        lasts: lasts.transpose().map_err(Failure::usage)?,
        ..Default::default()
    };
    let signed_in = write.send(client.send(request)).await;
    let signed_in = signed_in.map_err(|failure| match &*failure.reason {
        "PLATFORM_NO_RULE" => failure.next(advice),
        _ => failure,
    })?;
    let operator = signed_in
        .operator
        .ok_or_else(|| Failure::unexpected("operator"))?;
    files.keep(&directory, &endpoints, &root)?;
    session::pin(&directory, signed_in.committed.as_ref(), output)?;
    settings.save(&directory)?;
    output.record(
        &SignInView {
            operator: operator.name,
            role_names: operator.roles.iter().copied().map(role_name).collect(),
            roles: operator.roles.into_iter().map(api_role_name).collect(),
            owners: operator.owners,
            expires_at: instant(operator.expires_at),
        },
        &COLUMNS,
    )
}

/// What to do when an ID token with these claims matches no rule.
fn no_rule_advice(claims: &Value) -> String {
    // Entra ID's overage claim, which is a distributed claim (OpenID Connect Core 1.0 §5.6.2).
    if claims.pointer("/_claim_names/groups").is_some() {
        return "the identity provider left your groups out of the ID token, as Entra ID does above \
             200 groups. Ask the identity provider's administrator to send only the groups that \
             are assigned to the application, or to use app roles"
            .to_owned();
    }
    let names = claims.as_object().into_iter().flat_map(|all| all.keys());
    format!(
        "ask an admin to add a sign-in rule that matches your ID token, or request a missing \
         claim with --scope. Your ID token has these claims: {}",
        names.map(String::as_str).collect::<Vec<_>>().join(", ")
    )
}

/// Selects the identity provider to sign in with.
async fn place(client: &Client, named: Option<&str>) -> Result<api::SignInPlace, Failure> {
    let listed = client.send(api::ListSignInsRequest::default()).await?;
    let names: Vec<_> = listed
        .places
        .iter()
        .map(|place| place.platform.clone())
        .collect();
    let is_meant = |place: &api::SignInPlace| named.is_none_or(|name| name == place.platform);
    let mut meant = listed.places.into_iter().filter(is_meant);
    match (meant.next(), meant.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Failure::usage(
            "the cluster has several identity providers for operators",
        )
        .next(format_args!(
            "run `chancery login NAME` with one of these names: {}",
            names.join(", ")
        ))),
        (None, _) if names.is_empty() => Err(Failure::refused(
            "single sign-on is not set up for this cluster",
        )
        .next(
            "ask an admin to set up single sign-on with `chancery platform operators`, or use an \
             operator key (`chancery operator key`)",
        )),
        (None, _) => Err(Failure::usage(format_args!(
            "`{}` is not an identity provider for operators",
            named.unwrap_or_default()
        ))
        .next(format_args!(
            "run `chancery login NAME` with one of these names: {}",
            names.join(", ")
        ))),
    }
}

pub async fn logout(args: &LogoutArgs, output: Output) -> Result<(), Failure> {
    let directory = session::directory(&args.cluster)?;
    let client = args.cluster.client()?;
    let write = WriteRequest::step("")?;
    let request = api::SignOutRequest {
        meta: write.meta(),
        ..Default::default()
    };
    let signed_out = write.send(client.send(request)).await;
    match signed_out {
        Ok(signed_out) => {
            // The session's key is no longer valid, so this command cannot wait for enforcement.
            let committed = CommittedView::of(signed_out.committed)?;
            session::forget(&directory)?;
            output.record(&SignOutView { committed }, &COMMITTED)
        }
        Err(failure) if failure.reason == "UNKNOWN_KEY" => {
            session::forget(&directory)?;
            output.note("your session had already ended");
            Ok(())
        }
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn no_rule_advice_lists_the_claims_or_explains_entra_ids_group_limit() {
        let gitlab = no_rule_advice(&json!({ "groups_direct": ["acme/on-call"] }));
        assert!(gitlab.ends_with("claims: groups_direct"), "{gitlab}");
        let entra = no_rule_advice(&json!({ "_claim_names": { "groups": "src1" } }));
        assert!(entra.contains("200 groups"), "{entra}");
    }
}
