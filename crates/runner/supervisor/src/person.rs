//! Keeps a run acting for its person, by presenting new ID tokens to the cluster.
//!
//! | The identity provider | The run |
//! |---|---|
//! | issues a token that the cluster accepts | continues |
//! | is unreachable | loses its access after the grace period, and regains it with the next token |
//! | refuses while the run has access | ends with the grace period, unless the person logs in again |
//! | refuses after a gap, such as sleep | waits one grace period for a login, because the session may only have been idle |
//! | issues a token that no rule allows | ends at once |

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, Kind, Notes, caller::who_am_i, time::DurationArg};
use chancery_client::{Client, reasons, v1};
use chancery_signin::login::person::{IdToken, Login, login_required};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, timeout},
};

/// Timers stand still while a machine sleeps, so the wall clock is checked this often.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The shortest time between two requests for an ID token.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The longest pause before another attempt to reach the provider or the cluster.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// A run asks for this many ID tokens in each grace period.
const TOKENS_PER_GRACE: u32 = 3;
/// The cluster's answers which mean that the person may no longer run the agent.
const FINAL_REASONS: [&str; 8] = [
    reasons::ACTOR_SUSPENDED,
    reasons::OTHER_PERSON,
    reasons::PERSON_NAME_TAKEN,
    reasons::PLATFORM_UNKNOWN,
    reasons::PLATFORM_NO_RULE,
    reasons::AGENT_NOT_FOR_PERSON,
    reasons::PERSON_SUSPENDED,
    reasons::TENANT_SUSPENDED,
];

/// The reason codes of the refusals that persist until the person logs in again.
const LOGIN_REASONS: [&str; 2] = [reasons::LOGIN_REQUIRED, reasons::LOGIN_TOO_OLD];

/// Whether a reason code says that a login's person, or their tenant, is suspended.
pub(crate) fn is_suspension(reason: &str) -> bool {
    [reasons::PERSON_SUSPENDED, reasons::TENANT_SUSPENDED].contains(&reason)
}

/// The person of a login key, as the cluster knows them.
pub async fn logged_in(client: &Client) -> Result<v1::Person, Failure> {
    match who_am_i(client).await.map_err(Failure::from) {
        Ok(who) => (who.person).ok_or_else(|| login_required("the profile has no person's login")),
        Err(it) if it.kind == Kind::Refused && !is_suspension(&it.reason) => Err(login_required(
            format_args!("your login is not valid: {}", it.message),
        )),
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

/// Returns how long a run keeps its access without a new ID token.
pub(crate) fn time_left(person: &v1::Person) -> Duration {
    Duration::from_secs(person.valid_for_s())
}

/// The cluster's latest information about the person for whom an instance acts.
#[derive(Clone)]
struct Access {
    person: v1::Person,
    /// When the person's access ends, by this machine's clock.
    deadline: SystemTime,
}

impl Access {
    fn of(person: v1::Person) -> Self {
        let now = SystemTime::now();
        let deadline = now.checked_add(time_left(&person)).unwrap_or(now);
        Self { person, deadline }
    }

    const fn grace(&self) -> Duration {
        Duration::from_secs(self.person.grace_s)
    }
}

/// The instance's client, and the current access of the person for whom the instance acts.
type Subject = (Client, Access);

/// Confirms an instance's person in the background, until it is dropped.
pub(crate) struct Confirmer {
    subject: watch::Sender<Subject>,
    ended: watch::Receiver<Option<Failure>>,
    task: JoinHandle<()>,
}

impl Confirmer {
    /// Sends the person's ID token to the cluster, and then starts the background task that keeps
    /// sending new ones. The first token is sent before returning, because an instance reused from
    /// an earlier run cannot mint until then.
    pub(crate) async fn start(
        login: Arc<Login>,
        client: &Client,
        person: &v1::Person,
        notes: Notes,
    ) -> Result<Self, Failure> {
        let token = first_token(&login, person.grace_s).await?;
        let access = present(client, &token).await?;
        let (subject, latest) = watch::channel((client.clone(), access.clone()));
        let (end, ended) = watch::channel(None);
        let confirmations = Confirmations {
            login,
            latest,
            access,
            obtained_at: token.obtained_at,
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
    pub(crate) fn follow(&self, client: &Client, who: &v1::WhoAmIResponse) {
        if let Some(person) = &who.person {
            self.subject
                .send_replace((client.clone(), Access::of(person.clone())));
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

async fn present(client: &Client, token: &IdToken) -> Result<Access, Failure> {
    let request = v1::ConfirmPersonRequest {
        id_token: token.text.to_string(),
        ..Default::default()
    };
    let person = client.send(request).await?.person;
    Ok(Access::of(
        person.ok_or_else(|| Failure::unexpected("person"))?,
    ))
}

/// Why confirmations fail at present.
#[derive(Clone, Copy, PartialEq)]
enum Problem {
    Outage,
    /// The person must log in again. If they do not, the run ends at this time.
    Ending(SystemTime),
}

struct Confirmations {
    login: Arc<Login>,
    latest: watch::Receiver<Subject>,
    access: Access,
    /// When the last ID token that the cluster accepted was obtained.
    obtained_at: SystemTime,
    problem: Option<Problem>,
    notes: Notes,
}

fn until(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::now()).unwrap_or_default()
}

impl Confirmations {
    async fn until_ended(mut self) -> Failure {
        let mut retry_at = Instant::now();
        loop {
            let has_news = timeout(CHECK_INTERVAL, self.latest.changed()).await.is_ok();
            let (client, news) = self.latest.borrow_and_update().clone();
            // The provider's rules have changed, and the cluster must match the person again.
            let is_unmatched = has_news && news.person.valid_until == 0;
            if has_news && !is_unmatched && news.grace() != self.access.grace() {
                self.access = news;
            }
            // Base the refresh interval on how long the ID token gives access. That is less than
            // the grace period if the identity provider backdates the token's issue time.
            let lasts = self.access.deadline.duration_since(self.obtained_at);
            let interval = lasts.unwrap_or_default().min(self.access.grace()) / TOKENS_PER_GRACE;
            let interval = interval.max(MIN_INTERVAL);
            let is_due = self.obtained_at.elapsed().map_or(true, |it| it >= interval);
            let is_over = matches!(self.problem, Some(Problem::Ending(at)) if until(at).is_zero());
            let is_wanted = is_due || is_unmatched || self.problem.is_some();
            if !is_over && (!is_wanted || Instant::now() < retry_at) {
                continue;
            }
            let Err(failure) = self.confirm(&client, interval).await else {
                continue;
            };
            if failure.reason != reasons::LOGIN_REQUIRED {
                retry_at = Instant::now() + (self.access.grace() / 10).min(MAX_PAUSE);
            }
            if let Some(cause) = self.report(failure, is_over) {
                return cause;
            }
        }
    }

    async fn confirm(&mut self, client: &Client, max_age: Duration) -> Result<(), Failure> {
        let token = self.login.id_token(max_age).await?;
        (self.access, self.obtained_at) = (present(client, &token).await?, token.obtained_at);
        if until(self.access.deadline).is_zero() {
            return Err(Failure::refused(
                "the identity provider's new ID token is already older than the setting `person-grace-s`",
            ));
        }
        if self.problem.take().is_some() {
            self.note("your login is confirmed again, and the run continues");
        }
        Ok(())
    }

    /// Reports a new problem. Returns the failure if it ends the run.
    fn report(&mut self, failure: Failure, is_over: bool) -> Option<Failure> {
        if FINAL_REASONS.contains(&&*failure.reason) {
            let (person, why) = (self.login.person(), &failure.message);
            return Some(Failure {
                message: format!("{person} may no longer run this agent: {why}"),
                ..failure.next("ask an admin whether you should still have access")
            });
        }
        let left = until(self.access.deadline);
        let problem = match self.problem {
            _ if !LOGIN_REASONS.contains(&&*failure.reason) => Problem::Outage,
            _ if is_over => return Some(failure),
            Some(known @ Problem::Ending(_)) => known,
            _ if left.is_zero() => Problem::Ending(SystemTime::now() + self.access.grace()),
            _ => Problem::Ending(self.access.deadline),
        };
        // The session reports a lost instance.
        if failure.reason != reasons::UNKNOWN_KEY && self.problem.replace(problem) != Some(problem)
        {
            let seconds = DurationArg(Duration::from_secs(left.as_secs()));
            let consequence = match (problem, left.is_zero()) {
                (Problem::Outage, true) => "Retrying. Until then the run has no access".to_owned(),
                (Problem::Outage, false) => {
                    format!("Retrying. The run keeps its access for {seconds}")
                }
                (Problem::Ending(_), true) => format!(
                    "The run has no access until you run `chancery login`, and ends in {} otherwise",
                    DurationArg(self.access.grace())
                ),
                (Problem::Ending(_), false) => {
                    format!("The run ends in {seconds}, unless you run `chancery login`")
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
