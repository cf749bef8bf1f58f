//! `chancery node`: requests, admissions, membership and status of nodes.

mod add;
mod admission;
mod demote;
mod list;
mod patience;
mod promote;
mod readmit;
mod remove;
mod renew;
mod replace;
pub mod request;
pub mod status;
mod transfer;

pub use admission::{check_root, load_root};

use chancery_client::{Client, v1};
use clap::Subcommand;

use crate::{failure::Failure, output::Output};

/// The number of nodes in the cluster, without the removed ones.
pub(super) async fn members(client: &Client) -> Result<usize, chancery_client::Error> {
    let nodes = add::status(client).await?.nodes;
    let removed = |node: &&v1::Node| node.standing() == v1::node::Standing::Removed;
    Ok(nodes.len() - nodes.iter().filter(removed).count())
}

/// Nodes.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// On a new node: make its keys, and the request file for the operator
    Request(request::RequestArgs),
    /// On the operator's machine: admit a node as a learner, and make its admission file
    Add(add::AddArgs),
    /// On the operator's machine: make a new admission file, with a server certificate for another
    /// 90 days
    Renew(renew::RenewArgs),
    /// Make a learner a voter, once it has caught up
    ///
    /// An odd number of voters is best: of 3, one may fail; of 5, two. A learner mints and checks
    /// as a voter does. A node that was revoked, with `epoch revoke --node` or `remove
    /// --compromised`, cannot become a voter: readmit it with new keys, or remove it.
    Promote(promote::PromoteArgs),
    /// Make a voter a learner
    ///
    /// This is refused when too few of the remaining voters answer; the message shows the numbers.
    Demote(demote::DemoteArgs),
    /// Make another voter the leader, for example before work on the leader's machine
    Transfer(transfer::TransferArgs),
    /// Remove a node permanently
    ///
    /// The node stops signing, then stops serving, and is then removed from the membership. The
    /// tokens that it signed stay valid until they expire. Use --lost when the node does not answer
    /// and never will. Use --compromised when others may control the node: every token that it
    /// signed is then revoked at once. Its number is never used again. Its process exits by itself
    /// with code 3 when a peer reports the removal.
    Remove(remove::RemoveArgs),
    /// On the operator's machine: replace an old node by a new one
    ///
    /// This does `add`, `promote` and `remove` in a row, and waits in between until the new node
    /// serves. If it is interrupted, the same command continues at that step.
    Replace(replace::ReplaceArgs),
    /// On the operator's machine: readmit a node that was revoked, with new keys
    ///
    /// Make the keys with `chancery node request` in a new directory, with the node's name and
    /// addresses. A node that was removed permanently cannot come back: make a new node on its
    /// machine.
    Readmit(readmit::ReadmitArgs),
    /// Show the status of each node
    ///
    /// For a node that joins, or comes back after a long time, it shows how many entries the node
    /// is behind, and the progress of the snapshot that it receives. A node without any state
    /// cannot authenticate callers yet: the leader reports its progress instead.
    Status(status::StatusArgs),
    /// List the nodes
    List(list::ListArgs),
}

impl NodeCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Request(args) => request::run(args, output),
            Self::Add(args) => add::run(args, output).await,
            Self::Renew(args) => renew::run(args, output).await,
            Self::Promote(args) => promote::run(args, output).await,
            Self::Demote(args) => demote::run(args, output).await,
            Self::Transfer(args) => transfer::run(args, output).await,
            Self::Remove(args) => remove::run(args, output).await,
            Self::Replace(args) => replace::run(args, output).await,
            Self::Readmit(args) => readmit::run(args, output).await,
            Self::Status(args) => status::run(args, output).await,
            Self::List(args) => list::run(args, output).await,
        }
    }
}
