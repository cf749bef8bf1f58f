//! `chancery manual`: generates man pages, for packaging.

use std::path::PathBuf;

use chancery_admin::Failure;
use clap::{Args, CommandFactory as _};

use crate::Chancery;

/// Arguments of `manual`.
#[derive(Debug, Args)]
pub struct ManualArgs {
    /// Directory to write the man pages to, such as /usr/share/man/man1
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Writes a page for each command: `chancery.1`, `chancery-node-add.1`.
pub fn run(args: &ManualArgs) -> Result<(), Failure> {
    std::fs::create_dir_all(&args.dir)
        .and_then(|()| clap_mangen::generate_to(Chancery::command(), &args.dir))
        .map_err(|error| {
            Failure::local(format_args!(
                "cannot write the man pages to `{}`: {error}",
                args.dir.display()
            ))
        })
}
