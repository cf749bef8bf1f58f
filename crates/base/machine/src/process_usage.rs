//! The CPU time and memory that this process uses.

use std::{fs, time::Duration};

use rustix::time::{ClockId, clock_gettime};

/// The CPU time that all threads of this process have used since it started.
#[must_use]
pub fn cpu_time() -> Duration {
    let used = clock_gettime(ClockId::ProcessCPUTime);
    Duration::try_from(used).unwrap_or_default()
}

/// This process's resident set size in bytes; `None` if `/proc` does not report it.
#[must_use]
pub fn resident_bytes() -> Option<u64> {
    let status = fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix(" kB")?.parse().ok()?;
    Some(kibibytes << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_resident_memory_reflect_usage() {
        let (time, room) = (cpu_time(), resident_bytes().unwrap());
        let held = vec![7_u8; 64 << 20];
        let sum: u64 = std::hint::black_box(&held)
            .iter()
            .map(|byte| u64::from(*byte))
            .sum();
        assert_eq!(sum, 7 << 26);
        assert!(cpu_time() > time);
        assert!(resident_bytes().unwrap() > room + (32 << 20));
    }
}
