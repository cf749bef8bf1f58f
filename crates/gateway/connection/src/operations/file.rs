//! The TOML format of routes, which `docs/guides/describe-an-api.md` documents.

use std::collections::BTreeMap;

use chancery_credential::is_reserved_operation;
use serde::Deserialize;

use super::{
    catalog::{Argument, Bundle, Catalog, Definition, Kind, Part, Route, Source},
    fields::{self, Field, MAX_FIELDS},
    github::Allowlist,
    hosted::Tool,
    models::Row,
    template::Template,
};

/// As many as one rule can limit.
const MAX_ARGUMENTS: usize = 16;

/// Why a file of routes is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidRoutes(pub(super) String);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct File {
    base_paths: Option<Vec<String>>,
    content_types: Vec<String>,
    query_parameters: Option<Vec<String>>,
    varying_headers: Vec<String>,
    arguments: BTreeMap<String, ArgumentEntry>,
    pub(super) operations: BTreeMap<String, OperationEntry>,
    pub(super) bundles: BTreeMap<String, Bundle>,
    pub(super) endpoints: Vec<Row>,
    pub(super) graphql: Option<Allowlist>,
    pub(super) tools: BTreeMap<Tool, Vec<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct OperationEntry {
    description: String,
    reads_only: Option<bool>,
    implicit: bool,
    implied_by: Vec<String>,
    uses: Vec<String>,
    arguments: BTreeMap<String, ArgumentEntry>,
    routes: Vec<RouteEntry>,
    /// What a user's file adds to a built-in operation.
    added_routes: Vec<RouteEntry>,
    /// Set for each operation that was built in after 0.6.0. A stored file may have an operation of its
    /// own with that name or its routes, which goes first, so that its grants keep their meaning.
    newer: bool,
    /// Likewise, the routes that an earlier operation has got since.
    newer_routes: Vec<RouteEntry>,
}

#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct ArgumentEntry {
    description: String,
    from: Option<String>,
    also: Vec<String>,
    #[serde(rename = "type")]
    kind: Kind,
    resource: bool,
    ignore_case: bool,
    strip_prefix: String,
    separator: Option<char>,
}

#[derive(Deserialize)]
#[serde(
    untagged,
    deny_unknown_fields,
    expecting = "a route is a string, or a table with `route`, `from` and `also`"
)]
enum RouteEntry {
    Plain(String),
    Table {
        route: Templates,
        #[serde(default)]
        from: BTreeMap<String, String>,
        #[serde(default)]
        also: BTreeMap<String, Vec<String>>,
        #[serde(skip)]
        host_ending: String,
    },
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Templates {
    One(String),
    Several(Vec<String>),
}

/// Routes of an operation that are kept outside its file.
pub(super) struct FurtherRoutes {
    pub(super) operation: String,
    pub(super) routes: Vec<String>,
    pub(super) also: BTreeMap<String, Vec<String>>,
    pub(super) host_ending: String,
}

pub(super) fn built_in(text: &str) -> Result<Catalog, InvalidRoutes> {
    parse(text)?.into_catalog([])
}

/// The built-in operations and routes that go before a user's own.
pub(super) fn earlier(text: &str) -> Result<File, InvalidRoutes> {
    let mut file = parse(text)?;
    file.operations.retain(|_, it| !it.newer);
    for operation in file.operations.values_mut() {
        operation.newer_routes.clear();
    }
    Ok(file)
}

pub(super) fn parse(text: &str) -> Result<File, InvalidRoutes> {
    let file: File = toml::from_str(text).map_err(|why| {
        let start = why.span().map_or(0, |span| span.start);
        let line = text.bytes().take(start).filter(|it| *it == b'\n').count() + 1;
        let remedy = match why.message().contains("duplicate key") {
            true => ". Merge the entries: separate names by spaces, and a list's items by commas",
            false => "",
        };
        InvalidRoutes(format!("line {line}: {}{remedy}", why.message()))
    })?;
    for (name, entry) in &file.operations {
        let mut others = entry.implied_by.iter();
        if let Some(other) = others.find(|it| !file.operations.contains_key(*it)) {
            return Err(InvalidRoutes(format!(
                "`{name}` is implied by `{other}`, which is not in this file"
            )));
        }
    }
    Ok(file)
}

/// Parses the route file of an MCP server, and returns its `varying-headers`: the headers that may
/// differ between an approved call and its retry. Fails if the file has any other key.
pub(super) fn only_varying_headers(text: &str) -> Result<Vec<String>, InvalidRoutes> {
    // `parse` reports invalid TOML below.
    let keys: toml::Table = toml::from_str(text).unwrap_or_default();
    if keys.keys().any(|it| it != "varying-headers") {
        let why = "an MCP server has tools instead of routes, so its file can only have `varying-headers`";
        return Err(InvalidRoutes(why.to_owned()));
    }
    parse(text)?.varying_headers()
}

impl File {
    /// The lower-case names of the headers that may differ between an approved call and its retry
    /// (`varying-headers`).
    pub(super) fn varying_headers(&self) -> Result<Vec<String>, InvalidRoutes> {
        let checked = |entry: &String| match http::HeaderName::try_from(
            entry.strip_suffix('*').unwrap_or(entry),
        ) {
            Ok(name) if !name.as_str().contains('*') => Ok(entry.to_ascii_lowercase()),
            _ => Err(InvalidRoutes(format!(
                "{entry:?} in `varying-headers` must be a header's name, or the beginning of one with a final `*`"
            ))),
        };
        self.varying_headers.iter().map(checked).collect()
    }

    /// The operations that have `added-routes`.
    pub(super) fn extended_operations(&self) -> Vec<String> {
        let extended = self
            .operations
            .iter()
            .filter(|it| !it.1.added_routes.is_empty());
        extended.map(|it| it.0.clone()).collect()
    }

    pub(super) fn into_catalog(
        mut self,
        further: impl IntoIterator<Item = FurtherRoutes>,
    ) -> Result<Catalog, InvalidRoutes> {
        for it in further {
            let unknown = || InvalidRoutes(format!("there is no operation `{}`", it.operation));
            let entry = self.operations.get_mut(&it.operation).ok_or_else(unknown)?;
            entry.routes.push(RouteEntry::Table {
                route: Templates::Several(it.routes),
                from: BTreeMap::new(),
                also: it.also,
                host_ending: it.host_ending,
            });
        }
        compile(self).map_err(InvalidRoutes)
    }

    /// Removes the operations `names`, which the file `source` defines too. Returns the catalog of
    /// `source` with their routes and `further` in place of its own.
    pub(super) fn take_routes(
        &mut self,
        source: &str,
        names: &[String],
        further: Vec<FurtherRoutes>,
        warnings: &mut Vec<String>,
    ) -> Result<Catalog, InvalidRoutes> {
        let mut base = parse(source)?;
        for (name, built_in) in &mut base.operations {
            built_in.routes.clear();
            built_in.newer_routes.clear();
            let entry = names.contains(name).then(|| self.operations.remove(name));
            let Some(entry) = entry.flatten() else {
                continue;
            };
            if !entry.routes.is_empty() {
                return Err(InvalidRoutes(format!(
                    "`{name}` is built in: give all of its routes as `added-routes`"
                )));
            }
            if entry.implicit
                || entry.reads_only.is_some()
                || !(entry.implied_by.is_empty()
                    && entry.uses.is_empty()
                    && entry.arguments.is_empty())
            {
                warnings.push(format!(
                    "`{name}` is built in: it gets the file's routes, but no new arguments or settings"
                ));
            }
            // The file knows where its own routes have an argument.
            let used = self.arguments.iter().filter(|it| entry.uses.contains(it.0));
            built_in
                .arguments
                .extend(used.map(|(name, it)| (name.clone(), it.clone())));
            built_in.arguments.extend(entry.arguments);
            built_in.routes = entry.added_routes;
        }
        let bases = base.base_paths.get_or_insert_with(|| vec![String::new()]);
        bases.extend(self.base_paths.iter().flatten().cloned());
        base.into_catalog(further)
    }
}

fn compile(file: File) -> Result<Catalog, String> {
    let mut catalog = Catalog {
        base_paths: file.base_paths.unwrap_or_else(|| vec![String::new()]),
        content_types: file.content_types,
        parameters: file.query_parameters,
        ..Catalog::default()
    };
    let is_base = |it: &String| it.is_empty() || it.starts_with('/') && !it.ends_with('/');
    if !catalog.base_paths.iter().all(is_base) {
        return Err("a base path is empty, or begins with `/` and does not end with it".to_owned());
    }
    catalog
        .base_paths
        .sort_by_key(|it| std::cmp::Reverse(it.len()));
    let is_readable = |it: &str| {
        it.is_empty() || fields::is_json(it) || it == fields::FORM || it == fields::MULTIPART
    };
    if let Some(other) = catalog.content_types.iter().find(|it| !is_readable(it)) {
        return Err(format!(
            "arguments can be read from JSON and forms, but not from `{other}`"
        ));
    }
    for (name, entry) in &file.operations {
        let definition = add_operation(&mut catalog.routes, name, entry, &file.arguments)
            .map_err(|why| format!("the operation `{name}`: {why}"))?;
        catalog.definitions.insert(name.clone(), definition);
    }
    catalog
        .routes
        .sort_by(|one, other| other.template.rank.cmp(&one.template.rank));
    for (name, bundle) in file.bundles {
        check_name(&name, "_-.")?;
        catalog.bundles.push(Bundle {
            name: format!("@{name}"),
            ..bundle
        });
    }
    Ok(catalog)
}

fn check_name(name: &str, punctuation: &str) -> Result<(), String> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || punctuation.contains(it);
    match name.len() <= 64
        && name.starts_with(|it: char| it.is_ascii_alphabetic())
        && name.chars().all(is_allowed)
    {
        true => Ok(()),
        false => Err(format!(
            "the name `{name}` must begin with a letter, and have at most 64 letters, digits or any of `{punctuation}`"
        )),
    }
}

fn add_operation(
    routes: &mut Vec<Route>,
    name: &str,
    entry: &OperationEntry,
    shared: &BTreeMap<String, ArgumentEntry>,
) -> Result<Definition, String> {
    check_name(name, "_-.")?;
    if (entry.implicit || !entry.implied_by.is_empty()) && is_reserved_operation(name) {
        return Err("a reserved operation cannot be implicit or implied".to_owned());
    }
    let mut arguments: BTreeMap<_, _> = entry.arguments.iter().collect();
    for used in &entry.uses {
        let argument = shared
            .get(used)
            .ok_or_else(|| format!("there is no `[arguments.{used}]`"))?;
        arguments.entry(used).or_insert(argument);
    }
    arguments.keys().try_for_each(|it| check_name(it, "_-"))?;
    if arguments.len() > MAX_ARGUMENTS {
        return Err(format!("it may have at most {MAX_ARGUMENTS} arguments"));
    }
    let (mut written, mut is_get) = (Vec::new(), !entry.routes.is_empty());
    let (no_from, no_also) = (BTreeMap::new(), BTreeMap::new());
    for route in entry.routes.iter().chain(&entry.newer_routes) {
        let (texts, from, also, host) = match route {
            RouteEntry::Plain(route) => (std::slice::from_ref(route), &no_from, &no_also, ""),
            RouteEntry::Table {
                route,
                from,
                also,
                host_ending,
            } => {
                let texts = match route {
                    Templates::One(route) => std::slice::from_ref(route),
                    Templates::Several(routes) => routes.as_slice(),
                };
                (texts, from, also, host_ending.as_str())
            }
        };
        if let Some(unknown) = from
            .keys()
            .chain(also.keys())
            .find(|it| !arguments.contains_key(it))
        {
            return Err(format!(
                "a route names `{unknown}`, which is not one of its arguments"
            ));
        }
        for text in texts {
            let mut template: Template = text.parse().map_err(|why| format!("`{text}`: {why}"))?;
            host.clone_into(&mut template.host_ending);
            let sources = arguments.iter().map(|(&name, argument)| {
                source(name, argument, from.get(name), also.get(name), &template)
                    .map_err(|why| format!("the argument `{name}`: {why}"))
            });
            let sources = sources.collect::<Result<_, _>>()?;
            is_get &= template.is_get();
            written.push(text.clone());
            routes.push(Route {
                operation: name.to_owned(),
                template,
                sources,
            });
        }
    }
    let arguments = arguments.into_iter().map(|(name, entry)| Argument {
        name: name.clone(),
        description: entry.description.clone(),
        kind: entry.kind,
        is_resource: entry.resource,
        ignores_case: entry.ignore_case,
    });
    Ok(Definition {
        name: name.to_owned(),
        description: entry.description.clone(),
        reads_only: entry.reads_only.unwrap_or(is_get),
        implicit: entry.implicit,
        implied_by: entry.implied_by.clone(),
        arguments: arguments.collect(),
        routes: written,
    })
}

/// `from` and `also` are the route's own, which replace those of `entry`.
fn source(
    name: &str,
    entry: &ArgumentEntry,
    from: Option<&String>,
    also: Option<&Vec<String>>,
    template: &Template,
) -> Result<Source, String> {
    let from = match from.or(entry.from.as_ref()) {
        Some(from) if from.parse::<Field>().is_ok() => {
            return Err(format!("write `{{{from}}}`, with braces"));
        }
        Some(from) => from.clone(),
        None if template.variable(name).is_some() => format!("{{{name}}}"),
        None if template.is_get() => format!("{{query.{name}}}"),
        None => format!("{{body.{name}}}"),
    };
    let (mut parts, mut fields, mut rest) = (Vec::new(), Vec::<Field>::new(), from.as_str());
    while !rest.is_empty() {
        let Some(inner) = rest.strip_prefix('{') else {
            let (text, tail) = rest.split_at(rest.find('{').unwrap_or(rest.len()));
            parts.push(Some(Part::Text(text.to_owned())));
            rest = tail;
            continue;
        };
        let (inner, tail) = inner
            .split_once('}')
            .ok_or("`from` has a `{` without a `}`")?;
        if inner.contains('.') {
            parts.push(Some(Part::Field(fields.len())));
            fields.push(inner.parse()?);
        } else {
            parts.push(template.variable(inner).map(Part::Variable));
        }
        rest = tail;
    }
    if fields
        .iter()
        .any(|it| it.is_in_list() || it.is_list() && parts.len() > 1)
    {
        return Err(
            "in `from`, `[]` can only end the only field: put other lists in `also`".to_owned(),
        );
    }
    let first_also = fields.len();
    for field in also.unwrap_or(&entry.also) {
        fields.push(field.parse()?);
    }
    if fields.len() > MAX_FIELDS {
        return Err(format!("it may be read from at most {MAX_FIELDS} fields"));
    }
    Ok(Source {
        argument: name.to_owned(),
        kind: entry.kind,
        separator: entry.separator,
        strip_prefix: entry.strip_prefix.clone(),
        parts: parts.into_iter().collect::<Option<_>>().unwrap_or_default(),
        fields,
        first_also,
    })
}

/// Refuses what no request can match. Built-in catalogs are exempt, because code supplies some of
/// their operations and arguments.
pub(super) fn check_reachable(
    catalog: &Catalog,
    graphql: Option<&Allowlist>,
) -> Result<(), InvalidRoutes> {
    for (name, definition) in &catalog.definitions {
        let has_fields = graphql.is_some_and(|it| it.operations().any(|it| it == name));
        if definition.routes.is_empty() && !has_fields {
            return Err(InvalidRoutes(format!(
                "the operation `{name}` needs `routes`"
            )));
        }
        for Argument { name: argument, .. } in &definition.arguments {
            let routes = catalog.routes.iter().filter(|it| it.operation == *name);
            let sources = routes
                .flat_map(|it| &it.sources)
                .filter(|it| it.argument == *argument);
            let mut parts = sources.flat_map(|it| &it.parts);
            let first = parts.clone().next();
            if parts.all(|it| matches!((it, first), (Part::Text(one), Some(Part::Text(other))) if one == other)) {
                return Err(InvalidRoutes(format!(
                    "no route of `{name}` has the argument `{argument}`: its `from` must name a \
                     `{{variable}}` of the path, or a field such as `{{body.{argument}}}`"
                )));
            }
        }
    }
    Ok(())
}
