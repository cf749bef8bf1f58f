//! A request, as classifiers see it.

use bytes::Bytes;
use http::HeaderMap;
use serde_json::Value;

use super::{
    Outline, Unclassified,
    fields::{self, Field, JSON},
    operation::invalid,
};
use crate::HttpCall;

/// A request's head, and as much of its body as has been read.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The HTTP method, or [`WEBSOCKET`](crate::WEBSOCKET).
    pub method: &'a str,
    /// The host, without the port.
    pub host: &'a str,
    /// The percent-encoded path of a valid [`Target`](crate::Target).
    pub path: &'a str,
    /// The text after the `?`, or empty.
    pub query: &'a str,
    /// The headers that will be sent.
    pub headers: &'a HeaderMap,
    /// The beginning of the body.
    pub body: &'a [u8],
    /// Whether that is the whole body.
    pub is_complete: bool,
    pub(super) outline: Option<(&'a Outline, &'a Bytes)>,
}

impl<'a> Request<'a> {
    /// Adds the headers and the beginning of the body to a call.
    #[must_use]
    pub fn new(
        http: HttpCall<'a>,
        headers: &'a HeaderMap,
        body: &'a [u8],
        is_complete: bool,
    ) -> Self {
        Self {
            method: http.method,
            host: http.upstream.host(),
            path: http.target.path(),
            query: http.target.query().unwrap_or_default(),
            headers,
            body,
            is_complete,
            outline: None,
        }
    }

    /// Lets readers share `outline`. It is ignored unless `body` is this request's body.
    #[must_use]
    pub const fn with_outline(mut self, outline: &'a Outline, body: &'a Bytes) -> Self {
        self.outline = Some((outline, body));
        self
    }

    pub(super) const fn without_body(
        method: &'a str,
        host: &'a str,
        path: &'a str,
        headers: &'a HeaderMap,
    ) -> Self {
        Self {
            method,
            host,
            path,
            query: "",
            headers,
            body: &[],
            is_complete: true,
            outline: None,
        }
    }

    /// The whole body as JSON.
    ///
    /// # Errors
    /// The body is unread, is not labelled as JSON, or has an ambiguous key anywhere.
    pub fn json(&self) -> Result<Value, Unclassified> {
        if !fields::is_json(&self.media_type()?) {
            return Err(invalid(format!("the content type must be `{JSON}`")));
        }
        crate::mcp::json::parse(self.whole_body()?)
            .map_err(|why| invalid(format!("the JSON body is refused: {why}")))
    }

    /// The value of a field such as `body.event`, `query.ref` or `header.accept`, unless it is absent
    /// or null. A body must be JSON.
    ///
    /// # Errors
    /// The body is unread, or servers could read the field in different ways.
    pub fn field(&self, name: &str) -> Result<Option<Value>, Unclassified> {
        let field: Field = name.parse().map_err(Unclassified::Invalid)?;
        let mut values = fields::read(self, &[field], &[JSON.to_owned()])?;
        Ok(values.pop().map(|it| it.1).filter(|it| !it.is_null()))
    }

    /// Checks that the body is not compressed.
    ///
    /// # Errors
    /// [`Unclassified::Invalid`].
    pub fn check_unencoded(&self) -> Result<(), Unclassified> {
        match self.header("content-encoding")? {
            Some(coding) if !coding.eq_ignore_ascii_case("identity") => Err(invalid(
                "the body is compressed: send it without a content encoding",
            )),
            _ => Ok(()),
        }
    }

    pub(super) fn whole_body(&self) -> Result<&'a [u8], Unclassified> {
        self.check_unencoded()?;
        self.is_complete
            .then_some(self.body)
            .ok_or(Unclassified::NeedsBody)
    }

    /// The outline of the body, if there is one. If reading it fails, the body must be read instead.
    pub(super) fn outline(&self) -> Option<&'a [u8]> {
        let (outline, body) = self.outline?;
        std::ptr::eq::<[u8]>(&**body, self.body).then(|| outline.of(body))?
    }

    /// The only value of a header. CGI-style servers read `a_b` as `a-b`, so that is refused.
    pub(super) fn header(&self, name: &str) -> Result<Option<&'a str>, Unclassified> {
        let mut similar = self.headers.iter().filter(|(other, _)| {
            other.as_str().len() == name.len() && fields::is_similar(other.as_str(), name)
        });
        match (similar.next(), similar.next()) {
            (None, _) => Ok(None),
            (Some((other, value)), None) if other == name && value.to_str().is_ok() => {
                Ok(value.to_str().ok())
            }
            _ => Err(invalid(format!(
                "the header `{name}` must be given once, in ASCII"
            ))),
        }
    }

    /// The content type in lower case and without parameters, or the empty string.
    pub(super) fn media_type(&self) -> Result<String, Unclassified> {
        let mut text = self
            .header("content-type")?
            .unwrap_or_default()
            .to_ascii_lowercase();
        let end = text.find(';').unwrap_or(text.len());
        let parameters = text.split_off(end);
        text.truncate(text.trim_end().len());
        let is_harmless = |it: &str| {
            matches!(
                it,
                "" | "charset=utf-8" | "charset=utf8" | "charset=\"utf-8\""
            ) || text == fields::MULTIPART && it.starts_with("boundary=")
        };
        match parameters.split(';').map(str::trim).all(is_harmless) {
            true => Ok(text),
            false => Err(invalid(
                "the content type may have no parameter other than `charset=utf-8`",
            )),
        }
    }
}
