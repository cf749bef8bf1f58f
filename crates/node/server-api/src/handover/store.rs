//! The files of this node's logs, and of its copies of other nodes' logs. Methods that return an
//! [`io::Result`] block on the disk.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, Read as _, Seek as _, SeekFrom},
    ops::RangeInclusive,
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use chancery_calls::{CALLS_DIRECTORY, CallLimits, LogCopy};
use chancery_credential::NodeNumber;
use chancery_files::durable::{self, if_present};
use chancery_records::{
    InheritedLog, LogFile, MirrorEnd, RECORDS_DIRECTORY, Receipt, RecordLimits,
    inherited_directory, inherited_nodes,
};
use chancery_wire::peer::{self, log_file::Kind};
use parking_lot::Mutex;
use tracing::error;

/// The maximum bytes of a log file per message: few enough not to delay other peer messages.
pub(super) const CHUNK_BYTES: u64 = 256 << 10;

/// This node's issuance log and call log files, and its copies of other nodes' logs.
pub struct LogStore {
    pub(super) own: NodeNumber,
    pub(super) records: PathBuf,
    calls: PathBuf,
    pub(super) record_limits: RecordLimits,
    pub(super) call_limits: CallLimits,
    /// Read at their first use, because a pool may have left tens of thousands.
    receipts: OnceLock<Mutex<BTreeMap<NodeNumber, Receipt>>>,
    /// Held while a receipt is written, so that readers of `receipts` never wait for the disk.
    writing: Mutex<()>,
    call_logs: Mutex<BTreeMap<NodeNumber, Arc<LogCopy>>>,
}

impl LogStore {
    /// Opens the copies in the directory of the node `own`.
    ///
    /// # Errors
    /// A directory cannot be read.
    pub fn open(
        directory: &Path,
        own: NodeNumber,
        record_limits: &RecordLimits,
        call_limits: &CallLimits,
    ) -> io::Result<Self> {
        let records = directory.join(RECORDS_DIRECTORY);
        let store = Self {
            own,
            records,
            calls: directory.join(CALLS_DIRECTORY),
            record_limits: record_limits.clone(),
            call_limits: call_limits.clone(),
            receipts: OnceLock::new(),
            writing: Mutex::default(),
            call_logs: Mutex::default(),
        };
        // An unreadable call log does not stop a node. Its own searches report it.
        for node in inherited_nodes(&store.calls).unwrap_or_default() {
            store.call_log(node)?;
        }
        Ok(store)
    }

    pub(super) fn load_receipts(&self) {
        self.receipt_table();
    }

    fn receipt_table(&self) -> &Mutex<BTreeMap<NodeNumber, Receipt>> {
        self.receipts.get_or_init(|| {
            // The other voters send the receipts again.
            let logs = InheritedLog::list(&self.records).unwrap_or_else(|error| {
                error!(%error, "cannot read the receipts in `records/inherited`");
                Vec::new()
            });
            Mutex::new(logs.into_iter().map(|(log, it)| (log.node, it)).collect())
        })
    }

    pub(crate) fn receipts(&self) -> BTreeMap<NodeNumber, Receipt> {
        self.receipt_table().lock().clone()
    }

    /// The first `most` receipts of these nodes.
    pub(super) fn receipts_of(
        &self,
        nodes: RangeInclusive<u64>,
        most: usize,
    ) -> Vec<(NodeNumber, Receipt)> {
        let receipts = self.receipt_table().lock();
        let found = receipts.range(NodeNumber(*nodes.start())..=NodeNumber(*nodes.end()));
        Vec::from_iter(found.take(most).map(|(node, it)| (*node, it.clone())))
    }

    pub(super) fn receipt_count(&self) -> usize {
        self.receipt_table().lock().len()
    }

    pub(super) fn receipt(&self, node: NodeNumber) -> Option<Receipt> {
        self.receipt_table().lock().get(&node).cloned()
    }

    /// The nodes whose issuance logs are here without a receipt.
    pub(super) fn mirrored(&self) -> io::Result<Vec<NodeNumber>> {
        let mut nodes = inherited_nodes(&self.records)?;
        nodes.retain(|node| self.receipt(*node).is_none());
        Ok(nodes)
    }

    /// The issuance log that `node` wrote.
    pub(super) fn log(&self, node: NodeNumber) -> InheritedLog {
        let directory = self.directory(&self.records, node);
        InheritedLog { node, directory }
    }

    /// Appends to a mirror, and returns its new end.
    pub(super) fn append(
        &self,
        node: NodeNumber,
        end: MirrorEnd,
        chunk: &[u8],
    ) -> io::Result<MirrorEnd> {
        if chunk.is_empty() {
            return Ok(end);
        }
        let log = self.log(node);
        create_directory(&log.directory)?;
        super::retention::check_space(&log.directory, chunk.len() as u64)?;
        log.append(&end, chunk)
    }

    pub(crate) fn call_logs(&self) -> BTreeMap<NodeNumber, Arc<LogCopy>> {
        self.call_logs.lock().clone()
    }

    pub(super) fn call_log(&self, node: NodeNumber) -> io::Result<Arc<LogCopy>> {
        if let Some(log) = self.call_logs.lock().get(&node) {
            return Ok(log.clone());
        }
        let log = Arc::new(LogCopy::open(&self.directory(&self.calls, node))?);
        self.call_logs.lock().insert(node, log.clone());
        Ok(log)
    }

    /// Stores a handover receipt. An incomplete receipt does not replace an earlier one for the
    /// same removal.
    pub(super) fn add_receipt(&self, node: NodeNumber, receipt: Receipt) -> io::Result<()> {
        let _writing = self.writing.lock();
        let earlier = self.receipt(node);
        if receipt.complete || earlier.is_none_or(|earlier| earlier.peer_key != receipt.peer_key) {
            let log = InheritedLog::of(&self.records, node);
            create_directory(&log.directory)?;
            log.write_receipt(&receipt)?;
            self.receipt_table().lock().insert(node, receipt);
        }
        Ok(())
    }

    /// Deletes the receipt of a readmitted node, whose issuance log is mirrored again.
    pub(super) fn reopen(&self, node: NodeNumber) -> io::Result<()> {
        let _writing = self.writing.lock();
        self.log(node).remove_receipt()?;
        self.receipt_table().lock().remove(&node);
        Ok(())
    }

    /// Deletes what is left of a departed node's logs after they have expired, and its receipt.
    pub(super) fn forget(&self, node: NodeNumber) -> io::Result<()> {
        self.call_logs.lock().remove(&node);
        if_present(fs::remove_dir_all(inherited_directory(&self.calls, node)))?;
        if_present(fs::remove_dir_all(inherited_directory(&self.records, node)))?;
        self.reopen(node)
    }

    fn directory(&self, log: &Path, node: NodeNumber) -> PathBuf {
        match node == self.own {
            true => log.to_owned(),
            false => inherited_directory(log, node),
        }
    }

    pub(super) fn path(&self, node: NodeNumber, file: &peer::LogFile) -> io::Result<PathBuf> {
        if file.kind() == Kind::Calls {
            let directory = self.directory(&self.calls, node);
            return Ok(chancery_calls::segment_path(&directory, file.number));
        }
        let file =
            issuance_file(file).ok_or_else(|| io::Error::other("unknown kind of log file"))?;
        Ok(file.path(&self.directory(&self.records, node)))
    }

    /// The files that `node` wrote, with the segments of each log in ascending order.
    pub(super) fn list(&self, node: NodeNumber) -> io::Result<Vec<peer::LogFile>> {
        let records = if_present(LogFile::list(&self.directory(&self.records, node)))?;
        let records = records.into_iter().flatten().map(|file| match file {
            LogFile::Segment(number) => (Kind::Segment, number),
            LogFile::Compressed(number) => (Kind::Compressed, number),
            LogFile::Rollup(number) => (Kind::Rollup, number),
            LogFile::Expired(number) => (Kind::Expired, number),
        });
        let calls = if_present(chancery_calls::segments(&self.directory(&self.calls, node)))?;
        let calls = calls
            .into_iter()
            .flatten()
            .map(|number| (Kind::Calls, number));
        let describe = |(kind, number): (Kind, u64)| {
            let mut file = peer::LogFile {
                kind: kind.into(),
                number,
                ..peer::LogFile::default()
            };
            // This fails if the file was just compressed or deleted, and the caller tries again.
            let metadata = fs::metadata(self.path(node, &file)?)?;
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH);
            file.modified_ms = modified.unwrap_or_default().as_millis() as u64;
            file.bytes = metadata.len();
            Ok(file)
        };
        records.chain(calls).map(describe).collect()
    }

    /// The next chunk of a file, within the size that it was listed with.
    pub(super) fn read(
        &self,
        node: NodeNumber,
        file: &peer::LogFile,
        offset: u64,
    ) -> io::Result<Vec<u8>> {
        let length = CHUNK_BYTES.min(file.bytes.saturating_sub(offset));
        let mut input = File::open(self.path(node, file)?)?;
        input.seek(SeekFrom::Start(offset))?;
        let mut chunk = vec![0; length as usize];
        input.read_exact(&mut chunk)?;
        Ok(chunk)
    }

    /// The `offered` files that are absent or shorter here, except expired or superseded ones.
    pub(super) fn missing(
        &self,
        node: NodeNumber,
        offered: Vec<peer::LogFile>,
        now_ms: u64,
    ) -> io::Result<Vec<peer::LogFile>> {
        let log = self.log(node);
        let (expired, mut missing) = (log.expired_through()?, Vec::new());
        for file in offered {
            let present = if_present(fs::metadata(self.path(node, &file)?))?;
            if present.is_some_and(|metadata| metadata.len() >= file.bytes) {
                continue;
            }
            let is_obsolete = match file.kind() {
                Kind::Calls | Kind::Rollup => self.is_too_old(&file, now_ms),
                Kind::Segment | Kind::Compressed
                    if LogFile::Compressed(file.number)
                        .path(&log.directory)
                        .exists() =>
                {
                    true
                }
                _ => expired >= Some(file.number),
            };
            missing.extend((!is_obsolete).then_some(file));
        }
        Ok(missing)
    }

    /// Creates the temporary file for a download. Each log has one download at a time.
    pub(super) fn stage(&self, node: NodeNumber, file: &peer::LogFile) -> io::Result<File> {
        let staged = staged_path(&self.path(node, file)?);
        create_directory(parent(&staged)?)?;
        super::retention::check_space(parent(&staged)?, file.bytes)?;
        let mut options = File::options();
        (options.write(true).create(true).truncate(true).mode(0o600)).open(staged)
    }

    /// Makes a finished download durable, and visible to readers. Fails with `AlreadyExists` if it
    /// would change records that this node has.
    pub(super) fn install(
        &self,
        node: NodeNumber,
        file: &peer::LogFile,
        staged: &File,
    ) -> io::Result<()> {
        let path = self.path(node, file)?;
        if let Some(file) = issuance_file(file)
            && !self.log(node).is_extended_by(file, &staged_path(&path))?
        {
            let why = "the offered segment differs from the copy on this node";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, why));
        }
        // Retention goes by this time, so a handover does not extend it.
        staged.set_modified(UNIX_EPOCH + Duration::from_millis(file.modified_ms))?;
        staged.sync_all()?;
        fs::rename(staged_path(&path), &path)?;
        if file.kind() == Kind::Compressed {
            // Readers would prefer an earlier uncompressed copy, which may lack the end.
            if_present(fs::remove_file(
                LogFile::Segment(file.number).path(parent(&path)?),
            ))?;
        }
        durable::sync_parent(&path)?;
        if file.kind() == Kind::Calls {
            self.call_log(node)?.add(file.number);
        }
        Ok(())
    }

    /// Deletes what a failed download has left.
    pub(super) fn abandon(&self, node: NodeNumber, file: &peer::LogFile) -> io::Result<()> {
        fs::remove_file(staged_path(&self.path(node, file)?))
    }
}

fn issuance_file(file: &peer::LogFile) -> Option<LogFile> {
    match file.kind() {
        Kind::Segment => Some(LogFile::Segment(file.number)),
        Kind::Compressed => Some(LogFile::Compressed(file.number)),
        Kind::Rollup => Some(LogFile::Rollup(file.number)),
        Kind::Expired => Some(LogFile::Expired(file.number)),
        Kind::Calls | Kind::Unspecified => None,
    }
}

fn staged_path(path: &Path) -> PathBuf {
    path.with_file_name("download.tmp")
}

fn parent(path: &Path) -> io::Result<&Path> {
    Ok(path.parent().ok_or(io::ErrorKind::NotFound)?)
}

/// Creates a private directory and its parents, durably.
fn create_directory(directory: &Path) -> io::Result<()> {
    if directory.exists() {
        return Ok(());
    }
    create_directory(parent(directory)?)?;
    durable::create_private_directory(directory)?;
    durable::sync_parent(directory)
}
