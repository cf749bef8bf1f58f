//! Whether a cluster knows runs for people.

use std::collections::BTreeSet;

use chancery_client::{Client, api};

use crate::{Failure, pages};

/// Refuses an option that a node of an earlier release would ignore or misread.
pub async fn require_support(client: &Client, what: &str) -> Result<(), Failure> {
    let settings = client
        .send(api::GetSettingsRequest::default())
        .await?
        .settings;
    match settings.and_then(|it| it.person_grace_s) {
        Some(_) => Ok(()),
        None => Err(
            Failure::refused(format_args!("{what} needs cluster version 20"))
                .next("upgrade every node, and then run `chancery cluster upgrade`"),
        ),
    }
}

/// The first cluster version with runs for people.
const RUNS_FOR_PEOPLE_SINCE: u32 = 20;
/// The first cluster version in which a person cannot approve held calls, from any login, while
/// they have a run without isolation. The program in such a run could read their login keys.
const EXPOSED_LOGINS_SINCE: u32 = 22;

/// Returns a warning that says who gains or loses a right when the cluster version is raised from
/// `from` to `to`. `None` if there is nothing to report.
pub async fn upgrade_warning(client: &Client, from: u32, to: u32) -> Option<String> {
    match from {
        ..RUNS_FOR_PEOPLE_SINCE if to >= RUNS_FOR_PEOPLE_SINCE => new_runners(client).await,
        ..EXPOSED_LOGINS_SINCE if to >= EXPOSED_LOGINS_SINCE => exposed_people(client).await,
        _ => None,
    }
}

/// Returns a warning that names the people who have a run without isolation. `None` if there are
/// none, or they cannot be listed.
async fn exposed_people(client: &Client) -> Option<String> {
    let listed = client
        .send(api::ListPlatformsRequest::default())
        .await
        .ok()?;
    let rules = listed
        .platforms
        .into_iter()
        .filter_map(|it| it.platform)
        .flat_map(|it| it.rules);
    let agents: BTreeSet<_> = rules
        .filter_map(|it| it.people)
        .flat_map(|it| it.agents)
        .collect();
    let mut people = BTreeSet::new();
    for agent in agents {
        let request = api::ListInstancesRequest {
            agent,
            ..Default::default()
        };
        let add = |run: api::Instance| {
            people.extend(
                run.person
                    .filter(|_| run.is_isolated == Some(false))
                    .map(|it| it.id),
            );
        };
        pages::for_each(client, request, add).await.ok()?;
    }
    (!people.is_empty()).then(|| {
        format!(
            "from cluster version {EXPOSED_LOGINS_SINCE}, a person cannot approve calls while they have a run \
             without isolation, nor afterwards until they log in again. These people have one: {}",
            Vec::from_iter(people).join(", ")
        )
    })
}

/// Names the identity providers whose people gain the right to start agents at
/// [`RUNS_FOR_PEOPLE_SINCE`]. `None` if there are none, or the cluster cannot list them.
async fn new_runners(client: &Client) -> Option<String> {
    let listed = client
        .send(api::ListPlatformsRequest::default())
        .await
        .ok()?;
    let names_agents =
        |rule: &api::PlatformRule| (rule.people.as_ref()).is_some_and(|it| !it.agents.is_empty());
    let providers = listed.platforms.into_iter().filter_map(|it| it.platform);
    let affected = providers.filter(|it| it.rules.iter().any(names_agents));
    let names = Vec::from_iter(affected.map(|it| it.name)).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "from cluster version {RUNS_FOR_PEOPLE_SINCE}, whoever matches a rule for people can log \
             in and start the agents that it names. Review the rules of these identity providers with \
             `chancery platform list`: {names}"
        )
    })
}

/// Whether a person's run has no access for lack of a new ID token, as on a machine that sleeps.
pub fn has_lapsed(run: &api::Instance) -> bool {
    (run.person.as_ref()).is_some_and(|it| it.valid_until <= crate::time::now())
}
