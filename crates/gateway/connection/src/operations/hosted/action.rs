//! What a request asks a provider to do, and the host that a URL names.

use std::collections::BTreeSet;

use crate::operations::Operation;

/// A request with more distinct actions counts as reaching any host.
const MAX_ACTIONS: usize = 64;
const MAX_HOST_BYTES: usize = 255;
const MAX_FORM_BYTES: usize = 64;

/// A host, or `None` if it can be any.
pub(super) type Host = Option<String>;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Mcp(Host),
    Fetch(Host),
    Other(String),
    Code,
    Search,
}

#[derive(Default)]
pub(super) struct Actions(pub(super) BTreeSet<Action>);

impl Actions {
    pub(super) fn add(&mut self, action: Action) {
        if self.0.len() < MAX_ACTIONS || self.0.contains(&action) {
            self.0.insert(action);
        } else {
            self.0.insert(match action {
                Action::Mcp(_) => Action::Mcp(None),
                Action::Fetch(_) => Action::Fetch(None),
                Action::Other(_) => Action::other("many"),
                action => action,
            });
        }
    }

    pub(super) fn append(&mut self, other: Self) {
        other.0.into_iter().for_each(|it| self.add(it));
    }
}

impl Action {
    pub(super) fn other(form: &str) -> Self {
        let letter = |it: char| match it.is_ascii_alphanumeric() || "-.:".contains(it) {
            true => it,
            false => '_',
        };
        Self::Other(form.chars().take(MAX_FORM_BYTES).map(letter).collect())
    }

    /// What a provider at `own_host` does with the text of a URL field. Inline data and file IDs
    /// lead nowhere.
    pub(super) fn of_url(text: &str, own_host: &str) -> Option<Self> {
        let is_inline = (text.get(..5)).is_some_and(|it| it.eq_ignore_ascii_case("data:"));
        let is_id = |it: u8| it.is_ascii_alphanumeric() || b"+/=-_".contains(&it);
        if is_inline || !text.starts_with("//") && text.bytes().all(is_id) {
            return None;
        }
        let host = host_of(text);
        let is_own_file = host.as_deref() == Some(own_host)
            && (text.split_once("/files/")).is_some_and(|(base, id)| {
                ["/v1", "/v1beta", "/v1alpha"]
                    .iter()
                    .any(|it| base.ends_with(it))
                    && !base.contains(['?', '#'])
                    && id.bytes().all(is_id)
            });
        (!is_own_file).then_some(Self::Fetch(host))
    }

    pub(super) fn into_operation(self) -> Operation {
        let with_host = |name: &str, host: Host| match host {
            Some(host) => Operation::new(name).with("host", host),
            None => Operation::new(name).with_unknown("host", "the request allows any host"),
        };
        match self {
            Self::Mcp(host) => with_host("provider.mcp", host),
            Self::Fetch(host) => with_host("provider.fetch", host),
            Self::Other(form) => Operation::new("provider.other").with("form", form),
            Self::Code => Operation::new("provider.code"),
            Self::Search => Operation::new("provider.search"),
        }
    }
}

/// The host of a URL in its plainest form. URL parsers disagree about all others, such as those with
/// a user name, a backslash or an escape.
fn host_of(url: &str) -> Host {
    let (scheme, rest) = url.split_once("://")?;
    let authority = plain_authority(rest)?;
    let default = match &*scheme.to_ascii_lowercase() {
        "https" | "wss" => ":443",
        "http" | "ws" => ":80",
        scheme @ ("s3" | "gs") => return Some(format!("{scheme}://{authority}")),
        _ => return None,
    };
    Some(
        authority
            .strip_suffix(default)
            .unwrap_or(&authority)
            .to_owned(),
    )
}

/// The `HOST[:PORT]` with which a text begins.
pub(super) fn plain_authority(text: &str) -> Host {
    let authority = text.split(['/', '?', '#']).next()?;
    let (host, port) = authority.split_once(':').unwrap_or((authority, "0"));
    let is_label = |label: &str| {
        !label.is_empty()
            && (label.bytes()).all(|it| it.is_ascii_alphanumeric() || b"-_".contains(&it))
    };
    let is_plain = authority.len() <= MAX_HOST_BYTES
        && host.split('.').all(is_label)
        && !port.is_empty()
        && port.bytes().all(|it| it.is_ascii_digit());
    is_plain.then(|| authority.to_ascii_lowercase())
}
