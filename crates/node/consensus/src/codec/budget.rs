//! Budgets, in commands and in rows.

use chancery_authority::{
    BudgetKey, BudgetLedger, BudgetPeriod, BudgetRecord, BudgetSubject, BudgetUnit, OverdraftClaim,
    ReservationRule, Slice, SliceReport,
};
use chancery_credential::Revision;
use chancery_wire::log::{self as pb, budget_key::Subject};

use super::{
    Undecodable,
    raft::required,
    scalar::{parse, text},
};

pub(super) fn key(key: &BudgetKey) -> pb::BudgetKey {
    let BudgetKey {
        connection,
        subject,
        unit,
        period,
    } = key;
    pb::BudgetKey {
        connection: text(connection),
        subject: Some(match subject {
            BudgetSubject::Agent(id) => Subject::Agent(text(id)),
            BudgetSubject::Owner(name) => Subject::Owner(text(name)),
            BudgetSubject::EachPerson => Subject::EachPerson(pb::Nothing {}),
        }),
        unit: *unit as u32,
        period: *period as u32,
    }
}

pub(super) fn read_key(key: Option<&pb::BudgetKey>) -> Result<BudgetKey, Undecodable> {
    let key = required(key, "budget.key")?;
    Ok(BudgetKey {
        connection: parse("a connection's name", &key.connection)?,
        subject: match &key.subject {
            Some(Subject::Agent(id)) => BudgetSubject::Agent(parse("an agent's id", id)?),
            Some(Subject::Owner(name)) => BudgetSubject::Owner(parse("an owner's name", name)?),
            Some(Subject::EachPerson(_)) => BudgetSubject::EachPerson,
            None => return Err(Undecodable::Unknown("a budget's subject")),
        },
        unit: match key.unit {
            1 => BudgetUnit::Calls,
            2 => BudgetUnit::Tokens,
            3 => BudgetUnit::Nanodollars,
            _ => return Err(Undecodable::Unknown("a budget's unit")),
        },
        period: match key.period {
            1 => BudgetPeriod::Hour,
            2 => BudgetPeriod::Day,
            3 => BudgetPeriod::Month,
            _ => return Err(Undecodable::Unknown("a budget's period")),
        },
    })
}

pub(super) fn read_rule(rule: u32) -> Result<ReservationRule, Undecodable> {
    match rule {
        0 => Ok(ReservationRule::Requested),
        1 => Ok(ReservationRule::Incremental),
        2 => Ok(ReservationRule::WorstCase),
        _ => Err(Undecodable::Unknown("a budget's rule for reservations")),
    }
}

pub(super) fn reports(reports: &[SliceReport]) -> pb::LeaseBudgets {
    let report = |it: &SliceReport| pb::SliceReport {
        budget: it.budget.0,
        person: it.person.as_ref().map(text),
        slice: it.slice,
        sequence: it.sequence,
        spent: it.spent,
        wanted: it.wanted,
        needed: it.needed,
        is_new: it.is_new,
        overdraft: it.overdraft as u32,
    };
    pb::LeaseBudgets {
        reports: reports.iter().map(report).collect(),
    }
}

pub(super) fn read_reports(command: &pb::LeaseBudgets) -> Result<Vec<SliceReport>, Undecodable> {
    let report = |it: &pb::SliceReport| {
        Ok(SliceReport {
            budget: Revision(it.budget),
            person: it
                .person
                .as_ref()
                .map(|id| parse("a person's id", id))
                .transpose()?,
            slice: it.slice,
            sequence: it.sequence,
            spent: it.spent,
            wanted: it.wanted,
            needed: it.needed,
            is_new: it.is_new,
            overdraft: match it.overdraft {
                0 => OverdraftClaim::None,
                1 => OverdraftClaim::Wanted,
                2 => OverdraftClaim::InUse,
                _ => return Err(Undecodable::Unknown("a claim to an overdraft")),
            },
        })
    };
    command.reports.iter().map(report).collect()
}

pub(super) fn row(record: &BudgetRecord) -> pb::Budget {
    let slice = |it: &Slice| pb::budget::Slice {
        id: it.id,
        sequence: it.sequence,
        size: it.size,
        spent: it.spent,
        updated_ms: it.updated_ms,
    };
    pb::Budget {
        id: record.id.0,
        key: Some(key(&record.key)),
        asked_ms: record.asked_ms,
        warned: record.warned,
        refused: record.refused,
        limit: record.ledger.limit,
        resets_ms: record.ledger.resets_ms,
        settled: record.ledger.settled,
        reservation: record.ledger.reservation as u32,
        overdraft: record.ledger.overdraft,
        slices: record.ledger.slices.iter().map(slice).collect(),
    }
}

pub(super) fn read_row(row: &pb::Budget) -> Result<BudgetRecord, Undecodable> {
    let slice = |it: &pb::budget::Slice| Slice {
        id: it.id,
        sequence: it.sequence,
        size: it.size,
        spent: it.spent,
        updated_ms: it.updated_ms,
    };
    let key = read_key(row.key.as_ref())?;
    Ok(BudgetRecord {
        id: Revision(row.id),
        asked_ms: row.asked_ms,
        warned: row.warned,
        refused: row.refused,
        ledger: BudgetLedger {
            period: key.period,
            limit: row.limit,
            resets_ms: row.resets_ms,
            settled: row.settled,
            reservation: read_rule(row.reservation)?,
            overdraft: row.overdraft,
            slices: row.slices.iter().map(slice).collect(),
        },
        key,
    })
}

#[cfg(test)]
pub(super) mod samples {
    use chancery_authority::BudgetScope;
    use proptest::{collection::vec, prelude::*, sample::select};

    use super::*;
    use crate::codec::{
        gateway::samples::connection_name,
        samples::{agent_id, owner_name, revision},
    };

    pub(in crate::codec) fn budget_key() -> impl Strategy<Value = BudgetKey> {
        use BudgetPeriod::{Day, Hour, Month};
        let subject = prop_oneof![
            agent_id().prop_map(BudgetSubject::Agent),
            owner_name().prop_map(BudgetSubject::Owner),
            Just(BudgetSubject::EachPerson),
        ];
        let unit = select(vec![
            BudgetUnit::Calls,
            BudgetUnit::Tokens,
            BudgetUnit::Nanodollars,
        ]);
        let period = select(vec![Hour, Day, Month]);
        let scope = prop_oneof![
            Just(BudgetScope::All),
            connection_name().prop_map(BudgetScope::Connection)
        ];
        (scope, subject, unit, period).prop_map(|(connection, subject, unit, period)| BudgetKey {
            connection,
            subject,
            unit,
            period,
        })
    }

    pub(in crate::codec) fn rule() -> impl Strategy<Value = ReservationRule> {
        use ReservationRule::{Incremental, Requested, WorstCase};
        select(vec![Requested, Incremental, WorstCase])
    }

    pub(in crate::codec) fn slice_report() -> impl Strategy<Value = SliceReport> {
        let claim = select(vec![
            OverdraftClaim::None,
            OverdraftClaim::Wanted,
            OverdraftClaim::InUse,
        ]);
        (
            revision(),
            any::<[u64; 5]>(),
            any::<bool>(),
            claim,
            proptest::option::of(agent_id()),
        )
            .prop_map(
                |(budget, [slice, sequence, spent, wanted, needed], is_new, overdraft, person)| {
                    SliceReport {
                        person,
                        overdraft,
                        budget,
                        slice,
                        sequence,
                        spent,
                        wanted,
                        needed,
                        is_new,
                    }
                },
            )
    }

    pub(in crate::codec) fn budget_record() -> impl Strategy<Value = BudgetRecord> {
        let slice = any::<[u64; 5]>().prop_map(|[id, sequence, size, spent, updated_ms]| Slice {
            id,
            sequence,
            size,
            spent,
            updated_ms,
        });
        let numbers = any::<([u64; 4], bool, Option<u64>, Option<u64>)>();
        (revision(), budget_key(), numbers, vec(slice, 0..3), rule()).prop_map(
            |(
                id,
                key,
                ([asked_ms, limit, resets_ms, settled], warned, refused, overdraft),
                slices,
                reservation,
            )| {
                BudgetRecord {
                    id,
                    asked_ms,
                    warned,
                    refused,
                    ledger: BudgetLedger {
                        period: key.period,
                        limit,
                        resets_ms,
                        settled,
                        slices,
                        reservation,
                        overdraft,
                    },
                    key,
                }
            },
        )
    }
}
