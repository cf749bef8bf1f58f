//! Names the agents that have asked a model provider to reach a destination, which isolated runs refuse
//! without a grant.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use chancery_admin::{plain::plain, time::Moment};
use chancery_client::{Client, v1};
use chancery_connection::digest;
use futures::future::join_all;

const NEED_GRANT: [&str; 3] = ["provider.fetch", "provider.mcp", "provider.other"];
const PERIOD: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_NAMED: usize = 10;

/// A note, and not a finding: the agents may have grants, or may not be isolated.
pub(crate) async fn note(client: &Client) -> Option<String> {
    let query = v1::ListCallsRequest {
        since_ms: Moment::Ago(PERIOD).milliseconds(SystemTime::now()),
        ..Default::default()
    };
    let searches = NEED_GRANT.map(|operation| {
        let filter = v1::CallFilter {
            operation: operation.to_owned(),
            ..Default::default()
        };
        digest::search(client, query.clone(), filter)
    });
    let pages = tokio::time::timeout(super::TIMEOUT.0, join_all(searches))
        .await
        .ok()?;
    let tokens = pages
        .into_iter()
        .flatten()
        .flat_map(|it| it.records)
        .filter_map(|it| it.token);
    let agents =
        BTreeSet::from_iter(tokens.map(|it| it.actors.into_iter().next().unwrap_or(it.subject)));
    let names = Vec::from_iter(
        agents
            .iter()
            .take(MAX_NAMED)
            .filter_map(|it| it.splitn(4, '/').last()),
    );
    let (first, more) = (
        names.first()?,
        if agents.len() > MAX_NAMED {
            " and others"
        } else {
            ""
        },
    );
    Some(plain(&format!(
        "in the last day, {}{more} asked a model provider for something that isolated runs refuse without \
         a grant: see `chancery calls {first} --operation 'provider.*'`",
        names.join(", ")
    )).into_owned())
}
