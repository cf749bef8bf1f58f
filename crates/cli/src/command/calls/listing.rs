//! Prints any number of records in bounded memory.

use chancery_admin::Failure;
use chancery_client::v1;

use super::{
    PAGE,
    view::{ACTION_COLUMNS, DETAIL_COLUMNS, RECORD_COLUMNS, RecordView},
};
use crate::output::{Column, Output, print};

/// One JSON array, or a table for each page of records.
pub struct Listing {
    output: Output,
    is_by_details: bool,
    waiting: Vec<RecordView>,
    has_printed: bool,
    /// Whether a call was known only by its method and host.
    has_unclassified: bool,
}

impl Listing {
    pub const fn new(output: Output, is_by_details: bool) -> Self {
        Self {
            output,
            is_by_details,
            waiting: Vec::new(),
            has_printed: false,
            has_unclassified: false,
        }
    }

    pub fn add(&mut self, record: v1::DetailedRecord) -> Result<(), Failure> {
        if self.waiting.len() == PAGE {
            self.flush()?;
        }
        self.has_unclassified |= record
            .details
            .as_ref()
            .is_some_and(|it| it.operations.is_empty() && it.path.is_empty());
        self.waiting.push(self.view(record));
        Ok(())
    }

    pub fn finish(mut self) -> Result<(), Failure> {
        if self.output.is_json() && !self.has_printed {
            return self.output.list(&self.waiting, &[]);
        }
        self.flush()?;
        if self.output.is_json() {
            print("]")?;
        } else if self.is_by_details && self.has_unclassified {
            self.output.note("to record more than a method and a host, run `chancery connection recording NAME --paths true`");
        }
        Ok(())
    }

    /// Prints a record at once, on a line of its own.
    pub fn event(&self, record: v1::DetailedRecord) -> Result<(), Failure> {
        let view = self.view(record);
        self.output
            .event(&view, &self.columns(true, std::slice::from_ref(&view)))
    }

    fn view(&self, mut record: v1::DetailedRecord) -> RecordView {
        // A search for changes also finds those that were recorded without details.
        if self.is_by_details && record.details.is_none() {
            record.details.get_or_insert_default().is_change = true;
        }
        RecordView::of(record)
    }

    fn flush(&mut self) -> Result<(), Failure> {
        let records = std::mem::take(&mut self.waiting);
        if !self.output.is_json() {
            let has_details = records.iter().any(|it| it.details.is_some());
            let mut columns = self.columns(has_details, &records);
            if self.is_by_details && records.iter().any(|it| !it.on_behalf_of.is_empty()) {
                columns.insert(2, ("for", "/on_behalf_of"));
            }
            return self.output.list(&records, &columns);
        }
        for record in &records {
            print(if self.has_printed { "," } else { "[" })?;
            self.has_printed = true;
            self.output.event(record, &[])?;
        }
        Ok(())
    }

    fn columns(&self, has_details: bool, records: &[RecordView]) -> Vec<Column> {
        let mut columns = match (self.is_by_details, has_details) {
            (true, _) => ACTION_COLUMNS.to_vec(),
            (false, true) => RECORD_COLUMNS.into_iter().chain(DETAIL_COLUMNS).collect(),
            (false, false) => RECORD_COLUMNS.to_vec(),
        };
        if records
            .iter()
            .flat_map(|it| &it.details)
            .any(|it| it.approval.is_some())
        {
            columns.extend([
                ("request", "/approval/number"),
                ("answered by", "/approval/answered_by"),
            ]);
        }
        columns
    }
}
