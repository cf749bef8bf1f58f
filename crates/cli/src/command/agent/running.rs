//! `agent runs` and `agent update-run`: the isolated runs on this machine.

use std::num::NonZeroU16;

use chancery_admin::Failure;
use chancery_supervisor::{
    HostPattern, IsolatedRun, NetworkStatus, PublishedPort, RunChange, isolated_runs,
};
use clap::{ArgGroup, Args};
use futures::future::join_all;
use serde::Serialize;

use super::isolation::file_name;
use crate::output::{Column, Output};

/// Arguments of `agent update-run`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct UpdateArgs {
    /// ID of the run, as `chancery agent runs` lists it, or the name of an agent that has only one
    run: String,
    /// Host or package registry that the program may reach, as for `agent run`; repeat for more
    #[arg(long, value_name = "HOST", value_delimiter = ',', group = "change")]
    allow_host: Vec<HostPattern>,
    /// TCP port on this machine's loopback interface that the program may reach; repeat for more
    #[arg(long, value_name = "PORT", value_delimiter = ',', group = "change")]
    allow_port: Vec<NonZeroU16>,
    /// Host to remove, as `chancery agent runs` lists it. Its open connections are reset
    #[arg(long, value_name = "HOST", value_delimiter = ',', group = "change")]
    disallow_host: Vec<HostPattern>,
    /// Port on this machine's loopback interface to remove. Its open connections are reset
    #[arg(long, value_name = "PORT", value_delimiter = ',', group = "change")]
    disallow_port: Vec<NonZeroU16>,
    /// Port of the program's server to open at localhost, as PORT or OUTSIDE:INSIDE; repeat for more
    #[arg(long, value_name = "PORT", value_delimiter = ',', group = "change")]
    publish: Vec<PublishedPort>,
    /// Published port on this machine to close, with its connections
    #[arg(long, value_name = "PORT", value_delimiter = ',', group = "change")]
    unpublish: Vec<PublishedPort>,
}

#[derive(Serialize)]
struct RunView<'a> {
    id: &'a str,
    agent: &'a str,
    directory: &'a str,
    /// Absent if the run does not answer.
    #[serde(flatten)]
    network: Option<NetworkStatus>,
}

const COLUMNS: [Column; 6] = [
    ("id", "/id"),
    ("agent", "/agent"),
    ("directory", "/directory"),
    ("allowed", "/allowed"),
    ("published", "/published"),
    ("blocked", "/blocked"),
];

fn view(run: &IsolatedRun, network: Option<NetworkStatus>) -> RunView<'_> {
    RunView {
        id: &run.id,
        agent: &run.agent,
        directory: &run.directory,
        network,
    }
}

pub async fn list(output: Output) -> Result<(), Failure> {
    let (runs, nothing) = (isolated_runs(), RunChange::default());
    let answers = join_all(runs.iter().map(|it| it.change(&nothing))).await;
    for failure in answers.iter().filter_map(|it| it.as_ref().err()) {
        output
            .notes()
            .note_always(&format!("warning: {}", failure.message));
    }
    let views = Vec::from_iter(runs.iter().zip(answers).map(|(run, it)| view(run, it.ok())));
    output.list(&views, &COLUMNS)
}

pub async fn update(args: &UpdateArgs, output: Output) -> Result<(), Failure> {
    let mut runs = isolated_runs();
    runs.retain(|it| {
        it.id == args.run || !it.agent.is_empty() && file_name(&it.agent) == file_name(&args.run)
    });
    let run = match runs.as_slice() {
        [run] => run,
        [] => {
            return Err(Failure::usage(format_args!(
                "no isolated run on this machine has the ID or the agent `{}`",
                args.run
            ))
            .next("list your runs with `chancery agent runs`"));
        }
        several => {
            let choices = Vec::from_iter(
                several
                    .iter()
                    .map(|it| format!("{} in `{}`", it.id, it.directory)),
            );
            return Err(
                Failure::usage(format_args!("`{}` has several runs", args.run))
                    .next(format!("give the ID of one: {}", choices.join(", "))),
            );
        }
    };
    let texts = |hosts: &[HostPattern], ports: &[NonZeroU16]| {
        let ports = ports.iter().map(|it| HostPattern::loopback(it.get()));
        hosts
            .iter()
            .cloned()
            .chain(ports)
            .map(|it| it.to_string())
            .collect()
    };
    let change = RunChange {
        allow: texts(&args.allow_host, &args.allow_port),
        disallow: texts(&args.disallow_host, &args.disallow_port),
        publish: args.publish.clone(),
        unpublish: args.unpublish.iter().map(|it| it.outside).collect(),
    };
    output.record(&view(run, Some(run.change(&change).await?)), &COLUMNS)?;
    for port in &args.publish {
        output.note(&port.describe());
    }
    Ok(())
}
