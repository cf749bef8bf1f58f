//! Findings as events of the Open Cybersecurity Schema Framework:
//! <https://schema.ocsf.io/1.3.0/classes/detection_finding>.

use std::time::{SystemTime, UNIX_EPOCH};

use chancery_admin::time::Moment;
use chancery_client::v1;
use serde_json::{Value, json};

const VERSION: &str = "1.3.0";
const CATEGORY: (u64, &str) = (2, "Findings");
const CLASS: (u64, &str) = (2004, "Detection Finding");

/// Converts a finding to an OCSF Detection Finding. `changed` is when an already reported finding
/// was seen to change.
pub fn detection_finding(finding: &v1::Finding, changed: Option<SystemTime>) -> Value {
    let changed = changed.and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    let changed_ms = changed.and_then(|since| u64::try_from(since.as_millis()).ok());
    let (activity_id, activity, time) = match (finding.closed_ms, changed_ms) {
        (Some(closed_ms), _) => (3, "Close", closed_ms),
        (None, Some(changed_ms)) => (2, "Update", changed_ms),
        (None, None) => (1, "Create", finding.raised_ms),
    };
    let (status_id, status) = match (finding.closed_ms, finding.safe) {
        (None, _) => (1, "New"),
        (Some(_), true) => (3, "Suppressed"),
        (Some(_), false) => (4, "Resolved"),
    };
    let (severity_id, severity) = match finding.alert {
        true => (4, "High"),
        false => (2, "Low"),
    };
    let mut event = json!({
        "category_uid": CATEGORY.0,
        "category_name": CATEGORY.1,
        "class_uid": CLASS.0,
        "class_name": CLASS.1,
        "activity_id": activity_id,
        "activity_name": activity,
        "type_uid": CLASS.0 * 100 + activity_id,
        "type_name": format!("{}: {activity}", CLASS.1),
        "time": time,
        "severity_id": severity_id,
        "severity": severity,
        "status_id": status_id,
        "status": status,
        "message": format!("{} {}", finding.agent, finding.what).trim_start(),
        "finding_info": {
            "uid": finding.number.to_string(),
            "title": title(&finding.signal),
            "desc": finding.what,
            "created_time": finding.raised_ms,
            "modified_time": time,
            "analytic": {
                "uid": finding.signal,
                "type_id": 1,
                "type": "Rule",
            },
        },
        "metadata": {
            "version": VERSION,
            "product": { "name": "Chancery", "vendor_name": "Chancery" },
        },
    });
    let Some(attributes) = event.as_object_mut() else {
        return event;
    };
    if let (Some(tokens), Some(until_ms)) = (finding.slowed_to, finding.slowed_until_ms) {
        let until = Moment::format(until_ms);
        let throttled =
            format!("throttled to {tokens} tokens or calls per five minutes, until {until}");
        attributes.insert("status_detail".to_owned(), throttled.into());
    }
    // A finding about many agents names none.
    if !finding.agent.is_empty() {
        attributes.extend(about(&finding.agent));
    }
    event
}

/// The OCSF attributes in which detection rules look for the agent: as affected resource, actor and
/// observable.
fn about(agent: &str) -> [(String, Value); 3] {
    let id = agent.strip_prefix("spiffe://").unwrap_or(agent);
    let name = id.split_once('/').map_or(id, |(_, name)| name);
    let user = json!({ "uid": agent, "name": name, "type_id": 99, "type": "Agent" });
    let observable = json!({
        "name": "resources.uid",
        "type_id": 10,
        "type": "Resource UID",
        "value": agent,
    });
    [
        (
            "resources".to_owned(),
            json!([{ "uid": agent, "name": name, "type": "Agent" }]),
        ),
        (
            "evidences".to_owned(),
            json!([{ "actor": { "user": user } }]),
        ),
        ("observables".to_owned(), json!([observable])),
    ]
}

/// The alert title for a kind of anomaly signal.
fn title(signal: &str) -> &str {
    match signal {
        "pace" => "Agent minted tokens far faster than its recent peak",
        "call-pace" => "Agent made calls far faster than its recent peak",
        "refused-calls" => "Services refused many of the agent's calls",
        "new-audience" => "Agent used a service for the first time",
        "new-grant" => "Agent used a grant for the first time",
        "new-key" => "Agent used a key for the first time",
        "new-network" => "Agent called from a network for the first time",
        "new-delegator" => "Agent acted for a new subject for the first time",
        "probing" => "Agent requested access that it is not granted",
        "woke" => "Agent minted a token after a month of inactivity",
        "former-key" => "Agent's removed key was used",
        "two-places" => "Instance's key was used from two addresses",
        "slowed" => "Agent was throttled by an operator",
        // A signal from a newer release is shown by its name.
        signal => signal,
    }
}
