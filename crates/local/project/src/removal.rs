//! Removes what `chancery run` keeps for an agent: its plan, budget, keys, saved options and home.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{
    ClusterAccess, Failure, Notes,
    budget::{find, send_budget},
    directories,
    write::WriteRequest,
};
use chancery_supervisor::{isolated_runs, recipe::short};

use crate::{connections::retire, consent::ask, plan::Plan, setup::REASON, state::budget_key};

/// How long to wait for a removed agent's runs to exit. A run notices the removal within ten
/// seconds, and then gives its program another ten seconds to exit.
const RUN_ENDS_WITHIN_S: u32 = 30;

/// Removes the plan, budget, stored keys and home directory of the agent `id`. Call this after
/// removing the agent itself. Asks the user first, unless `is_decided` (`--purge`) is true.
pub async fn offer_removal(
    cluster: &ClusterAccess,
    id: &str,
    is_decided: bool,
    may_ask: bool,
    notes: Notes,
) -> Result<(), Failure> {
    let profile = cluster.profile().and_then(|it| it.canonicalize().ok());
    let path = id.trim_start_matches("spiffe://");
    let name = path.split_once('/').unwrap_or_default().1;
    let mut plans = match Plan::load_all() {
        // Without `--purge`, ignore unreadable plans. The user asked only to remove the agent,
        // which has succeeded.
        Err(_) if !is_decided => return Ok(()),
        plans => plans?,
    };
    plans.retain(|it| it.person.is_none() && Some(&it.profile) == profile.as_ref());
    plans.retain(|it| it.agent == name);
    let (Some(plan), Some((config, state))) = (
        plans.first(),
        directories::config().zip(directories::state()),
    ) else {
        return Ok(());
    };
    let home = state.join("homes").join(path.replace('/', "+"));
    let question = format!(
        "Also remove its plan, its budget, its stored keys, and its home with its sessions ({})?",
        short(&home)
    );
    let is_agreed = is_decided || may_ask && ask(&question)? == Some(true);
    if !is_agreed {
        notes.note(&format!(
            "its plan, budget and home remain, so `chancery run {}` can continue with them. To remove them, \
             repeat this command with --purge",
            plan.program
        ));
        return Ok(());
    }
    let is_running = || isolated_runs().iter().any(|it| it.agent == name);
    for _ in (0..RUN_ENDS_WITHIN_S).take_while(|_| is_running()) {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    if is_running() {
        return Err(Failure::local(
            "the agent was removed, but one of its runs still uses its home",
        )
        .next("end that run, and repeat this command with --purge"));
    }
    let (client, key) = (cluster.client()?, budget_key(id.to_owned())?);
    if find(&client, &key).await?.is_some() {
        send_budget(&client, &WriteRequest::step(REASON)?, key, None, None).await?;
    }
    for connection in plan.keys.keys() {
        if retire(cluster, plan, connection, notes).await? {
            notes.note(&format!(
                "deleted the key of the connection `{connection}`, which no other agent uses"
            ));
        }
    }
    let beside = |ending: String| PathBuf::from(format!("{}@{ending}", home.display()));
    let mut paths = vec![
        home.clone(),
        beside("lock".to_owned()),
        beside(format!("{}.json", plan.program)),
        config.join(format!("isolation/{name}.toml")),
    ];
    // Delete the plan last, so that the command can be repeated after a failure.
    paths.extend(plans.iter().flat_map(Plan::file));
    for path in paths {
        remove(&path).map_err(|error| Failure::of_file(&path, error))?;
    }
    notes.note("removed its plan, budget and home");
    Ok(())
}

/// Deletes `path` recursively, without following symbolic links. Makes each directory writable
/// first, because Go's module cache has read-only directories.
fn remove(path: &Path) -> io::Result<()> {
    match path.symlink_metadata() {
        Ok(metadata) if metadata.is_dir() => {
            fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
            path.read_dir()?.try_for_each(|it| remove(&it?.path()))?;
            fs::remove_dir(path)
        }
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}
