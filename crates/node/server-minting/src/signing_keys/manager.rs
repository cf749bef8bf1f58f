//! The lifecycle of this process's signing keys: registers them, rotates them with each new epoch,
//! and retires them.

use std::{io, sync::Arc, time::Duration};

use chancery_authority::{Event, NodeRecord, SigningKeyStatus};
use chancery_consensus::{Events, Missed, Step};
use chancery_credential::{EpochNumber, NoKey, P256SigningKey, SigningKey, SigningKeyNumber};
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Change, Clock};
use metrics::counter;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{
    commands::{OpenError, PROPOSAL_WAIT, SigningKeyCommands},
    locked_page::LockedPage,
    signer::{ActiveSigningKey, Signer},
};

const RETRY_MIN: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Draws the 32 bytes that a signing key is made of (RFC 8032 §5.1.5), directly into the memory
/// of the key, so that no copy is made. The source is an argument, so that a test can choose
/// the bytes and look for the key.
pub type SeedSource = Arc<dyn Fn(&mut [u8; 32]) -> io::Result<()> + Send + Sync>;

/// The normal number of unexpired signing keys of a node, after rotations and some restarts. More
/// suggest a crash loop. Each further key then requires a longer uptime, so that the loop never
/// exhausts the node's quota of keys.
const USUAL_ISSUERS: usize = 22;
const LONGEST_WAIT: Duration = Duration::from_secs(64);

/// The task that keeps this process supplied with an active signing key.
pub struct SigningKeyManager {
    pub commands: SigningKeyCommands,
    pub signer: Arc<Signer>,
    pub draw_seed: SeedSource,
    pub started: BootTime,
}

/// How long a process has to run before it registers a signing key, if its node has `signing_keys`
/// that have not expired.
fn required_uptime(signing_keys: usize) -> Duration {
    match signing_keys.checked_sub(USUAL_ISSUERS) {
        None | Some(0) => Duration::ZERO,
        Some(more) => {
            let doublings = u32::try_from(more - 1).unwrap_or(u32::MAX).min(6);
            Duration::from_secs(1 << doublings).min(LONGEST_WAIT)
        }
    }
}

/// A registered signing key that signs only once the rotation lead has passed.
struct WaitingSigningKey {
    signing_key: ActiveSigningKey,
    lead: Duration,
}

impl WaitingSigningKey {
    /// The remaining time until the key may sign.
    fn left(&self) -> Duration {
        let passed = SystemClock
            .now()
            .boot
            .since(self.signing_key.known_since)
            .unwrap_or_default();
        self.lead.saturating_sub(passed)
    }
}

impl SigningKeyManager {
    /// Runs until the node drains; then wipes and retires the signing key.
    pub async fn run(self, drain: CancellationToken) {
        let mut events = self.commands.consensus.events();
        tokio::select! {
            () = self.keep_signing(&mut events) => {}
            () = drain.cancelled() => {}
        }
        if let Some(number) = self.signer.clear() {
            self.retire(number).await;
        }
    }

    async fn retire(&self, number: SigningKeyNumber) {
        let reason = "the node switched to a new signing key, or is shutting down";
        self.commands.retire(number, reason).await;
    }

    /// Waits for this process's first read lease. A key registered earlier would name the epoch and
    /// previous key of a stale state.
    async fn wait_until_fresh(&self) {
        while self.commands.consensus.view().freshness().is_none() {
            // The loop retries a failure.
            let _ = self.commands.consensus.renew_lease_now(PROPOSAL_WAIT).await;
        }
    }

    async fn keep_signing(&self, events: &mut Events) {
        self.wait_until_fresh().await;
        let mut waiting: Option<WaitingSigningKey> = None;
        let mut retry = RETRY_MIN;
        let mut follow_at = Some(SystemClock::boot());
        loop {
            let follow_in = follow_at.map_or(Duration::MAX, left_until);
            let lead = waiting
                .as_ref()
                .map_or(Duration::MAX, WaitingSigningKey::left);
            tokio::select! {
                step = events.next() => {
                    if matches!(step, Err(Missed::Closed)) {
                        return;
                    }
                    if self.may_need_signing_key(step, &mut waiting) {
                        follow_at = Some(SystemClock::boot());
                    }
                }
                () = sleep_at_most(follow_in), if follow_at.is_some() => {
                    follow_at = match self.follow_epoch(&mut waiting).await {
                        Ok(()) => {
                            retry = RETRY_MIN;
                            None
                        }
                        Err(OpenError::Quarantined) => None,
                        Err(OpenError::Superseded | OpenError::Unavailable) => {
                            let again = SystemClock::boot().plus(retry);
                            retry = (retry * 2).min(RETRY_MAX);
                            Some(again)
                        }
                    };
                }
                () = sleep_at_most(lead), if waiting.is_some() => {
                    if let Some(next) = waiting.take_if(|next| next.left().is_zero()) {
                        self.switch(next.signing_key).await;
                    }
                }
            }
        }
    }

    /// Whether the applied step may require another signing key. A signing key of this
    /// process that is no longer active is wiped before anything else happens.
    fn may_need_signing_key(
        &self,
        step: Result<Step, Missed>,
        waiting: &mut Option<WaitingSigningKey>,
    ) -> bool {
        let Ok(Step::Applied { events, .. }) = step else {
            // Steps were missed: read the state instead.
            self.wipe_closed(waiting);
            return true;
        };
        let us = self.commands.consensus.node();
        events.iter().any(|event| match event {
            Event::EpochOpened { .. } => true,
            Event::NodeChanged(node) => *node == us,
            Event::View(
                Change::SigningKeyRevoked(_)
                | Change::SigningKeyRetired { .. }
                | Change::SigningKeyExpired(_),
            ) => {
                self.wipe_closed(waiting);
                true
            }
            _ => false,
        })
    }

    fn is_open(&self, number: SigningKeyNumber) -> bool {
        self.commands.consensus.read_state(|state| {
 matches!(state.signing_key(number), Some(key) if key.status == SigningKeyStatus::Open)
 })
    }

    /// Wipes signing keys that are no longer active.
    fn wipe_closed(&self, waiting: &mut Option<WaitingSigningKey>) {
        waiting.take_if(|next| !self.is_open(next.signing_key.number));
        let is_closed = self
            .signer
            .active()
            .is_some_and(|active| !self.is_open(active.number));
        if is_closed && let Some(number) = self.signer.clear() {
            warn!(issuer = %number, "this node's signing key was revoked or retired, and has been \
                erased from memory");
        }
    }

    /// Gives this process a signing key of the newest epoch, if it has none.
    async fn follow_epoch(&self, waiting: &mut Option<WaitingSigningKey>) -> Result<(), OpenError> {
        let node = self.commands.consensus.node();
        let may_open = |node: &Arc<NodeRecord>| node.stands() && !node.check_only;
        let (newest, may_open) = self
            .commands
            .consensus
            .read_state(|state| (state.epoch(), state.node(node).is_some_and(may_open)));
        // The cluster would refuse it. Only a command about this node changes that.
        if !may_open {
            return Err(OpenError::Quarantined);
        }
        let Some(newest) = newest else {
            return Err(OpenError::Unavailable);
        };
        let epoch = newest.number;
        // No key is active, so skip the rotation lead. Waiting would save verifiers a JWKS fetch,
        // but block all mints on this node.
        if self.signer.active().is_none()
            && let Some(next) = waiting.take()
        {
            self.switch(next.signing_key).await;
        }
        let followed = waiting
            .as_ref()
            .map(|next| next.signing_key.epoch)
            .or_else(|| self.signer.active().map(|active| active.epoch));
        if followed.is_some_and(|followed| followed >= epoch) {
            return Ok(());
        }
        self.check_uptime()?;
        let signing_key = self.open(epoch).await?;
        let signing = self.signer.active().is_some();
        if signing && !newest.emergency {
            let lead = self
                .commands
                .consensus
                .directory()
                .settings()
                .map_or(0, |settings| settings.rotation_lead_ms());
            info!(issuer = %signing_key.number, epoch = %signing_key.epoch, lead_ms = lead, "registered a \
                new signing key; the node starts using it after verifiers have had time to fetch \
                it (the rotation lead)");
            *waiting = Some(WaitingSigningKey {
                signing_key,
                lead: Duration::from_millis(lead),
            });
        } else {
            *waiting = None;
            self.switch(signing_key).await;
        }
        Ok(())
    }

    /// Fails if the node has many unexpired signing keys, as in a crash loop, and this process has
    /// not yet run long enough to register another.
    fn check_uptime(&self) -> Result<(), OpenError> {
        let node = self.commands.consensus.node();
        let signing_keys = self
            .commands
            .consensus
            .read_state(|state| state.signing_keys_of(node).count());
        let uptime = SystemClock::boot().since(self.started).unwrap_or_default();
        let left = required_uptime(signing_keys).saturating_sub(uptime);
        if left.is_zero() {
            return Ok(());
        }
        warn!(
            issuers = signing_keys,
            left_s = left.as_secs(),
            "this node has restarted often, so it waits before it registers another signing key"
        );
        Err(OpenError::Unavailable)
    }

    async fn open(&self, epoch: EpochNumber) -> Result<ActiveSigningKey, OpenError> {
        let ed25519 = self.make_key().map_err(|error| {
            warn!(%error, "could not get memory or entropy for a signing key from the operating \
                system");
            OpenError::Unavailable
        })?;
        let opened = self.commands.open(epoch, &ed25519, None).await?;
        Ok(ActiveSigningKey {
            number: opened.number,
            epoch,
            opened_at: opened.at,
            known_since: SystemClock.now().boot,
            follows_another: self.signer.has_signed(),
            ed25519,
        })
    }

    fn make_key(&self) -> io::Result<SigningKey> {
        SigningKey::draw(Box::new(key_page()?), |seed| (self.draw_seed)(seed))
    }

    /// Signs with `signing_key` from now on. The previous signing key is wiped, and then retired.
    async fn switch(&self, signing_key: ActiveSigningKey) {
        info!(issuer = %signing_key.number, epoch = %signing_key.epoch, "signing");
        if let Some(previous) = self.signer.switch_to(signing_key) {
            self.retire(previous).await;
        }
    }
}

/// Creates an ES256 key in locked memory, from the bytes that `draw` writes there.
pub(crate) fn draw_p256(
    draw: impl Fn(&mut [u8; 32]) -> io::Result<()>,
) -> io::Result<P256SigningKey> {
    P256SigningKey::draw(Box::new(key_page()?), draw).map_err(|error| match error {
        NoKey::Source(error) => error,
        NoKey::NotRandom => io::Error::other(error.to_string()),
    })
}

/// Allocates a locked memory page for one key. If a protection cannot be applied, it logs a warning
/// and still returns the page.
pub(crate) fn key_page() -> io::Result<LockedPage> {
    let (page, exposed) = LockedPage::new()?;
    for exposed in &exposed {
        warn!(error = %exposed.source, "a signing key's memory is not protected: {}", exposed.how);
    }
    if !exposed.is_empty() {
        counter!("chancery_signing_keys_exposed_total").increment(1);
    }
    Ok(page)
}

fn left_until(time: BootTime) -> Duration {
    time.since(SystemClock::boot()).unwrap_or_default()
}

async fn sleep_at_most(duration: Duration) {
    tokio::time::sleep(duration.min(Duration::from_secs(86_400))).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loop_never_takes_all_issuers_that_a_node_may_have() {
        assert_eq!(required_uptime(USUAL_ISSUERS), Duration::ZERO);
        // Each process registers a key if it runs for long enough, and no key expires meanwhile.
        for lasts in [0, 1, 5, 30, 60] {
            let lasts = Duration::from_secs(lasts);
            let most = (0..).find(|signing_keys| required_uptime(*signing_keys) > lasts);
            let most = most.unwrap_or(usize::MAX);
            assert!(
                most < chancery_authority::MAX_NODE_SIGNING_KEYS,
                "{most}, {lasts:?}"
            );
        }
    }
}
