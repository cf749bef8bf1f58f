//! The memory, the CPU time and the open files of a process.

use std::{fs, hint::black_box, thread, time::Duration};

use rustix::process::{Resource, getrlimit, setrlimit};

/// Lets this process and its children open as many files as the machine allows. Returns the limit.
pub fn raise_file_limit() -> usize {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).unwrap();
    files.maximum.map_or(usize::MAX, |limit| limit as usize)
}

/// The resident memory of a process, bytes; `self` is this process.
///
/// # Panics
/// When the process does not exist.
#[must_use]
pub fn resident_bytes(process: &str) -> f64 {
    status_bytes(process, "VmRSS:")
}

/// The most resident memory that a process has had, in bytes.
///
/// # Panics
/// When the process does not exist.
#[must_use]
pub fn peak_resident_bytes(process: &str) -> f64 {
    status_bytes(process, "VmHWM:")
}

fn status_bytes(process: &str, field: &str) -> f64 {
    let status = fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let line = status.lines().find(|line| line.starts_with(field));
    let kibibytes = line.and_then(|line| line.split_whitespace().nth(1));
    kibibytes.unwrap().parse::<f64>().unwrap() * 1024.0
}

/// Waits until this process has returned its freed memory to the system. Its allocator does so when
/// other memory is freed a moment later, which happens all the time in a node.
pub fn settle() {
    for _ in 0..10 {
        thread::sleep(Duration::from_millis(100));
        let passing = thread::spawn(|| drop(black_box(vec![vec![1_u8; 1_000]; 1_000])));
        passing.join().unwrap();
    }
}

/// The CPU time that all threads of a process have used, to 10 ms (proc(5): fields after the name
/// in parentheses, in clock ticks, of which Linux has 100 per second).
///
/// # Panics
/// When the process does not exist.
#[must_use]
pub fn cpu_time(process: &str) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).unwrap();
    let (_, fields) = stat.rsplit_once(") ").unwrap();
    let spent = fields.split_whitespace().skip(11).take(2);
    let ticks: u64 = spent.map(|ticks| ticks.parse::<u64>().unwrap()).sum();
    Duration::from_millis(ticks * 10)
}
