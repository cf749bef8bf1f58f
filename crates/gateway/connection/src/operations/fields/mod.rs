//! Reads the fields that rules limit, and refuses any that servers could read in different ways.
//!
//! Only the wanted fields are checked and kept, so a large prompt costs one pass and no memory.

mod form;
mod json;
mod multipart;

use std::str::FromStr;

use serde_json::Value;

pub(super) use self::multipart::each_part;
pub use self::multipart::multipart_text;
use super::{Request, Unclassified, operation::invalid};

pub(super) const JSON: &str = "application/json";
pub(super) const FORM: &str = "application/x-www-form-urlencoded";
pub(super) const MULTIPART: &str = "multipart/form-data";
/// The most fields that one argument is read from.
pub(super) const MAX_FIELDS: usize = 16;
const MAX_STEPS: usize = 10;
/// The most values that one argument has in a request.
pub(super) const MAX_VALUES: usize = 1_000;
const MAX_VALUE_BYTES: usize = 4_096;

/// A place in a request, such as `body.tools[].model`.
#[derive(Clone, Debug)]
pub(crate) struct Field {
    location: Location,
    /// The text after the place.
    name: String,
    steps: Vec<Step>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Location {
    Header,
    Query,
    Body,
    QueryOrBody,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Key(String),
    EachElement,
}

/// Values, each with the index of its field.
type Found = Vec<(usize, Value)>;

impl FromStr for Field {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let error =
            || format!("`{text}` must be `body.NAME`, `query.NAME`, `field.NAME` or `header.NAME`");
        let (location, name) = match text.split_once('.').ok_or_else(error)? {
            ("header", name) => (Location::Header, name.to_ascii_lowercase()),
            ("query", name) => (Location::Query, name.to_owned()),
            ("body", name) => (Location::Body, name.to_owned()),
            ("field", name) => (Location::QueryOrBody, name.to_owned()),
            _ => return Err(error()),
        };
        let mut steps = Vec::new();
        for part in name.split('.') {
            let key = part.strip_suffix("[]").unwrap_or(part);
            if key.is_empty() || key.contains(['[', ']', '{', '}', ' ']) || steps.len() >= MAX_STEPS
            {
                return Err(error());
            }
            steps.push(Step::Key(key.to_owned()));
            steps.extend((key != part).then_some(Step::EachElement));
        }
        Ok(Self {
            location,
            name,
            steps,
        })
    }
}

impl Field {
    pub(super) const fn may_be_in_body(&self) -> bool {
        matches!(self.location, Location::Body | Location::QueryOrBody)
    }

    pub(super) fn is_list(&self) -> bool {
        self.steps.contains(&Step::EachElement)
    }

    /// Whether the field is a member of a list's elements, some of which may lack it.
    pub(super) fn is_in_list(&self) -> bool {
        self.steps
            .iter()
            .rev()
            .skip(1)
            .any(|it| *it == Step::EachElement)
    }

    fn ambiguous(&self) -> String {
        format!(
            "`{}` is repeated, or has another case or spelling: give it exactly once",
            self.name
        )
    }

    fn keep(&self, index: usize, value: Value, found: &mut Found) -> Result<(), String> {
        if !self.is_list() && found.iter().any(|it| it.0 == index) {
            return Err(self.ambiguous());
        }
        if found.len() >= MAX_VALUES {
            return Err(format!("`{}` has more than {MAX_VALUES} values", self.name));
        }
        found.push((index, value));
        Ok(())
    }

    fn text(&self, bytes: &[u8]) -> Result<Value, String> {
        match str::from_utf8(bytes) {
            Ok(text) if text.len() <= MAX_VALUE_BYTES && !text.contains('\0') => Ok(text.into()),
            _ => Err(format!(
                "`{}` must be UTF-8 text of at most {MAX_VALUE_BYTES} bytes",
                self.name
            )),
        }
    }
}

/// Whether some server takes `sent` for `wanted`. Servers variously ignore case and punctuation,
/// and end a name at a dot, a bracket or a null character.
pub(super) fn is_similar(sent: &str, wanted: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = char> {
        let fold = |it: char| match it.is_ascii() {
            true => Some(it.to_ascii_lowercase()),
            false => it.to_uppercase().flat_map(char::to_lowercase).next(),
        };
        name.chars()
            .filter(|it| it.is_alphanumeric())
            .filter_map(fold)
    }
    if let (Some(one), Some(other)) = (sent.as_bytes().first(), wanted.as_bytes().first())
        && one.is_ascii_alphabetic()
        && other.is_ascii_alphabetic()
        && !one.eq_ignore_ascii_case(other)
    {
        return false;
    }
    let is_same = |name: &str| letters(name).eq(letters(wanted));
    sent == wanted
        || is_same(sent)
        || sent
            .split_once(['.', '[', '\0'])
            .is_some_and(|it| is_same(it.0))
}

pub(super) fn is_json(media_type: &str) -> bool {
    media_type.ends_with("json") || media_type.starts_with("application/x-amz-json-")
}

/// The value of a query parameter, whatever the body has.
pub(super) fn in_query(query: &str, field: &Field) -> Result<Option<Value>, Unclassified> {
    let found = form::read(query.as_bytes(), std::slice::from_ref(field));
    Ok(found.map_err(Unclassified::Invalid)?.pop().map(|it| it.1))
}

/// The values of `fields`. `content_types` are those that the server reads; if it is empty, no
/// value is taken from the body, which the server might ignore.
pub(crate) fn read(
    request: &Request<'_>,
    fields: &[Field],
    content_types: &[String],
) -> Result<Found, Unclassified> {
    let mut found = form::read(request.query.as_bytes(), fields).map_err(Unclassified::Invalid)?;
    let in_body = in_body(request, fields, content_types)?;
    for (index, field) in fields.iter().enumerate() {
        let has = |found: &Found| found.iter().any(|it| it.0 == index);
        let problem = match (field.location, has(&found), has(&in_body)) {
            (Location::Header, ..) => {
                found.extend(
                    request
                        .header(&field.name)?
                        .map(|it| (index, Value::from(it))),
                );
                continue;
            }
            (_, true, true) => "is in both the query and the body: give it once",
            (Location::Body, true, _) => "must be in the body, not the query",
            (Location::Query, _, true) => "must be in the query, not the body",
            (_, _, true) if content_types.is_empty() => {
                "is in a body that the server might ignore. An admin can name the formats that it \
                 reads, such as `content-types = ['application/json']`, at the top of the \
                 connection's route file, with `chancery connection routes`"
            }
            _ => continue,
        };
        return Err(invalid(format!("`{}` {problem}", field.name)));
    }
    found.extend(in_body);
    Ok(found)
}

fn in_body(
    request: &Request<'_>,
    fields: &[Field],
    content_types: &[String],
) -> Result<Found, Unclassified> {
    if request.is_complete && request.body.is_empty()
        || fields.iter().all(|it| it.location == Location::Header)
    {
        return Ok(Found::new());
    }
    let media_type = request.media_type()?;
    let is_accepted = match content_types {
        [] => media_type == JSON || media_type == FORM,
        listed => listed.contains(&media_type),
    };
    // An upload or a list of records has no fields that could override the query.
    let may_have_fields = match media_type.as_str() {
        "" => true,
        "application/x-ndjson" => false,
        JSON => !request.body.starts_with(b"["),
        other => ["json", "www-form", "multipart"]
            .iter()
            .any(|it| other.contains(it)),
    };
    if !may_have_fields
        && fields
            .iter()
            .all(|it| matches!(it.location, Location::Query | Location::Header))
    {
        return Ok(Found::new());
    }
    let body = request.whole_body()?;
    if matches!(request.method, "GET" | "HEAD") {
        return Err(invalid("a GET request must have no body"));
    }
    let found = match media_type.as_str() {
        _ if !is_accepted && content_types.is_empty() => {
            Err(format!("the content type must be `{JSON}` or `{FORM}`"))
        }
        _ if !is_accepted => Err(format!(
            "the content type must be `{}`",
            content_types.join("` or `").trim_end_matches("` or `")
        )),
        FORM => form::read_body(body, fields),
        MULTIPART => multipart::read(
            request.header("content-type")?.unwrap_or_default(),
            body,
            fields,
        ),
        _ if content_types.is_empty() && form::is_hidden_in(body, fields) => Err(
            "the JSON body also has this field if it is read as a form: write `&` as `\\u0026`"
                .to_owned(),
        ),
        // `Field::text` refuses an omitted text. If the outline fails, the whole body decides.
        _ => (request.outline())
            .and_then(|outline| json::read(outline, fields).ok())
            .map_or_else(|| json::read(body, fields), Ok),
    };
    found.map_err(Unclassified::Invalid)
}
