//! Rewrites the SSH addresses of granted hosts to HTTP, which passes a gateway and needs no key.

use std::{collections::BTreeMap, env, fs};

use super::program::Setting;

/// The beginning of each host's URLs, by each name under which SSH reaches the host.
pub(super) struct Remotes(BTreeMap<String, String>);

/// An SSH address.
pub(super) struct Address<'a> {
    /// All that comes before the repository's path.
    prefix: &'a str,
    host: &'a str,
    path: &'a str,
}

/// Returns the HTTP URL that git uses inside the sandbox in place of an SSH address, or `None` if
/// the address is not rewritten. `hosts` is as in [`crate::SandboxSpec::git_hosts`].
#[must_use]
pub fn http_url(address: &str, hosts: &[(String, String)]) -> Option<String> {
    Remotes::new(hosts).rewritten(&Address::of(address)?)
}

impl<'a> Address<'a> {
    pub(super) fn of(url: &'a str) -> Option<Self> {
        let (authority, path) = match url.split_once("://") {
            Some(("ssh" | "git+ssh" | "ssh+git", rest)) => {
                rest.split_once('/').unwrap_or((rest, ""))
            }
            Some(_) => return None,
            None => url
                .split_once(':')
                .filter(|(host, path)| !host.contains('/') && !path.starts_with(':'))?,
        };
        let path = path.trim_start_matches('/');
        Some(Self {
            prefix: url.strip_suffix(path)?,
            host: authority.rsplit('@').next()?.split(':').next()?,
            path,
        })
    }
}

impl Remotes {
    pub(super) fn new(hosts: &[(String, String)]) -> Self {
        // Without the file, aliases are not rewritten, and the run's note names their remotes.
        let file =
            env::home_dir().and_then(|home| fs::read_to_string(home.join(".ssh/config")).ok());
        Self::with_aliases(hosts, &file.unwrap_or_default())
    }

    fn with_aliases(hosts: &[(String, String)], ssh_config: &str) -> Self {
        let mut urls = BTreeMap::new();
        for (host, url) in hosts {
            // GitHub and GitLab serve SSH on port 443 under these names.
            urls.extend(
                ["", "ssh.", "altssh."].map(|prefix| (format!("{prefix}{host}"), url.clone())),
            );
        }
        let mut aliases = Vec::new();
        for line in ssh_config.to_ascii_lowercase().lines() {
            let mut words = line
                .split([' ', '\t', '=', '"'])
                .filter(|word| !word.is_empty());
            match words.next() {
                Some("host") => {
                    aliases = words
                        .filter(|alias| !alias.contains(['*', '?', '!']))
                        .map(str::to_owned)
                        .collect()
                }
                Some("match") => aliases.clear(),
                Some("hostname") => {
                    if let Some(url) = words.next().and_then(|name| urls.get(name)).cloned() {
                        urls.extend(aliases.drain(..).map(|alias| (alias, url.clone())));
                    }
                }
                _ => {}
            }
        }
        Self(urls)
    }

    /// The URL that replaces an address, if its host is granted.
    pub(super) fn rewritten(&self, address: &Address<'_>) -> Option<String> {
        Some(format!(
            "{}{}",
            self.0.get(&address.host.to_ascii_lowercase())?,
            address.path
        ))
    }

    /// The rules for the usual forms of each host's addresses, and for the forms of `known` ones.
    pub(super) fn rules<'a>(&self, known: impl Iterator<Item = &'a str>) -> Vec<Setting> {
        let mut urls = Vec::new();
        for host in self.0.keys() {
            urls.extend([
                format!("git@{host}:"),
                format!("ssh://git@{host}/"),
                format!("ssh://git@{host}:22/"),
            ]);
        }
        urls.extend(known.map(str::to_owned));
        let mut rules = BTreeMap::new();
        for address in urls.iter().filter_map(|url| Address::of(url)) {
            if let Some(url) = self.rewritten(&Address {
                path: "",
                ..address
            }) {
                rules.insert(address.prefix, url);
            }
        }
        rules
            .into_iter()
            .map(|(prefix, url)| Setting::new(format!("url.{url}.insteadof"), prefix))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_an_address_of_a_granted_host_is_rewritten() {
        let hosts = [("git.test".to_owned(), "https://git.test:3000/".to_owned())];
        let config = "Host work *.x\n  HostName=ssh.git.test\nHost other\n HostName other.test\n";
        let remotes = Remotes::with_aliases(&hosts, config);
        let rewritten = |url| remotes.rewritten(&Address::of(url)?);
        for url in [
            "git@git.test:a/b",
            "git.test:/a/b",
            "ssh://gitea@Git.test:2222/a/b",
            "git@work:a/b",
        ] {
            assert_eq!(
                rewritten(url).unwrap(),
                "https://git.test:3000/a/b",
                "{url}"
            );
        }
        for url in [
            "git@other:a/b",
            "https://git.test/a/b",
            "./git.test:a",
            "git.test::a",
            "git@a.x:b",
        ] {
            assert_eq!(rewritten(url), None, "{url}");
        }
    }
}
