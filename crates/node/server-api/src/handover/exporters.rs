//! The last report of each exporter, from which `chancery doctor` finds those that have stalled.

use std::{collections::VecDeque, time::Duration};

use chancery_revocation::BootTime;
use chancery_server_replica::parse;
use chancery_wire::v1;
use parking_lot::Mutex;
use tonic::Status;

const MAX_EXPORTERS: usize = 64;
const MAX_DESTINATION_BYTES: usize = 4_096;
/// How long a silent exporter is listed, if nobody retires it.
const REMEMBERED_FOR: Duration = Duration::from_secs(7 * 86_400);

/// The reports with their times, oldest first.
#[derive(Default)]
pub(crate) struct Exporters(Mutex<VecDeque<(v1::ReportExporterRequest, BootTime)>>);

impl Exporters {
    pub(super) fn report(
        &self,
        report: v1::ReportExporterRequest,
        now: BootTime,
    ) -> Result<(), Status> {
        if !(1..=MAX_DESTINATION_BYTES).contains(&report.destination.len()) {
            let why = format!("the value must have 1 to {MAX_DESTINATION_BYTES} bytes");
            return Err(parse::invalid("destination", why));
        }
        if report.state.len() > MAX_DESTINATION_BYTES {
            let why = format!("the value must have at most {MAX_DESTINATION_BYTES} bytes");
            return Err(parse::invalid("state", why));
        }
        let mut reports = self.0.lock();
        reports.retain(|(it, _)| it.destination != report.destination || it.state != report.state);
        if !report.retired {
            reports.push_back((report, now));
        }
        if reports.len() > MAX_EXPORTERS {
            reports.pop_front();
        }
        Ok(())
    }

    pub(super) fn list(&self, now: BootTime) -> Vec<v1::ExporterStatus> {
        let mut listed = Vec::new();
        for (report, at) in self.0.lock().iter() {
            let age = now.since(*at).unwrap_or_default();
            if age < REMEMBERED_FOR {
                let mut status = v1::ExporterStatus::default();
                (status.destination, status.delay_ms) =
                    (report.destination.clone(), report.delay_ms);
                status.state.clone_from(&report.state);
                status.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                listed.push(status);
            }
        }
        listed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_are_limited_in_size_number_and_age() {
        let exporters = Exporters::default();
        let report = |destination: String| {
            let report = v1::ReportExporterRequest {
                destination,
                ..Default::default()
            };
            exporters.report(report, BootTime(0))
        };
        assert!(report("x".repeat(MAX_DESTINATION_BYTES + 1)).is_err());
        for number in 0..2 * MAX_EXPORTERS {
            report(number.to_string()).unwrap();
        }
        let listed = exporters.list(BootTime(0).plus(Duration::from_secs(1)));
        assert_eq!((listed.len(), listed[0].age_ms), (MAX_EXPORTERS, 1_000));
        assert_eq!(exporters.list(BootTime(0).plus(REMEMBERED_FOR)), []);
    }
}
