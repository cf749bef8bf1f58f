//! Parses the claims that a verifier sends in place of a whole token (`TokenFacts`).

use chancery_credential::{
    GrantSetName, KeyId, Name, NameRef, OwnerName, Revision, SpiffeId, TokenId,
};
use chancery_revocation::{Facts, InPlace, NameForm, Parsed};
use chancery_server_replica::parse;
use chancery_wire::v1;
use prost::encoding::decode_varint;
use smallvec::SmallVec;
use tonic::Status;

/// The maximum number of owners, grant sets, ancestors and actors of a token, each.
const MAX_NAMES: usize = 8;

/// Protobuf's wire types, which are the low three bits of a field's key.
const VARINT: u8 = 0;
const LEN: u8 = 2;

/// A list that usually has one entry or none, and then needs no allocation.
type Few<T> = SmallVec<T, 2>;

/// The facts of a token, parsed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StatedFacts<F: NameForm = Parsed> {
    key_id: KeyId,
    token_id: TokenId,
    revision: Revision,
    subject: F::Of<SpiffeId>,
    actors: Few<F::Of<SpiffeId>>,
    owners: Few<F::Of<OwnerName>>,
    grant_sets: Few<F::Of<GrantSetName>>,
    ancestors: SmallVec<TokenId, 1>,
    issued_at: u64,
    expires_at: u64,
}

impl StatedFacts {
    pub(crate) fn parse(message: &v1::TokenFacts) -> Result<Self, Status> {
        let mut agents =
            parse::short_list("facts.agents", &message.agents, 1 + MAX_NAMES)?.into_iter();
        let subject = agents.next().ok_or_else(|| {
            parse::invalid(
                "facts.agents",
                "the list is empty, but must start with the token's `sub`",
            )
        })?;
        Ok(Self {
            key_id: parse::field("facts.key_id", &message.key_id)?,
            token_id: parse::field("facts.token_id", &message.token_id)?,
            revision: Revision(message.revision),
            subject,
            actors: agents.collect(),
            owners: parse::short_list("facts.owners", &message.owners, MAX_NAMES)?.into(),
            grant_sets: parse::short_list("facts.grant_sets", &message.grant_sets, MAX_NAMES)?
                .into(),
            ancestors: parse::short_list("facts.ancestors", &message.ancestors, MAX_NAMES)?.into(),
            issued_at: message.issued_at,
            expires_at: message.expires_at,
        })
    }
}

impl<'t> StatedFacts<InPlace<'t>> {
    /// Parses an encoded `TokenFacts` without copying its names, which would cost more than the check
    /// itself. `None` if anything is invalid or unknown: [`StatedFacts::parse`] then decides.
    pub(crate) fn decode(mut encoded: &'t [u8]) -> Option<Self> {
        let (mut key_id, mut token_id, mut subject) = (None, None, None);
        let (mut revision, mut issued_at, mut expires_at) = (0, 0, 0);
        let (mut actors, mut owners, mut grant_sets, mut ancestors) = Default::default();
        let rest = &mut encoded;
        while let Some(&key) = rest.split_off_first() {
            match (key >> 3, key & 7) {
                (1, LEN) => token_id = Some(text_field(rest)?.parse().ok()?),
                (2, VARINT) => revision = decode_varint(rest).ok()?,
                (3, LEN) if subject.is_none() => subject = Some(name_field(rest)?),
                (3, LEN) => push(&mut actors, name_field(rest)?)?,
                (4, LEN) => push(&mut owners, name_field(rest)?)?,
                (5, LEN) => push(&mut grant_sets, name_field(rest)?)?,
                (6, LEN) => push(&mut ancestors, text_field(rest)?.parse().ok()?)?,
                (7, VARINT) => issued_at = decode_varint(rest).ok()?,
                (8, VARINT) => expires_at = decode_varint(rest).ok()?,
                (9, LEN) => key_id = Some(text_field(rest)?.parse().ok()?),
                _ => return None,
            }
        }
        Some(Self {
            key_id: key_id?,
            token_id: token_id?,
            revision: Revision(revision),
            subject: subject?,
            actors,
            owners,
            grant_sets,
            ancestors,
            issued_at,
            expires_at,
        })
    }

    /// The same facts with their own copies of the names.
    #[cfg(any(test, fuzzing))]
    pub(crate) fn copied(&self) -> StatedFacts {
        StatedFacts {
            key_id: self.key_id,
            token_id: self.token_id,
            revision: self.revision,
            subject: Name::copy_of(&self.subject),
            actors: self.actors.iter().map(Name::copy_of).collect(),
            owners: self.owners.iter().map(Name::copy_of).collect(),
            grant_sets: self.grant_sets.iter().map(Name::copy_of).collect(),
            ancestors: self.ancestors.clone(),
            issued_at: self.issued_at,
            expires_at: self.expires_at,
        }
    }
}

impl<F: NameForm> StatedFacts<F> {
    pub(crate) fn facts(&self) -> Facts<'_, F> {
        Facts {
            key_id: self.key_id,
            token_id: self.token_id,
            revision: self.revision,
            subject: &self.subject,
            actors: &self.actors,
            owners: &self.owners,
            grant_sets: &self.grant_sets,
            ancestors: &self.ancestors,
            issued_at: self.issued_at,
            expires_at: self.expires_at,
        }
    }
}

/// The encoded facts in an encoded `Credential`, if it contains nothing else.
pub(crate) fn encoded_facts(credential: &[u8]) -> Option<&[u8]> {
    let mut rest = credential.strip_prefix(&[2 << 3 | LEN])?;
    let facts = bytes_field(&mut rest)?;
    rest.is_empty().then_some(facts)
}

fn bytes_field<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(decode_varint(rest).ok()?).ok()?;
    rest.split_off(..length)
}

fn text_field<'t>(rest: &mut &'t [u8]) -> Option<&'t str> {
    str::from_utf8(bytes_field(rest)?).ok()
}

fn name_field<'t, N: Name>(rest: &mut &'t [u8]) -> Option<NameRef<'t, N>> {
    N::parse_in_place(text_field(rest)?)
}

fn push<T, const N: usize>(list: &mut SmallVec<T, N>, entry: T) -> Option<()> {
    list.push(entry);
    (list.len() <= MAX_NAMES).then_some(())
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use v1::credential::Credential;

    use super::*;

    fn message(names: usize) -> v1::TokenFacts {
        let list = |prefix: &str| Vec::from_iter((0..names).map(|at| format!("{prefix}{at}")));
        let id = TokenId::from_bytes([7; 16]).to_string();
        v1::TokenFacts {
            token_id: id.clone(),
            revision: 300,
            agents: [
                vec!["spiffe://a.example/b".to_owned()],
                list("spiffe://a.example/"),
            ]
            .concat(),
            owners: list("owner"),
            grant_sets: list("set"),
            ancestors: vec![id; names],
            issued_at: 1_800_000_000,
            expires_at: 1_800_000_300,
            key_id: KeyId::from_bytes([9; 32]).to_string(),
        }
    }

    #[test]
    fn decoding_keeps_every_claim_and_the_limits_of_parsing() {
        for names in 0..=MAX_NAMES + 1 {
            let parsed = StatedFacts::parse(&message(names)).ok();
            assert_eq!(parsed.is_some(), names <= MAX_NAMES);
            let encoded = message(names).encode_to_vec();
            assert_eq!(StatedFacts::decode(&encoded).map(|it| it.copied()), parsed);
        }
    }

    /// A whole token costs a signature verification, and must not pass for cheap facts.
    #[test]
    fn facts_that_a_later_field_replaces_are_not_taken_for_facts() {
        let encode = |it| {
            v1::Credential {
                credential: Some(it),
            }
            .encode_to_vec()
        };
        let facts = encode(Credential::Facts(message(1)));
        let token = encode(Credential::Token("a.b.c".to_owned()));
        assert_eq!(encoded_facts(&facts).unwrap(), message(1).encode_to_vec());
        assert_eq!(encoded_facts(&token), None);
        assert_eq!(encoded_facts(&[facts, token].concat()), None);
    }
}
