//! Records are written here through the real queues and the real writer, and read back as an
//! auditor reads them.

mod chain;
mod clocks;
mod closing;
mod committed_heads;
mod crash;
mod disk_faults;
mod enqueueing;
mod faulty_disk;
mod formats;
mod names;
mod proving;
mod retention;
mod running_node;
mod stream;

use std::{
    fs,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::Duration,
};

use chancery_authority::WhenBehind;
use chancery_credential::{
    ClusterId, KeyThumbprint, NodeNumber, Revision, SigningKeyNumber, TokenId,
};
use chancery_machine::SystemClock;
use tempfile::TempDir;

use super::{
    BootId, Damage, Filter, Found, GrantUsed, Issued, Network, RecordError, RecordLimits, Recorder,
    Records, Report, WriterIdentity, find, format::segment_path, start, verify,
};

/// How long a test waits for a condition. It is generous, for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);
const ISSUER: SigningKeyNumber = SigningKeyNumber(7);

/// Limits with compression disabled, so that a test can modify segment bytes.
fn plain() -> RecordLimits {
    RecordLimits {
        compress: false,
        ..RecordLimits::default()
    }
}

/// The directory of records of a node.
struct TestNode {
    home: TempDir,
    limits: RecordLimits,
}

impl TestNode {
    fn new() -> Self {
        Self::with(plain())
    }

    fn with(limits: RecordLimits) -> Self {
        Self {
            home: tempfile::tempdir().unwrap(),
            limits,
        }
    }

    fn path(&self) -> &Path {
        self.home.path()
    }

    /// Starts a process of the node, with queues for `threads` minting threads.
    fn start(&self, process: u64, threads: usize) -> Records {
        self.start_after(process, threads, &|_| Vec::new())
    }

    fn start_after(
        &self,
        process: u64,
        threads: usize,
        signing_keys_of: &dyn Fn(Option<u64>) -> Vec<SigningKeyNumber>,
    ) -> Records {
        self.start_as(author(process), threads, signing_keys_of)
    }

    /// Starts the log writer with a different boot id, as after a power loss.
    fn start_after_power_loss(&self, process: u64) -> Records {
        let boot = BootId([2; 16]);
        let author = WriterIdentity {
            boot,
            ..author(process)
        };
        self.start_as(author, 1, &|_| Vec::new())
    }

    fn start_as(
        &self,
        author: WriterIdentity,
        threads: usize,
        signing_keys_of: &dyn Fn(Option<u64>) -> Vec<SigningKeyNumber>,
    ) -> Records {
        let records = start(
            self.path(),
            &self.limits,
            threads,
            author,
            signing_keys_of,
            (),
        )
        .unwrap();
        until("its first segment was begun", || {
            !records.recorder().is_full()
        });
        records
    }

    fn verify(&self) -> Report {
        verify(self.path()).unwrap()
    }

    fn find(&self, filter: &Filter) -> Vec<Found> {
        let (found, damage) = search(self.path(), filter);
        assert_eq!(damage, []);
        found
    }

    /// A copy of the files as they are now, as after `kill -9`.
    fn copy(&self) -> Self {
        let copy = Self::with(self.limits.clone());
        for entry in fs::read_dir(self.path()).unwrap() {
            let entry = entry.unwrap();
            if entry.path().is_dir() {
                continue;
            }
            fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
        }
        copy
    }

    fn segment(&self, segment: u64) -> PathBuf {
        segment_path(self.path(), segment)
    }
}

fn search(directory: &Path, filter: &Filter) -> (Vec<Found>, Vec<Damage>) {
    let mut found = Vec::new();
    let mut keep = |record| {
        found.push(record);
        ControlFlow::Continue(())
    };
    let damage = find(directory, filter, &mut keep).unwrap();
    (found, damage)
}

fn author(process: u64) -> WriterIdentity {
    WriterIdentity {
        node: NodeNumber(3),
        cluster_id: ClusterId {
            generation: 1,
            random: 5,
        },
        process,
        boot: BootId([1; 16]),
    }
}

/// Returns a unique token id under the signing key [`ISSUER`].
fn token_id() -> TokenId {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    let mut random = [0; 12];
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    random[4..].copy_from_slice(&number.to_be_bytes());
    TokenId::new(ISSUER, random)
}

/// The record of a token for agent `agent`.
pub(super) fn issued(agent: u64, issued_at: u64) -> Issued {
    Issued {
        id: token_id(),
        key: KeyThumbprint::of_spki(&agent.to_be_bytes()),
        subject: format!("spiffe://example.org/agent/{agent}")
            .parse()
            .unwrap(),
        actors: Vec::new(),
        owners: vec![format!("owner-{}", agent % 3).parse().unwrap()],
        audience: format!("https://{}.example/v1", agent % 5).parse().unwrap(),
        grant_sets: Vec::new(),
        ancestors: Vec::new(),
        scopes: "ledger:read".parse().unwrap(),
        grant: Some(GrantUsed {
            set: None,
            audience: "https://*".parse().unwrap(),
        }),
        address: Some([10, 0, 0, 7].into()),
        rev: Revision(11),
        issued_at,
        expires_at: issued_at + 300,
        bound: true,
        listed: false,
        is_prefetch: false,
    }
}

/// Records `count` mints, waiting while the queues are full. Returns the tokens' ids.
fn mint(recorder: &Recorder, agent: u64, count: u64) -> Vec<TokenId> {
    let mut ids = Vec::new();
    for second in 0..count {
        let mut record = issued(agent, 1_000 + second);
        // A record that was refused gets a new id: its token never existed.
        while let Err(why) = recorder.record(record.clone(), WhenBehind::Refuse) {
            assert_eq!(why, RecordError::Full);
            thread::yield_now();
            record.id = token_id();
        }
        ids.push(record.id);
    }
    ids
}

/// Records mints in batches that are small compared to a segment.
fn mint_slowly(recorder: &Recorder, agent: u64, count: u64) {
    for _ in 0..count / 100 {
        mint(recorder, agent, 100);
        until("the lanes were empty", || recorder.waiting() == 0);
    }
}

/// Closes the recorder, and waits until all records are written.
fn close(records: Records) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.build().unwrap().block_on(records.close());
}

/// Waits until the condition is true.
fn until(what: &str, condition: impl Fn() -> bool) {
    let begun = SystemClock::boot();
    while !condition() {
        assert!(
            SystemClock::boot().since(begun).unwrap() < TIMEOUT,
            "it was never so that {what}"
        );
        thread::park_timeout(Duration::from_millis(2));
    }
}
