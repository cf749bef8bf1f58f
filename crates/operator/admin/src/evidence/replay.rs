//! Decides whether rules would have allowed a recorded call.
//!
//! A record lacks scopes, most arguments and usually the path. So a call is decided twice, with the
//! worst and with the best values for what is missing.

use std::{slice, sync::Arc};

use chancery_client::v1;
use chancery_connection::{
    AUDIENCE_PREFIX, Authority, Call, Decision, decide,
    operations::{Api, Kind, Operation},
    rule_from_message,
};
use chancery_credential::{RuleKind, ToolCalls};
use serde_json::Number;

use super::call::{RecordedCall, RecordedOperation};
use crate::{
    Failure,
    connection::operations::Catalog,
    grant::{audience, needs_approval},
};

/// The operation that allows a download without the connection's credential.
pub(super) const ANONYMOUS_READ: &str = "public.read";

/// The result of a replay. `min` requires both of two verdicts, and `max` either.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Refused,
    /// It depends on something that was not recorded.
    Unknown,
    Allowed,
}

impl Verdict {
    const fn of(is_certain: bool, is_possible: bool) -> Self {
        match (is_certain, is_possible) {
            (true, _) => Self::Allowed,
            (_, true) => Self::Unknown,
            _ => Self::Refused,
        }
    }
}

/// What checks the calls to an audience.
pub enum Enforcer {
    Service,
    Mcp,
    Http(Arc<Api>),
}

/// Whether a name or a prefix that ends in `*` matches all that another does.
pub fn covers(wide: &str, narrow: &str) -> bool {
    wide.strip_suffix('*')
        .map_or(wide == narrow, |prefix| narrow.starts_with(prefix))
}

/// Whether a grant is valid at `now`, in seconds since the Unix epoch.
pub const fn is_active(grant: &v1::Grant, now: u64) -> bool {
    grant.from <= now && (grant.until == 0 || now < grant.until)
}

/// A grant's rules, as they apply to calls that have any approval that they need.
pub(super) fn rules_of(grant: &v1::Grant) -> Vec<ToolCalls> {
    grant
        .tool_calls
        .iter()
        .filter_map(rule_from_message)
        .map(|it| it.with_approval(false))
        .collect()
}

impl Enforcer {
    pub fn of(catalog: &Catalog, audience: &str) -> Result<Self, Failure> {
        let name = audience.strip_prefix(AUDIENCE_PREFIX).unwrap_or_default();
        Ok(match catalog.spec(name) {
            None => Self::Service,
            Some(_) => catalog.api(name)?.map_or(Self::Mcp, Self::Http),
        })
    }

    /// Whether the grants `after` allow a call that one of the grants `before` allowed. A call that
    /// is already refused loses nothing, and counts as allowed.
    pub fn compare(
        &self,
        before: &[v1::Grant],
        after: &[v1::Grant],
        call: &RecordedCall,
    ) -> Verdict {
        let depth = |it: &v1::Grant| it.depth.unwrap_or(u32::MAX);
        let replaces = |old: &v1::Grant, new: &v1::Grant| {
            let has_scopes = !matches!(self, Self::Service)
                || old
                    .scopes
                    .iter()
                    .all(|it| new.scopes.iter().any(|wide| covers(wide, it)));
            let has_terms = has_scopes
                && (new.bearer || !old.bearer)
                && (needs_approval(old) || !needs_approval(new))
                && (call.principals.len() < 2 || depth(new) >= depth(old));
            let verdict = match self.grant_verdict(new, call) {
                Verdict::Unknown
                    if self
                        .kind()
                        .covers(&rules_of(new), &self.relevant(&rules_of(old), call)) =>
                {
                    Verdict::Allowed
                }
                verdict => verdict,
            };
            verdict.min(Verdict::of(has_terms, true))
        };
        let sources = before
            .iter()
            .filter(|it| self.grant_verdict(it, call) != Verdict::Refused);
        let verdicts = sources.map(|old| {
            after
                .iter()
                .map(|new| replaces(old, new))
                .max()
                .unwrap_or(Verdict::Refused)
        });
        verdicts.min().unwrap_or(Verdict::Allowed)
    }

    /// Whether a grant's audience and rules allow the call.
    pub fn grant_verdict(&self, grant: &v1::Grant, call: &RecordedCall) -> Verdict {
        let has_audience = match self {
            Self::Service => covers(audience(grant), &call.audience),
            Self::Mcp | Self::Http(_) => audience(grant) == call.audience,
        };
        if has_audience {
            self.verdict(&rules_of(grant), call)
        } else {
            Verdict::Refused
        }
    }

    pub(super) const fn kind(&self) -> RuleKind {
        match self {
            Self::Http(_) => RuleKind::Http,
            Self::Service | Self::Mcp => RuleKind::Tools,
        }
    }

    pub(super) fn verdict(&self, rules: &[ToolCalls], call: &RecordedCall) -> Verdict {
        match (self, call.mcp_name()) {
            (Self::Http(api), _) => {
                let by_path = rules.iter().map(|it| path_verdict(it, call));
                by_path.fold(operations_verdict(api, rules, call), Verdict::max)
            }
            (Self::Service, _) if rules.is_empty() => Verdict::Allowed,
            // A service may check its rules against something other than the name that it reports.
            (Self::Service, _) if call.method != "tools/call" => {
                tool_verdict(rules, &call.tool).max(Verdict::Unknown)
            }
            (Self::Service, _) => tool_verdict(rules, &call.tool),
            // It needs a rule of its own only for some parameters.
            (Self::Mcp, Some(name @ "subscriptions/listen")) => {
                tool_verdict(rules, name).max(Verdict::of(false, !rules.is_empty()))
            }
            (Self::Mcp, Some(name)) => tool_verdict(rules, name),
            (Self::Mcp, None) => Verdict::of(!rules.is_empty(), false),
        }
    }

    /// The rules that may have allowed the call, or one of its operations.
    pub(super) fn relevant(&self, rules: &[ToolCalls], call: &RecordedCall) -> Vec<ToolCalls> {
        let parts = call.parts();
        let is_relevant = |rule: &&ToolCalls| {
            rule.is_path_rule() && call.has_further_paths()
                || parts
                    .iter()
                    .any(|it| self.verdict(slice::from_ref(*rule), it) != Verdict::Refused)
        };
        rules.iter().filter(is_relevant).cloned().collect()
    }
}

fn tool_verdict(rules: &[ToolCalls], name: &str) -> Verdict {
    let verdicts = rules.iter().map(|rule| {
        let is_named = covers(&rule.tool.to_string(), name);
        let is_unlimited =
            rule.arguments.is_empty() && rule.actions.is_empty() && rule.locations.is_empty();
        Verdict::of(is_named && is_unlimited, is_named || name.is_empty())
    });
    verdicts.max().unwrap_or(Verdict::Refused)
}

fn host_verdict(rule: &ToolCalls, call: &RecordedCall) -> Verdict {
    let host = call.host.parse::<Authority>().ok();
    let mut hosts = rule.locations.iter().filter_map(|it| {
        it.as_str()
            .strip_prefix("https://")?
            .parse::<Authority>()
            .ok()
    });
    Verdict::of(
        rule.locations.is_empty() || hosts.any(|it| Some(it) == host),
        host.is_none(),
    )
}

fn path_verdict(rule: &ToolCalls, call: &RecordedCall) -> Verdict {
    let is_method = |it: &str| it == call.method || it == "GET" && call.method == "HEAD";
    let has_method =
        rule.actions.is_empty() || rule.actions.iter().any(|it| is_method(it.as_str()));
    if rule.is_operation_rule() || !rule.arguments.is_empty() || !has_method || call.is_hosted() {
        return Verdict::Refused;
    }
    let (allowed, known) = (rule.tool.to_string(), call.path_pattern());
    Verdict::of(covers(&allowed, known), covers(known, &allowed))
        .min(host_verdict(rule, call))
        .min(Verdict::of(
            rule.allows_any_path() || !call.has_further_paths(),
            true,
        ))
}

fn operations_verdict(api: &Api, rules: &[ToolCalls], call: &RecordedCall) -> Verdict {
    let rules = Vec::from_iter(
        rules
            .iter()
            .filter(|it| host_verdict(it, call) != Verdict::Refused)
            .cloned(),
    );
    let allows = |is_best_case: bool| {
        let operations = call
            .operations
            .iter()
            .map(|it| restore(api, it, call.is_anonymous, is_best_case));
        let operations = operations
            .collect::<Option<Vec<_>>>()
            .filter(|it| !it.is_empty())?;
        let decision = decide(
            &rules,
            &Call::Operations {
                http: None,
                api,
                operations: &operations,
            },
        );
        Some(!matches!(decision, Decision::Deny(_)))
    };
    match allows(false).zip(allows(true)) {
        Some((worst, best)) => Verdict::of(worst, best),
        None => Verdict::of(false, rules.iter().any(ToolCalls::is_operation_rule)),
    }
}

/// The operation as the gateway may have seen it. `None` if it is no longer defined.
fn restore(
    api: &Api,
    recorded: &RecordedOperation,
    is_anonymous: bool,
    is_best_case: bool,
) -> Option<Operation> {
    let mut operation = Operation::new(&recorded.name);
    for argument in &api.definition(&recorded.name)?.arguments {
        let name = argument.name.as_str();
        operation = match recorded.resources.get(name) {
            _ if recorded.is_handshake => operation.with_any(name),
            Some(Some(text)) => match text.parse::<Number>() {
                Ok(number) if argument.kind == Kind::Number => operation.with(name, number),
                _ => operation.with(name, text.as_str()),
            },
            None if argument.is_resource => operation,
            _ if is_best_case => operation.with_any(name),
            _ => operation.with_unknown(name, "it was not recorded"),
        };
    }
    operation.prefix = recorded
        .prefix()
        .filter(|it| operation.arguments.contains_key(*it))
        .map(str::to_owned);
    // Only GitHub knows whether a repository is public.
    if recorded.name == "contents.read" && (is_anonymous || is_best_case) {
        operation = operation.or_anonymously(ANONYMOUS_READ);
    }
    Some(operation)
}
