//! `chancery history`: the audit log of commands and their senders.

use std::time::SystemTime;

use chancery_admin::{
    Failure,
    audit_log::{encoded_object, show_real_kind},
    caller::agent_id,
    person::find_person,
    time::Moment,
};
use chancery_client::v1;
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::ReadArgs,
};

/// The number of entries in one page.
const PAGE: u32 = 500;

/// Arguments of `history`.
#[derive(Debug, Args)]
#[command(after_help = "\
Requires the auditor role. The newest entries are listed first. With --output json, each entry
also includes the thumbprint of the caller's key, the request ID, the full details, and the error
message if the command was refused.

The audit log is the same on every node, and contains only commands that reached the Raft log.
Commands that the leader rejected earlier appear in the leader's process log as `rejected before
the log`, with the caller, the node that received the command, and the reason.

The audit log is limited by size and age (`history_mib` and `history_days` in node.toml). The
limits apply separately to commands from operators, nodes and agents, and separately to
successful and refused commands. Each node that receives commands gets an equal share of the
space.")]
pub struct HistoryArgs {
    /// Show only commands sent by this caller: operator:NAME, agent:NAME, service:NAME or
    /// node:NUMBER
    #[arg(long, value_name = "ACTOR")]
    actor: Option<String>,
    /// Show only commands that affect this subject: agent:NAME, person:NAME, owner:NAME,
    /// tenant:NAME, grant-set:NAME, operator:NAME, service:NAME, gateway:NAME, connection:NAME, platform:NAME, pool:NAME,
    /// trust-domain:NAME, audience:AUDIENCE, instance:NUMBER, token:ID, key:THUMBPRINT,
    /// issuer:NUMBER, epoch:NUMBER, node:NUMBER, finding:NUMBER, pending:NUMBER, call:NUMBER or
    /// everything
    #[arg(long, value_name = "KIND:NAME")]
    about: Option<String>,
    /// Show only commands that were received by the node with this number
    #[arg(long, value_name = "NUMBER")]
    via: Option<u64>,
    /// Show only commands of this type, such as SUSPEND
    #[arg(long, value_name = "COMMAND")]
    command: Option<String>,
    /// Show only commands since this time: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Show only commands up to this time: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    #[arg(long, value_name = "TIME")]
    until: Option<Moment>,
    /// Show only entries before this revision. Use it to get the next page of a truncated list
    #[arg(long, value_name = "REVISION")]
    before: Option<u64>,
    /// Maximum number of entries to show; 0 shows all
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    limit: usize,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct EntryView {
    revision: u64,
    time: String,
    actor: String,
    key_thumbprint: String,
    via: u64,
    command: String,
    about: Vec<String>,
    /// The real kind of the first object in `about`.
    kind: String,
    details: String,
    /// The details for the table, without keys and grants, which are long.
    brief: String,
    outcome: String,
    message: String,
    reason: String,
    request_id: String,
    decided_at: u64,
}

const COLUMNS: [Column; 9] = [
    ("revision", "/revision"),
    ("time", "/time"),
    ("actor", "/actor"),
    ("via", "/via"),
    ("command", "/command"),
    ("about", "/about"),
    ("details", "/brief"),
    ("outcome", "/outcome"),
    ("reason", "/reason"),
];

impl EntryView {
    fn of(mut entry: v1::HistoryEntry, output: Output) -> Self {
        let first = match entry.about.first() {
            Some(object) if entry.subject.is_empty() => object,
            _ => &entry.subject,
        };
        let kind = first.split(':').next().unwrap_or_default().to_owned();
        if !output.is_json() {
            show_real_kind(&mut entry);
        }
        let request_id = entry.request_id.unwrap_or_default();
        Self {
            revision: entry.revision,
            time: Moment::format(entry.log_time_ms),
            actor: entry.actor,
            key_thumbprint: entry.key_thumbprint,
            via: entry.via,
            command: entry.command,
            about: entry.about,
            kind,
            brief: brief(&entry.details),
            details: entry.details,
            outcome: if entry.done {
                "done".to_owned()
            } else {
                entry.rejection
            },
            message: entry.rejection_message,
            reason: entry.reason,
            request_id: format!("{}-{}", request_id.time_ms, hex::encode(&request_id.random)),
            decided_at: entry.decided_at,
        }
    }
}

pub async fn run(args: &HistoryArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let mut request = args.request(SystemTime::now());
    if let Some(name) = args
        .about
        .as_ref()
        .and_then(|about| about.strip_prefix("person:"))
    {
        request.about = format!("agent:{}", find_person(&client, name).await?);
    }
    for filter in [&mut request.actor, &mut request.about] {
        if let Some(name) = filter.strip_prefix("agent:") {
            *filter = format!("agent:{}", agent_id(&client, name).await?);
        }
    }
    let mut views: Vec<EntryView> = Vec::new();
    let mut cut = false;
    loop {
        let page = client.send(request.clone()).await?;
        views.extend(
            page.entries
                .into_iter()
                .map(|entry| EntryView::of(entry, output)),
        );
        let enough = args.limit != 0 && views.len() >= args.limit;
        if page.next_page_token.is_empty() || enough {
            cut |= !page.next_page_token.is_empty();
            break;
        }
        request.page_token = page.next_page_token;
    }
    if args.limit != 0 {
        cut |= views.len() > args.limit;
        views.truncate(args.limit);
    }
    output.list(&views, &COLUMNS)?;
    match views.last() {
        Some(last) if cut => output.note_always(&format!(
            "these are the newest {} entries, and there may be more: add `--before {}` to \
             continue, or `--limit 0` to show all",
            views.len(),
            last.revision
        )),
        None => output.note("no entries match; old entries are deleted from the audit log"),
        Some(_) => {}
    }
    Ok(())
}

/// Removes the long `key=` and `grant=` words from an audit log entry's details.
fn brief(details: &str) -> String {
    let is_long = |word: &&str| word.starts_with("key=") || word.starts_with("grant=");
    let words: Vec<_> = details.split(' ').filter(|word| !is_long(word)).collect();
    words.join(" ")
}

impl HistoryArgs {
    fn request(&self, now: SystemTime) -> v1::ListHistoryRequest {
        let moment = |when: Option<Moment>| when.map_or(0, |when| when.milliseconds(now));
        let page = match u32::try_from(self.limit) {
            Ok(0) | Err(_) => PAGE,
            Ok(limit) => limit.min(PAGE),
        };
        v1::ListHistoryRequest {
            min_revision: self.read.min_revision(),
            actor: self.actor.clone().unwrap_or_default(),
            about: self
                .about
                .as_deref()
                .map(encoded_object)
                .unwrap_or_default(),
            via: self.via.unwrap_or(0),
            command: self.command.clone().unwrap_or_default().to_uppercase(),
            since_ms: moment(self.since),
            until_ms: moment(self.until),
            page_size: page,
            page_token: self
                .before
                .map(|before| before.to_string())
                .unwrap_or_default(),
            ..Default::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_of_about_lists_every_kind_of_subject() {
        let command = HistoryArgs::augment_args(clap::Command::new("history"));
        let about = command.get_arguments().find(|arg| arg.get_id() == "about");
        let help = about.unwrap().get_help().unwrap().to_string();
        for kind in chancery_authority::AboutKind::ALL {
            assert!(help.contains(&format!(" {}:", kind.prefix())), "{kind:?}");
        }
    }
}
