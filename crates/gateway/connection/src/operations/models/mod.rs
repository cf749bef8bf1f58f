//! The endpoints of the model APIs. One row of an API's table gives both an endpoint's operation,
//! which rules name, and how budgets meter it.
//!
//! An operation needs the exact route below a known base path. Metering also recognizes a route at the
//! end of any path, because compatible servers mount the same API under many prefixes.

use std::{cmp::Reverse, sync::LazyLock};

use serde::Deserialize;

use super::{
    catalog::Catalog,
    file::{self, FurtherRoutes, InvalidRoutes},
};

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
struct Row {
    routes: Vec<String>,
    /// Without an operation, only a path rule or the user's own routes can allow the request.
    operation: Option<String>,
    meter: Metering,
    /// Replaces the table's `also-models`.
    also_models: Option<Vec<String>>,
    /// Replaces the table's format.
    format: Option<Format>,
    /// If set, a prefix other than a base path must end with one of these segments.
    #[serde(default)]
    after: Vec<String>,
    /// If set, how the host's name must end. Such a row has no operation.
    #[serde(default)]
    host: String,
}

/// Every row, with the defaults of its table.
fn rows() -> Result<Vec<(Format, Row)>, InvalidRoutes> {
    let mut rows = Vec::new();
    for (format, text) in TABLES {
        let table: Table = toml::from_str(text).map_err(|why| InvalidRoutes(why.to_string()))?;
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
pub(super) fn catalog() -> Result<Catalog, InvalidRoutes> {
    let routes = rows()?.into_iter().filter_map(|(_, row)| {
        let also = row.also_models.map(|fields| ("model".to_owned(), fields));
        Some(FurtherRoutes {
            operation: row.operation?,
            routes: row.routes,
            also: also.into_iter().collect(),
        })
    });
    file::parse_with(include_str!("operations.toml"), routes)
}

/// A route as the end of a path.
struct Ending {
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
        for (methods, path) in row.routes.iter().filter_map(|route| route.split_once(" /")) {
            if methods.contains("POST") && row.meter != Metering::Uncountable {
                endings.push(Ending {
                    segments: path.split('/').map(str::to_owned).collect(),
                    after: row.after.clone(),
                    host: row.host.clone(),
                    metered: Metered {
                        format,
                        metering: row.meter,
                        model: "",
                        has_socket: methods.contains(crate::WEBSOCKET),
                    },
                });
            }
        }
    }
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
    endings
});

impl Ending {
    /// The model in the path, which may be empty. `None` if the path does not have this ending.
    fn model<'a>(&self, path: &'a str, is_base: impl Fn(&str) -> bool) -> Option<&'a str> {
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
        (self.after.is_empty() || self.after.iter().any(follows) || is_base(prefix))
            .then_some(model)
    }
}

/// Finds the row of a `POST`. `mount` is a further base path. `None` if a budget cannot count it.
pub(super) fn metering<'a>(host: &str, mount: Option<&str>, path: &'a str) -> Option<Metered<'a>> {
    let is_base = |prefix: &str| {
        let mounted = mount.and_then(|mount| prefix.strip_prefix(mount));
        let mut bases = super::MODELS.iter().flat_map(|catalog| &catalog.base_paths);
        bases.any(|base| base == prefix || Some(base.as_str()) == mounted)
    };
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
        let model = ending.model(path, is_base)?;
        Some(Metered {
            model,
            ..ending.metered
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
    use http::HeaderMap;

    use super::{super::Request, *};
    use crate::{HttpCall, Target};

    #[test]
    fn every_route_has_the_operation_and_the_metering_of_its_row_under_every_base_path() {
        let (catalog, mut checked) = (catalog().unwrap(), 0);
        let upstream = "api.test".parse().unwrap();
        let mounted = ["/proxy".to_owned()];
        for (format, row) in rows().unwrap() {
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
                    let Some(operation) = &row.operation else {
                        continue;
                    };
                    let target = Target::parse(&path).unwrap();
                    let call = HttpCall {
                        method: "POST",
                        upstream: &upstream,
                        target,
                    };
                    let headers = HeaderMap::new();
                    let request = Request::new(call, &headers, b"{}", true);
                    let found = catalog.route(&request, Some("/proxy")).unwrap();
                    assert!(found.iter().all(|found| found.name == *operation), "{path}");
                    checked += 1;
                }
            }
        }
        assert!(checked > 500, "{checked}");
    }
}
