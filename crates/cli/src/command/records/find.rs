//! `chancery records find`: searches a node's issuance log.

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admin::{
    Failure,
    time::{Moment, instant},
};
use chancery_credential::{Audience, OwnerName, TokenId};
use chancery_records::{Filter, Found, InheritedLog, inherited_nodes};
use clap::Args;
use serde::Serialize;

use super::{FilesArgs, damaged, sought_agent, unreadable, with_inherited};
use crate::output::{Column, Output};

/// Arguments of `records find`.
#[derive(Debug, Args)]
#[command(after_help = "\
A record is shown if it matches all the filters. Without filters, every record is shown. The
output has one line per record, in the order that the node wrote them. With --output json, each
line is a JSON object.

Each node logs the tokens that it minted. To search those of all nodes, run the command on a voter
with --mirrors. A mirror lacks the last two seconds. The search also verifies the log's hash chain. To list gaps in the log, use `chancery records
verify`.

Every voter also keeps the logs of removed nodes. Their records are shown first, so the same
record can appear in the results of several nodes.")]
pub struct FindArgs {
    #[command(flatten)]
    files: FilesArgs,
    /// Show only tokens whose subject or actor is this agent (a name or a SPIFFE ID)
    #[arg(long, value_parser = sought_agent)]
    agent: Option<String>,
    /// Show only tokens of this owner's agents
    #[arg(long)]
    owner: Option<OwnerName>,
    /// Show only tokens for this audience
    #[arg(long)]
    audience: Option<Audience>,
    /// Show only tokens issued since this time: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Show only tokens issued up to this time: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    #[arg(long, value_name = "TIME")]
    until: Option<Moment>,
    /// Show only the token with this ID (its `jti` claim)
    #[arg(long, value_name = "ID")]
    token_id: Option<TokenId>,
    /// Also search this voter's mirrors of the other members' logs, for example of a node that is down
    #[arg(long)]
    mirrors: bool,
}

#[derive(Serialize)]
struct RecordView {
    issued: Option<String>,
    expires: Option<String>,
    token_id: String,
    subject: String,
    actors: Vec<String>,
    owners: Vec<String>,
    audience: String,
    grant_sets: Vec<String>,
    ancestors: Vec<String>,
    scope: Option<String>,
    scope_sha256: String,
    grant: Option<String>,
    network: Option<String>,
    bound: bool,
    key: String,
    revision: u64,
    issuer: u32,
    node: u64,
    segment: u64,
}

const COLUMNS: [Column; 7] = [
    ("issued", "/issued"),
    ("token id", "/token_id"),
    ("subject", "/subject"),
    ("owners", "/owners"),
    ("audience", "/audience"),
    ("scope", "/scope"),
    ("expires", "/expires"),
];

pub fn run(args: &FindArgs, output: Output) -> Result<(), Failure> {
    let filter = args.filter(SystemTime::now());
    let (mut any, mut intact) = (false, Ok(()));
    let own = args.files.directory();
    let mut directories = with_inherited(&own, output)?;
    if args.mirrors {
        directories.extend(mirrors(&own).map_err(|error| unreadable(&own, &error))?);
    }
    for directory in directories {
        let mut shown = Ok(());
        let mut show = |found: Found| {
            any = true;
            shown = output.event(&RecordView::of(&found), &COLUMNS);
            if shown.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let damage = chancery_records::find(&directory, &filter, &mut show)
            .map_err(|error| unreadable(&directory, &error))?;
        shown?;
        intact = intact.and(damaged(&directory, &damage));
    }
    if !any {
        output.note(match args.mirrors {
            true => "no records match; a mirror lacks its node's last two seconds",
            false => "no records match; each node logs only the tokens that it minted, so add --mirrors on a voter",
        });
    }
    intact
}

/// The directories of the logs within `log` whose nodes are still members.
fn mirrors(log: &Path) -> io::Result<Vec<PathBuf>> {
    let mut directories = Vec::new();
    for node in inherited_nodes(log)? {
        let copy = InheritedLog::of(log, node);
        if copy.receipt()?.is_none() && copy.has_segments()? {
            directories.push(copy.directory);
        }
    }
    Ok(directories)
}

impl FindArgs {
    fn filter(&self, now: SystemTime) -> Filter {
        Filter {
            agent: self.agent.clone(),
            owner: self.owner.as_ref().map(ToString::to_string),
            audience: self.audience.as_ref().map(ToString::to_string),
            since: self.since.map(|moment| moment.milliseconds(now) / 1_000),
            until: self.until.map(|moment| moment.milliseconds(now) / 1_000),
            token: self.token_id,
            derived_from: None,
            listed: false,
        }
    }
}

impl RecordView {
    fn of(found: &Found) -> Self {
        Self {
            issued: instant(found.issued_at),
            expires: instant(found.expires_at),
            token_id: found.id.to_string(),
            subject: found.subject.clone(),
            actors: found.actors.clone(),
            owners: found.owners.clone(),
            audience: found.audience.clone(),
            grant_sets: found.grant_sets.clone(),
            ancestors: found.ancestors.iter().map(ToString::to_string).collect(),
            scope: found.scope.clone(),
            scope_sha256: hex::encode(found.scope_sha256),
            grant: found.grant.clone(),
            network: found.network.map(|network| network.to_string()),
            bound: found.bound,
            key: found.key.to_string(),
            revision: found.revision.0,
            issuer: found.id.issuer().0,
            node: found.node.0,
            segment: found.segment,
        }
    }
}
