//! `kubernetes fetch`: copies Secrets to directories.

use std::{collections::BTreeMap, path::Path};

use chancery_admin::{Failure, new_file::check_is_new};
use chancery_kubernetes::{
    Api,
    secrets::{get, write_directory},
};
use clap::Args;
use serde_json::json;

use super::{NamespaceArgs, object_name};
use crate::output::Output;

/// Arguments of `kubernetes fetch`.
#[derive(Debug, Args)]
pub struct FetchArgs {
    /// Secret to copy to a new directory of the same name: `chancery-profile` has the first
    /// operator's profile, and `chancery-ca` has the root CAs' private keys
    #[arg(value_name = "SECRET", required = true, value_parser = object_name)]
    secrets: Vec<String>,
    #[command(flatten)]
    namespace: NamespaceArgs,
}

pub async fn fetch(args: &FetchArgs, output: Output) -> Result<(), Failure> {
    let api = Api::connect(&args.namespace.namespace).await?;
    let mut fetched = BTreeMap::new();
    for name in &args.secrets {
        check_is_new(Path::new(name))?;
        let files = get(&api, name).await?.ok_or_else(|| {
            let namespace = &api.namespace;
            Failure::refused(format_args!(
                "the namespace `{namespace}` has no Secret `{name}`"
            ))
            .next(
                "the chart creates it if `cluster.trustDomain` is set; read the log of the Job \
                 `chancery-init-…`",
            )
        })?;
        fetched.insert(name, files);
    }
    for (name, files) in &fetched {
        write_directory(Path::new(name), files)?;
    }
    let views: Vec<_> = fetched
        .keys()
        .map(|it| json!({ "directory": it }))
        .collect();
    output.list(&views, &[("directory", "/directory")])
}
