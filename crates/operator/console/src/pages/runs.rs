//! Runs: what the call log has about an instance, joined with what this machine remembers about it.

use std::{cmp::Reverse, collections::BTreeMap, env, path::Path};

use askama::Template;
use axum::response::Response;
use chancery_admin::{
    local_runs::{self, LocalRun},
    plain::plain,
};
use chancery_client::v1;
use chancery_connection::digest::{Digest, cost};
use http::StatusCode;

use super::{
    Context,
    frame::Frame,
    page,
    story::{ROWS, StoryView, changes, seconds},
};
use crate::{
    calls::story::Story,
    fields::Fields,
    pulse::Level,
    table::{Cell, Table, page_of},
    text::{AgentLink, When, counted, href, short, span},
};

#[derive(Template)]
#[template(path = "run.html")]
struct RunPage {
    frame: Frame,
    agent: AgentLink,
    /// `None` if the run was on another machine, or this one has forgotten it.
    local: Option<LocalRun>,
    /// The instance's description, until it expires.
    description: String,
    started: When,
    is_subscription: bool,
    story: StoryView,
    blocked: Table,
    interventions: Table,
    budgets: Table,
}

impl Context {
    /// This machine's runs, newest first.
    pub(super) async fn local_runs(&self) -> Vec<LocalRun> {
        let key = self.cluster_key.clone();
        let runs = tokio::task::spawn_blocking(move || local_runs::list(&key));
        runs.await.unwrap_or_default()
    }
}

pub(super) async fn show(
    context: &Context,
    mut frame: Frame,
    spec: &v1::AgentSpec,
    number: u64,
    story: StoryView,
) -> Response {
    frame.title = format!("Run {number} of {}", short(&spec.id));
    let (local, instances, budgets) = tokio::join!(
        context.local_runs(),
        context.cluster.instances(&spec.id, number, 1),
        context.budgets_of(&spec.id, &spec.owners, &frame),
    );
    let local = (local.into_iter()).find(|it| it.agent == spec.id && it.instance == number);
    let instances = instances.unwrap_or_default().instances;
    let instance = instances.into_iter().find(|it| it.number == number);
    let started_ms = local.as_ref().map_or(0, |it| it.started_ms);
    let view = RunPage {
        started: When::at(seconds(started_ms, frame.now), frame.now),
        agent: AgentLink(spec.id.clone()),
        blocked: local.as_ref().map(blocked).unwrap_or_default(),
        interventions: local.as_ref().map(interventions).unwrap_or_default(),
        description: instance.unwrap_or_default().description,
        is_subscription: local.as_ref().is_some_and(|it| it.is_subscription),
        frame,
        local,
        story,
        budgets,
    };
    page(StatusCode::OK, &view)
}

/// The command line as a shell takes it, or else the program's name.
fn command(run: &LocalRun) -> String {
    let quoted = |word: &String| match is_plain_word(word) {
        true => word.clone(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    };
    let words = Vec::from_iter(run.command.iter().flatten().map(quoted));
    let line = run.command.as_ref().map(|_| words.join(" "));
    plain(line.as_ref().unwrap_or(&run.program)).into_owned()
}

fn is_plain_word(word: &str) -> bool {
    let is_plain = |it: u8| it.is_ascii_alphanumeric() || b"-_./:=,@".contains(&it);
    !word.is_empty() && word.bytes().all(is_plain)
}

fn directory(run: &LocalRun) -> String {
    let path = Path::new(&run.directory);
    let rest = env::home_dir().and_then(|home| path.strip_prefix(home).ok());
    let short = rest.map(|rest| format!("~/{}", rest.display()));
    plain(short.as_ref().unwrap_or(&run.directory)).into_owned()
}

fn state(run: &LocalRun) -> String {
    let lasted = |ended: u64| span(ended.saturating_sub(run.started_ms) / 1_000);
    match run.ended_ms {
        Some(ended) => format!("ended after {} ({})", lasted(ended), plain(&run.outcome)),
        None if run.is_running() => "running".to_owned(),
        None => "killed".to_owned(),
    }
}

fn blocked(run: &LocalRun) -> Table {
    let is_running = run.is_running();
    let rows = run.blocked.iter().map(|(host, option)| {
        // The agent chose the host, and the user pastes the option into a shell.
        let typed = |text: String| match option.split(' ').all(is_plain_word) {
            true => Cell::code(&text),
            false => Cell::faint("no option is suggested"),
        };
        vec![
            Cell::text(plain(host)).line(
                run.block_reasons
                    .get(host)
                    .map(|it| plain(it))
                    .unwrap_or_default(),
            ),
            typed(format!("chancery agent update-run {} {option}", run.id)),
            typed(format!("{option} --save-isolation=add")),
        ]
    });
    const NOW: &str = "To allow it in this run";
    const LATER: &str = "Options for later runs";
    let table = Table::new("Blocked hosts", &["Host", NOW, LATER], rows);
    table.without(if is_running { "" } else { NOW })
}

fn interventions(run: &LocalRun) -> Table {
    let all = run.interventions.iter();
    let rows = all.map(|it| vec![Cell::text(plain(&it.what)), Cell::text(plain(&it.fix))]);
    let more = run
        .omits_calls
        .then(|| "Further calls were refused.".to_owned());
    Table::new("Interventions", &["What", "Remedy"], rows).note(more)
}

/// The runs in `story` and in `local`, the most recently active first.
pub(super) fn table(story: &Story, local: &[LocalRun], fields: &Fields, now: u64) -> Table {
    let nothing = Digest::default();
    let mut runs = BTreeMap::new();
    for ((number, agent), digest) in &story.runs {
        runs.insert((*number, agent.as_str()), (digest, None));
    }
    // Runs with the same `--dir` share an instance. The newest stands for them.
    for run in local.iter().rev() {
        let key = (run.instance, run.agent.as_str());
        runs.entry(key).or_insert((&nothing, None)).1 = Some(run);
    }
    let mut runs = Vec::from_iter(runs);
    runs.sort_by_key(|(_, (digest, local))| {
        Reverse((digest.totals.last_ms).max(local.map_or(0, |it| it.started_ms)))
    });
    let (page, next) = page_of(runs, ROWS, fields, "runs");
    let rows = page.into_iter().map(|((number, agent), (digest, local))| {
        let address = format!("{}&run={number}", href("/agent", "id", agent));
        let link = Cell::link(address, &format!("Run {number}"));
        let mut cells = vec![link, Cell::principal(agent)];
        cells.extend(row(digest, local, now));
        cells
    });
    let headings = [
        "Run", "Agent", "Program", "Started", "Calls", "Changes", "Refused", "Cost",
    ];
    Table::new("Runs", &headings, rows).next(next, "Earlier runs")
}

fn row(digest: &Digest, local: Option<&LocalRun>, now: u64) -> [Cell; 6] {
    let (totals, (changed, tried)) = (&digest.totals, changes(digest));
    let started_ms = local.map_or(totals.first_ms, |it| it.started_ms);
    let mut started = Cell::time(seconds(started_ms, now), now);
    if local.is_some_and(LocalRun::is_running) {
        started = started.and(Cell::badge(Level::Well, "running"));
    }
    let blocked = local.map(|it| it.blocked.len()).filter(|it| *it > 0);
    let blocked = blocked.map(|it| counted(it, "host blocked", "hosts blocked"));
    let amount = cost(totals.nanodollars, totals.unpriced);
    let program = local.map(|it| Cell::text(plain(&it.program)).line(directory(it)));
    [
        program.unwrap_or_else(|| Cell::faint("not recorded here")),
        started,
        // The call log may have dropped an old run's calls.
        Cell::number_or(Some(totals.calls).filter(|it| *it > 0), "none logged"),
        Cell::number(changed).line(tried),
        Cell::number(totals.refused).line(blocked.unwrap_or_default()),
        match local {
            Some(run) if run.is_subscription => Cell::faint("not counted"),
            _ if totals.calls == 0 => Cell::faint("unknown"),
            _ => Cell::quantity(totals.nanodollars, amount),
        },
    ]
}
