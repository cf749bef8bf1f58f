//! Reads a state from its rows: at the start, and from a snapshot before it replaces the current
//! state.

use std::io;

use chancery_authority::{MIN_CLUSTER_VERSION, Row, State, StateLoader, Table};
use chancery_credential::{ClusterId, Revision};
use chancery_storage::{Applied, Row as StoredRow, Rows};

use crate::{
    codec::{AppliedRecord, Undecodable, decode_applied, decode_row},
    disk_work::read_ahead,
    history,
    published::Position,
    transparency_log,
};

/// A state, and its position in the log.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(crate) state: State,
    pub(crate) position: Position,
}

/// Why the stored rows cannot be loaded as this cluster's state.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LoadError {
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Undecodable(#[from] Undecodable),
    /// The rows include a table that this build does not know. Skipping it would lose data.
    #[error(
        "the state has rows of table {0}, which this build does not know: upgrade this node to the \
         build that the rest of the cluster runs"
    )]
    UnknownTable(u8),
    /// This node's state diverged from the majority's at this revision, so it must not be served.
    #[error(
        "at revision {0} this node's state differed from that of most voters, so something on this \
         machine is faulty: remove this node, check the machine, and add a replacement node"
    )]
    Differs(Revision),
    /// The leader has sent entries or a snapshot from before [`MIN_CLUSTER_VERSION`].
    #[error(
        "the leader has sent data of cluster version {0}, but this build needs version \
         {MIN_CLUSTER_VERSION} or later: finish the upgrade of the other nodes \
         (docs/operations/upgrade.md)"
    )]
    OlderVersion(u32),
    #[error("this node's stored state is inconsistent: {0}")]
    Incoherent(String),
    #[error(
        "this node's join bundle has cluster ID {own}, but its data has cluster ID {found}: use a \
         data directory and a join bundle that belong together"
    )]
    OtherClusterId { own: ClusterId, found: ClusterId },
}

impl From<LoadError> for io::Error {
    fn from(unfit: LoadError) -> Self {
        match unfit {
            LoadError::Disk(error) => error,
            unfit => Self::new(io::ErrorKind::InvalidData, unfit),
        }
    }
}

/// Reads all rows, and checks that they match the record that was written with them.
pub(crate) fn load(
    rows: Rows,
    applied: Option<Applied>,
    cluster_id: ClusterId,
) -> Result<Loaded, LoadError> {
    let mut loader = StateLoader::default();
    // Stop at the transparency log and audit log tables, which come last and are not state.
    let is_state = |row: &StoredRow| !matches!(row.table, transparency_log::TABLE | history::TABLE);
    let rows = (rows.without_tally()).take_while(move |row| row.as_ref().map_or(true, is_state));
    read_ahead(
        rows,
        |row| decode(row.map_err(io::Error::from)?),
        |row| row.map(|row| loader.add(row)),
    )?;
    let record = applied
        .map(|applied| decode_applied(applied.meta))
        .transpose()?;
    if let Some(at) = record.as_ref().and_then(|record| record.differs_at) {
        return Err(LoadError::Differs(at));
    }
    let state = (loader.finish()).map_err(|broken| LoadError::Incoherent(broken.to_string()))?;
    check(&state, record.as_ref(), cluster_id)?;
    let position = record.map_or_else(Position::default, |record| Position {
        last: record.last,
        membership: record.membership,
        term_began: record.last,
    });
    Ok(Loaded { state, position })
}

fn decode(row: StoredRow) -> Result<Row, LoadError> {
    if !Table::ALL.iter().any(|table| *table as u8 == row.table) {
        return Err(LoadError::UnknownTable(row.table));
    }
    Ok(decode_row(row.value)?)
}

fn check(
    state: &State,
    record: Option<&AppliedRecord>,
    cluster_id: ClusterId,
) -> Result<(), LoadError> {
    let incoherent = |why: String| Err(LoadError::Incoherent(why));
    let rows = state.revision().0;
    let recorded = record
        .and_then(|record| record.last)
        .map_or(0, |last| last.index);
    if rows != recorded {
        return incoherent(format!(
            "the stored rows are at revision {rows}, but the stored metadata says revision \
             {recorded}"
        ));
    }
    if record.is_some_and(|record| record.digest != state.digest()) {
        return incoherent("rows are missing, or have changed since they were written".into());
    }
    check_cluster_id(state, cluster_id)
}

/// Returns an error if the state has a different cluster ID than the one that this node joined.
pub(super) fn check_cluster_id(state: &State, own: ClusterId) -> Result<(), LoadError> {
    match state.cluster_id() {
        Some(found) if found != own => Err(LoadError::OtherClusterId { own, found }),
        _ => Ok(()),
    }
}
