//! Reads the logs in turn, and commits what was read.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant},
};

use chancery_admin::{Failure, Kind};
use chancery_calls::Tail;
use chancery_client::{OTHER_CLUSTER, reasons, v1};
use tracing::{info, warn};

use crate::{
    Destination, Log, Options, Source, Status, now_ms,
    output::Output,
    readers::{LogId, MintReader, Page, pending_calls, read_audit, read_calls, silent_reporters},
    state::{Checkpoint, StateDirectory, spooled_name},
    tables::{Call, Gap, Mint, Row},
};

/// The pause before a log that was read to its end is read again.
const POLL: Duration = Duration::from_secs(1);
/// How often the list of nodes and removed nodes' logs are read, and the longest pause after a
/// failed read.
const REFRESH: Duration = Duration::from_secs(15);
const PUBLISH_RETRY: Duration = Duration::from_secs(5);
/// How long the exporter remembers its position in a log that the cluster no longer lists.
const KEEP_UNLISTED_MS: u64 = 90 * 86_400_000;

/// How many reads in a row must fail before that is logged, or ends a single pass.
const ATTEMPTS: u32 = 3;

/// Exports until `stop` gets a message or is disconnected, or to the end of the logs with
/// [`Options::once`]. Call it on a blocking thread of a Tokio runtime.
///
/// # Errors
/// The state directory cannot be used, or the cluster or the destination refuses the first request.
/// Later failures of those two are retried, except with [`Options::once`].
pub fn run(
    source: &Source,
    options: &Options,
    status: &Status,
    stop: &Receiver<()>,
) -> Result<(), Failure> {
    let exported = Exporter::open(source, options, status, stop).and_then(Exporter::run);
    match (exported, &options.state) {
        (Ok(()), _) => Ok(()),
        (Err(Error::Failed(failure)), _) => Err(failure),
        (Err(Error::Io(error)), None) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        (Err(Error::Io(error)), None) => Err(Failure::local(error)),
        (Err(Error::Io(error)), Some(state)) => Err(Failure::local(format_args!(
            "cannot export with the state directory `{}`: {error}",
            state.display()
        ))),
    }
}

/// Ends the export without a commit, because the positions may be ahead of the output.
enum Error {
    Io(io::Error),
    Failed(Failure),
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

struct Exporter<'a> {
    source: &'a Source,
    options: &'a Options,
    status: &'a Status,
    stop: &'a Receiver<()>,
    state: Option<StateDirectory>,
    checkpoint: Checkpoint,
    /// Whether nothing had been published to this destination at startup.
    is_new: bool,
    output: Output,
    /// The rows of each table since the last commit.
    rows: BTreeMap<&'static str, usize>,
    /// When each log is read next.
    due: BTreeMap<LogId, Instant>,
    /// For each failing log, the number of failures in a row and the last one.
    failing: BTreeMap<LogId, (u32, Failure)>,
    /// The logs that could not be read at the last attempt, because their pool replica did not
    /// answer.
    absent: BTreeSet<LogId>,
    mint_readers: BTreeMap<u64, MintReader>,
    /// Caches whether each owner is a tenant. That never changes, so entries do not expire.
    owners: BTreeMap<String, bool>,
}

impl<'a> Exporter<'a> {
    fn open(
        source: &'a Source,
        options: &'a Options,
        status: &'a Status,
        stop: &'a Receiver<()>,
    ) -> Result<Self, Error> {
        let opened = options.state.as_deref().map(StateDirectory::open);
        let (state, saved) = opened.transpose()?.unzip();
        let saved = saved.flatten();
        let target = saved.as_ref().map_or("", |it| it.target.as_str());
        let is_new = target != options.target();
        if is_new && !target.is_empty() && !options.migrate {
            let why = format!("the saved position belongs to an export of {target}");
            return Err(Failure::usage(why).next(
                "use that --format and destination, or a new --state to export everything again; \
                 --migrate continues here with only the new records",
            ).into());
        }
        info!(
            destination = %options.destination,
            format = options.format.name(),
            interval_seconds = (!options.once).then_some(options.interval.as_secs()),
            resuming = saved.is_some(),
            "exporting"
        );
        let output = match (&options.destination, &state) {
            (Destination::Standard, _) => Output::Standard,
            (_, Some(state)) => Output::files(state.spool(), options.format),
            (_, None) => {
                let failure = Failure::usage("the export needs a directory to save its position");
                return Err(failure.next("add --state DIR, on a persistent disk").into());
            }
        };
        Ok(Self {
            source,
            options,
            status,
            stop,
            state,
            is_new,
            checkpoint: saved.unwrap_or_else(|| Checkpoint {
                since_ms: options.since_ms,
                calls: Tail::new(options.since_ms),
                ..Checkpoint::default()
            }),
            output,
            rows: BTreeMap::new(),
            due: BTreeMap::new(),
            failing: BTreeMap::new(),
            absent: BTreeSet::new(),
            mint_readers: BTreeMap::new(),
            owners: BTreeMap::new(),
        })
    }

    fn run(mut self) -> Result<(), Error> {
        self.start()?;
        let (mut committed, mut refreshed) = (Instant::now(), Instant::now());
        while let Some((&id, &due)) = self.due.iter().min_by_key(|(_, due)| **due) {
            if self.is_stopped_within(due.saturating_duration_since(Instant::now())) {
                break;
            }
            if !self.options.once && refreshed.elapsed() >= REFRESH {
                match self.source.writers(self.checkpoint.first_node) {
                    Ok(writers) => self.follow(&writers)?,
                    Err(failure) if failure.reason == OTHER_CLUSTER => {
                        self.commit(true)?;
                        return Err(other_cluster(failure).into());
                    }
                    Err(failure) => {
                        self.status.0.lock().failures += 1;
                        warn!(
                            next = %failure.next,
                            "cannot list the nodes, so new nodes are not exported yet: {failure}"
                        );
                    }
                }
                refreshed = Instant::now();
            }
            self.step(id)?;
            if self.output.is_full() || committed.elapsed() >= self.options.interval {
                self.commit(!self.options.once)?;
                committed = Instant::now();
            }
        }
        let is_complete = self.due.is_empty();
        if self.state.is_none() || (is_complete && matches!(self.source, Source::Archives(_))) {
            let page = pending_calls(&mut self.checkpoint);
            self.write(page)?;
        }
        if is_complete || self.state.is_none() {
            let page = silent_reporters(&mut self.checkpoint);
            self.write(page)?;
        }
        self.commit(false)?;
        match self.failing.pop_first() {
            _ if !self.options.once => Ok(()),
            Some((_, (_, failure))) => Err(failure.into()),
            None if is_complete => Ok(()),
            None => Err(Failure::local("the export was interrupted").into()),
        }
    }

    /// Finishes the last commit, and fails early if the source or the destination is misconfigured.
    fn start(&mut self) -> Result<(), Error> {
        self.publish()?;
        let writers = self.source.writers(self.checkpoint.first_node)?;
        self.follow(&writers)?;
        if self.is_new {
            self.output.create_table::<Call>()?;
            self.output.create_table::<Mint>()?;
            self.output.create_table::<v1::HistoryEntry>()?;
            self.output.create_table::<Gap>()?;
        }
        self.commit(false)
    }

    /// Checks the cluster's identity, and schedules the logs that are new.
    fn follow(&mut self, writers: &v1::ListLogWritersResponse) -> Result<(), Error> {
        let mut nodes = BTreeSet::from_iter(writers.nodes.iter().copied());
        if matches!(self.source, Source::Cluster(_)) {
            self.check_cluster((writers.lineage_generation, writers.lineage_random))?;
            self.source.pin(writers);
            if self.options.logs.contains(&Log::Mints) {
                self.follow_departures(&mut nodes, writers.next_first_node);
                self.drop_unlisted(&nodes)?;
            }
        }
        for &log in &self.options.logs {
            let nodes = match log {
                Log::Mints => nodes.iter().copied().map(Some).collect(),
                Log::Calls | Log::Audit => vec![None],
            };
            for node in nodes {
                self.due
                    .entry(LogId { log, node })
                    .or_insert_with(Instant::now);
            }
        }
        Ok(())
    }

    /// Forgets the nodes that are gone and fully exported, so that the work does not grow with the
    /// churn of a pool. Adds to `listed` those that the cluster omits but that are still being read.
    fn follow_departures(&mut self, listed: &mut BTreeSet<u64>, next_first_node: u64) {
        let Checkpoint {
            first_node, mints, ..
        } = &mut self.checkpoint;
        let mut omitted_below = *first_node;
        if next_first_node == 0 {
            // A node of the previous release also lists the nodes that are forgotten here.
            listed.retain(|node| *node >= omitted_below || mints.contains_key(node));
        } else {
            // A restore can lower it.
            omitted_below = omitted_below.min(next_first_node);
            *first_node = next_first_node;
        }
        mints.retain(|node, it| *node >= omitted_below || listed.contains(node) || !it.is_finished);
        listed.extend(mints.range(..omitted_below).map(|(node, _)| *node));
        for node in listed.iter() {
            mints.entry(*node).or_default();
        }
    }

    /// Stops reading the issuance logs that the cluster no longer lists.
    fn drop_unlisted(&mut self, nodes: &BTreeSet<u64>) -> io::Result<()> {
        let mut page = Page::default();
        for (&node, position) in &mut self.checkpoint.mints {
            page.gaps
                .extend(position.set_listed(node, nodes.contains(&node)));
        }
        let is_listed = |id: &LogId| id.node.is_none_or(|node| nodes.contains(&node));
        self.due.retain(|id, _| is_listed(id));
        self.absent.retain(is_listed);
        self.mint_readers.retain(|node, _| nodes.contains(node));
        let now_ms = now_ms();
        (self.checkpoint.mints).retain(|node, it| {
            nodes.contains(node) || now_ms.saturating_sub(it.read_ms) < KEEP_UNLISTED_MS
        });
        (self.status.0.lock().published_ms).retain(|id, _| is_listed(id));
        self.write(page)
    }

    fn check_cluster(&mut self, cluster_id: (u64, u64)) -> Result<(), Error> {
        let saved = (
            self.checkpoint.cluster_id_generation,
            self.checkpoint.cluster_id_random,
        );
        if saved.0 != 0 && saved != cluster_id {
            if cluster_id.0 <= saved.0 {
                let failure = Failure::usage("the saved position belongs to another cluster");
                return Err(failure
                    .next("use a separate destination and --state for each cluster")
                    .into());
            }
            // The first part of a restored cluster's ID is the time of the restore.
            let restored_ms = cluster_id.0.saturating_mul(1_000);
            self.checkpoint.follow_restore(restored_ms);
            let mut page = Page::default();
            for &log in &self.options.logs {
                let since_ms = match log {
                    Log::Calls => self.checkpoint.calls_read_ms,
                    Log::Audit => self.checkpoint.audit.read_ms,
                    // Each lost node gets a gap with its own period.
                    Log::Mints => 0,
                };
                page.gaps.push(Gap::new(
                    log,
                    since_ms.min(restored_ms),
                    now_ms(),
                    "the cluster was restored",
                ));
            }
            self.write(page)?;
        }
        (
            self.checkpoint.cluster_id_generation,
            self.checkpoint.cluster_id_random,
        ) = cluster_id;
        Ok(())
    }

    /// Reads one page of a log, and schedules its next read.
    fn step(&mut self, id: LogId) -> io::Result<()> {
        let began = Instant::now();
        let read = self.read(id);
        if read.is_ok() {
            self.absent.remove(&id);
        }
        let (failure, pause) = match read {
            Ok(page) if page.has_more => {
                self.due.insert(id, Instant::now());
                if !(page.calls.is_empty() && page.mints.is_empty() && page.audit.is_empty()) {
                    self.failing.remove(&id);
                }
                return self.write(page);
            }
            Ok(page) => {
                let failure = unanswered(&page.unanswered_nodes);
                self.write(page)?;
                let position = id.node.and_then(|node| self.checkpoint.mints.get(&node));
                let is_removed = position.is_some_and(|it| it.is_finished);
                let finished = self.checkpoint.mints.values().filter(|it| it.is_finished);
                // Lengthen the polling interval with the number of removed nodes, so that all their
                // logs together cost at most one request a second.
                let rarely = || REFRESH.max(POLL * finished.count().try_into().unwrap_or(u32::MAX));
                (failure, if is_removed { rarely() } else { POLL })
            }
            // This is not a failure: keep polling until the pool replica returns, or until it is
            // removed and its missing records are reported as a gap.
            Err(failure) if failure.reason == reasons::REPLICA_ABSENT => {
                if self.absent.insert(id) {
                    info!(
                        node = id.node,
                        "a pool replica does not answer, so its mints are pending"
                    );
                }
                (None, (began.elapsed() * 30).clamp(POLL, 4 * REFRESH))
            }
            // A node that hangs must not take the time of the others.
            Err(failure) => (Some(failure), (began.elapsed() * 10).clamp(POLL, REFRESH)),
        };
        let earlier = self.failing.remove(&id).map_or(0, |(count, _)| count);
        let count = earlier.saturating_add(1);
        if self.options.once && (failure.is_none() || count >= ATTEMPTS) {
            self.due.remove(&id);
        } else {
            self.due.insert(id, Instant::now() + pause);
        }
        if let Some(failure) = failure {
            // The client has already retried a read that took long.
            if count % 60 == ATTEMPTS || (count == 1 && pause == REFRESH) {
                warn!(log = id.log.name(), node = id.node, next = %failure.next, "{failure}");
            }
            self.status.0.lock().failures += 1;
            self.failing.insert(id, (count, failure));
        }
        Ok(())
    }

    fn read(&mut self, id: LogId) -> Result<Page, Failure> {
        let checkpoint = &mut self.checkpoint;
        match (id.log, id.node.unwrap_or(0)) {
            (Log::Calls, _) => read_calls(self.source, checkpoint, self.options.result_timeout),
            (Log::Audit, _) => read_audit(self.source, &mut checkpoint.audit),
            (Log::Mints, node) => {
                let reader = self.mint_readers.entry(node).or_default();
                let position = checkpoint.mints.entry(node).or_default();
                let start = position.clone();
                let mut page = reader.read(self.source, node, position)?;
                if page
                    .mints
                    .iter()
                    .flat_map(|it| &it.owners)
                    .any(|it| !self.owners.contains_key(it))
                {
                    // If the owners cannot be listed, rewind the position so that this page is read
                    // again.
                    let owners = self
                        .source
                        .owners()
                        .inspect_err(|_| (*reader, *position) = (MintReader::default(), start))?;
                    self.owners
                        .extend(owners.into_iter().map(|it| (it.name.clone(), it.tenant())));
                }
                for mint in &mut page.mints {
                    let tenant = mint
                        .owners
                        .iter()
                        .find(|it| self.owners.get(*it) == Some(&true));
                    mint.tenant = tenant.cloned().unwrap_or_default();
                }
                Ok(page)
            }
        }
    }

    fn write(&mut self, mut page: Page) -> io::Result<()> {
        // The nodes apply this limit to calls. A mint's time is in whole seconds.
        let since_ms = self.checkpoint.since_ms;
        page.mints.retain(|mint| mint.issued_at >= since_ms / 1_000);
        page.audit.retain(|entry| entry.log_time_ms >= since_ms);
        page.gaps
            .retain(|gap| gap.log == Log::Calls || gap.time_ms >= since_ms);
        self.write_rows(&mut page.calls)?;
        self.write_rows(&mut page.mints)?;
        self.write_rows(&mut page.audit)?;
        self.write_rows(&mut page.gaps)
    }

    fn write_rows<R: Row>(&mut self, rows: &mut [R]) -> io::Result<()> {
        *self.rows.entry(R::TABLE).or_default() += rows.len();
        self.output.write(rows)
    }

    /// Nothing more is read until the files are published, so the spool holds one commit at most.
    fn commit(&mut self, may_retry: bool) -> Result<(), Error> {
        self.checkpoint.files = self.output.finish()?;
        if let Some(state) = &self.state {
            state.save(&self.checkpoint)?;
        }
        while let Err(failure) = self.publish() {
            self.status.0.lock().failures += 1;
            if !may_retry || self.is_stopped_within(PUBLISH_RETRY) {
                return Err(failure.into());
            }
            warn!("{failure}; retrying");
        }
        self.report();
        Ok(())
    }

    fn publish(&mut self) -> Result<(), Failure> {
        let Some(state) = &self.state else {
            return Ok(());
        };
        for path in &self.checkpoint.files {
            let spooled = state.spool().join(spooled_name(path));
            self.options.destination.publish(&spooled, path)?;
        }
        let has_output =
            !self.checkpoint.files.is_empty() || self.options.destination == Destination::Standard;
        if has_output && self.checkpoint.target != self.options.target() {
            self.checkpoint.target = self.options.target();
            state.save(&self.checkpoint).map_err(Failure::local)?;
        }
        Ok(())
    }

    fn report(&mut self) {
        let (mut progress, now_ms) = (self.status.0.lock(), now_ms());
        for id in self.due.keys() {
            progress.published_ms.entry(*id).or_insert(now_ms);
        }
        for (id, published_ms) in &mut progress.published_ms {
            let read_ms = match (id.log, id.node.unwrap_or(0)) {
                (Log::Calls, _) => self.checkpoint.calls_read_ms,
                (Log::Audit, _) => self.checkpoint.audit.read_ms,
                (Log::Mints, node) => self.checkpoint.mints.get(&node).map_or(0, |it| it.read_ms),
            };
            if read_ms != 0 {
                *published_ms = read_ms;
            }
        }
        let is_finished = |node| {
            self.checkpoint
                .mints
                .get(&node)
                .is_some_and(|it| it.is_finished)
        };
        (progress.published_ms)
            .retain(|id, _| !self.absent.contains(id) && !id.node.is_some_and(is_finished));
        let rows = std::mem::take(&mut self.rows);
        for (&table, count) in &rows {
            *progress.rows.entry(table).or_default() += count;
        }
        drop(progress);
        let lag_seconds = self.status.lag().unwrap_or_default().as_secs();
        let [calls, mints, audit, gaps] =
            ["calls", "mints", "audit", "gaps"].map(|table| rows.get(table).copied().unwrap_or(0));
        if calls + mints + audit + gaps > 0 {
            info!(calls, mints, audit, gaps, lag_seconds, "exported");
        }
    }

    fn is_stopped_within(&self, timeout: Duration) -> bool {
        self.stop.recv_timeout(timeout) != Err(RecvTimeoutError::Timeout)
    }
}

fn unanswered(nodes: &[String]) -> Option<Failure> {
    (!nodes.is_empty()).then(|| {
        Failure::new(
            Kind::Outage,
            format!("cannot read the call logs of {}", nodes.join(", ")),
        )
        .next("check the nodes with `chancery status`")
    })
}

fn other_cluster(failure: Failure) -> Failure {
    let message = "another cluster answers at the nodes' addresses".to_owned();
    Failure { message, ..failure }.next(
        "after a restore or a recovery, run `chancery profile pin --endpoint HOST:PORT`, and start \
         the exporter again with the same state",
    )
}
