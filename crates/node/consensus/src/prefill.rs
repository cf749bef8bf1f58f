//! Fills a registry with many agents, for benchmarks. They are written directly into the state of a
//! stopped node. Other nodes would not have them, so the node has to be the only one of its
//! cluster.

use std::{io, path::Path, sync::Arc};

use chancery_authority::{AgentRecord, Row, State};
use chancery_storage::{Applied, DataDirectory, RowWrite};

use crate::{
    codec::{AppliedRecord, encode_key, encode_row},
    options::DirectoryIdentity,
    published::Position,
    state_machine::{Loaded, applied_of, load},
};

/// Rows written at once.
const BATCH: usize = 10_000;

/// Registers agents in the data directory of a node. Their owners and grant sets have to exist
/// there.
///
/// # Errors
/// The node is running, or its disk fails.
pub fn prefill(
    data: &Path,
    identity: &DirectoryIdentity,
    agents: impl IntoIterator<Item = AgentRecord>,
) -> io::Result<()> {
    let directory = DataDirectory::open(data, &identity.marker())?;
    let (_log, store) = directory.open_stores()?;
    let Loaded {
        mut state,
        position,
    } = load(store.rows(), store.applied(), identity.cluster_id)?;
    let mut agents = agents.into_iter();
    loop {
        let batch: Vec<RowWrite> = (agents.by_ref().take(BATCH))
            .map(|agent| register(&mut state, agent))
            .collect();
        if batch.is_empty() {
            return Ok(store.sync().map(drop)?);
        }
        store.write(batch, applied(&position, &state))?;
    }
}

fn register(state: &mut State, agent: AgentRecord) -> RowWrite {
    let row = Row::Agent(Arc::new(agent));
    let key = row.key();
    let write = RowWrite {
        table: key.table() as u8,
        key: encode_key(&key),
        value: Some(encode_row(&row)),
    };
    state.load_row(row);
    write
}

fn applied(position: &Position, state: &State) -> Applied {
    applied_of(&AppliedRecord {
        last: position.last,
        membership: position.membership.clone(),
        digest: state.digest(),
        differs_at: None,
    })
}
