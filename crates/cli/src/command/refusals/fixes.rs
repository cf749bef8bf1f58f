//! Finds a run's refusals that still apply, and the fix for each.
//!
//! A fix's command is built from Chancery's own records, and never from a message, which an agent or
//! an API can influence.

use std::{path::Path, time::Duration};

use chancery_admin::{
    ClusterAccess, Failure, Notes,
    agent::get_agent,
    budget::{is_exhausted, list_budgets, syntax::Measure},
    connection::Registry,
    evidence::is_active,
    grant::{Grant, audience},
    held_call,
    local_runs::{Intervention, LocalRun},
    shell::shell_word,
    time::now,
};
use chancery_budget::{ALL_CONNECTIONS, DOLLAR, Unit};
use chancery_client::{
    Client, reasons,
    v1::{self, budget_key::Subject},
};
use chancery_connection::{AUDIENCE_PREFIX, account::now_ms, digest, rule_from_message};
use chancery_console::{Remedy, remedy};
use chancery_credential::RuleKind;
use chancery_supervisor::{RunChange, isolated_runs, rejected_key};
use serde::Serialize;
use tokio::time::{sleep, timeout};

/// Gateways report once a second.
const REPORT_DELAY_MS: u64 = 1_500;
/// How long to wait for a run's status. A run that was suspended with Ctrl-Z never answers.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// Only this many pages of the newest calls are read.
const MAX_PAGES: usize = 5;

#[derive(Serialize)]
pub(super) struct Refusal {
    pub(super) number: usize,
    #[serde(flatten)]
    pub(super) cause: Cause,
    pub(super) what: String,
    /// The fix to show to the user: a command line, or advice if there is no command to apply.
    pub(super) fix: String,
    /// The arguments of the `chancery` command that applies the fix when the user selects it with
    /// `--allow`. Empty if the fix is only advice.
    pub(super) command: Vec<String>,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub(super) enum Cause {
    Host { option: String },
    HeldCall { call: u64 },
    Budget,
    Call,
    Price,
    Key,
    Sandbox,
}

impl Refusal {
    fn advice(cause: Cause, what: String, fix: String) -> Self {
        Self {
            number: 0,
            cause,
            what,
            fix,
            command: Vec::new(),
        }
    }

    fn command(cause: Cause, what: String, words: &[&str]) -> Self {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-.:=".contains(it);
        let typed = Vec::from_iter(words.iter().map(|it| match it.chars().all(is_plain) {
            true => (*it).to_owned(),
            false => shell_word(Path::new(it)),
        }));
        Self {
            command: words.iter().map(ToString::to_string).collect(),
            ..Self::advice(cause, what, format!("chancery {}", typed.join(" ")))
        }
    }

    pub(super) const fn can_be_allowed(&self) -> bool {
        !self.command.is_empty() || matches!(self.cause, Cause::Host { .. })
    }

    /// A stable identifier for this refusal's fix. `chancery refusals` uses it to show the fix
    /// under the same number each time that it lists the run's refusals.
    pub(super) fn key(&self) -> String {
        match &self.cause {
            Cause::Host { option } => option.clone(),
            _ if self.command.is_empty() => format!("{} {}", self.what, self.fix),
            _ => self.fix.clone(),
        }
    }
}

/// An agent's name without its trust domain.
pub(super) fn short_name(id: &str) -> &str {
    id.splitn(4, '/').last().unwrap_or(id)
}

pub(super) async fn find(
    run: &LocalRun,
    cluster: &ClusterAccess,
    notes: Notes,
) -> Result<Vec<Refusal>, Failure> {
    let (client, mut found) = (cluster.client()?, hosts(run).await);
    let last_ms = run.ended_ms.unwrap_or(run.intervened_ms);
    let (reported_ms, mut local) = (
        last_ms.saturating_add(REPORT_DELAY_MS),
        run.interventions.clone(),
    );
    let wait_ms = reported_ms.saturating_sub(now_ms()).min(REPORT_DELAY_MS);
    sleep(Duration::from_millis(wait_ms)).await;
    let (held, calls) = tokio::join!(
        held_calls(run, &client),
        calls(run, &client, &mut local, notes)
    );
    for (what, outcome) in [("held calls", held), ("refused calls and budgets", calls)] {
        match outcome {
            Ok(more) => found.extend(more),
            Err(failure) => notes.note_always(&format!(
                "warning: {what} are not listed: {}",
                failure.to_line()
            )),
        }
    }
    found.extend(local.into_iter().map(|it| match (&it.grant, &*it.reason) {
        (Some(grant), _) => Refusal::command(
            Cause::Call,
            it.what,
            &["allow", short_name(&run.agent), grant],
        ),
        (None, "") => Refusal::advice(Cause::Sandbox, it.what, it.fix),
        (None, _) => Refusal::advice(Cause::Call, it.what, it.fix),
    }));
    if run.omits_calls {
        notes.note_always("more calls were refused than are listed: see `chancery calls`");
    }
    Ok(found)
}

async fn hosts(run: &LocalRun) -> Vec<Refusal> {
    let mut blocked = run.blocked.clone();
    let live = isolated_runs().into_iter().find(|it| it.id == run.id);
    if let Some(live) = &live
        && let Ok(Ok(status)) = timeout(STATUS_TIMEOUT, live.change(&RunChange::default())).await
    {
        blocked.retain(|host, _| status.blocked.contains(host));
    }
    let refusal = |(host, option): (String, String)| {
        // Join the option and its value with `=`, so that a host that begins with a hyphen is not
        // parsed as an option.
        let option = option.replacen(' ', "=", 1);
        let what = match run.block_reasons.get(&host) {
            Some(why) => format!("Blocked host {host}: {why}"),
            None => format!("Blocked host {host}"),
        };
        let cause = Cause::Host {
            option: option.clone(),
        };
        match live {
            Some(_) => Refusal::command(cause, what, &["agent", "update-run", &run.id, &option]),
            None => Refusal::advice(cause, what, format!("Save {option} for later runs")),
        }
    };
    blocked.into_iter().map(refusal).collect()
}

async fn held_calls(run: &LocalRun, client: &Client) -> Result<Vec<Refusal>, Failure> {
    let mut calls = held_call::list(client, false).await?;
    calls.retain(|it| it.instance == run.instance && it.agent == run.agent);
    let refusal = |call: v1::HeldCall| {
        let cause = Cause::HeldCall { call: call.number };
        let what = format!("Held call to {}: {}", call.connection, call.summary);
        match call.cannot_approve.is_empty() {
            true => Refusal::command(cause, what, &["held", "approve", &call.number.to_string()]),
            false => {
                let why = format!("You cannot approve it: {}", call.cannot_approve);
                Refusal::advice(cause, what, why)
            }
        }
    };
    Ok(calls.into_iter().map(refusal).collect())
}

/// The run's calls that a gateway refused or that an API answered with status 401, oldest first.
async fn failed_calls(
    run: &LocalRun,
    client: &Client,
    notes: Notes,
) -> Result<Vec<v1::DetailedRecord>, Failure> {
    let mut query = v1::ListCallsRequest {
        principal: run.agent.clone(),
        since_ms: run.started_ms,
        page_size: 2_000,
        ..v1::ListCallsRequest::default()
    };
    let mut found = Vec::new();
    for _ in 0..MAX_PAGES {
        let page = digest::search(client, query.clone(), v1::CallFilter::default()).await?;
        found.extend(page.records.into_iter().filter(|it| {
            (it.token.as_ref()).is_some_and(|it| it.instance == run.instance)
                && (!reason_of(it).is_empty() || has_rejected_key(it))
        }));
        query.page_token = page.next_page_token;
        if query.page_token.is_empty() {
            break;
        }
    }
    if !query.page_token.is_empty() {
        notes.note_always("only the newest calls were read: `chancery calls` lists the others");
    }
    found.reverse();
    Ok(found)
}

/// The reason code with which a call was refused, or with which an exhausted budget cut off its
/// response. Empty if neither happened.
fn reason_of(record: &v1::DetailedRecord) -> &str {
    let refused = record.calls.as_ref().map(|it| &it.reason);
    let cut = record.details.as_ref().map(|it| &it.error);
    (refused.filter(|it| !it.is_empty()))
        .or(cut.filter(|it| *it == reasons::BUDGET_EXHAUSTED))
        .map_or("", String::as_str)
}

fn has_rejected_key(record: &v1::DetailedRecord) -> bool {
    (record.details.as_ref()).is_some_and(|it| it.status == 401 && !it.is_anonymous)
}

/// Whether `local`, which the run recorded, and `record`, from the call log, may describe the same
/// refusal.
fn is_alike(local: &Intervention, record: &v1::DetailedRecord) -> bool {
    let logged = record.details.as_ref().and_then(|it| it.operations.first());
    let logged = logged.map_or("", |it| &it.name);
    !local.reason.is_empty()
        && local.reason == reason_of(record)
        && local.operation.as_ref().is_none_or(|it| it == logged)
}

/// Whether one of the agent's grants (`held`) already allows everything that `grant` would. A rule
/// that requires approval counts as allowing its calls.
fn covers(held: &[v1::Grant], grant: &str) -> bool {
    let rules = |grant: &v1::Grant| {
        let rules = grant.tool_calls.iter().filter_map(rule_from_message);
        Vec::from_iter(rules.map(|it| it.with_approval(false)))
    };
    grant.parse().is_ok_and(|Grant(grant)| {
        let held = held
            .iter()
            .filter(|it| audience(it) == audience(&grant) && is_active(it, now()));
        held.map(rules)
            .any(|it| !it.is_empty() && RuleKind::Http.covers(&it, &rules(&grant)))
    })
}

/// Reads the run's refused calls from the call log, and returns them with their fixes.
///
/// `local` lists the refusals that the run recorded itself. An entry is removed from it if the call
/// log yields a fix for the same refusal, or if the agent already has the missing grant.
async fn calls(
    run: &LocalRun,
    client: &Client,
    local: &mut Vec<Intervention>,
    notes: Notes,
) -> Result<Vec<Refusal>, Failure> {
    let records = failed_calls(run, client, notes).await?;
    if records.is_empty() && local.iter().all(|it| it.grant.is_none()) {
        return Ok(Vec::new());
    }
    let registry = Registry::read(client, String::new()).await?;
    let agent = get_agent(client, &run.agent, String::new()).await?;
    let (agent, name) = (agent.spec.unwrap_or_default(), short_name(&run.agent));
    let (mut found, mut exhausted, mut payer) = (Vec::new(), Vec::new(), "");
    let mut without_fix = Vec::new();
    for record in &records {
        let (Some(token), Some(call)) = (&record.token, &record.calls) else {
            continue;
        };
        let connection = token.audience.trim_start_matches(AUDIENCE_PREFIX);
        let action = digest::action(call, record.details.as_ref());
        let what = format!("Refused call to {connection}: {action:.200}");
        found.extend(match reason_of(record) {
            reasons::BUDGET_EXHAUSTED => {
                exhausted.extend([connection, ALL_CONNECTIONS]);
                payer = &token.subject;
                None
            }
            // Skip calls that need approval. They are listed separately while they wait for it.
            reasons::CALL_NEEDS_APPROVAL => None,
            reasons::MODEL_NOT_PRICED => Some(unpriced(connection, record)),
            "" => (registry.spec(connection).ok())
                .and_then(|it| rejected_key(it, run.is_isolated))
                .map(|fix| {
                    Refusal::advice(
                        Cause::Key,
                        format!("Rejected key of {connection} (status 401)"),
                        fix,
                    )
                }),
            reason => match remedy(record, &registry, (&run.agent, &agent.grants), now()) {
                Some(Remedy::Granted) => None,
                Some(Remedy::Grant(it)) => {
                    Some(Refusal::command(Cause::Call, what, &["allow", name, &it]))
                }
                None if local.iter().any(|it| is_alike(it, record)) => {
                    without_fix.push(record);
                    None
                }
                None => Some(Refusal::advice(
                    Cause::Call,
                    format!("{what} ({reason})"),
                    "No exact grant is known. The refusal's message says why".to_owned(),
                )),
            },
        });
    }
    local.retain(|it| {
        let is_same = |record| is_alike(it, record);
        let has_logged_fix =
            records.iter().any(is_same) && !without_fix.iter().copied().any(is_same);
        let is_granted = (it.grant.as_ref()).is_some_and(|it| covers(&agent.grants, it));
        !has_logged_fix && !is_granted
    });
    if !exhausted.is_empty() {
        let own = [run.agent.as_str(), payer].map(|it| (it.to_owned(), String::new()));
        let shared = agent.owners.into_iter().map(|it| (String::new(), it));
        for (agent, owner) in own.into_iter().chain(shared) {
            let request = v1::ListBudgetsRequest {
                agent,
                owner,
                ..Default::default()
            };
            let statuses = list_budgets(client, request).await?;
            found.extend(
                statuses
                    .iter()
                    .filter_map(|it| raise(it, &run.agent, &exhausted)),
            );
        }
    }
    Ok(found)
}

fn unpriced(connection: &str, record: &v1::DetailedRecord) -> Refusal {
    let operations = record.details.iter().flat_map(|it| &it.operations);
    // Put the model's name in the suggested `price set` command only if it has no special
    // characters. A name with `*` would set the price of other models too.
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:@".contains(it);
    let model = (operations.flat_map(|it| &it.resources))
        .find(|it| it.name == "model" && !it.is_inexact)
        .map(|it| it.value.as_str())
        .filter(|it| it.starts_with(char::is_alphanumeric) && it.chars().all(is_plain))
        .unwrap_or("MODEL");
    Refusal::advice(
        Cause::Price,
        format!("No price for {model} at {connection}"),
        format!(
            "With its prices in dollars per million tokens, run: chancery price set {connection} \
             {model} INPUT OUTPUT"
        ),
    )
}

/// Suggests a command that raises this budget. `None` unless the budget is exhausted and applies to
/// one of `connections`.
fn raise(status: &v1::BudgetStatus, agent: &str, connections: &[&str]) -> Option<Refusal> {
    let budget = status.budget.as_ref()?;
    let (key, usage) = (budget.key.as_ref()?, budget.usage.as_ref()?);
    (is_exhausted(status) && connections.contains(&&*key.connection)).then_some(())?;
    let (measure, unit) = (Measure::of(key), Unit::of(key));
    let (whole, large_call) = match unit {
        Unit::Nanodollars => (DOLLAR, 5 * DOLLAR),
        _ => (1, 100_000),
    };
    // The suggested limit should leave room for the refused call, which needed `status.refused`.
    // Cap that amount, because the agent could otherwise inflate the suggestion by making one very
    // large request.
    let needed = status.refused.min(budget.limit.max(large_call));
    let step = needed.max(budget.limit / 2).max(1);
    let limit = budget.limit.max(usage.spent).saturating_add(step);
    let amount = unit.amount(limit.div_ceil(whole).saturating_mul(whole));
    let (kind, name) = match key.subject.as_ref()? {
        Subject::Agent(id) if id == agent => ("agent", short_name(id)),
        Subject::Agent(id) => ("person", id.as_str()),
        Subject::Owner(name) => ("owner", name.as_str()),
        Subject::EachPerson(_) => return None,
    };
    let (option, per) = (format!("--{kind}"), measure.to_string());
    let mut words = vec!["budget", "set"];
    words.extend((kind != "agent").then_some(&*option));
    words.push(name);
    words.extend((key.connection != ALL_CONNECTIONS).then_some(&*key.connection));
    words.extend([&*amount, &*per]);
    let (limit, period) = (unit.quantity(budget.limit), measure.period());
    let what = format!("Exhausted budget of {kind} {name}: {limit} per {period}");
    Some(Refusal::command(Cause::Budget, what, &words))
}
