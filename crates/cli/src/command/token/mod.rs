//! `chancery token`: mint, exchange, verify, inspect, revoke.

mod exchange;
pub(crate) mod inspect;
mod mint;
mod minted;
mod proof;
mod redeem;
mod revoke;
mod tree;
mod verify;
pub(crate) mod wanted;

use clap::Subcommand;

use crate::{failure::Failure, output::Output};

/// Tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Mint a token, as the agent of the profile or of --identity
    Mint(mint::MintArgs),
    /// Exchange a token for one by which you act for whoever sent it
    ///
    /// It is the token of another agent, which named you in --may-act, or of a person who signed in at a
    /// platform that the cluster trusts (`chancery platform people`), or your own, for less. The new token
    /// never allows more than the one that was sent and your own grants, and ends with it.
    Exchange(exchange::ExchangeArgs),
    /// Make the header `DPoP` of a request, for a token that is bound to a key
    Proof(proof::ProofArgs),
    /// Ask a node whether a token is valid
    Verify(verify::VerifyArgs),
    /// Verify a token against the request that it came with, and consume it if it is single-use
    Redeem(redeem::RedeemArgs),
    /// Show the content of a token, without verifying any of it
    Inspect(inspect::InspectArgs),
    /// Show which tokens a token came from, and which came from it, as the nodes recorded them
    Tree(tree::TreeArgs),
    /// Revoke one token, and every token that was derived from it
    Revoke(revoke::RevokeArgs),
}

impl TokenCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Mint(args) => mint::run(args, output).await,
            Self::Exchange(args) => exchange::run(args, output).await,
            Self::Proof(args) => proof::run(args),
            Self::Verify(args) => verify::run(args, output).await,
            Self::Redeem(args) => redeem::run(args, output).await,
            Self::Inspect(args) => inspect::run(args, output),
            Self::Tree(args) => tree::run(args, output),
            Self::Revoke(args) => revoke::run(args, output).await,
        }
    }
}
