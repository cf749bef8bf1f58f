//! `chancery refusals`: lists the hosts and calls that were refused during a run, and applies the
//! narrowest fix for each.

mod fixes;

use std::{
    collections::BTreeSet,
    env,
    fs::File,
    io::{self, IsTerminal as _, Read as _, Write as _},
    path::{Path, PathBuf},
};

use chancery_admin::{
    ClusterAccess, Failure,
    local_runs::{self, LocalRun, cluster_key},
    plain::plain,
};
use clap::{Args, Parser};

use self::fixes::{Cause, Refusal, short_name};
use super::agent::isolation::IsolationArgs;
use crate::{
    Chancery,
    output::{Output, ask, confirms, print},
};

/// Arguments of `refusals`.
#[derive(Debug, Args)]
pub struct RefusalsArgs {
    /// ID of a run on this machine, or the name of its agent [default: the latest run in this
    /// project, or else on this machine]
    run: Option<String>,
    /// Apply the fix with this number, without asking; repeat for more
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    allow: Vec<usize>,
    /// Also allow these hosts in the agent's later runs
    #[arg(long, requires = "allow")]
    save: bool,
    /// Profile directory [default: `~/chancery/profile`, or else the personal cluster]
    #[arg(long, env = "CHANCERY_PROFILE", value_name = "DIR")]
    profile: Option<PathBuf>,
}

#[derive(Parser)]
struct SavedOptions {
    #[command(flatten)]
    isolation: IsolationArgs,
}

pub async fn run(args: &RefusalsArgs, output: Output) -> Result<(), Failure> {
    let cluster = ClusterAccess::new(args.profile.clone(), Vec::new(), None, None, None);
    let run = choose_run(args.run.as_deref(), &cluster)?;
    if let Some(profile) = cluster.profile() {
        chancery_devcluster::personal::wake(&profile, output.notes()).await;
    }
    let mut refusals = fixes::find(&run, &cluster, output.notes()).await?;
    if !run.is_running() {
        let saved = hosts_of(&[], &run.agent, output);
        refusals.retain(|it| match &it.cause {
            Cause::Host { option } => {
                saved.is_empty() || hosts_of(&[option], &run.agent, output) != saved
            }
            _ => true,
        });
    }
    number(&run, &mut refusals).map_err(|error| {
        Failure::local(format_args!("cannot write to the history of runs: {error}"))
    })?;
    let mut chosen = args.allow.clone();
    let may_ask = chosen.is_empty()
        && !output.is_json()
        && io::stdin().is_terminal()
        && io::stderr().is_terminal();
    if chosen.is_empty() {
        list(&run, &refusals, output)?;
        if !refusals.iter().any(Refusal::can_be_allowed) {
            return Ok(());
        } else if !may_ask {
            let needs_saving = |it: &Refusal| it.can_be_allowed() && it.command.is_empty();
            let save = refusals.iter().any(needs_saving).then_some(" --save");
            let (id, save) = (&run.id, save.unwrap_or_default());
            output.note(&format!(
                "\nnext: chancery refusals {id} --allow NUMBER{save}"
            ));
            return Ok(());
        }
        let answer = ask("\nAllow which? Give numbers, or press Enter for none:")?;
        for word in answer
            .split([' ', ','])
            .filter(|it| !matches!(*it, "" | "n" | "no"))
        {
            let invalid = |_| Failure::usage(format_args!("`{word}` is not a number"));
            chosen.push(word.parse().map_err(invalid)?);
        }
    }
    let find = |number: &usize| match refusals.iter().find(|it| it.number == *number) {
        Some(found) if found.can_be_allowed() => Ok(found),
        Some(found) => Err(Failure::usage(format_args!(
            "refusal {number} cannot be allowed in one step"
        ))
        .next(&found.fix)),
        None => Err(Failure::usage(format_args!(
            "run {} has no refusal {number}, or it no longer applies",
            run.id
        ))
        .next("list the refusals with `chancery refusals`")),
    };
    for refusal in chosen.iter().map(find).collect::<Result<Vec<_>, _>>()? {
        allow(args, &run, refusal, may_ask, output).await?;
    }
    Ok(())
}

/// The hosts that are allowed when the isolation `options` are added to the agent's saved options.
fn hosts_of(options: &[&str], agent: &str, output: Output) -> BTreeSet<String> {
    let parsed = SavedOptions::try_parse_from(["run"].iter().chain(options)).ok();
    let all = parsed.and_then(|it| it.isolation.options(Some(agent), output.notes()).ok());
    (all.iter().flat_map(|it| &it.hosts))
        .map(ToString::to_string)
        .collect()
}

/// Selects a local run by its ID or its agent's name, or among all runs if `name` is `None`.
/// Prefers a run of the current project, and then one that is in progress.
fn choose_run(name: Option<&str>, cluster: &ClusterAccess) -> Result<LocalRun, Failure> {
    let mut runs = local_runs::list(&cluster_key(&cluster.endpoints_and_root()?.1));
    runs.retain(|it| {
        name.is_none_or(|name| [&*it.id, &it.agent, short_name(&it.agent)].contains(&name))
    });
    let here = env::current_dir().unwrap_or_default();
    let is_here = |run: &Path| here.starts_with(run) || run.starts_with(&here);
    let rank = |it: &LocalRun| (!is_here(Path::new(&it.directory)), !it.is_running());
    runs.into_iter().min_by_key(rank).ok_or_else(|| {
        Failure::usage("this machine's history has no such run in this cluster")
            .next("for runs on other machines, use `chancery calls AGENT --outcome refused`")
    })
}

/// Assigns each fix the number by which `--allow` selects it. A fix keeps its number from earlier
/// listings of this run. Otherwise the agent could cause new refusals after the user has read the
/// list, and so change which fix a number selects.
fn number(run: &LocalRun, refusals: &mut Vec<Refusal>) -> io::Result<()> {
    let directory = local_runs::directory().ok_or(io::ErrorKind::NotFound)?;
    let path = directory.join(format!("{:015}-{}.refusals", run.started_ms, run.id));
    let mut file = (File::options().read(true).append(true).create(true)).open(path)?;
    file.lock()?;
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let mut known = Vec::from_iter(text.lines().map(str::to_owned));
    for refusal in refusals.iter_mut() {
        let key = plain(&refusal.key()).into_owned();
        let position = known.iter().position(|it| *it == key);
        refusal.number = position.unwrap_or(known.len()) + 1;
        if position.is_none() {
            file.write_all(format!("{key}\n").as_bytes())?;
            known.push(key);
        }
    }
    refusals.sort_by_key(|it| it.number);
    refusals.dedup_by_key(|it| it.number);
    Ok(())
}

fn list(run: &LocalRun, refusals: &[Refusal], output: Output) -> Result<(), Failure> {
    if output.is_json() {
        return output.list(refusals, &[]);
    }
    output.note(&format!(
        "Run {} of {} in {} {}{}",
        run.id,
        short_name(&run.agent),
        plain(&run.directory),
        if run.is_running() {
            "is in progress"
        } else {
            "has ended"
        },
        if refusals.is_empty() {
            ". It has no open refusals."
        } else {
            ":"
        },
    ));
    refusals.iter().try_for_each(|it| {
        let (what, fix) = (plain(&it.what), plain(&it.fix));
        print(&format!("{:3}  {what}\n     {fix}", it.number))
    })
}

async fn allow(
    args: &RefusalsArgs,
    run: &LocalRun,
    refusal: &Refusal,
    may_ask: bool,
    output: Output,
) -> Result<(), Failure> {
    let mut profile = args.profile.as_deref();
    match &refusal.cause {
        Cause::Host { option } => {
            profile = None;
            let question = format!("Save {option} for the agent's later runs? [y/N]");
            if args.save || may_ask && confirms(&question)? {
                let saved = SavedOptions::try_parse_from(["run", option, "--save-isolation=add"]);
                let isolation = saved.map_err(Failure::usage)?.isolation;
                isolation.options(Some(&run.agent), output.notes())?;
            } else if refusal.command.is_empty() && !may_ask {
                return Err(Failure::usage("the run has ended")
                    .next("to allow the host in later runs, add --save"));
            }
        }
        Cause::HeldCall { call } => {
            if !output.is_json() {
                execute(&["held", "show", &call.to_string()], profile, output).await?;
            }
            if may_ask && !confirms("Approve it? [y/N]")? {
                return Ok(());
            }
        }
        _ => {}
    }
    let words = Vec::from_iter(refusal.command.iter().map(String::as_str));
    match words.is_empty() {
        true => Ok(()),
        false => execute(&words, profile, output).await,
    }
}

/// Runs the `chancery` subcommand in `words` in this process, without a shell. It is parsed and
/// validated as if the user had typed it.
async fn execute(words: &[&str], profile: Option<&Path>, output: Output) -> Result<(), Failure> {
    let profile = profile.map(|it| ["--profile".as_ref(), it.as_os_str()]);
    let words = ["chancery"].iter().chain(words).map(std::ffi::OsStr::new);
    let parsed = crate::parse(words.chain(profile.into_iter().flatten()), |it| it);
    let Chancery { command, .. } = parsed.map_err(Failure::usage)?;
    Box::pin(command.run(output)).await
}
