//! Per-audience settings. Most audiences have no record, and use the defaults.

mod transitions;

use chancery_credential::{Algorithm, Audience, Revision};

use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// The first cluster version with per-audience settings and ES256 signing keys.
pub const ALGORITHMS_SINCE: u32 = 4;
/// The first cluster version in which tokens can be in status lists.
pub const STATUS_LISTS_SINCE: u32 = 8;

/// An audience's token settings: the signature algorithm and whether to use a status list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AudienceRecord {
    /// The primary key: the `aud` of its tokens.
    pub audience: Audience,
    /// The algorithm of the signature.
    pub algorithm: Algorithm,
    /// Whether each token names a status list, for verifiers that know nothing but the JWKS.
    pub status_list: bool,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
    /// Requests made before this time do not change the record, in milliseconds since the Unix
    /// epoch.
    pub asked_ms: u64,
}

impl AudienceRecord {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            audience,
            algorithm,
            status_list,
            changed_at,
            asked_ms,
        } = self;
        out.text(audience.as_str());
        out.u8(match algorithm {
            Algorithm::EdDsa => 1,
            Algorithm::Es256 => 2,
        });
        out.u64(changed_at.0);
        out.u64(*asked_ms);
        // Omitted when unset, so that the digest matches builds without status lists.
        if *status_list {
            out.flag(true);
        }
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

    /// Every audience that has a record, in order.
    pub fn audiences(&self) -> impl Iterator<Item = &AudienceRecord> {
        self.tables.audiences.values().map(|record| &**record)
    }
}
