//! Options that all read commands share.

use chancery_admin::{ClusterAccess, Failure, person::find_person};
use chancery_client::Client;
use chancery_signin::login::person::is_person;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// The options of commands that read.
#[derive(Debug, Clone, Args)]
pub struct ReadArgs {
    /// Consistency token printed by an earlier command. The result will include that command's
    /// change and all earlier changes
    #[arg(long, value_name = "TOKEN")]
    at_least_as_fresh: Option<String>,
}

impl ReadArgs {
    pub fn min_revision(&self) -> String {
        self.at_least_as_fresh.clone().unwrap_or_default()
    }
}

/// Arguments of a read command that has no options of its own.
#[derive(Debug, Args)]
pub struct QueryArgs {
    #[command(flatten)]
    pub read: ReadArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// Arguments of a `list` command that can select one row by its name.
#[derive(Debug, Args)]
pub struct ListArgs {
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub read: ReadArgs,
    #[command(flatten)]
    pub cluster: ClusterArgs,
}

/// The optional name with which `list` becomes `show`.
#[derive(Debug, Clone, Args)]
pub struct Selection {
    /// Show only the one with this name
    name: Option<String>,
}

impl Selection {
    /// Prints all rows, or those that have the name in their first column.
    pub fn print<T: Serialize>(
        &self,
        output: Output,
        rows: &[T],
        columns: &[Column],
    ) -> Result<(), Failure> {
        let Some((name, (_, pointer))) = self.name.as_ref().zip(columns.first()) else {
            return output.list(rows, columns);
        };
        let is_named = |row: &&T| {
            serde_json::to_value(row)
                .is_ok_and(|row| row.pointer(pointer).is_some_and(|found| found == name))
        };
        match rows.iter().filter(is_named).collect::<Vec<_>>().as_slice() {
            [] => Err(Failure::refused(format_args!("`{name}` was not found"))
                .next("omit the name to see the whole list")),
            [row] => output.record(row, columns),
            several => output.list(several, columns),
        }
    }
}

/// Like [`find_person`], for an optional filter.
pub async fn person_filter(
    client: &Client,
    cluster: &ClusterAccess,
    name: Option<&str>,
) -> Result<Option<String>, Failure> {
    let Some(name) = name else {
        return Ok(None);
    };
    if !is_person(cluster) {
        client.check_cluster_version().await?;
    }
    find_person(client, name).await.map(Some)
}
