//! Migrates the data of a release before the previous one, with all nodes stopped (decision 0092).
//!
//! ```text
//! every node    position   copies its data, and marks it so that no old binary opens it
//! the source    migrate    replays its log, and replaces its state
//! the others    install    replace their state by a snapshot of the source's
//! ```
//!
//! Nodes never migrate separately: they would replay different entries, and their states would
//! differ. Each keeps its vote. Replacing the state is atomic, and every step can be repeated.

mod position;
mod replay;
mod snapshot;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use chancery_authority::{Command, MIN_CLUSTER_VERSION, State, Table};
use chancery_credential::{NodeNumber, Subject};
use chancery_storage::ReadOnlyStores;
use openraft::{EntryPayload, entry::RaftEntry as _};

pub use position::LogPosition;
pub(crate) use replay::{Replay, unapplied};
pub use snapshot::MigratedSnapshot;

use crate::{
    codec::{AppliedRecord, decode_row, decode_stamped},
    error::StartError,
    options::DirectoryIdentity,
    raft::{Entry, LogId, Membership, StoredMembership},
    state_machine::{Loaded, load},
};

const GUIDE: &str = "see docs/operations/upgrade.md";

/// The data of a stopped node that needs a migration. The directory is locked while this exists.
pub struct OlderData {
    identity: DirectoryIdentity,
    stores: ReadOnlyStores,
    version: u32,
    replay: Replay,
    /// The last entry and the latest membership, including entries that the node had not applied.
    last: LogId,
    membership: Membership,
}

/// The result of a migration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Migrated {
    /// The cluster version of the older data.
    pub from_version: u32,
    /// The first revision of the migrated state.
    pub revision: u64,
    /// The copy of the older data.
    pub copy: PathBuf,
    /// What the operator should check.
    pub warnings: Vec<String>,
}

impl OlderData {
    /// Reads a stopped node's data and replays its log in memory, without changing a file. Returns
    /// `None` if the data needs no migration, and then completes an interrupted one.
    ///
    /// # Errors
    /// The node is running, there is no data directory, or it is damaged.
    pub fn open(path: &Path) -> Result<Option<Self>, StartError> {
        let (identity, stores) = open_stopped(path)?;
        if !needs_migration(&stores)? {
            stores.directory().end_migration()?;
            return Ok(None);
        }
        let Loaded { state, position } =
            load(stores.rows(), stores.applied(), identity.cluster_id)?;
        let version = state.version();
        let mut next_key = state.next_key_number();
        let mut replay = Replay {
            state,
            ..Replay::default()
        };
        let (mut last, mut membership) = (position.last, position.membership.membership().clone());
        for entry in unapplied(&stores) {
            let entry = entry?;
            replay.follow(&entry)?;
            last = Some(entry.log_id());
            if let EntryPayload::Membership(changed) = entry.payload {
                membership = changed;
            }
        }
        replay.migrate_rows();
        // Verifiers may know a key that today's rules have refused, so its number is never reused.
        for entry in &replay.entries {
            next_key += u32::from(matches!(entry.command, Command::OpenSigningKey(_)));
        }
        replay.state.skip_key_numbers(next_key);
        replay.state.validate().map_err(io::Error::other)?;
        Ok(Some(Self {
            identity,
            stores,
            version,
            replay,
            last: last.ok_or_else(|| io::Error::other("the state has no log position"))?,
            membership,
        }))
    }

    /// Migrates the data of a cluster's only node, if it needs that.
    ///
    /// # Errors
    /// [`StartError::Migration`] with the steps to take if the node has peers. Nothing is changed
    /// then.
    pub fn migrate_alone(path: &Path) -> Result<Option<Migrated>, StartError> {
        let Some(older) = Self::open(path)? else {
            return Ok(None);
        };
        if older.members() != BTreeSet::from([older.identity.node]) {
            return Err(StartError::Migration(older.steps()?));
        }
        let position = older.position(&BTreeSet::new())?;
        older.migrate(&[position]).map(Some)
    }

    /// The members of the cluster, according to this node's log.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeNumber> {
        position::members(&self.membership)
    }

    /// The name of a node, if this node's data knows it.
    #[must_use]
    pub fn name_of(&self, node: NodeNumber) -> Option<&str> {
        self.replay.state.node(node).map(|node| node.name.as_str())
    }

    /// What to do with older data that this node cannot migrate alone.
    fn steps(&self) -> Result<String, StartError> {
        if self.given_position()?.is_some() {
            return Ok(format!(
                "this node's migration has begun, but is not finished. Finish it with `chancery \
                 cluster migrate write` or `install`, or abandon it: {GUIDE}"
            ));
        }
        let what = match self.version < MIN_CLUSTER_VERSION {
            true => format!("has cluster version {}", self.version),
            false => "is from before the shared ES256 key signed".to_owned(),
        };
        Ok(format!(
            "this node's data {what}, so it needs a migration. Nothing was changed. Stop every \
             node, and run `chancery cluster migrate position` on each. Then run `chancery cluster \
             migrate write` on one node, and `chancery cluster migrate install` on the others. To \
             avoid the downtime, run release 0.12.0 on every node instead, raise the cluster \
             version, and wait three hours. If the other nodes already run this release, stop none of \
             them: run this node with 0.12.0 until it has caught up, or replace it. For details, {GUIDE}"
        ))
    }

    /// Returns the node's position, for a migration without the `omitted` nodes. From now on, no
    /// earlier release opens the directory.
    ///
    /// The set of omitted nodes can only grow, and a node installs only a snapshot that was made from
    /// its latest position. So if two nodes migrate as sources, the later one has removed every node
    /// that has the earlier snapshot, and those are too few to elect a leader.
    ///
    /// # Errors
    /// The nodes cannot be omitted, or a disk I/O error.
    pub fn position(&self, omitted: &BTreeSet<NodeNumber>) -> Result<LogPosition, StartError> {
        let node = self.identity.node;
        if omitted.contains(&node) {
            return Err(refused(format_args!("node {node} cannot leave itself out")));
        }
        let given = self.given_position()?;
        if let Some(other) =
            (given.iter()).find_map(|given| given.omitted.difference(omitted).next())
        {
            return Err(refused(format_args!(
                "node {other} was left out before, and must stay out: add `--without {other}`, and \
                 add that machine as a new node after the migration"
            )));
        }
        if self.membership.voter_ids().any(|voter| voter == node.0) {
            position::check_majority(&self.membership, omitted).map_err(refused)?;
        }
        let leader = self.last.leader_id;
        // An interrupted installation may have shortened the log, but does not change the promise.
        let logged = [leader.term, leader.node_id, self.last.index];
        let position = LogPosition {
            cluster_id: self.identity.cluster_id,
            node,
            last: given.map_or(logged, |given| given.last),
            omitted: omitted.clone(),
        };
        let directory = self.stores.directory();
        directory.begin_migration(position.to_string().as_bytes())?;
        Ok(position)
    }

    /// The position that this node has last given, if its migration has begun.
    fn given_position(&self) -> Result<Option<LogPosition>, StartError> {
        let directory = self.stores.directory();
        if !directory.is_migrating()? {
            return Ok(None);
        }
        let positions = snapshot::read_positions(&directory.migration_record()?)?;
        Ok(positions
            .into_iter()
            .find(|it| it.node == self.identity.node))
    }

    fn required_position(&self) -> Result<LogPosition, StartError> {
        self.given_position()?.ok_or_else(|| {
            refused(
                "this node has given no position; run `chancery cluster migrate position` first",
            )
        })
    }

    /// Migrates this node's data for the whole cluster, given the position of every member that is not
    /// omitted. The others then install its [`MigratedSnapshot`].
    ///
    /// # Errors
    /// This node is not the source that the positions determine, or a disk I/O error.
    pub fn migrate(mut self, positions: &[LogPosition]) -> Result<Migrated, StartError> {
        let own = self.required_position()?;
        own.check_source(positions, &self.membership)
            .map_err(refused)?;
        let reason = format!("migrated offline from cluster version {}", self.version);
        let mut commands = self.replay.state.last_migration_commands(&own.omitted);
        if self.replay.warn_of_refused_removal() {
            commands.push(Command::Suspend(Subject::Everything));
        }
        for command in commands {
            self.replay.carry_out(own.node, command, &reason)?;
        }
        // The term stays that of the last entry. If other nodes have returned to their old release,
        // any write that they acknowledge has a later term, so this node cannot win an election.
        let revision = self.replay.state.revision().0;
        let last = LogId::new(self.last.leader_id, revision);
        let record = AppliedRecord {
            last: Some(last),
            membership: StoredMembership::new(Some(last), without(&self.membership, &own.omitted)?),
            digest: self.replay.state.digest(),
            differs_at: None,
        };
        let migrated = Migrated {
            from_version: self.version,
            revision,
            copy: self.stores.directory().copy_path(),
            warnings: std::mem::take(&mut self.replay.warnings),
        };
        let replay = std::mem::take(&mut self.replay);
        self.replace_state(positions, &record, |store, staged| {
            Ok(snapshot::stage_replayed(&replay, store, staged)?)
        })?;
        Ok(migrated)
    }
}

fn refused(why: impl std::fmt::Display) -> StartError {
    StartError::Migration(format!("{why}. Nothing was changed"))
}

/// Opens the data directory of a stopped node for reading.
pub(crate) fn open_stopped(path: &Path) -> Result<(DirectoryIdentity, ReadOnlyStores), StartError> {
    let identity = DirectoryIdentity::of_directory(path)?.ok_or_else(|| {
        chancery_storage::Error::NotAMember {
            path: path.to_owned(),
        }
    })?;
    Ok((identity, ReadOnlyStores::open(path, &identity.marker())?))
}

/// Decides from a few rows and entries, because this runs at every start.
fn needs_migration(stores: &ReadOnlyStores) -> io::Result<bool> {
    let mut state = State::default();
    for table in [Table::Meta, Table::Version, Table::SigningKey] {
        for row in stores.scan(table as u8) {
            state.load_row(decode_row(row?.value)?);
        }
    }
    if state.version() > 1 || state.signing_keys().next().is_some() {
        return Ok(!state.is_current());
    }
    // The state is empty or has just been created, as after a power failure, so the log decides.
    for entry in unapplied(stores) {
        if let Some(is_older) = begins_older_log(&entry?)? {
            return Ok(is_older);
        }
    }
    Ok(state.is_bootstrapped())
}

/// Whether a log that begins with this entry needs the rules of an older release. `None` if the next
/// entry decides.
pub(crate) fn begins_older_log(entry: &Entry) -> io::Result<Option<bool>> {
    let EntryPayload::Normal(command) = &entry.payload else {
        return Ok(None);
    };
    Ok(match decode_stamped(command.0.clone())?.command {
        command if !State::default().has_rules_for(&command) => Some(true),
        Command::RaiseVersion(_) => Some(false),
        Command::Bootstrap(bootstrap) => bootstrap.version.map(|_| false),
        _ => None,
    })
}

fn without(membership: &Membership, omitted: &BTreeSet<NodeNumber>) -> io::Result<Membership> {
    let stays = |node: &u64| !omitted.contains(&NodeNumber(*node));
    let voters = membership.get_joint_config().iter();
    let voters = voters.map(|voters| voters.iter().copied().filter(stays).collect());
    let nodes = membership.nodes().filter(|(node, _)| stays(node));
    let nodes: std::collections::BTreeMap<_, _> =
        nodes.map(|(node, it)| (*node, it.clone())).collect();
    Membership::new(voters.collect(), nodes).map_err(io::Error::other)
}
