//! A set of operations, and the matching of requests to their routes.

use std::{collections::BTreeMap, fmt};

use serde::Deserialize;
use serde_json::{Number, Value};

use super::{
    Operation, Request, Unclassified,
    fields::{self, Field, MAX_VALUES},
    operation::invalid,
    template::{Path, Template, normalized},
};

/// An operation that rules can name.
#[derive(Clone, Debug)]
pub struct Definition {
    /// The name, such as `refunds.create`.
    pub name: String,
    /// What it does.
    pub description: String,
    /// Whether it changes nothing.
    pub reads_only: bool,
    /// Whether any operation rule allows it, because clients cannot work without it.
    pub implicit: bool,
    /// The operations whose rules also allow this one, within their limits on its arguments.
    pub implied_by: Vec<String>,
    /// The arguments that rules can limit, sorted by name.
    pub arguments: Vec<Argument>,
    /// Its routes, as they are written.
    pub routes: Vec<String>,
}

/// An argument that rules can limit.
#[derive(Clone, Debug)]
pub struct Argument {
    /// The name.
    pub name: String,
    /// What it means.
    pub description: String,
    /// Its type.
    pub kind: Kind,
    /// Whether it names what the operation acts on, such as a repository.
    pub is_resource: bool,
    /// Whether values are compared in lower case.
    pub ignores_case: bool,
}

/// The type of an argument.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Limited by values and patterns.
    #[default]
    Text,
    /// Limited by values or a range.
    Number,
}

/// A named set of rules, which is expanded when a grant is written.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Bundle {
    /// The name, with a leading `@`.
    #[serde(skip)]
    pub name: String,
    /// What it allows.
    pub description: String,
    /// The arguments that a grant must limit.
    pub required: Vec<String>,
    /// The rules that receive the grant's limits.
    pub rules: Vec<String>,
    /// The rules that are added unchanged.
    pub fixed: Vec<String>,
}

impl Definition {
    /// The argument with this name.
    #[must_use]
    pub fn argument(&self, name: &str) -> Option<&Argument> {
        self.arguments.iter().find(|it| it.name == name)
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Text => "text",
            Self::Number => "number",
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct Catalog {
    pub(super) definitions: BTreeMap<String, Definition>,
    pub(super) bundles: Vec<Bundle>,
    /// The most specific route comes first.
    pub(super) routes: Vec<Route>,
    pub(super) base_paths: Vec<String>,
    pub(super) content_types: Vec<String>,
    /// If set, the only query parameters that a request may have besides those of its route.
    pub(super) parameters: Option<Vec<String>>,
}

#[derive(Debug)]
pub(super) struct Route {
    pub(super) operation: String,
    pub(super) template: Template,
    pub(super) sources: Vec<Source>,
}

/// Where one route has an argument.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) argument: String,
    pub(super) kind: Kind,
    pub(super) strip_prefix: String,
    pub(super) separator: Option<char>,
    /// What is joined to form the value. Empty if the route does not reveal it.
    pub(super) parts: Vec<Part>,
    /// Those of `parts`, and then from `first_also` on those that hold further values.
    pub(super) fields: Vec<Field>,
    pub(super) first_also: usize,
}

#[derive(Debug)]
pub(super) enum Part {
    Text(String),
    /// The index of a segment of the template.
    Variable(usize),
    /// An index into [`Source::fields`].
    Field(usize),
}

impl Catalog {
    /// The operations of the most specific routes that match. `mount` is a further base path.
    pub(super) fn route(
        &self,
        request: &Request<'_>,
        mount: Option<&str>,
    ) -> Result<Vec<Operation>, Unclassified> {
        let mounted = mount.and_then(|it| request.path.strip_prefix(it));
        for whole in std::iter::once(request.path).chain(mounted) {
            let paths = self
                .base_paths
                .iter()
                .filter_map(|it| whole.strip_prefix(it.as_str()));
            for path in paths.filter(|it| it.starts_with('/')) {
                let operations = self.route_path(request, path)?;
                if !operations.is_empty() {
                    return Ok(operations);
                }
            }
        }
        Err(Unclassified::NoRoute)
    }

    fn route_path(
        &self,
        request: &Request<'_>,
        text: &str,
    ) -> Result<Vec<Operation>, Unclassified> {
        let path = Path::new(request, text);
        let mut best: Option<&Template> = None;
        let mut operations = Vec::new();
        for route in &self.routes {
            let template = &route.template;
            if best.is_some_and(|it| it.rank != template.rank) {
                break;
            }
            if template.matches(&path) && template.matches_query(request.query)? {
                if !self.allows_parameters(template, request.query) {
                    return Err(Unclassified::NoRoute);
                }
                best = Some(template);
                operations.extend(self.operations(route, request, &path));
            }
        }
        if let Some(best) = best {
            self.check_spelling(request, text, best)?;
        }
        Ok(operations)
    }

    /// Refuses a path that a lenient server would give to a more specific route than `best`.
    fn check_spelling(
        &self,
        request: &Request<'_>,
        text: &str,
        best: &Template,
    ) -> Result<(), Unclassified> {
        let text = normalized(text);
        let count = self
            .routes
            .partition_point(|it| it.template.rank > best.rank);
        self.check_first_routes(count, request, &text)
    }

    /// Refuses a path that a lenient server would give to any of the routes.
    pub(super) fn check_unlike(
        &self,
        request: &Request<'_>,
        mount: Option<&str>,
    ) -> Result<(), Unclassified> {
        let text = normalized(request.path);
        let mounted = mount.and_then(|it| below(&text, it));
        for whole in std::iter::once(&*text).chain(mounted) {
            for path in self.base_paths.iter().filter_map(|it| below(whole, it)) {
                self.check_first_routes(self.routes.len(), request, path)?;
            }
        }
        Ok(())
    }

    fn check_first_routes(
        &self,
        count: usize,
        request: &Request<'_>,
        normalized: &str,
    ) -> Result<(), Unclassified> {
        let path = Path::new(request, normalized);
        for route in self.routes.iter().take(count) {
            if route.template.resembles(&path) && route.template.matches_query(request.query)? {
                let name = &route.operation;
                return Err(invalid(format!(
                    "some servers read this path as `{name}`: use its usual spelling"
                )));
            }
        }
        Ok(())
    }

    fn allows_parameters(&self, template: &Template, query: &str) -> bool {
        self.parameters.as_ref().is_none_or(|allowed| {
            let mut names = query
                .split_terminator(['&', ';'])
                .filter_map(|it| it.split('=').next());
            names.all(|name| {
                allowed.iter().any(|it| it == name)
                    || template.parameters.iter().any(|it| it.name == name)
            })
        })
    }

    /// One operation for each combination of the arguments' values.
    fn operations(&self, route: &Route, request: &Request<'_>, path: &Path<'_>) -> Vec<Operation> {
        let mut operations = vec![Operation::new(&route.operation)];
        for source in &route.sources {
            let name = &source.argument;
            let values = source
                .values(request, &route.template, path, &self.content_types)
                .and_then(
                    |values| match values.len() * operations.len() <= MAX_VALUES {
                        true => Ok(values),
                        false => Err(invalid(format!(
                            "the arguments have more than {MAX_VALUES} combinations"
                        ))),
                    },
                );
            match values {
                Ok(values) => {
                    let copies = operations
                        .into_iter()
                        .flat_map(|it| std::iter::repeat_n(it, values.len()).zip(&values));
                    let set = |(operation, value): (Operation, &Option<Value>)| match value {
                        Some(value) => operation.with(name, value.clone()),
                        None => operation,
                    };
                    operations = copies.map(set).collect();
                }
                Err(why) => operations
                    .iter_mut()
                    .for_each(|it| it.unknown.push((name.clone(), why.clone()))),
            }
        }
        operations
    }
}

/// The rest of a path that begins with the segments of `base`, in any case.
fn below<'a>(path: &'a str, base: &str) -> Option<&'a str> {
    let (start, rest) = path.split_at_checked(base.len())?;
    (start.eq_ignore_ascii_case(base) && rest.starts_with('/')).then_some(rest)
}

impl Source {
    /// The argument's distinct values, of which there is at least one. `None` stands for absence.
    fn values(
        &self,
        request: &Request<'_>,
        template: &Template,
        path: &Path<'_>,
        content_types: &[String],
    ) -> Result<Vec<Option<Value>>, Unclassified> {
        if self.parts.is_empty() {
            return Err(invalid("this kind of request does not name it"));
        }
        let found = match self.fields.is_empty() {
            true => Vec::new(),
            false => fields::read(request, &self.fields, content_types)?,
        };
        let mut values = Vec::new();
        let is_one_field = matches!(self.parts.as_slice(), [Part::Field(_)]);
        if self.first_also > 0 && found.iter().all(|it| it.0 >= self.first_also) {
            values.push(None);
        } else if !is_one_field {
            let text = |part: &Part| match part {
                Part::Text(text) => Some(text.clone()),
                Part::Variable(at) => template.value(path, *at),
                Part::Field(index) => found
                    .iter()
                    .find(|it| it.0 == *index)?
                    .1
                    .as_str()
                    .map(str::to_owned),
            };
            let joined: Option<String> = self.parts.iter().map(text).collect();
            let joined =
                joined.ok_or_else(|| invalid("a part of it is missing, or is not UTF-8 text"))?;
            self.add(joined.into(), &mut values)?;
        }
        for (index, value) in found {
            let is_value = if index < self.first_also {
                is_one_field
            } else {
                !value.is_null()
            };
            if is_value {
                self.add(value, &mut values)?;
            }
        }
        Ok(values)
    }

    fn add(&self, value: Value, values: &mut Vec<Option<Value>>) -> Result<(), Unclassified> {
        if let Some((text, separator)) = value.as_str().zip(self.separator)
            && text.contains(separator)
        {
            return text
                .split(separator)
                .try_for_each(|it| self.add(it.into(), values));
        }
        let value = Some(self.convert(value)?);
        if values.len() == MAX_VALUES {
            return Err(invalid(format!("it has more than {MAX_VALUES} values")));
        }
        values.push(value);
        Ok(())
    }

    fn convert(&self, value: Value) -> Result<Value, Unclassified> {
        let converted = match (self.kind, value) {
            (_, Value::Null) => return Err(invalid("it is null: give a value, or omit it")),
            (Kind::Text, Value::String(text)) => Some(
                text.strip_prefix(&self.strip_prefix)
                    .unwrap_or(&text)
                    .into(),
            ),
            (Kind::Text, other) => Some(other.to_string().into()),
            // Some servers read `1000e-1` as 1000.
            (Kind::Number, Value::String(text)) if !text.contains(['e', 'E']) => {
                text.parse::<Number>().ok().map(Value::Number)
            }
            (Kind::Number, other) => other.is_number().then_some(other),
        };
        converted.ok_or_else(|| invalid("it must be a plain decimal number"))
    }
}
