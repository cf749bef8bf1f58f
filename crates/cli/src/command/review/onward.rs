//! Keeps an access review from removing grants that look unused, but are needed for onward
//! delegation. For example, an agent calls service A, which calls service B on the agent's behalf.
//! The agent needs a grant for B, although it never mints a token for B itself.

use std::collections::BTreeSet;

use chancery_admin::{Failure, evidence::covers, grant::audience};
use chancery_client::{Client, v1};
use chancery_credential::OnwardRule;

/// The cluster's onward rules, as pairs of audiences. The service of the first audience may call
/// the second on behalf of its callers.
#[derive(Default)]
pub struct OnwardRules(Vec<(String, String)>);

impl OnwardRules {
    pub async fn read(client: &Client) -> Result<Self, Failure> {
        let mut all = Self::default();
        for it in client
            .send(v1::ListAudiencesRequest::default())
            .await?
            .audiences
        {
            let rules = it
                .onward
                .iter()
                .flat_map(|it| &it.rules)
                .filter_map(|rule| rule.parse::<OnwardRule>().ok());
            all.0
                .extend(rules.map(|rule| (it.audience.clone(), rule.audience.to_string())));
        }
        Ok(all)
    }

    /// Marks the grants that onward delegation needs as used, so that the access review keeps them.
    /// A grant is needed if a chain of onward rules leads to its audience from a grant that was
    /// used since `since`. Each such grant gets an entry in `uses`, dated `now`.
    pub fn add_uses(
        &self,
        grants: &[v1::Grant],
        uses: &mut Vec<v1::AgentUse>,
        since: u64,
        now: u64,
    ) {
        let used = uses
            .iter()
            .filter(|it| it.kind == "grant" && it.last_at >= Some(since));
        let (mut reached, mut next) = (
            BTreeSet::new(),
            Vec::from_iter(used.map(|it| it.name.clone())),
        );
        while let Some(pattern) = next.pop() {
            let targets = self
                .0
                .iter()
                .filter(|it| covers(&pattern, &it.0))
                .map(|it| &it.1);
            next.extend(targets.filter(|it| reached.insert(*it)).cloned());
        }
        for name in grants
            .iter()
            .map(audience)
            .filter(|name| reached.iter().any(|it| covers(name, it)))
        {
            let (kind, name, now) = ("grant".to_owned(), name.to_owned(), Some(now));
            // Insert at the front, because the review reads only the first entry for each grant.
            uses.insert(
                0,
                v1::AgentUse {
                    kind,
                    name,
                    first_at: now,
                    last_at: now,
                    ..Default::default()
                },
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{super::verdict::Verdict, *};

    #[test]
    fn a_grant_counts_as_used_if_onward_rules_lead_to_it_from_a_used_grant() {
        let rules = [("a", "b"), ("b", "c/1"), ("c/1", "b"), ("idle", "d")];
        let rules = OnwardRules(
            rules
                .map(|(from, to)| (from.to_owned(), to.to_owned()))
                .into(),
        );
        let names = ["a", "b", "c/*", "idle", "d"];
        let grants = names.map(|it| {
            format!("{it} read")
                .parse::<chancery_admin::grant::Grant>()
                .unwrap()
                .0
        });
        let minted = |name: &str, at| v1::AgentUse {
            kind: "grant".to_owned(),
            name: name.to_owned(),
            last_at: Some(at),
            ..Default::default()
        };
        let mut uses = vec![minted("a", 60), minted("b", 10), minted("idle", 10)];
        rules.add_uses(&grants, &mut uses, 50, 100);
        assert_eq!(
            names.map(|it| Verdict::of(it, &uses, 50, 100).used),
            [true, true, true, false, false]
        );
    }
}
