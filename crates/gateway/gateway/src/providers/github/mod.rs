//! Installation tokens of a GitHub App, narrowed to what an agent's token allows.

mod operations;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use chancery_connection::{
    Authority, Refusal,
    provider::{Settings, github_permissions, rsa_key, split_url},
};
use chancery_credential::{Claims, Scope, SpiffeId, ToolCalls};
use http::{Response, header, request::Builder};
use serde_json::json;

use super::{CredentialRequest, FetchedCredential, ProviderError, Source, json_text};
use crate::{
    hygiene::normalized_path,
    refusals::{NOTHING_GRANTED, PROVIDER_REFUSED},
};

/// How far the JWT's `iat` is set back, in case the gateway's clock is ahead of GitHub's.
const BACKDATE_SECONDS: i64 = 60;
/// The lifetime of the App's JWT. GitHub accepts at most ten minutes.
const JWT_SECONDS: i64 = 300;
/// The wait that GitHub recommends after a secondary rate limit without `Retry-After`.
const RATE_LIMIT_WAIT: Duration = Duration::from_secs(60);

pub(super) struct App {
    id: String,
    key: RsaKeyPair,
    installation: Installation,
}

/// The settings that determine which repositories and permissions an installation token gets.
struct Installation {
    /// The organization or user on which the App is installed, in lower case.
    account: String,
    /// The API's host without a leading `api.`, which is also git's host.
    site: String,
    /// The API's path: empty, or `/api/v3` at GitHub Enterprise Server.
    api_path: String,
    permissions: String,
}

/// Which of the account's repositories a rule reaches.
enum Reach {
    None,
    /// One repository, and the permissions that the rule can need there. `None` means all of them.
    One(String, Option<&'static [&'static str]>),
    Many,
}

impl App {
    pub(super) fn new(settings: &Settings, secret: &[u8]) -> Result<Self, String> {
        let get = |name| settings.get(name).unwrap_or_default();
        let api_path = split_url(get("api-url")).map(|(_, path)| normalized_path(path));
        let api = split_url(&settings.token_url()).map(|(server, _)| server);
        Ok(Self {
            id: get("app-id").to_owned(),
            key: rsa_key(secret).map_err(|error| error.to_string())?,
            installation: Installation {
                account: get("account").to_ascii_lowercase(),
                site: api.as_ref().map(site).unwrap_or_default().to_owned(),
                api_path: api_path.unwrap_or_default(),
                permissions: get("permissions").to_owned(),
            },
        })
    }

    fn jwt(&self) -> Result<String, Refusal> {
        let now = jiff::Timestamp::now().as_second();
        let claims =
            json!({ "iss": self.id, "iat": now - BACKDATE_SECONDS, "exp": now + JWT_SECONDS });
        let parts = [json!({ "alg": "RS256", "typ": "JWT" }), claims];
        let signed = parts
            .map(|it| URL_SAFE_NO_PAD.encode(it.to_string()))
            .join(".");
        let mut signature = vec![0; self.key.public_modulus_len()];
        (self.key)
            .sign(
                &RSA_PKCS1_SHA256,
                &SystemRandom::new(),
                signed.as_bytes(),
                &mut signature,
            )
            .map_err(|_| {
                PROVIDER_REFUSED.because("the App's private key cannot sign: replace it")
            })?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}

impl Source for App {
    fn request(
        &self,
        post: Builder,
        requested: &CredentialRequest<'_>,
    ) -> Result<(Builder, String), Refusal> {
        let post = post
            .header(header::AUTHORIZATION, format!("Bearer {}", self.jwt()?))
            .header(header::ACCEPT, "application/vnd.github+json")
            .header(header::CONTENT_TYPE, "application/json");
        Ok((post, requested.narrowing.to_owned()))
    }

    fn answer(&self, body: &[u8]) -> Option<FetchedCredential> {
        answer(body)
    }

    fn problem(&self, response: &Response<Bytes>) -> ProviderError {
        problem(response)
    }

    fn describe(&self, _: &SpiffeId, narrowing: &str) -> String {
        format!("an installation token for {narrowing}")
    }

    /// The JSON body of the token request, which lists the repositories and permissions.
    fn narrowing(&self, token: &Claims) -> Result<String, Refusal> {
        self.installation
            .narrowing(&token.restrictions().tool_calls)
    }

    fn is_credential_path(&self, path: &str) -> bool {
        self.installation.is_credential_path(path)
    }
}

pub(super) fn answer(body: &[u8]) -> Option<FetchedCredential> {
    FetchedCredential::until(
        json_text(body, &["/token"]),
        &json_text(body, &["/expires_at"]),
    )
}

fn problem(response: &Response<Bytes>) -> ProviderError {
    let (status, headers) = (response.status().as_u16(), response.headers());
    let hint = match status {
        401 => "check the connection's app-id and private key, and the gateway's clock",
        404 => "check the connection's installation-id",
        422 => {
            "give the installation every repository that the grant names, and the connection's permissions"
        }
        _ => "check that the App is installed and not suspended",
    };
    let detail = json_text(response.body(), &["/message"]);
    let is_limited = status == 429
        || status == 403 && detail.to_ascii_lowercase().contains("rate limit")
        || headers
            .get("x-ratelimit-remaining")
            .is_some_and(|it| it == "0");
    ProviderError {
        code: String::new(),
        detail,
        hint,
        is_temporary: is_limited || headers.contains_key(header::RETRY_AFTER),
        default_wait: is_limited.then_some(RATE_LIMIT_WAIT),
    }
}

fn site(server: &Authority) -> &str {
    server.host().strip_prefix("api.").unwrap_or(server.host())
}

impl Installation {
    /// The repositories and permissions that the rules need, as JSON. GitHub reads an empty list as
    /// "everything", so an empty result is refused.
    fn narrowing(&self, limits: &[ToolCalls]) -> Result<String, Refusal> {
        // An invalid list gives no permission, and so a refusal.
        let most = github_permissions(&self.permissions).unwrap_or_default();
        let (mut permissions, mut repositories) = (BTreeMap::<&str, &str>::new(), BTreeSet::new());
        let mut reaches_many = false;
        let (paths, others): (Vec<_>, Vec<_>) = (limits.iter()).partition(|it| {
            it.is_path_rule() || it.limits().is_empty() && it.tool.to_string() == "*"
        });
        for rule in others {
            let names = operations::repositories(rule, &self.account);
            if names
                .as_ref()
                .map_or(!self.covers_site(rule), Vec::is_empty)
            {
                continue;
            }
            for (name, highest) in &most {
                let Some(level) = operations::level(rule, name, highest) else {
                    continue;
                };
                if level != "read" || !permissions.contains_key(name) {
                    permissions.insert(*name, level);
                }
                reaches_many |= names.is_none();
                repositories.extend(names.iter().flatten().cloned());
            }
        }
        // A path rule with argument limits allows no call.
        for limit in paths.into_iter().filter(|it| it.limits().is_empty()) {
            let pattern = limit.tool.to_string();
            let needed = match self.reach(&pattern) {
                Reach::Many if self.covers_site(limit) => {
                    reaches_many = true;
                    None
                }
                Reach::One(name, needed) => {
                    repositories.insert(name);
                    needed
                }
                // A rule that names no repository, like `/graphql`, adds nothing to the token.
                Reach::Many | Reach::None => continue,
            };
            for (name, level) in most
                .iter()
                .filter(|permission| needed.is_none_or(|all| all.contains(permission.0)))
            {
                if !is_read_only(&pattern, &limit.actions) {
                    permissions.insert(*name, *level);
                } else if *name != "workflows" {
                    // The `workflows` permission has no read level.
                    permissions.entry(*name).or_insert("read");
                }
            }
        }
        let account = &self.account;
        if !reaches_many && repositories.is_empty() {
            return Err(NOTHING_GRANTED.because(format!(
                "no rule of this grant names a repository of {account}, so its GitHub token would \
                 reach none. Add `tool=@read(repo={account}/REPOSITORY)` or a rule for \
                 `/repos/{account}/REPOSITORY/` to the same grant, and check the connection's permissions"
            )));
        }
        if permissions.is_empty() {
            return Err(NOTHING_GRANTED.because(format!(
                "the rules of this grant need a permission that the connection lacks: it has only {}",
                self.permissions
            )));
        }
        Ok(match reaches_many {
            true => json!({ "permissions": permissions }).to_string(),
            false => {
                json!({ "permissions": permissions, "repositories": repositories }).to_string()
            }
        })
    }

    /// Whether a rule applies at the API's host or at git's.
    fn covers_site(&self, limit: &ToolCalls) -> bool {
        let mut servers = limit.locations.iter().filter_map(|origin| {
            origin
                .as_str()
                .strip_prefix("https://")?
                .parse::<Authority>()
                .ok()
        });
        limit.locations.is_empty() || servers.any(|it| site(&it) == self.site)
    }

    fn reach(&self, pattern: &str) -> Reach {
        let pattern = pattern.to_ascii_lowercase();
        let (path, is_prefix) = pattern
            .strip_suffix('*')
            .map_or((&*pattern, false), |it| (it, true));
        let api = format!("{}/repos/{}/", self.api_path, self.account);
        for (start, is_git) in [(api, false), (format!("/{}/", self.account), true)] {
            let (name, resource) =
                match path.strip_prefix(&start).map(|it| (it, it.split_once('/'))) {
                    Some((_, Some(split))) => split,
                    Some(_) if is_prefix => return Reach::Many,
                    Some((name, None)) => (name, ""),
                    None if is_prefix && start.starts_with(path) => return Reach::Many,
                    None => continue,
                };
            let (name, resource) = match is_git {
                true => (name.strip_suffix(".git").unwrap_or(name), "git"),
                false => (name, resource.split('/').next().unwrap_or_default()),
            };
            if !name.is_empty() {
                return Reach::One(name.to_owned(), permissions_for(resource));
            }
        }
        Reach::None
    }

    fn is_credential_path(&self, path: &str) -> bool {
        const STARTS: [&str; 4] = [
            "/app/",
            "/app-manifests/",
            "/applications/",
            "/installation/token/",
        ];
        const RUNNER_TOKENS: [&str; 3] = [
            "registration-token/",
            "remove-token/",
            "generate-jitconfig/",
        ];
        let path = format!("{}/", path.strip_prefix(&self.api_path).unwrap_or(path));
        let of_runners = path.rsplit_once("/actions/runners/");
        STARTS.iter().any(|it| path.starts_with(it))
            || of_runners.is_some_and(|(_, rest)| RUNNER_TOKENS.contains(&rest))
    }
}

/// The permissions that the endpoints below `/repos/OWNER/REPOSITORY/RESOURCE` can need.
fn permissions_for(resource: &str) -> Option<&'static [&'static str]> {
    match resource {
        // A pull request is also an issue.
        "issues" | "labels" | "milestones" => Some(&["issues", "pull_requests"]),
        "pulls" => Some(&["pull_requests", "contents", "workflows"]),
        "contents" | "git" | "readme" | "releases" => Some(&["contents", "workflows"]),
        _ => None,
    }
}

/// Whether a rule allows only reads. That includes a `POST` to `git-upload-pack`, with which git
/// fetches.
fn is_read_only(pattern: &str, methods: &[Scope]) -> bool {
    pattern.ends_with("/git-upload-pack")
        || !methods.is_empty()
            && methods
                .iter()
                .all(|method| matches!(method.as_str(), "GET" | "HEAD"))
}

/// <https://docs.github.com/rest/apps/apps#create-an-installation-access-token-for-an-app>
#[cfg(test)]
mod tests;
