//! Helpers that read the status of a signing key.

use chancery_authority::SigningKeyStatus;
use chancery_credential::SigningKeyNumber;

use super::World;

pub fn status(world: &World, number: u32) -> Option<SigningKeyStatus> {
    world
        .state
        .signing_key(SigningKeyNumber(number))
        .map(|issuer| issuer.status)
}

pub fn is_open(world: &World, number: u32) -> bool {
    status(world, number) == Some(SigningKeyStatus::Open)
}

pub fn is_retired(world: &World, number: u32) -> bool {
    matches!(status(world, number), Some(SigningKeyStatus::Retired(_)))
}

pub fn is_revoked(world: &World, number: u32) -> bool {
    matches!(status(world, number), Some(SigningKeyStatus::Revoked(_)))
}
