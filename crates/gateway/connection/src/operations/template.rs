//! Route templates, such as `GET,POST /repos/{owner}/{name}/contents/{path*}?raw`.

use std::{borrow::Cow, str::FromStr};

use percent_encoding::percent_decode_str;

use super::{
    Request, Unclassified,
    fields::{self, Field},
    operation::invalid,
};
use crate::{Authority, WEBSOCKET};

const METHODS: [&str; 8] = [
    "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", WEBSOCKET,
];

#[derive(Debug)]
pub(super) struct Template {
    /// One bit for each of [`METHODS`].
    methods: u8,
    host: Option<Authority>,
    /// How the host's name must end.
    pub(super) host_ending: String,
    segments: Vec<Segment>,
    has_final_slash: bool,
    /// The index of the `{name*}` segment.
    rest: Option<usize>,
    pub(super) parameters: Vec<Parameter>,
    /// Greater is more specific.
    pub(super) rank: (Vec<Shape>, usize, bool),
}

/// A query parameter that the request must have, optionally with a certain value.
#[derive(Debug)]
pub(super) struct Parameter {
    pub(super) name: String,
    field: Field,
    value: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Shape {
    Rest,
    Variable,
    Affixed,
    Literal,
}

#[derive(Debug)]
struct Segment {
    shape: Shape,
    /// The text before the variable, or the whole literal.
    prefix: String,
    variable: String,
    suffix: String,
    allows_slash: bool,
}

/// A request's method and path, prepared for matching against many templates.
pub(super) struct Path<'a> {
    method: u8,
    host: &'a str,
    segments: Vec<&'a str>,
}

impl<'a> Path<'a> {
    pub(super) fn new(request: &Request<'a>, path: &'a str) -> Self {
        Self {
            method: method_bit(request.method),
            host: request.host,
            segments: path.split('/').skip(1).collect(),
        }
    }
}

/// The path that the most lenient server sees, apart from case.
pub(super) fn normalized(path: &str) -> Cow<'_, str> {
    if !path.contains(['%', ';', '\\']) && !path.contains("//") && !path.ends_with('/') {
        return path.into();
    }
    let decoded = fully_decoded(path);
    let segments = decoded
        .split(['/', '\\'])
        .filter_map(|it| it.split([';', '?', '#']).next());
    segments
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .flat_map(|it| ["/", it])
        .collect()
}

/// A valid target has at most three layers of encoding.
fn fully_decoded(text: &str) -> String {
    (0..3).fold(text.to_owned(), |it, _| {
        percent_decode_str(&it).decode_utf8_lossy().into_owned()
    })
}

fn method_bit(method: &str) -> u8 {
    METHODS
        .iter()
        .position(|it| *it == method)
        .map_or(0, |at| 1 << at)
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let shape = "a route is a method and a path, such as `POST /v1/charges/{charge}/refunds`";
        let (names, url) = text.split_once(' ').ok_or(shape)?;
        let mut methods = 0;
        for name in names.split(',') {
            methods |= match method_bit(name) {
                0 => return Err(format!("the methods are {}", METHODS.join(", "))),
                bit if name == "GET" => bit | method_bit("HEAD"),
                bit => bit,
            };
        }
        let (host, target) = match url.strip_prefix("https://") {
            Some(rest) => {
                let (host, target) = rest.split_once('/').ok_or(shape)?;
                (
                    Some(host.parse::<Authority>().map_err(|why| why.to_string())?),
                    target,
                )
            }
            None => (None, url.strip_prefix('/').ok_or(shape)?),
        };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let segments = path
            .split_terminator('/')
            .map(Segment::parse)
            .collect::<Result<Vec<_>, _>>()?;
        let shapes: Vec<_> = segments.iter().map(|it| it.shape).collect();
        if shapes.iter().filter(|it| **it == Shape::Rest).count() > 1 {
            return Err("only one variable may end in `*`".to_owned());
        }
        let mut parameters = Vec::new();
        for pair in query.split_terminator('&') {
            if pair.contains('{') {
                return Err("a query has no variables: use `from = \"{query.NAME}\"`".to_owned());
            }
            let (name, value) = pair
                .split_once('=')
                .map_or((pair, None), |it| (it.0, Some(it.1.to_owned())));
            parameters.push(Parameter {
                name: name.to_owned(),
                field: format!("query.{name}").parse()?,
                value,
            });
        }
        Ok(Self {
            methods,
            host,
            host_ending: String::new(),
            segments,
            has_final_slash: path.is_empty() || path.ends_with('/'),
            rest: shapes.iter().position(|it| *it == Shape::Rest),
            rank: (shapes, parameters.len(), names == "HEAD"),
            parameters,
        })
    }
}

impl Segment {
    fn parse(text: &str) -> Result<Self, String> {
        let error =
            || format!("the segment `{text}` must be plain text with at most one `{{variable}}`");
        let (prefix, (inner, suffix)) = match text.split_once('{') {
            Some((prefix, rest)) => (prefix, rest.split_once('}').ok_or_else(error)?),
            None => (text, ("", "")),
        };
        let variable = inner.strip_suffix(['*', '+']).unwrap_or(inner);
        let shape = match (prefix.is_empty() && suffix.is_empty(), inner.ends_with('*')) {
            _ if prefix == text && !text.is_empty() && !text.starts_with(':') => Shape::Literal,
            _ if variable.is_empty() || variable.contains('.') => return Err(error()),
            (true, true) => Shape::Rest,
            (true, false) => Shape::Variable,
            (false, false) => Shape::Affixed,
            (false, true) => return Err(error()),
        };
        if [prefix, variable, suffix]
            .iter()
            .any(|it| it.contains(['{', '}', '*', ' ', '#']))
        {
            return Err(error());
        }
        Ok(Self {
            shape,
            prefix: prefix.to_owned(),
            variable: variable.to_owned(),
            suffix: suffix.to_owned(),
            allows_slash: variable != inner,
        })
    }

    fn matches(&self, sent: &str, is_last: bool) -> bool {
        if self.shape == Shape::Literal {
            return sent == self.prefix;
        }
        let Some(value) = self.value(sent).filter(|it| !it.is_empty()) else {
            return false;
        };
        if !value.contains(['%', ';', '\\']) {
            return true;
        }
        // A server may end the segment or the path at these, and serve another route.
        let decoded = fully_decoded(value);
        let may_end_path =
            decoded.contains([';', '?', '#']) && !(is_last && self.suffix.is_empty());
        let is_blank = normalized(value).is_empty();
        !may_end_path && !is_blank && (self.allows_slash || !decoded.contains(['/', '\\']))
    }

    fn resembles(&self, sent: &str) -> bool {
        let (start, end) = (
            self.prefix.len(),
            sent.len().saturating_sub(self.suffix.len()),
        );
        let is =
            |part: Option<&str>, text: &str| part.is_some_and(|it| it.eq_ignore_ascii_case(text));
        is(sent.get(..start), &self.prefix)
            && match self.shape {
                // Rails and others accept a format after any path.
                Shape::Literal => matches!(sent.get(start..), Some("" | ".json" | ".xml")),
                _ => start < end && is(sent.get(end..), &self.suffix),
            }
    }

    fn value<'a>(&self, sent: &'a str) -> Option<&'a str> {
        sent.strip_prefix(self.prefix.as_str())?
            .strip_suffix(self.suffix.as_str())
    }
}

impl Template {
    pub(super) fn is_get(&self) -> bool {
        self.methods & !(method_bit("GET") | method_bit("HEAD")) == 0
    }

    /// The index of the segment that has this variable.
    pub(super) fn variable(&self, name: &str) -> Option<usize> {
        self.segments
            .iter()
            .position(|it| it.shape != Shape::Literal && it.variable == name)
    }

    pub(super) fn matches(&self, path: &Path<'_>) -> bool {
        let last = self.segments.len().saturating_sub(1);
        self.without_final_slash(path).is_some_and(|sent| {
            self.fits(path, sent)
                && self
                    .segments
                    .iter()
                    .enumerate()
                    .all(|(at, segment)| match self.part(sent, at) {
                        [one] => segment.matches(one, at == last),
                        several => {
                            several.first() != Some(&"")
                                && several
                                    .iter()
                                    .all(|it| at == last || segment.matches(it, false))
                        }
                    })
        })
    }

    /// Whether a lenient server would match a [`normalized`] path.
    pub(super) fn resembles(&self, path: &Path<'_>) -> bool {
        let mut segments = self.segments.iter().enumerate();
        self.fits(path, &path.segments)
            && segments.all(|(at, segment)| {
                self.part(&path.segments, at)
                    .iter()
                    .all(|it| segment.resembles(it))
            })
    }

    pub(super) fn matches_query(&self, query: &str) -> Result<bool, Unclassified> {
        for parameter in &self.parameters {
            let sent = fields::in_query(query, &parameter.field)?;
            match (sent.as_ref().and_then(|it| it.as_str()), &parameter.value) {
                (None, _) => return Ok(false),
                (Some(sent), Some(value)) if sent != value => {
                    return match fields::is_similar(sent, value) {
                        true => Err(invalid(format!(
                            "write `{}={value}` exactly",
                            parameter.name
                        ))),
                        false => Ok(false),
                    };
                }
                _ => {}
            }
        }
        Ok(true)
    }

    /// The decoded value of the variable in segment `at` of a matching path, if it is UTF-8.
    pub(super) fn value(&self, path: &Path<'_>, at: usize) -> Option<String> {
        let sent = self.part(self.without_final_slash(path)?, at).join("/");
        let value = percent_decode_str(self.segments.get(at)?.value(&sent)?);
        value.decode_utf8().ok().map(Cow::into_owned)
    }

    fn without_final_slash<'a>(&self, path: &'a Path<'_>) -> Option<&'a [&'a str]> {
        match path.segments.as_slice() {
            all if !self.has_final_slash => Some(all),
            [start @ .., ""] => Some(start),
            _ => None,
        }
    }

    fn fits(&self, path: &Path<'_>, sent: &[&str]) -> bool {
        self.methods & path.method != 0
            && (sent.len() == self.segments.len()
                || self.rest.is_some() && sent.len() > self.segments.len())
            && self.host.as_ref().is_none_or(|it| it.host() == path.host)
            && path.host.ends_with(&self.host_ending)
    }

    /// The sent segments that correspond to segment `at`.
    fn part<'a>(&self, sent: &'a [&'a str], at: usize) -> &'a [&'a str] {
        let extra = sent.len().saturating_sub(self.segments.len());
        let range = match self.rest {
            Some(rest) if at == rest => at..=at + extra,
            Some(rest) if at > rest => at + extra..=at + extra,
            _ => at..=at,
        };
        sent.get(range).unwrap_or_default()
    }
}
