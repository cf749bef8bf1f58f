//! Budgets, and the slices that gateways lease of them.

use std::fmt::Write as _;
use std::sync::Arc;

use chancery_credential::{ApiKind, ConnectionName, Subject};

use crate::budget::{
    BUDGET_SIGNAL, BudgetKey, BudgetLedger, BudgetRecord, BudgetSubject, BudgetUnit,
    MAX_BUDGET_FINDINGS, MAX_BUDGETS, MAX_SLICE_REPORTS, ReservationRule, SliceReport,
};
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::finding::{FindingRecord, MAX_FINDING_BYTES};
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

/// Maximum total size of the budget rows that one lease command rewrites. Further reports are
/// skipped as if lost, which the gateway detects by their sequence numbers. All 4,096 reports fit
/// unless their budgets have more than eight slices or very long subjects.
const MAX_LEASED_BYTES: usize = 3 << 20;

impl Transition<'_> {
    pub(crate) fn put_budget(
        &mut self,
        key: &BudgetKey,
        limit: u64,
        reservation: Option<ReservationRule>,
    ) -> Result<Answer, Rejection> {
        if reservation.is_some() && key.unit == BudgetUnit::Calls {
            let why = "only a budget of tokens or money has a rule for reservations";
            return refuse(Reason::BudgetInvalid, why);
        }
        let is_incremental = key.unit != BudgetUnit::Calls;
        let (max_limit, in_words) = key.unit.max_limit();
        if limit > max_limit {
            return refuse(
                Reason::BudgetInvalid,
                format_args!("its limit is above {in_words}"),
            );
        }
        if let Some(name) = key.connection.name() {
            let Some(connection) = self.state.current_connection(name) else {
                return refuse(Reason::ConnectionUnknown, name);
            };
            if key.unit != BudgetUnit::Calls && connection.spec.kind() == ApiKind::Mcp {
                let why = "an MCP server reports no model tokens";
                return refuse(Reason::BudgetInvalid, why);
            }
        } else if key.unit != BudgetUnit::Nanodollars {
            return refuse(
                Reason::BudgetInvalid,
                "only a money budget can cover all connections",
            );
        }
        let mut record = match self.state.budget(key) {
            Some(previous) => BudgetRecord::clone(previous),
            None if self.state.budget_count() >= MAX_BUDGETS => {
                return refuse(Reason::BudgetsFull, MAX_BUDGETS);
            }
            None => BudgetRecord {
                id: self.revision,
                key: key.clone(),
                asked_ms: 0,
                warned: false,
                refused: None,
                ledger: BudgetLedger {
                    reservation: match self.state.default_for(key) {
                        // This budget overrides the default per-person budget for one person. It
                        // changes only the limit, so keep the default's rule for how much each call
                        // reserves.
                        Some(default) => default.ledger.reservation,
                        _ if is_incremental => ReservationRule::Incremental,
                        _ => ReservationRule::Requested,
                    },
                    ..self.state.new_ledger(key, limit, self.now.wall_clock_ms())
                },
            },
        };
        self.check_not_outdated(record.asked_ms, format_args!("the budget for {key}"))?;
        record.asked_ms = record.asked_ms.max(self.asked_ms_to_record());
        if limit > record.ledger.limit {
            record.refused = None;
            if record.ledger.is_overdraft_lost(self.now.wall_clock_ms()) {
                record.ledger.overdraft = None;
            }
        }
        record.ledger.limit = limit;
        record.ledger.reservation = reservation.unwrap_or(record.ledger.reservation);
        // Clear the warning if usage is below 80 % of the new limit, so that it can be raised
        // again.
        record.warned &= is_nearly_spent(&record.ledger, self.now.wall_clock_ms());
        self.put(Row::Budget(Arc::new(record)));
        let subject = match &key.subject {
            BudgetSubject::Agent(id) => Some(Subject::Agent(id.clone())),
            BudgetSubject::Owner(name) => Some(Subject::Owner(name.clone())),
            BudgetSubject::EachPerson => None,
        };
        if let Some(subject) = subject {
            self.revoke_kept_tokens(&subject);
        }
        self.emit(Event::ConnectionsChanged);
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_budget(&mut self, key: &BudgetKey) -> Result<Answer, Rejection> {
        let Some(record) = self.state.budget(key) else {
            return refuse(Reason::BudgetUnknown, key);
        };
        self.check_not_outdated(record.asked_ms, format_args!("the budget for {key}"))?;
        let usage = self
            .state
            .after_own_budget(record, self.now.wall_clock_ms());
        self.erase(RowKey::Budget(record.id));
        if let Some(usage) = usage {
            self.put(Row::PersonBudget(Arc::new(usage)));
        }
        self.emit(Event::ConnectionsChanged);
        Ok(Answer::Nothing)
    }

    /// Removes all budgets of a connection. Each deletion writes only an id, so they fit in one
    /// command.
    pub(crate) fn remove_budgets_at(&mut self, connection: &ConnectionName) {
        let all = self.state.tables.budget_ids.iter();
        let own = all.filter(|(key, _)| key.connection.name() == Some(connection));
        for id in own.map(|(_, id)| *id).collect::<Vec<_>>() {
            self.erase(RowKey::Budget(id));
        }
    }

    pub(crate) fn lease_budgets(&mut self, reports: &[SliceReport]) -> Result<Answer, Rejection> {
        if !matches!(self.actor, Actor::Service(name) if self.state.gateway(name).is_some()) {
            return refuse(Reason::RoleMissing, self.actor);
        }
        if reports.len() > MAX_SLICE_REPORTS {
            return refuse(Reason::SliceReportsCount, reports.len());
        }
        let (gateways, now_ms) = (self.state.tables.gateways.len(), self.now.wall_clock_ms());
        let (mut bytes, mut reported) = (0, Vec::new());
        for report in reports {
            let Some(previous) = &self.state.reported_budget(report) else {
                continue;
            };
            let mut record = BudgetRecord::clone(previous);
            record.ledger.report(report, gateways, now_ms);
            let was_warned =
                previous.warned && previous.ledger.resets_ms == record.ledger.resets_ms;
            record.warned = was_warned || is_nearly_spent(&record.ledger, now_ms);
            let is_newly_blocking = track_refusals(&mut record, previous, report, now_ms);
            if record == **previous {
                continue;
            }
            bytes += stored_bytes(&record);
            if bytes > MAX_LEASED_BYTES {
                break;
            }
            let record = Arc::new(record);
            if record.warned && !was_warned || is_newly_blocking {
                reported.push(Arc::clone(&record));
            }
            self.put(match report.person {
                Some(_) => Row::PersonBudget(record),
                None => Row::Budget(record),
            });
        }
        if !reported.is_empty() {
            self.raise_budget_finding(&reported);
        }
        Ok(Answer::Nothing)
    }

    /// Raises one finding for all budgets that reached 80 % in this command. They share it because
    /// a finding is numbered by its revision.
    fn raise_budget_finding(&mut self, budgets: &[Arc<BudgetRecord>]) {
        let now_ms = self.now.wall_clock_ms();
        let own = || (self.state.findings()).filter(|finding| *finding.signal == *BUDGET_SIGNAL);
        let over = match own().count() >= MAX_BUDGET_FINDINGS {
            true => {
                let oldest = own().min_by_key(|finding| (finding.closed.is_none(), finding.number));
                Vec::from_iter(oldest.map(|finding| finding.number))
            }
            false => self.state.findings_to_evict(now_ms),
        };
        for number in over {
            self.erase(RowKey::Finding(number));
        }
        let subject = budgets.first().map(|budget| &budget.key.subject);
        let agent =
            match subject.filter(|one| budgets.iter().all(|budget| budget.key.subject == **one)) {
                Some(BudgetSubject::Agent(id)) => Some(id.clone()),
                _ => None,
            };
        self.put(Row::Finding(Arc::new(FindingRecord {
            number: self.revision,
            what: describe(budgets, agent.is_none(), now_ms).into(),
            agent,
            signal: BUDGET_SIGNAL.into(),
            is_alert: false,
            strength: budgets.len() as u64,
            raised_ms: now_ms,
            throttled: None,
            throttled_by_nodes_ms: None,
            closed: None,
            held_ms: None,
        })));
        self.emit(Event::FindingsChanged);
    }
}

/// Updates [`BudgetRecord::refused`] after a report. Returns whether that needs a finding: the first
/// refusal does, unless the budget has already had the finding at 80 %.
fn track_refusals(
    record: &mut BudgetRecord,
    previous: &BudgetRecord,
    report: &SliceReport,
    now_ms: u64,
) -> bool {
    if record.ledger.resets_ms != previous.ledger.resets_ms {
        record.refused = None;
    }
    let usage = record.ledger.usage(now_ms);
    let amount = report.needed.saturating_sub(report.wanted);
    if usage.left > 0 && amount > usage.left {
        return record.refused.replace(amount).is_none() && !record.warned;
    }
    if usage.spent > previous.ledger.usage(now_ms).spent {
        record.refused = record.refused.and(Some(0));
    }
    false
}

fn is_nearly_spent(ledger: &BudgetLedger, now_ms: u64) -> bool {
    let spent = ledger.usage(now_ms).spent;
    spent > 0 && spent.saturating_mul(5) >= ledger.limit.saturating_mul(4)
}

/// About a row's size on disk. It decides which reports are applied, so it must not change.
fn stored_bytes(record: &BudgetRecord) -> usize {
    let subject = match &record.key.subject {
        BudgetSubject::Agent(id) => id.as_str(),
        BudgetSubject::Owner(name) => name.as_str(),
        BudgetSubject::EachPerson => "",
    };
    160 + subject.len() + 56 * record.ledger.slices.len()
}

/// The text of a finding about budgets that are 80 % spent: their count, and as many as fit.
fn describe(budgets: &[Arc<BudgetRecord>], with_subjects: bool, now_ms: u64) -> String {
    let is_blocking = budgets.iter().any(|budget| !budget.warned);
    let mut text = match budgets.len() {
        1 if is_blocking => "is blocked by a budget".to_owned(),
        count if is_blocking => format!("is blocked by, or reached 80 % of, {count} budgets"),
        1 => "reached 80 % of a budget".to_owned(),
        count => format!("reached 80 % of {count} budgets"),
    };
    let mut separator = ':';
    for budget in budgets {
        let BudgetKey {
            connection,
            subject,
            unit,
            period,
        } = &budget.key;
        // The text is replicated state, so it changes only with the cluster version.
        let amount = |amount| unit.rounded(amount);
        let [spent, limit] = [budget.ledger.usage(now_ms).spent, budget.ledger.limit].map(amount);
        let measure = match spent.starts_with('$') {
            true => format!("/{period}"),
            false => format!(" {unit}/{period}"),
        };
        let scope = connection.name().map_or_else(
            || "all connections".to_owned(),
            |name| format!("connection {name}"),
        );
        let mut part = format!("{separator} {spent} of {limit}{measure} at {scope}");
        if with_subjects {
            // Writing to a string does not fail.
            let _ = write!(part, " for {subject}");
        }
        if let Some(needed) = budget.blocked_amount(now_ms) {
            let _ = write!(part, ", and a call needs {}", amount(needed));
        }
        if text.len() + part.len() > MAX_FINDING_BYTES - " ...".len() {
            return text + " ...";
        }
        text.push_str(&part);
        separator = ';';
    }
    text
}
