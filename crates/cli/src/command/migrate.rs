//! `chancery cluster migrate`: migrates a stopped cluster's data from an older release.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, shell::shell_word};
use chancery_admission::{JOIN_BUNDLE_FILE, data_directory};
use chancery_backup::{LogPosition, MigratedSnapshot, OlderData, install_snapshot, write_snapshot};
use chancery_credential::NodeNumber;
use chancery_files::durable;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::{node_user::act_as_owner, output::Output};

/// The steps of a migration, in their order.
#[derive(Debug, Subcommand)]
pub enum MigrateCommand {
    /// On each stopped node: print the node's position in the Raft log
    ///
    /// The command first copies the node's data to `data/before-migration`. Afterwards, no earlier
    /// release opens the data directory.
    Position {
        #[command(flatten)]
        node: NodeArgs,
        /// The number of a node that is lost, and that the migration removes from the cluster. Give
        /// the same nodes on every other node. You can add to them later, but cannot take one back. A
        /// majority of the voters must remain
        #[arg(long, value_name = "NUMBER")]
        without: Vec<u64>,
    },
    /// On the node with the highest revision: migrate its data, and write a snapshot for the others
    ///
    /// On any other node, the command changes nothing, and names the right one. Run it again to
    /// write the snapshot again. The snapshot has the registry and the audit log, and is not
    /// encrypted. It has no private key.
    Write {
        #[command(flatten)]
        node: NodeArgs,
        /// File for the snapshot, or `-` for standard output
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The position of every node, including this one
        #[arg(value_name = "POSITION", required = true)]
        positions: Vec<LogPosition>,
    },
    /// On each other node: replace the node's state by the snapshot
    Install {
        #[command(flatten)]
        node: NodeArgs,
        /// The snapshot from `chancery cluster migrate write`, or `-` for standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
}

/// The option that selects the node.
#[derive(Debug, Args)]
pub struct NodeArgs {
    /// The node's directory. The node must be stopped
    #[arg(long, value_name = "DIR", default_value = "/var/lib/chancery")]
    dir: PathBuf,
}

impl MigrateCommand {
    pub fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Position { node, without } => position(&node.dir, without, output),
            Self::Write {
                node,
                out,
                positions,
            } => write(&node.dir, out, positions, output),
            Self::Install { node, file } => install(&node.dir, file, output),
        }
    }
}

fn position(dir: &Path, without: &[u64], output: Output) -> Result<(), Failure> {
    let _node_user = act_as_owner(dir);
    let older = OlderData::open(&data_of(dir)?)?.ok_or_else(|| {
        Failure::refused("this node's data is migrated already, or needs no migration")
            .next("install the snapshot on any node that still lacks it, and start all nodes")
    })?;
    let position = older.position(&without.iter().copied().map(NodeNumber).collect())?;
    let omitted = position.omitted.iter().map(|node| {
        let name = older.name_of(*node).unwrap_or("unknown to this node");
        format!("{node} ({name})")
    });
    let view = json!({
        "node": position.node.0,
        "revision": position.revision(),
        "without": Vec::from_iter(omitted),
        "position": position.to_string(),
    });
    let columns = [
        ("node", "/node"),
        ("revision", "/revision"),
        ("without", "/without"),
        ("position", "/position"),
    ];
    output.record(&view, &columns)?;
    output.note(&format!(
        "\nThe older data is kept in `data/before-migration`.\nnext: get the other nodes' positions, \
         and then run on the node with the highest revision:\n  chancery cluster migrate write --dir \
         {} --out FILE POSITION...",
        shell_word(dir)
    ));
    Ok(())
}

/// The data directory of the node in `dir`.
fn data_of(dir: &Path) -> Result<PathBuf, Failure> {
    match dir.join(JOIN_BUNDLE_FILE).try_exists() {
        Ok(true) => Ok(data_directory(dir)),
        Ok(false) => Err(Failure::usage(format_args!(
            "`{}` is not a node's directory",
            dir.display()
        ))
        .next("set --dir to the node's `data_dir`, which contains `peer.key` and `data`")),
        Err(error) => Err(Failure::of_file(dir, error)),
    }
}

fn write(dir: &Path, out: &Path, positions: &[LogPosition], output: Output) -> Result<(), Failure> {
    let data = data_of(dir)?;
    let node_user = act_as_owner(dir);
    if let Some(older) = OlderData::open(&data)? {
        for warning in older.migrate(positions)?.warnings {
            output.note_always(&format!("warning: {warning}"));
        }
    }
    let snapshot = MigratedSnapshot::open(&data, positions)?;
    drop(node_user);
    let written = match out == Path::new("-") {
        true => write_snapshot(snapshot, io::stdout().lock()),
        false => {
            let staged = out.with_added_extension("new");
            durable::replace(out, &staged, 0o600, |file| write_snapshot(snapshot, file)).map(drop)
        }
    };
    written.map_err(|error| {
        Failure::of_file(out, error)
            .next("this node is migrated; run the command again to write the snapshot")
    })?;
    output.note(&format!(
        "this node is migrated\nnext: on each other node, run `chancery cluster migrate install --dir DIR {}`; \
         then start all nodes",
        shell_word(out)
    ));
    Ok(())
}

fn install(dir: &Path, file: &Path, output: Output) -> Result<(), Failure> {
    let input: Box<dyn Read> = match file == Path::new("-") {
        true => Box::new(io::stdin().lock()),
        false => Box::new(File::open(file).map_err(|error| Failure::of_file(file, error))?),
    };
    let _node_user = act_as_owner(dir);
    output.note(
        match install_snapshot(BufReader::new(input), &data_of(dir)?)? {
            true => "this node is migrated; start it",
            false => "this node has the snapshot already; start it",
        },
    );
    Ok(())
}
