//! Writes and renews a program's token files: one for each active grant without wildcards, except
//! the grants for connections and for DNS names.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use chancery_admin::{Failure, Notes, credential_file::CredentialFile, time::now};
use chancery_client::{Client, Minted, TokenPolicy, TokenSource, v1};
use chancery_connection::AUDIENCE_PREFIX;
use chancery_files::managed::create_private_directory;
use futures::future::join_all;

use crate::token_use::TokenUse;

/// The maximum length of a file name that is derived from an audience.
const MAX_NAME: usize = 100;

/// Writes and renews the token files of the supervised program.
pub struct TokenFiles {
    directory: PathBuf,
    /// Whether tokens are minted and written at all.
    is_enabled: bool,
    files: Vec<TokenFile>,
    pub(crate) usage: Arc<TokenUse>,
    /// The agent's active grants, including those that get no token file.
    grants: Vec<v1::Grant>,
    /// The names of registered connections.
    connections: BTreeSet<String>,
}

struct TokenFile {
    path: PathBuf,
    source: TokenSource,
    usage: Arc<TokenUse>,
    request: v1::MintRequest,
    /// The token in the file, unless it was revoked.
    written: Option<Arc<Minted>>,
}

impl TokenFiles {
    pub fn in_directory(directory: PathBuf, is_enabled: bool) -> Result<Self, Failure> {
        create_private_directory(&directory)?;
        Ok(Self {
            usage: Arc::new(TokenUse::new(&directory)),
            directory,
            is_enabled,
            files: Vec::new(),
            grants: Vec::new(),
            connections: BTreeSet::new(),
        })
    }

    /// Writes no files for these connections, whose tokens only the proxy uses.
    pub fn exclude(&mut self, connections: &[v1::Connection]) {
        let specs = connections.iter().filter_map(|it| it.spec.as_ref());
        self.connections = specs.map(|spec| spec.name.clone()).collect();
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// The path of the first token file, if there is one.
    pub fn first(&self) -> Option<&Path> {
        self.files.first().map(|file| file.path.as_path())
    }

    /// Updates the set of token files to match the agent's active grants.
    pub fn follow(&mut self, client: &Client, who: &v1::WhoAmIResponse, notes: Notes) {
        let now_s = now();
        let counts =
            |grant: &&v1::Grant| grant.from <= now_s && (grant.until == 0 || now_s < grant.until);
        let grants: Vec<_> = who.grants.iter().filter(counts).cloned().collect();
        if self.is_enabled && self.grants != grants {
            self.grants = grants;
            self.change_grants(client, notes);
        }
    }

    /// Marks all tokens as revoked, so that the next [`Self::write`] replaces them.
    pub fn invalidate(&mut self, client: &Client) {
        for file in &mut self.files {
            file.source = self.usage.track(
                &file.path,
                TokenSource::new(client.clone(), file.request.clone(), policy()),
            );
            file.written = None;
        }
    }

    /// Removes the files of revoked tokens that were not replaced.
    pub fn remove_invalid(&self) {
        for file in self.files.iter().filter(|file| file.written.is_none()) {
            file.remove();
        }
    }

    fn change_grants(&mut self, client: &Client, notes: Notes) {
        let mut names = BTreeSet::new();
        let mut previous = std::mem::take(&mut self.files);
        let is_for_tokens = |grant: &&v1::Grant| {
            !grant.audience.starts_with("dns:") && !is_for_connection(grant, &self.connections)
        };
        for grant in self.grants.iter().filter(is_for_tokens) {
            if !is_exact(grant) {
                notes.note_always(&format!(
                    "the grant for `{}` gets no token file, because the grant's audience or one \
                     of its scopes contains a wildcard. The program must mint those tokens \
                     itself, using the profile in CHANCERY_PROFILE",
                    grant.audience
                ));
                continue;
            }
            let request = v1::MintRequest {
                audience: grant.audience.clone(),
                scopes: grant.scopes.clone(),
                bearer: grant.bearer,
                ..v1::MintRequest::default()
            };
            let path = self.directory.join(file_name(&grant.audience, &mut names));
            let known = (previous.iter())
                .position(|file| file.path == path && file.request == request)
                .map(|position| previous.swap_remove(position));
            self.files.push(known.unwrap_or_else(|| TokenFile {
                source: self.usage.track(
                    &path,
                    TokenSource::new(client.clone(), request.clone(), policy()),
                ),
                usage: self.usage.clone(),
                path,
                request,
                written: None,
            }));
        }
        for file in previous {
            let is_replaced = self.files.iter().any(|other| other.path == file.path);
            if !is_replaced {
                file.remove();
            }
        }
    }

    /// Concurrently mints the tokens that are due, and writes each token file that is outdated or
    /// missing.
    pub async fn write(&mut self) -> Result<(), Failure> {
        let written = join_all(self.files.iter_mut().map(TokenFile::write)).await;
        self.usage.report().await;
        written.into_iter().collect()
    }
}

/// A renewal policy with a short backoff, because the program is waiting for its next token.
fn policy() -> TokenPolicy {
    TokenPolicy {
        longest_pause: Duration::from_secs(5),
        ..TokenPolicy::default()
    }
}

impl TokenFile {
    fn remove(&self) {
        self.usage
            .ignoring(&self.path, || CredentialFile::Token.remove(&self.path));
    }

    async fn write(&mut self) -> Result<(), Failure> {
        let token = self.source.token().await?;
        let written = self.written.as_ref().map(|written| &written.token_id);
        if written != Some(&token.token_id) || !self.path.exists() {
            self.usage.ignoring(&self.path, || {
                CredentialFile::Token.replace(&self.path, &token.token)
            })?;
            self.written = Some(token);
        }
        Ok(())
    }
}

/// A grant with rules and no scopes is for a connection that was added or removed later. Any other
/// `connection:` audience that is not registered belongs to an ordinary service.
pub(crate) fn is_for_connection(grant: &v1::Grant, registered: &BTreeSet<String>) -> bool {
    let has_only_rules = grant.scopes.is_empty() && !grant.tool_calls.is_empty();
    let name = grant.audience.strip_prefix(AUDIENCE_PREFIX);
    name.is_some_and(|name| has_only_rules || registered.contains(name))
}

/// Whether the grant's audience and scopes have no wildcards, so that one token can cover it.
fn is_exact(grant: &v1::Grant) -> bool {
    let is_pattern = |text: &String| text.ends_with('*');
    !is_pattern(&grant.audience) && !grant.scopes.iter().any(is_pattern)
}

/// Derives a unique file name from an audience: `localhost-8000-mcp` for
/// `http://localhost:8000/mcp`, with a numeric suffix if that is taken.
fn file_name(audience: &str, taken: &mut BTreeSet<String>) -> String {
    let (_, rest) = audience.split_once("://").unwrap_or(("", audience));
    let words = rest.split(|letter: char| !(letter.is_ascii_alphanumeric() || letter == '.'));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    // A leading dot would hide the file.
    let name: String = (words.join("-").trim_start_matches('.').chars())
        .take(MAX_NAME)
        .collect();
    let name = if name.is_empty() {
        "token".to_owned()
    } else {
        name
    };
    let numbered = (2_u32..).map(|number| format!("{name}-{number}"));
    let mut names = std::iter::once(name.clone()).chain(numbered);
    let free = names.find(|name| !taken.contains(name)).unwrap_or(name);
    taken.insert(free.clone());
    free
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_file_names_are_sanitized_and_unique_for_each_audience() {
        let mut taken = BTreeSet::new();
        let mut name = |audience| file_name(audience, &mut taken);
        assert_eq!(name("http://localhost:8000/mcp"), "localhost-8000-mcp");
        assert_eq!(name("https://localhost:8000/mcp/"), "localhost-8000-mcp-2");
        assert_eq!(name("https://ledger.example/v1"), "ledger.example-v1");
        assert_eq!(name("../../etc/passwd"), "-..-etc-passwd");
        assert_eq!(name("..."), "token");
    }

    #[test]
    fn only_the_grants_of_connections_are_left_to_the_proxy() {
        let registered = BTreeSet::from(["github".to_owned()]);
        for (audience, scopes, rules, expected) in [
            ("connection:github", 1, 0, true),
            ("connection:later", 0, 1, true),
            ("connection:database", 1, 1, false),
            ("https://mcp.example", 0, 1, false),
        ] {
            let grant = v1::Grant {
                audience: audience.to_owned(),
                scopes: vec!["read".to_owned(); scopes],
                tool_calls: vec![v1::ToolCalls::default(); rules],
                ..v1::Grant::default()
            };
            assert_eq!(
                is_for_connection(&grant, &registered),
                expected,
                "{audience}"
            );
        }
    }

    #[test]
    fn grants_with_wildcards_get_no_token_file() {
        let grant = |audience: &str, scope: &str| v1::Grant {
            audience: audience.to_owned(),
            scopes: vec![scope.to_owned()],
            ..v1::Grant::default()
        };
        assert!(is_exact(&grant("mail", "send")));
        assert!(!is_exact(&grant("https://x/*", "send")) && !is_exact(&grant("mail", "send:*")));
    }
}
