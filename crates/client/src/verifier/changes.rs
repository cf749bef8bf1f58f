//! Reads the changes of a view that a node sends. A change that cannot be read is an error and
//! never skipped: it may be a revocation.

use chancery_credential::{
    Ed25519PublicKey, EpochNumber, NodeNumber, P256PublicKey, PublicSigningKeys, Revision,
    SigningKeyNumber, Subject, TokenId,
};
use chancery_revocation::Change;
use chancery_wire::v1::{self, view_change::Change as Wire};
use thiserror::Error;

/// A change that this build cannot read.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error(
    "the node sent a change that this SDK cannot read ({0}): if the SDK is older than the node, \
     upgrade it"
)]
pub(crate) struct Unreadable(&'static str);

/// Decodes changes in order. Fails if any of them is unreadable.
pub(crate) fn decode_changes(changes: Vec<v1::ViewChange>) -> Result<Vec<Change>, Unreadable> {
    changes.into_iter().map(decode_change).collect()
}

fn decode_change(change: v1::ViewChange) -> Result<Change, Unreadable> {
    let change = change.change.ok_or(Unreadable("its kind"))?;
    Ok(match change {
        Wire::IssuerOpened(opened) => Change::SigningKeyOpened {
            number: SigningKeyNumber(opened.number),
            node: NodeNumber(opened.node),
            epoch: EpochNumber(opened.epoch),
            opened_at: Revision(opened.opened_at),
            keys: Box::new(decode_keys(&opened)?),
        },
        Wire::IssuerRetired(retired) => Change::SigningKeyRetired {
            number: SigningKeyNumber(retired.number),
            retired_at: Revision(retired.retired_at),
        },
        Wire::IssuerExpired(number) => Change::SigningKeyExpired(SigningKeyNumber(number)),
        Wire::IssuerRevoked(number) => Change::SigningKeyRevoked(SigningKeyNumber(number)),
        Wire::Watermark(mark) => Change::Watermark {
            subject: decode_subject(mark.subject)?,
            revision: Revision(mark.revision),
        },
        Wire::TokenRevoked(id) => Change::TokenRevoked(
            TokenId::try_from(id.as_slice()).map_err(|_| Unreadable("a token's id"))?,
        ),
        Wire::Floor(revision) => Change::GcHorizon(Revision(revision)),
        Wire::Time(seconds) => Change::Time(seconds),
        #[cfg(not(feature = "exhaustive"))]
        _ => return Err(Unreadable("its kind")),
    })
}

fn decode_keys(opened: &v1::IssuerOpened) -> Result<PublicSigningKeys, Unreadable> {
    let unreadable = |_| Unreadable("an issuer's key");
    let p256 = Some(&opened.p256).filter(|key| !key.is_empty());
    Ok(PublicSigningKeys {
        ed25519: Ed25519PublicKey::parse(&opened.ed25519).map_err(unreadable)?,
        p256: p256
            .map(|key| P256PublicKey::parse(key).map_err(unreadable))
            .transpose()?,
    })
}

fn decode_subject(subject: Option<v1::Subject>) -> Result<Subject, Unreadable> {
    use v1::subject::Subject as Wire;
    let subject = subject.and_then(|subject| subject.subject);
    Ok(match subject.ok_or(Unreadable("a subject"))? {
        Wire::Agent(id) => Subject::Agent(id.parse().map_err(|_| Unreadable("an agent"))?),
        Wire::Owner(name) => Subject::Owner(name.parse().map_err(|_| Unreadable("an owner"))?),
        Wire::GrantSet(name) => {
            Subject::GrantSet(name.parse().map_err(|_| Unreadable("a grant set"))?)
        }
        Wire::Everything(true) => Subject::Everything,
        Wire::Everything(false) => return Err(Unreadable("an empty subject")),
        #[cfg(not(feature = "exhaustive"))]
        _ => return Err(Unreadable("a subject")),
    })
}
