//! Waits for the verifier's view to catch up when a token is newer than the view.

use chancery_revocation::{Behind, View};

use super::{Inner, Rejected, WhenStale, following::CurrentView};

/// The result of checking a credential against one view.
pub(super) enum CheckResult<T> {
    Done(Result<T, Rejected>),
    Behind(Behind),
}

impl Inner {
    pub(super) fn by_present_view<T>(
        &self,
        validate: impl Fn(&CurrentView) -> CheckResult<T>,
    ) -> CheckResult<T> {
        match self.shared.current.load().as_ref() {
            Some(current) => validate(current),
            None => CheckResult::Done(Err(Rejected::Stale)),
        }
    }

    /// Checks a credential against the current view, and again after each update while the view is
    /// behind the credential.
    ///
    /// The followed node may lag while still answering pings. An unknown key or revision is
    /// therefore refused only once the view has everything that was committed before this call.
    pub(super) async fn settle<T>(
        &self,
        validate: impl Fn(&CurrentView) -> CheckResult<T>,
    ) -> Result<T, Rejected> {
        let mut result = self.by_present_view(&validate);
        let is_undecided = matches!(
            result,
            CheckResult::Done(Err(Rejected::Stale)) | CheckResult::Behind(_)
        );
        // If the process was recently frozen, wait for its view of the revocations to be refreshed,
        // and check again. Do so even if `when_stale` allows a stale view, because that setting is
        // meant only for cluster outages.
        if is_undecided || self.when_stale != WhenStale::Refuse && !self.is_fresh() {
            // Boxed, because few calls need this future.
            Box::pin(self.await_refresh()).await;
            result = self.by_present_view(&validate);
        }
        let mut behind = match result {
            CheckResult::Done(outcome) => return outcome,
            CheckResult::Behind(behind) => behind,
        };
        let _slot = self.waiting.try_acquire().map_err(|_| Rejected::Unsure)?;
        let since = self.clock.now().boot;
        let mut answered = self.shared.answered.subscribe();
        self.shared.request_proof(since);
        let settled = async {
            while answered.changed().await.is_ok() {
                let Some(present) = self.shared.current.load_full() else {
                    continue;
                };
                let proof = present.view.freshness();
                let is_complete = proof.is_some_and(|proof| proof.as_of > since);
                if !is_complete && !has_caught_up(&present.view, behind) {
                    continue;
                }
                match validate(&present) {
                    CheckResult::Done(outcome) => return outcome,
                    CheckResult::Behind(unknown) if is_complete => {
                        alarm(unknown);
                        return Err(Rejected::Refused(unknown.refused()));
                    }
                    // The view now has the token's signing key, but has not reached its revision.
                    CheckResult::Behind(still) => behind = still,
                }
            }
            Err(Rejected::Unsure)
        };
        let settled = tokio::time::timeout(self.catch_up, settled).await;
        settled.unwrap_or(Err(Rejected::Unsure))
    }
}

fn has_caught_up(view: &View, behind: Behind) -> bool {
    match behind {
        Behind::Revision(revision) => view.revision() >= revision,
        Behind::Issuer(key) => view.signing_key_with(&key).is_some(),
    }
}

/// Logs a token whose signature verified although its `rev` was never committed: no honest node signs
/// such a token.
fn alarm(behind: Behind) {
    if let Behind::Revision(revision) = behind {
        tracing::error!(
            %revision,
            "a validly signed token names a revision that was never committed: a signing key may \
             be compromised"
        );
    }
}
