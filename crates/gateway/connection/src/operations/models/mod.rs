//! The endpoints of the model APIs. One row of an API's table gives both an endpoint's operation,
//! which rules name, and how budgets meter it.
//!
//! An operation needs the exact route below a known base path. Metering also recognizes a route at the
//! end of any path, because compatible servers mount the same API under many prefixes.

use std::{cmp::Reverse, sync::LazyLock};

use http::HeaderMap;
use serde::Deserialize;

use super::{
    Request,
    catalog::Catalog,
    file::{self, FurtherRoutes, InvalidRoutes},
    template::Template,
};
use crate::ApiKind;

pub(super) const OPERATIONS: &str = include_str!("operations.toml");
/// The methods that a budget refuses at an unknown path.
pub(super) const METERED_METHODS: [&str; 3] = ["POST", "PUT", "PATCH"];

const TABLES: [(Format, &str); 4] = [
    (Format::OpenAi, include_str!("openai.toml")),
    (Format::Anthropic, include_str!("anthropic.toml")),
    (Format::Gemini, include_str!("gemini.toml")),
    (Format::Bedrock, include_str!("bedrock.toml")),
];

/// The format of a model request and of its usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// OpenAI's.
    OpenAi,
    /// Anthropic's.
    Anthropic,
    /// Gemini's.
    Gemini,
    /// Bedrock's.
    Bedrock,
}

/// How a token or money budget counts a `POST` to an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Metering {
    /// A call with input and output tokens.
    Generation,
    /// A generation whose stream reports usage only on request.
    Completion,
    /// A call without output tokens.
    Embedding,
    /// A call whose output is images. Its request may be a form.
    Image,
    /// A transcription, whose request may be a form.
    Media,
    /// A web search, which has a price for each call.
    Search,
    /// It uses no model tokens.
    Free,
    /// It may use tokens that no response reports.
    Uncountable,
}

/// A request's row in a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Metered<'a> {
    /// The format of the request and of its usage.
    pub format: Format,
    /// How it is counted.
    pub metering: Metering,
    /// The percent-encoded model or deployment in the path, or empty.
    pub model: &'a str,
    /// Whether a WebSocket at this path takes such requests as its messages.
    pub has_socket: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Table {
    /// Where a `generate` request names further models, if not where `operations.toml` says.
    also_models: Option<Vec<String>>,
    endpoints: Vec<Row>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Row {
    routes: Vec<String>,
    /// Only a route file may omit this. Then a path rule or its own operations must allow the request.
    operation: Option<String>,
    meter: Metering,
    /// Replaces the table's `also-models`.
    also_models: Option<Vec<String>>,
    /// Replaces the table's format.
    format: Option<Format>,
    /// If set, a prefix other than a base path must end with one of these segments.
    #[serde(default)]
    after: Vec<String>,
    /// If set, how the host's name must end.
    #[serde(default)]
    host: String,
    /// Set it in every new row. A stored route file may have its own operation for such a route, which
    /// goes first, so that its grants keep working.
    #[serde(default)]
    newer: bool,
}

impl Row {
    fn into_routes(self) -> Option<FurtherRoutes> {
        let also = self.also_models.map(|fields| ("model".to_owned(), fields));
        Some(FurtherRoutes {
            operation: self.operation?,
            routes: self.routes,
            also: also.into_iter().collect(),
            host_ending: self.host,
        })
    }

    /// The ending of one of the row's routes, unless a budget refuses it or has no need for it.
    fn ending(&self, format: Format, route: &str) -> Option<Ending> {
        let (methods, path) = route.split_once(" /")?;
        let is_metered = methods.split(',').any(|it| METERED_METHODS.contains(&it));
        (is_metered && self.meter != Metering::Uncountable).then(|| Ending {
            segments: path.split('/').map(str::to_owned).collect(),
            after: self.after.clone(),
            host: self.host.clone(),
            metered: Metered {
                format,
                metering: self.meter,
                model: "",
                has_socket: methods.contains(crate::WEBSOCKET),
            },
        })
    }

    /// Adds the metering of a route file's row to `endings`, and returns the routes of its operation.
    pub(super) fn add_to(
        mut self,
        kind: ApiKind,
        endings: &mut Vec<Ending>,
        warnings: &mut Vec<String>,
    ) -> Result<Option<FurtherRoutes>, InvalidRoutes> {
        let format = self.format.unwrap_or(match kind {
            ApiKind::Anthropic => Format::Anthropic,
            ApiKind::Gemini => Format::Gemini,
            ApiKind::Aws | ApiKind::Bedrock => Format::Bedrock,
            _ => Format::OpenAi,
        });
        if self.routes.is_empty() {
            return Err(InvalidRoutes("an endpoint needs `routes`".to_owned()));
        }
        for route in &self.routes {
            let refuse = |why: &str| InvalidRoutes(format!("the endpoint `{route}`: {why}"));
            route.parse::<Template>().map_err(|why| refuse(&why))?;
            let plain = route.split_once(" /").filter(|(_, path)| {
                let is_plain = |it: &str| {
                    !it.contains('{')
                        || it.starts_with('{') && (it.ends_with('}') || it.contains("}:"))
                };
                !path.contains(['*', '?']) && path.split('/').all(is_plain)
            });
            let (methods, path) = plain.ok_or_else(|| {
                refuse(
                    "its path may have only plain segments, `{variable}` and `{variable}:method`",
                )
            })?;
            if !methods.contains("POST")
                && !matches!(self.meter, Metering::Free | Metering::Uncountable)
            {
                return Err(refuse("a budget counts only a `POST`"));
            }
            let (host, path) = (&self.host, example_path(&format!("/{path}")));
            let ending = self.ending(format, route);
            let built_in = match metering(host, None, &path) {
                Some(it) => Some(it.metering),
                None => is_built_in(host, None, &path).then_some(Metering::Uncountable),
            };
            let has_no_meter = ending.is_none() || built_in.is_some();
            let is_overruled =
                methods.contains("POST") && built_in.is_some_and(|it| it != self.meter);
            if is_overruled || has_no_meter && self.operation.is_none() {
                warnings.push(format!(
                    "the `meter` of `{route}` has no effect: the built-in one applies"
                ));
            }
            endings.extend(ending);
        }
        sort(endings);
        if self.operation.as_deref() == Some("generate") && self.also_models.is_none() {
            let text = TABLES
                .iter()
                .find(|it| it.0 == format)
                .map_or("", |it| it.1);
            self.also_models = table(text)?.also_models;
        }
        Ok(self.into_routes())
    }
}

fn table(text: &str) -> Result<Table, InvalidRoutes> {
    toml::from_str(text).map_err(|why| InvalidRoutes(why.to_string()))
}

/// A path that a route's path matches, and no more specific route does.
pub(super) fn example_path(template: &str) -> String {
    let segments = template.split('/').map(|segment| {
        let (prefix, rest) = segment.split_once('{').unwrap_or((segment, "}"));
        match rest.split_once('}').unwrap_or_default() {
            ("", _) => prefix.to_owned(),
            (variable, _) if variable.ends_with('*') => "x/x/x/x/x/x".to_owned(),
            (_, suffix) => format!("{prefix}x{suffix}"),
        }
    });
    Vec::from_iter(segments).join("/")
}

/// Every row, with the defaults of its table.
fn rows() -> Result<Vec<(Format, Row)>, InvalidRoutes> {
    let mut rows = Vec::new();
    for (format, text) in TABLES {
        let table = table(text)?;
        for mut row in table.endpoints {
            if row.operation.as_deref() == Some("generate") {
                row.also_models = row.also_models.or_else(|| table.also_models.clone());
            }
            rows.push((row.format.unwrap_or(format), row));
        }
    }
    Ok(rows)
}

/// The operations of all model APIs, with their routes.
pub(super) fn catalog(has_newer_rows: bool) -> Result<Catalog, InvalidRoutes> {
    let rows = rows()?
        .into_iter()
        .filter(|(_, row)| has_newer_rows || !row.newer);
    let file = match has_newer_rows {
        true => file::parse(OPERATIONS)?,
        false => file::earlier(OPERATIONS)?,
    };
    file.into_catalog(rows.filter_map(|(_, row)| row.into_routes()))
}

/// A route as the end of a path.
#[derive(Debug)]
pub(super) struct Ending {
    /// Each segment is a literal, or `{variable}` followed by an optional `:method`.
    segments: Vec<String>,
    after: Vec<String>,
    host: String,
    metered: Metered<'static>,
}

/// The endings of the endpoints that a budget allows, the most specific first. If the tables were
/// invalid, there would be none.
static ENDINGS: LazyLock<Vec<Ending>> = LazyLock::new(|| {
    let mut endings = Vec::new();
    for (format, row) in rows().unwrap_or_default() {
        endings.extend(
            row.routes
                .iter()
                .filter_map(|route| row.ending(format, route)),
        );
    }
    sort(&mut endings);
    endings
});

fn sort(endings: &mut [Ending]) {
    endings.sort_by_key(|ending| {
        let ends_in_literal = ending
            .segments
            .last()
            .is_some_and(|last| !last.starts_with('{'));
        Reverse((
            !ending.host.is_empty(),
            ends_in_literal,
            ending.segments.len(),
        ))
    });
}

impl Ending {
    /// `None` if the path does not have this ending, after a prefix that `after` or `allows` accepts.
    fn metered<'a>(&self, path: &'a str, allows: impl Fn(&str) -> bool) -> Option<Metered<'a>> {
        let (mut prefix, mut model) = (path, "");
        for pattern in self.segments.iter().rev() {
            let sent;
            (prefix, sent) = prefix.trim_end_matches('/').rsplit_once('/')?;
            let Some((variable, suffix)) = pattern.split_once('}') else {
                (sent == pattern).then_some(())?;
                continue;
            };
            let value = match suffix.strip_prefix(':') {
                Some(method) => {
                    let rest = sent.strip_suffix(method)?;
                    rest.strip_suffix(':')
                        .or_else(|| rest.strip_suffix("%3A"))?
                }
                None => sent,
            };
            if variable.starts_with("{model") {
                model = value;
            }
        }
        let prefix = prefix.trim_end_matches('/');
        let follows = |segment: &String| prefix.rsplit('/').next() == Some(segment);
        (self.after.iter().any(follows) || allows(prefix)).then_some(Metered {
            model,
            ..self.metered
        })
    }
}

fn is_base(prefix: &str, mount: Option<&str>) -> bool {
    let mounted = mount.and_then(|mount| prefix.strip_prefix(mount));
    let mut bases = super::MODELS.iter().flat_map(|catalog| &catalog.base_paths);
    bases.any(|base| base == prefix || Some(base.as_str()) == mounted)
}

/// Whether a server may read a `POST` to this path as one of the tables' routes.
pub(super) fn is_built_in(host: &str, mount: Option<&str>, path: &str) -> bool {
    let headers = HeaderMap::new();
    let request = Request::without_body("POST", host, path, &headers);
    super::MODELS
        .iter()
        .any(|it| it.check_unlike(&request, mount).is_err())
}

/// Finds the row of a route file for a path that the tables do not count. Such a row applies only below
/// a base path or one of `bases`, so that its last segments cannot make another endpoint free.
pub(super) fn added_metering<'a>(
    endings: &[Ending],
    bases: &[String],
    host: &str,
    mount: Option<&str>,
    path: &'a str,
) -> Option<Metered<'a>> {
    let allows = |prefix: &str| is_base(prefix, mount) || bases.iter().any(|it| it == prefix);
    let mut candidates = endings.iter().filter(|it| host.ends_with(&it.host));
    let metered = candidates.find_map(|it| it.metered(path, allows))?;
    (!is_built_in(host, mount, path)).then_some(metered)
}

/// Finds the row of a `POST`. `mount` is a further base path. `None` if a budget cannot count it.
pub(super) fn metering<'a>(host: &str, mount: Option<&str>, path: &'a str) -> Option<Metered<'a>> {
    let last = path.trim_end_matches('/').as_bytes().last()?;
    let mut candidates = ENDINGS.iter().filter(|ending| {
        // Most endings differ in their last byte, which is quicker to compare.
        let end = ending
            .segments
            .last()
            .and_then(|last| last.as_bytes().last());
        (end == Some(last) || end == Some(&b'}')) && host.ends_with(&ending.host)
    });
    let mut metered = candidates.find_map(|ending| {
        ending.metered(path, |prefix| {
            ending.after.is_empty() || is_base(prefix, mount)
        })
    })?;
    if metered.format == Format::OpenAi {
        // Azure and its imitations choose the model by this prefix, whatever follows.
        let mut segments = path.split('/').filter(|segment| !segment.is_empty());
        metered.model = match std::array::from_fn(|_| segments.next()) {
            [Some("openai"), Some("deployments"), Some(name), Some(_)] => name,
            _ => "",
        };
    }
    Some(metered)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HttpCall, Target};

    #[test]
    fn every_route_has_the_operation_and_the_metering_of_its_row_under_every_base_path() {
        let (catalog, mut checked) = (catalog(true).unwrap(), 0);
        let mounted = ["/proxy".to_owned()];
        for (format, row) in rows().unwrap() {
            let operation = row.operation.as_ref().expect("every row has an operation");
            let upstream = format!("api{}", row.host).parse().unwrap();
            let routes = row.routes.iter().filter_map(|route| route.split_once(' '));
            for (_, route) in routes.filter(|(methods, _)| methods.contains("POST")) {
                let has_model = route.contains("{model");
                let route = route.replace("{rest*}", "x/y").replace(['{', '+', '}'], "");
                for base in catalog.base_paths.iter().chain(&mounted) {
                    let path = format!("{base}{route}");
                    let metered = metering(&format!("api{}", row.host), Some("/proxy"), &path);
                    let metering = metered.map_or(Metering::Uncountable, |found| found.metering);
                    assert_eq!(metering, row.meter, "{path}");
                    if let Some(metered) = metered.filter(|_| metering != Metering::Free) {
                        assert_eq!(metered.format, format, "{path}");
                        let is_priced_by_path =
                            has_model && (format != Format::OpenAi || base == "/openai");
                        assert_eq!(metered.model == "model", is_priced_by_path, "{path}");
                    }
                    let target = Target::parse(&path).unwrap();
                    let call = HttpCall {
                        method: "POST",
                        upstream: &upstream,
                        target,
                    };
                    let headers = HeaderMap::new();
                    let request = Request::new(call, &headers, b"{}", true);
                    let found = catalog.route(&request, Some("/proxy")).unwrap();
                    let is_own = |found: &super::super::Operation| found.name == *operation;
                    assert!(found.iter().any(is_own), "{path}");
                    // A route for one host can tie with the general one.
                    assert!(found.iter().all(is_own) || !row.host.is_empty(), "{path}");
                    checked += 1;
                }
            }
        }
        assert!(checked > 500, "{checked}");
    }
}
