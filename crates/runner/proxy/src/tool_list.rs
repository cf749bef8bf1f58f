//! Removes the tools that the agent may not call from an MCP server's answers to `tools/list`.
//!
//! The proxy does this, because a gateway sees only one of the agent's grants.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use chancery_connection::sse;
use chancery_credential::{Scope, ScopePattern};
use http::{Response, StatusCode, header};
use http_body_util::BodyExt;
use hyper::body::Frame;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::{BoxError, body::Body};

const MAX_MESSAGE_BYTES: usize = 32 << 20;

/// Filters a JSON response or an event stream. `allowed` are the tools of the agent's rules.
pub(crate) fn filter(mut response: Response<Body>, allowed: Vec<ScopePattern>) -> Response<Body> {
    if response.status() != StatusCode::OK || allowed.iter().any(|it| it.to_string() == "*") {
        return response;
    }
    let headers = response.headers_mut();
    headers.remove(header::CONTENT_LENGTH);
    let content_type = headers.get(header::CONTENT_TYPE);
    let is_event_stream = content_type.is_some_and(|value| sse::is_event_stream(value.as_bytes()));
    let filter = Filter::new(allowed, is_event_stream);
    response.map(|body| {
        Filtered {
            body: Some(body),
            filter,
        }
        .boxed_unsync()
    })
}

pub(crate) struct Filter {
    allowed: Vec<ScopePattern>,
    is_event_stream: bool,
    /// The incomplete message or event.
    pending: Vec<u8>,
    lines: sse::Splitter,
    /// Where the last line of `pending` begins.
    line_start: usize,
}

impl Filter {
    pub(crate) fn new(allowed: Vec<ScopePattern>, is_event_stream: bool) -> Self {
        Self {
            allowed,
            is_event_stream,
            pending: Vec::new(),
            lines: sse::Splitter::default(),
            line_start: 0,
        }
    }

    /// Returns the events that `data` completes.
    pub(crate) fn push(&mut self, data: &[u8]) -> Vec<u8> {
        let mut output = Vec::new();
        for (part, ends_line) in self.lines.split(data) {
            self.pending.extend_from_slice(part);
            if self.is_event_stream && ends_line {
                if let Some([b'\r' | b'\n', ..]) = self.pending.get(self.line_start..) {
                    output.append(&mut self.flush());
                }
                self.line_start = self.pending.len();
            }
        }
        output
    }

    pub(crate) fn flush(&mut self) -> Vec<u8> {
        let pending = std::mem::take(&mut self.pending);
        let filtered = match self.is_event_stream {
            true => self.event(&pending),
            false => self.message(&pending).map(String::into_bytes),
        };
        filtered.unwrap_or(pending)
    }

    fn event(&self, event: &[u8]) -> Option<Vec<u8>> {
        let data = sse::lines(event)
            .filter_map(sse::data)
            .map(<[u8]>::trim_ascii_end);
        let message = format!(
            "data:{}\n",
            self.message(&Vec::from_iter(data).join(&b' '))?
        );
        let mut message = Some(message.as_bytes());
        let replace = |line| sse::data(line).map_or(Some(line), |_| message.take());
        Some(Vec::from_iter(sse::lines(event).filter_map(replace)).concat())
    }

    /// `None` unless the message is a list of tools. Everything else in it keeps its exact text.
    fn message(&self, message: &[u8]) -> Option<String> {
        #[derive(Deserialize)]
        struct Answer<'a> {
            #[serde(borrow)]
            result: List<'a>,
        }
        #[derive(Deserialize)]
        struct List<'a> {
            #[serde(borrow)]
            tools: &'a RawValue,
        }
        #[derive(Deserialize)]
        struct Tool {
            name: String,
        }
        let message = str::from_utf8(message).ok()?;
        let list = serde_json::from_str::<Answer<'_>>(message)
            .ok()?
            .result
            .tools
            .get();
        let tools: Vec<&RawValue> = serde_json::from_str(list).ok()?;
        let is_allowed = |tool: &&str| {
            let name = serde_json::from_str::<Tool>(tool)
                .ok()
                .and_then(|it| it.name.parse::<Scope>().ok());
            name.is_some_and(|name| self.allowed.iter().any(|it| it.matches(&name)))
        };
        let kept: Vec<_> = tools
            .into_iter()
            .map(RawValue::get)
            .filter(is_allowed)
            .collect();
        let (before, rest) =
            message.split_at_checked(list.as_ptr().addr().checked_sub(message.as_ptr().addr())?)?;
        Some(format!(
            "{before}[{}]{}",
            kept.join(","),
            rest.get(list.len()..)?
        ))
    }
}

struct Filtered {
    /// `None` once it has ended.
    body: Option<Body>,
    filter: Filter,
}

impl hyper::body::Body for Filtered {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let this = self.get_mut();
        while let Some(body) = &mut this.body {
            if this.filter.pending.len() > MAX_MESSAGE_BYTES {
                return Poll::Ready(Some(Err(
                    "the MCP server's message is too large to filter".into()
                )));
            }
            let output = match ready!(Pin::new(body).poll_frame(cx)).transpose()? {
                Some(frame) => this.filter.push(&frame.into_data().unwrap_or_default()),
                None => {
                    this.body = None;
                    this.filter.flush()
                }
            };
            if !output.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(output.into()))));
            }
        }
        Poll::Ready(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_allowed_tools_remain_and_nothing_else_changes() {
        let hidden = r#"{"name":"drop"},"#;
        let list = format!(
            r#"{{"result":{{"tools":[{hidden}{{"z":1.0,"name":"docs.find"}}],"nextCursor":"2"}},"id":1}}"#
        );
        for (is_event_stream, sent) in [
            (false, list.clone()),
            (
                true,
                format!(": ping\r\n\r\nid: 7\ndata: {list}\n\ndata: {{}}\n\n"),
            ),
        ] {
            let mut filter = Filter::new(vec!["docs.*".parse().unwrap()], is_event_stream);
            let mut output: Vec<u8> = sent.bytes().flat_map(|byte| filter.push(&[byte])).collect();
            assert_eq!(output.is_empty(), !is_event_stream);
            output.extend(filter.flush());
            assert_eq!(String::from_utf8(output).unwrap(), sent.replace(hidden, ""));
        }
    }
}
