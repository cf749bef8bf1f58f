//! `chancery console`: serves the web console to the operator's own browser.

use std::{
    io::{self, BufRead as _},
    net::SocketAddr,
    thread,
};

use chancery_admin::{ClusterAccess, Failure, local_runs::cluster_key, time::DurationArg};
use chancery_console::{ConfirmApprover, Console, own_address};
use chancery_signin::{browser::OpeningPage, login::person::confirm_approver};
use clap::Args;
use serde::Serialize;
use tokio::net::TcpListener;

use super::signals;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// Arguments of `console`.
#[derive(Debug, Args)]
#[command(after_help = "\
The console shows recent runs, spending, current problems, agents, nodes, pending approvals and the
audit log. It can allow a refused call and raise a budget. It calls the cluster with your key, so it
has your permissions.

The command prints a single-use link that signs one browser in. Press Enter for another link, or
Ctrl-C to stop the console.

To use the console from another machine, forward its port over SSH:
  ssh -L 8000:127.0.0.1:8000 HOST chancery console --listen 127.0.0.1:8000")]
pub struct ConsoleArgs {
    /// Loopback address to listen on, such as 127.0.0.1:8000 [default: an unused loopback address]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Open the sign-in link in your browser
    #[arg(long)]
    open: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct LinkView {
    link: String,
}

const COLUMNS: [Column; 1] = [("link", "/link")];
/// The retry timeout of the per-node clients. The console also applies its own timeout.
const TIMEOUT: DurationArg = DurationArg(std::time::Duration::from_secs(10));

pub async fn run(args: &ConsoleArgs, output: Output) -> Result<(), Failure> {
    let at = match args.listen {
        Some(at) if !at.ip().is_loopback() => {
            return Err(Failure::usage(format_args!(
                "--listen must be a loopback address, not {at}, because anyone who reaches the \
                 console can act with your key"
            ))
            .next(
                "use an address such as 127.0.0.1:8000; `chancery console --help` explains how \
                 to reach the console from another machine",
            ));
        }
        Some(at) => at,
        None => own_address().map_err(Failure::local)?,
    };
    let client = args.cluster.client()?;
    let nodes = args.cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    let listener = TcpListener::bind(at).await.map_err(|error| {
        Failure::local(format_args!("cannot listen on `{at}`: {error}"))
            .next("choose another port with --listen, or omit the option")
    })?;
    let at = listener.local_addr().map_err(Failure::local)?;
    let (_, root) = args.cluster.endpoints_and_root()?;
    let approver = (ClusterAccess::clone(&args.cluster), client.clone());
    let confirm: ConfirmApprover = Box::new(move || {
        let (cluster, client) = approver.clone();
        Box::pin(async move { confirm_approver(&cluster, &client).await })
    });
    let console = Console::new(client, nodes, cluster_key(&root), at, confirm);
    let link = print_link(&console, output)?;
    output.note("\nPress Enter for a link for another browser, or Ctrl-C to stop the console.");
    let _page = match args.open {
        true => Some(OpeningPage::show(&link, output.notes())?),
        false => None,
    };
    print_more_links(console.clone(), output);
    console
        .serve(listener, stopped)
        .await
        .map_err(Failure::local)
}

fn print_link(console: &Console, output: Output) -> Result<String, Failure> {
    let link = console.link().map_err(Failure::local)?;
    output.record(&LinkView { link: link.clone() }, &COLUMNS)?;
    Ok(link)
}

/// Prints a link for each line of standard input, on a thread that ends with the process.
fn print_more_links(console: Console, output: Output) {
    thread::spawn(move || {
        for _ in io::stdin().lock().lines().map_while(Result::ok) {
            if print_link(&console, output).is_err() {
                return;
            }
        }
    });
}
