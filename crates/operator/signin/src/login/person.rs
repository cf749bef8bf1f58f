//! A person's session at their identity provider, which all of their runs on this machine share.
//!
//! Many providers replace the refresh token at each use, and end the session if an old one comes back.
//! So one process at a time refreshes, and the others use the ID token that it has saved.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use chancery_admin::{ClusterAccess, Failure, Kind};
use chancery_client::{Client, reasons::ReasonCode, v1};
use chancery_files::read_secret;
use chancery_oauth::providers::{Provider, RevocationScope};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};
use zeroize::Zeroizing;

use super::{
    profile::{KEY_FILE, remove, write_private},
    provider::claims,
    token_endpoint::{RefreshError, TokenEndpoint},
};

const FILE: &str = "person.json";
const LOCK_FILE: &str = "person.lock";
/// How long a run waits for another one's refresh, which has a timeout of 10 s.
const REFRESH_WAIT: Duration = Duration::from_secs(12);
/// How long `login` and `logout` wait for a refresh. Its run may be suspended.
const REPLACE_WAIT: Duration = Duration::from_secs(2);
/// How long to wait before retrying a refresh token that the provider has refused, but that may
/// still be valid.
const REFUSAL_STANDS: Duration = Duration::from_secs(10);
/// The maximum age of the ID token that is presented to the cluster before an approval. An older
/// token is refreshed first.
const APPROVAL_TOKEN_AGE: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// An ID token of a person.
pub struct IdToken {
    pub text: Zeroizing<String>,
    /// When it was requested, by this machine's clock.
    pub obtained_at: SystemTime,
}

/// Who starts an interactive run. The run ends when they lose their access.
#[derive(Clone)]
pub enum Starter {
    Operator,
    /// The run acts for this person.
    Person(Arc<Login>),
}

/// The content of `person.json`.
#[derive(Serialize, Deserialize)]
pub struct Session {
    /// The person's SPIFFE ID.
    pub person: String,
    pub endpoint: TokenEndpoint,
    pub id_token: String,
    pub obtained_at: SystemTime,
    /// `None` if the provider issues no further ID tokens.
    pub refresh_token: Option<String>,
    /// The provider's error, if it has refused the last refresh.
    pub refusal: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused_at: Option<SystemTime>,
}

impl Session {
    fn read(directory: &Path) -> Result<Option<Self>, Failure> {
        let file = directory.join(FILE);
        if !file.exists() {
            return Ok(None);
        }
        // The parser's message could quote a token.
        serde_json::from_str(&read_secret(&file)?)
            .map_err(|_| login_required(format_args!("`{}` is damaged", file.display())))
    }

    fn write(&self, directory: &Path) -> Result<(), Failure> {
        write_private(&directory.join(FILE), self)
    }

    /// Replaces or removes the profile's session, and returns the previous one.
    pub async fn replace(directory: &Path, next: Option<&Self>) -> Result<Option<Self>, Failure> {
        if next.is_none() && !directory.join(FILE).exists() {
            return Ok(None);
        }
        let lock = lock(directory, REPLACE_WAIT).await?;
        if lock.is_none() {
            // The holder discards its result, and must not block the new session.
            remove(&directory.join(LOCK_FILE))?;
        }
        let previous = Self::read(directory).ok().flatten();
        match next {
            Some(next) => next.write(directory)?,
            None => remove(&directory.join(FILE))?,
        }
        Ok(previous)
    }

    /// Uses the refresh token, and records the answer. Fails if there was no definite one.
    pub async fn refresh(&mut self) -> Result<(), Failure> {
        let Some(token) = &self.refresh_token else {
            return Ok(());
        };
        let began = SystemTime::now();
        match self.endpoint.refresh(token).await {
            Ok(reply) => {
                let text = |name| reply.text(name).map(str::to_owned);
                self.refresh_token = text("refresh_token").or(self.refresh_token.take());
                self.refusal = None;
                match text("id_token") {
                    Some(token) => (self.id_token, self.obtained_at) = (token, began),
                    None => drop(self.revoke().await),
                }
            }
            Err(RefreshError::Invalid(why)) => {
                (self.refresh_token, self.refusal) = (None, Some(why))
            }
            Err(RefreshError::Refused(why)) => {
                (self.refused_at, self.refusal) = (Some(SystemTime::now()), Some(why))
            }
            Err(RefreshError::Unavailable(why)) => {
                return Err(unavailable(format_args!(
                    "the identity provider is unavailable: {why}"
                )));
            }
        }
        Ok(())
    }

    /// Discards the refresh token, and revokes it at the provider.
    pub async fn revoke(&mut self) -> Result<(), String> {
        match self.refresh_token.take() {
            Some(token) => self.endpoint.revoke(&token).await,
            None => Ok(()),
        }
    }

    /// Returns what this session's provider invalidates when a refresh token is revoked (that
    /// token, its session or the whole grant), according to the built-in table of providers.
    pub fn revocation_ends(&self) -> RevocationScope {
        let claims = claims(&self.id_token).unwrap_or_default();
        let issuer = claims.get("iss").and_then(|it| it.as_str());
        Provider::for_login(issuer.unwrap_or_default())
            .unwrap_or_default()
            .revocation_ends
    }

    /// Whether revoking this session's refresh token is expected to end the session `other` too.
    /// `scope` says how much the provider invalidates when a token is revoked.
    pub fn is_revoked_with(&self, other: &Self, scope: RevocationScope) -> bool {
        let [own, others] = [self, other].map(|it| claims(&it.id_token).unwrap_or_default());
        let shares = |names: &[&str]| names.iter().all(|it| own.get(it) == others.get(it));
        self.refresh_token == other.refresh_token
            || match scope {
                RevocationScope::Token => false,
                RevocationScope::Session => shares(&["iss", "aud", "sub", "sid"]),
                RevocationScope::Grant => shares(&["iss", "aud", "sub"]),
            }
    }

    /// How long the ID token is presented for: most of its lifetime, which may be shorter than the
    /// grace period.
    fn usable_for(&self) -> Option<Duration> {
        let claims = claims(&self.id_token).ok()?;
        let [issued, expires] = ["iat", "exp"].map(|name| claims.get(name)?.as_u64());
        Some(Duration::from_secs(expires?.checked_sub(issued?)?) / 5 * 4)
    }

    /// The answer to a request for an ID token, or `None` if that needs a refresh.
    fn answer(&self, max_age: Duration) -> Option<Result<IdToken, Failure>> {
        if let Some(why) = &self.refusal {
            let age = self.refused_at.and_then(|it| it.elapsed().ok());
            let stands = self.refresh_token.is_none() || age.is_some_and(|it| it < REFUSAL_STANDS);
            return stands.then(|| {
                Err(login_required(format_args!(
                    "the identity provider has ended your session, or disabled your account ({why})"
                )))
            });
        }
        let max_age = max_age.min(self.usable_for().unwrap_or(max_age));
        if self.obtained_at.elapsed().is_ok_and(|age| age < max_age) {
            return Some(Ok(IdToken {
                text: self.id_token.clone().into(),
                obtained_at: self.obtained_at,
            }));
        }
        self.refresh_token.is_none().then(|| {
            Err(Failure {
                kind: Kind::Local,
                ..login_required("the identity provider does not renew your ID token")
            })
        })
    }
}

fn unavailable(message: impl std::fmt::Display) -> Failure {
    Failure::new(Kind::Outage, message).next("try again")
}

/// `None` if another process holds the lock for longer than `wait`.
async fn lock(directory: &Path, wait: Duration) -> Result<Option<File>, Failure> {
    let (path, deadline) = (directory.join(LOCK_FILE), Instant::now() + wait);
    while Instant::now() < deadline {
        let file = File::create(&path).map_err(|error| Failure::of_file(&path, error))?;
        if file.try_lock().is_ok() {
            return Ok(Some(file));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// The session in one profile, for as long as it is the same person's.
#[derive(Clone)]
pub struct Login {
    directory: PathBuf,
    person: String,
    refreshing: Arc<Mutex<()>>,
}

impl Login {
    pub(super) fn new(directory: PathBuf, person: String) -> Self {
        Self {
            directory,
            person,
            refreshing: Arc::default(),
        }
    }

    fn session(&self) -> Result<Session, Failure> {
        let session = Session::read(&self.directory)?.filter(|it| it.person == self.person);
        session.ok_or_else(|| login_required(format_args!("{} has logged out", self.person)))
    }

    async fn refreshed(self, max_age: Duration) -> Result<IdToken, Failure> {
        let lock = lock(&self.directory, REFRESH_WAIT).await?;
        let _lock = lock.ok_or_else(|| {
            unavailable("another of your runs is renewing your login, and may be suspended")
        })?;
        let _refreshing = self.refreshing.lock().await;
        let mut session = self.session()?;
        if let Some(answer) = session.answer(max_age) {
            return answer;
        }
        let previous = session.obtained_at;
        let outcome = session.refresh().await;
        // An answer about a session that a login has replaced must not overwrite the new one.
        match self.session()? {
            saved if saved.obtained_at != previous => session = saved,
            _ => outcome.and_then(|()| session.write(&self.directory))?,
        }
        let is_new = session.obtained_at != previous;
        let answer = session.answer(if is_new { Duration::MAX } else { max_age });
        answer.unwrap_or_else(|| {
            Err(unavailable(
                "the new ID token has no time left, or the clock was changed",
            ))
        })
    }

    /// The person's SPIFFE ID.
    pub fn person(&self) -> &str {
        &self.person
    }

    /// Returns an ID token that is younger than `max_age`. The reason `LOGIN_REQUIRED` means that only
    /// a new login helps. Its kind is `Refused` if the session has ended.
    pub async fn id_token(&self, max_age: Duration) -> Result<IdToken, Failure> {
        match self.session()?.answer(max_age) {
            Some(answer) => answer,
            // The task saves the new refresh token even if the caller gives up.
            None => {
                (tokio::spawn(self.clone().refreshed(max_age)).await).map_err(Failure::local)?
            }
        }
    }

    /// Waits until a refresh in progress is saved. Exiting earlier would lose a rotated refresh token.
    pub async fn settle(&self) {
        drop(self.refreshing.lock().await);
    }
}

/// Who starts a run with this profile: the person who is logged in, or else an operator.
pub fn starter(cluster: &ClusterAccess) -> Result<Starter, Failure> {
    let key = cluster
        .try_profile()
        .ok()
        .flatten()
        .and_then(|it| it.identity);
    let directory = (cluster.profile()).filter(|it| key == Some(it.join(KEY_FILE)));
    let Some(directory) = directory else {
        return Ok(Starter::Operator);
    };
    Ok(
        Session::read(&directory)?.map_or(Starter::Operator, |session| {
            Starter::Person(Arc::new(Login::new(directory, session.person)))
        }),
    )
}

/// Whether a person is logged in with this profile.
pub fn is_person(cluster: &ClusterAccess) -> bool {
    matches!(starter(cluster), Ok(Starter::Person(_)))
}

/// Sends an ID token to the cluster, to prove that the person logged in with `client` is still
/// active at their identity provider. Returns that person.
pub(super) async fn present_login(
    client: &Client,
    token: &str,
) -> Result<Option<v1::Person>, Failure> {
    let request = v1::ConfirmPersonRequest {
        id_token: token.to_owned(),
        ..Default::default()
    };
    Ok(client.send(request).await?.person)
}

/// Call this before approving a held call. If a person is logged in with this profile, sends the
/// cluster a fresh ID token to prove that they are still active. If the identity provider is
/// unreachable, does nothing, and the cluster relies on the last ID token that it received.
pub async fn confirm_approver(cluster: &ClusterAccess, client: &Client) -> Result<(), Failure> {
    let Starter::Person(login) = starter(cluster)? else {
        return Ok(());
    };
    match login.id_token(APPROVAL_TOKEN_AGE).await {
        Ok(token) => present_login(client, &token.text).await.map(drop),
        Err(failure) if failure.kind == Kind::Refused => Err(failure),
        Err(_) => Ok(()),
    }
}

/// A failure that a new login resolves.
pub fn login_required(message: impl std::fmt::Display) -> Failure {
    Failure::refused(message)
        .with_reason(ReasonCode::LOGIN_REQUIRED)
        .next("run `chancery login`")
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};

    use super::*;

    #[test]
    fn a_saved_id_token_is_not_used_near_its_expiry_however_long_the_grace_period() {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"iat": 1000, "exp": 1300}"#);
        for (age, is_used) in [(200, true), (290, false)] {
            let endpoint =
                r#"{"url": "", "roots": "", "client_id": "", "has_secret_in_body": false}"#;
            let session = Session {
                person: String::new(),
                endpoint: serde_json::from_str(endpoint).unwrap(),
                id_token: format!("header.{claims}.signature"),
                obtained_at: SystemTime::now() - Duration::from_secs(age),
                refresh_token: Some(String::new()),
                refusal: None,
                refused_at: None,
            };
            assert_eq!(
                session.answer(Duration::from_secs(3_600)).is_some(),
                is_used
            );
        }
    }
}
