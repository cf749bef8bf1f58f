//! The names that every node's server certificate needs.

use std::net::IpAddr;

use crate::settings::Settings;

/// The most entries in [`Settings::server_names`].
pub(super) const MAX_SERVER_NAMES: usize = 32;

impl Settings {
    /// The issuer URL's host, followed by [`Self::server_names`].
    #[must_use]
    pub fn required_names(&self) -> Vec<String> {
        required_names(&self.issuer_url, &self.server_names)
    }
}

/// The host of `issuer_url`, followed by `server_names`, in lower case and without repetitions. A
/// host that no certificate can name is left out.
#[must_use]
pub fn required_names(issuer_url: &str, server_names: &[String]) -> Vec<String> {
    let listed = server_names.iter().map(String::as_str);
    let mut names = Vec::new();
    for name in host_of(issuer_url).into_iter().chain(listed) {
        let name = name.to_ascii_lowercase();
        if is_server_name(&name) && !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

fn host_of(url: &str) -> Option<&str> {
    let authority = url.strip_prefix("https://")?.split('/').next()?;
    let address = authority.rsplit('@').next()?;
    match address.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => Some(address.split(':').next()?.trim_end_matches('.')),
    }
}

/// Whether `name` is an IP address, or a DNS name without a wildcard or a final dot.
pub(super) fn is_server_name(name: &str) -> bool {
    let is_label = |label: &str| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        (1..=63).contains(&label.len())
            && label.bytes().all(is_allowed)
            && label.trim_matches('-') == label
    };
    let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
    name.parse::<IpAddr>().is_ok()
        || (name.len() <= 253
            && name.split('.').all(is_label)
            && !name.rsplit('.').next().is_some_and(is_number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_names_include_the_issuer_urls_host_exactly_once() {
        let listed = ["lb.example".to_owned()];
        for (url, expected) in [
            ("https://id.example:7411/a:b", "id.example lb.example"),
            ("https://LB.example.", "lb.example"),
            ("https://[2001:db8::1]:7411", "2001:db8::1 lb.example"),
            ("https://user:x@10.0.0.1", "10.0.0.1 lb.example"),
            ("https://%41", "lb.example"),
        ] {
            assert_eq!(required_names(url, &listed).join(" "), expected, "{url}");
        }
    }

    #[test]
    fn ports_urls_and_wildcards_are_not_names() {
        for bad in ["", "a:1", "https://a", "*.a", "a..b", "-a", "a b", "10.0.0"] {
            assert!(!is_server_name(bad), "{bad}");
        }
    }
}
