//! `LeaseBudgets`: one log command for all of a gateway's reports. The response is read from the
//! state after that command, so a retry needs no stored response.

use std::{collections::BTreeSet, time::Duration};

use chancery_authority::{
    BudgetRecord, Command, MAX_SLICE_REPORTS, OverdraftClaim, OverdraftState, SliceReport, State,
};
use chancery_credential::{ConsistencyToken, Revision};
use chancery_server_listener::caller::Caller;
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

use super::Budgets;
use crate::gateways::gateway_key;

/// The maximum size of a `LeaseBudgets` request in bytes. Each slice report takes at most 76, beside its
/// person's ID.
pub(crate) const LEASE_REQUEST_BYTES: usize = MAX_SLICE_REPORTS * 78 + (256 << 10);

impl Budgets {
    pub(super) async fn lease(
        &self,
        caller: &Caller,
        request: &v1::LeaseBudgetsRequest,
    ) -> Result<Vec<v1::SliceLease>, Status> {
        let replica = &self.replica;
        gateway_key(replica, caller)?;
        let reports = read_reports(&request.reports)?;
        // Budget IDs are unique only under one cluster ID, so the consistency token is required.
        let token = &request.consistency_token;
        parse::field::<ConsistencyToken>("consistency_token", token)?;
        replica.wait_for_token("consistency_token", token).await?;
        if reports.is_empty() {
            return Ok(Vec::new());
        }
        let command = Command::LeaseBudgets(reports.clone());
        replica.command(caller, None, command).await?;
        let find = |state: &State| {
            let budgets: Vec<_> = reports.iter().map(|it| state.reported_budget(it)).collect();
            (budgets, state.wall_clock_ms())
        };
        let ((budgets, now_ms), _) = replica.read_state(find).await?;
        let leases = budgets
            .iter()
            .zip(&request.reports)
            .map(|(budget, report)| {
                let lease = budget
                    .as_ref()
                    .map(|budget| lease_message(budget, report.slice, now_ms));
                lease.unwrap_or_default()
            });
        Ok(leases.collect())
    }
}

fn read_reports(reports: &[v1::SliceReport]) -> Result<Vec<SliceReport>, Status> {
    if reports.len() > MAX_SLICE_REPORTS {
        let why = format_args!("the list has more than {MAX_SLICE_REPORTS} entries");
        return Err(parse::invalid("reports", why));
    }
    let mut seen = BTreeSet::new();
    if let Some(second) = reports
        .iter()
        .find(|it| !seen.insert((it.budget, &it.person)))
    {
        let why = format!("budget {} has more than one report", second.budget);
        return Err(parse::invalid("reports", why));
    }
    let reports = reports.iter().map(|report| {
        Ok(SliceReport {
            budget: Revision(report.budget),
            person: report
                .person
                .as_ref()
                .map(|id| parse::field("reports.person", id))
                .transpose()?,
            slice: report.slice,
            sequence: report.sequence,
            spent: report.spent,
            wanted: report.wanted,
            needed: report.needed,
            is_new: report.is_new,
            overdraft: match report.overdraft() {
                v1::OverdraftClaim::Unspecified => OverdraftClaim::None,
                v1::OverdraftClaim::Wanted => OverdraftClaim::Wanted,
                v1::OverdraftClaim::InUse => OverdraftClaim::InUse,
            },
        })
    });
    reports.collect()
}

/// Builds the response for one leased slice. `now_ms` is the time of a log entry written after the
/// gateway sent its request. The gateway counts `resets_in` from when it sent the request, so its
/// slice ends no later than the period.
fn lease_message(budget: &BudgetRecord, slice: u64, now_ms: u64) -> v1::SliceLease {
    let lease = budget.ledger.lease(slice, now_ms);
    // Log time is rounded down to milliseconds.
    let resets_in = Duration::from_millis(lease.resets_ms.saturating_sub(now_ms).saturating_sub(1));
    v1::SliceLease {
        size: lease.size,
        sequence: lease.sequence,
        unleased: lease.unleased,
        left: lease.left,
        resets_ms: lease.resets_ms,
        resets_in: resets_in.try_into().ok(),
        overdraft: match lease.overdraft {
            OverdraftState::Unavailable => None,
            OverdraftState::Available => Some(v1::OverdraftState::Available.into()),
            OverdraftState::Granted => Some(v1::OverdraftState::Granted.into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_full_lease_request_fits_and_excess_or_duplicate_reports_are_rejected() {
        let report = |number| v1::SliceReport {
            budget: u64::MAX - number,
            slice: u64::MAX,
            sequence: u64::MAX,
            spent: u64::MAX,
            wanted: u64::MAX,
            needed: u64::MAX,
            is_new: true,
            overdraft: Some(2),
            person: None,
        };
        let mut request = v1::LeaseBudgetsRequest {
            reports: (0..MAX_SLICE_REPORTS as u64).map(report).collect(),
            consistency_token: "0".repeat(100),
        };
        assert!(request.encoded_len() <= LEASE_REQUEST_BYTES);
        assert!(read_reports(&request.reports).is_ok());
        request.reports.push(report(u64::MAX));
        assert!(read_reports(&request.reports).is_err());
        assert!(read_reports(&[report(1), report(2), report(1)]).is_err());
    }
}
