//! Builds a state from all its rows. The maps with an entry for each agent are built once, from
//! sorted lists, which avoids a search for each row and leaves no spare capacity.

use std::sync::Arc;

use chancery_credential::{KeyThumbprint, SpiffeId};

use crate::agent::AgentRecord;
use crate::state::State;
use crate::state::row::Row;
use crate::state::validate::{Broken, ensure};

/// Takes the rows of one state, in any order.
#[derive(Debug, Default)]
pub struct StateLoader {
    state: State,
    agents: Vec<(SpiffeId, Arc<AgentRecord>)>,
    keys: Vec<(KeyThumbprint, SpiffeId)>,
}

impl StateLoader {
    /// Adds a row.
    pub fn add(&mut self, row: Row) {
        if !matches!(row, Row::Agent(_)) {
            return self.state.load_row(row);
        }
        if let Row::Agent(agent) = self.state.tables.count_in(row) {
            self.keys
                .extend(agent.keys.iter().map(|key| (*key, agent.id.clone())));
            self.agents.push((agent.id.clone(), agent));
        }
    }

    /// The state. It satisfies [`State::validate`].
    ///
    /// # Errors
    /// The first invariant that the rows violate.
    pub fn finish(self) -> Result<State, Broken> {
        let Self {
            mut state,
            agents,
            keys,
        } = self;
        let rows = agents.len();
        state.tables.agents = agents.into_iter().collect();
        ensure(
            state.tables.agents.len() == rows,
            "an agent is stored twice",
        )?;
        state.tables.keys.load_agents(keys);
        state.validate_rows()?;
        Ok(state)
    }
}
