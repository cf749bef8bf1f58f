//! `chancery records archive`: copies a node's issuance log to long-term storage.

use std::{io, path::PathBuf};

use chancery_admin::Failure;
use chancery_client::reasons::ReasonCode;
use chancery_records::archive;
use clap::Args;
use serde::Serialize;

use super::{FilesArgs, unreadable};
use crate::output::{Column, Output};

/// Arguments of `records archive`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run this command on each node about once an hour. Each run copies only the new records.

A node deletes its oldest records when its issuance log reaches `records.keep_bytes`. If records
were deleted before they were copied, the command copies the rest, reports the missing segments,
and exits with code 1.

Use a separate archive directory for each node. `chancery records verify`, `find` and `sums` can
read an archive directory. The logs that the node has inherited from removed nodes are copied too.")]
pub struct ArchiveArgs {
    #[command(flatten)]
    files: FilesArgs,
    /// Archive directory to copy the issuance log to
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Copy the call log (a node's `calls` directory) instead of the issuance log
    #[arg(long)]
    calls: bool,
}

#[derive(Serialize)]
struct ArchivedView {
    segments: u64,
    bytes: u64,
}

const COLUMNS: [Column; 2] = [("segments copied", "/segments"), ("bytes", "/bytes")];

pub fn run(args: &ArchiveArgs, output: Output) -> Result<(), Failure> {
    if args.calls {
        return super::call_log::archive(&args.files, &args.to, output);
    }
    let directory = args.files.directory();
    let source = chancery_records::node_of(&directory);
    let source = source.map_err(|error| unreadable(&directory, &error))?;
    if let Ok(Some(there)) = chancery_records::node_of(&args.to)
        && source != Some(there)
    {
        return Err(Failure::usage(format_args!(
            "`{}` already contains the records of node {there}",
            args.to.display()
        ))
        .next("use a separate archive directory for each node"));
    }
    let archived = archive(&directory, &args.to).map_err(|error| {
        let next = match error.kind() {
            io::ErrorKind::AlreadyExists => "archive these records to a separate directory",
            _ => {
                "the records that were already copied are kept; check the free space and the \
                 permissions of both directories, then run the command again"
            }
        };
        Failure::local(format_args!(
            "`{}` cannot be copied to `{}`: {error}",
            directory.display(),
            args.to.display()
        ))
        .next(next)
    })?;
    let view = ArchivedView {
        segments: archived.segments,
        bytes: archived.bytes,
    };
    output.record(&view, &COLUMNS)?;
    let Some((after, through)) = archived.missed else {
        return Ok(());
    };
    let missed = if after == through {
        format!("segment {after} was deleted before its end could be archived")
    } else {
        format!(
            "segments {} to {through} were deleted before they could be archived, and the end of \
             segment {after} may also be missing",
            after + 1
        )
    };
    Err(Failure::local(missed)
        .with_reason(ReasonCode::RECORDS_MISSED)
        .next("archive more often, or raise `records.keep_bytes` in the node's `node.toml`"))
}
