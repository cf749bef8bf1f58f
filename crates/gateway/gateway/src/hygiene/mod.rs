//! Decides which methods, headers and query parameters cross the gateway.

mod body;

use chancery_client::v1::{self, upstream::Credential as Placement};
use chancery_connection::{ApiKind, Refusal, api_kind};
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use percent_encoding::percent_decode_str;

pub(crate) use self::body::FieldSearch;
use crate::refusals::{ENCODING, FOREIGN_CREDENTIAL, METHOD, OVERRIDE, UNSCRUBBABLE};

/// Whether a request header may carry a credential. Names are in lower case, with hyphens.
fn is_credential_header(name: &str) -> bool {
    matches!(
        name.strip_prefix("x-").unwrap_or(name),
        "authorization"
            | "proxy-authorization"
            | "forwarded-authorization"
            | "cookie"
            | "cookie2"
            | "dpop"
            | "api-key"
            | "apikey"
            | "api-token"
            | "auth-token"
            | "auth-key"
            | "access-token"
            | "private-token"
            | "job-token"
            | "goog-api-key"
            | "amz-security-token"
            | "ocp-apim-subscription-key"
    )
}

/// Whether a request header makes some servers act on another method, host or path.
fn is_override_header(name: &str) -> bool {
    matches!(
        name.strip_prefix("x-").unwrap_or_default(),
        "http-method-override"
            | "http-method"
            | "method-override"
            | "original-method"
            | "forwarded-method"
            | "original-url"
            | "original-uri"
            | "rewrite-url"
            | "override-url"
            | "forwarded-uri"
            | "forwarded-path"
            | "forwarded-prefix"
            | "envoy-original-path"
            | "host"
            | "original-host"
            | "forwarded-host"
            | "forwarded-server"
            | "http-host-override"
    )
}

/// Whether a query parameter may carry a credential. `name` is normalized by [`parameter_name`].
fn is_credential_parameter(name: &str) -> bool {
    matches!(
        name,
        "accesstoken"
            | "oauthtoken"
            | "bearertoken"
            | "authtoken"
            | "apitoken"
            | "privatetoken"
            | "jobtoken"
            | "apikey"
            | "xapikey"
            | "clientsecret"
            | "authorization"
            | "subscriptionkey"
            | "xamzcredential"
            | "xamzsecuritytoken"
    )
}

/// Whether a header applies to one hop only: those of RFC 9110 §7.6.1, and Chancery's own.
fn is_hop_by_hop(name: &str) -> bool {
    name.starts_with("chancery-")
        || matches!(
            name,
            "connection"
                | "keep-alive"
                | "proxy-connection"
                | "proxy-authenticate"
                | "te"
                | "transfer-encoding"
                | "upgrade"
                | "http2-settings"
        )
}

/// Whether a request header is removed.
fn is_withheld_from_upstream(name: &str) -> bool {
    is_hop_by_hop(name)
        || name.starts_with("x-forwarded-")
        || matches!(
            name,
            // The gateway sets these itself, or answers them.
            "authorization" | "host" | "content-length" | "expect" | "trailer"
            // The upstream server would trust these as if the gateway had set them.
            | "forwarded" | "x-real-ip"
            // These would hide the secret from the scrubber, by encoding it or by splitting it
            // over several responses. `Range` itself is widened instead.
            | "accept-encoding" | "accept-charset" | "grpc-accept-encoding" | "connect-accept-encoding"
            | "sec-websocket-extensions" | "request-range"
        )
}

/// Whether a response header or trailer is removed. A cookie could outlive a revocation.
fn is_withheld_from_agent(name: &str) -> bool {
    is_hop_by_hop(name) || matches!(name, "set-cookie" | "set-cookie2" | "alt-svc")
}

/// The headers and parameters in which one connection's servers expect a credential.
#[derive(Debug, Default)]
pub(crate) struct CredentialNames {
    headers: Vec<String>,
    parameters: Vec<String>,
}

impl CredentialNames {
    pub(crate) fn of(spec: &v1::ConnectionSpec) -> Self {
        let mut names = Self::default();
        for upstream in &spec.upstreams {
            match &upstream.credential {
                Some(Placement::Header(header)) => {
                    names.headers.push(header.name.replace('_', "-"))
                }
                Some(Placement::QueryParameter(name)) => {
                    names.parameters.push(parameter_name(name))
                }
                Some(Placement::BasicUser(_)) | None => {}
            }
        }
        // `token` is a credential only at Slack, and `key` only at Google. Other APIs use these
        // names for ordinary parameters.
        if api_kind(spec) == ApiKind::Slack {
            names.parameters.push("token".to_owned());
        }
        if names.headers.iter().any(|name| name == "x-goog-api-key") {
            names.parameters.push("key".to_owned());
        }
        names
    }
}

/// Refuses methods that echo the request or open a tunnel, and those that a rule could misread.
pub(crate) fn check_method(method: &Method) -> Result<(), Refusal> {
    let name = method.as_str();
    let is_plain = name.len() <= 32 && name.bytes().all(|it| it.is_ascii_uppercase() || it == b'-');
    match is_plain
        && !matches!(
            name,
            "TRACE" | "TRACK" | "CONNECT" | chancery_connection::WEBSOCKET
        ) {
        true => Ok(()),
        false => Err(METHOD.because(
            "the gateway does not forward TRACE, CONNECT, or a method that is not in upper case",
        )),
    }
}

/// Refuses a request that has a credential besides its token, or that overrides what was authorized.
pub(crate) fn check_request(
    headers: &HeaderMap,
    query: Option<&str>,
    own: &CredentialNames,
) -> Result<(), Refusal> {
    let mut has_token = false;
    for (name, value) in headers {
        if name == header::AUTHORIZATION && !std::mem::replace(&mut has_token, true) {
            continue;
        }
        with_hyphens(name, |name| {
            let is_key_protocol = || {
                let text = value.as_bytes().to_ascii_lowercase();
                [&b"api-key"[..], b"bearer"]
                    .iter()
                    .any(|word| memchr::memmem::find(&text, word).is_some())
            };
            if is_credential_header(name)
                || own.headers.iter().any(|own| own == name)
                || name == "sec-websocket-protocol" && is_key_protocol()
            {
                return Err(foreign("header", name));
            }
            match is_override_header(name) {
                true => Err(overriding("header", name)),
                false => Ok(()),
            }
        })?;
    }
    if !has_only(headers, &header::TRANSFER_ENCODING, "chunked") {
        return Err(
            ENCODING.because("send the body with no transfer encoding other than `chunked`")
        );
    }
    for pair in query.into_iter().flat_map(|query| query.split(['&', ';'])) {
        let sent = pair.split_once('=').map_or(pair, |(name, _)| name);
        let name = parameter_name(sent);
        if is_credential_parameter(&name) || own.parameters.contains(&name) {
            return Err(foreign("query parameter", sent));
        }
        // Plain `method` is an ordinary parameter. PHP reads `.method` and ` method` as `_method`.
        let is_override = match name.as_str() {
            "method" => !decoded(sent).starts_with(|it: char| it.is_ascii_alphabetic()),
            name => {
                name.ends_with("methodoverride") || matches!(name, "httpmethod" | "xhttpmethod")
            }
        };
        if is_override {
            return Err(overriding("query parameter", sent));
        }
    }
    Ok(())
}

/// Removes the request headers that are not forwarded, and asks for an uncompressed response.
pub(crate) fn clean_request(headers: &mut HeaderMap) {
    remove(headers, is_withheld_from_upstream);
    headers.insert(
        header::ACCEPT_ENCODING,
        HeaderValue::from_static("identity"),
    );
}

/// Refuses a response whose body the scrubber could not read.
pub(crate) fn check_response(headers: &HeaderMap) -> Result<(), Refusal> {
    // Some servers misuse the header for a character set or for "none". Clients ignore that.
    let is_plain = ["identity", "none", "utf-8"]
        .iter()
        .any(|it| has_only(headers, &header::CONTENT_ENCODING, it))
        && has_only(headers, &header::TRANSFER_ENCODING, "chunked");
    match is_plain {
        true => Ok(()),
        false => Err(UNSCRUBBABLE.because(
            "the upstream server executed the request, but compressed its response despite \
             `Accept-Encoding: identity`, so the gateway cannot check it for the secret. It \
             decompresses only whole gzip and deflate responses, for clients that accept them",
        )),
    }
}

/// Removes the response headers or trailers that are not forwarded.
pub(crate) fn clean_response(headers: &mut HeaderMap) {
    // The transfer encoding overrides the length (RFC 9112 §6.3).
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    remove(headers, is_withheld_from_agent);
}

/// The members of a header's comma-separated lists.
pub(crate) fn members<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let values = headers.get_all(name).into_iter();
    let members = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    members
        .map(<[u8]>::trim_ascii)
        .filter(|member| !member.is_empty())
}

/// Whether a header is absent, or lists nothing but one `member`.
pub(crate) fn has_only(headers: &HeaderMap, name: &HeaderName, member: &str) -> bool {
    let mut members = members(headers, name);
    let first = members.next();
    first.is_none_or(|it| it.eq_ignore_ascii_case(member.as_bytes())) && members.next().is_none()
}

/// Removes the headers that match, and those that `Connection` names.
fn remove(headers: &mut HeaderMap, matches: fn(&str) -> bool) {
    let named = members(headers, &header::CONNECTION);
    let named = named.filter_map(|name| HeaderName::from_bytes(name).ok());
    let matching = headers.keys().filter(|name| with_hyphens(name, matches));
    for name in named.chain(matching.cloned()).collect::<Vec<_>>() {
        headers.remove(name);
    }
}

/// Calls `f` with the header's name, with hyphens for `_` and `.`. CGI-style servers treat
/// `x_api_key` and `x-api-key` as the same header.
pub(crate) fn with_hyphens<T>(name: &HeaderName, f: impl FnOnce(&str) -> T) -> T {
    let (name, separators) = (name.as_str(), ['_', '.']);
    match name.bytes().any(|byte| matches!(byte, b'_' | b'.')) {
        true => f(&name.replace(separators, "-")),
        false => f(name),
    }
}

/// Normalizes a parameter's name to lower-case letters and digits, so that all spellings compare
/// equal.
pub(crate) fn parameter_name(sent: &str) -> String {
    let name = decoded(sent);
    let mut parts = name.split(['[', '=', '\0']);
    let name = parts.find(|part| !part.is_empty()).unwrap_or_default();
    let letters = name
        .chars()
        .flat_map(char::to_uppercase)
        .flat_map(char::to_lowercase);
    letters.filter(|it| it.is_alphanumeric()).collect()
}

/// Percent-decodes repeatedly, as a chain of servers might.
pub(crate) fn decoded(sent: &str) -> String {
    // IIS decodes `%u0061`.
    let mut text = sent.to_owned();
    for _ in 0..4 {
        if !text.contains('%') {
            break;
        }
        let escapes = text.replace("%u00", "%").replace("%U00", "%");
        text = percent_decode_str(&escapes)
            .decode_utf8_lossy()
            .into_owned();
    }
    text
}

/// Normalizes a path so that all of its spellings compare equal: decoded, in lower case, and
/// without a query, path parameters or empty segments. The root path becomes the empty string.
pub(crate) fn normalized_path(target: &str) -> String {
    let mut path = decoded(target).to_uppercase().to_lowercase();
    path.retain(|it| !it.is_control() && it != char::REPLACEMENT_CHARACTER);
    let segments = path
        .split(['?', '#'])
        .next()
        .unwrap_or_default()
        .split(['/', '\\']);
    let segments = segments
        .filter_map(|it| it.split(';').next())
        .map(str::trim);
    segments
        .filter(|it| !it.is_empty())
        .flat_map(|it| ["/", it])
        .collect()
}

fn foreign(kind: &str, name: &str) -> Refusal {
    FOREIGN_CREDENTIAL.because(format!(
        "the {kind} `{name:.64}` carries a credential: remove it, because the gateway attaches the \
         connection's own"
    ))
}

fn overriding(kind: &str, name: &str) -> Refusal {
    OVERRIDE.because(format!(
        "the {kind} `{name:.64}` overrides the method, host or path: remove it, and send the \
         request that you mean"
    ))
}

#[cfg(test)]
pub(crate) mod tests;
