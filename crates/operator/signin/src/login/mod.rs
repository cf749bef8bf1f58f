//! Single sign-on for operators and people.

mod client_settings;
pub mod person;
mod profile;
mod provider;
mod renewal;
mod token_endpoint;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes, logins,
    time::{self, DurationArg, instant},
    write::{CommittedView, WriteRequest},
};
use chancery_client::{Client, Identity, reasons, v1};
use chancery_oauth::providers::RevocationScope;
use serde::Serialize;
use serde_json::Value;

use self::{
    client_settings::ClientSettings,
    person::{Login, Session},
    profile::KeyFiles,
    provider::{Provider, SignedIn},
};
use crate::redirect::Redirect;

/// How to log in.
pub struct LoginOptions {
    pub cluster: ClusterAccess,
    /// The identity provider's name. It may be omitted if there is only one provider.
    pub identity_provider: Option<String>,
    /// Whether to log in as a person even if a rule makes the user an operator.
    pub person: bool,
    pub no_offline_access: bool,
    /// Whether to use the device flow.
    pub device: bool,
    /// Whether the user pastes the redirect from a browser on another machine.
    pub paste: bool,
    pub client_secret_file: Option<PathBuf>,
    pub lasts: Option<DurationArg>,
    pub scopes: Vec<String>,
    pub port: Option<u16>,
}

pub enum LoggedIn {
    Operator(v1::Operator),
    Person(LogInView),
}

#[derive(Serialize)]
pub struct LogInView {
    person: String,
    agents: Vec<String>,
    grant_set: String,
    expires_at: Option<String>,
    /// How many seconds a run keeps its access without a new ID token.
    grace_s: u64,
    /// When runs end, if the provider does not renew ID tokens.
    runs_end_at: Option<String>,
}

/// One `chancery login`, with its new key.
struct Attempt<'a> {
    options: &'a LoginOptions,
    directory: PathBuf,
    endpoints: Vec<String>,
    root: String,
    thumbprint: String,
    files: KeyFiles,
    client: Client,
    notes: Notes,
}

impl<'a> Attempt<'a> {
    fn begin(options: &'a LoginOptions, notes: Notes) -> Result<Self, Failure> {
        let directory = profile::directory(&options.cluster)?;
        let cluster = options.cluster.before_profile();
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
            options,
            directory,
            endpoints,
            root,
            thumbprint: identity.key_thumbprint().to_string(),
            files: KeyFiles::of(&identity),
            client: match cluster.profile_of_endpoints() {
                Some(saved) => (cluster.client_as(identity, 0)?).following_membership(Some(&saved)),
                None => cluster.client_as(identity, 0)?,
            },
            notes,
        })
    }

    async fn provider(
        &self,
        place: &v1::SignInPlace,
    ) -> Result<(Provider, ClientSettings), Failure> {
        let (options, nonce) = (self.options, self.thumbprint.clone());
        let secret_file = options.client_secret_file.as_deref();
        let mut settings = ClientSettings::load(&self.directory, place, options.port, secret_file)?;
        if !options.scopes.is_empty() {
            settings.scopes =
                Vec::from_iter(options.scopes.iter().filter(|it| !it.is_empty()).cloned());
        }
        let provider =
            Provider::find(place, settings.secret.clone(), &settings.scopes, nonce).await?;
        Ok((provider, settings))
    }

    async fn authenticate(&self, provider: &Provider, port: u16) -> Result<SignedIn, Failure> {
        let redirect = match (self.options.device, self.options.paste) {
            (true, _) => return provider.sign_in_by_device(self.notes).await,
            (_, true) => Redirect::pasted(port),
            _ => Redirect::listen(port).await?,
        };
        provider.sign_in_by_redirect(redirect, self.notes).await
    }

    fn lasts<T: TryFrom<Duration, Error: std::fmt::Display>>(&self) -> Result<Option<T>, Failure> {
        let lasts = self.options.lasts.map(|duration| duration.0.try_into());
        lasts.transpose().map_err(Failure::usage)
    }

    /// Saves the login's key and settings in the profile. `person` is the session of a person's
    /// login, or `None` for an operator's. Returns the session that it replaces, if any.
    async fn save(
        &self,
        committed: Option<&v1::Committed>,
        settings: &ClientSettings,
        person: Option<&Session>,
    ) -> Result<Option<Session>, Failure> {
        self.files
            .keep(&self.directory, &self.endpoints, &self.root)?;
        profile::pin(&self.directory, committed, self.notes)?;
        settings.save(&self.directory)?;
        if person.is_some()
            && let Err(failure) = logins::remember(&self.directory)
        {
            self.notes.note_always(&format!(
                "warning: agents that you run with another profile and without isolation could approve \
                 calls with this login, because its location could not be recorded: {failure}"
            ));
        }
        let previous = Session::replace(&self.directory, person).await?;
        // This call saves the cluster's members in the profile, so that the profile still works
        // while its configured node is down.
        let saved = ClusterAccess::for_profile(&self.directory, self.options.cluster.timeout());
        saved.client()?.current_endpoints().await;
        Ok(previous)
    }

    /// Signs in as an operator.
    async fn sign_in(&self, place: &v1::SignInPlace) -> Result<LoggedIn, Failure> {
        let (provider, settings) = self.provider(place).await?;
        let token = self.authenticate(&provider, settings.port).await?.id_token;
        let write = WriteRequest::step("")?;
        let request = v1::SignInRequest {
            token: token.clone(),
            lasts: self.lasts()?,
            ..Default::default()
        };
        let signed_in = write.send(self.client.send(request)).await;
        let signed_in = signed_in.map_err(|failure| with_rule_advice(failure, &token))?;
        let operator = signed_in
            .operator
            .ok_or_else(|| Failure::unexpected("operator"))?;
        if let Some(previous) = self
            .save(signed_in.committed.as_ref(), &settings, None)
            .await?
        {
            revoke(previous, self.notes).await;
        }
        Ok(LoggedIn::Operator(operator))
    }

    /// Registers the login's key with the cluster, and tests that the session's ID token can be
    /// renewed. Returns the person who logged in, the commit that registered the key, and how long
    /// a run keeps its access with each ID token.
    async fn register(
        &self,
        session: &mut Session,
    ) -> Result<(v1::Person, Option<v1::Committed>, Duration), Failure> {
        let request = v1::LogInRequest {
            token: session.id_token.clone(),
            lasts: self.lasts()?,
            ..Default::default()
        };
        let logged_in = WriteRequest::step("")?
            .send(self.client.send(request))
            .await;
        let logged_in =
            logged_in.map_err(|failure| with_rule_advice(failure, &session.id_token))?;
        let person = logged_in
            .person
            .ok_or_else(|| Failure::unexpected("person"))?;
        session.person.clone_from(&person.id);
        let tested = renewal::test(session, &self.client, &person, self.notes).await;
        if tested.is_err() {
            // Sign out to unregister the key. Ignore errors, because the key is discarded in any
            // case.
            let _ = self.client.send(v1::SignOutRequest::default()).await;
        }
        Ok((person, logged_in.committed, tested?))
    }

    /// Logs in as a person.
    async fn log_in(&self, place: &v1::SignInPlace) -> Result<LoggedIn, Failure> {
        let (mut provider, mut settings) = self.provider(place).await?;
        if !self.options.no_offline_access {
            provider.request_offline_access();
        }
        let tokens = self.authenticate(&provider, settings.port).await?;
        let mut session = Session {
            person: String::new(),
            endpoint: provider.into_endpoint(),
            id_token: tokens.id_token,
            obtained_at: SystemTime::now(),
            refresh_token: tokens.refresh_token,
            refusal: None,
            refused_at: None,
        };
        let scope = match settings.revokes_all {
            true => RevocationScope::Grant,
            false => session.revocation_ends(),
        };
        let registered = self.register(&mut session).await;
        // The ID token is valid, even if the provider refuses to renew it.
        let refusal = session.refusal.take();
        if (registered.is_err() || refusal.is_some()) && scope == RevocationScope::Token {
            let _ = session.revoke().await;
        }
        session.refresh_token.take_if(|_| refusal.is_some());
        let (person, committed, grace) = registered?;
        settings.person_at = Some(place.platform.clone());
        let previous = self
            .save(committed.as_ref(), &settings, Some(&session))
            .await?;
        let replaced = previous.filter(|it| it.refresh_token.is_some());
        if let Some(mut replaced) = replaced.filter(|it| !it.is_revoked_with(&session, scope)) {
            replaced.endpoint.take_newer_secret(&session.endpoint);
            let may_end_both = replaced.is_revoked_with(&session, RevocationScope::Grant);
            revoke(replaced, self.notes).await;
            if may_end_both && self.has_ended(&session).await {
                settings.revokes_all = true;
                settings.save(&self.directory)?;
                self.notes.tell(
                    "the identity provider revoked your new login together with the previous one, so you \
                     must sign in once more. Later logins with this profile will avoid that",
                );
                return Box::pin(self.log_in(place)).await;
            }
        }
        let runs_end_at = (session.refresh_token.is_none())
            .then(|| instant(time::now().saturating_add(grace.as_secs())))
            .flatten();
        match &runs_end_at {
            Some(end) => self.notes.note_always(&format!(
                "warning: the identity provider does not renew your ID token{}, so your runs end at {end} \
                 unless you log in again. Ask its administrator to allow refresh tokens for this client, \
                 or a Chancery admin to raise the setting `person-grace-s`",
                refusal.map(|why| format!(" ({why})")).unwrap_or_default()
            )),
            None => self.notes.note(&format!(
                "your runs keep their access for {} after the last ID token that the identity provider issues",
                DurationArg(grace)
            )),
        }
        let view = LogInView {
            person: person.id,
            agents: person.agents,
            grant_set: person.grant_set,
            expires_at: instant(person.valid_until),
            grace_s: grace.as_secs(),
            runs_end_at,
        };
        Ok(LoggedIn::Person(view))
    }

    /// Whether the provider refuses to renew the saved session.
    async fn has_ended(&self, session: &Session) -> bool {
        let login = Login::new(self.directory.clone(), session.person.clone());
        (login.id_token(Duration::ZERO).await).is_err_and(|it| it.kind == Kind::Refused)
    }
}

pub async fn login(options: &LoginOptions, notes: Notes) -> Result<LoggedIn, Failure> {
    let attempt = Attempt::begin(options, notes)?;
    let listed = attempt
        .client
        .send(v1::ListSignInsRequest::default())
        .await?;
    let has_people = |name: &String| listed.people.iter().any(|it| it.platform == *name);
    let last = ClientSettings::last_person_at(&attempt.directory)?.filter(has_people);
    let named = options.identity_provider.clone().or(last);
    if options.person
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
        |it: &&v1::SignInPlace| it.issuer == place.issuer && options.client_secret_file.is_none();
    match (
        attempt.sign_in(place).await,
        listed.people.iter().find(is_same),
    ) {
        (Err(failure), Some(place))
            if failure.reason == reasons::PLATFORM_NO_RULE && named.is_none() =>
        {
            notes.tell("no rule makes you an operator, so you are being logged in as a person");
            attempt.log_in(place).await
        }
        (outcome, _) => outcome.map_err(hint),
    }
}

fn with_rule_advice(failure: Failure, token: &str) -> Failure {
    match provider::claims(token) {
        Ok(claims) if failure.reason == reasons::PLATFORM_NO_RULE => {
            failure.next(no_rule_advice(&claims))
        }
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
    places: &'a [v1::SignInPlace],
    named: Option<&str>,
    whom: &str,
) -> Result<&'a v1::SignInPlace, Failure> {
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
            Err(Failure::refused("people cannot log in to this cluster")
                .next("ask an admin to run `chancery platform people`"))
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
async fn end_session(directory: &Path, notes: Notes) -> Result<(), Failure> {
    let Some(session) = Session::replace(directory, None).await? else {
        return Ok(());
    };
    notes.note("any runs that use this profile will end within the grace period");
    if session.refresh_token.is_some() && session.endpoint.revocation_url.is_none() {
        notes.note("your refresh token was deleted here; the identity provider has no endpoint that revokes it");
    } else if session.revocation_ends() == RevocationScope::Grant {
        notes.note("this identity provider also ends your sessions on other machines");
    }
    revoke(session, notes).await;
    Ok(())
}

async fn revoke(mut session: Session, notes: Notes) {
    if let Err(why) = session.revoke().await {
        notes.note_always(&format!(
            "warning: your previous refresh token was deleted here, but the identity provider did not revoke it: {why}"
        ));
    }
}

/// Ends the profile's session. Returns `None` if it had already ended.
pub async fn logout(
    cluster: &ClusterAccess,
    notes: Notes,
) -> Result<Option<CommittedView>, Failure> {
    let directory = profile::directory(cluster)?;
    end_session(&directory, notes).await?;
    let client = cluster.client()?;
    let write = WriteRequest::step("")?;
    let request = v1::SignOutRequest::default();
    let signed_out = write.send(client.send(request)).await;
    match signed_out {
        Ok(signed_out) => {
            // The session's key is no longer valid, so this command cannot wait for enforcement.
            let committed = CommittedView::of(signed_out.committed)?;
            profile::forget(&directory)?;
            Ok(Some(committed))
        }
        Err(failure) if failure.reason == reasons::UNKNOWN_KEY => {
            profile::forget(&directory)?;
            notes.note("your session had already ended");
            Ok(None)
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
