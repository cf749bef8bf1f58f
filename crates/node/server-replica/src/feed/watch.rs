//! The `Watch` RPC: how a watch begins or resumes, and the messages that the watcher receives.

use std::{pin::Pin, sync::Arc};

use chancery_authority::{State, ViewCursor};
use chancery_credential::{ConsistencyToken, Revision, Subject};
use chancery_revocation::Change;
use chancery_server_listener::{
    caller::{Identity, QuotaKey, refuse},
    spawn_abort_on_drop::spawn_abort_on_drop,
};
use chancery_wire::{reasons::ReasonCode, v1};
use futures::{Stream, StreamExt, stream};
use tonic::{Code, Status, Streaming};

use super::{
    RevocationFeed,
    snapshot::Part,
    updates::{Ended, Feed, Source, Update, Wake},
    verifier_session::VerifierSession,
};
use crate::{consistency::stale, feed::recent::Recent, parse};

impl RevocationFeed {
    /// Answers a `Watch` call of `watcher`.
    ///
    /// # Errors
    /// The first message is missing or invalid, or this node cannot prove that its state is recent.
    pub async fn watch(
        self: &Arc<Self>,
        watcher: &Identity,
        mut requests: Streaming<v1::WatchRequest>,
    ) -> Result<Responses, Status> {
        let first = first(&mut requests).await?;
        check_max_age(self, first.max_age_ms)?;
        let since = since(self, watcher, &first.since).await?;
        responses(self.clone(), watcher, first.max_age_ms, since, requests)
    }
}

/// The message that a watch begins with.
async fn first(requests: &mut Streaming<v1::WatchRequest>) -> Result<v1::WatchRequest, Status> {
    let first = parse::required("max_age_ms, since", requests.message().await?)?;
    match first.ping {
        None => Ok(first),
        Some(_) => Err(parse::invalid(
            "ping",
            "the first message begins the watch, and cannot be a ping",
        )),
    }
}

/// Checks the max age that the verifier requests for its view against the maximum of the cluster.
fn check_max_age(context: &RevocationFeed, requested_ms: u64) -> Result<(), Status> {
    let settings = context.replica.settings().ok_or_else(stale)?;
    match requested_ms {
        requested if requested <= settings.v_max_ms => Ok(()),
        requested => Err(parse::invalid(
            "max_age_ms",
            format!(
                "{requested} is more than the cluster's maximum of {}",
                settings.v_max_ms
            ),
        )),
    }
}

/// The revision that a returning watcher has; `None` for one that begins, or whose state has
/// another cluster ID.
async fn since(
    context: &RevocationFeed,
    watcher: &Identity,
    text: &str,
) -> Result<Option<Revision>, Status> {
    if text.is_empty() {
        return Ok(None);
    }
    let token: ConsistencyToken = parse::field("since", text)?;
    if token.lineage != context.replica.consensus.view().cluster_id() {
        return Ok(None);
    }
    context.check_resumption(watcher, token).await?;
    Ok(Some(token.revision))
}

type Responses = Pin<Box<dyn Stream<Item = Result<v1::WatchResponse, Status>> + Send>>;

/// Everything that a watcher is sent: the terms that apply to it; then what it missed, if those
/// changes are still kept, or else a snapshot; then every change, and the answers to its pings. A
/// watcher that needs changes which are no longer kept is cut off and has to begin again, and so is
/// every watcher when the state is replaced by a snapshot.
fn responses(
    context: Arc<RevocationFeed>,
    watcher: &Identity,
    max_age_ms: u64,
    since: Option<Revision>,
    requests: Streaming<v1::WatchRequest>,
) -> Result<Responses, Status> {
    let kept = since.filter(|since| context.recent.after(*since, *since, 0).is_some());
    let ((), current) = context.replica.read(|| ())?;
    let watcher = QuotaKey::of(watcher);
    let (verifier_session, terms) =
        VerifierSession::begin(context.clone(), watcher.clone(), max_age_ms, requests)?;
    let node = Node {
        context: context.clone(),
        watcher,
        verifier_session,
    };
    let went_back_at = context.replica.consensus.read_state(State::went_back_at);
    let feed = match kept {
        _ if since.is_some_and(|since| since < went_back_at) => {
            Feed::restarting(node, went_back_at)
        }
        Some(since) => Feed::resuming(node, since),
        None => Feed::beginning(node, current.revision),
    };
    let updates = stream::unfold((feed, Subscriber::new()), move |(mut feed, subscriber)| {
        let context = context.clone();
        async move {
            let response = match feed.next().await? {
                Ok(update) => Ok(response(&context, update)),
                Err(Ended::TooSlow) => Err(resync()),
                Err(Ended::Refused(status)) => Err(status),
            };
            Some((response, (feed, subscriber)))
        }
    });
    Ok(Box::pin(stream::iter([Ok(terms)]).chain(updates)))
}

/// This node as the source of one watcher's feed.
struct Node {
    context: Arc<RevocationFeed>,
    watcher: QuotaKey,
    verifier_session: VerifierSession,
}

impl Source for Node {
    fn revision(&self) -> Revision {
        self.context.replica.consensus.view().revision()
    }

    fn recent(&self) -> &Recent {
        &self.context.recent
    }

    async fn part(&self, after: Option<&ViewCursor>, weight: usize) -> Part {
        let (context, watcher, after) =
            (self.context.clone(), self.watcher.clone(), after.cloned());
        let reading = spawn_abort_on_drop(async move {
            let _turn = context.scheduler.take(watcher).await;
            (context.replica.consensus).read_state(|state| Part::of(state, after.as_ref(), weight))
        });
        let part = reading.await;
        self.context.pace.admit(part.changes.len()).await;
        part
    }

    async fn past(&self, revision: Revision) {
        self.context.replica.consensus.wait_past(revision).await;
    }

    fn through(&mut self) -> Revision {
        let pong = self.verifier_session.pong_revision();
        pong.unwrap_or_else(|| self.revision())
    }

    async fn wait(&mut self, sent: Revision) -> Result<Wake, Status> {
        self.verifier_session.wait(sent).await
    }
}

/// Counts the watcher in the metrics for as long as its feed exists.
struct Subscriber;

impl Subscriber {
    fn new() -> Self {
        metrics::gauge!("chancery_subscribers").increment(1.0);
        Self
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        metrics::gauge!("chancery_subscribers").decrement(1.0);
    }
}

fn resync() -> Status {
    refuse(
        Code::Aborted,
        ReasonCode::RESYNC,
        "this watcher read too slowly, and missed more changes than the node keeps",
        "watch again with `since`: the watch resumes from there if the node still has the changes, \
         and otherwise starts with a snapshot",
    )
}

fn response(context: &RevocationFeed, update: Update) -> v1::WatchResponse {
    use v1::watch_response::Event;
    let event = match update {
        Update::SnapshotPart(changes) => Event::Snapshot(v1::ViewSnapshot {
            changes: changes.iter().map(change).collect(),
            ..v1::ViewSnapshot::default()
        }),
        Update::SnapshotEnd(revision) => Event::Snapshot(v1::ViewSnapshot {
            changes: Vec::new(),
            last: true,
            revision: revision.0,
            consistency_token: context.replica.token_for(revision),
        }),
        Update::Delta {
            previous,
            revision,
            changes,
        } => Event::Delta(v1::ViewDelta {
            previous: previous.0,
            revision: revision.0,
            changes: changes.iter().map(change).collect(),
            consistency_token: context.replica.token_for(revision),
        }),
        Update::Event(event) => event,
    };
    v1::WatchResponse {
        event: Some(event),
        policy: Some(context.subscriptions.policy_revisions()),
        members_version: None,
    }
}

pub fn change(change: &Change) -> v1::ViewChange {
    use v1::view_change::Change as Wire;
    let wire = match change {
        Change::SigningKeyOpened {
            number,
            node,
            epoch,
            opened_at,
            keys,
        } => Wire::IssuerOpened(v1::IssuerOpened {
            number: number.0,
            node: node.0,
            epoch: epoch.0,
            opened_at: opened_at.0,
            ed25519: keys.ed25519.as_bytes().to_vec(),
            p256: keys
                .p256
                .map_or_else(Vec::new, |key| key.as_bytes().to_vec()),
        }),
        Change::SigningKeyRetired { number, retired_at } => {
            Wire::IssuerRetired(v1::IssuerRetired {
                number: number.0,
                retired_at: retired_at.0,
            })
        }
        Change::SigningKeyExpired(number) => Wire::IssuerExpired(number.0),
        Change::SigningKeyRevoked(number) => Wire::IssuerRevoked(number.0),
        Change::Watermark { subject, revision } => Wire::Watermark(v1::Watermark {
            subject: Some(wire_subject(subject)),
            revision: revision.0,
        }),
        Change::TokenRevoked(id) => Wire::TokenRevoked(id.as_bytes().to_vec()),
        Change::GcHorizon(revision) => Wire::Floor(revision.0),
        Change::Time(seconds) => Wire::Time(*seconds),
    };
    v1::ViewChange { change: Some(wire) }
}

pub fn wire_subject(subject: &Subject) -> v1::Subject {
    use v1::subject::Subject as Wire;
    v1::Subject {
        subject: Some(match subject {
            Subject::Agent(id) => Wire::Agent(id.to_string()),
            Subject::Owner(name) => Wire::Owner(name.to_string()),
            Subject::GrantSet(name) => Wire::GrantSet(name.to_string()),
            Subject::Everything => Wire::Everything(true),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_types::StatusExt;

    #[test]
    fn a_watcher_that_is_cut_off_learns_how_to_continue() {
        let details = resync().get_error_details();
        assert_eq!(resync().code(), Code::Aborted);
        assert_eq!(details.error_info().unwrap().reason, "RESYNC");
        let remedy = &details.localized_message().unwrap().message;
        assert!(remedy.contains("watch again"), "{remedy}");
    }
}
