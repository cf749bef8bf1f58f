//! Reads the TOML files that declare the desired state of the registry.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::SystemTime,
};

use chancery_admin::{
    Failure,
    connection::{check_address, definition::Definition, operations::read_routes},
    grant::Grant,
    key_file::public_key,
    time::Ending,
};
use chancery_client::v1;
use serde::{Deserialize, Deserializer, de::Error as _};

use crate::{
    budgets::{self, DesiredBudget},
    connections::{DesiredConnection, DesiredGateway},
    prices::{self, DesiredPrices},
    unchanged::{Durations, is_duration},
};

/// The maximum file size in bytes, which is enough for about a million agents.
pub const MAX_FILE: usize = 256 << 20;

/// The registry state that all files together declare.
#[derive(Debug, Default)]
pub struct DesiredState {
    pub owners: BTreeMap<String, v1::AddOwnerRequest>,
    /// The budgets of each owner whose entry lists them.
    pub owner_budgets: BTreeMap<String, Vec<DesiredBudget>>,
    /// The budgets that each person has, if a file lists them.
    pub person_budgets: Option<Vec<DesiredBudget>>,
    pub grant_sets: BTreeMap<String, Vec<v1::Grant>>,
    /// For each grant set, one entry for each of its grants.
    pub set_durations: BTreeMap<String, Vec<Durations>>,
    pub services: BTreeMap<String, DesiredService>,
    pub audiences: BTreeMap<String, v1::AudienceChange>,
    /// The agents, keyed by SPIFFE ID or by its path.
    pub agents: BTreeMap<String, DesiredAgent>,
    pub gateways: BTreeMap<String, DesiredGateway>,
    pub connections: BTreeMap<String, DesiredConnection>,
    /// The text of each listed connection's route file. Empty removes the file.
    pub routes: BTreeMap<String, String>,
    /// The recording settings of each listed connection.
    pub recording: BTreeMap<String, v1::RecordingSettings>,
    /// The prices of each listed connection.
    pub prices: BTreeMap<String, DesiredPrices>,
    pub complete: Complete,
    /// Ignored `*.toml.txt` files, which an editor has probably misnamed.
    pub unread: Vec<PathBuf>,
    /// The canonical paths of the route files.
    route_files: Vec<PathBuf>,
    /// The file that defines each object, keyed by the object's kind and name.
    origins: BTreeMap<(&'static str, String), PathBuf>,
}

#[derive(Debug)]
pub struct DesiredService {
    pub audiences: Vec<String>,
    pub public_keys: Option<Vec<Vec<u8>>>,
    /// The introspection settings in the file. Omitted ones keep their current values.
    pub introspection: Option<v1::IntrospectionSettings>,
}

#[derive(Debug)]
pub struct DesiredAgent {
    /// The registration. If the file lists no keys, it has none, and the agent keeps its current
    /// keys.
    pub spec: v1::AgentSpec,
    pub names_keys: bool,
    /// One entry for each grant.
    pub durations: Vec<Durations>,
    pub expires_is_duration: bool,
    /// `None` if the file has no `budgets` list; the agent then keeps its current budgets.
    pub budgets: Option<Vec<DesiredBudget>>,
}

/// The `[complete]` section: objects that match it but are not in the files are removed.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct Complete {
    /// Owners whose agents the files list completely. An unlisted agent is removed if all of its
    /// owners are in this list.
    pub agents_of: Vec<String>,
    /// Name patterns of the grant sets that the files list completely. A trailing `*` matches any
    /// suffix.
    pub grant_sets: Vec<String>,
    /// Name patterns of the services that the files list completely.
    pub services: Vec<String>,
    /// Patterns of the audiences that the files manage completely. If a matching audience is not in
    /// the files, its settings are removed from the cluster.
    pub audiences: Vec<String>,
    /// Name patterns of the connections that the files list completely.
    pub connections: Vec<String>,
    /// Name patterns of the gateways that the files list completely.
    pub gateways: Vec<String>,
}

impl Complete {
    /// Whether any of `patterns` matches `name`.
    pub fn covers(patterns: &[String], name: &str) -> bool {
        let is_covered = |pattern: &String| match pattern.strip_suffix('*') {
            Some(beginning) => name.starts_with(beginning),
            None => pattern == name,
        };
        patterns.iter().any(is_covered)
    }
}

/// The content of one TOML file.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    #[serde(default)]
    owner: BTreeMap<String, Owner>,
    each_person: Option<EachPerson>,
    #[serde(default)]
    grant_set: BTreeMap<String, GrantSet>,
    #[serde(default)]
    service: BTreeMap<String, Service>,
    #[serde(default)]
    audience: BTreeMap<String, crate::audiences::Entry>,
    #[serde(default)]
    agent: BTreeMap<String, Agent>,
    #[serde(default)]
    gateway: BTreeMap<String, Gateway>,
    #[serde(default)]
    connection: BTreeMap<String, Definition>,
    #[serde(default)]
    routes: BTreeMap<String, String>,
    #[serde(default)]
    recording: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    prices: BTreeMap<String, prices::Entry>,
    #[serde(default)]
    complete: Complete,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Gateway {
    public_keys: Vec<String>,
    addresses: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Owner {
    #[serde(default)]
    description: String,
    tenant: Option<bool>,
    budgets: Option<Vec<String>>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct EachPerson {
    budgets: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct GrantSet {
    grants: Vec<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Service {
    audiences: Vec<String>,
    public_keys: Option<Vec<String>>,
    checks: Option<Vec<String>>,
    calls: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Agent {
    owners: Vec<String>,
    #[serde(default)]
    grants: Vec<String>,
    #[serde(default)]
    grant_sets: Vec<String>,
    public_keys: Option<Vec<String>>,
    #[serde(default)]
    rate: u32,
    #[serde(default)]
    people_only: bool,
    #[serde(default)]
    any_tenant: bool,
    budgets: Option<Vec<String>>,
    #[serde(default, deserialize_with = "text_or_timestamp")]
    expires: Option<String>,
    #[serde(default)]
    description: String,
}

/// Deserializes either a string or an unquoted TOML timestamp, and returns it as a string.
fn text_or_timestamp<'de, D: Deserializer<'de>>(source: D) -> Result<Option<String>, D::Error> {
    match toml::Value::deserialize(source)? {
        toml::Value::String(text) => Ok(Some(text)),
        toml::Value::Datetime(time) => Ok(Some(time.to_string())),
        _ => Err(D::Error::custom(
            "expected a timestamp such as 2030-01-31T00:00:00Z, or a duration such as \"90d\"",
        )),
    }
}

/// Reads one file, or all `.toml` files under a directory.
pub fn read(path: &Path) -> Result<DesiredState, Failure> {
    let (mut files, mut unread) = (Vec::new(), Vec::new());
    collect(path, &mut files, &mut unread)?;
    files.sort();
    if files.is_empty() {
        let message = format_args!("`{}` contains no .toml files", path.display());
        return Err(
            Failure::usage(message).next("give the directory that contains your TOML files")
        );
    }
    let mut desired = DesiredState {
        unread,
        ..DesiredState::default()
    };
    let mut failures = Vec::new();
    for file in files {
        let text = chancery_files::read(&file, MAX_FILE).map_err(Failure::local)?;
        let parsed: File = match toml::from_str(&text) {
            Ok(parsed) => parsed,
            Err(error) => {
                failures.push((invalid(&file, &text, &error), file));
                continue;
            }
        };
        add(&mut desired, parsed, &file)
            .map_err(|why| Failure::usage(format_args!("`{}`: {why}", file.display())))?;
    }
    // Route files have their own format, and may be in the same directory.
    failures.retain(|(_, file)| {
        !fs::canonicalize(file).is_ok_and(|it| desired.route_files.contains(&it))
    });
    match failures.into_iter().next() {
        Some((failure, _)) => Err(failure),
        None => Ok(desired),
    }
}

/// The failure for a file that does not parse. In a connection it quotes neither the line nor the
/// value, which may be a secret.
fn invalid(file: &Path, text: &str, error: &toml::de::Error) -> Failure {
    let start = error.span().map_or(text.len(), |span| span.start);
    let number = text.bytes().take(start).filter(|it| *it == b'\n').count() + 1;
    let lines = text.lines().take(number).map(str::trim_start);
    let table = lines.filter(|line| line.starts_with('[')).last();
    let is_connection = match table {
        Some(header) => {
            (header.trim_start_matches(['[', ' ', '"', '\''])).starts_with("connection")
        }
        None => text.contains("connection"),
    };
    if !is_connection {
        return Failure::usage(format_args!("`{}`: {error}", file.display()))
            .next("see `chancery apply --help` for an example file");
    }
    let why = match error.message().rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid") => format!("expected {expected}"),
        _ => error.message().to_owned(),
    };
    Failure::usage(format_args!("`{}`, line {number}: {why}", file.display())).next(
        "use the output of `chancery connection seal` as a connection's entry, and never write a \
         plain secret in these files",
    )
}

fn collect(
    path: &Path,
    files: &mut Vec<PathBuf>,
    unread: &mut Vec<PathBuf>,
) -> Result<(), Failure> {
    let unreadable = |error| Failure::of_file(path, error);
    if !fs::metadata(path).map_err(unreadable)?.is_dir() {
        files.push(path.to_owned());
        return Ok(());
    }
    for entry in fs::read_dir(path).map_err(unreadable)? {
        let child = entry.map_err(unreadable)?.path();
        let name = child.file_name().unwrap_or_default();
        let name = name.as_encoded_bytes().to_ascii_lowercase();
        if name.starts_with(b".") {
            continue;
        }
        if child.is_dir() || name.ends_with(b".toml") {
            collect(&child, files, unread)?;
        } else if name.ends_with(b".toml.txt") {
            unread.push(child);
        }
    }
    Ok(())
}

fn add(desired: &mut DesiredState, file: File, path: &Path) -> Result<(), String> {
    let File {
        owner,
        each_person,
        grant_set,
        service,
        audience,
        agent,
        gateway,
        connection,
        routes,
        recording,
        prices,
        complete,
    } = file;
    for (name, owner) in owner {
        once(desired, "owner", &name, path)?;
        if let Some(lines) = &owner.budgets {
            let budgets = budgets::parse(lines).map_err(|why| format!("owner {name}: {why}"))?;
            desired.owner_budgets.insert(name.clone(), budgets);
        }
        let request = v1::AddOwnerRequest {
            meta: None,
            name: name.clone(),
            description: owner.description,
            tenant: owner.tenant,
        };
        desired.owners.insert(name, request);
    }
    if let Some(each) = each_person {
        once(desired, "section", "each-person", path)?;
        let budgets = budgets::parse(&each.budgets).map_err(|why| format!("each-person: {why}"))?;
        desired.person_budgets = Some(budgets);
    }
    for (name, set) in grant_set {
        let grants = grants(&set.grants).map_err(|why| format!("grant set {name}: {why}"))?;
        once(desired, "grant set", &name, path)?;
        desired
            .set_durations
            .insert(name.clone(), durations(&set.grants));
        desired.grant_sets.insert(name, grants);
    }
    for (name, service) in service {
        let keys = service.public_keys.map(|keys| read_keys(&keys, path));
        let service = DesiredService {
            audiences: service.audiences,
            introspection: chancery_admin::introspection::parse(
                service.checks.as_deref(),
                service.calls.as_deref(),
            )
            .map_err(|why| format!("service {name}: {why}"))?,
            public_keys: keys
                .transpose()
                .map_err(|why| format!("service {name}: {why}"))?,
        };
        once(desired, "service", &name, path)?;
        desired.services.insert(name, service);
    }
    for (name, entry) in audience {
        let change = entry
            .read(&name)
            .map_err(|why| format!("audience {name}: {why}"))?;
        once(desired, "audience", &name, path)?;
        desired.audiences.insert(name, change);
    }
    for (name, agent) in agent {
        let agent = spec(&name, agent, path).map_err(|why| format!("agent {name}: {why}"))?;
        once(desired, "agent", &name, path)?;
        desired.agents.insert(name, agent);
    }
    for (name, gateway) in gateway {
        for address in &gateway.addresses {
            check_address(address).map_err(|why| format!("gateway {name}: {why}"))?;
        }
        let keys = read_keys(&gateway.public_keys, path);
        let gateway = DesiredGateway {
            public_keys: keys.map_err(|why| format!("gateway {name}: {why}"))?,
            addresses: gateway.addresses,
        };
        once(desired, "gateway", &name, path)?;
        desired.gateways.insert(name, gateway);
    }
    for (name, entry) in connection {
        let spec = entry.spec(&name);
        let spec = spec.map_err(|why| format!("connection {name}: {why}"))?;
        once(desired, "connection", &name, path)?;
        desired
            .connections
            .insert(name, DesiredConnection { spec, entry });
    }
    for (name, entry) in prices {
        once(desired, "the prices of", &name, path)?;
        let prices = entry
            .read(path)
            .map_err(|why| format!("the prices of {name}: {why}"))?;
        desired.prices.insert(name, prices);
    }
    for (name, words) in recording {
        once(desired, "the recording of", &name, path)?;
        desired
            .recording
            .insert(name, crate::recording::settings_of(&words)?);
    }
    for (name, file) in routes {
        once(desired, "the route file of", &name, path)?;
        let mut text = String::new();
        if !file.is_empty() {
            let file = path.with_file_name(file);
            text = read_routes(&file).map_err(|it| it.message)?;
            desired.route_files.extend(fs::canonicalize(file));
        }
        desired.routes.insert(name, text);
    }
    desired.complete.connections.extend(complete.connections);
    desired.complete.gateways.extend(complete.gateways);
    desired.complete.agents_of.extend(complete.agents_of);
    desired.complete.grant_sets.extend(complete.grant_sets);
    desired.complete.services.extend(complete.services);
    desired.complete.audiences.extend(complete.audiences);
    Ok(())
}

fn once(
    desired: &mut DesiredState,
    kind: &'static str,
    name: &str,
    path: &Path,
) -> Result<(), String> {
    match desired
        .origins
        .insert((kind, name.to_owned()), path.to_owned())
    {
        Some(other) => Err(format!(
            "{kind} {name} is also defined in `{}`",
            other.display()
        )),
        None => Ok(()),
    }
}

fn grants(texts: &[String]) -> Result<Vec<v1::Grant>, String> {
    let read = |text: &String| text.parse::<Grant>().map(|grant| grant.0);
    texts.iter().map(read).collect()
}

fn durations(grants: &[String]) -> Vec<Durations> {
    grants.iter().map(|text| Durations::of(text)).collect()
}

/// Reads public key files, whose names are relative to the TOML file at `path`.
fn read_keys(names: &[String], path: &Path) -> Result<Vec<Vec<u8>>, String> {
    let read = |name: &String| public_key(&path.with_file_name(name)).map_err(|it| it.message);
    names.iter().map(read).collect()
}

fn spec(name: &str, agent: Agent, path: &Path) -> Result<DesiredAgent, String> {
    let expires_at = match &agent.expires {
        Some(when) => when.parse::<Ending>()?.seconds(SystemTime::now()),
        None => 0,
    };
    let names_keys = agent.public_keys.is_some();
    let public_keys = read_keys(&agent.public_keys.unwrap_or_default(), path)?;
    Ok(DesiredAgent {
        names_keys,
        durations: durations(&agent.grants),
        expires_is_duration: agent.expires.as_deref().is_some_and(is_duration),
        budgets: agent.budgets.as_deref().map(budgets::parse).transpose()?,
        spec: v1::AgentSpec {
            id: name.to_owned(),
            owners: agent.owners,
            public_keys,
            grants: grants(&agent.grants)?,
            grant_sets: agent.grant_sets,
            limits: Some(v1::Limits {
                rate: agent.rate,
                people_only: Some(agent.people_only),
                any_tenant: Some(agent.any_tenant),
            }),
            expires_at,
            description: agent.description,
            key_thumbprints: Vec::new(),
        },
    })
}
