//! `chancery price`: the prices by which gateways charge money budgets.

mod import;
mod list;
mod set;

use chancery_admin::{
    Failure,
    connection::{
        Registry,
        delivery::{self, Delivery},
    },
    price::{Stored, is_covered_only_by_prices},
    write::{CommittedView, WriteRequest},
};
use chancery_client::{Client, v1};
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::WriteArgs,
};

/// Prices.
#[derive(Debug, Subcommand)]
pub enum PriceCommand {
    /// Import the prices that ship with Chancery, or a file of genai-prices
    ///
    /// Each connection gets the prices of the provider that serves its host. They replace earlier
    /// imports, but not prices that were set by hand. Chancery never downloads prices itself.
    Import(import::ImportArgs),
    /// Set a model's prices by hand, in US dollars per million tokens
    ///
    /// The command changes only the prices that you give, in the standard rate or in that of one tier.
    /// The others are imported ones, or else defaults. Later imports keep what you have set. Lowering
    /// or adding a price may need two-person approval.
    #[command(visible_aliases = ["add", "update"])]
    Set(Box<set::SetArgs>),
    /// List prices, in US dollars per million tokens
    List(list::ListArgs),
    /// Remove a model's prices, or all prices of a connection
    Remove(RemoveArgs),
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
            Self::Set(args) => set::run(args, output).await?,
            Self::Remove(args) => args.run(output).await?,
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

impl RemoveArgs {
    async fn run(&self, output: Output) -> Result<ChangeView, Failure> {
        let (client, connection) = (self.cluster.client()?, &self.connection);
        let registry = Registry::read(&client, String::new()).await?;
        let spec = registry.spec(connection)?;
        let stored = Stored::read(&client, connection, String::new()).await?;
        let (name, mut next) = (
            self.model.as_deref().unwrap_or_default(),
            stored.list.clone(),
        );
        next.models
            .retain(|it| !self.all && !it.name.eq_ignore_ascii_case(name));
        if !self.all && next == stored.list {
            return Err(Failure::refused(format_args!(
                "there is no price named `{name}` at {connection}"
            ))
            .next("`chancery price list` shows the names"));
        }
        if next.models.is_empty()
            && next != stored.list
            && is_covered_only_by_prices(&client, spec).await?
        {
            let effect = format!(
                "without prices, {connection} is not known as a model API, so budgets across all connections stop limiting it"
            );
            if !self.all {
                return Err(Failure::refused(format_args!(
                    "`{name}` is the last price, and {effect}"
                ))
                .next(format_args!(
                    "set another price first, or run `chancery price remove {connection} --all`"
                )));
            }
            output.note_always(&format!("warning: {effect}"));
        }
        store(&client, &self.write.request()?, &stored, next, output).await
    }
}

/// Replaces a connection's prices, and waits until the gateways have them.
async fn store(
    client: &Client,
    write: &WriteRequest,
    stored: &Stored,
    next: v1::PriceList,
    output: Output,
) -> Result<ChangeView, Failure> {
    let mut view = ChangeView {
        connection: next.connection.clone(),
        models: next.models.len(),
        committed: None,
        state: "unchanged".to_owned(),
        gateways: Vec::new(),
    };
    let Some(request) = stored.request(next, output.notes())? else {
        return Ok(view);
    };
    let committed = write.send(client.send(request)).await?.committed;
    let committed = write.committed(committed).await?;
    view.gateways = delivery::wait_for_budget(client, &committed.consistency_token).await?;
    let committed = delivery::qualify(committed, &view.gateways);
    view.state.clone_from(&committed.reached);
    view.committed = Some(committed);
    Ok(view)
}
