//! `chancery watch`: streams changes to signing keys and revocations.

use std::time::Duration;

use chancery_admin::{
    Failure,
    plain::plain,
    time::{DurationArg, instant},
};
use chancery_client::{
    Idempotence,
    v1::{
        self, revocation_service_client::RevocationServiceClient, view_change::Change,
        watch_response::Event,
    },
};
use chancery_credential::{ConsistencyToken, TokenId};
use clap::Args;
use serde::Serialize;
use tonic::{Code, Status, Streaming};

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    subject::{subject_text, watermark_text},
};

/// The pause before a feed that ended is opened again.
const PAUSE: Duration = Duration::from_millis(250);

/// Arguments of `watch`.
#[derive(Debug, Args)]
pub struct WatchArgs {
    /// Maximum age of revocation data to request for this subscription, as a verifier would, such
    /// as 3s [default: the cluster's --verifier-default-age]
    #[arg(long, value_name = "DURATION")]
    max_age: Option<DurationArg>,
    /// Show only new changes, not the signing keys and revocations that already exist
    #[arg(long)]
    changes_only: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ChangeView {
    revision: u64,
    change: String,
    what: String,
}

const COLUMNS: [Column; 3] = [
    ("revision", "/revision"),
    ("change", "/change"),
    ("what", "/what"),
];

/// Watches until an error that a new attempt does not solve. A feed that ends is continued
/// from the same revision, at any node that answers.
pub async fn run(args: &WatchArgs, output: Output) -> Result<(), Failure> {
    let max_age = args
        .max_age
        .map(|duration| duration.milliseconds("--max-age"))
        .transpose()?;
    let client = args.cluster.client()?;
    output.note("REVISION  CHANGE  WHAT  (until Ctrl-C)");
    let mut state = WatchState {
        changes_only: args.changes_only,
        since: String::new(),
        snapshot: Vec::new(),
        output,
    };
    loop {
        let request = v1::WatchRequest {
            max_age_ms: max_age.unwrap_or(0),
            since: state.since.clone(),
            ..Default::default()
        };
        let open = |attempt| {
            let requests = futures::stream::iter([request.clone()]);
            async move { RevocationServiceClient::new(attempt).watch(requests).await }
        };
        let mut feed = client.call(Idempotence::Repeatable, open).await?;
        let why = state.follow(&mut feed).await?;
        output.note(&format!("(the stream ended: {why}; reconnecting)"));
        tokio::time::sleep(PAUSE).await;
    }
}

/// The state that a watch keeps across reconnections.
struct WatchState {
    changes_only: bool,
    /// The consistency token of the last change that was shown; empty at first.
    since: String,
    /// The parts of a snapshot that have arrived.
    snapshot: Vec<v1::ViewChange>,
    output: Output,
}

impl WatchState {
    /// Shows a feed until it ends, and returns why it ended.
    async fn follow(&mut self, feed: &mut Streaming<v1::WatchResponse>) -> Result<String, Failure> {
        self.snapshot.clear();
        loop {
            match feed.message().await {
                Ok(Some(response)) => self.show(response)?,
                Ok(None) => return Ok("the node closed the stream".to_owned()),
                Err(status) if is_transient(status.code()) => {
                    return Ok(plain(status.message()).into_owned());
                }
                Err(status) => return Err(ended(&status)),
            }
        }
    }

    /// Whether a delta follows directly on the last change that was shown.
    fn continues(&self, delta: &v1::ViewDelta) -> bool {
        let reached: Option<ConsistencyToken> = self.since.parse().ok();
        reached.is_none_or(|reached| reached.revision.0 == delta.previous)
    }

    fn show(&mut self, response: v1::WatchResponse) -> Result<(), Failure> {
        match response.event {
            Some(Event::Snapshot(part)) => {
                self.snapshot.extend(part.changes);
                if part.last {
                    let whole = std::mem::take(&mut self.snapshot);
                    let first = self.since.is_empty();
                    self.since = part.consistency_token;
                    // A later snapshot contains changes that were missed, and is always shown.
                    if !(first && self.changes_only) {
                        show(part.revision, whole, self.output)?;
                    }
                }
            }
            Some(Event::Delta(delta)) if !self.continues(&delta) => {
                // Changes are missing: the next feed begins with a snapshot, which shows them.
                self.since.clear();
                self.changes_only = false;
            }
            Some(Event::Delta(delta)) => {
                show(delta.revision, delta.changes, self.output)?;
                self.since = delta.consistency_token;
            }
            Some(Event::Terms(_) | Event::Pong(_)) | None => {}
        }
        Ok(())
    }
}

/// Whether another attempt, at this or another node, can succeed.
const fn is_transient(code: Code) -> bool {
    matches!(
        code,
        Code::Unavailable | Code::Aborted | Code::Unknown | Code::Cancelled | Code::Internal
    )
}

/// Converts the non-retryable status that ended the watch stream to a `Failure`.
fn ended(status: &Status) -> Failure {
    Failure::refused(format!("the stream ended: {}", status.message()))
        .next("run `chancery whoami` to check your identity and roles")
}

fn show(revision: u64, changes: Vec<v1::ViewChange>, output: Output) -> Result<(), Failure> {
    for change in changes {
        // Log time changes each second, and is of no use in a table.
        if !output.is_json() && matches!(change.change, Some(Change::Time(_))) {
            continue;
        }
        let Some((change, what)) = change.change.map(|change| describe(change, output)) else {
            continue;
        };
        output.event(
            &ChangeView {
                revision,
                change,
                what,
            },
            &COLUMNS,
        )?;
    }
    Ok(())
}

/// The kind of a change, and what it is about.
fn describe(change: Change, output: Output) -> (String, String) {
    // Programs compare the values in JSON, so those keep the API's terms.
    let key = if output.is_json() {
        "issuer"
    } else {
        "signing key"
    };
    let (kind, what) = match change {
        Change::IssuerOpened(opened) if opened.node == 0 && !output.is_json() => (
            "signing key opened",
            format!("shared key {}, epoch {}", opened.number, opened.epoch),
        ),
        Change::IssuerOpened(opened) => (
            &*format!("{key} opened"),
            format!(
                "{key} {} of node {}, epoch {}",
                opened.number, opened.node, opened.epoch
            ),
        ),
        Change::IssuerRetired(retired) => (
            &*format!("{key} retired"),
            format!("{key} {} at {}", retired.number, retired.retired_at),
        ),
        Change::IssuerExpired(number) => (&*format!("{key} expired"), format!("{key} {number}")),
        Change::IssuerRevoked(number) => (&*format!("{key} revoked"), format!("{key} {number}")),
        Change::Watermark(mark) if output.is_json() => (
            "held is dead",
            format!("{} below {}", subject_text(mark.subject), mark.revision),
        ),
        Change::Watermark(mark) => (
            "tokens revoked",
            format!("{} below {}", watermark_text(mark.subject), mark.revision),
        ),
        Change::TokenRevoked(id) => (
            "token revoked",
            <[u8; 16]>::try_from(id)
                .map_or_else(|_| "?".to_owned(), |id| TokenId::from_bytes(id).to_string()),
        ),
        Change::Floor(revision) => (
            if output.is_json() { "floor" } else { "horizon" },
            format!("tokens minted before revision {revision} are rejected"),
        ),
        Change::Time(seconds) => ("log time", instant(seconds).unwrap_or_default()),
    };
    (kind.to_owned(), what)
}
