//! `chancery records`: reads the issuance log, from a node's files or a copy of them.

mod archive;
mod call_log;
mod find;
mod heads;
mod sums;
mod verify;

use std::{
    io,
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, time::Moment};
use chancery_client::reasons::ReasonCode;
use chancery_credential::{SpiffeId, SpiffeIdError};
use chancery_records::{Damage, InheritedLog, RECORDS_DIRECTORY};
use clap::{Args, Subcommand};

use crate::output::Output;

/// Records of minted tokens.
#[derive(Debug, Subcommand)]
pub enum RecordsCommand {
    /// Verify the hash chain of a node's issuance log or call log, and list any gaps
    Verify(verify::VerifyArgs),
    /// Search a node's issuance log by agent, owner, audience, time or token ID
    Find(find::FindArgs),
    /// Count minted tokens and refused requests by agent, owner, audience, grant, hour or day
    Sums(sums::SumsArgs),
    /// Copy a node's issuance log or call log to long-term storage
    Archive(archive::ArchiveArgs),
}

impl RecordsCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Verify(args) => verify::run(args, output).await,
            Self::Find(args) => find::run(args, output),
            Self::Sums(args) => sums::run(args, output),
            Self::Archive(args) => archive::run(args, output),
        }
    }
}

/// The options that select the files.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
struct FilesArgs {
    /// Directory with the issuance log: the `records` directory of a node, or a copy of it
    #[arg(value_name = "DIR")]
    directory: Option<PathBuf>,
    /// The node's directory (`data_dir` in node.toml), as an alternative to DIR. The node may be
    /// running
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
}

impl FilesArgs {
    fn directory(&self) -> PathBuf {
        self.directory_named(RECORDS_DIRECTORY)
    }

    /// DIR, or the subdirectory `name` of --data-dir.
    fn directory_named(&self, name: &str) -> PathBuf {
        match (&self.directory, &self.data_dir) {
            (Some(directory), _) => directory.clone(),
            (None, Some(data_dir)) => data_dir.join(name),
            (None, None) => PathBuf::new(),
        }
    }
}

pub fn unreadable(directory: &Path, error: &io::Error) -> Failure {
    let failure = Failure::local(format_args!(
        "the records in `{}` cannot be read: {error}",
        directory.display()
    ));
    failure.next(
        "give a node's `records` directory or a copy of it, or set --data-dir to the `data_dir` \
         in the node's configuration; only the user that runs the node can read these files",
    )
}

/// The directories to search: the non-empty logs inherited from removed nodes, then `directory`.
/// Warns about incomplete logs.
pub fn with_inherited(directory: &Path, output: Output) -> Result<Vec<PathBuf>, Failure> {
    let mut directories = Vec::new();
    for (log, _) in inherited(directory, output)? {
        let has_segments = log
            .has_segments()
            .map_err(|it| unreadable(&log.directory, &it))?;
        directories.extend(has_segments.then_some(log.directory));
    }
    directories.push(directory.to_owned());
    Ok(directories)
}

/// The logs of removed nodes in `directory`, and whether each is complete. Reports those that are not.
fn inherited(directory: &Path, output: Output) -> Result<Vec<(InheritedLog, bool)>, Failure> {
    let logs = InheritedLog::list(directory).map_err(|it| unreadable(directory, &it))?;
    for (log, receipt) in logs.iter().filter(|(_, receipt)| !receipt.complete) {
        output.note_always(&format!(
            "gap: tokens that node {} minted before {} may be missing: it was removed without \
             handing over all of its logs",
            log.node,
            Moment::format(receipt.time_ms)
        ));
    }
    Ok(logs
        .into_iter()
        .map(|(log, it)| (log, it.complete))
        .collect())
}

/// Returns an error that names the first damaged place in the log, or `Ok` if `damage` is empty.
pub fn damaged(directory: &Path, damage: &[Damage]) -> Result<(), Failure> {
    let Some(first) = damage.first() else {
        return Ok(());
    };
    let more = match damage.len() {
        1 => String::new(),
        count => format!(", and {} more", count - 1),
    };
    Err(Failure::local(format_args!(
        "the records in `{}` are damaged or were modified: segment {}, byte {}: {}{more}",
        directory.display(),
        first.segment,
        first.offset,
        first.what
    ))
    .with_reason(ReasonCode::CHAIN_BROKEN)
    .next("keep the damaged files, and compare them with an earlier copy"))
}

/// Validates an agent filter. A short name becomes a path, because only the log files know the
/// trust domain.
fn sought_agent(name: &str) -> Result<String, SpiffeIdError> {
    if name.starts_with("spiffe://") {
        return Ok(name.parse::<SpiffeId>()?.to_string());
    }
    let path = format!("/{}", name.trim_start_matches('/'));
    format!("spiffe://any{path}").parse::<SpiffeId>()?;
    Ok(path)
}
