//! Parses the claims that a verifier sends in place of a whole token (`TokenFacts`).

use chancery_credential::{GrantSetName, KeyId, OwnerName, Revision, SpiffeId, TokenId};
use chancery_revocation::Facts;
use chancery_server_replica::parse;
use chancery_wire::api;
use tonic::Status;

/// The maximum number of owners, grant sets, ancestors and actors of a token, each.
const MAX_NAMES: usize = 8;

/// The facts of a token, parsed.
pub(crate) struct StatedFacts {
    key_id: KeyId,
    token_id: TokenId,
    revision: Revision,
    subject: SpiffeId,
    actors: Vec<SpiffeId>,
    owners: Vec<OwnerName>,
    grant_sets: Vec<GrantSetName>,
    ancestors: Vec<TokenId>,
    issued_at: u64,
    expires_at: u64,
}

impl StatedFacts {
    pub(crate) fn parse(message: &api::TokenFacts) -> Result<Self, Status> {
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
            owners: parse::short_list("facts.owners", &message.owners, MAX_NAMES)?,
            grant_sets: parse::short_list("facts.grant_sets", &message.grant_sets, MAX_NAMES)?,
            ancestors: parse::short_list("facts.ancestors", &message.ancestors, MAX_NAMES)?,
            issued_at: message.issued_at,
            expires_at: message.expires_at,
        })
    }

    pub(crate) fn facts(&self) -> Facts<'_> {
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
