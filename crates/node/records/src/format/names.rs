//! The names of a segment. Each name is in the segment once, before the first record that needs it,
//! and records refer to it by number.

use std::{collections::HashMap, fmt::Display, io::Write as _, mem::take};

use chancery_credential::{KeyThumbprint, TokenId};
use foldhash::quality::RandomState;

use super::{DecodeError, Hash};
use crate::Network;

/// The kind of a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NameKind {
    /// A SPIFFE ID.
    Agent = 1,
    Owner = 2,
    Audience = 3,
    GrantSet = 4,
    /// 32 bytes: the thumbprint of a key.
    Key = 5,
    /// A list of other names, stored as their 4-byte numbers in the name table.
    List = 6,
    /// Token ids, 16 bytes each.
    Tokens = 7,
    /// A `scope` claim. This kind and the following kinds exist from format 2 on.
    Scopes = 8,
    /// 32 bytes: the hash of a long `scope` claim.
    ScopesHash = 9,
    /// The audience of a grant.
    Grant = 10,
    /// The first bytes of an IP address: 3 of IPv4, 6 of IPv6.
    Network = 11,
    /// Why a request was refused.
    Refusal = 12,
}

impl NameKind {
    pub(crate) const ALL: [Self; 12] = [
        Self::Agent,
        Self::Owner,
        Self::Audience,
        Self::GrantSet,
        Self::Key,
        Self::List,
        Self::Tokens,
        Self::Scopes,
        Self::ScopesHash,
        Self::Grant,
        Self::Network,
        Self::Refusal,
    ];

    const fn is_text(self) -> bool {
        matches!(
            self,
            Self::Agent
                | Self::Owner
                | Self::Audience
                | Self::GrantSet
                | Self::Scopes
                | Self::Grant
                | Self::Refusal
        )
    }
}

/// The maximum number of names in a segment. The writer rotates the segment at this limit.
const MAX_NAMES: usize = 262_144;
/// The total size of a segment's name table, in bytes, at which the segment is rotated.
const MAX_NAMES_BYTES: usize = 16 << 20;
/// The bytes before each name: its kind and its length.
const ENTRY_HEAD: usize = 3;

/// Interns the names of the segment being written: maps each distinct name to a number.
#[derive(Debug, Default)]
pub(crate) struct NameTable {
    numbers: HashMap<Box<[u8]>, u32, RandomState>,
    bytes: usize,
    /// Names that have a number and are not in the file yet.
    fresh: Vec<u8>,
    /// Buffers that are reused, so that a known name needs no allocation.
    entry: Vec<u8>,
    list: Vec<u8>,
}

impl NameTable {
    /// The number of a name, which is assigned on first use. Never 0.
    pub(crate) fn number(&mut self, kind: NameKind, name: &[u8]) -> u32 {
        self.intern(kind, |entry| entry.extend_from_slice(name))
    }

    /// Like [`Self::number`], for the text that `name` displays.
    pub(crate) fn displayed(&mut self, kind: NameKind, name: &impl Display) -> u32 {
        // Writing to a vector does not fail.
        self.intern(kind, |entry| drop(write!(entry, "{name}")))
    }

    fn intern(&mut self, kind: NameKind, append_name: impl FnOnce(&mut Vec<u8>)) -> u32 {
        self.entry.clear();
        self.entry.extend_from_slice(&[0; ENTRY_HEAD]);
        append_name(&mut self.entry);
        if let Some((head, name)) = self.entry.split_first_chunk_mut() {
            let length = u16::try_from(name.len()).unwrap_or(u16::MAX);
            debug_assert_eq!(usize::from(length), name.len(), "names are bounded");
            let [high, low] = length.to_be_bytes();
            *head = [kind as u8, high, low];
        }
        if let Some(number) = self.numbers.get(self.entry.as_slice()) {
            return *number;
        }
        let number = u32::try_from(self.numbers.len()).map_or(u32::MAX, |count| count + 1);
        self.numbers.insert(self.entry.as_slice().into(), number);
        self.bytes += self.entry.len();
        self.fresh.extend_from_slice(&self.entry);
        number
    }

    /// Interns each name and then the list. Returns the list's number, or 0 if it is empty.
    pub(crate) fn list<T: AsRef<str>>(&mut self, kind: NameKind, names: &[T]) -> u32 {
        if names.is_empty() {
            return 0;
        }
        let mut numbers = take(&mut self.list);
        numbers.clear();
        for name in names {
            let number = self.number(kind, name.as_ref().as_bytes());
            numbers.extend_from_slice(&number.to_be_bytes());
        }
        let number = self.number(NameKind::List, &numbers);
        self.list = numbers;
        number
    }

    /// Interns a list of token ids. Returns its number in the table, or 0 if it is empty.
    pub(crate) fn tokens(&mut self, ids: &[TokenId]) -> u32 {
        if ids.is_empty() {
            return 0;
        }
        let bytes = ids.iter().flat_map(|id| *id.as_bytes());
        self.intern(NameKind::Tokens, |entry| entry.extend(bytes))
    }

    /// Interns a network prefix, and returns its number in the name table.
    pub(crate) fn network(&mut self, network: Network) -> u32 {
        self.number(NameKind::Network, network.prefix())
    }

    /// Whether the table has reached its count or size limit, so the segment must be rotated.
    pub(crate) fn is_full(&self) -> bool {
        self.numbers.len() >= MAX_NAMES || self.bytes >= MAX_NAMES_BYTES
    }

    /// How many bytes of new names must be written before the records that need them.
    pub(crate) fn fresh_bytes(&self) -> usize {
        self.fresh.len()
    }

    /// Takes the new names, as the payload of a frame of names.
    pub(crate) fn take_fresh(&mut self) -> Vec<u8> {
        take(&mut self.fresh)
    }
}

/// The names that were read from a segment, by their numbers.
#[derive(Debug, Default)]
pub(crate) struct Names {
    entries: Vec<(NameKind, Box<[u8]>)>,
    bytes: usize,
}

impl Names {
    /// Adds the names of a frame.
    ///
    /// # Errors
    /// [`DecodeError`], also when there are more names than a segment may have: this bounds the
    /// reader's memory, whatever the file contains.
    pub(crate) fn add(&mut self, mut payload: &[u8]) -> Result<(), DecodeError> {
        while let Some((head, rest)) = payload.split_first_chunk::<ENTRY_HEAD>() {
            let [kind, high, low] = *head;
            let length = usize::from(u16::from_be_bytes([high, low]));
            let (name, rest) = rest.split_at_checked(length).ok_or(TOO_SHORT)?;
            let kind = NameKind::ALL.into_iter().find(|known| *known as u8 == kind);
            let kind = kind.ok_or(DecodeError::Value("a name"))?;
            self.check(kind, name)?;
            self.bytes += ENTRY_HEAD + name.len();
            self.entries.push((kind, name.into()));
            payload = rest;
        }
        // Allow twice the writer's limits, because its last batch before a rotation can exceed
        // them.
        let within = self.entries.len() <= 2 * MAX_NAMES && self.bytes <= 2 * MAX_NAMES_BYTES;
        if payload.is_empty() && within {
            Ok(())
        } else {
            Err(TOO_SHORT)
        }
    }

    fn check(&self, kind: NameKind, name: &[u8]) -> Result<(), DecodeError> {
        let sound = match kind {
            NameKind::Key | NameKind::ScopesHash => name.len() == 32,
            NameKind::Network => matches!(name.len(), 3 | 6),
            NameKind::Tokens => name.len().is_multiple_of(16),
            NameKind::List => {
                let known = |number: u32| self.get(number).is_some_and(|(kind, _)| kind.is_text());
                name.len().is_multiple_of(4) && numbers(name).all(known)
            }
            text => {
                debug_assert!(text.is_text());
                std::str::from_utf8(name).is_ok()
            }
        };
        if sound {
            Ok(())
        } else {
            Err(DecodeError::Value("a name"))
        }
    }

    fn get(&self, number: u32) -> Option<(NameKind, &[u8])> {
        let position = usize::try_from(number).ok()?.checked_sub(1)?;
        self.entries
            .get(position)
            .map(|(kind, name)| (*kind, &**name))
    }

    /// Whether the number refers to a name of this kind.
    pub(crate) fn is_kind(&self, kind: NameKind, number: u32) -> bool {
        self.get(number).is_some_and(|(found, _)| found == kind)
    }

    /// Whether the number refers to a list of names of this kind; 0 is the empty list.
    pub(crate) fn is_list_of(&self, kind: NameKind, list: u32) -> bool {
        match self.get(list) {
            _ if list == 0 => true,
            Some((NameKind::List, members)) => {
                numbers(members).all(|number| self.is_kind(kind, number))
            }
            _ => false,
        }
    }

    /// The text of a name of this kind; `None` when the number refers to no such name.
    pub(crate) fn text(&self, kind: NameKind, number: u32) -> Option<&str> {
        let (found, name) = self.get(number)?;
        (found == kind)
            .then(|| std::str::from_utf8(name).ok())
            .flatten()
    }

    /// Resolves the list with this number to its strings; empty for 0, `None` if it is invalid.
    pub(crate) fn texts(&self, kind: NameKind, list: u32) -> Option<Vec<&str>> {
        if list == 0 {
            return Some(Vec::new());
        }
        let (found, members) = self.get(list)?;
        if found != NameKind::List {
            return None;
        }
        numbers(members)
            .map(|number| self.text(kind, number))
            .collect()
    }

    /// The key thumbprint with this number in the name table; `None` if there is no such key.
    pub(crate) fn key(&self, number: u32) -> Option<KeyThumbprint> {
        let (found, name) = self.get(number)?;
        let bytes = name.try_into().ok()?;
        (found == NameKind::Key).then(|| KeyThumbprint::from_bytes(bytes))
    }

    /// The hash of a long `scope` claim, looked up by its number in the name table.
    pub(crate) fn scopes_hash(&self, number: u32) -> Option<Hash> {
        let (found, name) = self.get(number)?;
        (found == NameKind::ScopesHash)
            .then(|| name.try_into().ok())
            .flatten()
    }

    /// The network prefix with this number; `None` if the number refers to no network.
    pub(crate) fn network(&self, number: u32) -> Option<Network> {
        let (found, name) = self.get(number)?;
        (found == NameKind::Network)
            .then(|| Network::of_prefix(name))
            .flatten()
    }

    /// The token ids of a list; empty for 0.
    pub(crate) fn tokens(&self, number: u32) -> Option<Vec<TokenId>> {
        if number == 0 {
            return Some(Vec::new());
        }
        let (found, name) = self.get(number)?;
        let (ids, _) = name.as_chunks::<16>();
        let ids = ids.iter().map(|id| TokenId::try_from(id.as_slice()).ok());
        (found == NameKind::Tokens).then(|| ids.collect()).flatten()
    }
}

const TOO_SHORT: DecodeError = DecodeError::Length("the names");

fn numbers(list: &[u8]) -> impl Iterator<Item = u32> + '_ {
    list.as_chunks().0.iter().copied().map(u32::from_be_bytes)
}
