//! Finds verifiers that may accept a revoked token, ignore a throttle, or leave calls out of the
//! call log. Commands use this to warn about those verifiers and their audiences.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use chancery_client::{
    Client,
    v1::{self, IntrospectedCalls, subject::Subject},
};
use serde::{Deserialize, Serialize};

const TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of audiences or services that one message lists by name.
const MAX_NAMED: usize = 5;

/// What a command's output leads the user to expect. For example, revoking a token implies that no
/// verifier accepts it. Some verifiers may not meet this guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// The call log has every call.
    Recording,
    /// A throttle limits every call.
    Throttling,
    /// No verifier accepts a revoked token.
    Revocation,
}

/// Why a verifier may not meet the guarantee (`Guarantee`) that a command implies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// No service is registered for the audience, so its tokens can be verified only with the JWKS.
    JwksOnly,
    /// Like `JwksOnly`, but the audience's tokens also have a status list.
    StatusList,
    /// The service has no subscription to a node, and has not introspected a token.
    NotConnected,
    /// The service is configured to report its own calls, but has no subscription to a node.
    SelfReported,
    /// The service introspects, and is exempt from throttles.
    IntrospectionWithoutThrottles,
    /// The service introspects, and may cache the answers.
    IntrospectionCache,
    /// The service asks the nodes, so it refuses new calls with a revoked token. But calls that are
    /// already running continue until it next asks.
    RunningWork,
    /// The cluster did not say how some tokens are verified.
    Unknown,
}

/// A group of audiences and verifiers that may not meet a `Guarantee`, all for the same reason
/// (`kind`).
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotCovered {
    pub kind: Kind,
    pub audiences: BTreeSet<String>,
    /// The services and agents that verify tokens for these audiences, such as `service:ledger`.
    pub verifiers: BTreeSet<String>,
    /// The consequence, as text for the user.
    pub effect: String,
}

/// Returns the verifiers of `subject`'s tokens that may not meet `promise`. If `audience` is given,
/// only that audience is checked.
///
/// This never fails, because the calling command has already done its work. An error is returned as
/// an entry of `Kind::Unknown`.
pub async fn not_covered(
    client: &Client,
    subject: Subject,
    audience: Option<&str>,
    promise: Guarantee,
) -> Vec<NotCovered> {
    not_covered_in(client, request(subject), audience, promise).await
}

/// Returns the verifiers that may still accept the tokens that a command has revoked, or `None` if
/// it has revoked none.
pub async fn not_covered_after(
    client: &Client,
    committed: &v1::Committed,
) -> Option<Vec<NotCovered>> {
    let request = v1::ListCoverageRequest {
        subject: Some(committed.revoked.clone()?),
        audiences: committed.revoked_audiences.clone(),
    };
    Some(not_covered_in(client, request, None, Guarantee::Revocation).await)
}

async fn not_covered_in(
    client: &Client,
    request: v1::ListCoverageRequest,
    audience: Option<&str>,
    promise: Guarantee,
) -> Vec<NotCovered> {
    let mut listed = match tokio::time::timeout(TIMEOUT, client.send(request)).await {
        Ok(Ok(listed)) => listed,
        Ok(Err(error)) => return vec![unknown(error.reason().unwrap_or("no node answered"))],
        Err(_) => return vec![unknown("no node answered in time")],
    };
    if let Some(audience) = audience {
        let is_listed = listed.audiences.iter().any(|it| it.audience == audience);
        let matches = |pattern: &str| match pattern.strip_suffix('*') {
            Some(prefix) => !is_listed && audience.starts_with(prefix),
            None => pattern == audience,
        };
        listed.audiences.retain(|it| matches(&it.audience));
    }
    classify(&listed, promise)
}

/// Asks the cluster how the tokens for each of the subject's audiences are verified.
pub async fn list(
    client: &Client,
    subject: Subject,
) -> Result<v1::ListCoverageResponse, chancery_client::Error> {
    client.send(request(subject)).await
}

fn request(subject: Subject) -> v1::ListCoverageRequest {
    v1::ListCoverageRequest {
        subject: Some(v1::Subject {
            subject: Some(subject),
        }),
        audiences: Vec::new(),
    }
}

fn unknown(why: &str) -> NotCovered {
    NotCovered {
        kind: Kind::Unknown,
        audiences: BTreeSet::new(),
        verifiers: BTreeSet::new(),
        effect: format!("any further services that check only the JWKS or cache answers; {why}"),
    }
}

fn classify(listed: &v1::ListCoverageResponse, promise: Guarantee) -> Vec<NotCovered> {
    let mut kinds = BTreeMap::new();
    let mut add = |kind: Kind, audience: &str, verifier: Option<&String>| {
        let entry = kinds.entry(kind).or_insert_with(|| NotCovered {
            kind,
            effect: effect(kind, promise).to_owned(),
            ..unknown("")
        });
        entry.audiences.insert(audience.to_owned());
        entry.verifiers.extend(verifier.cloned());
    };
    for coverage in &listed.audiences {
        match (&*coverage.verifiers, coverage.status_list) {
            ([], false) => add(Kind::JwksOnly, &coverage.audience, None),
            ([], true) => add(Kind::StatusList, &coverage.audience, None),
            _ => {}
        }
        for verifier in &coverage.verifiers {
            if let Some(kind) = kind_of(verifier, promise) {
                add(kind, &coverage.audience, Some(&verifier.principal));
            }
        }
    }
    let mut all = Vec::from_iter(kinds.into_values());
    if listed.omitted > 0 {
        all.push(unknown(&format!(
            "{} audiences were not checked",
            listed.omitted
        )));
    }
    if !listed.unanswered_nodes.is_empty() && !listed.audiences.is_empty() {
        let nodes = listed.unanswered_nodes.join(", ");
        all.push(unknown(&format!("{nodes} could not be asked for them")));
    }
    all
}

fn kind_of(verifier: &v1::VerifierUse, promise: Guarantee) -> Option<Kind> {
    let is_subscribed = match promise {
        Guarantee::Revocation => verifier.watches_revocations,
        Guarantee::Recording | Guarantee::Throttling => verifier.watches_call_policy,
    };
    if !verifier.introspects && verifier.verifies_directly {
        return (promise == Guarantee::Revocation).then_some(Kind::RunningWork);
    }
    if !verifier.introspects {
        return (!is_subscribed).then_some(Kind::NotConnected);
    }
    match (promise, verifier.introspection.unwrap_or_default().calls()) {
        (Guarantee::Revocation, _) => Some(Kind::IntrospectionCache),
        (_, IntrospectedCalls::SelfReported) => (!is_subscribed).then_some(Kind::SelfReported),
        (Guarantee::Recording, _)
        | (_, IntrospectedCalls::Throttle | IntrospectedCalls::Unspecified) => {
            Some(Kind::IntrospectionCache)
        }
        (Guarantee::Throttling, _) => Some(Kind::IntrospectionWithoutThrottles),
    }
}

const fn effect(kind: Kind, promise: Guarantee) -> &'static str {
    use Guarantee::{Recording, Revocation, Throttling};
    match (kind, promise) {
        (Kind::JwksOnly | Kind::StatusList, Recording) => {
            "no service is registered, and verifiers that use only the JWKS report no calls"
        }
        (Kind::JwksOnly | Kind::StatusList, Throttling) => {
            "no service is registered, and verifiers that use only the JWKS throttle no calls"
        }
        (Kind::JwksOnly, Revocation) => {
            "no service is registered, and verifiers that use only the JWKS accept a token until it expires"
        }
        (Kind::StatusList, Revocation) => {
            "verifiers accept a token until they fetch its status list again, within two minutes"
        }
        (Kind::NotConnected, Recording) => {
            "no SDK is connected, and no running node has seen an introspection in the last day; calls that the service checks with the JWKS or by polling are not recorded"
        }
        (Kind::NotConnected, Throttling) => {
            "no SDK is connected, and no running node has seen an introspection in the last day; calls that the service checks with the JWKS or by polling are not throttled"
        }
        (Kind::NotConnected, Revocation) => {
            "the service is not subscribed; unless it asks a node about each call, it accepts a token until its next poll, or until the token expires if it uses only the JWKS"
        }
        (Kind::SelfReported, _) => {
            "nodes neither record nor throttle the service's introspections, and no SDK is connected to do it"
        }
        (Kind::IntrospectionWithoutThrottles, _) => {
            "the service introspects without throttles; enforce them with `chancery service update NAME --calls throttle`, or for an agent with `chancery audience put URL --calls throttle`"
        }
        (Kind::IntrospectionCache, Recording) => {
            "if the service caches the nodes' answers, calls that its cache answers are not recorded"
        }
        (Kind::IntrospectionCache, Throttling) => {
            "if the service caches the nodes' answers, calls that its cache answers are not throttled"
        }
        (Kind::IntrospectionCache, Revocation) => {
            "if the service caches the nodes' answers, it accepts a token until its cache expires"
        }
        (Kind::RunningWork, _) => {
            "the service already refuses new calls; its running work ends when it next asks a node, normally within two seconds"
        }
        (Kind::Unknown, _) => "",
    }
}

impl NotCovered {
    /// One line for a person to read.
    pub fn sentence(&self) -> String {
        let named = match (some_of(&self.audiences), some_of(&self.verifiers)) {
            (None, _) => String::new(),
            (Some(audiences), None) => format!("{audiences}: "),
            (Some(audiences), Some(verifiers)) => format!("{audiences} at {verifiers}: "),
        };
        format!("not covered: {named}{}", self.effect)
    }
}

/// Joins the first few names, as in "a, b and 3 more". `None` if `names` is empty.
pub fn some_of(names: &BTreeSet<String>) -> Option<String> {
    let first = Vec::from_iter(names.iter().take(MAX_NAMED).map(String::as_str)).join(", ");
    match names.len() {
        0 => None,
        1..=MAX_NAMED => Some(first),
        count => Some(format!("{first} and {} more", count - MAX_NAMED)),
    }
}

#[cfg(test)]
mod tests {
    use super::{Kind::*, *};

    #[test]
    fn verifiers_are_classified_by_why_revocation_throttling_or_recording_may_miss_them() {
        let kinds = |[revocations, policy, introspects]: [bool; 3], calls: IntrospectedCalls| {
            let verifier = v1::VerifierUse {
                watches_revocations: revocations,
                watches_call_policy: policy,
                introspects,
                introspection: Some(v1::IntrospectionSettings {
                    checks: None,
                    calls: Some(calls.into()),
                }),
                ..Default::default()
            };
            [
                Guarantee::Recording,
                Guarantee::Throttling,
                Guarantee::Revocation,
            ]
            .map(|it| kind_of(&verifier, it))
        };
        let (record, own) = (IntrospectedCalls::Record, IntrospectedCalls::SelfReported);
        let (cache, absent) = (Some(IntrospectionCache), Some(NotConnected));
        assert_eq!(kinds([true, true, false], record), [None; 3]);
        assert_eq!(kinds([true, false, false], record), [absent, absent, None]);
        assert_eq!(kinds([false; 3], IntrospectedCalls::Throttle), [absent; 3]);
        assert_eq!(
            kinds([true; 3], record),
            [cache, Some(IntrospectionWithoutThrottles), cache]
        );
        assert_eq!(
            kinds([false, false, true], IntrospectedCalls::Throttle),
            [cache; 3]
        );
        assert_eq!(kinds([true; 3], own), [None, None, cache]);
        assert_eq!(
            kinds([false, false, true], own),
            [Some(SelfReported), Some(SelfReported), cache]
        );
    }
}
