//! Placeholder keys and base URLs, and how real keys are recognized.
//!
//! Names come from the cluster and are checked again here: a variable such as `LD_PRELOAD` would
//! let whoever writes the cluster's log run code on this machine.

use chancery_connection::{Target, has_credential};

use super::{Environment, Inputs, aws::BEDROCK_KEY};
use crate::{catalog::Connection, credentials::ANY_CONNECTION};

const KEY_SUFFIXES: [&str; 4] = ["_KEY", "_TOKEN", "_SECRET", "_PASSWORD"];
/// The prefixes of common providers' API keys.
const KEY_PREFIXES: [&str; 16] = [
    "sk-",
    "sk_live_",
    "ghp_",
    "gho_",
    "ghs_",
    "ghu_",
    "github_pat_",
    "glpat-",
    "xoxb-",
    "xoxp-",
    "xapp-",
    "AKIA",
    "ABSK",
    "bedrock-api-key-",
    "AIza",
    "hf_",
];
const MIN_KEY_BYTES: usize = 20;

pub(super) fn set(environment: &mut Environment, inputs: &Inputs<'_>) {
    for connection in inputs.connections {
        for name in &connection.spec.key_variables {
            set_placeholder(environment, inputs, connection, name);
        }
        if !connection.spec.base_url_variable.is_empty() {
            set_base_url(environment, inputs, connection);
        }
    }
}

fn set_placeholder(
    environment: &mut Environment,
    inputs: &Inputs<'_>,
    connection: &Connection,
    name: &str,
) {
    let prefix = &connection.spec.placeholder_prefix;
    let is_prefix = prefix.len() <= 32 && prefix.bytes().all(is_key_byte);
    if !is_key_variable(name) || !is_prefix {
        return ignore(environment, connection, name);
    }
    let is_shared = matches!(environment.changes.get(name), Some(Some(_)));
    if !is_shared && inputs.inherited.get(name).is_some() {
        environment.notes.push(format!(
            "the program gets a placeholder instead of the value of {name}. The gateway adds the \
             key of the connection `{}`",
            connection.spec.name
        ));
    }
    let tag = match is_shared {
        true => ANY_CONNECTION,
        false => &connection.tag,
    };
    environment.set(name, inputs.secret.placeholder(prefix, tag));
}

fn set_base_url(environment: &mut Environment, inputs: &Inputs<'_>, connection: &Connection) {
    let spec = &connection.spec;
    let (name, path) = (&spec.base_url_variable, &spec.base_url_path);
    let is_path = path.is_empty()
        || Target::parse(path).is_ok_and(|it| it.query().is_none() || *path == spec.mcp_path);
    let is_valid = is_path && is_variable(name, &["_URL", "_ENDPOINT"]);
    let Some((host, _)) = connection.upstreams.first().filter(|_| is_valid) else {
        return ignore(environment, connection, name);
    };
    let key = match spec.key_variables.is_empty() || !has_credential(spec) {
        true => format!("/~{}", inputs.secret.0),
        false => String::new(),
    };
    let url = format!("http://{}{key}/{host}{path}", inputs.address);
    match environment.changes.get(name) {
        Some(Some(first)) if *first == *url => {}
        Some(_) => environment.notes.push(format!(
            "warning: several connections set {name}. It does not lead to `{}`: give the program \
             that API's own URL, or add one connection with another --base-url-variable",
            spec.name
        )),
        None => {
            if inputs.inherited.get(name).is_some() {
                environment.notes.push(format!(
                    "the program gets a local URL for `{host}` instead of the value of {name}"
                ));
            }
            environment.set(name, url);
        }
    }
}

fn ignore(environment: &mut Environment, connection: &Connection, name: &str) {
    environment.notes.push(format!(
        "warning: {name:?} is not set, because the connection `{}` has an invalid name or value \
         for it",
        connection.spec.name
    ));
}

fn is_key_variable(name: &str) -> bool {
    is_variable(name, &KEY_SUFFIXES) || name == BEDROCK_KEY
}

fn is_variable(name: &str, suffixes: &[&str]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    name.len() <= 64
        && name.bytes().all(is_allowed)
        && !name.starts_with(|first: char| first.is_ascii_digit())
        && !name.starts_with("CHANCERY_")
        && suffixes.iter().any(|suffix| name.ends_with(suffix))
}

const fn is_key_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

/// Whether a variable looks like an API key, by its value's prefix or by its name.
#[must_use]
pub fn is_key(name: &str, value: &str) -> bool {
    let is_opaque = value.len() >= MIN_KEY_BYTES
        && !value.starts_with(['/', '.'])
        && (value.bytes()).all(|byte| is_key_byte(byte) || b"+/=.".contains(&byte));
    let has_prefix = KEY_PREFIXES.iter().any(|prefix| value.starts_with(prefix));
    // Official Python images set `GPG_KEY` to a public fingerprint.
    is_opaque && (has_prefix || is_key_variable(name) && name != "GPG_KEY")
}
