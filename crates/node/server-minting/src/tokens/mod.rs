//! The minting of tokens from this node's own state: without a consensus round, a forwarded
//! request or a database.
//!
//! - [`authorize()`]: decides whether the grants allow a request. Pure.
//! - [`Minter`]: the order in which a mint reads the node's state, and the record.
//! - `stages`: the typed steps from a request to a signed token.
//! - [`Delegator`]: for whom a token is minted when another one is exchanged.
//! - [`Mint`]: a token's tenant, custom claims and onward entries.
//! - [`AssertionRequest`]: an assertion that a gateway presents to a connection's provider.
//! - [`SingleUse`]: single-use tokens.
//! - [`authorize_stream`]: whether a gateway's open stream may continue.

mod assertion;
mod authorize;
mod certify;
mod chain;
#[cfg(test)]
mod connection_tests;
mod delegate;
#[cfg(test)]
mod delegation_tests;
mod extra;
mod minter;
mod onward;
#[cfg(test)]
mod onward_tests;
mod person;
mod redemption;
mod single_use;
mod stages;
mod stream;
#[cfg(any(test, feature = "test-support"))]
pub mod test_support;
#[cfg(test)]
mod tests;
pub mod throttle;
mod token_ids;

pub use assertion::{AssertionError, AssertionRequest, takes_assertions};
pub use authorize::{Bearer, TokenRequest, authorize};
pub use chain::{act_by, check_length};
pub use delegate::{Delegator, SignedIn};
pub use extra::Mint;
pub use minter::{MintError, Minter, Requester};
pub use person::common_grants;
pub use redemption::{RedeemError, Redemption};
pub use single_use::{Redeemed, SingleUse};
pub use stream::{StreamGrant, StreamRefusal, authorize_stream};
