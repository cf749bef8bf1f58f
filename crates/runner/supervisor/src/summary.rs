//! The summary after a run: what was changed, what was refused, and what it cost.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chancery_admin::{Failure, plain::plain};
use chancery_client::{Client, reasons, v1};
use chancery_connection::{
    AUDIENCE_PREFIX,
    digest::{self, Digest, Effect, Group, Totals},
};
use chancery_proxy::{SharedTraffic, Traffic};
use tokio::time::{sleep, timeout};

use crate::{Instance, RunOptions, renewer::CredentialRenewer};

/// The longest that the summary delays this process's exit.
const TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Gateways report once a second.
const REPORT_DELAY: Duration = Duration::from_millis(1_250);
/// How far a gateway's clock may be behind this machine's.
const CLOCK_SKEW: Duration = Duration::from_secs(300);
/// The most lines of changes, and of refusals.
const MAX_LINES: usize = 8;

/// Identifies a run's records.
pub(crate) struct Summary {
    agent: String,
    since_ms: u64,
    /// `None` if the run has no proxy.
    traffic: Option<SharedTraffic>,
}

impl Summary {
    /// Call it before the program starts.
    pub(crate) fn begin(options: &RunOptions, renewer: &CredentialRenewer) -> Self {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        // Only the time separates the runs of a saved instance.
        let since = if options.dir.is_some() {
            now
        } else {
            now.saturating_sub(CLOCK_SKEW)
        };
        Self {
            agent: renewer.principal().trim_start_matches("agent:").to_owned(),
            since_ms: u64::try_from(since.as_millis()).unwrap_or(0),
            traffic: renewer.proxy.as_ref().map(|it| it.traffic()),
        }
    }

    /// Waits briefly for the records of the instance `number`, and returns the text.
    pub(crate) async fn finish(
        self,
        options: &RunOptions,
        instance: &Instance,
        number: u64,
    ) -> String {
        let Some(traffic) = self.traffic.as_ref().map(|it| it.lock().clone()) else {
            return "No call reached a gateway: the agent had no connection when the run began"
                .to_owned();
        };
        let mut found = Digest::default();
        if traffic.sent == 0 {
            let mut lines = vec!["No call reached a gateway".to_owned()];
            lines.extend(sections(&found, &traffic));
            return lines.join("\n");
        }
        let waiting = async {
            // Neither a WebSocket's messages nor abandoned requests are among those answered.
            if traffic.has_websocket || traffic.sent > traffic.answered {
                sleep(REPORT_DELAY).await;
            }
            let mut client = instance.client()?;
            // A suspended agent cannot read its records, but an operator who started it can.
            let enrolment = &options.enrolment;
            let mut has_operator =
                enrolment.secret.is_none() && enrolment.identity_provider.is_none();
            loop {
                match self.read(&client, number).await {
                    Err(_) if has_operator => {
                        (client, has_operator) = (enrolment.cluster.client()?, false);
                        continue;
                    }
                    read => found = read?,
                }
                if found.totals.calls >= traffic.answered.max(1) && found.totals.pending == 0 {
                    return Ok::<_, Failure>(());
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let problem = match timeout(TIMEOUT, waiting).await {
            Ok(outcome) => outcome
                .err()
                .map(|it| format!("the call log could not be read ({})", it.message)),
            Err(_) => Some("some records did not arrive in time".to_owned()),
        };
        let problem = problem.or_else(|| {
            traffic
                .refusals
                .contains_key(reasons::GATEWAY_INTERRUPTED)
                .then(|| "a gateway failed during a call".to_owned())
        });
        let name = self.agent.splitn(4, '/').last().unwrap_or_default();
        let is_complete = problem.is_none() && found.groups(Effect::Unknown).is_empty();
        let mut lines = vec![format!(
            "Run {number} of {name}: {}{}",
            calls(attempts(&found, &traffic)),
            if is_complete && found.totals.changes == 0 {
                ", no changes"
            } else {
                ""
            }
        )];
        lines.extend(sections(&found, &traffic));
        if !is_complete {
            let why = problem
                .as_deref()
                .unwrap_or("some calls were recorded without details");
            lines.push(format!(
                "This is incomplete, because {why}. See `chancery calls {name}`"
            ));
        }
        lines.join("\n")
    }

    async fn read(&self, client: &Client, instance: u64) -> Result<Digest, Failure> {
        let mut query = v1::ListCallsRequest {
            principal: self.agent.clone(),
            since_ms: self.since_ms,
            page_size: 2_000,
            ..v1::ListCallsRequest::default()
        };
        let is_own = |it: &v1::CallToken| {
            it.instance == instance && it.audience.starts_with(AUDIENCE_PREFIX)
        };
        let mut found = Digest::default();
        loop {
            let page = digest::search(client, query.clone(), v1::CallFilter::default()).await?;
            for record in page
                .records
                .iter()
                .filter(|it| it.token.as_ref().is_some_and(is_own))
            {
                found.add(record);
            }
            if page.next_page_token.is_empty() {
                return Ok(found);
            }
            query.page_token = page.next_page_token;
        }
    }
}

/// The number of calls, including those that the proxy refused or whose records are missing.
fn attempts(found: &Digest, traffic: &Traffic) -> u64 {
    let refused: u64 = traffic.refusals.values().sum();
    let failed: u64 = traffic
        .refusals
        .keys()
        .map(|reason| failed_with(found, reason))
        .sum();
    let recorded = &found.totals;
    (recorded.calls + refused.saturating_sub(recorded.refused + failed)).max(traffic.answered)
}

/// The calls that were sent, and for which the program then got this error instead of a response.
fn failed_with(found: &Digest, reason: &str) -> u64 {
    let sent = [Effect::Change, Effect::Read]
        .into_iter()
        .flat_map(|effect| found.groups(effect));
    sent.filter(|it| it.0.result == reason)
        .map(|it| it.1.calls)
        .sum()
}

fn sections(found: &Digest, traffic: &Traffic) -> Vec<String> {
    let mut refusals = found.groups(Effect::Refusal);
    refusals.retain(|it| traffic.has_websocket || traffic.refusals.contains_key(&it.0.result));
    let unrecorded = traffic
        .refusals
        .iter()
        .filter(|it| it.0 != reasons::GATEWAY_INTERRUPTED)
        .filter_map(|(reason, count)| {
            let recorded = refusals.iter().filter(|it| it.0.result == *reason);
            let missing = count.saturating_sub(
                recorded.map(|it| it.1.calls).sum::<u64>() + failed_with(found, reason),
            );
            (missing > 0).then(|| format!("{}: {reason}", calls(missing)))
        });
    let (changed, failed): (Vec<_>, Vec<_>) = found
        .groups(Effect::Change)
        .into_iter()
        .partition(|it| it.0.is_success);
    let mut broken = found.groups(Effect::Read);
    broken.retain(|it| !it.0.is_success && !it.0.has_status);
    let interrupted = traffic
        .refusals
        .get(reasons::GATEWAY_INTERRUPTED)
        .map(|count| {
            format!(
                "{} got no answer from the gateway, and may have been executed and billed",
                calls(*count)
            )
        });
    let mut lines = Vec::new();
    for (label, mut texts) in [
        ("Changed", Vec::from_iter(changed.iter().rev().map(line))),
        ("Tried", failed.iter().rev().map(line).collect()),
        ("Failed", broken.iter().rev().map(line).collect()),
        (
            "Refused",
            refusals.iter().rev().map(line).chain(unrecorded).collect(),
        ),
        ("Used", usage(&found.totals).into_iter().collect()),
        (
            "Unknown",
            interrupted
                .into_iter()
                .chain(found.totals.caveats())
                .collect(),
        ),
    ] {
        if texts.len() > MAX_LINES {
            let hidden = texts.split_off(MAX_LINES - 1).len();
            texts.push(format!("and {hidden} more, which `chancery calls` lists"));
        }
        lines.extend(
            texts
                .iter()
                .map(|text| format!("  {label:7}  {}", plain(text))),
        );
    }
    lines
}

fn line((group, totals): &(&Group, &Totals)) -> String {
    let mut text = format!(
        "{} {:.200}",
        group.audience.trim_start_matches(AUDIENCE_PREFIX),
        group.action
    );
    if totals.calls > 1 {
        text = format!("{text}, {} times", totals.calls);
    }
    if group.is_success && group.effect == Effect::Change {
        text
    } else {
        format!("{text}: {}", group.result)
    }
}

fn usage(totals: &Totals) -> Option<String> {
    (totals.model_calls > 0).then(|| {
        format!(
            "{} input and {} output tokens, {}",
            totals.input_tokens,
            totals.output_tokens,
            digest::cost(totals.nanodollars, totals.unpriced),
        )
    })
}

fn calls(count: u64) -> String {
    format!("{count} call{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str, status: u32, reason: &str) -> v1::DetailedRecord {
        let (mut operation, mut details) =
            (v1::CallOperation::default(), v1::CallDetails::default());
        operation.name = name.to_owned();
        (details.operations, details.status, details.is_change) = (vec![operation], status, true);
        let outcome = if reason.is_empty() {
            v1::CallOutcome::Accepted
        } else {
            v1::CallOutcome::Refused
        };
        v1::DetailedRecord {
            token: Some(v1::CallToken {
                audience: "connection:api".to_owned(),
                ..v1::CallToken::default()
            }),
            calls: Some(v1::CallCount {
                count: 1,
                outcome: outcome.into(),
                reason: reason.to_owned(),
                ..v1::CallCount::default()
            }),
            details: Some(details),
            ..v1::DetailedRecord::default()
        }
    }

    #[test]
    fn only_answered_changes_and_refusals_that_the_program_saw_are_shown_as_such() {
        let mut found = Digest::default();
        for (name, status, reason) in [
            ("a\nb", 201, ""),
            ("a\nb", 201, ""),
            ("merge", 409, ""),
            ("retried", 0, "CALL_NOT_GRANTED"),
        ] {
            found.add(&record(name, status, reason));
        }
        let traffic = Traffic {
            refusals: [("GATEWAY_UNREACHABLE".to_owned(), 1)].into(),
            ..Traffic::default()
        };
        assert_eq!(
            sections(&found, &traffic),
            [
                "  Changed  api a b, 2 times",
                "  Tried    api merge: HTTP 409",
                "  Refused  1 call: GATEWAY_UNREACHABLE"
            ]
        );
    }

    #[test]
    fn refusals_without_a_record_are_counted() {
        let mut found = Digest::default();
        found.add(&record("a", 200, ""));
        found.add(&record("a", 0, "AGENT_SUSPENDED"));
        let traffic = Traffic {
            refusals: [("AGENT_SUSPENDED".to_owned(), 10)].into(),
            ..Traffic::default()
        };
        assert_eq!(attempts(&found, &traffic), 11);
        assert_eq!(
            sections(&found, &traffic)[2],
            "  Refused  9 calls: AGENT_SUSPENDED"
        );
    }

    #[test]
    fn a_call_that_was_sent_is_never_shown_as_refused() {
        let (mut found, mut failed) = (Digest::default(), record("generate", 0, ""));
        let details = failed.details.as_mut().unwrap();
        (details.is_change, details.error) = (false, "UPSTREAM_FAILED".to_owned());
        found.add(&failed);
        let traffic = Traffic {
            refusals: ["UPSTREAM_FAILED", "GATEWAY_INTERRUPTED"]
                .map(|reason| (reason.to_owned(), 1))
                .into(),
            ..Traffic::default()
        };
        assert_eq!(attempts(&found, &traffic), 2);
        assert_eq!(
            sections(&found, &traffic),
            [
                "  Failed   api generate: UPSTREAM_FAILED",
                "  Unknown  1 call got no answer from the gateway, and may have been executed and billed",
            ]
        );
    }

    #[test]
    fn a_model_without_a_price_is_not_shown_as_free() {
        let totals = Totals {
            model_calls: 1,
            unpriced: 1,
            ..Totals::default()
        };
        assert!(usage(&totals).unwrap().ends_with("no price set"));
    }
}
