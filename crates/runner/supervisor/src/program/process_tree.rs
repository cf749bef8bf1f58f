//! Reads the process tree from `/proc`.

use std::{collections::HashMap, fs, path::Path};

use rustix::process::{Pid, getpid};

/// The fields of `/proc/PID/stat` after the process's name (proc_pid_stat(5)).
const PARENT: usize = 1;
const GROUP: usize = 2;

/// All descendants of this process. Empty if `/proc` does not show this PID namespace.
pub(super) fn descendants() -> Vec<Pid> {
    if !is_proc_ours() {
        return Vec::new();
    }
    let mut children: HashMap<i32, Vec<i32>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|it| it.parse().ok());
        if let Some((pid, parent)) = pid.and_then(|pid| Some((pid, field(pid, PARENT)?))) {
            children.entry(parent).or_default().push(pid);
        }
    }
    let mut found = Vec::new();
    let mut parents = vec![getpid().as_raw_pid()];
    while let Some(parent) = parents.pop() {
        let next = children.remove(&parent).unwrap_or_default();
        found.extend(next.iter().copied().filter_map(Pid::from_raw));
        parents.extend(next);
    }
    found
}

/// Whether a process is known to be in another process group than this one.
///
/// getpgid(2) returns 0 for a group outside the PID namespace, which a [`Pid`] cannot hold.
pub(super) fn has_left_group(process: Pid) -> bool {
    let group = |process: Pid| field(process.as_raw_pid(), GROUP);
    is_proc_ours() && group(process) != group(getpid())
}

fn is_proc_ours() -> bool {
    let own = getpid().as_raw_pid().to_string();
    fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own))
}

fn field(pid: i32, index: usize) -> Option<i32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The name may contain any byte, including `)`.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    fields.split_whitespace().nth(index)?.parse().ok()
}
