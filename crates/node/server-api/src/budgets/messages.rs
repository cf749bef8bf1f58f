//! Converts budgets to and from the API.

use chancery_authority::{
    BudgetKey, BudgetPeriod, BudgetRecord, BudgetSubject, BudgetUnit, BudgetUsage, Command,
    ReservationRule,
};
use chancery_budget::Unit;
use chancery_server_replica::parse;
use chancery_wire::v1::{self, budget_key::Subject};
use tonic::Status;

pub(crate) fn read_put(request: v1::PutBudgetRequest) -> Result<Command, Status> {
    Ok(Command::PutBudget {
        key: read_key(parse::required("key", request.key)?)?,
        limit: request.limit,
        reservation: match request.reservation.unwrap_or(0).try_into() {
            Ok(v1::ReservationRule::Unspecified) => None,
            Ok(v1::ReservationRule::Requested) => Some(ReservationRule::Requested),
            Ok(v1::ReservationRule::Incremental) => Some(ReservationRule::Incremental),
            Ok(v1::ReservationRule::WorstCase) => Some(ReservationRule::WorstCase),
            Err(_) => {
                let why = "expected requested, incremental or the worst case";
                return Err(parse::invalid("reservation", why));
            }
        },
    })
}

pub(crate) fn read_key(key: v1::BudgetKey) -> Result<BudgetKey, Status> {
    let unit = match Unit::of(&key) {
        Unit::Calls => BudgetUnit::Calls,
        Unit::Tokens => BudgetUnit::Tokens,
        Unit::Nanodollars => BudgetUnit::Nanodollars,
        Unit::Unknown => {
            return Err(parse::invalid(
                "key.unit",
                "expected calls, tokens or nanodollars",
            ));
        }
    };
    let period = match key.period() {
        v1::BudgetPeriod::Hour => BudgetPeriod::Hour,
        v1::BudgetPeriod::Day => BudgetPeriod::Day,
        v1::BudgetPeriod::Month => BudgetPeriod::Month,
        v1::BudgetPeriod::Unspecified => {
            return Err(parse::invalid("key.period", "expected hour, day or month"));
        }
    };
    Ok(BudgetKey {
        connection: parse::field("key.connection", &key.connection)?,
        subject: match parse::required("key.subject", key.subject)? {
            Subject::Agent(id) => BudgetSubject::Agent(parse::field("key.agent", &id)?),
            Subject::Owner(name) => BudgetSubject::Owner(parse::field("key.owner", &name)?),
            Subject::EachPerson(true) => BudgetSubject::EachPerson,
            Subject::EachPerson(false) => {
                return Err(parse::invalid("key.each_person", "expected true"));
            }
        },
        unit,
        period,
    })
}

pub(super) fn key_message(key: &BudgetKey) -> v1::BudgetKey {
    let unit = match key.unit {
        BudgetUnit::Calls => Unit::Calls,
        BudgetUnit::Tokens => Unit::Tokens,
        BudgetUnit::Nanodollars => Unit::Nanodollars,
    };
    let period = match key.period {
        BudgetPeriod::Hour => v1::BudgetPeriod::Hour,
        BudgetPeriod::Day => v1::BudgetPeriod::Day,
        BudgetPeriod::Month => v1::BudgetPeriod::Month,
    };
    v1::BudgetKey {
        connection: key.connection.to_string(),
        subject: Some(match &key.subject {
            BudgetSubject::Agent(id) => Subject::Agent(id.to_string()),
            BudgetSubject::Owner(name) => Subject::Owner(name.to_string()),
            BudgetSubject::EachPerson => Subject::EachPerson(true),
        }),
        unit: unit.number(),
        period: period.into(),
    }
}

pub(crate) fn budget_message(record: &BudgetRecord, usage: Option<BudgetUsage>) -> v1::Budget {
    let rule = match record.ledger.reservation {
        ReservationRule::Requested => v1::ReservationRule::Requested,
        ReservationRule::Incremental => v1::ReservationRule::Incremental,
        ReservationRule::WorstCase => v1::ReservationRule::WorstCase,
    };
    v1::Budget {
        reservation: (record.key.unit != BudgetUnit::Calls).then_some(rule.into()),
        key: Some(key_message(&record.key)),
        limit: record.ledger.limit,
        id: record.id.0,
        is_default: None,
        usage: usage.map(|usage| v1::BudgetUsage {
            spent: usage.spent,
            leased: usage.leased,
            left: usage.left,
            resets_ms: usage.resets_ms,
        }),
    }
}
