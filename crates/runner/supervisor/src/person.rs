//! Keeps a run acting for its person, by presenting new ID tokens to the cluster.
//!
//! | The identity provider | The run |
//! |---|---|
//! | issues a token that the cluster accepts | continues |
//! | is unreachable | loses its access after the grace period, and regains it with the next token |
//! | refuses while the run has access | ends with the grace period, unless the person logs in again |
//! | refuses after a gap, such as sleep | waits for a login, because the session may only have been idle |
//! | issues a token that no rule allows | ends at once |

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use chancery_admin::{Failure, Kind, Notes, caller::who_am_i, time::DurationArg};
use chancery_client::{Client, api, reasons};
use chancery_signin::login::person::{IdToken, Login, login_required};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout},
};

/// Timers stand still while a machine sleeps, so the wall clock is checked this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The longest pause before another attempt to reach the provider or the cluster.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A run asks for this many ID tokens in each grace period.
const TOKENS_PER_GRACE: u32 = 3;
/// The cluster's answers which mean that the person may no longer run the agent.
const FINAL_REASONS: [&str; 4] = [
    "PLATFORM_UNKNOWN",
    "PLATFORM_NO_RULE",
    "AGENT_NOT_FOR_PERSON",
    reasons::PERSON_SUSPENDED,
];

/// The person of a login key, as the cluster knows them.
pub async fn logged_in(client: &Client) -> Result<api::Person, Failure> {
    match who_am_i(client).await.map_err(Failure::from) {
        Ok(who) => (who.person).ok_or_else(|| login_required("the profile has no person's login")),
        Err(it) if it.kind == Kind::Refused && it.reason != reasons::PERSON_SUSPENDED => Err(
            login_required(format_args!("your login is not valid: {}", it.message)),
        ),
        Err(failure) => Err(failure),
    }
}

/// An ID token to start a run with. If the provider cannot issue a new one, any valid one will do.
pub(crate) async fn first_token(login: &Login, grace_s: u64) -> Result<IdToken, Failure> {
    let grace = Duration::from_secs(grace_s);
    match login.id_token(grace / TOKENS_PER_GRACE).await {
        Err(failure) if failure.kind != Kind::Refused => {
            login.id_token(grace).await.or(Err(failure))
        }
        token => token,
    }
}

/// The instance, and what the cluster last said about its person.
type Subject = (Client, api::Person);

/// Confirms an instance's person in the background, until it is dropped.
pub(crate) struct Confirmer {
    subject: watch::Sender<Subject>,
    ended: watch::Receiver<Option<Failure>>,
    task: JoinHandle<()>,
}

impl Confirmer {
    /// `is_saved`: the instance is from an earlier run, so it needs a confirmation before it can mint.
    pub(crate) async fn start(
        login: Arc<Login>,
        subject: Subject,
        is_saved: bool,
        notes: Notes,
    ) -> Result<Self, Failure> {
        let (client, person) = &subject;
        let confirmed_at = if is_saved {
            let token = first_token(&login, person.grace_s).await?;
            present(client, &token).await?;
            token.obtained_at
        } else {
            let issued_at = Duration::from_secs(person.valid_until.saturating_sub(person.grace_s));
            UNIX_EPOCH.checked_add(issued_at).unwrap_or(UNIX_EPOCH)
        };
        let (subject, latest) = watch::channel(subject);
        let (end, ended) = watch::channel(None);
        let confirmations = Confirmations {
            login,
            latest,
            confirmed_at,
            problem: None,
            notes,
        };
        let task = tokio::spawn(async move {
            end.send_replace(Some(confirmations.until_ended().await));
        });
        Ok(Self {
            subject,
            ended,
            task,
        })
    }

    /// Passes on the instance's latest key and state.
    pub(crate) fn follow(&self, client: &Client, who: &api::WhoAmIResponse) {
        if let Some(person) = &who.person {
            self.subject.send_replace((client.clone(), person.clone()));
        }
    }

    /// Why the run must end, once it must.
    pub(crate) fn ended(&self) -> Option<Failure> {
        self.ended.borrow().clone()
    }
}

impl Drop for Confirmer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn present(client: &Client, token: &IdToken) -> Result<(), Failure> {
    let request = api::ConfirmPersonRequest {
        id_token: token.text.to_string(),
        ..Default::default()
    };
    client.send(request).await?;
    Ok(())
}

/// Why confirmations fail at present.
#[derive(Clone, Copy, PartialEq)]
enum Problem {
    Outage,
    /// The session ended while the run had access.
    Ending,
    /// The session was found to have ended when the run's access had already lapsed.
    Paused,
}

struct Confirmations {
    login: Arc<Login>,
    latest: watch::Receiver<Subject>,
    /// When the last ID token that the cluster accepted was obtained.
    confirmed_at: SystemTime,
    problem: Option<Problem>,
    notes: Notes,
}

impl Confirmations {
    async fn until_ended(mut self) -> Failure {
        let mut retry_at = Instant::now();
        loop {
            let has_news = timeout(CHECK_INTERVAL, self.latest.changed()).await.is_ok();
            let (client, person) = self.latest.borrow_and_update().clone();
            let grace = Duration::from_secs(person.grace_s);
            let interval = grace / TOKENS_PER_GRACE;
            // The provider's rules have changed, and the cluster must match the person again.
            let is_unmatched = has_news && person.valid_until == 0;
            let is_due = self
                .confirmed_at
                .elapsed()
                .map_or(true, |it| it >= interval);
            if !(is_due || is_unmatched || self.problem.is_some()) || Instant::now() < retry_at {
                continue;
            }
            let Err(failure) = self.confirm(&client, interval).await else {
                continue;
            };
            if failure.reason != reasons::LOGIN_REQUIRED {
                retry_at = Instant::now() + (grace / 10).min(MAX_PAUSE);
            }
            if let Some(cause) = self.judge(failure, grace) {
                return cause;
            }
        }
    }

    async fn confirm(&mut self, client: &Client, max_age: Duration) -> Result<(), Failure> {
        let token = self.login.id_token(max_age).await?;
        present(client, &token).await?;
        self.confirmed_at = token.obtained_at;
        if self.problem.take().is_some() {
            self.note("your login is confirmed again, and the run continues");
        }
        Ok(())
    }

    /// Reports a new problem. Returns the failure if it ends the run.
    fn judge(&mut self, failure: Failure, grace: Duration) -> Option<Failure> {
        if FINAL_REASONS.contains(&&*failure.reason) {
            let (person, why) = (self.login.person(), &failure.message);
            return Some(Failure {
                message: format!("{person} may no longer run this agent: {why}"),
                ..failure.next("ask an admin whether you should still have access")
            });
        }
        let left = grace.saturating_sub(self.confirmed_at.elapsed().unwrap_or_default());
        let problem = match self.problem {
            _ if failure.reason != reasons::LOGIN_REQUIRED => Problem::Outage,
            Some(Problem::Ending) if left.is_zero() => return Some(failure),
            Some(known @ (Problem::Ending | Problem::Paused)) => known,
            _ if left.is_zero() => Problem::Paused,
            _ => Problem::Ending,
        };
        // The session reports a lost instance.
        if failure.reason != crate::identity::UNKNOWN_KEY
            && self.problem.replace(problem) != Some(problem)
        {
            let seconds = DurationArg(Duration::from_secs(left.as_secs()));
            let consequence = match problem {
                Problem::Outage if left.is_zero() => {
                    "Retrying. Until then the run has no access".to_owned()
                }
                Problem::Outage => format!("Retrying. The run keeps its access for {seconds}"),
                Problem::Ending => {
                    format!("The run ends in {seconds}, unless you run `chancery login`")
                }
                Problem::Paused => {
                    "The run has no access until you run `chancery login`".to_owned()
                }
            };
            self.note(&format!("{failure}. {consequence}"));
        }
        None
    }

    fn note(&self, text: &str) {
        self.notes
            .note_always(&format!("chancery agent run: {text}"));
    }
}
