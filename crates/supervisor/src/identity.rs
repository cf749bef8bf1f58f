//! Enrols the program that `agent run` starts as an instance of its agent.

use std::{
    io::ErrorKind,
    path::{Path, PathBuf},
};

use chancery_admin::{
    ClusterAccess, Failure, Kind, Notes,
    caller::who_am_i,
    profile::{IDENTITY_FILE, certificate_beside, public_key_beside},
    write::SECOND_PERSON_NEEDED,
};
use chancery_client::{CLIENT_FILE, Error, PlatformAccess, v1};

use crate::{
    enrolment::{self, machine_name},
    instance_dir::{Instance, OWN_FILE, turn},
    last_run::{self, LastRun},
};

/// The refusal of a key that belongs to nobody: the instance has ended.
pub(crate) const UNKNOWN_KEY: &str = "UNKNOWN_KEY";

/// Whose instance a program is to be, and how it becomes one.
#[derive(Clone)]
pub struct EnrolmentOptions {
    /// The name as it was given.
    pub agent: Option<String>,
    /// The file of an enrolment secret.
    pub secret: Option<PathBuf>,
    /// The file with the access by a platform's tokens.
    pub platform: Option<PathBuf>,
    /// Where it runs, for operators.
    pub description: String,
    /// Whether programs that this one starts call with the key, too.
    pub shares_key: bool,
    pub reason: String,
    pub cluster: ClusterAccess,
}

impl EnrolmentOptions {
    /// The agent as it was named, for messages.
    fn agent(&self) -> &str {
        self.agent.as_deref().unwrap_or("the agent")
    }

    /// Whether an enrolment that failed like this can succeed only with a new secret. An identity
    /// provider replaces its token, and a registrar's profile creates secrets, so those are retried.
    pub(crate) fn needs_new_secret(&self, failure: &Failure) -> bool {
        match (&self.platform, &self.secret) {
            (Some(_), _) => false,
            (None, _) if failure.kind == Kind::Usage => true,
            (None, Some(file)) => failure.reason == "ENROLMENT_UNKNOWN" || !file.is_file(),
            (None, None) => failure.reason == SECOND_PERSON_NEEDED,
        }
    }

    /// Whether the agent with this SPIFFE ID is the one that was named.
    fn is_for(&self, id: &str) -> bool {
        (self.agent.as_deref()).is_none_or(|name| names(id, name))
    }
}

/// Goes on as the instance of an earlier run, or enrols.
pub(crate) async fn identity(
    of: &EnrolmentOptions,
    instance: &Instance,
    run: &mut LastRun,
    notes: Notes,
) -> Result<v1::WhoAmIResponse, Failure> {
    let home = &*instance.home;
    // Two runs in one directory enrol one after the other, and the second finds the key enrolled.
    let _turn = turn(home).await?;
    let is_former = instance.is_kept();
    if is_former {
        let client = instance.client()?;
        match run.begin_exclusive(&client).await {
            Err(failure) if failure.reason != UNKNOWN_KEY => return Err(failure),
            _ => {}
        }
        match who_am_i(&client).await {
            Ok(who) if of.is_for(who.principal.trim_start_matches("agent:")) => return Ok(who),
            Ok(who) => {
                return Err(Failure::usage(format_args!(
                    "`{}` contains the identity of {}, not of `{}`",
                    home.display(),
                    who.principal,
                    of.agent()
                ))
                .next(
                    "use a different directory, or give the name of the agent that this \
                 directory belongs to",
                ));
            }
            // Its instance has ended, perhaps because somebody has a copy of the key.
            Err(Error::Refused(refusal)) if refusal.reason == UNKNOWN_KEY => {}
            Err(error) => return Err(error.into()),
        }
    }
    match &of.platform {
        Some(file) => enrol_by_platform(of, home, file, is_former).await?,
        None => enrol_by_secret(of, home, notes, is_former).await?,
    }
    if instance.run.is_some() && !of.shares_key {
        instance.hide()?;
    }
    let client = instance.client()?;
    run.begin_exclusive(&client).await?;
    Ok(who_am_i(&client).await?)
}

/// Leaves room for another key, and for what was noted about this one. The former files stay, with
/// another name.
fn set_key_aside(home: &Path) -> Result<(), Failure> {
    let key = home.join(IDENTITY_FILE);
    let others = [certificate_beside(&key), public_key_beside(&key)];
    // Without the first file there is no profile, so a run that is interrupted here begins anew.
    let profiles = [CLIENT_FILE, OWN_FILE, last_run::FILE].map(|file| home.join(file));
    for file in profiles.iter().chain([&key]).chain(&others) {
        let mut former = file.clone().into_os_string();
        former.push(".former");
        match chancery_files::durable::rename(file, Path::new(&former)) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                return Err(
                    Failure::local(format_args!("`{}`: {error}", file.display()))
                        .next("set --dir to a directory that you can write to"),
                );
            }
            _ => {}
        }
    }
    Ok(())
}

/// `is_former`: the key in `home` is that of an instance that has ended.
async fn enrol_by_platform(
    of: &EnrolmentOptions,
    home: &Path,
    file: &Path,
    is_former: bool,
) -> Result<(), Failure> {
    let text = chancery_admission::read(file)?;
    let access = PlatformAccess::parse(&text).map_err(|error| {
        Failure::local(format_args!("`{}`: {}", file.display(), error.message()))
            .next("create the access file with `chancery platform access`")
    })?;
    let token = access.token().map_err(|error| {
        let name = access.token_file.display();
        Failure::local(format_args!(
            "cannot read the identity provider's token `{name}`: {error}"
        ))
        .next(
            "mount the identity provider's token at the path in the error, or set another path \
             with `chancery platform access --token-file`",
        )
    })?;
    if is_former {
        set_key_aside(home)?;
    }
    let client = enrolment::client_in(home, &access.endpoints, &access.root)?;
    let enrolled = client.enrol_by_platform(&token, &of.description).await?;
    if of.is_for(&enrolled.agent) {
        return Ok(());
    }
    // Nobody is to go on with it.
    let _ = client
        .end_instance(enrolled.number, "another agent was expected")
        .await;
    Err(Failure::usage(format_args!(
        "the identity provider's token is for {}, not for `{}`",
        enrolled.agent,
        of.agent()
    ))
    .next("give the name of the agent that the token is for, or omit the agent name"))
}

async fn enrol_by_secret(
    of: &EnrolmentOptions,
    home: &Path,
    notes: Notes,
    is_former: bool,
) -> Result<(), Failure> {
    let agent = of.agent();
    let enrolment = match &of.secret {
        Some(file) => enrolment::read(file)?,
        None if of.cluster.try_profile()?.is_none() => {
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
            let client = of.cluster.client()?;
            match enrolment::add(&client, &of.cluster, agent, &of.reason, None, None).await? {
                (_, Some(waits)) => {
                    return Err(waits.next(format_args!(
                        "this command cannot wait for two-person approval, so ask another \
                         operator to decline the pending change. Then run `chancery agent secret \
                         {agent} --out FILE`, and ask another operator to approve it. After the \
                         approval, run this command again with --secret FILE"
                    )));
                }
                (enrolment, None) => enrolment,
            }
        }
    };
    if !of.is_for(&enrolment.agent) {
        return Err(Failure::usage(format_args!(
            "the enrolment secret is for {}, not for `{agent}`",
            enrolment.agent
        ))
        .next(
            "name the agent that the enrolment secret was created for, or use a secret for the \
             agent that you named",
        ));
    }
    if is_former {
        set_key_aside(home)?;
    }
    enrolment::enrol_in(home, &enrolment, &of.description).await?;
    if of.secret.is_none() && of.cluster.has_default_profile() {
        notes.note(&format!(
            "`{agent}` runs under your user account, so it can read your operator key in \
             ~/chancery/profile. If you do not fully trust the program, run it as another \
             user with an enrolment secret: see `chancery agent secret --help`"
        ));
    }
    Ok(())
}

/// `host: agent.py (process 4711)`.
pub fn describe(given: Option<&String>, program: Option<&std::ffi::OsString>) -> String {
    if let Some(given) = given {
        return given.clone();
    }
    let program = program.map(Path::new).and_then(Path::file_name);
    let program = program.unwrap_or_default().to_string_lossy();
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
    fn an_agent_is_named_by_its_path_or_whole() {
        let id = "spiffe://example.org/team/billing";
        assert!(names(id, id) && names(id, "team/billing") && names(id, "/team/billing"));
        assert!(!names(id, "billing") && !names(id, "spiffe://other.org/team/billing"));
        assert!(!names("operator:billing", "billing"));
    }
}
