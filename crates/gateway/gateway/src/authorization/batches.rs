//! Sends the sockets' reauthorization requests to a node in batches. Duplicates are sent once.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chancery_client::{Client, Verifier, v1};
use chancery_credential::{ConsistencyToken, GrantSetName, OwnerName, Revision};
use tokio::{
    sync::{mpsc, oneshot},
    task::JoinSet,
    time::Instant,
};

/// A batch is closed at this size. A node accepts 64 KiB, and the last request of a batch may add a
/// token of 8 KiB with the names of its owners and grant sets.
const BATCH_BYTES: usize = 40 << 10;
const MAX_IN_FLIGHT: usize = 8;

#[derive(PartialEq, Eq, Hash)]
pub(super) struct RenewalRequest {
    pub(super) bearer: Arc<str>,
    pub(super) valid_at: Revision,
    pub(super) previous: Option<Arc<Renewal>>,
}

/// A node's confirmation that a stream may stay open. See [`v1::StreamAuthorization`].
#[derive(PartialEq, Eq, Hash)]
pub(super) struct Renewal {
    pub(super) state: ConsistencyToken,
    pub(super) until: Instant,
    pub(super) owners: Vec<OwnerName>,
    pub(super) sets: Vec<GrantSetName>,
}

#[derive(Clone)]
pub(super) enum Decision {
    Confirmed(Arc<Renewal>),
    Refused,
    Unavailable,
}

type Queued = (RenewalRequest, oneshot::Sender<Decision>);
type Batch = Vec<(RenewalRequest, Vec<oneshot::Sender<Decision>>)>;

#[derive(Clone)]
pub(crate) struct Authorizer(mpsc::UnboundedSender<Queued>);

impl Authorizer {
    /// Starts a task that ends when the last clone is dropped.
    pub(crate) fn start(client: Client, verifier: Verifier) -> Self {
        let (sender, queue) = mpsc::unbounded_channel();
        tokio::spawn(run(queue, client, verifier));
        Self(sender)
    }

    pub(super) fn ask(&self, request: RenewalRequest) -> oneshot::Receiver<Decision> {
        let (sender, receiver) = oneshot::channel();
        // If the task has ended, the receiver reports it.
        let _ = self.0.send((request, sender));
        receiver
    }
}

async fn run(mut queue: mpsc::UnboundedReceiver<Queued>, client: Client, verifier: Verifier) {
    let mut in_flight = JoinSet::new();
    loop {
        let first = tokio::select! {
            biased;
            Some(_) = in_flight.join_next() => continue,
            first = queue.recv(), if in_flight.len() < MAX_IN_FLIGHT => first,
        };
        let Some(first) = first else { return };
        let batch = fill(first, &mut queue);
        if !batch.is_empty() {
            let min_revision = verifier.consistency_token().unwrap_or_default();
            in_flight.spawn(send(client.clone(), min_revision, batch));
        }
    }
}

fn fill(first: Queued, queue: &mut mpsc::UnboundedReceiver<Queued>) -> Batch {
    let (mut batch, mut bytes) = (HashMap::<_, Vec<_>>::new(), 0);
    let queued = std::iter::once(first).chain(std::iter::from_fn(|| queue.try_recv().ok()));
    for (request, sender) in queued.filter(|(_, sender)| !sender.is_closed()) {
        if !batch.contains_key(&request) {
            bytes += prost::Message::encoded_len(&request.message());
        }
        batch.entry(request).or_default().push(sender);
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    batch.into_iter().collect()
}

async fn send(client: Client, min_revision: String, batch: Batch) {
    let streams = batch.iter().map(|(request, _)| request.message()).collect();
    let sent_at = Instant::now();
    match client
        .send(v1::AuthorizeStreamsRequest {
            min_revision,
            streams,
            ..Default::default()
        })
        .await
    {
        Ok(response) => {
            let decisions = response.authorizations.iter().map(|it| {
                let renewal = Renewal::read(it, &response.consistency_token, sent_at);
                renewal.map_or(Decision::Refused, |it| Decision::Confirmed(Arc::new(it)))
            });
            answer(batch, decisions);
        }
        Err(error) => tracing::warn!(%error, "cannot authorize open streams again"),
    }
}

fn answer(batch: Batch, decisions: impl Iterator<Item = Decision>) {
    for ((_, senders), decision) in batch.into_iter().zip(decisions) {
        for sender in senders {
            // The socket may have closed.
            let _ = sender.send(decision.clone());
        }
    }
}

impl RenewalRequest {
    fn message(&self) -> v1::OpenStream {
        let owners = self.previous.iter().flat_map(|renewal| &renewal.owners);
        let sets = self.previous.iter().flat_map(|renewal| &renewal.sets);
        v1::OpenStream {
            token: self.bearer.to_string(),
            valid_at_revision: self.valid_at.0,
            owners: owners.map(ToString::to_string).collect(),
            grant_sets: sets.map(ToString::to_string).collect(),
        }
    }
}

impl Renewal {
    /// `None` for a refusal, and for an answer that this gateway cannot read.
    fn read(answer: &v1::StreamAuthorization, state: &str, sent_at: Instant) -> Option<Self> {
        if answer.valid_for_ms == 0 {
            tracing::debug!(why = answer.refusal, "a stream was not authorized again");
            return None;
        }
        let owners = answer.owners.iter().map(|it| it.parse().ok());
        let sets = answer.grant_sets.iter().map(|it| it.parse().ok());
        Some(Self {
            state: state.parse().ok()?,
            until: sent_at.checked_add(Duration::from_millis(answer.valid_for_ms))?,
            owners: owners.collect::<Option<_>>()?,
            sets: sets.collect::<Option<_>>()?,
        })
    }
}
