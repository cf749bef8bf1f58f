//! What gateways record about a connection's calls.

use std::fmt;
use std::sync::Arc;

use chancery_credential::ConnectionName;

use super::ConnectionRecord;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::row::Row;
use crate::transition::{Transition, refuse};

/// The first cluster version with recording settings, detailed records and heads of call logs.
pub const RECORDING_SINCE: u32 = 16;

/// A connection's recording settings. The default, which older connections keep, stores no path and
/// no argument.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Recording {
    /// Whether the arguments that name resources are recorded.
    pub resources: bool,
    /// Whether paths are recorded.
    pub paths: bool,
    /// Whether a change is refused unless its record is stored first.
    pub required: bool,
}

impl fmt::Display for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resources,
            paths,
            required,
        } = *self;
        f.write_str("operations")?;
        for (is_set, name) in [
            (resources, "+resources"),
            (paths, "+paths"),
            (required, "+required"),
        ] {
            if is_set {
                f.write_str(name)?;
            }
        }
        Ok(())
    }
}

impl State {
    /// A connection's recording settings, or those that it would be created with.
    pub(crate) fn recording(&self, name: &ConnectionName) -> Recording {
        let initial = Recording {
            resources: self.version() >= RECORDING_SINCE,
            ..Recording::default()
        };
        self.connection(name.as_str())
            .map_or(initial, |it| it.recording)
    }
}

impl Transition<'_> {
    pub(crate) fn put_recording(
        &mut self,
        name: &ConnectionName,
        recording: Recording,
    ) -> Result<Answer, Rejection> {
        let record = self.state.connection(name.as_str());
        let Some(record) = record.filter(|it| it.current.is_some()).cloned() else {
            return refuse(Reason::ConnectionUnknown, name);
        };
        if record.recording != recording {
            self.put(Row::Connection(Arc::new(ConnectionRecord {
                recording,
                changed_at: self.revision,
                ..ConnectionRecord::clone(&record)
            })));
            self.emit(Event::ConnectionsChanged);
        }
        Ok(Answer::Nothing)
    }
}
