//! Migrates the data of a development cluster whose several nodes ran an older release.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use chancery_admin::{Failure, Notes};
use chancery_admission::{JoinBundle, data_directory};
use chancery_backup::{LogPosition, MigratedSnapshot, OlderData};
use chancery_credential::NodeNumber;

use crate::DevDirectory;

/// Takes the steps of `chancery cluster migrate` that are left, on all nodes.
pub(crate) fn migrate(directory: &DevDirectory, notes: Notes) -> Result<(), Failure> {
    let mut older = Vec::new();
    let mut migrated = None;
    for number in 1..=directory.node_count() {
        let data = data_directory(&directory.node(number));
        if OlderData::open(&data)?.is_some() {
            older.push((JoinBundle::load(&directory.node(number))?.node, data));
        } else if let Some(positions) = MigratedSnapshot::positions_of(&data)? {
            migrated = Some((data, positions));
        }
    }
    if migrated.is_none() {
        migrated = migrate_source(&older, notes)?;
    }
    let Some((source, positions)) = migrated else {
        return Ok(());
    };
    for (node, data) in older {
        if data != source && positions.iter().any(|position| position.node == node) {
            let mut snapshot = MigratedSnapshot::open(&source, &positions)?;
            MigratedSnapshot::install(&data, || Ok(snapshot.next_rows()?))?;
        }
    }
    Ok(())
}

/// Migrates the node with the longest log. Returns its data directory, and the members' positions.
fn migrate_source(
    nodes: &[(NodeNumber, PathBuf)],
    notes: Notes,
) -> Result<Option<(PathBuf, Vec<LogPosition>)>, Failure> {
    let (mut positions, mut opened) = (Vec::new(), BTreeMap::new());
    for (node, data) in nodes {
        if let Some(older) = OlderData::open(data)? {
            positions.push(older.position(&BTreeSet::new())?);
            opened.insert(*node, (data, older));
        }
    }
    let source = LogPosition::source(&positions).and_then(|source| opened.remove(&source.node));
    let Some((data, older)) = source else {
        return Ok(None);
    };
    let members = older.members();
    positions.retain(|position| members.contains(&position.node));
    let migrated = older.migrate(&positions)?;
    notes.note_always("migrated the cluster's data from an older release");
    for warning in migrated.warnings {
        notes.note_always(&format!("warning: {warning}"));
    }
    Ok(Some((data.clone(), positions)))
}
