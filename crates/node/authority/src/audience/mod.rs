//! Per-audience settings. Most audiences have no record, and use the defaults.

pub(crate) mod token_rules;
mod transitions;

use chancery_credential::{Algorithm, Audience, Revision, SpiffeId};

use crate::audience::token_rules::TokenRules;
use crate::introspection::Introspection;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// An audience's settings: how its tokens are minted, and which agent may introspect them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AudienceRecord {
    /// The primary key: the `aud` of its tokens.
    pub audience: Audience,
    /// The signature algorithm of the audience's tokens. `None` lets each mint request choose.
    pub algorithm: Option<Algorithm>,
    /// Whether each token names a status list, for verifiers that know nothing but the JWKS.
    pub status_list: bool,
    /// The agent that may introspect the audience's tokens. Read it with
    /// [`State::agent_of_audience`], which checks that the agent is still registered.
    pub agent: Option<AudienceAgent>,
    /// What nodes enforce when the audience's agent introspects a token.
    pub introspection: Introspection,
    /// Its custom claims, onward rules and default lifetime.
    pub token_rules: TokenRules,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
}

/// The agent that is configured to introspect an audience's tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AudienceAgent {
    /// The agent's SPIFFE ID.
    pub id: SpiffeId,
    /// The revision at which the agent was assigned to the audience. An agent that is registered
    /// after this revision under the same ID may not introspect the audience's tokens.
    pub named_at: Revision,
}

impl AudienceRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            audience,
            algorithm,
            status_list,
            agent,
            introspection,
            token_rules,
            changed_at,
            asked_ms,
        } = self;
        out.text(audience.as_str());
        out.u8(match algorithm {
            None => 0,
            Some(Algorithm::EdDsa) => 1,
            Some(Algorithm::Es256) => 2,
        });
        out.u64(changed_at.0);
        out.u64(*asked_ms);
        // Omitted when unset, so that the digest matches builds without status lists.
        if *status_list {
            out.flag(true);
        }
        if let Some(AudienceAgent { id, named_at }) = agent {
            out.u8(2);
            out.text(id.as_str());
            out.u64(named_at.0);
        }
        introspection.encode(out);
        token_rules.encode(out);
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.changed_at <= state.revision(),
            format_args!("the stored record of audience {} is invalid", self.audience),
        )
    }
}

impl State {
    /// The record of an audience; none if the defaults apply.
    #[must_use]
    pub fn audience(&self, audience: &Audience) -> Option<&AudienceRecord> {
        self.tables.audiences.get(audience).map(|record| &**record)
    }

    /// The agent that may introspect an audience's tokens. `None` if the audience names no agent,
    /// or if that agent was removed, even if its ID was registered again.
    #[must_use]
    pub fn agent_of_audience<'a>(&self, record: &'a AudienceRecord) -> Option<&'a SpiffeId> {
        let AudienceAgent { id, named_at } = record.agent.as_ref()?;
        (self.agent(id)?.registered_at <= *named_at).then_some(id)
    }

    /// The audiences whose tokens an agent may introspect.
    pub(crate) fn audiences_naming(&self, id: &SpiffeId) -> impl Iterator<Item = &Audience> {
        let naming = self.audiences().filter(move |record| {
            record.agent.as_ref().is_some_and(|agent| agent.id == *id)
                && self.agent_of_audience(record).is_some()
        });
        naming.map(|record| &record.audience)
    }

    /// Every audience that has a record, in order.
    pub fn audiences(&self) -> impl Iterator<Item = &AudienceRecord> {
        self.tables.audiences.values().map(|record| &**record)
    }
}
