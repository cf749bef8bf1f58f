//! Helpers that read the status of a signing key.

use chancery_authority::SigningKeyStatus;
use chancery_credential::IssuerNumber;

use super::World;

pub fn standing(world: &World, number: u32) -> Option<SigningKeyStatus> {
    world
        .state
        .issuer(IssuerNumber(number))
        .map(|issuer| issuer.standing)
}

pub fn is_open(world: &World, number: u32) -> bool {
    standing(world, number) == Some(SigningKeyStatus::Open)
}

pub fn is_retired(world: &World, number: u32) -> bool {
    matches!(standing(world, number), Some(SigningKeyStatus::Retired(_)))
}

pub fn is_revoked(world: &World, number: u32) -> bool {
    matches!(standing(world, number), Some(SigningKeyStatus::Revoked(_)))
}
