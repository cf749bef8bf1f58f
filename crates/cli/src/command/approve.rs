//! `chancery approve`: commands that wait for a second operator.

use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster::ClusterArgs,
    failure::Failure,
    order::OrderArgs,
    output::{Column, Output},
    span::Moment,
};

/// Arguments of `approve`.
#[derive(Debug, Args)]
#[command(after_help = "\
With `chancery settings set --second-person true`, changes of operators, platforms and settings wait here until
another operator who could have sent them has approved them, and so do grants for sensitive audiences. What only
takes something away never waits.

Examples:
  chancery approve
  chancery approve 4711 --reason 'seen with anna'
  chancery approve 4711 --decline --reason 'eve has left'")]
pub struct ApproveArgs {
    /// What to carry out, as its sender sent it
    number: Option<u64>,
    /// Drop it instead
    #[arg(long, requires = "number")]
    decline: bool,
    #[command(flatten)]
    order: OrderArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct PendingView {
    number: u64,
    sent: String,
    by: String,
    command: String,
    about: Vec<String>,
    details: String,
    reason: String,
}

const COLUMNS: [Column; 7] = [
    ("number", "/number"),
    ("sent", "/sent"),
    ("by", "/by"),
    ("command", "/command"),
    ("about", "/about"),
    ("details", "/details"),
    ("reason", "/reason"),
];

pub async fn run(args: &ApproveArgs, output: Output) -> Result<(), Failure> {
    let Some(number) = args.number else {
        return list(args, output).await;
    };
    let order = args.order.order()?;
    let meta = order.meta();
    let client = args.cluster.client()?;
    let (committed, done) = if args.decline {
        let request = v1::DeclineRequest { meta, number };
        let declined = order.send(client.decline(request)).await?;
        (declined.committed, "declined")
    } else {
        let request = v1::ApproveRequest { meta, number };
        let approved = order.send(client.approve(request)).await?;
        (approved.committed, "approved")
    };
    let committed = order.committed(committed).await?;
    committed.print(&format!("{done} {number}"), output)
}

async fn list(args: &ApproveArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let listed = client
        .list_pending(v1::ListPendingRequest::default())
        .await?;
    let views: Vec<_> = listed.commands.into_iter().map(PendingView::of).collect();
    output.list(&views, &COLUMNS)?;
    if views.is_empty() {
        output.note("nothing waits");
    }
    Ok(())
}

impl PendingView {
    fn of(pending: v1::PendingCommand) -> Self {
        Self {
            number: pending.number,
            sent: Moment::format(pending.sent_ms),
            by: pending.actor,
            command: pending.command,
            about: pending.about,
            details: pending.details,
            reason: pending.reason,
        }
    }
}
