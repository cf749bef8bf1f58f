//! `price import`.

use std::path::PathBuf;

use chancery_admin::{Failure, connection::Registry};
use chancery_budget::prices::{edit, import::Catalog};
use chancery_client::api;
use clap::Args;
use serde::Serialize;

use super::{ChangeView, change, now};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

const MAX_FILE_BYTES: usize = 32 << 20;

/// Arguments of `price import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// The JSON file
    file: PathBuf,
    /// Import only for this connection [default: every model API]
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// Use the prices of the provider with this id in the file, whatever the connection's host is
    #[arg(long, value_name = "ID", requires = "connection")]
    provider: Option<String>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ImportView<'a> {
    provider: &'a str,
    #[serde(flatten)]
    change: ChangeView,
}

const COLUMNS: [Column; 4] = [
    ("connection", "/connection"),
    ("provider", "/provider"),
    ("models", "/models"),
    ("state", "/state"),
];

pub(super) async fn run(args: &ImportArgs, output: Output) -> Result<(), Failure> {
    let text = chancery_files::read(&args.file, MAX_FILE_BYTES).map_err(Failure::local)?;
    let catalog = Catalog::parse(&text).map_err(|why| {
        Failure::usage(format_args!(
            "{} is not in the format of genai-prices: {why}",
            args.file.display()
        ))
        .next("download https://genai-prices.pydantic.dev/v1/prices")
    })?;
    let client = args.cluster.client()?;
    let registry = Registry::read(&client, String::new()).await?;
    let targets = args.targets(&registry, &catalog, output)?;
    if targets.len() > 1 && args.write.request()?.is_repeated() {
        return Err(
            Failure::usage("a request id applies to one connection").next("add --connection NAME")
        );
    }
    let (mut views, mut failure) = (Vec::new(), None::<Failure>);
    for (connection, provider) in targets {
        let imported = catalog.import(provider, now()).ok_or_else(|| {
            let known: Vec<_> = catalog.providers().collect();
            Failure::usage(format_args!("the file has no provider `{provider}`"))
                .next(format_args!("choose one of: {}", known.join(", ")))
        })?;
        for (model, why) in &imported.skipped {
            output.note_always(&format!("{connection}: skipped {model}: {why}"));
        }
        let merge = |models: &mut Vec<_>| {
            if imported.models.is_empty() {
                return Err(Failure::refused(format_args!(
                    "the file has no usable prices of `{provider}`"
                )));
            }
            *models = edit::merge(models, imported.models);
            Ok(())
        };
        // A change that awaits approval does not hold up those of the other connections.
        match change(&client, &args.write.request()?, connection, merge).await {
            Ok(change) => views.push(ImportView { provider, change }),
            Err(mut next) => {
                next.message = format!("{connection}: {}", next.message);
                if let Some(earlier) = failure.replace(next) {
                    output.note_always(&earlier.message);
                }
            }
        }
    }
    if !views.is_empty() {
        output.list(&views, &COLUMNS)?;
    }
    let reported = views.iter().try_for_each(|it| it.change.report(output));
    failure.map_or(reported, Err)
}

impl ImportArgs {
    /// The connections to import for, each with its provider.
    fn targets<'a>(
        &'a self,
        registry: &'a Registry,
        catalog: &'a Catalog,
        output: Output,
    ) -> Result<Vec<(&'a str, &'a str)>, Failure> {
        if let Some(name) = &self.connection {
            registry.get(name)?;
        }
        let detect = |spec: &api::ConnectionSpec| {
            spec.upstreams.iter().find_map(|it| {
                catalog.provider_at(&format!("https://{}{}/", it.host, spec.base_url_path))
            })
        };
        let mut targets = Vec::new();
        for spec in registry
            .specs()
            .filter(|it| self.connection.as_ref().is_none_or(|name| *name == it.name))
        {
            let name = spec.name.as_str();
            // A provider's pattern can be as wide as `*.googleapis.com`.
            let is_wanted = self.connection.is_some() || registry.is_model_api(name);
            match (self.provider.as_deref().or_else(|| detect(spec)), is_wanted) {
                (Some(provider), true) => targets.push((name, provider)),
                (Some(_), false) => output.note_always(&format!(
                    "skipped {name}: if it is a model API, import with `--connection {name}`"
                )),
                (None, true) => output.note_always(&format!(
                    "skipped {name}: no provider in the file serves its host"
                )),
                (None, false) => {}
            }
        }
        if targets.is_empty() {
            return Err(
                Failure::refused("no connection matches a provider in the file").next(
                    "name both with `--connection NAME --provider ID`, or use `chancery price set`",
                ),
            );
        }
        Ok(targets)
    }
}
