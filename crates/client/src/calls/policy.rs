//! Follows the cluster's call policy: the throttles, and the sensitive audiences.

use std::{convert::Infallible, sync::Arc, time::Duration};

use chancery_wire::v1::{self, call_service_client::CallServiceClient};
use tonic::{Status, transport::Channel};

use super::{Calls, Phase};

const PAUSE: Duration = Duration::from_millis(500);

impl Calls {
    /// Streams and applies the call policy from one node, reconnecting until the future is dropped.
    /// The last policy stays in effect while the stream is down.
    pub(crate) async fn follow_policy(&self, channel: &Channel) -> Infallible {
        self.reached(Phase::Enforcing).await;
        self.throttles_gate.set_enforced(true);
        loop {
            let ended = self.stream_policy(channel.clone()).await;
            tracing::debug!(?ended, "the stream of throttles ended");
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn stream_policy(&self, channel: Channel) -> Result<(), Status> {
        let mut client = CallServiceClient::new(channel);
        let request = v1::WatchCallPolicyRequest::default();
        let mut policies = client.watch_call_policy(request).await?.into_inner();
        while let Some(policy) = policies.message().await? {
            self.set_policy(&policy);
        }
        Ok(())
    }

    pub(crate) fn set_policy(&self, policy: &v1::WatchCallPolicyResponse) {
        let state = policy.consistency_token.parse().ok();
        // A node that lags must not undo a throttle that this verifier has acknowledged.
        if state.is_some_and(|state| self.throttles_gate.is_past(state)) {
            return;
        }
        if self.throttles.replace(&policy.throttles) {
            self.throttles_added.send_replace(());
        }
        let patterns = policy.sensitive_audiences.iter();
        let patterns = patterns.filter_map(|pattern| pattern.parse().ok());
        self.sensitive.store(Arc::new(patterns.collect()));
        self.throttles_gate.set_applied(state);
    }
}
