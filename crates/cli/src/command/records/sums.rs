//! `chancery records sums`: counts minted tokens and refused requests, from hourly rollups.

use std::{collections::BTreeMap, path::PathBuf, time::SystemTime};

use chancery_admin::{
    Failure,
    time::{Moment, instant},
};
use chancery_records::{HourlyRollupKey, LogFile, is_agent};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::{FilesArgs, damaged, inherited, sought_agent, unreadable};
use crate::output::{Column, Output};

const DAY_S: u64 = 86_400;

/// Arguments of `records sums`.
#[derive(Debug, Args)]
#[command(after_help = "\
Each node keeps hourly rollups of its issuance log for 400 days, long after the individual
records are deleted. A node counts only the requests that it handled, so add up the results of
all nodes. Every voter also keeps the rollups of removed nodes: pass --inherited for one voter.")]
pub struct SumsArgs {
    #[command(flatten)]
    files: FilesArgs,
    /// Also count the requests that removed nodes handled
    #[arg(long)]
    inherited: bool,
    /// Field to group the counts by
    #[arg(long, value_enum, default_value_t = By::Agent)]
    by: By,
    /// Count only this agent (a name or a SPIFFE ID)
    #[arg(long, value_parser = sought_agent)]
    agent: Option<String>,
    /// Count only this owner's agents
    #[arg(long)]
    owner: Option<String>,
    /// Count only this audience
    #[arg(long)]
    audience: Option<String>,
    /// Count only hours that end after this time: a timestamp (2027-01-31T00:00:00Z) or an age
    /// (30d)
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Count only hours that start by this time: a timestamp (2027-01-31T00:00:00Z) or an age (1d)
    #[arg(long, value_name = "TIME")]
    until: Option<Moment>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum By {
    Agent,
    Owner,
    Audience,
    Grant,
    Refusal,
    Hour,
    Day,
}

#[derive(Serialize)]
struct SumView {
    of: String,
    minted: u64,
    refused: u64,
    first_hour: Option<String>,
    last_hour: Option<String>,
}

#[derive(Default)]
struct Sum {
    minted: u64,
    refused: u64,
    first: Option<u64>,
    last: u64,
}

const COLUMNS: [Column; 5] = [
    ("of", "/of"),
    ("minted", "/minted"),
    ("refused", "/refused"),
    ("first hour", "/first_hour"),
    ("last hour", "/last_hour"),
];

pub fn run(args: &SumsArgs, output: Output) -> Result<(), Failure> {
    let now = SystemTime::now();
    let seconds = |moment: Option<Moment>| moment.map(|it| it.milliseconds(now) / 1_000);
    let (since, until) = (seconds(args.since), seconds(args.until));
    let mut all = Vec::new();
    let mut intact = Ok(());
    for directory in args.directories(output)? {
        let damage = chancery_records::rollups(&directory, &mut |sum, requests| {
            all.push((sum.clone(), requests));
        })
        .map_err(|error| unreadable(&directory, &error))?;
        intact = intact.and(damaged(&directory, &damage));
    }
    add_owners(&mut all);
    let mut sums: BTreeMap<String, Sum> = BTreeMap::new();
    for (sum, requests) in &all {
        let is_within = since.is_none_or(|since| since < sum.hour + 3_600)
            && until.is_none_or(|until| sum.hour <= until);
        if !is_within || !args.wants(sum) {
            continue;
        }
        for key in args.by.keys(sum) {
            let total = sums.entry(key).or_default();
            match sum.refusal {
                None => total.minted += requests,
                Some(_) => total.refused += requests,
            }
            total.first = Some(total.first.map_or(sum.hour, |first| first.min(sum.hour)));
            total.last = total.last.max(sum.hour);
        }
    }
    let mut views: Vec<SumView> = sums.into_iter().map(SumView::of).collect();
    if !matches!(args.by, By::Hour | By::Day) {
        views.sort_by_key(|view| std::cmp::Reverse(view.minted + view.refused));
    }
    output.list(&views, &COLUMNS)?;
    intact
}

/// Fills in the owners of refusal rollups, which store none, from the same agents' token rollups.
fn add_owners(sums: &mut [(HourlyRollupKey, u64)]) {
    let of_tokens = sums.iter().filter(|(sum, _)| !sum.owners.is_empty());
    let owners: BTreeMap<String, Vec<String>> = of_tokens
        .map(|(sum, _)| (sum.agent.clone(), sum.owners.clone()))
        .collect();
    for (sum, _) in sums.iter_mut().filter(|(sum, _)| sum.owners.is_empty()) {
        sum.owners = owners.get(&sum.agent).cloned().unwrap_or_default();
    }
}

impl SumsArgs {
    /// The logs to count. Inherited logs are optional, so that the nodes' results can be added up.
    fn directories(&self, output: Output) -> Result<Vec<PathBuf>, Failure> {
        let (own, mut directories) = (self.files.directory(), Vec::new());
        for (log, _) in inherited(&own, output)? {
            let files =
                LogFile::list(&log.directory).map_err(|it| unreadable(&log.directory, &it))?;
            if files.iter().any(|it| !matches!(it, LogFile::Expired(_))) {
                directories.push(log.directory);
            }
        }
        if !self.inherited && !directories.is_empty() {
            output.note_always("removed nodes are not counted: add --inherited for one voter");
            directories.clear();
        }
        directories.push(own);
        Ok(directories)
    }

    fn wants(&self, sum: &HourlyRollupKey) -> bool {
        let agent = |sought: &String| is_agent(&sum.agent, sought);
        let owner = |owner| sum.owners.contains(owner);
        let audience = |audience| sum.audience.as_ref() == Some(audience);
        self.agent.as_ref().is_none_or(agent)
            && self.owner.as_ref().is_none_or(owner)
            && self.audience.as_ref().is_none_or(audience)
    }
}

impl By {
    /// The groups to which a rollup is added. An agent with several owners counts in full for each.
    fn keys(self, sum: &HourlyRollupKey) -> Vec<String> {
        let or_none = |name: &Option<String>| vec![name.clone().unwrap_or_default()];
        match self {
            Self::Agent => vec![sum.agent.clone()],
            Self::Owner => sum.owners.clone(),
            Self::Audience => or_none(&sum.audience),
            Self::Grant => or_none(&sum.grant),
            Self::Refusal => sum.refusal.iter().cloned().collect(),
            Self::Hour => instant(sum.hour).into_iter().collect(),
            Self::Day => instant(sum.hour / DAY_S * DAY_S).into_iter().collect(),
        }
    }
}

impl SumView {
    fn of((of, sum): (String, Sum)) -> Self {
        Self {
            of,
            minted: sum.minted,
            refused: sum.refused,
            first_hour: sum.first.and_then(instant),
            last_hour: instant(sum.last),
        }
    }
}
