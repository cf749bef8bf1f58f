//! `price list`.

use chancery_admin::{Failure, connection::Registry, time::instant};
use chancery_budget::{Unit, prices::Prices};
use chancery_client::api;
use clap::Args;
use serde_json::{Value, json};

use super::get_prices;
use crate::{
    cluster_args::ClusterArgs,
    command::budget::read::number,
    output::{Column, Output},
    read::ReadArgs,
};

/// Arguments of `price list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// The same as --connection
    #[arg(value_name = "CONNECTION", conflicts_with = "connection")]
    name: Option<String>,
    /// List only the prices at this connection
    #[arg(long, value_name = "NAME")]
    connection: Option<String>,
    /// List only the prices that a call to this model gets
    #[arg(long, value_name = "MODEL")]
    model: Option<String>,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const COLUMNS: [Column; 8] = [
    ("connection", "/connection"),
    ("model", "/model"),
    ("when", "/when"),
    ("input", "/input"),
    ("cached", "/cached"),
    ("cache write", "/cache_write"),
    ("output", "/output"),
    ("source", "/source"),
];

pub(super) async fn run(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let registry = Registry::read(&client, args.read.min_revision()).await?;
    let names = match args.connection.as_ref().or(args.name.as_ref()) {
        Some(name) => registry.get(name).map(|_| vec![name.as_str()])?,
        None => registry.model_apis().collect(),
    };
    let mut views = Vec::new();
    for connection in names {
        let mut models = get_prices(&client, connection, args.read.min_revision())
            .await?
            .models;
        if let Some(name) = &args.model {
            let prices = Prices::new(&models).map_err(Failure::local)?;
            models = Vec::from_iter(prices.find(name).map(|it| api::ModelPrice::clone(it)));
        }
        for model in &models {
            views.extend(model.rates.iter().map(|rate| view(connection, model, rate)));
        }
    }
    output.list(&views, &COLUMNS)?;
    if views.is_empty() {
        output
            .note("no prices found: add them with `chancery price import` or `chancery price set`");
    }
    Ok(())
}

fn view(connection: &str, model: &api::ModelPrice, rate: &api::PriceRate) -> Value {
    let usd = |price| number(Unit::Nanodollars, price);
    let minute = rate.from_second_of_day / 60;
    json!({
        "connection": connection,
        "model": model.name,
        "patterns": model.patterns,
        "source": if model.is_manual { "manual" } else { "imported" },
        "when": {
            "tier": Some(&rate.service_tier).filter(|it| !it.is_empty()),
            "above": rate.min_context.checked_sub(1),
            "from": instant(rate.starts_at).filter(|_| rate.starts_at > 0),
            "daily_from": (minute > 0).then(|| format!("{:02}:{:02}Z", minute / 60, minute % 60)),
        },
        "input": usd(rate.input),
        "cached": usd(rate.cached),
        "cache_write": usd(rate.cache_write),
        "cache_write_1h": usd(rate.cache_write_hour),
        "input_audio": usd(rate.input_audio),
        "output": usd(rate.output),
        "output_audio": usd(rate.output_audio),
        "output_image": usd(rate.output_image),
        "per_search": usd(rate.web_search / 1_000_000),
        "per_request": usd(rate.request / 1_000_000),
    })
}
