//! `chancery backup key`: generates the key pair that encrypts backups.

use std::path::{Path, PathBuf};

use chancery_admin::{Failure, new_file::check_is_new};
use chancery_backup::KeyPair;
use chancery_files::managed::{write_new_private, write_new_public};
use clap::Args;
use serde::Serialize;

use crate::output::{Column, Output};

/// Arguments of `backup key`.
#[derive(Debug, Args)]
#[command(after_help = "\
The key files use the format of `age-keygen -pq`, so `age` 1.3 or later can also decrypt the
backups.

Anyone who has the private key can read every backup, and no backup can be restored without that
key. Together with the root CA's private key, it controls a restored cluster, so have different
people keep the two.")]
pub struct KeyArgs {
    /// New file for the private key. The public key is written next to it, with the extension
    /// `.pub`
    #[arg(long, value_name = "FILE", default_value = "backup.key")]
    out: PathBuf,
}

#[derive(Serialize)]
struct KeyView<'a> {
    private: &'a Path,
    public: &'a Path,
}

const COLUMNS: [Column; 2] = [("private", "/private"), ("public", "/public")];

pub fn run(args: &KeyArgs, output: Output) -> Result<(), Failure> {
    let public = args.out.with_extension("pub");
    if public == args.out {
        return Err(Failure::usage(
            "--out cannot end in `.pub`, because the public key gets that extension",
        )
        .next("give --out another extension, such as `.key`"));
    }
    check_is_new(&args.out)?;
    check_is_new(&public)?;
    let pair = KeyPair::generate();
    write_new_private(&args.out, pair.identity.as_bytes())?;
    write_new_public(&public, format!("{}\n", pair.recipient).as_bytes())?;
    let view = KeyView {
        private: &args.out,
        public: &public,
    };
    output.record(&view, &COLUMNS)?;
    output.note(&format!(
        "\nnext: chancery backup create DIRECTORY --for {}\n\
         Do not store `{}` on a node or with the backups.",
        public.display(),
        args.out.display(),
    ));
    Ok(())
}
