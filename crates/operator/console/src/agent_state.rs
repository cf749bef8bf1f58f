//! The state of an agent, as lists and its own page show it.

use chancery_client::v1::{self, subject::Subject};

use crate::{
    pulse::Level,
    table::Badge,
    text::{short, span},
};

/// A registration that expires within this time needs attention, in seconds.
const EXPIRES_SOON_S: u64 = 14 * 86_400;

/// The badges of an agent, most severe first. `findings` may include those of other agents.
pub(crate) fn badges(agent: &v1::Agent, findings: &[v1::Finding], now: u64) -> Vec<Badge> {
    let id = id(agent);
    let mut open = (findings.iter()).filter(|it| it.agent == id && it.closed_ms.is_none());
    let warning = |text: &str| Badge::new(Level::Warning, text);
    let is_blocked = is_suspended(agent);
    let badges = [
        is_blocked.then(|| Badge::new(Level::Fault, "suspended")),
        (!is_blocked && !agent.suspensions.is_empty()).then(|| warning("grant set suspended")),
        expiry(agent.spec.as_ref().map_or(0, |spec| spec.expires_at), now),
        throttled_until(id, findings, now).map(|_| warning("throttled")),
        open.any(|finding| finding.alert).then(|| warning("alert")),
    ];
    let mut badges: Vec<_> = badges.into_iter().flatten().collect();
    if badges.is_empty() {
        badges.push(Badge::new(Level::Well, "active"));
    }
    badges
}

pub(crate) fn id(agent: &v1::Agent) -> &str {
    agent.spec.as_ref().map_or("", |spec| &spec.id)
}

/// Whether a suspension blocks all of the agent's mints. A grant set's suspension does not count.
pub(crate) fn is_suspended(agent: &v1::Agent) -> bool {
    let blocks_all = |it: &v1::Subject| !matches!(it.subject, Some(Subject::GrantSet(_)));
    agent.suspended || agent.suspensions.iter().any(blocks_all)
}

/// The badge of a registration that has expired or soon will. `at` is 0 if it never expires.
pub(crate) fn expiry(at: u64, now: u64) -> Option<Badge> {
    match at.saturating_sub(now) {
        _ if at == 0 => None,
        0 => Some(Badge::new(Level::Fault, "expired")),
        left @ ..=EXPIRES_SOON_S => {
            let text = format!("expires in {}", span(left));
            Some(Badge::new(Level::Warning, text))
        }
        _ => None,
    }
}

/// When the agent's active throttles end, in Unix seconds. `None` if it is not throttled.
pub(crate) fn throttled_until(id: &str, findings: &[v1::Finding], now: u64) -> Option<u64> {
    let open = (findings.iter()).filter(|it| it.agent == id && it.closed_ms.is_none());
    let ends = open.filter_map(|finding| Some(finding.slowed_until_ms? / 1_000));
    ends.max().filter(|until| *until > now)
}

/// The subjects of the suspensions that affect an agent.
pub(crate) fn suspensions(agent: &v1::Agent) -> Vec<String> {
    let name = |subject: &Subject| match subject {
        Subject::Agent(own) if own == id(agent) => "the agent itself".to_owned(),
        Subject::Agent(template) => format!("its template {}", short(template)),
        Subject::Owner(owner) => format!("its owner {owner}"),
        Subject::GrantSet(set) => format!("its grant set {set}"),
        Subject::Everything(_) => "everything".to_owned(),
    };
    let subjects = agent.suspensions.iter();
    subjects.flat_map(|it| &it.subject).map(name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_000_000;

    fn state(suspension: Option<Subject>, expires_at: u64, findings: &[v1::Finding]) -> String {
        let suspension = suspension.map(|it| v1::Subject { subject: Some(it) });
        let agent = v1::Agent {
            spec: Some(v1::AgentSpec {
                id: "a".to_owned(),
                expires_at,
                ..v1::AgentSpec::default()
            }),
            suspensions: suspension.into_iter().collect(),
            ..v1::Agent::default()
        };
        let badges = badges(&agent, findings, NOW).into_iter();
        badges.map(|badge| badge.1).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn badges_show_an_agents_suspension_expiry_and_active_throttle() {
        let throttle = |agent: &str, until: u64| v1::Finding {
            agent: agent.to_owned(),
            slowed_until_ms: Some(until * 1_000),
            ..v1::Finding::default()
        };
        let irrelevant = [throttle("b", NOW + 9), throttle("a", NOW)];
        assert_eq!(state(None, 0, &irrelevant), "active");
        let throttled = [throttle("a", NOW + 9)];
        assert_eq!(state(None, NOW, &throttled), "expired, throttled");
        assert_eq!(state(None, NOW + 60, &[]), "expires in 60 s");
        let (owner, set) = (Subject::Owner("o".into()), Subject::GrantSet("s".into()));
        assert_eq!(state(Some(owner), 0, &[]), "suspended");
        assert_eq!(state(Some(set), 0, &[]), "grant set suspended");
    }
}
