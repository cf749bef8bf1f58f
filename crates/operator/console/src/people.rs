//! What the API reveals about people. They are not registered: the rules of identity providers
//! define their IDs, and only the audit log shows who is suspended.

use std::collections::BTreeMap;

use chancery_client::v1;

use crate::{cluster::Cluster, problem::Problem};

/// The most audit log pages that are read of `SUSPEND` entries, and again of `RESUME` entries.
const MAX_PAGES: usize = 20;

/// A rule that maps an identity provider's tokens to people.
pub(crate) struct Rule {
    pub(crate) provider: String,
    pub(crate) rule: v1::PlatformRule,
    pub(crate) people: v1::People,
}

/// The latest suspension of each agent or person that has not been resumed since.
#[derive(Debug, Default)]
pub(crate) struct Suspensions {
    pub(crate) by_id: BTreeMap<String, v1::HistoryEntry>,
    /// Whether the audit log has older entries that were not read.
    pub(crate) is_cut: bool,
}

pub(crate) async fn rules(cluster: &Cluster) -> Result<Vec<Rule>, Problem> {
    let mut rules = Vec::new();
    let providers = cluster.identity_providers().await?.into_iter();
    for provider in providers.filter_map(|status| status.platform) {
        for rule in provider.rules {
            if let Some(people) = rule.people.clone() {
                rules.push(Rule {
                    provider: provider.name.clone(),
                    rule,
                    people,
                });
            }
        }
    }
    Ok(rules)
}

impl Rule {
    /// Whether the rule can give a person this ID.
    pub(crate) fn covers(&self, id: &str) -> bool {
        fits(&self.rule.agent, id)
    }
}

/// Whether `id` fits a pattern such as `spiffe://example.org/people/{sub}`.
fn fits(pattern: &str, id: &str) -> bool {
    // The name of a claim may contain a slash, but its value never does.
    let literals = pattern.split(['{', '}']).step_by(2);
    let shape = literals.collect::<Vec<_>>().join("*");
    let fits = |(shape, segment): (&str, &str)| match shape.split_once('*') {
        Some((prefix, rest)) => {
            let suffix = rest.rsplit('*').next().unwrap_or_default();
            let value = segment.strip_prefix(prefix);
            value.is_some_and(|value| value.len() > suffix.len() && value.ends_with(suffix))
        }
        None => shape == segment,
    };
    shape.split('/').count() == id.split('/').count()
        && shape.split('/').zip(id.split('/')).all(fits)
}

pub(crate) async fn suspensions(cluster: Cluster) -> Result<Suspensions, Problem> {
    let (suspended, has_older_suspensions) = entries(&cluster, "SUSPEND").await?;
    let (resumed, has_older_resumptions) = entries(&cluster, "RESUME").await?;
    // A suspension that is older than every resumption that was read may have ended unseen.
    let known_from = match has_older_resumptions {
        true => resumed.last().map_or(u64::MAX, |entry| entry.revision),
        false => 0,
    };
    let all = suspended.into_iter().chain(resumed);
    Ok(Suspensions {
        by_id: active(all.filter(|entry| entry.decided_at >= known_from).collect()),
        is_cut: has_older_suspensions || has_older_resumptions,
    })
}

fn active(mut entries: Vec<v1::HistoryEntry>) -> BTreeMap<String, v1::HistoryEntry> {
    // A retry is listed later than it took effect.
    entries.sort_by_key(|entry| entry.decided_at);
    let mut active = BTreeMap::new();
    for entry in entries.into_iter().filter(|entry| entry.done) {
        let id = entry.about.first().and_then(|it| it.strip_prefix("agent:"));
        match id.map(str::to_owned) {
            Some(id) if entry.command == "SUSPEND" => active.insert(id, entry),
            Some(id) => active.remove(&id),
            None => None,
        };
    }
    active
}

/// Reads the audit log entries of one command type, newest first, and whether older ones remain.
async fn entries(
    cluster: &Cluster,
    command: &str,
) -> Result<(Vec<v1::HistoryEntry>, bool), Problem> {
    let mut request = v1::ListHistoryRequest {
        command: command.to_owned(),
        page_size: 1_000,
        ..v1::ListHistoryRequest::default()
    };
    let mut entries = Vec::new();
    for _ in 0..MAX_PAGES {
        let page = cluster.history(request.clone()).await?;
        entries.extend(page.entries);
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    Ok((entries, !request.page_token.is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_placeholder_matches_within_one_path_segment() {
        let pattern = "spiffe://a/staff/{/org/id}/u-{sub}";
        assert!(fits(pattern, "spiffe://a/staff/t1/u-ann"));
        for other in ["staff/t1/ann", "staff/t1/u-", "staff/t1/u-a/b", "ci/t1/u-a"] {
            assert!(!fits(pattern, &format!("spiffe://a/{other}")), "{other}");
        }
    }

    #[test]
    fn only_a_later_successful_resumption_ends_a_suspension() {
        let entry = |(decided_at, command, id, done): (u64, &str, &str, bool)| v1::HistoryEntry {
            decided_at,
            command: command.to_owned(),
            about: vec![format!("agent:{id}")],
            done,
            ..v1::HistoryEntry::default()
        };
        let entries = [
            (3, "SUSPEND", "again", true),
            (1, "SUSPEND", "resumed", true),
            (4, "SUSPEND", "still", true),
            (2, "RESUME", "again", true),
            (5, "RESUME", "resumed", true),
            (6, "RESUME", "still", false),
        ];
        let active: Vec<_> = active(entries.map(entry).into()).into_keys().collect();
        assert_eq!(active, ["again", "still"]);
    }
}
