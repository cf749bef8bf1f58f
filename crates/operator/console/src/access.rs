//! Access control. Only the browser that opened the printed link may load pages, and other sites in
//! that browser may not.

use std::{collections::VecDeque, io, net::SocketAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Redirect, Response},
};
use http::{
    HeaderMap, HeaderValue, Method, StatusCode,
    header::{
        CACHE_CONTROL, CONTENT_SECURITY_POLICY, COOKIE, HOST, ORIGIN, REFERRER_POLICY, SET_COOKIE,
        X_CONTENT_TYPE_OPTIONS,
    },
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::{
    fields::Fields,
    pages::{self, Context},
};

/// The URL path of the one-time sign-in link.
pub(crate) const OPEN: &str = "/open";
/// The maximum number of browser sessions. At the limit, the oldest is signed out.
const MAX_SESSIONS: usize = 16;
/// The Content Security Policy: only same-origin resources, scripts and form targets, and no
/// framing.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; form-action 'self'; frame-ancestors 'none'; base-uri 'none'";

/// The hash of a link's or session's secret. Comparing hashes leaks no timing information about the
/// secrets.
type Hash = [u8; 32];

/// The console's access control state: accepted hosts, the unused sign-in link, and sessions.
pub(crate) struct Access {
    /// The accepted `Host` header values, in order of preference.
    hosts: Vec<String>,
    /// The session cookie's name. It is unique to this console, because browsers send cookies to
    /// all ports of a host.
    cookie: String,
    link: Mutex<Option<Hash>>,
    sessions: Mutex<VecDeque<Hash>>,
}

impl Access {
    pub(crate) fn at(address: SocketAddr) -> Self {
        let ip = address.ip();
        let mut hosts = vec![address.to_string()];
        if ip.is_loopback() && (ip.is_ipv6() || ip.to_string() == "127.0.0.1") {
            hosts.push(format!("localhost:{}", address.port()));
        }
        if address.port() == 80 {
            // Browsers omit the default port 80.
            for host in &mut hosts {
                host.truncate(host.len() - ":80".len());
            }
        }
        Self {
            hosts,
            cookie: format!("chancery-console-{}", address.port()),
            link: Mutex::default(),
            sessions: Mutex::default(),
        }
    }

    pub(crate) fn link(&self) -> io::Result<String> {
        let secret = secret()?;
        *self.link.lock() = Some(hash(&secret));
        let host = self.hosts.first().map_or("", String::as_str);
        Ok(format!("http://{host}{OPEN}?key={secret}"))
    }

    /// Consumes the sign-in link and returns a session's `Set-Cookie` value, if `key` matches.
    fn open(&self, key: &str) -> io::Result<Option<String>> {
        let mut link = self.link.lock();
        if link.is_none_or(|link| link != hash(key)) {
            return Ok(None);
        }
        let secret = secret()?;
        *link = None;
        let mut sessions = self.sessions.lock();
        sessions.push_back(hash(&secret));
        if sessions.len() > MAX_SESSIONS {
            sessions.pop_front();
        }
        Ok(Some(format!(
            "{}={secret}; Path=/; HttpOnly; SameSite=Strict",
            self.cookie
        )))
    }

    /// Checks the `Host` and `Origin` headers. Returns an error status and message if the request
    /// must be rejected.
    fn refuse(&self, method: &Method, headers: &HeaderMap) -> Option<(StatusCode, String)> {
        let text = |name| {
            headers
                .get(name)
                .and_then(|it: &HeaderValue| it.to_str().ok())
        };
        let host = text(HOST).unwrap_or_default();
        // Reject unknown host names to prevent DNS rebinding.
        if !self.hosts.iter().any(|known| known == host) {
            let known = self.hosts.join("` or `");
            return Some((
                StatusCode::MISDIRECTED_REQUEST,
                format!("This console is available only at `{known}`."),
            ));
        }
        let is_own = text(ORIGIN).is_some_and(|origin| {
            origin
                .strip_prefix("http://")
                .is_some_and(|from| from == host)
        });
        let is_read = method == Method::GET || method == Method::HEAD;
        if !is_own && (!is_read || headers.contains_key(ORIGIN)) {
            return Some((
                StatusCode::FORBIDDEN,
                "The console accepts requests only from its own pages, and this request came from \
                 elsewhere."
                    .to_owned(),
            ));
        }
        None
    }

    fn has_session(&self, headers: &HeaderMap) -> bool {
        let cookies = headers.get_all(COOKIE).into_iter();
        let mut cookies = cookies
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(';'))
            .filter_map(|cookie| cookie.trim().split_once('='))
            .filter(|(name, _)| *name == self.cookie);
        cookies.any(|(_, secret)| self.sessions.lock().contains(&hash(secret)))
    }
}

fn secret() -> io::Result<String> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    Ok(hex::encode(random))
}

fn hash(secret: &str) -> Hash {
    Sha256::digest(secret).into()
}

/// Middleware that checks access, and adds security headers to responses.
pub(crate) async fn guard(
    State(context): State<Arc<Context>>,
    request: Request,
    next: Next,
) -> Response {
    let access = &context.access;
    let path = request.uri().path();
    let mut answer = if let Some((status, why)) = access.refuse(request.method(), request.headers())
    {
        (status, pages::Message::refusal(why)).into_response()
    } else if path == OPEN || pages::is_asset(path) || access.has_session(request.headers()) {
        next.run(request).await
    } else {
        (StatusCode::UNAUTHORIZED, pages::Message::closed()).into_response()
    };
    let headers = answer.headers_mut();
    for (name, value) in [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, browsers would not send a form's origin.
        (REFERRER_POLICY, "same-origin"),
        (CACHE_CONTROL, "no-store"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    answer
}

/// Exchanges the one-time link for a session cookie.
pub(crate) async fn open(State(context): State<Arc<Context>>, fields: Fields) -> Response {
    match context.access.open(fields.get("key")) {
        // Let the page navigate by itself. A redirect would count as cross-site, and browsers would
        // withhold the cookie.
        Ok(Some(cookie)) => ([(SET_COOKIE, cookie)], pages::Message::welcome()).into_response(),
        Ok(None) if fields.get("key").is_empty() => Redirect::to("/").into_response(),
        Ok(None) => (StatusCode::UNAUTHORIZED, pages::Message::closed()).into_response(),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            pages::Message::refusal(error.to_string()),
        )
            .into_response(),
    }
}
