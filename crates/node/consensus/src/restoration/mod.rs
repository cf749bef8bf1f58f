//! Creates the data directory of a restored cluster's first node, under a new cluster ID, from the
//! rows of a backup or of a surviving node. It contacts no other node, because it is meant for when
//! there is none.

mod inheritance;
mod survivor;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use chancery_authority::{Answer, Command, NodeSpec, Reason, Stamped, State};
use chancery_credential::{KeyThumbprint, NodeNumber, PrincipalName, Revision, Subject};
use chancery_storage::{DataDirectory, Row, StagedState, StateStore};
use openraft::vote::RaftLeaderId as _;

pub use inheritance::Inheritance;
pub use survivor::Survivor;

use crate::{
    codec::{AppliedRecord, encode_key, encode_row},
    error::StartError,
    history::{self, HistoryBounds, HistoryEntry},
    migration::Replay,
    options::DirectoryIdentity,
    peer_record::PeerRecord,
    raft::{CommittedLeaderId, LogId, Membership, StoredMembership},
    state_machine::applied_of,
};

/// Rows that are written at once.
const BATCH: usize = 1_024;

/// A restore in progress, which fills a new data directory with the previous cluster's rows.
pub struct Restoration {
    identity: DirectoryIdentity,
    inherited: Inheritance,
    staged: StagedState,
    store: StateStore,
    _directory: DataDirectory,
}

/// The first node of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FirstNode {
    /// A node that was not a member of the previous cluster.
    New(NodeSpec),
    /// The only surviving node of the previous cluster. It keeps its number.
    Survivor,
}

/// Who controls a restored cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operators {
    /// The key of the operator who restores the cluster. A restored cluster starts suspended, and
    /// only this operator may resume it ([`State::reserve_resumption`]).
    ///
    /// The operator must have permission to resume the cluster, and no expiry date. Otherwise, or
    /// if this is `None`, the first admin in `admin_keys` who qualifies gets that right.
    pub restorer: Option<KeyThumbprint>,
    /// The admins whose keys the restore replaces, each with their new and only key.
    pub admin_keys: Vec<(PrincipalName, KeyThumbprint)>,
}

/// A summary of a completed restore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The last revision of the previous cluster that was restored.
    pub previous: Revision,
    /// The first revision of the restored cluster.
    pub revision: Revision,
    /// The cluster version: that of the previous cluster, unless its data was migrated.
    pub version: u32,
    /// What the operator should check before resuming the cluster.
    pub warnings: Vec<String>,
    /// How many agents are registered.
    pub agents: usize,
    /// The only operator who may resume the cluster; `None` if every responder may.
    pub resumed_by: Option<PrincipalName>,
    /// The admins whose keys were replaced.
    pub replaced_admins: Vec<PrincipalName>,
    /// Whether two-person approval is on.
    pub needs_approval: bool,
    /// The host names that every node's TLS server certificate must cover.
    pub required_names: Vec<String>,
}

impl Restoration {
    /// Creates the data directory of the restored cluster's first node.
    ///
    /// # Errors
    /// There is one already, or it cannot be created.
    pub fn begin(path: &Path, identity: DirectoryIdentity) -> Result<Self, StartError> {
        let directory = DataDirectory::create(path, &identity.marker())?;
        let (_, store) = directory.open_stores()?;
        Ok(Self {
            identity,
            inherited: Inheritance::default(),
            staged: store.stage()?,
            store,
            _directory: directory,
        })
    }

    /// Adds rows of the previous cluster.
    ///
    /// # Errors
    /// A disk I/O error, or a row that this build cannot read.
    pub fn add(&mut self, rows: Vec<Row>) -> io::Result<()> {
        let history = self.inherited.add(rows)?;
        Ok(self.staged.push(history)?)
    }

    /// Creates the restored cluster from the state rows that were added, and syncs it to disk.
    /// `reason` is written to the audit log, and says where the rows came from.
    ///
    /// # Errors A disk I/O error; `InvalidData` if the rows do not form a valid state;
    /// `InvalidInput` if an admin's key cannot be replaced.
    pub fn finish(
        mut self,
        first: &FirstNode,
        reason: &str,
        operators: &Operators,
    ) -> io::Result<Restored> {
        let DirectoryIdentity {
            cluster_id, node, ..
        } = self.identity;
        let previous = self.inherited.state().revision();
        let survivor = matches!(first, FirstNode::Survivor).then_some(node);
        self.inherited.succeed(cluster_id, survivor)?;
        self.inherited.replay.warn_of_refused_removal();
        let Replay {
            mut state,
            mut entries,
            warnings,
            ..
        } = self.inherited.replay;
        if let FirstNode::New(spec) = first {
            let number = state.admit_first(spec);
            let number = number.map_err(|rejection| invalid(rejection.to_string()))?;
            if number != node {
                return Err(invalid(format!(
                    "the first node of the restored cluster must be node {number}, but this is \
                     node {node}"
                )));
            }
        }
        let suspension = Command::Suspend(Subject::Everything);
        entries.push(offline_entry(&state, node, suspension, reason));
        for (name, key) in &operators.admin_keys {
            entries.push(replace_admin_key(&mut state, self.identity, name, *key)?);
        }
        let new_keys = operators.admin_keys.iter().map(|(_, key)| key);
        let mut restorers = operators.restorer.iter().chain(new_keys);
        let resumed_by = restorers.find_map(|key| state.reserve_resumption(key));

        let revision = state.revision();
        stage_state(&state, &mut self.staged)?;
        let applied = applied_of(&AppliedRecord {
            last: Some(first_log_id(node, revision)),
            membership: only_voter(&state, node, revision)?,
            digest: state.digest(),
            differs_at: None,
        });
        let tally = self.staged.tally();
        let finished = self.staged.finish(applied.clone(), &tally)?;
        self.store.install(finished)?;

        let writer = history::Writer::new(self.store.clone(), HistoryBounds::NONE)?;
        for entries in entries.chunks(BATCH) {
            let rows = writer.rows(entries, state.log_time_ms())?;
            self.store.write(rows, applied.clone())?;
        }
        self.store.sync()?;
        Ok(Restored {
            previous,
            revision,
            version: state.version(),
            warnings,
            agents: state.agent_count(),
            resumed_by,
            replaced_admins: (operators.admin_keys.iter().map(|(name, _)| name.clone())).collect(),
            needs_approval: state.settings().is_some_and(|it| it.two_person_approval),
            required_names: (state.settings().map(|it| it.required_names())).unwrap_or_default(),
        })
    }
}

/// Replaces an admin's keys, and returns the entry for the audit log.
fn replace_admin_key(
    state: &mut State,
    identity: DirectoryIdentity,
    name: &PrincipalName,
    key: KeyThumbprint,
) -> io::Result<HistoryEntry> {
    let change = state.replace_admin_key(name, key).map_err(|rejection| {
        let why = match rejection.reason() {
            Reason::KeyInUse => "the new key belongs to another principal or a node".to_owned(),
            _ => {
                let admins = state.replaceable_admins();
                let admins = Vec::from_iter(admins.iter().map(PrincipalName::as_str)).join(", ");
                format!("the admins with no expiry date are: {admins}")
            }
        };
        let message = format!("cannot replace the key of {name}: {why}");
        io::Error::new(io::ErrorKind::InvalidInput, message)
    })?;
    let reason = "key replaced offline with --replace-admin-key";
    let mut entry = offline_entry(
        state,
        identity.node,
        Command::UpdateOperator(change),
        reason,
    );
    // Audit log exporters tell two restores of the same backup apart by comparing the first entry
    // after the restore's own suspension entry. This entry may be that one, so include the new
    // cluster ID to make it unique.
    entry.meta.request.random = identity.marker().cluster;
    Ok(entry)
}

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// Adds the rows of `state` to a staged state.
pub(crate) fn stage_state(state: &State, staged: &mut StagedState) -> io::Result<()> {
    let mut rows = state.rows().peekable();
    while rows.peek().is_some() {
        staged.push(rows.by_ref().take(BATCH).map(|row| stored(&row)).collect())?;
    }
    Ok(())
}

fn stored(row: &chancery_authority::Row) -> Row {
    let key = row.key();
    Row {
        table: key.table() as u8,
        key: encode_key(&key),
        value: encode_row(row),
    }
}

/// The first log id of a restored cluster. It has term 0, so that every vote that the node casts
/// later is higher.
fn first_log_id(node: NodeNumber, revision: Revision) -> LogId {
    LogId::new(CommittedLeaderId::new(0, node.0), revision.0)
}

fn only_voter(
    state: &State,
    number: NodeNumber,
    revision: Revision,
) -> io::Result<StoredMembership> {
    let node = state.node(number).ok_or_else(|| {
        invalid("the restored state does not include the cluster's first node".into())
    })?;
    let NodeSpec {
        name,
        api_address,
        peer_address,
        peer_key,
        ..
    } = &node.spec;
    let record = PeerRecord {
        name: name.clone(),
        peer_address: peer_address.clone(),
        api_address: api_address.clone(),
        peer_public_key: peer_key.spki().to_vec(),
    };
    let membership = Membership::new(
        vec![BTreeSet::from([number.0])],
        BTreeMap::from([(number.0, record)]),
    );
    let membership = membership.map_err(io::Error::other)?;
    Ok(StoredMembership::new(
        Some(first_log_id(number, revision)),
        membership,
    ))
}

/// Builds the audit log entry for a change that the restore made directly, without Raft. The entry
/// gets the state's current revision.
fn offline_entry(
    state: &State,
    number: NodeNumber,
    command: Command,
    reason: &str,
) -> HistoryEntry {
    let Stamped { command, meta, .. } = state.offline(number, command, reason);
    HistoryEntry {
        revision: state.revision(),
        log_time_ms: state.log_time_ms(),
        ahead_ms: state.ahead_ms(),
        command,
        named: Vec::new(),
        meta,
        verdict: Ok(Answer::Nothing),
        decided_at: state.revision(),
    }
}
