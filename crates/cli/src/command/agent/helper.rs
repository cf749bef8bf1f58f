//! The hidden subcommands through which the supervisor re-executes this binary.

use std::{ffi::OsString, path::PathBuf};

use chancery_admin::Failure;
use chancery_supervisor::program::{exec, raise, run_watchdog};
use clap::Subcommand;

/// `chancery agent helper …`.
#[derive(Debug, Subcommand)]
pub enum HelperCommand {
    /// Execute a program that is killed when its parent dies
    Exec {
        /// Process ID of the parent
        #[arg(long)]
        parent: i32,
        /// Soft limit on open files
        #[arg(long)]
        open_files: Option<u64>,
        /// Descriptor on which the parent describes a sandbox
        #[arg(long)]
        sandbox: Option<i32>,
        /// Program to execute, and its arguments
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Report the process group's signals to the parent, and clean up if the parent dies
    Watchdog {
        /// Directories to remove
        #[arg(last = true)]
        temporary: Vec<PathBuf>,
    },
    /// Check the git repositories of a run that was killed
    Recover {
        /// Journal of the run
        journal: PathBuf,
    },
    /// Terminate by a signal
    Raise {
        /// Number of the signal
        signal: i32,
    },
}

impl HelperCommand {
    pub async fn run(&self) -> Result<(), Failure> {
        match self {
            Self::Exec {
                parent,
                open_files,
                sandbox,
                command,
            } => exec(*parent, *open_files, *sandbox, command),
            Self::Watchdog { temporary } => run_watchdog(temporary).await,
            Self::Recover { journal } => chancery_supervisor::finish_journal(journal),
            Self::Raise { signal } => raise(*signal),
        }
    }
}
