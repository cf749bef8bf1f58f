//! Gives a directory a small disk of its own.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
    process::Command,
};

use chancery_testing::skip;

/// A disk in memory, mounted over a directory. Unmounted when this is dropped.
#[derive(Debug)]
pub struct SmallDisk {
    at: PathBuf,
}

impl SmallDisk {
    /// Moves the directory's files to a disk of `mib` MiB. Without permission to mount, reports a
    /// skip and returns `None`.
    #[must_use]
    pub fn under(at: &Path, mib: u32) -> Option<Self> {
        let size = format!("size={mib}m,mode=700");
        let beside = at.with_extension("beside");
        fs::rename(at, &beside).unwrap();
        fs::create_dir(at).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(at)
            .output();
        if !mounted.is_ok_and(|output| output.status.success()) {
            skip("no permission to mount a small disk");
            fs::remove_dir(at).unwrap();
            fs::rename(&beside, at).unwrap();
            return None;
        }
        let copied = Command::new("cp")
            .args(["-a", "--"])
            .arg(beside.join("."))
            .arg(at)
            .status()
            .unwrap();
        assert!(copied.success());
        fs::remove_dir_all(&beside).unwrap();
        Some(Self { at: at.to_owned() })
    }

    /// Fills the disk completely.
    pub fn fill(&self) {
        let mut ballast = File::create(self.ballast()).unwrap();
        let block = vec![1; 64 << 10];
        while ballast.write_all(&block).is_ok() {}
        while ballast.write_all(&[1]).is_ok() {}
    }

    /// Fills the disk except for about `mib` MiB.
    pub fn leave(&self, mib: u64) {
        let disk = rustix::fs::statvfs(&self.at).unwrap();
        let free = disk.f_bavail * disk.f_frsize;
        let mut ballast = File::create(self.ballast()).unwrap();
        let block = vec![1; 1 << 20];
        for _ in mib..free >> 20 {
            ballast.write_all(&block).unwrap();
        }
    }

    /// Frees the space that [`Self::fill`] or [`Self::leave`] used.
    pub fn free_space(&self) {
        let _ = fs::remove_file(self.ballast());
    }

    fn ballast(&self) -> PathBuf {
        self.at.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmounted = Command::new("umount").arg("--lazy").arg(&self.at).status();
        assert!(unmounted.is_ok_and(|status| status.success()) || std::thread::panicking());
    }
}
