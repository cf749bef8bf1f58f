//! `price import`.

use std::path::PathBuf;

use chancery_admin::{
    Failure,
    connection::Registry,
    price::{Source, Stored, date, some_of},
};
use chancery_client::Client;
use clap::Args;
use serde::Serialize;

use super::{ChangeView, store};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// An import that changes no price still renews their date, if it is older than this many seconds.
const RENEWAL: u64 = 30 * 86_400;

/// Arguments of `price import`.
#[derive(Debug, Args)]
pub struct ImportArgs {
    /// A JSON file in the format of genai-prices [default: the prices that ship with Chancery]
    file: Option<PathBuf>,
    /// Import only for this connection [default: every model API]
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// Use the prices of the provider with this id, whatever the connection's host is
    #[arg(long, value_name = "ID", requires = "connection")]
    provider: Option<String>,
    /// Import the prices that ship with Chancery even if the stored ones have a later date
    #[arg(long, conflicts_with = "file")]
    replace: bool,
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
    let source = args
        .file
        .as_deref()
        .map_or_else(Source::bundled, Source::file)?;
    let client = args.cluster.client()?;
    let registry = Registry::read(&client, String::new()).await?;
    let targets = args.targets(&registry, &source, output)?;
    if targets.len() > 1 && args.write.request()?.is_repeated() {
        return Err(
            Failure::usage("a request id applies to one connection").next("add --connection NAME")
        );
    }
    let (mut views, mut failure) = (Vec::new(), None::<Failure>);
    for (connection, provider) in targets {
        // A change that awaits approval does not hold up those of the other connections.
        match args
            .import(&client, &source, connection, provider, output)
            .await
        {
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
    async fn import(
        &self,
        client: &Client,
        source: &Source,
        connection: &str,
        provider: &str,
        output: Output,
    ) -> Result<ChangeView, Failure> {
        let stored = Stored::read(client, connection, String::new()).await?;
        let (mut next, as_of) = (stored.list.clone(), stored.list.as_of());
        if self.file.is_none() && !self.replace && as_of > source.as_of + 86_400 {
            output.note_always(&format!(
                "{connection}: its prices of {} are newer than those of this release, and are kept; add --replace if they are only a recent copy of old prices",
                date(as_of)
            ));
        } else {
            let skipped = source.import(provider, &mut next, output.notes())?;
            if self.file.is_some() {
                for (model, why) in &skipped {
                    output.note_always(&format!("{connection}: skipped {model}: {why}"));
                }
            } else if !skipped.is_empty() {
                let names = some_of(&Vec::from_iter(
                    skipped.iter().map(|(model, _)| model.as_str()),
                ));
                output.note_always(&format!(
                    "{connection}: skipped models that are not priced by tokens alone: {names}"
                ));
            }
            if next.models == stored.list.models && source.as_of < as_of + RENEWAL {
                next.as_of = stored.list.as_of;
            }
        }
        store(client, &self.write.request()?, &stored, next, output).await
    }

    /// The connections to import for, each with its provider.
    fn targets<'a>(
        &'a self,
        registry: &'a Registry,
        source: &'a Source,
        output: Output,
    ) -> Result<Vec<(&'a str, &'a str)>, Failure> {
        if let Some(name) = &self.connection {
            registry.get(name)?;
        }
        let mut targets = Vec::new();
        for spec in registry
            .specs()
            .filter(|it| self.connection.as_ref().is_none_or(|name| *name == it.name))
        {
            let name = spec.name.as_str();
            // A provider's pattern can be as wide as `*.googleapis.com`.
            let is_wanted = self.connection.is_some() || registry.is_model_api(name);
            match (
                self.provider
                    .as_deref()
                    .or_else(|| source.provider_of(spec)),
                is_wanted,
            ) {
                (Some(provider), true) => targets.push((name, provider)),
                (Some(_), false) => output.note_always(&format!(
                    "skipped {name}: if it is a model API, import with `--connection {name}`"
                )),
                (None, true) => output.note_always(&format!(
                    "skipped {name}: no provider in these prices serves its host"
                )),
                (None, false) => {}
            }
        }
        if targets.is_empty() {
            return Err(
                Failure::refused("no connection matches a provider in these prices").next(
                    "name both with `--connection NAME --provider ID`, or use `chancery price set`",
                ),
            );
        }
        Ok(targets)
    }
}
