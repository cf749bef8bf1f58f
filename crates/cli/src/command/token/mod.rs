//! `chancery token`: mint, exchange, proof, verify, redeem, inspect, tree and revoke.

mod exchange;
pub(crate) mod extra_claims;
pub(crate) mod inspect;
mod mint;
mod minted;
mod proof;
mod redeem;
pub(crate) mod request_options;
mod revoke;
mod tree;
mod verify;

use chancery_admin::Failure;
use clap::Subcommand;

use crate::output::Output;

/// Tokens.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Mint a token, authenticating as an agent with --profile or --identity
    Mint(mint::MintArgs),
    /// Exchange a token for a new token that lets you act on its subject's behalf
    ///
    /// The token that you pass is the subject token. It can come from another agent that named you
    /// in --may-act, or from a person who signed in at a trusted identity provider
    /// (`chancery platform people`). You can also exchange your own token for a narrower token.
    ///
    /// The new token never allows more than the subject token or your own grants. It never outlives
    /// the subject token.
    ///
    /// With an onward rule (`chancery audience put --onward`), a service that runs as an agent can
    /// exchange its caller's token for a token for another service. Everyone in the delegation
    /// chain needs a grant for that other service.
    Exchange(exchange::ExchangeArgs),
    /// Create the `DPoP` header for one HTTP request that uses a key-bound token
    Proof(proof::ProofArgs),
    /// Ask a node whether a token is valid
    Verify(verify::VerifyArgs),
    /// Verify a token for a specific request, and consume the token if it is single-use
    Redeem(redeem::RedeemArgs),
    /// Decode a token and show its claims, without verifying it
    Inspect(inspect::InspectArgs),
    /// Show a token's delegation tree from the issuance logs
    ///
    /// The tree contains the tokens that this token was derived from, and the tokens that were
    /// derived from it.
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
