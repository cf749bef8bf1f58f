//! The clock that the drill shares with every program that it starts.

use std::{
    env,
    fs::{self, File},
    os::unix::fs::FileExt as _,
    process::{Command, exit},
    time::Duration,
};

use chancery_tests::{calls::now_ms, preload};

const FILE: &str = "CHANCERY_TEST_TIME_TRAVEL";

pub struct Clock {
    file: File,
    pub ahead: Duration,
}

impl Clock {
    /// Returns the shared clock, which works through an `LD_PRELOAD` library that shifts the time.
    /// If that library is not loaded yet, runs the drill again as a child process with the library,
    /// and exits with the child's status.
    pub fn share() -> Self {
        if let Some(path) = env::var_os(FILE) {
            let file = File::options().write(true).open(path).unwrap();
            return Self {
                file,
                ahead: Duration::ZERO,
            };
        }
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("clock");
        fs::write(&file, [0; 8]).unwrap();
        let status = Command::new(env::current_exe().unwrap())
            .args(env::args_os().skip(1))
            .env(
                "LD_PRELOAD",
                preload::compile("time_travel", directory.path()),
            )
            .env(FILE, file)
            .status();
        drop(directory);
        exit(status.unwrap().code().unwrap_or(1));
    }

    pub fn advance(&mut self, by: Duration) {
        let before = now_ms();
        self.ahead += by;
        self.file
            .write_all_at(&self.ahead.as_secs().to_ne_bytes(), 0)
            .unwrap();
        assert!(
            Duration::from_millis(now_ms() - before) >= by,
            "the clock did not move"
        );
    }
}
