//! `agent get` and `agent list`.

use chancery_admin::{Failure, agent::get_agent};
use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use super::registration::{AgentView, COLUMNS, LIST_COLUMNS};
use crate::{
    cluster_args::ClusterArgs,
    command::budget::read::{self as budgets, BudgetView},
    output::{Output, print},
    read::ReadArgs,
};

/// Arguments of `agent get`.
#[derive(Debug, Args)]
pub struct GetArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `agent list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// List only the agents of this owner [default: all owners]
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    owner: String,
    /// List only the agents that have this grant set
    #[arg(
        long,
        value_name = "NAME",
        default_value = "",
        hide_default_value = true
    )]
    grant_set: String,
    /// Maximum number of agents to list
    #[arg(long, value_name = "N", default_value_t = 1000)]
    limit: usize,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct GetView {
    #[serde(flatten)]
    agent: AgentView,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    budgets: Vec<BudgetView>,
}

pub async fn get(args: &GetArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let agent = get_agent(&client, &args.id, args.read.min_revision()).await?;
    let budgets = budgets::of_agent(&client, &agent).await;
    let budgets = budgets.unwrap_or_else(|failure| {
        output.note_always(&format!("budgets are not shown: {}", failure.message));
        Vec::new()
    });
    let view = GetView {
        agent: AgentView::from(agent),
        budgets: budgets
            .iter()
            .map(|it| BudgetView::new(it, output))
            .collect(),
    };
    output.record(&view, &COLUMNS)?;
    if output.is_json() || view.budgets.is_empty() {
        return Ok(());
    }
    print("\nBudgets:")?;
    output.list(&view.budgets, &budgets::COLUMNS)
}

pub async fn list(args: &ListArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let mut views: Vec<AgentView> = Vec::new();
    let mut request = v1::ListRequest {
        owner: args.owner.clone(),
        grant_set: args.grant_set.clone(),
        min_revision: args.read.min_revision(),
        page_size: u32::try_from(args.limit.min(1000)).unwrap_or(1000),
        ..v1::ListRequest::default()
    };
    let more = loop {
        let page = client.send(request.clone()).await?;
        views.extend(page.agents.into_iter().map(AgentView::from));
        let more = !page.next_page_token.is_empty() || views.len() > args.limit;
        if page.next_page_token.is_empty() || views.len() >= args.limit {
            break more;
        }
        request.page_token = page.next_page_token;
    };
    views.truncate(args.limit);
    output.list(&views, &LIST_COLUMNS)?;
    if more {
        output.note_always(&format!(
            "only the first {} agents are shown; raise --limit to see more",
            args.limit
        ));
    } else if views.is_empty() && !(args.owner.is_empty() && args.grant_set.is_empty()) {
        output.note("no agents match");
    }
    Ok(())
}
