//! Decides which API key pays for a project's calls, and detects when the user's key has changed.

use std::{
    env,
    sync::{Arc, OnceLock},
    thread,
};

use chancery_admin::connection::{
    definition::{Definition, hosts_of, presets},
    secret::SecretInput,
};
use chancery_client::v1;
use chancery_supervisor::{outside::Writable, recipe::short};
use zeroize::Zeroizing;

use crate::{
    Request,
    connections::users_of,
    directory::GITHUB,
    plan::{ModelChoice, Plan, digest},
};

/// A subscription's token, which Anthropic's terms forbid others to store.
const SUBSCRIPTION_TOKEN: &str = "sk-ant-oat";
const REPLACING: &str = ", instead of this project's stored key";

/// An API key that the user currently has, in an environment variable or in the GitHub CLI (`gh`).
pub(crate) struct Key {
    /// The environment variable that holds the key. `None` if the key comes from `gh auth token`.
    pub(crate) variable: Option<String>,
    pub(crate) value: Zeroizing<String>,
}

/// The connection, and so the API key, that pays for a project's calls to one API.
pub(crate) struct Payer {
    pub(crate) connection: String,
    pub(crate) host: String,
    /// Text that tells the user where the connection's key comes from.
    pub(crate) description: String,
    /// The connection's settings and the key to store in it, if the key is not stored yet.
    pub(crate) import: Option<(v1::ConnectionSpec, Key)>,
    /// The connection that the project has used so far, if this one replaces it.
    pub(crate) previous: Option<String>,
}

/// The result of `gh auth token`. It is cached, because that command takes longer than the rest of
/// a run's startup.
#[derive(Clone)]
pub(crate) struct GhToken {
    projects: Writable,
    token: Arc<OnceLock<Option<Zeroizing<String>>>>,
}

impl GhToken {
    /// Creates an empty cache. If `is_needed`, starts fetching the token on a background thread.
    pub(crate) fn new(projects: Writable, is_needed: bool) -> Self {
        let token = Self {
            projects,
            token: Arc::default(),
        };
        if is_needed {
            let token = token.clone();
            let _ = thread::Builder::new().spawn(move || token.get());
        }
        token
    }

    fn get(&self) -> Option<Zeroizing<String>> {
        let arguments = ["auth", "token", "--hostname", GITHUB];
        let ask = || self.projects.first_line("gh", &arguments);
        self.token.get_or_init(|| ask().map(Zeroizing::new)).clone()
    }
}

impl Key {
    fn source(&self) -> String {
        match &self.variable {
            Some(name) => format!("{name} from your environment"),
            None => "the token of `gh auth token`".to_owned(),
        }
    }

    pub(crate) fn input(&self) -> SecretInput {
        SecretInput {
            file: None,
            text: Some(self.value.clone()),
        }
    }
}

impl Request<'_> {
    /// The plans that stored the user's key in `connection`, starting with this project's plan.
    fn importers(&self, connection: &str) -> impl Iterator<Item = &Plan> {
        let others = self
            .plans
            .iter()
            .filter(|it| it.profile == self.cluster.profile);
        (self.previous().into_iter().chain(others))
            .filter(move |it| it.keys.contains_key(connection))
    }

    /// Finds the plan that stored the connection's current key. Returns that plan and its record of
    /// the key: the connection's revision and the key's digest.
    pub(crate) fn stored_key(&self, connection: &str) -> Option<(&Plan, &(u64, String))> {
        let revision = self.cluster.registry.find(connection)?.changed_revision;
        let mut records = self
            .importers(connection)
            .filter_map(|it| Some((it, it.keys.get(connection)?)));
        records.find(|it| it.1.0 == revision)
    }

    fn user_key(&self, spec: &v1::ConnectionSpec, may_ask_gh: bool) -> Option<Key> {
        let hosts = hosts_of(spec);
        if other_base_url(&spec.name, hosts.first()?).is_some() {
            return None;
        }
        let in_environment = spec.key_variables.iter().find_map(|name| {
            let value = Zeroizing::new(env::var(name).ok()?.trim().to_owned());
            let variable = Some(name.clone());
            (!value.is_empty() && !value.starts_with(SUBSCRIPTION_TOKEN))
                .then_some(Key { variable, value })
        });
        let of_gh = || {
            Some(Key {
                variable: None,
                value: self.gh_token.get()?,
            })
        };
        in_environment
            .or_else(|| (may_ask_gh && hosts.iter().any(|it| it == GITHUB)).then(of_gh)?)
    }

    /// Whether to get the user's key from `gh auth token` when no environment variable has one.
    /// False if the connection's stored key came from a variable. Otherwise, unsetting that
    /// variable would replace the stored key with the token from `gh`.
    fn may_ask_gh(&self, connection: &str) -> bool {
        self.previous()
            .is_none_or(|it| !it.keys_from_variables.contains(connection))
    }

    /// The user's current key for this API, if it differs from the key that a plan stored in the
    /// connection.
    fn other_key(&self, spec: &v1::ConnectionSpec) -> Option<Key> {
        let name = spec.name.as_str();
        // The comparison needs the digest of the stored key, but no plan has that digest after
        // `chancery connection rotate`. In that case, compare with the last key that a plan stored.
        // Do so only if the user can be asked which key to use.
        let earlier = || {
            self.importers(name)
                .next()
                .filter(|_| self.can_ask)?
                .keys
                .get(name)
        };
        let (_, stored) = self.stored_key(name).map(|it| it.1).or_else(earlier)?;
        (self.user_key(spec, self.may_ask_gh(name))).filter(|it| digest(&it.value) != *stored)
    }

    /// Returns a sentence for each of the plan's connections whose stored key differs from the
    /// user's current key.
    pub(crate) fn changed_keys(&self, plan: &Plan) -> Vec<String> {
        let is_chosen = |name: &str| {
            matches!(&plan.choices.model, ModelChoice::Apis(names) if names.iter().any(|it| it == name))
                && preset_name(name) != name
        };
        let specs = plan
            .grants()
            .flat_map(|it| self.cluster.registry.spec(&it.connection));
        let keys = specs
            .filter(|it| !is_chosen(&it.name))
            .filter_map(|it| Some((it, self.other_key(it)?)));
        let sentence = |(spec, key): (&v1::ConnectionSpec, Key)| {
            format!(
                "{} differs from the stored key of `{}`",
                key.source(),
                spec.name
            )
        };
        keys.map(sentence).collect()
    }

    /// Finds the connection to use for `name`, or proposes a new one. `name` is the name of a
    /// connection or of a preset. If `follows_key` is true and the user's API key has changed, the
    /// project switches to the new key. The error tells the user what to do.
    pub(crate) async fn payer(&self, name: &str, follows_key: bool) -> Result<Payer, String> {
        let registry = &self.cluster.registry;
        let named = self.cluster.connection(name);
        let Some(preset) = preset(name) else {
            return named.map(|it| self.stored_payer(it, None)).ok_or_else(|| format!(
                "name a preset such as anthropic, gemini, openai or openrouter, or add the connection `{name}` with `chancery connection add`"
            ));
        };
        let preset = preset.completed().spec(name)?;
        let host = hosts_of(&preset).into_iter().next().unwrap_or_default();
        let is_imported = |spec: &&v1::ConnectionSpec| {
            self.importers(&spec.name).next().is_some() && hosts_of(spec).contains(&host)
        };
        let granted = self.previous().into_iter().flat_map(Plan::grants);
        let held = granted
            .filter_map(|it| self.cluster.connection(&it.connection))
            .find(is_imported);
        let existing = held
            .or(named)
            .or_else(|| self.cluster.connection_for(&host, name));
        let key = match (held, existing) {
            (Some(held), _) if !self.options.review => self.other_key(held).filter(|_| follows_key),
            // The connection was added by hand and not by `chancery run`, so use it with its own
            // key.
            (None, Some(spec)) if !is_imported(&spec) => None,
            _ if !self.cluster.is_private() => None,
            _ => self.user_key(&preset, held.is_none_or(|it| self.may_ask_gh(&it.name))),
        };
        let Some(key) = key else {
            let advice = match (self.cluster.is_private(), other_base_url(name, &host)) {
                (false, _) => format!("ask an admin to add a connection for {host}"),
                (_, Some(variable)) => format!(
                    "unset {variable}, or add a connection for that server and name it with --model-api"
                ),
                _ if name == "github" && self.gh_token.projects.command("gh").is_some() => {
                    "set GH_TOKEN (`gh auth token` gave none without the directories that agents can write)"
                        .to_owned()
                }
                _ => format!(
                    "set {}",
                    preset.key_variables.first().map_or("its key", |it| it)
                ),
            };
            return existing
                .map(|it| self.stored_payer(it, self.user_key(it, false)))
                .ok_or(advice);
        };
        let previous = |name: &str| held.map(|it| it.name.clone()).filter(|it| it != name);
        if let Some(spec) = registry
            .specs()
            .filter(is_imported)
            .find(|it| self.has_key(it, &key))
        {
            let previous = previous(&spec.name);
            let mut payer = self.stored_payer(spec, Some(key));
            payer
                .description
                .extend(previous.as_ref().map(|_| REPLACING));
            return Ok(Payer { previous, ..payer });
        }
        let description = key.source() + held.map_or("", |_| REPLACING);
        let spec = match held {
            Some(held) if self.is_only_user(&held.name).await => held.clone(),
            _ => {
                let names = [name.to_owned()]
                    .into_iter()
                    .chain((2..u32::MAX).map(|it| format!("{name}-{it}")));
                let name = names
                    .into_iter()
                    .find(|it| self.cluster.connection(it).is_none())
                    .unwrap_or_default();
                v1::ConnectionSpec {
                    name,
                    ..held.unwrap_or(&preset).clone()
                }
            }
        };
        (key.input().read(&spec))
            .map_err(|it| format!("correct {}: {}", key.source(), it.message))?;
        Ok(Payer {
            connection: spec.name.clone(),
            host,
            description,
            previous: previous(&spec.name),
            import: Some((spec, key)),
        })
    }

    fn has_key(&self, spec: &v1::ConnectionSpec, key: &Key) -> bool {
        self.stored_key(&spec.name)
            .is_some_and(|it| it.1.1 == digest(&key.value))
    }

    /// Whether the key that is stored in `connection` is also in one of the user's environment
    /// variables.
    pub(crate) fn is_in_variable(&self, connection: &str) -> bool {
        (self.cluster.connection(connection)).is_some_and(|spec| {
            self.user_key(spec, false)
                .is_some_and(|key| self.has_key(spec, &key))
        })
    }

    /// Whether this project's agent is the only agent or grant set with a grant for `connection`.
    async fn is_only_user(&self, connection: &str) -> bool {
        let Some(client) = &self.cluster.client else {
            return false;
        };
        let own = format!(
            "spiffe://{}/{}",
            self.cluster.registry.trust_domain, self.agent
        );
        users_of(client, connection)
            .await
            .is_ok_and(|it| it == [own])
    }

    /// Builds the `Payer` for an existing connection whose stored API key stays in use. `key` is
    /// the user's current key for that API, and only affects the text that is shown to the user.
    pub(crate) fn stored_payer(&self, spec: &v1::ConnectionSpec, key: Option<Key>) -> Payer {
        let mut description = format!("the connection `{}`", spec.name);
        match (key, self.stored_key(&spec.name)) {
            (Some(key), _) if self.has_key(spec, &key) => description = key.source(),
            (Some(key), _) => description = format!("{description}, not {}", key.source()),
            (_, Some((plan, _))) => {
                description = format!(
                    "{description}, whose key you gave in {}",
                    short(&plan.directory)
                );
            }
            _ => {}
        }
        Payer {
            connection: spec.name.clone(),
            host: hosts_of(spec).into_iter().next().unwrap_or_default(),
            description,
            import: None,
            previous: None,
        }
    }
}

/// A preset that needs only a key.
fn preset(name: &str) -> Option<Definition> {
    let preset = presets().ok()?.remove(name)?.connection;
    let is_fixed =
        (preset.upstreams.iter()).all(|it| !it.host.is_empty() && !it.host.contains("REGION"));
    (is_fixed && preset.provider.is_empty()).then_some(preset)
}

/// Strips the numeric suffix from a connection's name to get its preset's name: `openai-2` becomes
/// `openai`.
pub(crate) fn preset_name(connection: &str) -> &str {
    let numbered = connection
        .rsplit_once('-')
        .filter(|it| it.1.parse::<u32>().is_ok());
    numbered.map_or(connection, |it| it.0)
}

/// A variable such as `OPENAI_BASE_URL` that names another server, to which the key then belongs.
pub(crate) fn other_base_url(connection: &str, host: &str) -> Option<String> {
    let preset = preset_name(connection).to_ascii_uppercase();
    let variables =
        env::vars_os().filter_map(|(name, it)| name.into_string().ok().zip(it.into_string().ok()));
    let mut urls = variables.filter(|(name, url)| {
        let is_url = name.ends_with("_BASE_URL") || name.ends_with("_API_BASE");
        is_url && name.contains(&preset) && !url.is_empty()
    });
    urls.find(|(_, url)| url.split('/').nth(2) != Some(host))
        .map(|it| it.0)
}
