//! `chancery calls`: searches the call logs of all nodes.

mod details;
mod listing;
mod notes;
mod sequential;
mod view;

use std::{path::PathBuf, time::SystemTime};

use chancery_admin::{
    Failure,
    caller::agent_id,
    coverage::{self, Guarantee, NotCovered},
    person::find_person,
    time::Moment,
};
use chancery_client::{Client, v1};
use chancery_connection::digest::Totals;
use chancery_credential::TokenId;
use clap::{Args, ValueEnum};

use self::{
    listing::Listing,
    notes::Notes,
    view::{SUMMARY_COLUMNS, Summary},
};
use crate::{
    cluster_args::ClusterArgs,
    output::{Output, print},
};

const PAGE: usize = 2_000;
const SUMMARY_LIMIT: usize = 100_000;
const EACH_LIMIT: usize = 100;

/// Arguments of `calls`.
#[derive(Debug, Args)]
#[command(after_help = "\
Services report the calls that they accept and refuse about once a second, and nodes record those
that services introspect. This command searches the call logs of all nodes, and by default
summarizes the last hour. Any operator may run it. A person sees the calls that were made for them.

AGENT and --person match a token's subject and every agent in its delegation chain. A record
stands for one call, or for several calls with the same token, method, tool and outcome.

Notes on standard error say when a node did not answer, when calls are missing, which audiences
are not covered, how many calls could not be classified or priced, and when the result stopped at --limit. To verify or archive a node's call log, run `chancery records verify
--calls` or `chancery records archive --calls`.")]
pub struct CallsArgs {
    /// Agent name (`billing`) or full SPIFFE ID [default: all agents]
    agent: Option<String>,
    /// Show only calls made for this person: a name at the identity provider, or a SPIFFE ID
    #[arg(long, value_name = "NAME", conflicts_with = "agent")]
    person: Option<String>,
    /// Show only calls made with the token that has this ID (its `jti` claim)
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    token: Option<String>,
    /// Show only calls to this audience
    #[arg(long)]
    audience: Option<String>,
    /// Show only calls to this connection, whose audience is `connection:NAME`
    #[arg(long, value_name = "NAME", conflicts_with = "audience")]
    connection: Option<String>,
    /// Show only calls of this tool or gRPC method
    #[arg(long, value_name = "NAME")]
    tool: Option<String>,
    /// List only the calls through a gateway that may have changed something
    #[arg(long)]
    changes: bool,
    /// List only calls with this operation, such as `contents.write` or `pulls.*`
    #[arg(long, value_name = "NAME")]
    operation: Option<String>,
    /// List only operations on this resource, such as `repo=acme/app` or `repo=acme/*` (repeatable)
    #[arg(long, value_name = "NAME=VALUE")]
    resource: Vec<String>,
    /// List the calls that may match --operation and --resource, instead of those that do
    #[arg(long)]
    uncertain: bool,
    /// Read all of this archive, oldest first, instead of the cluster. Repeat it for each node's archive
    #[arg(long, value_name = "DIR", conflicts_with_all = ["follow", "limit", "person"])]
    archive: Vec<PathBuf>,
    /// Show only calls with these outcomes, separated by commas
    #[arg(long, value_delimiter = ',')]
    outcome: Vec<Outcome>,
    /// Show calls since this time: a date, a timestamp (2027-01-31T00:00:00Z), `today` or an age (1h) [default: 1h;
    /// with --follow, only new calls]
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Show only calls before this time: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    #[arg(long, value_name = "TIME", requires = "since")]
    until: Option<Moment>,
    /// List each record, newest first, instead of a summary
    #[arg(long)]
    each: bool,
    /// Maximum number of records to read; 0 reads all [default: 100000, or 100 with --each]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// Print records as they arrive, one on each line, until interrupted
    #[arg(long, short, conflicts_with_all = ["until", "limit"])]
    follow: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Outcome {
    Accepted,
    Refused,
    Throttled,
}

pub async fn run(args: &CallsArgs, output: Output) -> Result<(), Failure> {
    let (mut request, filter) = (args.request(SystemTime::now())?, args.filter()?);
    let is_by_details = filter != v1::CallFilter::default();
    let (mut listing, mut summary) = (Listing::new(output, is_by_details), Summary::default());
    if args.follow {
        let client = connect(args, &mut request, output).await?;
        for verifiers in args.not_covered(&client, &request).await {
            output.note_always(&verifiers.sentence());
        }
        return sequential::follow(&client, request, &filter, &listing, output).await;
    }
    let is_listed = args.each || is_by_details;
    let client = match args.archive.is_empty() {
        true => Some(connect(args, &mut request, output).await?),
        false => None,
    };
    let limit = match args.limit {
        Some(0) => usize::MAX,
        Some(limit) => limit,
        None if args.each => EACH_LIMIT,
        None => SUMMARY_LIMIT,
    };
    let mut totals = Totals::default();
    let visit = |record: v1::DetailedRecord| {
        totals.add(
            &record.calls.clone().unwrap_or_default(),
            record.details.as_ref(),
        );
        if is_listed {
            return listing.add(record);
        }
        summary.add(record);
        Ok(())
    };
    let mut notes = args
        .search(client.as_ref(), request.clone(), &filter, limit, visit)
        .await?;
    notes.totals = totals;
    // Warn about verifiers whose calls may be missing from the call log. Skip the warning if the
    // search filters on a field that only gateways record, because the missing calls could not have
    // matched.
    if let Some(client) = client.as_ref().filter(|_| !is_by_details) {
        notes.not_covered = args.not_covered(client, &request).await;
    }
    if !args.uncertain && (args.operation.is_some() || !args.resource.is_empty()) {
        let filter = v1::CallFilter {
            only_uncertain: Some(true),
            ..filter
        };
        notes.uncertain = args
            .search(client.as_ref(), request, &filter, PAGE, |_| Ok(()))
            .await?
            .records;
    }
    if is_listed {
        listing.finish()?;
    } else if output.is_json() {
        output.record(&summary.view(&notes), &[])?;
    } else {
        let view = summary.view(&notes);
        let mut columns = SUMMARY_COLUMNS.to_vec();
        if view.groups.iter().any(|it| it.on_behalf_of.is_some()) {
            columns.insert(1, ("for", "/on_behalf_of"));
        }
        if view.groups.iter().any(|it| !it.operations.is_empty()) {
            columns.push(("operations", "/operations"));
        }
        output.list(&view.groups, &columns)?;
        print(&format!("total calls: {}", view.total))?;
    }
    if notes.records == 0 {
        output.note("no calls match; filters match exactly, and only services that report or introspect their calls appear here");
        args.hints().for_each(|hint| output.note(hint));
    }
    for note in notes.sentences() {
        output.note_always(&note);
    }
    Ok(())
}

/// Connects to the cluster, and fills in the request's `principal`.
async fn connect(
    args: &CallsArgs,
    request: &mut v1::ListCallsRequest,
    output: Output,
) -> Result<Client, Failure> {
    let client = args.cluster.client()?;
    if let Some(agent) = &args.agent {
        request.principal = agent_id(&client, agent).await?;
    } else if let Some(person) = &args.person {
        request.principal = find_person(&client, person).await?;
    }
    if args.agent.is_some() && is_unknown(&client, &request.principal).await {
        output.note_always(&format!(
            "no agent `{}` is registered now: check the name with `chancery agent list`, or use \
             --person for a person",
            request.principal
        ));
    }
    Ok(client)
}

/// Whether the cluster reports that no agent has this ID. That only merits a warning, because a
/// removed agent's calls stay in the log.
async fn is_unknown(client: &Client, id: &str) -> bool {
    let request = v1::GetRequest {
        id: id.to_owned(),
        ..v1::GetRequest::default()
    };
    let answer = client.send(request).await;
    answer.is_err_and(|error| error.reason() == Some(chancery_client::reasons::AGENT_UNKNOWN))
}

/// Passes up to `limit` matching records to `visit`, newest first.
async fn read(
    client: &Client,
    mut request: v1::ListCallsRequest,
    filter: &v1::CallFilter,
    limit: usize,
    mut visit: impl FnMut(v1::DetailedRecord) -> Result<(), Failure>,
) -> Result<Notes, Failure> {
    let mut notes = Notes::default();
    loop {
        request.page_size = PAGE.min(limit - notes.records) as u32;
        let page = search(client, &request, filter).await?;
        notes.add(&page);
        page.records.into_iter().try_for_each(&mut visit)?;
        notes.truncated = !page.next_page_token.is_empty();
        if !notes.truncated || notes.records >= limit {
            return Ok(notes);
        }
        request.page_token = page.next_page_token;
    }
}

async fn search(
    client: &Client,
    request: &v1::ListCallsRequest,
    filter: &v1::CallFilter,
) -> Result<v1::SearchCallsResponse, Failure> {
    let mut search = v1::SearchCallsRequest::default();
    (search.query, search.filter) = (Some(request.clone()), Some(filter.clone()));
    Ok(client.send(search).await?)
}

impl CallsArgs {
    /// Reads the cluster's call logs or, without a client, the archives.
    async fn search(
        &self,
        client: Option<&Client>,
        mut request: v1::ListCallsRequest,
        filter: &v1::CallFilter,
        limit: usize,
        visit: impl FnMut(v1::DetailedRecord) -> Result<(), Failure>,
    ) -> Result<Notes, Failure> {
        if let Some(client) = client {
            return read(client, request, filter, limit, visit).await;
        }
        let mut name = self.agent.clone();
        request.principal = name
            .take_if(|it| it.starts_with("spiffe://"))
            .unwrap_or_default();
        sequential::archives(
            &self.archive,
            &sequential::query_of(&request, filter)?,
            name.as_deref(),
            visit,
        )
    }

    /// The verifiers whose calls may be missing from this search's results. Empty if the search is
    /// for a connection's calls, or if the caller is a signed-in person, who is not permitted to
    /// list verifiers.
    async fn not_covered(
        &self,
        client: &Client,
        request: &v1::ListCallsRequest,
    ) -> Vec<NotCovered> {
        if request.audience.starts_with("connection:")
            || chancery_signin::login::person::is_person(&self.cluster)
        {
            return Vec::new();
        }
        let subject = match request.principal.as_str() {
            "" => v1::subject::Subject::Everything(true),
            id => v1::subject::Subject::Agent(id.to_owned()),
        };
        coverage::not_covered(
            client,
            subject,
            self.audience.as_deref(),
            Guarantee::Recording,
        )
        .await
    }

    /// The likely reasons why a search found nothing.
    fn hints(&self) -> impl Iterator<Item = &'static str> {
        let hints = [
            (
                self.since.is_none() && self.archive.is_empty(),
                "only the last hour was searched: use --since for more",
            ),
            (
                self.audience.as_ref().is_some_and(|it| !it.contains(':')),
                "for a connection, use --connection NAME",
            ),
            (
                self.operation.is_some(),
                "`chancery connection operations NAME` lists the operations",
            ),
            (
                !self.resource.is_empty(),
                "`chancery connection recording NAME` shows whether a connection records resources",
            ),
        ];
        hints.into_iter().filter(|it| it.0).map(|it| it.1)
    }

    fn filter(&self) -> Result<v1::CallFilter, Failure> {
        let mut filter = v1::CallFilter {
            only_changes: self.changes,
            operation: self.operation.clone().unwrap_or_default(),
            only_uncertain: self.uncertain.then_some(true),
            ..Default::default()
        };
        if self.uncertain && self.operation.is_none() && self.resource.is_empty() {
            return Err(Failure::usage(
                "--uncertain needs --operation or --resource",
            ));
        }
        for text in &self.resource {
            let (name, value) = text.split_once('=').ok_or_else(|| {
                Failure::usage("--resource needs a name and a value, such as repo=acme/app")
                    .next("`chancery connection operations NAME` lists the arguments")
            })?;
            let mut resource = v1::CallResource::default();
            (resource.name, resource.value) = (name.to_owned(), value.to_owned());
            filter.resources.push(resource);
        }
        Ok(filter)
    }

    /// Validates the filters and builds the search request. The caller fills in `principal`.
    fn request(&self, now: SystemTime) -> Result<v1::ListCallsRequest, Failure> {
        // The value is not repeated in the error: it may be a whole token.
        if (self.token.as_ref()).is_some_and(|id| id.parse::<TokenId>().is_err()) {
            return Err(Failure::usage("--token is not a token ID")
                .next("give the token's `jti` claim, which `chancery token inspect` shows"));
        }
        // In a request, 0 means that the time is not set.
        let moment = |when: Option<Moment>| when.map_or(0, |when| when.milliseconds(now).max(1));
        let (since_ms, until_ms) = (moment(self.since), moment(self.until));
        if until_ms != 0 && until_ms <= since_ms {
            return Err(Failure::usage("--until must be later than --since"));
        }
        let outcomes = self.outcome.iter().map(|outcome| match outcome {
            Outcome::Accepted => v1::CallOutcome::Accepted,
            Outcome::Refused => v1::CallOutcome::Refused,
            Outcome::Throttled => v1::CallOutcome::Throttled,
        });
        Ok(v1::ListCallsRequest {
            token_id: self.token.clone().unwrap_or_default(),
            audience: match &self.connection {
                Some(name) => chancery_connection::audience(name.trim_start_matches("connection:")),
                None => self.audience.clone().unwrap_or_default(),
            },
            tool: self.tool.clone().unwrap_or_default(),
            outcomes: outcomes.map(i32::from).collect(),
            since_ms,
            until_ms,
            ..v1::ListCallsRequest::default()
        })
    }
}
