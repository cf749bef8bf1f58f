//! Helpers that read the status of a signing key.

use chancery_authority::IssuerStanding;
use chancery_credential::IssuerNumber;

use super::World;

pub fn standing(world: &World, number: u32) -> Option<IssuerStanding> {
    world
        .state
        .issuer(IssuerNumber(number))
        .map(|issuer| issuer.standing)
}

pub fn is_open(world: &World, number: u32) -> bool {
    standing(world, number) == Some(IssuerStanding::Open)
}

pub fn is_retired(world: &World, number: u32) -> bool {
    matches!(standing(world, number), Some(IssuerStanding::Retired(_)))
}

pub fn is_revoked(world: &World, number: u32) -> bool {
    matches!(standing(world, number), Some(IssuerStanding::Revoked(_)))
}
