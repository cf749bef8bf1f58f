//! `chancery console`: serves the web console to the operator's own browser.

use std::{
    io::{self, BufRead as _},
    net::SocketAddr,
    path::PathBuf,
    process::Stdio,
    thread,
};

use chancery_admin::{Failure, local_runs::cluster_key, time::DurationArg};
use chancery_console::{Console, own_address};
use chancery_files::managed::{create_private_directory, write_new_private};
use clap::Args;
use serde::Serialize;
use tokio::{net::TcpListener, process::Command};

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
    let console = Console::new(client, nodes, cluster_key(&root), at);
    let link = print_link(&console, output)?;
    output.note("\nPress Enter for a link for another browser, or Ctrl-C to stop the console.");
    let _page = match args.open {
        true => Some(OpeningPage::show(&link, output)?),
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

/// A temporary HTML file that redirects to the console's secret link. It keeps the link out of the
/// browser's arguments, which every local user can read.
pub struct OpeningPage(PathBuf);

impl OpeningPage {
    pub fn show(link: &str, output: Output) -> Result<Self, Failure> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(Failure::local)?;
        let name = format!("chancery-console-{}", hex::encode(random));
        let page = Self(std::env::temp_dir().join(name));
        create_private_directory(&page.0)?;
        let file = page.0.join("open.html");
        let text =
            format!("<!DOCTYPE html><meta http-equiv=\"refresh\" content=\"0; url={link}\">\n");
        write_new_private(&file, text.as_bytes())?;
        let mut browser = Command::new("xdg-open");
        browser.arg(&file).stdin(Stdio::null());
        browser.stdout(Stdio::null()).stderr(Stdio::null());
        tokio::spawn(async move {
            if !browser.status().await.is_ok_and(|status| status.success()) {
                output.note_always(
                    "could not start a browser with `xdg-open`; open the link yourself",
                );
            }
        });
        Ok(page)
    }
}

impl Drop for OpeningPage {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
