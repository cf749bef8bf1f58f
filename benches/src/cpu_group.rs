//! Control groups that limit or prioritize the CPU time of processes, in version 1 or 2 of the
//! interface. They need root.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU32, Ordering},
};

const PERIOD_US: u32 = 10_000;
const V1: &str = "/sys/fs/cgroup/cpu";
const V2: &str = "/sys/fs/cgroup";

/// A control group, which is removed when dropped.
pub struct CpuGroup(PathBuf);

fn is_v1() -> bool {
    Path::new(V1).is_dir()
}

impl CpuGroup {
    /// Creates a group without a quota; `None` if that is not permitted.
    #[must_use]
    pub fn create() -> Option<Self> {
        static CREATED: AtomicU32 = AtomicU32::new(0);
        let number = CREATED.fetch_add(1, Ordering::Relaxed);
        let name = format!("chancery-bench-{}-{number}", std::process::id());
        let path = Path::new(if is_v1() { V1 } else { V2 }).join(name);
        fs::create_dir(&path).ok()?;
        let group = Self(path);
        group.limit(None)?;
        Some(group)
    }

    /// Creates a group that may use `percent` of one core.
    #[must_use]
    pub fn limited_to(percent: u32) -> Option<Self> {
        Self::create().filter(|group| group.limit(Some(percent)).is_some())
    }

    /// Sets the quota in percent of one core, or lifts it. The kernel's smallest quota is 1 ms, so
    /// the period is longer below 10 %.
    #[must_use]
    pub fn limit(&self, percent: Option<u32>) -> Option<()> {
        let period_us = percent.map_or(0, |it| 100_000_u32.div_ceil(it.max(1)));
        let period_us = period_us.max(PERIOD_US);
        let quota_us = percent.map(|percent| (period_us * percent / 100).to_string());
        if is_v1() {
            self.set("cpu.cfs_period_us", &period_us.to_string())?;
            return self.set("cpu.cfs_quota_us", quota_us.as_deref().unwrap_or("-1"));
        }
        let quota_us = quota_us.as_deref().unwrap_or("max");
        self.set("cpu.max", &format!("{quota_us} {period_us}"))
    }

    /// Gives the group a hundred times the weight of other work on the machine.
    #[must_use]
    pub fn prioritized(self) -> Option<Self> {
        match is_v1() {
            true => self.set("cpu.shares", "102400")?,
            false => self.set("cpu.weight", "10000")?,
        }
        Some(self)
    }

    /// Moves a process into the group.
    ///
    /// # Panics
    /// When the process does not exist.
    pub fn add(&self, pid: u32) {
        self.set("cgroup.procs", &pid.to_string()).unwrap();
    }

    fn set(&self, file: &str, value: &str) -> Option<()> {
        fs::write(self.0.join(file), value).ok()
    }
}

impl Drop for CpuGroup {
    fn drop(&mut self) {
        // Only an empty group can be removed.
        let members = fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
        for pid in members.lines() {
            let _ = self.set("../cgroup.procs", pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}
