//! Finds registered names that differ from an unknown one only in case. Names are case-sensitive, so
//! a command with such a name misses the subject that was meant.

use std::time::Duration;

use chancery_client::{
    Client, reasons,
    v1::{self, subject::Subject},
};

use crate::{Failure, pages, person};

const PAGE: u32 = 1_000;
/// How long an error may be delayed to look up similar names.
const HINT_TIMEOUT: Duration = Duration::from_secs(2);

/// What is known about a name under which nothing is registered.
#[derive(Debug, Default)]
pub struct Unregistered {
    /// Whether an identity provider rule assigns this ID to a person.
    pub is_person: bool,
    /// The known names that differ from the unregistered name only in case.
    pub similar: Vec<String>,
}

/// For an unregistered subject, finds registered names that differ only in case, and whether the ID
/// is a person's.
pub async fn look_up(client: &Client, subject: &Subject) -> Result<Unregistered, Failure> {
    let mut names = Vec::new();
    let name = match subject {
        Subject::Everything(_) => return Ok(Unregistered::default()),
        Subject::Agent(id) => return look_up_id(client, id).await,
        Subject::Owner(name) => {
            let request = v1::ListOwnersRequest {
                page_size: PAGE,
                ..v1::ListOwnersRequest::default()
            };
            pages::for_each(client, request, |owner| names.push(owner.name)).await?;
            name
        }
        Subject::GrantSet(name) => {
            let request = v1::ListGrantSetsRequest {
                page_size: PAGE,
                ..v1::ListGrantSetsRequest::default()
            };
            pages::for_each(client, request, |set| names.push(set.name)).await?;
            name
        }
    };
    names.retain(|it| is_similar(it, name));
    Ok(Unregistered {
        is_person: false,
        similar: names,
    })
}

fn is_similar(one: &str, other: &str) -> bool {
    one != other && one.eq_ignore_ascii_case(other)
}

async fn look_up_id(client: &Client, id: &str) -> Result<Unregistered, Failure> {
    let identity_providers = client.send(v1::ListPlatformsRequest::default());
    let people = match identity_providers.await {
        Ok(identity_providers) => person::spellings(&identity_providers, id),
        // The first release has no identity providers.
        Err(chancery_client::Error::Refused(_)) => Default::default(),
        Err(error) => return Err(error.into()),
    };
    if people.contains(id) {
        return Ok(Unregistered {
            is_person: true,
            similar: Vec::new(),
        });
    }
    let mut similar = similar_agents(client, id).await?;
    similar.extend(people);
    Ok(Unregistered {
        is_person: false,
        similar,
    })
}

/// Finds agent IDs that differ from `id` only in case. There may be millions of agents, so it seeks
/// from one case variant to the next: the list is sorted by ID, and a page token is the preceding
/// ID.
async fn similar_agents(client: &Client, id: &str) -> Result<Vec<String>, Failure> {
    let split = id
        .strip_prefix("spiffe://")
        .and_then(|it| it.split_once('/'));
    let Some((domain, path)) = split else {
        return Ok(Vec::new());
    };
    let prefix = format!("spiffe://{domain}/");
    let mut found = Vec::new();
    let mut next = next_spelling(path, "");
    while let Some(spelling) = next.take() {
        let spelling = format!("{prefix}{spelling}");
        let request = v1::GetRequest {
            id: spelling.clone(),
            ..v1::GetRequest::default()
        };
        match client.send(request).await {
            Ok(_) => found.push(spelling.clone()),
            Err(error) if error.reason() == Some(reasons::AGENT_UNKNOWN) => {}
            Err(error) => return Err(error.into()),
        }
        let request = v1::ListRequest {
            page_size: 100,
            page_token: spelling,
            ..v1::ListRequest::default()
        };
        let page = client.send(request).await?;
        let ids = page.agents.into_iter().filter_map(|agent| agent.spec);
        found.extend(ids.map(|spec| spec.id).filter(|it| is_similar(it, id)));
        let last = page.next_page_token.strip_prefix(&prefix);
        next = last.and_then(|last| next_spelling(path, last));
    }
    found.retain(|it| it != id);
    Ok(found)
}

/// The first case variant of `name` that sorts after `after`. Capitals sort first.
fn next_spelling(name: &str, after: &str) -> Option<String> {
    let pairs = name.bytes().zip(after.bytes());
    let common = pairs.take_while(|(a, b)| a.eq_ignore_ascii_case(b)).count();
    (0..=common).rev().find_map(|at| {
        let (own, other) = (name.as_bytes().get(at)?, after.as_bytes().get(at));
        let cases = [own.to_ascii_uppercase(), own.to_ascii_lowercase()];
        let letter = cases.into_iter().find(|case| Some(case) > other)?;
        let rest = name.get(at + 1..)?.to_ascii_uppercase();
        Some(format!("{}{}{rest}", after.get(..at)?, char::from(letter)))
    })
}

/// Adds the similar names to the refusal of an unknown subject.
pub async fn with_hint(client: &Client, subject: &Subject, failure: Failure) -> Failure {
    let unknown = [
        reasons::AGENT_UNKNOWN,
        reasons::OWNER_UNKNOWN,
        reasons::GRANT_SET_UNKNOWN,
    ];
    if !unknown.contains(&failure.reason.as_str()) {
        return failure;
    }
    match tokio::time::timeout(HINT_TIMEOUT, look_up(client, subject)).await {
        Ok(Ok(found)) if !found.similar.is_empty() => {
            let similar = found.similar.join("` or `");
            let next = format!(
                "names are case-sensitive: did you mean `{similar}`? {}",
                failure.next
            );
            failure.next(next)
        }
        _ => failure,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_spelling_returns_the_next_case_variant_in_sort_order() {
        let spellings = ["A-B", "A-b", "a-B", "a-b"];
        let others = [
            "", "0", "A", "A-", "A-C", "A-Bx", "A.", "B", "_", "a-a", "a-c", "z",
        ];
        for after in spellings.into_iter().chain(others) {
            let expected = spellings.into_iter().find(|spelling| *spelling > after);
            assert_eq!(next_spelling("a-B", after).as_deref(), expected, "{after}");
        }
    }
}
