//! `WatchConnections`: the only call that returns sealed secrets.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Connections, Holder, State};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::Replica;
use chancery_wire::v1;
use futures::{Stream, StreamExt as _, stream};
use tonic::{Code, Status};

use super::messages::{connection_with_ciphertext, trust_domain};

/// How often the read lease is checked while the state does not change.
const CHECK_EVERY: Duration = Duration::from_millis(500);

struct Watcher {
    replica: Replica,
    caller: Caller,
    /// The directory's connections just before the last message was built. The state, from which
    /// messages are built, is never behind the directory.
    seen: Arc<Connections>,
}

/// All connections, and again after each change. The stream ends with an error when the caller is no
/// longer a gateway, and when this node's state may be stale, which sends the gateway to another node.
pub(super) async fn connections(
    replica: Replica,
    caller: Caller,
) -> Result<impl Stream<Item = Result<v1::WatchConnectionsResponse, Status>>, Status> {
    // A gateway that comes from another node must not go back to an older secret.
    replica.next_proof().await?;
    let mut watcher = Watcher {
        replica,
        caller,
        seen: Arc::default(),
    };
    let first = watcher.read().await?;
    let changes = stream::try_unfold(watcher, |mut watcher| async move {
        watcher.changed().await?;
        let message = watcher.read().await?;
        Ok::<_, Status>(Some((message, watcher)))
    });
    Ok(stream::iter([Ok(first)]).chain(changes))
}

impl Watcher {
    async fn read(&mut self) -> Result<v1::WatchConnectionsResponse, Status> {
        self.seen = self.replica.consensus.directory().connections();
        // The caller is checked against the very state that the secrets are from.
        let read = |state: &State| {
            let records = || state.connections().cloned().collect::<Vec<_>>();
            (self.is_gateway(state)).then(|| (records(), trust_domain(state)))
        };
        let (found, revision) = self.replica.read_state(read).await?;
        let (records, trust_domain) = found.ok_or_else(|| self.not_a_gateway())?;
        Ok(v1::WatchConnectionsResponse {
            consistency_token: self.replica.token_for(revision),
            connections: (records.iter())
                .filter_map(|record| connection_with_ciphertext(record))
                .collect(),
            trust_domain,
        })
    }

    async fn changed(&self) -> Result<(), Status> {
        let consensus = &self.replica.consensus;
        loop {
            let revision = consensus.view().revision();
            let (connections, _) = self.replica.read(|| consensus.directory().connections())?;
            if !Arc::ptr_eq(&connections, &self.seen) {
                return Ok(());
            }
            let _ = tokio::time::timeout(CHECK_EVERY, consensus.wait_past(revision)).await;
        }
    }

    fn is_gateway(&self, state: &State) -> bool {
        let holder = (self.caller.evidence.key()).and_then(|key| state.holder(key));
        matches!(holder, Some(Holder::Service(name)) if state.gateway(&name).is_some())
    }

    fn not_a_gateway(&self) -> Status {
        refuse(
            Code::PermissionDenied,
            "NOT_A_GATEWAY",
            format!(
                "{} is not a gateway, and only gateways receive sealed secrets",
                self.caller.identity
            ),
            "connect with a key that an admin has registered with `chancery gateway add`",
        )
    }
}
