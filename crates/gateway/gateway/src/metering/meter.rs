//! Ties a model call's charge to its response.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use chancery_connection::operations::models::{Format, Metered};
use http::{header, response::Parts};

use super::{
    reader::Reader,
    report::{Cost, Report},
    stream_usage::Filter,
};
use crate::{budgets::Charge, connections::Connection, recording::OpenRecord};

/// How long to wait for the usage of a call whose reservation does not bound its cost.
pub(crate) const USAGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long to wait otherwise. Some clients hang up after the last word, just before the usage.
const GRACE: Duration = Duration::from_secs(1);

/// A model call that has been sent. Dropping it settles the charge and completes the record.
pub(crate) struct Meter {
    pub(crate) report: Report,
    charge: Charge,
    connection: Arc<Connection>,
    format: Format,
    is_bounded: bool,
    record: OpenRecord,
}

impl Meter {
    pub(crate) fn new(
        operation: Metered<'_>,
        connection: Arc<Connection>,
        charge: Charge,
        is_bounded: bool,
        record: OpenRecord,
    ) -> Self {
        Self {
            report: Report::default(),
            charge,
            connection,
            format: operation.format,
            record,
            is_bounded,
        }
    }

    /// How long to read on if the agent hangs up now. `None` if no budget needs the usage.
    pub(crate) fn read_on_for(&self) -> Option<Duration> {
        let limit = match self.is_bounded || self.report.is_final() {
            true => GRACE,
            false => USAGE_TIMEOUT,
        };
        self.charge.awaits_usage().then_some(limit)
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let charge = std::mem::take(&mut self.charge);
        let mut cost = std::mem::take(&mut self.report).cost();
        if let Cost::Exactly(usage) | Cost::AtLeast(usage) = &mut cost {
            self.connection.meters.count_usage(usage);
            // Bedrock's price depends on the ID in the path, not on the name that the model reports.
            if self.format == Format::Bedrock {
                usage.model.clear();
                for iteration in &mut usage.iterations {
                    iteration.model.clear();
                }
            }
        }
        match cost {
            Cost::Exactly(usage) => self.record.set_usage(&usage, charge.settle(&usage), false),
            Cost::AtLeast(usage) => {
                self.record
                    .set_usage(&usage, charge.settle_at_least(&usage), true)
            }
            Cost::Nothing => {
                charge.release();
                self.record.clear_usage();
            }
        }
    }
}

/// Meters an HTTP response.
pub(crate) struct BodyMeter {
    pub(crate) meter: Meter,
    reader: Reader,
    filter: Option<Filter>,
}

impl BodyMeter {
    /// `hides_usage` says that the gateway asked for the usage, and the agent did not.
    pub(crate) fn new(mut meter: Meter, head: &mut Parts, hides_usage: bool) -> Self {
        meter.report.read_head(head.status, &head.headers);
        let content_type = head.headers.get(header::CONTENT_TYPE);
        let reader = Reader::new(content_type.map(|it| it.as_bytes()).unwrap_or_default());
        let filter = (hides_usage && reader.has_server_sent_events()).then(Filter::default);
        if filter.is_some() {
            head.headers.remove(header::CONTENT_LENGTH);
        }
        Self {
            meter,
            reader,
            filter,
        }
    }

    pub(crate) const fn changes_length(&self) -> bool {
        self.filter.is_some()
    }

    /// Reads the next part of the body, and returns what the agent gets of it.
    pub(crate) fn pass(&mut self, data: Bytes, is_last: bool) -> Bytes {
        self.reader.read(&data, &mut self.meter.report);
        if is_last {
            self.meter.report.complete();
        }
        match &mut self.filter {
            Some(filter) => filter.apply(&data, is_last),
            None => data,
        }
    }
}
