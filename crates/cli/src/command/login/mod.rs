//! `chancery login` and `chancery logout`: single sign-on (SSO) for operators and for people.

mod client_settings;
pub mod metadata;
pub(super) mod person;
pub(super) mod provider;
pub(super) mod redirect;
mod refresh;
mod session;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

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
    client_settings::ClientSettings,
    person::Session,
    provider::{Provider, SignedIn},
    redirect::Redirect,
    session::KeyFiles,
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

An operator can be signed in on only one machine at a time. Signing in on another machine ends the \
session on this machine.

Without an operator's role, you log in as a person, on up to 8 machines. You can then run the agents \
that your rule lists. Your profile keeps a refresh token, with which your runs prove that your \
account is still active.")]
pub struct LoginArgs {
    /// Name of the identity provider to sign in with; optional if the cluster has only one for
    /// operators, or for people
    platform: Option<String>,
    /// Log in as a person, to run agents, even if you could sign in as an operator [default: if your
    /// last login was a person's, or if no rule makes you an operator]
    #[arg(long)]
    person: bool,
    /// As a person, do not request the scope `offline_access`. Your runs then depend on your
    /// browser's session at the identity provider
    #[arg(long)]
    no_offline_access: bool,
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

#[derive(Serialize)]
struct LogInView {
    person: String,
    agents: Vec<String>,
    grant_set: String,
    expires_at: Option<String>,
    /// When runs end, if the provider does not renew ID tokens.
    runs_end_at: Option<String>,
}

const PERSON_COLUMNS: [Column; 5] = [
    ("person", "/person"),
    ("agents", "/agents"),
    ("grant set", "/grant_set"),
    ("expires", "/expires_at"),
    ("runs end", "/runs_end_at"),
];

const NO_RULE: &str = "PLATFORM_NO_RULE";

/// One `chancery login`, with its new key.
struct Attempt<'a> {
    args: &'a LoginArgs,
    directory: PathBuf,
    endpoints: Vec<String>,
    root: String,
    thumbprint: String,
    files: KeyFiles,
    client: Client,
    output: Output,
}

pub async fn login(args: &LoginArgs, output: Output) -> Result<(), Failure> {
    let attempt = Attempt::begin(args, output)?;
    let listed = attempt
        .client
        .send(api::ListSignInsRequest::default())
        .await?;
    let has_people = |name: &String| listed.people.iter().any(|it| it.platform == *name);
    let last = ClientSettings::last_person_at(&attempt.directory)?.filter(has_people);
    let named = args.platform.clone().or(last);
    if args.person
        || named.as_ref().is_some_and(has_people)
        || listed.places.is_empty() && !listed.people.is_empty()
    {
        return attempt
            .log_in(choose(&listed.people, named.as_deref(), "people")?)
            .await;
    }
    let hint = |failure: Failure| match listed.people.is_empty() {
        true => failure,
        false => {
            let next = format!(
                "{}. To run agents without an operator's role, run `chancery login --person`",
                failure.next
            );
            failure.next(next)
        }
    };
    let place = choose(&listed.places, named.as_deref(), "operators").map_err(hint)?;
    // People have another OAuth client, for which a given secret is not meant.
    let is_same =
        |it: &&api::SignInPlace| it.issuer == place.issuer && args.client_secret_file.is_none();
    match (
        attempt.sign_in(place).await,
        listed.people.iter().find(is_same),
    ) {
        (Err(failure), Some(place)) if failure.reason == NO_RULE && named.is_none() => {
            output
                .notes()
                .tell("no rule makes you an operator, so you are being logged in as a person");
            attempt.log_in(place).await
        }
        (outcome, _) => outcome.map_err(hint),
    }
}

impl<'a> Attempt<'a> {
    fn begin(args: &'a LoginArgs, output: Output) -> Result<Self, Failure> {
        let directory = session::directory(&args.cluster)?;
        let cluster = args.cluster.before_profile();
        let (endpoints, root) =
            cluster
                .endpoints_and_root()
                .map_err(|failure| match failure.kind {
                    Kind::Usage => {
                        failure.next("identify the cluster with --endpoint HOST:PORT --root FILE")
                    }
                    _ => failure,
                })?;
        let identity = Identity::generate().map_err(Failure::local)?;
        Ok(Self {
            args,
            directory,
            endpoints,
            root,
            thumbprint: identity.key_thumbprint().to_string(),
            files: KeyFiles::of(&identity),
            client: cluster.client_as(identity, 0)?,
            output,
        })
    }

    async fn provider(
        &self,
        place: &api::SignInPlace,
    ) -> Result<(Provider, ClientSettings), Failure> {
        let (args, nonce) = (self.args, self.thumbprint.clone());
        let secret_file = args.client_secret_file.as_deref();
        let settings = ClientSettings::load(&self.directory, place, args.port, secret_file)?;
        let provider = Provider::find(place, settings.secret.clone(), &args.scopes, nonce).await?;
        Ok((provider, settings))
    }

    async fn authenticate(&self, provider: &Provider, port: u16) -> Result<SignedIn, Failure> {
        let redirect = match (self.args.device, self.args.paste) {
            (true, _) => return provider.sign_in_by_device(self.output).await,
            (_, true) => Redirect::pasted(port),
            _ => Redirect::listen(port).await?,
        };
        provider.sign_in_by_redirect(redirect, self.output).await
    }

    fn lasts<T: TryFrom<Duration, Error: std::fmt::Display>>(&self) -> Result<Option<T>, Failure> {
        let lasts = self.args.lasts.map(|duration| duration.0.try_into());
        lasts.transpose().map_err(Failure::usage)
    }

    /// Saves the key in the profile, with a person's session or without one.
    async fn save(
        &self,
        committed: Option<&api::Committed>,
        settings: &ClientSettings,
        person: Option<&Session>,
    ) -> Result<(), Failure> {
        self.files
            .keep(&self.directory, &self.endpoints, &self.root)?;
        session::pin(&self.directory, committed, self.output)?;
        settings.save(&self.directory)?;
        Session::replace(&self.directory, person).await.map(drop)
    }

    /// Signs in as an operator.
    async fn sign_in(&self, place: &api::SignInPlace) -> Result<(), Failure> {
        let (provider, settings) = self.provider(place).await?;
        let token = self.authenticate(&provider, settings.port).await?.id_token;
        let write = WriteRequest::step("")?;
        let request = api::SignInRequest {
            meta: write.meta(),
            token: token.clone(),
            lasts: self.lasts()?,
            ..Default::default()
        };
        let signed_in = write.send(self.client.send(request)).await;
        let signed_in = signed_in.map_err(|failure| with_rule_advice(failure, &token))?;
        let operator = signed_in
            .operator
            .ok_or_else(|| Failure::unexpected("operator"))?;
        self.save(signed_in.committed.as_ref(), &settings, None)
            .await?;
        self.output.record(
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

    /// Logs in as a person.
    async fn log_in(&self, place: &api::SignInPlace) -> Result<(), Failure> {
        let (mut provider, mut settings) = self.provider(place).await?;
        if !self.args.no_offline_access {
            provider.request_offline_access();
        }
        let tokens = self.authenticate(&provider, settings.port).await?;
        let (obtained_at, write) = (SystemTime::now(), WriteRequest::step("")?);
        let request = api::LogInRequest {
            meta: write.meta(),
            token: tokens.id_token.clone(),
            lasts: self.lasts()?,
            ..Default::default()
        };
        let logged_in = write.send(self.client.send(request)).await;
        let logged_in = logged_in.map_err(|failure| with_rule_advice(failure, &tokens.id_token))?;
        let person = logged_in
            .person
            .ok_or_else(|| Failure::unexpected("person"))?;
        let mut session = Session {
            person: person.id.clone(),
            endpoint: provider.into_endpoint(),
            id_token: tokens.id_token,
            obtained_at,
            refresh_token: tokens.refresh_token,
            refusal: None,
        };
        if let Err(failure) = session.refresh().await {
            self.output.note_always(&format!(
                "warning: renewing your login could not be tested: {failure}"
            ));
        }
        // The ID token is valid, even if the provider refuses to renew it.
        let refusal = session.refusal.take();
        settings.person_at = Some(place.platform.clone());
        self.save(logged_in.committed.as_ref(), &settings, Some(&session))
            .await?;
        let issued_at = provider::claims(&session.id_token)?
            .get("iat")
            .and_then(Value::as_u64);
        let runs_end_at = (issued_at.filter(|_| session.refresh_token.is_none()))
            .and_then(|it| instant(it.saturating_add(person.grace_s)));
        if let Some(end) = &runs_end_at {
            self.output.note_always(&format!(
                "warning: the identity provider does not renew your ID token{}, so your runs end at {end} \
                 unless you log in again. Ask its administrator to allow refresh tokens for this client, \
                 or a Chancery admin to raise the setting `person-grace-s`",
                refusal.map(|why| format!(" ({why})")).unwrap_or_default()
            ));
        }
        let view = LogInView {
            person: person.id,
            agents: person.agents,
            grant_set: person.grant_set,
            expires_at: instant(person.valid_until),
            runs_end_at,
        };
        self.output.record(&view, &PERSON_COLUMNS)
    }
}

fn with_rule_advice(failure: Failure, token: &str) -> Failure {
    match provider::claims(token) {
        Ok(claims) if failure.reason == NO_RULE => failure.next(no_rule_advice(&claims)),
        _ => failure,
    }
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

/// Selects the identity provider to sign in with. `whom` is `operators` or `people`.
fn choose<'a>(
    places: &'a [api::SignInPlace],
    named: Option<&str>,
    whom: &str,
) -> Result<&'a api::SignInPlace, Failure> {
    let names = Vec::from_iter(places.iter().map(|place| place.platform.as_str())).join(", ");
    let next = format!("run `chancery login NAME` with one of these names: {names}");
    let mut meant = places
        .iter()
        .filter(|it| named.is_none_or(|name| name == it.platform));
    match (meant.next(), meant.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Failure::usage(format_args!(
            "the cluster has several identity providers for {whom}"
        ))
        .next(next)),
        (None, _) if places.is_empty() && whom == "people" => {
            Err(Failure::refused("people cannot log in to this cluster").next(
                "ask an admin to run `chancery platform people`, which needs cluster version 20 for logins",
            ))
        }
        (None, _) if places.is_empty() => Err(Failure::refused(
            "single sign-on is not set up for this cluster",
        )
        .next(
            "ask an admin to set up single sign-on with `chancery platform operators`, or use an \
             operator key (`chancery operator key`)",
        )),
        (None, _) => Err(Failure::usage(format_args!(
            "`{}` is not an identity provider for {whom}",
            named.unwrap_or_default()
        ))
        .next(next)),
    }
}

/// Removes a person's refresh token, and revokes it at the provider.
async fn end_session(directory: &Path, output: Output) -> Result<(), Failure> {
    let Some(session) = Session::replace(directory, None).await? else {
        return Ok(());
    };
    output.note("your runs that use this profile will end when their last ID token has lapsed");
    if let Some(token) = &session.refresh_token
        && let Err(why) = session.endpoint.revoke(token).await
    {
        output.note_always(&format!(
            "warning: your refresh token was deleted here, but the identity provider did not revoke it: {why}"
        ));
    }
    Ok(())
}

pub async fn logout(args: &LogoutArgs, output: Output) -> Result<(), Failure> {
    let directory = session::directory(&args.cluster)?;
    end_session(&directory, output).await?;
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
