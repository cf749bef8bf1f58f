//! The tokens of removed nodes, read from this node's copies of their issuance logs.

use std::{
    collections::HashMap,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use chancery_authority::{NodeRecord, State};
use chancery_credential::{NodeNumber, StatusListId};
use chancery_records::InheritedLog;
use futures::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use parking_lot::Mutex;
use tracing::warn;

use super::recall;
use crate::issued::IssuedCredentials;

type Tokens = Arc<IssuedCredentials<StatusListId>>;
/// See [`InheritedLog::extent`].
type Extent = (u64, u64);
/// One reading of a copy, which all requests share and none can cancel.
type Reading = Shared<BoxFuture<'static, Option<Tokens>>>;

/// A node whose removal has begun, so that it mints no more tokens.
pub(super) struct Departed {
    record: Arc<NodeRecord>,
    now_s: u64,
}

impl Departed {
    pub(super) fn of(state: &State, node: NodeNumber) -> Option<Self> {
        let record = state.node(node).filter(|record| !record.stands())?.clone();
        let now_s = super::now_s(state);
        Some(Self { record, now_s })
    }

    pub(super) fn is_removed(&self) -> bool {
        self.record.removed_at.is_some()
    }
}

/// Reads each copy when one of its lists is first requested.
#[derive(Default)]
pub(super) struct InheritedTokens {
    /// The directory of this node's issuance log.
    pub(super) records: OnceLock<PathBuf>,
    /// By node, and by the extent of its copy, which changes when a longer copy arrives.
    readings: Mutex<HashMap<(NodeNumber, Extent), Reading>>,
}

impl InheritedTokens {
    /// The tokens in this node's copy, which may lack some or all of them. `None` if the handover
    /// to this node has not ended.
    pub(super) async fn of(&self, departed: &Departed) -> Option<Tokens> {
        let node = departed.record.number;
        let now_s = departed.now_s;
        let log = InheritedLog::of(self.records.get()?, node);
        let reading = tokio::task::spawn_blocking(move || (log.receipt(), log.extent(), log));
        let peer_key = departed.record.peer_key.thumbprint().to_string();
        let (receipt, extent, log) = reading.await.ok()?;
        // An unreadable copy gives no list, so it never shows a token as valid.
        receipt
            .ok()?
            .filter(|receipt| receipt.peer_key == peer_key)?;
        let read = move || {
            let tokens = Tokens::default();
            if let Err(why) = recall(&tokens, &log.directory, now_s) {
                warn!(
                    %node,
                    why,
                    "the copy of a removed node's issuance log is damaged: status lists show the \
                     tokens that are missing in it as revoked"
                );
            }
            tokens
        };
        let start = || {
            tokio::task::spawn_blocking(read)
                .map(Result::ok)
                .boxed()
                .shared()
        };
        let key = (node, extent.ok()?);
        let reading = self
            .readings
            .lock()
            .entry(key)
            .or_insert_with(start)
            .clone();
        reading.await
    }

    /// Frees the tokens of the nodes whose signing keys have all expired.
    pub(super) fn drop_expired(&self, state: &State) {
        let has_keys = |node: NodeNumber| state.signing_keys_of(node).next().is_some();
        self.readings.lock().retain(|(node, _), _| has_keys(*node));
    }
}
