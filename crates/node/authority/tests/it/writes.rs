//! However large the state, a command changes a bounded number of its rows.

use crate::support::World;
use crate::support::histories::{config, history, setup_steps};
use chancery_authority::{
    Command, MAX_AGENT_GRANT_SETS, MAX_AGENT_OWNERS, MAX_KEYS, MAX_NODE_SIGNING_KEYS, MAX_NODES,
    MAX_TEMPLATES, Row, SWEPT_ROWS, State,
};
use proptest::prelude::*;

/// Maximum rows that a command writes besides signing keys, links and garbage: the clock, the
/// request, the command's subject and the cluster's counters. A batch registration adds one per
/// agent.
const OTHER_ROWS: usize = 8;

/// Signing keys that one command may change: there are never more than this.
const MOST_ISSUERS: usize = MAX_NODES * MAX_NODE_SIGNING_KEYS;

/// Links that one command may write: an agent and each of its keys, to each subject that covers it.
const MOST_LINKS: usize =
    (1 + MAX_KEYS) * (2 + MAX_AGENT_OWNERS + MAX_AGENT_GRANT_SETS + MAX_TEMPLATES);

/// Takes the changed rows, and counts them as (signing keys written, links written, other rows
/// written, rows deleted).
fn changed(state: &mut State) -> (usize, usize, usize, usize) {
    let changed = state.take_changed_rows();
    let rows: Vec<Row> = changed.iter().filter_map(|key| state.row(key)).collect();
    let count = |is_kind: fn(&&Row) -> bool| rows.iter().filter(is_kind).count();
    let issuers = count(|row| matches!(row, Row::SigningKey(_)));
    let links = count(|row| matches!(row, Row::Link(..)));
    (
        issuers,
        links,
        rows.len() - issuers - links,
        changed.len() - rows.len(),
    )
}

proptest! {
    #![proptest_config(config(64))]

    #[test]
    fn a_command_changes_a_bounded_number_of_rows(steps in history(60)) {
        let mut world = World::bootstrapped();
        for step in setup_steps().iter().chain(&steps) {
            let stamped = step.resolve(&mut world);
            let command = stamped.command.clone();
            let _ = world.apply(stamped);
            let (issuers, links, others, dropped) = changed(&mut world.state);
            prop_assert!(issuers <= MOST_ISSUERS);
            prop_assert!(links <= MOST_LINKS, "{links} links by {:?}", command);
            let fleet = match &command {
                Command::RegisterAgents(specs) => specs.len(),
                _ => 0,
            };
            prop_assert!(others <= OTHER_ROWS + fleet, "{others} rows by {:?}", command);
            prop_assert!(dropped <= SWEPT_ROWS + OTHER_ROWS, "{dropped} rows dropped");
        }
    }
}
