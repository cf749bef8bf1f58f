//! Validates a rule when a grant is written, and expands bundles.

use chancery_client::ToolLimit;
use chancery_credential::{
    Alternative, ArgumentLimit, ArgumentValues, RESERVED_OPERATIONS, ToolCalls,
};

use super::{Api, Argument, Bundle, Definition, Kind, hosted};
use crate::{Authority, rule_from_message};

/// Why a rule would not do what it says.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRule(String);

impl Api {
    /// The rules to store for a rule that a user wrote.
    ///
    /// # Errors
    /// The rule has an unknown name, or a limit that gateways cannot enforce.
    pub fn expand(&self, rule: &ToolCalls) -> Result<Vec<ToolCalls>, InvalidRule> {
        let name = rule.tool.to_string();
        let rules = match self.bundles().find(|it| it.name == name) {
            Some(bundle) => self.expand_bundle(bundle, rule),
            None => self.validated(rule.clone()).map(|it| vec![it]),
        };
        rules.map_err(InvalidRule)
    }

    pub(super) fn check_bundle(&self, bundle: &Bundle) -> Result<(), String> {
        if bundle.rules.is_empty() && bundle.fixed.is_empty() {
            return Err("it needs `rules`".to_owned());
        }
        for text in bundle.rules.iter().chain(&bundle.fixed) {
            self.validated(parse(text)?)?;
        }
        Ok(())
    }

    fn expand_bundle(
        &self,
        bundle: &Bundle,
        written: &ToolCalls,
    ) -> Result<Vec<ToolCalls>, String> {
        let name = &bundle.name;
        let mut rules = bundle
            .rules
            .iter()
            .map(|it| parse(it))
            .collect::<Result<Vec<_>, _>>()?;
        for limit in &written.arguments {
            let mut known = Vec::new();
            for rule in &mut rules {
                let arguments = self.named_by(rule).into_iter().flat_map(|it| &it.arguments);
                let names: Vec<_> = arguments.map(|it| it.name.as_str()).collect();
                if names.contains(&limit.name.as_str()) {
                    rule.arguments.retain(|it| it.name != limit.name);
                    rule.arguments.push(limit.clone());
                }
                known.extend(names);
            }
            if !known.contains(&limit.name.as_str()) {
                return Err(unknown_argument(name, &limit.name, known));
            }
        }
        let is_missing = |it: &&String| written.arguments.iter().all(|limit| limit.name != **it);
        if let Some(missing) = bundle.required.iter().find(is_missing) {
            return Err(format!(
                "`{name}` needs a limit on `{missing}`, as in `{name}({missing}=VALUE)`"
            ));
        }
        for text in &bundle.fixed {
            rules.push(parse(text)?);
        }
        for rule in &mut rules {
            if !written.locations.is_empty() {
                rule.locations.clone_from(&written.locations);
            }
            if !written.actions.is_empty() {
                return Err(format!("`{name}` cannot be limited by `action:`"));
            }
        }
        rules.into_iter().map(|it| self.validated(it)).collect()
    }

    fn named_by(&self, rule: &ToolCalls) -> Vec<&Definition> {
        (self.catalogs().flat_map(|it| it.definitions.values()))
            .filter(|it| rule.names_operation(&it.name))
            .collect()
    }

    fn validated(&self, mut rule: ToolCalls) -> Result<ToolCalls, String> {
        let name = rule.tool.to_string();
        if rule.arguments.is_empty() && (rule.is_path_rule() || name == "*") {
            return Ok(rule);
        }
        if rule.is_path_rule() {
            return Err(format!(
                "the path `{name}` has no arguments to limit: name an operation instead"
            ));
        }
        let definitions = self.named_by(&rule);
        if definitions.is_empty() {
            return Err(self.unknown_operation(&name));
        }
        if !rule.actions.is_empty() {
            return Err(format!("`{name}` cannot be limited by `action:`"));
        }
        for location in &rule.locations {
            let host = location
                .as_str()
                .strip_prefix("https://")
                .and_then(|it| it.parse::<Authority>().ok());
            if !host.is_some_and(|it| self.upstreams.contains(&it)) {
                return Err(format!(
                    "`{location}` must be `https://` and a host of the connection"
                ));
            }
        }
        hosted::check_hosts(&rule)?;
        rule.arguments.sort();
        let mut candidates = definitions.clone();
        for limit in &mut rule.arguments {
            candidates.retain(|it| !it.implicit && it.argument(&limit.name).is_some());
            let arguments: Vec<_> = candidates
                .iter()
                .filter_map(|it| it.argument(&limit.name))
                .collect();
            if arguments.is_empty() {
                let known = definitions
                    .iter()
                    .filter(|it| !it.implicit)
                    .flat_map(|it| &it.arguments);
                return Err(unknown_argument(
                    &name,
                    &limit.name,
                    known.map(|it| it.name.as_str()).collect(),
                ));
            }
            arguments.iter().try_for_each(|it| check_type(it, limit))?;
            if let ArgumentValues::OneOf(values) = &mut limit.values
                && arguments.iter().all(|it| it.ignores_case)
            {
                values.iter_mut().for_each(|it| it.make_ascii_lowercase());
            }
        }
        Ok(rule)
    }

    fn unknown_operation(&self, name: &str) -> String {
        let mut reserved = [RESERVED_OPERATIONS, "provider."].into_iter();
        if let Some(prefix) = reserved.find(|it| name.starts_with(it) && name.ends_with('*')) {
            return format!(
                "`{name}` matches nothing, because no wildcard covers `{prefix}`: name each operation"
            );
        }
        let known = self
            .definitions()
            .map(|it| &it.name)
            .chain(self.bundles().map(|it| &it.name));
        match known
            .map(|it| (strsim::damerau_levenshtein(name, it), it))
            .min()
        {
            None => format!(
                "the connection has no operations such as `{name}`: describe its routes, or allow a method and a path"
            ),
            Some((..=3, closest)) => {
                format!("there is no operation `{name}`: did you mean `{closest}`?")
            }
            Some(_) => format!("there is no operation `{name}`"),
        }
    }
}

fn parse(text: &str) -> Result<ToolCalls, String> {
    rule_from_message(&text.parse::<ToolLimit>()?.0)
        .ok_or_else(|| format!("`{text}` is not a valid rule"))
}

fn unknown_argument(operation: &str, name: &str, mut known: Vec<&str>) -> String {
    known.sort_unstable();
    known.dedup();
    match known.as_slice() {
        [] => format!("`{operation}` has no arguments, so `{name}` cannot be limited"),
        _ if known.contains(&name) => {
            format!("no operation of `{operation}` has all of these arguments")
        }
        _ => format!(
            "`{operation}` has no argument `{name}`: it has `{}`",
            known.join("`, `")
        ),
    }
}

fn check_type(argument: &Argument, limit: &ArgumentLimit) -> Result<(), String> {
    let is_number = |value: &String| match Alternative::decode(value) {
        Alternative::Literal(text) => text.parse::<serde_json::Number>().is_ok(),
        other => matches!(other, Alternative::Absent),
    };
    let name = &argument.name;
    match (argument.kind, &limit.values) {
        (Kind::Text, ArgumentValues::Between(..)) => {
            Err(format!("`{name}` is text: limit it with `=` or `~`"))
        }
        (Kind::Number, ArgumentValues::OneOf(values)) if !values.iter().all(is_number) => Err(
            format!("`{name}` is a number: limit it with `<=`, `>=` or a list of numbers"),
        ),
        _ => Ok(()),
    }
}
