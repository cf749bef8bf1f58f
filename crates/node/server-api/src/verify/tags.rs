//! Tags: opaque names for what can revoke a token. A service drops a reused verdict when one of its
//! tags has changed, so it needs no revocation rule. If two tags collide, it only drops too much.

use std::{collections::BTreeSet, fmt::Display};

use chancery_credential::{Claims, Revision, SigningKeyNumber, TokenId};
use chancery_enforcement::{ids_of, subjects_of};
use chancery_revocation::Change;
use chancery_server_replica::feed::recent::Recent;
use sha2::{Digest as _, Sha256};

/// The most tags in one answer. Beyond it, the service is told to forget every verdict.
const MAX_CHANGED: usize = 1_000;

/// Nodes of every release must compute the same tag, because a service may ask any of them.
fn tag(name: impl Display) -> String {
    let digest: [u8; 32] = Sha256::digest(name.to_string()).into();
    hex::encode(&digest[..8])
}

fn token_tag(id: &TokenId) -> String {
    tag(format_args!("token:{id}"))
}

fn key_tag(number: SigningKeyNumber) -> String {
    tag(format_args!("signing-key:{number}"))
}

/// The tags of everything whose revocation also revokes this token.
pub(super) fn tags_of(claims: &Claims) -> BTreeSet<String> {
    let of_ids = ids_of(claims).flat_map(|id| [token_tag(id), key_tag(id.issuer())]);
    subjects_of(claims).map(tag).chain(of_ids).collect()
}

/// The tags that changed after `since`, up to `through`. `None` if they are too many, or are no
/// longer known.
pub(super) fn changed_tags(
    recent: &Recent,
    since: Revision,
    through: Revision,
) -> Option<BTreeSet<String>> {
    let mut tags = BTreeSet::new();
    for (_, changes) in recent.after(since, through, usize::MAX)? {
        for change in &*changes {
            tags.extend(tag_of_change(change));
            if tags.len() > MAX_CHANGED {
                return None;
            }
        }
    }
    Some(tags)
}

fn tag_of_change(change: &Change) -> Option<String> {
    match change {
        Change::Watermark { subject, .. } => Some(tag(subject)),
        Change::TokenRevoked(id) => Some(token_tag(id)),
        Change::SigningKeyRetired { number, .. }
        | Change::SigningKeyExpired(number)
        | Change::SigningKeyRevoked(number) => Some(key_tag(*number)),
        Change::SigningKeyOpened { .. } | Change::GcHorizon(_) | Change::Time(_) => None,
    }
}

#[cfg(test)]
mod tests;
