//! The partitions of the audit log: by kind of actor and by whether the command was accepted, and
//! then by the node that the command came through.

use chancery_authority::{Actor, Command};
use chancery_credential::{NodeNumber, Revision};
use chancery_storage::StateStore;

use super::{HistoryEntry, TABLE};

/// A retention class of audit log entries: the kind of actor and whether the command was accepted,
/// or issuance log heads. Each class has its own size limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(u8);

impl Class {
    pub(super) const ALL: [Self; 7] = [
        Self(0),
        Self(1),
        Self(2),
        Self(3),
        Self(4),
        Self(5),
        Self::HEADS,
    ];
    /// The class of issuance log heads, which each node commits every minute.
    const HEADS: Self = Self(6);

    fn of(entry: &HistoryEntry) -> Self {
        if matches!(
            entry.command,
            Command::NoteRecords(_) | Command::NoteCalls(_)
        ) {
            return Self::HEADS;
        }
        let actor = match entry.meta.actor {
            // An approval is kept as long as an operator's change, whoever gave it.
            Actor::Person(_)
                if matches!(entry.command, Command::AnswerCall { .. }) && entry.verdict.is_ok() =>
            {
                0
            }
            Actor::Operator(_) | Actor::Bootstrap => 0,
            Actor::Node(_) => 2,
            Actor::Agent(_) | Actor::Service(_) | Actor::IdentityProvider(_) | Actor::Person(_) => {
                4
            }
        };
        Self(actor + u8::from(entry.verdict.is_err()))
    }
}

/// The entries of one class that came through one node. The actor in an entry is only what that
/// node claims, but the leader itself determined the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    pub(super) class: Class,
    pub(super) via: NodeNumber,
}

impl Partition {
    pub(super) fn of(entry: &HistoryEntry) -> Self {
        Self {
            class: Class::of(entry),
            via: entry.meta.via,
        }
    }

    /// Whether the entries are issuance log heads.
    pub(super) fn has_heads(self) -> bool {
        self.class == Class::HEADS
    }

    /// All partitions that hold entries, in order.
    ///
    /// # Errors
    /// A disk I/O error.
    pub(super) fn all(store: &StateStore) -> std::io::Result<Vec<Self>> {
        let mut parts = Vec::new();
        let mut from = Vec::new();
        let end = [Class::ALL.len() as u8];
        while let Some(row) = store.first(TABLE, &from, &end, 1)?.pop() {
            let Some(part) = Self::parse(&row.key) else {
                let why = "an audit log row has a malformed key";
                return Err(std::io::Error::new(std::io::ErrorKind::InvalidData, why));
            };
            parts.push(part);
            from = part.end();
        }
        Ok(parts)
    }

    fn parse(key: &[u8]) -> Option<Self> {
        let (class, rest) = key.split_first()?;
        let (via, _) = rest.split_first_chunk::<8>()?;
        Some(Self {
            class: Class(*class),
            via: NodeNumber(u64::from_be_bytes(*via)),
        })
    }

    /// The key of the row with the partition's entry count and size. It sorts before the
    /// partition's entries.
    pub(super) fn amount_key(self) -> Vec<u8> {
        let mut key = vec![self.class.0];
        key.extend_from_slice(&self.via.0.to_be_bytes());
        key
    }

    pub(super) fn key(self, revision: Revision) -> Vec<u8> {
        let mut key = self.amount_key();
        key.extend_from_slice(&revision.0.to_be_bytes());
        key
    }

    /// The revision of the entry with this key.
    pub(super) fn revision(key: &[u8]) -> Revision {
        let number = key.iter().skip(9);
        Revision(number.fold(0, |number, byte| (number << 8) | u64::from(*byte)))
    }

    /// The least key that an entry of the partition can have.
    pub(super) fn begin(self) -> Vec<u8> {
        self.key(Revision(0))
    }

    /// The first key after all entries of the partition.
    pub(super) fn end(self) -> Vec<u8> {
        match self.via.0.checked_add(1) {
            Some(next) => Self {
                via: NodeNumber(next),
                ..self
            }
            .amount_key(),
            None => vec![self.class.0 + 1],
        }
    }
}
