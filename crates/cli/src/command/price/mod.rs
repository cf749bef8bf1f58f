//! `chancery price`: the prices by which gateways charge money budgets.

mod import;
mod list;

use chancery_admin::{
    Failure,
    budget::syntax::{amount, dollars},
    connection::{
        Registry,
        delivery::{self, Delivery},
    },
    write::{CommittedView, WriteRequest},
};
use chancery_budget::prices::{Prices, edit};
use chancery_client::{Client, api};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    verb::Verb,
    write_args::WriteArgs,
};

/// Prices.
#[derive(Debug, Subcommand)]
pub enum PriceCommand {
    /// Import prices from a file in the JSON format of genai-prices
    ///
    /// Each connection gets the prices of the provider that serves its host. They replace earlier
    /// imports, but not prices that were set by hand. Chancery never downloads prices itself.
    Import(import::ImportArgs),
    /// Set a model's prices by hand, in US dollars per million tokens
    ///
    /// The command sets the standard rate, or that of one tier. The model's other tiers stay, and
    /// imports no longer change it. Lowering or adding a price may need two-person approval.
    #[command(visible_aliases = ["add", "update"])]
    Set(Box<SetArgs>),
    /// List prices, in US dollars per million tokens
    List(list::ListArgs),
    /// Remove a model's prices, or all prices of a connection
    Remove(RemoveArgs),
}

/// Arguments of `price set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The connection's name
    connection: String,
    /// The model's name. With a `*` at its start or end, it covers models that have no other price
    model: String,
    /// The price of a million input tokens
    #[arg(value_parser = dollars)]
    input: u64,
    /// The price of a million output tokens
    #[arg(value_name = "OUTPUT", value_parser = dollars)]
    output_tokens: u64,
    /// Input tokens that are read from the cache [default: as input tokens]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cached: Option<u64>,
    /// Input tokens that are written to the cache [default: as input tokens]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cache_write: Option<u64>,
    /// Input tokens that are cached for an hour [default: as --cache-write]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cache_write_1h: Option<u64>,
    /// Audio input tokens [default: as input tokens]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    input_audio: Option<u64>,
    /// Audio output tokens [default: as output tokens]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    output_audio: Option<u64>,
    /// Image output tokens [default: as output tokens]
    #[arg(long, value_name = "USD", value_parser = dollars)]
    output_image: Option<u64>,
    /// The price of one web search
    #[arg(long, value_name = "USD", value_parser = dollars, default_value = "0")]
    per_search: u64,
    /// The price of one request, in addition to its tokens
    #[arg(long, value_name = "USD", value_parser = dollars, default_value = "0")]
    per_request: u64,
    /// Set the rate of this service tier, such as `priority`
    #[arg(long, value_name = "TIER")]
    service_tier: Option<String>,
    /// Set the rate of calls with more input tokens than this, such as 200k
    #[arg(long, value_name = "COUNT", value_parser = amount)]
    above: Option<u64>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `price remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The connection's name
    connection: String,
    /// The model, as `price list` names it
    #[arg(required_unless_present = "all")]
    model: Option<String>,
    /// Remove the prices of all models
    #[arg(long, conflicts_with = "model")]
    all: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ChangeView {
    connection: String,
    models: usize,
    /// `None` if the prices were already as requested.
    committed: Option<CommittedView>,
    state: String,
    gateways: Vec<Delivery>,
}

const COLUMNS: [Column; 5] = [
    ("connection", "/connection"),
    ("models", "/models"),
    ("gateways", "/gateways"),
    ("state", "/state"),
    ("consistency token", "/committed/consistency_token"),
];

impl PriceCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        let view = match self {
            Self::Import(args) => return import::run(args, output).await,
            Self::List(args) => return list::run(args, output).await,
            Self::Set(args) => {
                let set = |models: &mut Vec<api::ModelPrice>| {
                    if let Some(verb) = Verb::typed("price") {
                        let exists = models.iter().any(|price| price.name == args.model);
                        verb.check("price", &args.model, exists, &args.write)?;
                    }
                    edit::set(models, &args.model, args.rate(), now()).map_err(Failure::refused)
                };
                change(
                    &args.cluster.client()?,
                    &args.write.request()?,
                    &args.connection,
                    set,
                )
                .await?
            }
            Self::Remove(args) => {
                let remove = |models: &mut _| args.remove(models);
                change(
                    &args.cluster.client()?,
                    &args.write.request()?,
                    &args.connection,
                    remove,
                )
                .await?
            }
        };
        output.record(&view, &COLUMNS)?;
        view.report(output)
    }
}

impl ChangeView {
    fn report(&self, output: Output) -> Result<(), Failure> {
        match self.committed {
            Some(_) => delivery::report(&self.gateways, output.notes()),
            None => Ok(()),
        }
    }
}

impl SetArgs {
    fn rate(&self) -> api::PriceRate {
        let mut rate = api::PriceRate {
            service_tier: self
                .service_tier
                .as_deref()
                .unwrap_or_default()
                .to_ascii_lowercase(),
            min_context: self.above.map_or(0, |tokens| tokens + 1),
            input: self.input,
            ..Default::default()
        };
        rate.cached = self.cached.unwrap_or(rate.input);
        rate.cache_write = self.cache_write.unwrap_or(rate.input);
        rate.cache_write_hour = self.cache_write_1h.unwrap_or(rate.cache_write);
        rate.input_audio = self.input_audio.unwrap_or(rate.input);
        rate.output = self.output_tokens;
        rate.output_audio = self.output_audio.unwrap_or(rate.output);
        rate.output_image = self.output_image.unwrap_or(rate.output);
        rate.web_search = self.per_search.saturating_mul(1_000_000);
        rate.request = self.per_request.saturating_mul(1_000_000);
        rate
    }
}

impl RemoveArgs {
    fn remove(&self, models: &mut Vec<api::ModelPrice>) -> Result<(), Failure> {
        let (name, count) = (self.model.as_deref().unwrap_or_default(), models.len());
        models.retain(|it| !self.all && !it.name.eq_ignore_ascii_case(name));
        if !self.all && models.len() == count {
            return Err(Failure::refused(format_args!(
                "there is no price named `{name}` at {}",
                self.connection
            ))
            .next("`chancery price list` shows the names"));
        }
        Ok(())
    }
}

fn now() -> u64 {
    std::time::UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs())
}

pub(super) async fn get_prices(
    client: &Client,
    connection: &str,
    min_revision: String,
) -> Result<api::PriceList, Failure> {
    let request = api::GetPricesRequest {
        connection: connection.to_owned(),
        min_revision,
        ..Default::default()
    };
    match client.send(request).await {
        Err(error) if error.is_unknown_method() => Err(Failure::refused(
            "the node runs a release without prices and money budgets",
        )
        .next("upgrade every node, and then run `chancery cluster upgrade`")),
        response => response?
            .prices
            .ok_or_else(|| Failure::unexpected("prices")),
    }
}

/// Edits a connection's prices, and waits until the gateways have them.
async fn change(
    client: &Client,
    write: &WriteRequest,
    connection: &str,
    edit: impl FnOnce(&mut Vec<api::ModelPrice>) -> Result<(), Failure>,
) -> Result<ChangeView, Failure> {
    Registry::read(client, String::new())
        .await?
        .get(connection)?;
    let current = get_prices(client, connection, String::new()).await?;
    let mut next = current.clone();
    edit(&mut next.models)?;
    Prices::new(&next.models).map_err(Failure::usage)?;
    let mut view = ChangeView {
        connection: connection.to_owned(),
        models: next.models.len(),
        committed: None,
        state: "unchanged".to_owned(),
        gateways: Vec::new(),
    };
    if next == current {
        return Ok(view);
    }
    let mut request = api::PutPricesRequest::default();
    (request.meta, request.prices) = (write.meta(), Some(next));
    let committed = write.send(client.send(request)).await?.committed;
    let committed = write.committed(committed).await?;
    view.gateways =
        delivery::wait_for_budget(client, connection, &committed.consistency_token).await?;
    let committed = delivery::qualify(committed, &view.gateways);
    view.state.clone_from(&committed.reached);
    view.committed = Some(committed);
    Ok(view)
}
