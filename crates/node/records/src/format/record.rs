//! A record: 80 bytes, which refer to names by number. In version 1 of the format it has 100.

use bytes::{Buf, BufMut, TryGetError};
use chancery_credential::{Revision, TokenId};

use super::{Hash, NameKind, NameTable, Names, Version};
use crate::{Issued, Network};

/// The size of a record in version 2, which is the smaller one.
pub(crate) const RECORD_BYTES: usize = 80;
/// The size of a record in format 1.
const V1_RECORD_BYTES: usize = 100;
/// The longest `scope` claim that is stored in full, in bytes. Longer claims (up to 8 KiB) are
/// stored as a hash.
const MAX_SCOPES: usize = 1_024;
const BOUND: u32 = 1;
const LISTED: u32 = 2;

/// The record of one token. Strings are indexes into the segment's name table; 0 means an empty
/// list or no value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) id: TokenId,
    pub(crate) subject: u32,
    pub(crate) actors: u32,
    pub(crate) owners: u32,
    pub(crate) audience: u32,
    pub(crate) grant_sets: u32,
    /// The name index of the grant that allowed the token; 0 if there is none, or in version 1.
    pub(crate) grant: u32,
    pub(crate) ancestors: u32,
    pub(crate) key: u32,
    /// The name index of the requester's network; 0 if it is unknown, or in version 1.
    pub(crate) network: u32,
    pub(crate) scope: Scope,
    pub(crate) rev: Revision,
    /// When the token was issued, in seconds since the Unix epoch.
    pub(crate) issued_at: u64,
    /// The token's lifetime, in seconds.
    pub(crate) lifetime: u32,
    /// Whether the token is bound to a certificate or key, so that using it requires proof of
    /// possession.
    pub(crate) bound: bool,
    /// Whether it is in a status list. Builds without status lists ignore the flag.
    pub(crate) listed: bool,
}

/// The `scope` claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Scope {
    /// The index in the name table of the claim, or of its hash if the claim is long.
    Named(u32),
    /// The SHA-256 hash of the claim, as version 1 stores it.
    Hashed(Hash),
}

impl Record {
    /// Builds a token's record, interning its strings in `names`.
    pub(crate) fn new(issued: &Issued, names: &mut NameTable) -> Self {
        let lifetime = issued.expires_at.saturating_sub(issued.issued_at);
        Self {
            id: issued.id,
            subject: names.number(NameKind::Agent, issued.subject.as_str().as_bytes()),
            actors: names.list(NameKind::Agent, &issued.actors),
            owners: names.list(NameKind::Owner, &issued.owners),
            audience: names.number(NameKind::Audience, issued.audience.as_str().as_bytes()),
            grant_sets: names.list(NameKind::GrantSet, &issued.grant_sets),
            grant: match issued.grant.as_ref() {
                Some(grant) => names.displayed(NameKind::Grant, grant),
                None => 0,
            },
            ancestors: names.tokens(&issued.ancestors),
            key: names.number(NameKind::Key, issued.key.as_bytes()),
            network: issued
                .address
                .map_or(0, |address| names.network(Network::of(address))),
            scope: Scope::Named(scope(issued, names)),
            rev: issued.rev,
            issued_at: issued.issued_at,
            lifetime: u32::try_from(lifetime).unwrap_or(u32::MAX),
            bound: issued.bound,
            listed: issued.listed,
        }
    }

    /// Whether every number refers to a name of the right kind.
    pub(crate) fn is_named(&self, names: &Names) -> bool {
        names.is_kind(NameKind::Agent, self.subject)
            && names.is_kind(NameKind::Audience, self.audience)
            && names.is_kind(NameKind::Key, self.key)
            && names.is_list_of(NameKind::Agent, self.actors)
            && names.is_list_of(NameKind::Owner, self.owners)
            && names.is_list_of(NameKind::GrantSet, self.grant_sets)
            && (self.ancestors == 0 || names.is_kind(NameKind::Tokens, self.ancestors))
            && (self.grant == 0 || names.is_kind(NameKind::Grant, self.grant))
            && (self.network == 0 || names.is_kind(NameKind::Network, self.network))
            && match self.scope {
                Scope::Hashed(_) => true,
                Scope::Named(number) => {
                    let is = |kind| names.is_kind(kind, number);
                    is(NameKind::Scopes) || is(NameKind::ScopesHash)
                }
            }
    }

    /// Writes the record in the version that it was made for or read in.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_slice(self.id.as_bytes());
        for number in [
            self.subject,
            self.actors,
            self.owners,
            self.audience,
            self.grant_sets,
        ] {
            out.put_u32(number);
        }
        match self.scope {
            Scope::Hashed(hash) => {
                out.put_u32(self.ancestors);
                out.put_u32(self.key);
                out.put_slice(&hash);
            }
            Scope::Named(scope) => {
                for number in [self.grant, self.ancestors, self.key, self.network, scope] {
                    out.put_u32(number);
                }
            }
        }
        out.put_u64(self.rev.0);
        out.put_u64(self.issued_at);
        out.put_u32(self.lifetime);
        let flags = [(self.bound, BOUND), (self.listed, LISTED)];
        let flags = flags.iter().filter(|(is_set, _)| *is_set);
        out.put_u32(flags.fold(0, |flags, (_, flag)| flags | flag));
    }

    /// The size of a record in a version of the format, in bytes.
    pub(crate) const fn bytes(version: Version) -> usize {
        match version {
            Version::First => V1_RECORD_BYTES,
            Version::Second => RECORD_BYTES,
        }
    }

    /// Reads a record; `None` when there are fewer bytes than it has.
    pub(crate) fn decode(mut bytes: &[u8], version: Version) -> Option<Self> {
        match version {
            Version::First => Self::read_previous(&mut bytes).ok(),
            Version::Second => Self::read(&mut bytes).ok(),
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, TryGetError> {
        let mut id = [0; 16];
        input.try_copy_to_slice(&mut id)?;
        let mut record = Self {
            id: TokenId::from_bytes(id),
            subject: input.try_get_u32()?,
            actors: input.try_get_u32()?,
            owners: input.try_get_u32()?,
            audience: input.try_get_u32()?,
            grant_sets: input.try_get_u32()?,
            grant: input.try_get_u32()?,
            ancestors: input.try_get_u32()?,
            key: input.try_get_u32()?,
            network: input.try_get_u32()?,
            scope: Scope::Named(input.try_get_u32()?),
            rev: Revision(input.try_get_u64()?),
            issued_at: input.try_get_u64()?,
            lifetime: input.try_get_u32()?,
            bound: false,
            listed: false,
        };
        record.read_flags(input)?;
        Ok(record)
    }

    fn read_previous(input: &mut &[u8]) -> Result<Self, TryGetError> {
        let (mut id, mut scope) = ([0; 16], [0; 32]);
        input.try_copy_to_slice(&mut id)?;
        let mut record = Self {
            id: TokenId::from_bytes(id),
            subject: input.try_get_u32()?,
            actors: input.try_get_u32()?,
            owners: input.try_get_u32()?,
            audience: input.try_get_u32()?,
            grant_sets: input.try_get_u32()?,
            grant: 0,
            ancestors: input.try_get_u32()?,
            key: input.try_get_u32()?,
            network: 0,
            scope: {
                input.try_copy_to_slice(&mut scope)?;
                Scope::Hashed(scope)
            },
            rev: Revision(input.try_get_u64()?),
            issued_at: input.try_get_u64()?,
            lifetime: input.try_get_u32()?,
            bound: false,
            listed: false,
        };
        record.read_flags(input)?;
        Ok(record)
    }

    fn read_flags(&mut self, input: &mut &[u8]) -> Result<(), TryGetError> {
        let flags = input.try_get_u32()?;
        self.bound = flags & BOUND != 0;
        self.listed = flags & LISTED != 0;
        Ok(())
    }
}

/// The index in the name table of the token's scopes, or of their hash if they are long.
fn scope(issued: &Issued, names: &mut NameTable) -> u32 {
    let scopes = &issued.scopes;
    let with_spaces: usize = scopes.iter().map(|scope| scope.as_str().len() + 1).sum();
    match with_spaces.saturating_sub(1) {
        0..=MAX_SCOPES => names.displayed(NameKind::Scopes, scopes),
        _ => names.number(
            NameKind::ScopesHash,
            &super::scopes_hash(&scopes.to_string()),
        ),
    }
}
