//! Searches the places where a secret must not be.

use std::{
    fs::{self, File},
    io::Read,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use aho_corasick::AhoCorasick;
use chancery_tests::gateway::Deployment;

/// Whether the writable memory of a process has a match (proc_pid_maps(5), proc_pid_mem(5)).
pub fn is_in_memory(patterns: &AhoCorasick, pid: u32) -> bool {
    const CHUNK: u64 = 1 << 20;
    const OVERLAP: u64 = 256;
    let memory = File::open(format!("/proc/{pid}/mem")).unwrap();
    let mut buffer = vec![0; usize::try_from(CHUNK + OVERLAP).unwrap()];
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let regions = maps.lines().filter_map(|line| {
        let (range, rest) = line.split_once(' ')?;
        let (start, end) = range.split_once('-')?;
        let address = |text| u64::from_str_radix(text, 16).unwrap();
        rest.starts_with("rw").then(|| address(start)..address(end))
    });
    let mut chunks = regions.flat_map(|region| region.step_by(usize::try_from(CHUNK).unwrap()));
    chunks.any(|start| {
        // A region can be unmapped at any time.
        let length = memory.read_at(&mut buffer, start).unwrap_or(0);
        patterns.is_match(&buffer[..length])
    })
}

/// The files with a match in a directory and below it.
pub fn files_with(patterns: &AhoCorasick, directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(files_with(patterns, &path));
        } else if fs::read(&path).is_ok_and(|bytes| patterns.is_match(&bytes)) {
            found.push(path);
        }
    }
    found
}

/// Creates a backup, and returns it decrypted. Backups are not compressed.
pub fn decrypted_backup(deployment: &Deployment) -> Vec<u8> {
    deployment.succeed(&["backup", "key"]);
    deployment.succeed(&["backup", "create", "backup.age", "--for=backup.pub"]);
    let read = |name| fs::read(deployment.cluster.path().join(name)).unwrap();
    let keys = age::IdentityFile::from_buffer(&read("backup.key")[..]).unwrap();
    let keys = keys.into_identities().unwrap();
    let keys = keys.iter().map(|key| &**key as &dyn age::Identity);
    let (encrypted, mut backup) = (read("backup.age"), Vec::new());
    let decryptor = age::Decryptor::new_buffered(&encrypted[..]).unwrap();
    let mut reader = decryptor.decrypt(keys).unwrap();
    reader.read_to_end(&mut backup).unwrap();
    backup
}
