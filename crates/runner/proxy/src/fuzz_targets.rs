//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use bytes::BytesMut;
use chancery_client::v1::upstream::Credential;
use chancery_connection::Target;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::{
    HostPattern, aws, choice::ToolRequest, credentials::RunSecret, egress::dns::Query,
    escape::Escaper, listener::BaseUrl, peer::Socket,
};

/// The target of a request to a base URL, and one header on each further line. What is forwarded
/// has the same path, and no credential or placeholder in its headers or query.
pub fn proxy_request(input: &[u8]) -> bool {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.lines();
    let Some(url) = lines.next().and_then(BaseUrl::parse) else {
        return false;
    };
    let header = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(": ")?;
        Some((name.parse().ok()?, value.parse().ok()?))
    };
    let headers: Option<HeaderMap> = lines.map(header).collect();
    let (Some(mut headers), Ok(target)) = (headers, Target::parse(&url.target)) else {
        return false;
    };
    let secret = RunSecret("s3cret".to_owned());
    let placement = Credential::QueryParameter("key".to_owned());
    if aws::pass_scope(&secret, &mut headers, target).is_err() {
        return false;
    }
    let Ok((_, remaining)) = secret.take(&mut headers, target, &[&placement]) else {
        return false;
    };
    let remaining = Target::parse(&remaining);
    assert_eq!(remaining.map(|it| it.path()), Ok(target.path()));
    let query = remaining.ok().and_then(|it| it.query()).unwrap_or_default();
    assert!(secret.tag_in(query).is_none() && !query.split('&').any(|it| it.starts_with("key=")));
    assert!(!headers.contains_key(header::AUTHORIZATION));
    assert!(!headers.values().any(|value| secret.is_in(value)));
    true
}

/// The tool of an accepted request cannot end the quotation in a suggested command.
pub fn proxy_tool_request(input: &[u8]) -> bool {
    let Some(request) = ToolRequest::parse(input) else {
        return false;
    };
    let advice = chancery_connection::advice("agent", "api", &[], &request.call());
    let tool = advice
        .split_once("tool=")
        .map_or("", |it| it.1.strip_suffix('\'').unwrap_or(it.1));
    assert!(!tool.contains(['\'', ' ', '\n', '*']));
    true
}

/// An accepted row of the kernel's socket table has an inode.
pub fn socket_table_row(input: &[u8]) -> bool {
    let line = String::from_utf8_lossy(input);
    let is_accepted = Socket::parse(&line).is_some();
    assert!(!is_accepted || line.split_ascii_whitespace().nth(9) != Some("0"));
    is_accepted
}

/// The bytes of a program's connection. What has been escaped passes a second time unchanged.
pub fn proxy_connection(input: &[u8]) -> bool {
    let escape = |input: &[u8], chunk_bytes| {
        let (mut escaper, mut output) = (Escaper::default(), BytesMut::new());
        let fed = input
            .chunks(chunk_bytes)
            .try_for_each(|it| escaper.feed(it, &mut output));
        fed.ok().map(|()| output)
    };
    let Some(output) = escape(input, 3) else {
        return false;
    };
    assert_eq!(escape(&output, usize::MAX), Some(output));
    true
}

/// An accepted host pattern is read back from its text, as it is from saved options.
pub fn host_pattern(input: &[u8]) -> bool {
    let Ok(pattern) = String::from_utf8_lossy(input).parse::<HostPattern>() else {
        return false;
    };
    assert_eq!(pattern.to_string().parse(), Ok(pattern));
    true
}

/// The response to a DNS query has the query's ID, and is not itself answered.
pub fn dns_query(input: &[u8]) -> bool {
    let Some(query) = Query::parse(input) else {
        return false;
    };
    let response = query.response(Some(std::net::Ipv4Addr::LOCALHOST));
    assert_eq!(response.get(..2), input.get(..2));
    assert!(Query::parse(&response).is_none());
    true
}

/// Filtering an event stream gives the same result however it is split.
pub fn tool_list(input: &[u8]) -> bool {
    let filter = |input: &[u8], size: usize| {
        let mut filter = crate::tool_list::Filter::new(Vec::from_iter("search".parse().ok()), true);
        let mut output: Vec<u8> = input.chunks(size).flat_map(|it| filter.push(it)).collect();
        output.extend(filter.flush());
        output
    };
    let output = filter(input, 1);
    assert_eq!(output, filter(input, usize::MAX));
    output != input
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { dns_query, host_pattern, proxy_connection, proxy_request, proxy_tool_request, socket_table_row, tool_list }
}
