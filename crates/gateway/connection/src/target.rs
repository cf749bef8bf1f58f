//! The only parser of hosts and request targets. It never rewrites a path: a target that servers
//! could read in two ways is refused, so the bytes that are checked are the bytes that are sent.

use std::{borrow::Cow, fmt, net::Ipv4Addr, str::FromStr};

use chancery_client::v1;
use percent_encoding::percent_decode_str;
use thiserror::Error;

/// The longest path and query.
pub const MAX_TARGET_BYTES: usize = 16 * 1024;
/// How often a path may have been percent-encoded.
const MAX_ENCODINGS: usize = 3;

/// Why a host or a request target is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum InvalidTarget {
    /// The host or the port is invalid.
    #[error("the host must be a DNS name or an IPv4 address, with an optional port")]
    Host,
    /// The target of a request to a gateway is not `/CONNECTION/HOST/PATH`.
    #[error("a request to a gateway must have the form /CONNECTION/HOST/PATH")]
    Route,
    /// Over [`MAX_TARGET_BYTES`].
    #[error("the path and query must have at most {MAX_TARGET_BYTES} bytes")]
    TooLong,
    /// Not in origin form.
    #[error("the path must begin with exactly one `/`")]
    Start,
    /// A space, a control character or a fragment.
    #[error("the URL has a space, a control character or `#`: remove or percent-encode it")]
    Character,
    /// A line break or a null byte, however it is encoded.
    #[error(
        "the path has an encoded line break or null byte, which servers read in different ways: use another name"
    )]
    LineBreak,
    /// A broken escape, overlong UTF-8, or too many layers of encoding.
    #[error("the path is not correctly percent-encoded: write a literal `%` as `%25`")]
    Encoding,
    /// `.` or `..`, however it is encoded.
    #[error("the path has a `.` or `..` segment: send the resolved path")]
    DotSegment,
}

/// A host in lower case and a port.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Authority {
    host: String,
    port: u16,
}

impl Authority {
    /// The authority of a connection's upstream.
    ///
    /// # Errors
    /// [`InvalidTarget::Host`].
    pub fn of(upstream: &v1::Upstream) -> Result<Self, InvalidTarget> {
        let host = upstream.host.strip_prefix(crate::PLAIN_HTTP_PREFIX);
        format!("{}:{}", host.unwrap_or(&upstream.host), upstream.port).parse()
    }

    /// A DNS name or an IPv4 address.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        self.port
    }
}

impl FromStr for Authority {
    type Err = InvalidTarget;

    /// Parses `host` or `host:port`. The default port is 443, and one trailing dot is ignored.
    fn from_str(text: &str) -> Result<Self, InvalidTarget> {
        let (host, port) = text.split_once(':').unwrap_or((text, "443"));
        let host = host.strip_suffix('.').unwrap_or(host);
        let is_label = |label: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
            (1..=63).contains(&label.len()) && label.bytes().all(is_allowed)
        };
        // Resolvers read `0x7f.1` and `2130706433` as addresses.
        let last = host.rsplit('.').next().unwrap_or_default();
        let is_numeric = last.bytes().all(|byte| byte.is_ascii_digit())
            || (last.get(..2)).is_some_and(|start| start.eq_ignore_ascii_case("0x"));
        let is_host = match is_numeric {
            true => host.parse::<Ipv4Addr>().is_ok(),
            false => host.len() <= 253 && host.split('.').all(is_label),
        };
        match port.parse() {
            Ok(number) if is_host && !port.starts_with(['0', '+']) => Ok(Self {
                host: host.to_ascii_lowercase(),
                port: number,
            }),
            _ => Err(InvalidTarget::Host),
        }
    }
}

/// The value of a `Host` header: the port is omitted if it is 443.
impl fmt::Display for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.port {
            443 => f.write_str(&self.host),
            port => write!(f, "{}:{port}", self.host),
        }
    }
}

/// A validated path with an optional query. It has no dot segment in any encoding, so no server
/// resolves it to a path outside a prefix that it matches.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Target<'a>(&'a str);

impl<'a> Target<'a> {
    /// Checks a target in origin form (RFC 9112 §3.2.1).
    ///
    /// # Errors
    /// [`InvalidTarget`].
    pub fn parse(text: &'a str) -> Result<Self, InvalidTarget> {
        if text.len() > MAX_TARGET_BYTES {
            return Err(InvalidTarget::TooLong);
        }
        if !text.starts_with('/') || text.starts_with("//") || text.starts_with("/\\") {
            return Err(InvalidTarget::Start);
        }
        let target = Self(text);
        if text.contains(|it: char| it.is_control() || matches!(it, ' ' | '#')) {
            return Err(InvalidTarget::Character);
        }
        check_path(target.path())?;
        Ok(target)
    }

    /// The path and the query, as they were received.
    #[must_use]
    pub const fn as_str(&self) -> &'a str {
        self.0
    }

    /// The path, still percent-encoded.
    #[must_use]
    pub fn path(&self) -> &'a str {
        self.0.split_once('?').map_or(self.0, |(path, _)| path)
    }

    /// The text after the `?`.
    #[must_use]
    pub fn query(&self) -> Option<&'a str> {
        self.0.split_once('?').map(|(_, query)| query)
    }
}

/// Omits the text, because a query may contain a secret.
impl fmt::Debug for Target<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Target(..)")
    }
}

/// Checks the path as it is, and after each round of decoding that a chain of servers might apply.
fn check_path(path: &str) -> Result<(), InvalidTarget> {
    let has_digits = |rest: &str, count: usize| {
        (rest.get(..count))
            .is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    if !path.split('%').skip(1).all(|rest| has_digits(rest, 2)) {
        return Err(InvalidTarget::Encoding);
    }
    let mut reading = Cow::Borrowed(path);
    for _ in 0..=MAX_ENCODINGS {
        if reading.contains(['\0', '\r', '\n']) {
            return Err(InvalidTarget::LineBreak);
        }
        if has_dot_segment(&reading) {
            return Err(InvalidTarget::DotSegment);
        }
        // URL parsers drop tabs, which can complete an escape.
        if reading.contains('\t') {
            reading = Cow::Owned(reading.replace('\t', ""));
        }
        // IIS decodes `%u002e`.
        let is_unicode_escape = |rest: &str| {
            rest.strip_prefix(['u', 'U'])
                .is_some_and(|it| has_digits(it, 4))
        };
        if reading.split('%').skip(1).any(is_unicode_escape) {
            return Err(InvalidTarget::Encoding);
        }
        let Cow::Owned(bytes) = Cow::<[u8]>::from(percent_decode_str(&reading)) else {
            return Ok(());
        };
        if has_overlong_form(&bytes) {
            return Err(InvalidTarget::Encoding);
        }
        // This reading is only searched for ASCII syntax. The target is forwarded as it was sent.
        reading = Cow::Owned(String::from_utf8_lossy(&bytes).into_owned());
    }
    Err(InvalidTarget::Encoding)
}

/// Whether the bytes have an overlong UTF-8 sequence, which a lenient decoder reads as ASCII: `C0
/// AE` is a dot.
fn has_overlong_form(bytes: &[u8]) -> bool {
    bytes.windows(2).any(|it| {
        matches!(
            it,
            [0xc0 | 0xc1, 0x80..=0xbf] | [0xe0 | 0xf0 | 0xf8 | 0xfc, 0x80]
        )
    })
}

/// Servers differ in what ends a segment, and some apply Unicode normalization first. Some drop
/// control characters and invalid bytes, so those cannot hide dots.
fn has_dot_segment(path: &str) -> bool {
    const SLASHES: [char; 5] = ['/', '\\', '\u{ff0f}', '\u{ff3c}', '\u{fe68}'];
    const DOTS: [char; 5] = ['.', '\u{2024}', '\u{2025}', '\u{fe52}', '\u{ff0e}'];
    let is_dropped = |it: char| it.is_control() || it == char::REPLACEMENT_CHARACTER;
    let segments = path
        .split(SLASHES)
        .filter_map(|it| it.split([';', '?', '#']).next());
    let mut segments = segments.flat_map(|it| it.split(is_dropped)).map(str::trim);
    segments.any(|segment| !segment.is_empty() && segment.chars().all(|it| DOTS.contains(&it)))
}

/// The target of a request to a gateway: `/CONNECTION/HOST[:PORT]/PATH[?QUERY]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route<'a> {
    /// The connection's name.
    pub connection: &'a str,
    /// The upstream server.
    pub upstream: Authority,
    /// The path and query that are sent to the upstream server.
    pub target: Target<'a>,
}

impl<'a> Route<'a> {
    /// Parses the path and query of a request to a gateway.
    ///
    /// # Errors
    /// [`InvalidTarget`].
    pub fn parse(text: &'a str) -> Result<Self, InvalidTarget> {
        let split = || {
            let (connection, rest) = text.strip_prefix('/')?.split_once('/')?;
            let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
            let is_name =
                (1..=48).contains(&connection.len()) && connection.bytes().all(is_allowed);
            is_name.then_some((connection, rest.split_at(rest.find('/')?)))
        };
        let (connection, (upstream, target)) = split().ok_or(InvalidTarget::Route)?;
        Ok(Self {
            connection,
            upstream: upstream.parse()?,
            target: Target::parse(target)?,
        })
    }
}

impl fmt::Display for Route<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let target = self.target.as_str();
        write!(f, "/{}/{}{target}", self.connection, self.upstream)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        InvalidTarget::{Character, DotSegment, Encoding, Host, LineBreak, Start, TooLong},
        *,
    };

    #[test]
    fn a_path_that_could_leave_its_prefix_is_refused() {
        for (text, why) in [
            ("/a/../b", DotSegment),
            ("/a/..", DotSegment),
            ("/a/./b", DotSegment),
            ("/a/%2e%2E/b", DotSegment),
            ("/a/..%2fb", DotSegment),
            ("/a/x%2f..%2f..%2fb", DotSegment),
            ("/a/%252e%252e/b", DotSegment),
            ("/a/%25252e%25252e/b", DotSegment),
            ("/a/..;x/b", DotSegment),
            ("/a/..%5cb", DotSegment),
            ("/a/..%20/b", DotSegment),
            ("/a/%ef%bc%8e%ef%bc%8e/b", DotSegment),
            ("/a/%2525252e%2525252e/b", Encoding),
            ("/a/%c0%ae%c0%ae/b", Encoding),
            ("/a/%25c0%25ae%25c0%25ae/b", Encoding),
            ("/a/%25da/%252e%252e/b", DotSegment),
            ("/a/.%25ff./b", DotSegment),
            ("/a/.%2509./b", DotSegment),
            ("/a/%250d%250a", LineBreak),
            ("/a/.%da./b", DotSegment),
            ("/a/%252%09e%252%09e/b", DotSegment),
            ("/a/%u002e", Encoding),
            ("/a/%25u002e", Encoding),
            ("/a/%2", Encoding),
            ("/a/%00", LineBreak),
            ("/a/.%09./b", DotSegment),
            ("/a\\..\\b", DotSegment),
            ("/a/．．/b", DotSegment),
            ("/\\evil.example/a", Start),
            ("/a#b", Character),
            ("/a?b c", Character),
            ("//evil.example/a", Start),
            ("https://evil.example/", Start),
            ("*", Start),
        ] {
            assert_eq!(Target::parse(text).err(), Some(why), "{text}");
        }
        let long = format!("/{}", "a".repeat(MAX_TARGET_BYTES));
        assert_eq!(Target::parse(&long).err(), Some(TooLong));
    }

    #[test]
    fn paths_of_real_apis_pass_unchanged() {
        for text in [
            "/",
            "/api/v4/projects/group%2Fproject",
            "/repos/a/b/compare/main...topic",
            "/repos/a/.github/contents/100%25.md",
            "/bucket//key",
            "/bucket/a%09b",
            "/bucket/caf%E9",
            "/bucket/why%3F...",
            "/bucket/%25udacity",
            "/users/CORP\\ann",
            "/wiki/日本?q=café",
            "/bucket/50%25daily.csv",
            "/bucket/50%2510off.csv",
            "/search?q=../%zz",
        ] {
            assert_eq!(Target::parse(text).unwrap().as_str(), text);
        }
    }

    #[test]
    fn hosts_are_normalized_and_ambiguous_ones_are_refused() {
        let host = |text: &str| text.parse::<Authority>().map(|it| it.to_string());
        assert_eq!(host("API.GitHub.com.:443").unwrap(), "api.github.com");
        assert_eq!(host("127.0.0.1:8443").unwrap(), "127.0.0.1:8443");
        for text in [
            "",
            "evil.example\0.github.com",
            "github.com@evil.example",
            "github.com%2e",
            "github..com",
            "github.com:",
            "github.com:0443",
            "github.com:+443",
            "github.com:65536",
            "0x7f.1",
            "2130706433",
            "127.1",
            "[::1]:443",
        ] {
            assert_eq!(host(text), Err(Host), "{text:?}");
        }
    }

    #[test]
    fn a_route_names_a_connection_and_a_host() {
        let route = Route::parse("/github/api.github.com/user?page=2").unwrap();
        assert_eq!((route.connection, route.upstream.port()), ("github", 443));
        assert_eq!(route.target.query(), Some("page=2"));
        for text in ["/", "/github", "/github/api.github.com", "/Git/h/"] {
            assert_eq!(Route::parse(text), Err(InvalidTarget::Route), "{text}");
        }
        assert_eq!(Route::parse("/github/h?x=/"), Err(Host));
    }
}
