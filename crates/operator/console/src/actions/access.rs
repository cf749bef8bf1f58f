//! The console's actions to add a grant and to raise a budget. They share their implementation with
//! the command line.

use chancery_admin::{
    Failure, Kind, Reporter,
    actions::{
        allow::{Allow, IfNew},
        budget::SetBudget,
    },
    budget::{self, syntax::Measure},
    connection::delivery,
    person::spellings,
    write::WriteOptions,
};
use chancery_client::{
    Client, Error, reasons,
    v1::{self, budget_key::Subject},
};
use parking_lot::Mutex;

use super::{PENDING, Progress};
use crate::{
    problem::Problem,
    text::{sentence, short},
};

/// Reads a budget's name, as `syntax::describe` writes it.
pub(super) fn key_of(name: &str) -> Option<v1::BudgetKey> {
    let [subject, connection, measure]: [&str; 3] =
        Vec::from_iter(name.split(' ')).try_into().ok()?;
    let subject = match subject.split_once(':') {
        Some(("agent", id)) => Subject::Agent(id.to_owned()),
        Some(("owner", name)) => Subject::Owner(name.to_owned()),
        None if subject == chancery_admin::budget::syntax::EACH_PERSON => Subject::EachPerson(true),
        _ => return None,
    };
    Some(measure.parse::<Measure>().ok()?.key(subject, connection))
}

pub(crate) async fn budget_of(client: &Client, key: &v1::BudgetKey) -> Result<v1::Budget, Problem> {
    let found = budget::find(client, key).await?;
    found.ok_or_else(|| Problem::new("This budget no longer exists.", ""))
}

/// Collects what an action reports, for the page that shows its outcome.
#[derive(Default)]
struct Warnings(Mutex<String>);

impl Reporter for Warnings {
    fn note(&self, text: &str) {
        self.note_always(text);
    }

    fn note_always(&self, text: &str) {
        self.0.lock().extend([" ", &sentence([text.to_owned()])]);
    }
}

impl Warnings {
    /// Converts an action's outcome to its `Progress`, and appends the collected warnings. They are
    /// also shown if the change waits for two-person approval.
    fn follow(self, outcome: Result<String, Failure>) -> Result<Progress, Problem> {
        let warnings = self.0.into_inner();
        Ok(match outcome {
            Ok(done) if warnings.is_empty() => Progress::Done(done),
            Ok(done) => Progress::Warning(format!("{}.{warnings}", done.trim_end_matches('.'))),
            Err(it) if it.reason == reasons::SECOND_PERSON_NEEDED => {
                Progress::Warning(format!("{PENDING}{warnings}"))
            }
            Err(it) if it.kind == Kind::NeedsAttention => {
                Progress::Warning(sentence([it.message]) + &warnings)
            }
            Err(failure) => return Err(failure.into()),
        })
    }
}

/// Raises a budget's limit. Does not change how much of the budget each model call reserves. Fails
/// unless `limit` is higher than the current limit.
pub(super) async fn raise(
    client: &Client,
    key: &v1::BudgetKey,
    limit: &str,
    reason: &str,
) -> Result<Progress, Problem> {
    let (measure, budget) = (Measure::of(key), budget_of(client, key).await?);
    let limit = measure.limit(limit).map_err(|why| Problem::new(why, ""))?;
    if limit <= budget.limit {
        let held = measure.unit().quantity(budget.limit);
        let what = format!("Nothing was done: the limit is already {held}.");
        return Err(Problem::new(what, "“chancery budget set” can lower it."));
    }
    let identity_providers = match client.send(v1::ListPlatformsRequest::default()).await {
        // Some roles may not list identity providers, so treat a refusal as an empty list.
        Err(Error::Refused(_)) => v1::ListPlatformsResponse::default(),
        listed => listed?,
    };
    let is_person = matches!(&key.subject, Some(Subject::Agent(id)) if spellings(&identity_providers, id).contains(id));
    let set = SetBudget {
        key: key.clone(),
        limit: Some(limit),
        rule: None,
        is_person,
    };
    let (write, warnings) = (WriteOptions::step(reason), Warnings::default());
    let done = set.run(client, &write, |_| Ok(()), &warnings).await;
    let done = done.and_then(|it| delivery::report(&it.gateways, &warnings));
    let (limit, period) = (measure.unit().quantity(limit), measure.period());
    warnings.follow(done.map(|()| format!("The limit is now {limit} per {period}.")))
}

pub(super) async fn allow(
    client: &Client,
    agent: &str,
    grant: &str,
    reason: &str,
) -> Result<Progress, Problem> {
    let allow = Allow {
        agent,
        grants: &[grant.parse().map_err(|why: String| Problem::new(why, ""))?],
        if_new: IfNew::Refuse,
        reason,
    };
    let warnings = Warnings::default();
    let done = allow.run(client, &warnings).await;
    warnings.follow(done.map(|_| format!("{} now has the grant {grant}", short(agent))))
}
