//! Saves the activity table next to the issuance log, so that it survives a restart of all nodes.
//! No token's validity depends on it.

use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
};

use chancery_activity::AgentActivity;
use chancery_credential::SpiffeId;
use chancery_files::durable;
use chancery_machine::DiskSpace;
use chancery_wire::peer as pb;
use prost::Message;

use crate::messages;

const FILE: &str = "activity";
const STAGED: &str = "activity.tmp";

/// The contents of the activity file.
#[derive(Debug, Default)]
pub(crate) struct Saved {
    pub times: Option<pb::ActivityTimes>,
    pub agents: Vec<(SpiffeId, AgentActivity)>,
}

/// Returns the page of agents after the given agent.
type Pages<'a> = &'a mut dyn FnMut(Option<&SpiffeId>) -> Vec<(SpiffeId, pb::AgentActivity)>;

/// Writes the whole table atomically.
///
/// # Errors
/// An I/O error, or the remaining disk space is reserved for suspensions and revocations.
pub(crate) fn save(
    directory: &Path,
    times: &pb::ActivityTimes,
    pages: Pages<'_>,
) -> io::Result<()> {
    let staged = directory.join(STAGED);
    durable::replace(&directory.join(FILE), &staged, durable::PRIVATE, |file| {
        write(file, directory, times, pages)
    })
    .map(drop)
}

fn write(
    file: &mut File,
    directory: &Path,
    times: &pb::ActivityTimes,
    pages: Pages<'_>,
) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    out.write_all(&times.encode_length_delimited_to_vec())?;
    let mut after = None;
    loop {
        if !matches!(DiskSpace::at(directory)?, DiskSpace::Enough) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let page = pages(after.as_ref());
        for (_, agent) in &page {
            out.write_all(&agent.encode_length_delimited_to_vec())?;
        }
        let Some((last, _)) = page.into_iter().next_back() else {
            break;
        };
        after = Some(last);
    }
    out.flush()
}

/// Deletes the saved table, if there is one.
pub(crate) fn remove(directory: &Path) -> io::Result<()> {
    durable::remove_if_present(&directory.join(FILE))
}

/// Reads the saved activity table. A missing file yields an empty table.
///
/// # Errors
/// An I/O error, or the file is truncated or corrupt.
pub(crate) fn load(directory: &Path) -> io::Result<Saved> {
    let Some(bytes) = durable::if_present(fs::read(directory.join(FILE)))? else {
        return Ok(Saved::default());
    };
    let mut rest = bytes.as_slice();
    let mut saved = Saved {
        times: Some(pb::ActivityTimes::decode_length_delimited(&mut rest)?),
        agents: Vec::new(),
    };
    while !rest.is_empty() {
        let message = pb::AgentActivity::decode_length_delimited(&mut rest)?;
        saved.agents.extend(messages::read_agent(&message));
    }
    Ok(saved)
}
