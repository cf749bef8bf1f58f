//! What a connection remembers between its requests, so that they need no look-up in the registry,
//! and no lock that other connections take.

use std::{fmt, sync::Arc};

use chancery_authority::Evidence;
use chancery_credential::{KeyThumbprint, Revision};
use parking_lot::Mutex;

use super::{
    Callers,
    bounds::QuotaKey,
    callers::Shared,
    quota_counter::{QuotaCounter, Tally},
    registry::Registration,
};

/// The most tallies that one request needs: an OAuth request counts against its address, against all
/// unauthenticated callers, and then against its client.
const TALLIES: usize = 3;

pub(crate) struct Session {
    pub(super) shared: Arc<Shared>,
    known: Mutex<Option<KnownKey>>,
    /// The newest comes first.
    tallies: Mutex<[Option<Arc<Tally>>; TALLIES]>,
}

/// The key that was last looked up, and the result.
struct KnownKey {
    key: KeyThumbprint,
    /// The registry's revision and generation before the look-up. Any write changes the revision, so
    /// no kind of change can be overlooked, such as a new role or a new run of an instance.
    state: (Revision, u64),
    registration: Option<Registration>,
    is_gateway: bool,
}

impl Callers {
    /// Begins the session of a new connection.
    pub(crate) fn session(&self) -> Arc<Session> {
        Arc::new(Session {
            shared: self.0.clone(),
            known: Mutex::default(),
            tallies: Mutex::default(),
        })
    }
}

impl Session {
    /// The registration of the principal that `evidence` proves.
    pub(super) fn look_up(&self, evidence: &Evidence) -> Option<Registration> {
        self.with_known(*evidence.key()?, |known| known.registration.clone())
    }

    /// The quota key of the principal or instance that owns `key`; `None` if it is not registered.
    pub(super) fn quota_key_of(&self, key: KeyThumbprint) -> Option<QuotaKey> {
        self.with_known(key, |known| {
            Some(QuotaKey::of_process(&known.registration.as_ref()?.identity))
        })
    }

    /// The cluster version, if `evidence` proves a gateway.
    pub(super) fn version_required_of(&self, evidence: &Evidence) -> Option<u32> {
        let is_gateway = self.with_known(*evidence.key()?, |known| known.is_gateway);
        is_gateway.then(|| self.shared.registry.version_required_of(evidence))?
    }

    fn with_known<T>(&self, key: KeyThumbprint, read: impl FnOnce(&KnownKey) -> T) -> T {
        let registry = &self.shared.registry;
        let state = (registry.revision(), registry.authorization_generation());
        let mut known = self.known.lock();
        known.take_if(|known| (known.key, known.state) != (key, state));
        read(known.get_or_insert_with(|| {
            let evidence = Evidence::RegisteredKey(key);
            KnownKey {
                key,
                state,
                registration: registry.look_up(&evidence),
                is_gateway: registry.version_required_of(&evidence).is_some(),
            }
        }))
    }

    /// The tally of `holder`, which this connection keeps for its next requests.
    pub(super) fn tally(&self, counter: &Arc<QuotaCounter>, holder: &QuotaKey) -> Arc<Tally> {
        let mut tallies = self.tallies.lock();
        let mut kept = tallies.iter().flatten();
        if let Some(tally) = kept.find(|tally| tally.is_for(counter, holder)) {
            return tally.clone();
        }
        tallies.rotate_right(1);
        let [newest, ..] = &mut *tallies;
        newest.insert(counter.tally(holder.clone())).clone()
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").finish_non_exhaustive()
    }
}
