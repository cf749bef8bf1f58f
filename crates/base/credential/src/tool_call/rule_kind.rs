//! Compares and intersects lists of rules, for minting, delegation and changes of grants.

use super::{
    Alternative, ArgumentLimit, ArgumentValues, BASIC_TOOL_CALLS, MAX_ENTRIES, MAX_TOOL_CALLS,
    ToolCallRefusal, ToolCalls, are_extended_rules,
};
use crate::pattern::Pattern;
use crate::scope::Scope;

/// The prefix of the operations that return a credential or administer access. A rule must name such
/// an operation in full.
pub const RESERVED_OPERATIONS: &str = "admin.";

/// Whether this is something that a model provider does for an agent. A rule must name it in full.
#[must_use]
pub fn is_provider_operation(name: &str) -> bool {
    matches!(
        name.strip_prefix("provider."),
        Some("code" | "fetch" | "mcp" | "other" | "search")
    )
}

/// Whether no wildcard matches this operation.
#[must_use]
pub fn is_reserved_operation(name: &str) -> bool {
    name.starts_with(RESERVED_OPERATIONS) || is_provider_operation(name)
}

/// How an audience reads its rules. In both kinds, an empty list of rules sets no limits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RuleKind {
    /// A service or an MCP server, whose rules name tools.
    #[default]
    Tools,
    /// A connection to an HTTP API, whose rules name paths or operations.
    Http,
}

impl ToolCalls {
    /// Whether, at an HTTP API, the rule names paths rather than operations.
    #[must_use]
    pub fn is_path_rule(&self) -> bool {
        matches!(&self.tool.0, Pattern::Exact(it) | Pattern::Under(it) if it.starts_with('/'))
    }

    /// Whether the rule is `ANY /` or `tool=*`, at some or all of an HTTP API's hosts.
    #[must_use]
    pub fn allows_any_path(&self) -> bool {
        self.names_any_path() && !self.needs_approval()
    }

    fn names_any_path(&self) -> bool {
        let is_root = match &self.tool.0 {
            Pattern::Any => true,
            Pattern::Under(prefix) => &**prefix == "/",
            Pattern::Exact(_) => false,
        };
        is_root && self.actions.is_empty() && self.limits().is_empty()
    }

    /// Whether the rule's name or pattern matches an operation of an HTTP API.
    #[must_use]
    pub fn names_operation(&self, name: &str) -> bool {
        self.tool.0.matches(name)
            && (matches!(self.tool.0, Pattern::Exact(_)) || !is_reserved_operation(name))
    }

    /// Whether, at an HTTP API, the rule can allow only classified requests.
    #[must_use]
    pub fn is_operation_rule(&self) -> bool {
        !self.is_path_rule() && (self.tool.0 != Pattern::Any || !self.limits().is_empty())
    }

    pub(super) fn limit_of(&self, argument: &str) -> Option<&ArgumentValues> {
        self.arguments
            .iter()
            .find(|it| it.name == argument)
            .map(|it| &it.values)
    }
}

impl RuleKind {
    /// Whether each rule of `narrow` is covered by one of `wide`.
    #[must_use]
    pub fn covers(self, wide: &[ToolCalls], narrow: &[ToolCalls]) -> bool {
        wide.is_empty() || !narrow.is_empty() && self.excess(wide, narrow).is_none()
    }

    /// Finds the first rule of `narrow` that no rule of `wide` covers, and returns how it exceeds
    /// the closest one.
    #[must_use]
    pub fn excess(self, wide: &[ToolCalls], narrow: &[ToolCalls]) -> Option<ToolCallRefusal> {
        wide.first()?;
        narrow.iter().find_map(|narrow| {
            let mut closest = None;
            for wide in wide.iter().filter(|wide| self.covers_tool(wide, narrow)) {
                closest = Some(self.exceeded_limit(wide, narrow)?);
            }
            closest.or_else(|| Some(ToolCallRefusal::Tool(narrow.tool.to_string())))
        })
    }

    /// The rules that allow what both lists allow, or `None` if that is nothing. Paths other than
    /// `ANY /` have nothing in common with operations. What does not fit a token is left out.
    #[must_use]
    pub fn intersect(self, one: &[ToolCalls], other: &[ToolCalls]) -> Option<Vec<ToolCalls>> {
        if one.is_empty() || other.is_empty() {
            return Some([one, other].concat());
        }
        let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (a, b)));
        let mut overlaps: Vec<_> = pairs
            .filter_map(|(a, b)| self.overlap(a, b))
            .flatten()
            .collect();
        // Rules that survive unchanged are the last to be left out.
        overlaps.sort_by_cached_key(|it| !one.contains(it) && !other.contains(it));
        let mut common = widest(overlaps, MAX_TOOL_CALLS, |a, b| self.covers_rule(a, b));
        // An older verifier that accepts both lists must accept the result.
        let has_operations = self != Self::Tools && common.iter().all(ToolCalls::is_operation_rule);
        if !has_operations && !are_extended_rules(one) && !are_extended_rules(other) {
            common.truncate(BASIC_TOOL_CALLS);
        }
        common.sort();
        (!common.is_empty()).then_some(common)
    }

    pub(super) fn covers_rule(self, wide: &ToolCalls, narrow: &ToolCalls) -> bool {
        self.covers_tool(wide, narrow) && self.exceeded_limit(wide, narrow).is_none()
    }

    fn covers_tool(self, wide: &ToolCalls, narrow: &ToolCalls) -> bool {
        match (self, &wide.tool.0, &narrow.tool.0) {
            (Self::Tools, wide, narrow) => wide.covers(narrow),
            (_, _, Pattern::Exact(name)) if is_reserved_operation(name) => wide.tool == narrow.tool,
            _ if wide.names_any_path() => true,
            // A path prefix also matches itself.
            (_, Pattern::Under(prefix), Pattern::Exact(path)) if wide.is_path_rule() => {
                path.starts_with(&**prefix)
            }
            (_, wide, narrow) => wide.covers(narrow),
        }
    }

    fn covers_action(self, wide: &Scope, narrow: &Scope) -> bool {
        wide == narrow || self != Self::Tools && (wide.as_str(), narrow.as_str()) == ("GET", "HEAD")
    }

    fn exceeded_limit(self, wide: &ToolCalls, narrow: &ToolCalls) -> Option<ToolCallRefusal> {
        if !covers_list(&wide.actions, &narrow.actions, |a, b| {
            self.covers_action(a, b)
        }) {
            return Some(ToolCallRefusal::Action);
        }
        if !covers_list(&wide.locations, &narrow.locations, |a, b| a == b) {
            return Some(ToolCallRefusal::Location);
        }
        let exceeded = wide.arguments.iter().find(|limit| {
            !narrow
                .limit_of(&limit.name)
                .is_some_and(|it| limit.values.covers(it))
        });
        exceeded.map(|limit| ToolCallRefusal::Argument(limit.name.clone()))
    }

    /// The intersection of two rules. It takes several rules if an argument's values do.
    fn overlap(self, one: &ToolCalls, other: &ToolCalls) -> Option<Vec<ToolCalls>> {
        if self.covers_rule(one, other) {
            return Some(vec![other.clone()]);
        }
        if self.covers_rule(other, one) {
            return Some(vec![one.clone()]);
        }
        let named = match (self.covers_tool(one, other), self.covers_tool(other, one)) {
            (true, true) if other.names_any_path() => one,
            (true, _) => other,
            (_, true) => one,
            _ => return None,
        };
        let mut rules = vec![ToolCalls {
            tool: named.tool.clone(),
            actions: common_list(&one.actions, &other.actions, |a, b| {
                self.covers_action(a, b)
            })?,
            locations: common_list(&one.locations, &other.locations, |a, b| a == b)?,
            arguments: Vec::new(),
        }];
        let mut limits: Vec<_> = one.arguments.iter().chain(&other.arguments).collect();
        limits.sort();
        limits.dedup_by(|a, b| a.name == b.name);
        if limits.len() > MAX_ENTRIES
            || self != Self::Tools
                && named.is_path_rule()
                && !limits.iter().all(|it| it.is_approval())
        {
            return None;
        }
        for limit @ ArgumentLimit { name, values } in limits {
            let choices = match (one.limit_of(name), other.limit_of(name)) {
                (Some(one), Some(other)) if !limit.is_approval() => one.intersect(other),
                _ => vec![values.clone()],
            };
            let repeated = choices
                .iter()
                .flat_map(|it| rules.iter().map(move |rule| (rule, it)));
            let extended = repeated.take(MAX_TOOL_CALLS).map(|(rule, values)| {
                let (mut rule, name, values) = (rule.clone(), name.clone(), values.clone());
                rule.arguments.push(ArgumentLimit { name, values });
                rule
            });
            rules = extended.collect();
        }
        Some(rules)
    }
}

impl ArgumentValues {
    fn covers(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::OneOf(wide), Self::OneOf(narrow)) => narrow
                .iter()
                .all(|it| wide.iter().any(|wide| covers_entry(wide, it))),
            (Self::Between(least, most), Self::Between(from, to)) => least <= from && to <= most,
            (Self::OneOf(wide), Self::Between(from, to)) => {
                from == to && integers(wide).any(|it| it == *from)
            }
            // A literal also matches a string.
            (Self::Between(..), Self::OneOf(_)) => false,
        }
    }

    /// The sets whose union is the intersection.
    fn intersect(&self, other: &Self) -> Vec<Self> {
        match (self, other) {
            (Self::OneOf(one), Self::OneOf(other)) => {
                let pairs = one.iter().flat_map(|a| other.iter().map(move |b| (a, b)));
                let common = pairs
                    .filter_map(|(a, b)| Alternative::decode(a).intersect(Alternative::decode(b)));
                let common = widest(common, 2 * MAX_ENTRIES, |a, b| covers_entry(a, b));
                common
                    .chunks(MAX_ENTRIES)
                    .map(|it| Self::OneOf(it.to_vec()))
                    .collect()
            }
            (&Self::Between(least, most), &Self::Between(from, to)) => {
                let (least, most) = (least.max(from), most.min(to));
                Vec::from_iter((least <= most).then_some(Self::Between(least, most)))
            }
            (Self::OneOf(list), Self::Between(least, most))
            | (Self::Between(least, most), Self::OneOf(list)) => {
                let within = integers(list).filter(|it| (*least..=*most).contains(it));
                within.map(|it| Self::Between(it, it)).collect()
            }
        }
    }
}

fn covers_entry(wide: &str, narrow: &str) -> bool {
    Alternative::decode(wide).covers(Alternative::decode(narrow))
}

/// The listed integers that a float represents exactly.
fn integers(list: &[String]) -> impl Iterator<Item = u64> {
    let numbers = list
        .iter()
        .filter_map(|it| it.parse::<serde_json::Number>().ok()?.as_u64());
    numbers.filter(|it| *it < 1 << 53)
}

/// The first `limit` items that no other item covers.
fn widest<T>(
    items: impl IntoIterator<Item = T>,
    limit: usize,
    covers: impl Fn(&T, &T) -> bool,
) -> Vec<T> {
    let mut kept: Vec<T> = Vec::new();
    for item in items {
        if !kept.iter().any(|it| covers(it, &item)) {
            let position = kept.iter().position(|it| covers(&item, it));
            kept.retain(|it| !covers(&item, it));
            kept.insert(position.unwrap_or(kept.len()), item);
            // The spare capacity holds items that fit once a wider one replaces several others.
            kept.truncate(2 * limit);
        }
    }
    kept.truncate(limit);
    kept
}

/// An empty list allows anything.
fn covers_list<T>(wide: &[T], narrow: &[T], covers: impl Fn(&T, &T) -> bool) -> bool {
    let is_covered = |it: &T| wide.iter().any(|wide| covers(wide, it));
    wide.is_empty() || !narrow.is_empty() && narrow.iter().all(is_covered)
}

fn common_list<T: Clone>(
    one: &[T],
    other: &[T],
    covers: impl Fn(&T, &T) -> bool,
) -> Option<Vec<T>> {
    if one.is_empty() || other.is_empty() {
        return Some([one, other].concat());
    }
    let is_in = |list: &[T], item: &T| list.iter().any(|wide| covers(wide, item));
    let common = one
        .iter()
        .chain(other)
        .filter(|it| is_in(one, it) && is_in(other, it));
    Some(widest(common.cloned(), MAX_ENTRIES, &covers)).filter(|it| !it.is_empty())
}
