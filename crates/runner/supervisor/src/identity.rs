//! Enrols the program that `agent run` starts as an instance of its agent.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes,
    caller::who_am_i,
    profile::{IDENTITY_FILE, certificate_beside, public_key_beside},
};
use chancery_client::{CLIENT_FILE, Error, PlatformAccess, reasons, v1};
use chancery_signin::login::person::{IdToken, Login, Starter};

use crate::{
    enrolment::{self, machine_name},
    instance_dir::{EXCLUSIVE_PROFILE_FILE, Instance, lock_enrolment},
    last_run::{self, LastRun},
    person::{first_token, logged_in},
};

/// The refusals of an identity provider's token that a newer token would get too.
const SOURCE_IS_GONE: [&str; 3] = [
    reasons::AGENT_UNKNOWN,
    reasons::PLATFORM_NO_RULE,
    reasons::PLATFORM_UNKNOWN,
];

/// Which agent to enrol as, and with which credential.
#[derive(Clone)]
pub struct EnrolmentOptions {
    /// The agent's name or SPIFFE ID, as the user gave it.
    pub agent: Option<String>,
    /// The file of an enrolment secret.
    pub secret: Option<PathBuf>,
    /// The access file for enrolling with an identity provider's token.
    pub identity_provider: Option<PathBuf>,
    /// A shell command that prints the identity provider's token. It replaces the token file that
    /// the access file names.
    pub token_command: Option<String>,
    /// Text that tells operators where the instance runs.
    pub description: String,
    /// Whether child processes also use the instance's key.
    pub shares_key: bool,
    /// Whether this process starts a program, which runs as the same OS user.
    pub has_program: bool,
    /// Whether the program is kept from the operator's files.
    pub is_isolated: bool,
    /// Whether the instance's key is saved. A later run may then use it without isolation.
    pub is_saved: bool,
    /// Set if the profile's user starts and watches the run, unlike a service. It applies only without
    /// `secret` and `identity_provider`.
    pub starter: Option<Starter>,
    pub reason: String,
    pub cluster: ClusterAccess,
}

impl EnrolmentOptions {
    pub(crate) fn starter(&self) -> Option<&Starter> {
        let has_credential = self.secret.is_some() || self.identity_provider.is_some();
        self.starter.as_ref().filter(|_| !has_credential)
    }

    pub(crate) fn login(&self) -> Option<&Arc<Login>> {
        match self.starter()? {
            Starter::Operator => None,
            Starter::Person(login) => Some(login),
        }
    }

    /// The agent's name as the user gave it, or "the agent", for messages.
    fn agent(&self) -> &str {
        self.agent.as_deref().unwrap_or("the agent")
    }

    /// Returns true if retrying the enrolment cannot fix `failure`, typically because the enrolment
    /// secret is no longer valid.
    ///
    /// A retry can usually succeed if it gets a new credential: a token from an identity provider,
    /// or a secret created with a registrar's profile. It cannot once the identity provider, its
    /// rule or the agent is gone, or if a token command prints a token for the wrong agent.
    pub(crate) fn needs_new_secret(&self, failure: &Failure) -> bool {
        match (&self.identity_provider, &self.secret) {
            (Some(_), _) if SOURCE_IS_GONE.contains(&&*failure.reason) => true,
            (Some(_), _) => self.token_command.is_some() && failure.kind == Kind::Usage,
            (None, _) if failure.kind == Kind::Usage => true,
            (None, Some(file)) => failure.reason == reasons::ENROLMENT_UNKNOWN || !file.is_file(),
            (None, None) => failure.reason == reasons::SECOND_PERSON_NEEDED,
        }
    }

    /// Returns the options to use when the run enrols again. If the run uses a token command, the
    /// options accept only `principal`, the agent that enrolled first. Otherwise a change to the
    /// user's cloud settings could alter the command's token, and switch a running program to
    /// another agent.
    pub(crate) fn pinned_to(&self, principal: &str) -> Self {
        let first = principal
            .strip_prefix("agent:")
            .filter(|_| self.token_command.is_some());
        Self {
            agent: first.map(str::to_owned).or(self.agent.clone()),
            ..self.clone()
        }
    }

    /// Whether the SPIFFE ID `id` matches the requested agent. Any ID matches if no agent was
    /// specified.
    fn is_for(&self, id: &str) -> bool {
        (self.agent.as_deref()).is_none_or(|name| names(id, name))
    }
}

/// Reuses the instance saved by an earlier run, or enrols a new one.
pub(crate) async fn identity(
    options: &EnrolmentOptions,
    instance: &Instance,
    run: &mut LastRun,
    notes: Notes,
) -> Result<v1::WhoAmIResponse, Failure> {
    let home = &*instance.home;
    // The lock serializes concurrent runs in one directory, so the second reuses the first one's
    // key.
    let _lock = lock_enrolment(home).await?;
    let has_old_key = instance.has_saved_profile();
    if has_old_key {
        let client = instance.client()?;
        match run.begin_exclusive(&client).await {
            Err(failure) if failure.reason != reasons::UNKNOWN_KEY => return Err(failure),
            _ => {}
        }
        match who_am_i(&client).await {
            Ok(v1::WhoAmIResponse { person, .. })
                if (options.login()).is_some_and(|login| {
                    person.as_ref().is_some_and(|it| it.id != login.person())
                }) =>
            {
                return Err(Failure::usage(format_args!(
                    "`{}` contains an instance that acts for another person",
                    home.display()
                ))
                .next("use a different directory"));
            }
            Ok(who) if options.is_for(who.principal.trim_start_matches("agent:")) => {
                return Ok(who);
            }
            Ok(who) => {
                return Err(Failure::usage(format_args!(
                    "`{}` contains the identity of {}, not of `{}`",
                    home.display(),
                    who.principal,
                    options.agent()
                ))
                .next(
                    "use a different directory, or give the name of the agent that this \
                 directory belongs to",
                ));
            }
            // The saved instance is gone, possibly because its key was stolen, so enrol with a new
            // key.
            Err(Error::Refused(refusal)) if refusal.reason == reasons::UNKNOWN_KEY => {}
            Err(error) => return Err(error.into()),
        }
    }
    match &options.identity_provider {
        Some(file) => enrol_by_identity_provider(options, home, file, has_old_key).await?,
        None if options.token_command.is_some() => {
            return Err(Failure::usage("--token-command needs --platform")
                .next("give the access file from `chancery platform access`"));
        }
        None => enrol_by_secret(options, home, notes, has_old_key).await?,
    }
    if instance.run.is_some() && !options.shares_key {
        instance.hide()?;
    }
    let client = instance.client()?;
    run.begin_exclusive(&client).await?;
    Ok(who_am_i(&client).await?)
}

/// Renames the old key, profile and run file to `*.former`, so that a new key can be created.
fn set_key_aside(home: &Path) -> Result<(), Failure> {
    let key = home.join(IDENTITY_FILE);
    let others = [certificate_beside(&key), public_key_beside(&key)];
    // The profile is renamed first, so that the next run enrols again if this one is interrupted.
    let profiles =
        [CLIENT_FILE, EXCLUSIVE_PROFILE_FILE, last_run::FILE].map(|file| home.join(file));
    for file in profiles.iter().chain([&key]).chain(&others) {
        let mut previous = file.clone().into_os_string();
        previous.push(".former");
        match chancery_files::durable::rename(file, Path::new(&previous)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(Failure::of_file(file, error)
                    .next("set --dir to a directory that you can write to"));
            }
            _ => {}
        }
    }
    Ok(())
}

/// Enrols with an identity provider's token. With `has_old_key`, first moves aside the key of a
/// removed instance.
async fn enrol_by_identity_provider(
    options: &EnrolmentOptions,
    home: &Path,
    file: &Path,
    has_old_key: bool,
) -> Result<(), Failure> {
    let text = chancery_files::managed::read(file)?;
    let access = PlatformAccess::parse(&text).map_err(|error| {
        Failure::local(format_args!("`{}`: {}", file.display(), error.message()))
            .next("create the access file with `chancery platform access`")
    })?;
    let token = match &options.token_command {
        Some(script) => crate::token_command::token_from(script, options.is_isolated).await?,
        None => access.token().map_err(|error| {
            let name = access.token_file.display();
            Failure::local(format_args!(
                "cannot read the identity provider's token `{name}`: {error}"
            ))
            .next(
                "mount the identity provider's token at the path in the error, or set another path \
             with `chancery platform access --token-file`, or give --token-command",
            )
        })?,
    };
    if has_old_key {
        set_key_aside(home)?;
    }
    let client = enrolment::client_in(home, &access.endpoints, &access.root)?;
    let enrolled = client
        .enrol_by_platform(&token, &options.description)
        .await?;
    if options.is_for(&enrolled.agent) {
        return Ok(());
    }
    // The instance belongs to the wrong agent, so remove it before it can be reused.
    let _ = client
        .end_instance(enrolled.number, "another agent was expected")
        .await;
    Err(Failure::usage(format_args!(
        "the identity provider's token is for {}, not for `{}`",
        enrolled.agent,
        options.agent()
    ))
    .next("give the name of the agent that the token is for, or omit the agent name"))
}

async fn enrol_by_secret(
    options: &EnrolmentOptions,
    home: &Path,
    notes: Notes,
    has_old_key: bool,
) -> Result<(), Failure> {
    let agent = options.agent();
    let enrolment = match &options.secret {
        Some(file) => enrolment::read(file)?,
        None if options.cluster.try_profile()?.is_none() => {
            return Err(Failure::usage(format_args!(
                "`{agent}` has no active instance on this machine, and no registrar profile was \
                 found to enrol a new instance"
            ))
            .next(format_args!(
                "if you are a registrar, give your profile with --profile DIR or \
                 CHANCERY_PROFILE. Otherwise, ask a registrar to run `chancery agent secret \
                 {agent}`, and pass the resulting file with --secret"
            )));
        }
        None => {
            let client = options.cluster.client()?;
            let mut terms = v1::AddEnrolmentRequest::default();
            if options.starter().is_some() {
                terms.run.get_or_insert_default().is_isolated =
                    options.is_isolated && !options.is_saved;
            }
            let add = async |token: Option<IdToken>| {
                let id_token = token.map(|it| it.text.to_string());
                let terms = v1::AddEnrolmentRequest {
                    id_token,
                    ..terms.clone()
                };
                enrolment::add(&client, &options.cluster, agent, &options.reason, terms).await
            };
            let mut token = None;
            if let Some(login) = options.login() {
                token = Some(first_token(login, logged_in(&client).await?.grace_s).await?);
            }
            let added = match (add(token).await, options.login()) {
                // A provider may backdate its tokens, so a cached one can be too old. Retry once
                // with a fresh token.
                (Err(failure), Some(login)) if failure.reason == reasons::ID_TOKEN_TOO_OLD => {
                    add(Some(login.id_token(Duration::ZERO).await?)).await
                }
                (added, _) => added,
            };
            match added? {
                (_, Some(waits)) => {
                    return Err(waits.next(format_args!(
                        "this command cannot wait for two-person approval, so ask another \
                         operator to decline the pending change. Then run `chancery agent secret \
                         {agent} --out FILE`, and ask another operator to approve it. After the \
                         approval, run `chancery agent run {agent}` with --secret FILE and the same \
                         profile as now"
                    )));
                }
                (enrolment, None) => enrolment,
            }
        }
    };
    if !options.is_for(&enrolment.agent) {
        return Err(Failure::usage(format_args!(
            "the enrolment secret is for {}, not for `{agent}`",
            enrolment.agent
        ))
        .next(
            "name the agent that the enrolment secret was created for, or use a secret for the \
             agent that you named",
        ));
    }
    if has_old_key {
        set_key_aside(home)?;
    }
    enrolment::enrol_in(home, &enrolment, &options.description).await?;
    if !options.is_isolated && options.login().is_some() {
        notes.note(&format!(
            "`{agent}` runs under your user account, so it can read your login. If you do not fully \
             trust the program, use `agent run --isolate`"
        ));
    } else if !options.is_isolated
        && options.secret.is_none()
        && options.cluster.has_default_profile()
    {
        notes.note(&format!(
            "`{agent}` runs under your user account, so it can read your operator key in \
             your home directory. If you do not fully trust the program, use `agent run --isolate`, \
             or run it as another user with an enrolment secret: see `chancery agent secret --help`"
        ));
    }
    Ok(())
}

/// The instance's description: `given`, or a default such as `host: agent.py (process 4711)`.
pub fn describe(given: Option<&String>, program: Option<&std::ffi::OsString>) -> String {
    if let Some(given) = given {
        return given.clone();
    }
    let program = program.map(Path::new).and_then(Path::file_name);
    let program = program.unwrap_or_default().display().to_string();
    let program: String = program.chars().take(60).collect();
    format!(
        "{}: {program} (process {})",
        machine_name(),
        std::process::id()
    )
}

/// Whether `name` is the agent's SPIFFE ID, or its path in the trust domain.
fn names(id: &str, name: &str) -> bool {
    let path = id
        .strip_prefix("spiffe://")
        .and_then(|rest| rest.split_once('/'));
    id == name || path.is_some_and(|(_, path)| path == name.trim_start_matches('/'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_matches_its_path_or_its_full_spiffe_id() {
        let id = "spiffe://example.org/team/billing";
        assert!(names(id, id) && names(id, "team/billing") && names(id, "/team/billing"));
        assert!(!names(id, "billing") && !names(id, "spiffe://other.org/team/billing"));
        assert!(!names("operator:billing", "billing"));
    }
}
