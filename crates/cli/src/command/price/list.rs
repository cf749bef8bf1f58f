//! `price list`.

use chancery_admin::{Failure, connection::Registry, price::Stored, time::instant};
use chancery_budget::{
    Unit,
    prices::{ITEMS, Prices, Rate, item_name, item_scale},
};
use chancery_client::v1;
use clap::Args;
use serde_json::{Value, json};

use crate::{
    cluster_args::ClusterArgs,
    command::budget::read::exact,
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
        let mut models = Stored::read(&client, connection, args.read.min_revision())
            .await?
            .list
            .models;
        if let Some(name) = &args.model {
            let prices = Prices::new(&models).map_err(Failure::local)?;
            models = Vec::from_iter(prices.find(name).map(|it| v1::ModelPrice::clone(it)));
        }
        for model in &models {
            views.extend(
                model
                    .rates
                    .iter()
                    .map(|rate| view(connection, model, rate, output)),
            );
        }
    }
    output.list(&views, &COLUMNS)?;
    if views.iter().any(|view| {
        COLUMNS.iter().any(|(_, at)| {
            view.pointer(at)
                .and_then(Value::as_str)
                .is_some_and(|it| it.starts_with('$') && it.ends_with('?'))
        })
    }) {
        output.note("a price with ? is not known: calls that need it are charged this default, and marked as partly priced");
    }
    if views.is_empty() {
        output
            .note("no prices found: add them with `chancery price import` or `chancery price set`");
    }
    Ok(())
}

fn view(connection: &str, model: &v1::ModelPrice, rate: &v1::PriceRate, output: Output) -> Value {
    let prices = Rate::of(rate);
    let key = |item| item_name(item).replace('-', "_");
    let minute = rate.from_second_of_day / 60;
    let mut view = json!({
        "connection": connection,
        "model": model.name,
        "patterns": model.patterns,
        "source": if model.is_manual && (output.is_json() || rate.details.is_none() || prices.manual.0 != 0) { "manual" } else { "imported" },
        "when": {
            "tier": Some(&rate.service_tier).filter(|it| !it.is_empty()),
            "above": rate.min_context.checked_sub(1),
            "from": instant(rate.starts_at).filter(|_| rate.starts_at > 0),
            "daily_from": (minute > 0).then(|| format!("{:02}:{:02}Z", minute / 60, minute % 60)),
        },
        "assumed": Vec::from_iter(prices.assumed.iter().map(key)),
        "manual": Vec::from_iter(prices.manual.iter().map(key)),
        "max_output": model.max_output,
        "tokens_per_second": model.tokens_per_second,
    });
    let amounts = ITEMS.map(|item| {
        let price = match exact(
            Unit::Nanodollars,
            prices.get(item) / item_scale(item),
            output,
        ) {
            Value::String(text) if prices.assumed.has(item) && !prices.is_free() => {
                format!("{text}?").into()
            }
            price => price,
        };
        (key(item), price)
    });
    view.as_object_mut()
        .into_iter()
        .for_each(|members| members.extend(amounts.clone()));
    view
}
