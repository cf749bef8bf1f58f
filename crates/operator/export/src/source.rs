//! Where the logs are read: at a cluster's nodes, or in archives.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_calls::{CALLS_DIRECTORY, has_segments, merge_reads, read_log};
use chancery_client::{Call, Client, ClusterId, v1};
use chancery_records::{
    InheritedLog, LogFile, RECORDS_DIRECTORY, inherited_directory, inherited_nodes, node_of,
};
use tokio::runtime::Handle;

const CHUNK_BYTES: u64 = 256 << 10;

/// Where the logs are read.
pub enum Source {
    /// The nodes of a cluster.
    Cluster(Client),
    /// Copies of nodes' logs. They have no audit log.
    Archives(Archives),
}

/// The call logs and issuance logs in some directories.
#[derive(Default)]
pub struct Archives {
    calls: Vec<PathBuf>,
    /// The copies of each node's issuance log.
    mints: BTreeMap<u64, Vec<PathBuf>>,
    /// How the logs of removed nodes ended.
    states: BTreeMap<u64, v1::LogState>,
}

impl Source {
    /// The nodes that have logs. A cluster omits those before `first_node` that are long gone.
    pub(crate) fn writers(&self, first_node: u64) -> Result<v1::ListLogWritersResponse, Failure> {
        match self {
            Self::Cluster(client) => wait(client.send(v1::ListLogWritersRequest { first_node })),
            Self::Archives(archives) => {
                let response = v1::ListLogWritersResponse {
                    nodes: archives.mints.keys().copied().collect(),
                    ..Default::default()
                };
                Ok(response)
            }
        }
    }

    /// Makes all further reads fail at any other cluster, in whose logs the positions are invalid.
    pub(crate) fn pin(&self, writers: &v1::ListLogWritersResponse) {
        if let Self::Cluster(client) = self {
            let mut id = ClusterId(Default::default());
            (id.0.generation, id.0.random) = (writers.lineage_generation, writers.lineage_random);
            // Clones share the pin.
            drop(client.clone().pinned_to(id));
        }
    }

    pub(crate) fn calls(
        &self,
        request: v1::ReadCallLogsRequest,
    ) -> Result<v1::ReadCallLogsResponse, Failure> {
        let archives = match self {
            Self::Cluster(client) => return wait(client.send(request)),
            Self::Archives(archives) => archives,
        };
        let mut reads = Vec::new();
        for directory in &archives.calls {
            reads.push(read_log(directory, &request, false).map_err(unreadable(directory))?);
        }
        // By the present time, every reporter would seem to have fallen silent.
        let end_ms = reads.iter().map(|read| read.read_until_ms).max();
        Ok(merge_reads(reads, end_ms.unwrap_or(0)))
    }

    pub(crate) fn audit(&self, first_revision: u64) -> Result<v1::ReadAuditLogResponse, Failure> {
        let Self::Cluster(client) = self else {
            return Err(Failure::usage("archives do not contain the audit log"));
        };
        let request = v1::ReadAuditLogRequest {
            first_revision,
            ..Default::default()
        };
        wait(client.send(request))
    }

    /// Lists the cluster's owners. Returns an empty list if the source is an archive, because
    /// archives do not store owners.
    pub(crate) fn owners(&self) -> Result<Vec<v1::Owner>, Failure> {
        let Self::Cluster(client) = self else {
            return Ok(Vec::new());
        };
        let request = v1::ListOwnersRequest {
            page_size: 1_000,
            ..Default::default()
        };
        Ok(Handle::current().block_on(chancery_admin::pages::all(client, request))?)
    }

    /// The segments of a node's issuance log, from `first` on.
    pub(crate) fn segments(
        &self,
        node: u64,
        first: u64,
    ) -> Result<v1::ListLogSegmentsResponse, Failure> {
        let archives = match self {
            Self::Cluster(client) => {
                let mut request = v1::ListLogSegmentsRequest::default();
                (request.node, request.first) = (node, first);
                return wait(client.send(request));
            }
            Self::Archives(archives) => archives,
        };
        let mut found = Vec::new();
        for directory in archives.copies_of(node) {
            found.extend(segments_in(directory).map_err(unreadable(directory))?);
        }
        // Of several copies of a segment, take the most complete. Only a closed one is compressed.
        found.sort_by_key(|it| (it.number, std::cmp::Reverse((it.compressed, it.bytes))));
        found.dedup_by_key(|it| it.number);
        let mut response = v1::ListLogSegmentsResponse {
            newest: found.last().map_or(0, |it| it.number),
            ..Default::default()
        };
        response.set_state(archives.states.get(&node).copied().unwrap_or_default());
        found.retain(|it| it.number >= first);
        response.segments = found;
        Ok(response)
    }

    pub(crate) fn chunk(&self, request: v1::ReadLogSegmentRequest) -> Result<Vec<u8>, Failure> {
        let archives = match self {
            Self::Cluster(client) => return Ok(wait(client.send(request))?.chunk),
            Self::Archives(archives) => archives,
        };
        let segment = request.segment.unwrap_or_default();
        let file = match segment.compressed {
            true => LogFile::Compressed(segment.number),
            false => LogFile::Segment(segment.number),
        };
        let mut paths = archives
            .copies_of(request.node)
            .iter()
            .map(|it| file.path(it));
        let path = paths.find(|path| fs::metadata(path).is_ok_and(|it| it.len() >= segment.bytes));
        let path = path.ok_or_else(|| Failure::local("an archive changed while it was read"))?;
        let length = CHUNK_BYTES.min(segment.bytes.saturating_sub(request.offset));
        let mut chunk = vec![0; length as usize];
        let read =
            File::open(&path).and_then(|file| file.read_exact_at(&mut chunk, request.offset));
        read.map_err(unreadable(&path))?;
        Ok(chunk)
    }
}

fn wait<T: Default + Send + 'static>(call: Call<T>) -> Result<T, Failure> {
    let response = Handle::current().block_on(call.into_future());
    Ok(response?)
}

impl Archives {
    /// Finds the logs in archives or in nodes' directories, including those of removed nodes.
    ///
    /// # Errors
    /// A directory cannot be read, or has no log.
    pub fn open(directories: &[PathBuf]) -> Result<Self, Failure> {
        let mut archives = Self::default();
        for directory in directories {
            let mut has_log = archives.add(directory).map_err(unreadable(directory))?;
            for inner in [CALLS_DIRECTORY, RECORDS_DIRECTORY].map(|name| directory.join(name)) {
                has_log |= inner.is_dir() && archives.add(&inner).map_err(unreadable(&inner))?;
            }
            if !has_log {
                let why = format!("`{}` has no call log or issuance log", directory.display());
                return Err(Failure::usage(why).next(
                    "give a directory that `chancery records archive` wrote, or a node's `data_dir`",
                ));
            }
        }
        Ok(archives)
    }

    /// Returns whether the directory has any log.
    fn add(&mut self, directory: &Path) -> io::Result<bool> {
        let inherited = inherited_nodes(directory)?.into_iter();
        let inherited = inherited.map(|node| inherited_directory(directory, node));
        let mut has_log = false;
        for log in inherited.chain([directory.to_owned()]) {
            if has_segments(&log)? {
                self.calls.push(log.clone());
                has_log = true;
            }
            if !segments_in(&log)?.is_empty() {
                let node =
                    node_of(&log)?.ok_or_else(|| io::Error::other("no segment is readable"))?;
                self.mints.entry(node.0).or_default().push(log);
                has_log = true;
            }
        }
        for (log, receipt) in InheritedLog::list(directory)? {
            self.mints.entry(log.node.0).or_default();
            let state = self.states.entry(log.node.0).or_insert(v1::LogState::Lost);
            if receipt.complete {
                *state = v1::LogState::HandedOver;
            }
        }
        Ok(has_log)
    }

    fn copies_of(&self, node: u64) -> &[PathBuf] {
        self.mints.get(&node).map(Vec::as_slice).unwrap_or_default()
    }
}

fn segments_in(directory: &Path) -> io::Result<Vec<v1::LogSegment>> {
    let mut segments = Vec::new();
    for file in LogFile::list(directory)? {
        if let LogFile::Segment(number) | LogFile::Compressed(number) = file {
            let mut segment = v1::LogSegment::default();
            (segment.number, segment.compressed) = (number, file == LogFile::Compressed(number));
            segment.bytes = fs::metadata(file.path(directory))?.len();
            segments.push(segment);
        }
    }
    Ok(segments)
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> Failure {
    move |error| Failure::local(format_args!("cannot read `{}`: {error}", path.display()))
}
