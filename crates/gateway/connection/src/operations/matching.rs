//! Matches operations against rules.

use chancery_credential::{
    Alternative, ArgumentLimit, ArgumentValues, ToolCalls, is_reserved_operation,
};

use super::{Api, Definition, Inspection, Operation, Prerequisite, Unclassified};
use crate::{Authority, Decision, Denial, HttpCall, Target, rule::has_origin};

/// Every operation needs a rule. `upstream` is `None` if the host does not matter.
pub(crate) fn decide<'a>(
    rules: &'a [ToolCalls],
    api: &Api,
    upstream: Option<&Authority>,
    operations: &[Operation],
) -> Decision<'a> {
    let (mut first, mut is_anonymous) = (None, false);
    for operation in operations {
        let find = |name: &str| {
            Matcher {
                api,
                upstream,
                operation,
            }
            .find(rules, name)
        };
        let rule = find(&operation.name).or_else(|why| {
            is_anonymous = true;
            operation
                .anonymous
                .as_deref()
                .and_then(|it| find(it).ok())
                .ok_or(why)
        });
        match rule {
            Ok(rule) => first = first.or(Some(rule)),
            Err(why) => return Decision::Deny(why),
        }
    }
    match first {
        Some(rule) if is_anonymous => Decision::AllowAnonymously(rule),
        Some(rule) => Decision::Allow(rule),
        None => Decision::Deny(Denial::NoRule),
    }
}

struct Matcher<'a> {
    api: &'a Api,
    upstream: Option<&'a Authority>,
    operation: &'a Operation,
}

impl Matcher<'_> {
    /// The first rule that allows the operation under this name.
    fn find<'r>(&self, rules: &'r [ToolCalls], name: &str) -> Result<&'r ToolCalls, Denial> {
        let definition = self
            .api
            .definition(name)
            .ok_or_else(|| Denial::Operation(name.to_owned()))?;
        let mut closest: Option<Vec<&ArgumentLimit>> = None;
        for rule in rules
            .iter()
            .filter(|it| it.actions.is_empty() && self.is_at_location(it))
        {
            if rule.allows_any_path() && !is_reserved_operation(name) {
                return Ok(rule);
            }
            // A limit on an argument that an operation lacks cannot be checked.
            let applies_to = |it: &Definition| {
                rule.names_operation(&it.name)
                    && rule
                        .arguments
                        .iter()
                        .all(|limit| it.argument(&limit.name).is_some())
            };
            if definition.implicit && self.api.definitions().any(applies_to) {
                return Ok(rule);
            }
            let mut implying = definition
                .implied_by
                .iter()
                .filter_map(|it| self.api.definition(it));
            if !applies_to(definition) && !implying.any(applies_to) {
                continue;
            }
            let limits = rule
                .arguments
                .iter()
                .filter(|it| definition.argument(&it.name).is_some());
            let exceeded: Vec<_> = limits.filter(|it| !self.is_within(it)).collect();
            if exceeded.is_empty() {
                return Ok(rule);
            }
            if closest.as_ref().is_none_or(|it| exceeded.len() < it.len()) {
                closest = Some(exceeded);
            }
        }
        let operation = name.to_owned();
        let Some(argument) = closest.and_then(|it| Some(it.first()?.name.clone())) else {
            return Err(Denial::Operation(operation));
        };
        Err(match self.operation.why_unknown(&argument) {
            Some(why) => Denial::UnknownArgument {
                operation,
                argument,
                why: why.clone(),
            },
            None if self.operation.arguments.contains_key(&argument) => Denial::Argument {
                operation,
                argument,
            },
            None => Denial::MissingArgument {
                operation,
                argument,
            },
        })
    }

    fn is_at_location(&self, rule: &ToolCalls) -> bool {
        rule.locations.is_empty()
            || !self.operation.is_at_other_host
                && self.upstream.is_none_or(|it| has_origin(rule, it))
    }

    fn is_within(&self, limit: &ArgumentLimit) -> bool {
        let (operation, name) = (self.operation, &limit.name);
        if operation.why_unknown(name).is_some()
            || operation.lookups.iter().any(|it| it.argument == *name)
        {
            return false;
        }
        if operation.prefix.as_ref() != Some(name) {
            return operation.any.contains(name) || limit.allows(&operation.arguments);
        }
        // Only a pattern with an open end matches every value that begins with a prefix.
        let mut limit = limit.clone();
        if let ArgumentValues::OneOf(values) = &mut limit.values {
            values.retain(|it| matches!(Alternative::decode(it), Alternative::Pattern(it) if it.ends_with('*')));
        }
        limit.allows(&operation.arguments)
    }
}

impl Prerequisite {
    pub(crate) fn calls(&self) -> impl Iterator<Item = HttpCall<'_>> {
        self.urls.iter().filter_map(|(upstream, path)| {
            Some(HttpCall {
                method: &self.method,
                upstream,
                target: Target::parse(path).ok()?,
            })
        })
    }

    pub(crate) fn is_allowed_by(&self, rule: &ToolCalls) -> bool {
        let has_method =
            rule.actions.is_empty() || rule.actions.iter().any(|it| it.as_str() == self.method);
        let is_everywhere = ToolCalls {
            actions: Vec::new(),
            ..rule.clone()
        }
        .allows_any_path()
            && rule.locations.is_empty();
        has_method && is_everywhere || self.calls().any(|call| call.is_allowed_by(rule))
    }
}

impl Inspection {
    /// How many bytes of the body a better inspection needs, after one that had `read` bytes.
    /// `usize::MAX` stands for all of them.
    #[must_use]
    pub fn wanted_bytes(&self, read: usize) -> Option<usize> {
        let wanted = |why: &Unclassified| match why {
            Unclassified::NeedsBody => Some(usize::MAX),
            // Doubling keeps the total work linear.
            Unclassified::NeedsMore => Some(read.saturating_mul(2).max(1)),
            Unclassified::NoRoute | Unclassified::Invalid(_) => None,
        };
        match &self.operations {
            Ok(operations) => operations
                .iter()
                .flat_map(|it| &it.unknown)
                .filter_map(|it| wanted(&it.1))
                .max(),
            Err(why) => wanted(why),
        }
    }

    /// The inspection if every opaque ID resolved favourably. `None` if there is no such ID.
    #[must_use]
    pub fn assuming_lookups(&self) -> Option<Self> {
        self.operations
            .iter()
            .flatten()
            .find(|it| !it.lookups.is_empty())?;
        let mut assumed = self.clone();
        for operation in assumed.operations.iter_mut().flatten() {
            operation
                .any
                .extend(operation.lookups.drain(..).map(|it| it.argument));
        }
        Some(assumed)
    }
}
