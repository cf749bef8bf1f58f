//! Gateways, connections and their grants.

use chancery_authority::{
    AccountPosition, AccountStep, AccountUpdate, Command, Connection, ConnectionSpec, GatewaySpec,
    SealedSecret, Upstream, UpstreamCredential,
};
use chancery_credential::{Conditions, Grant, Revision, ToolCalls};

use super::{key, principal};

/// A gateway with a key of its name.
pub fn gateway_spec(name: &str) -> GatewaySpec {
    GatewaySpec {
        name: principal(name),
        keys: vec![key(name)],
        addresses: vec!["gateway.example.org:7443".to_owned()],
    }
}

pub fn connection(name: &str) -> Connection {
    Connection {
        spec: ConnectionSpec {
            name: name.parse().unwrap(),
            upstreams: vec![Upstream {
                host: "api.example".to_owned(),
                port: 443,
                credential: UpstreamCredential::Header {
                    name: "authorization".to_owned(),
                    prefix: "Bearer ".to_owned(),
                },
            }],
            mcp_path: String::new(),
            error_format: "github".to_owned(),
            key_variables: vec!["API_KEY".to_owned()],
            placeholder_prefix: "sk-".to_owned(),
            base_url_variable: "API_URL".to_owned(),
            base_url_path: "/v1".to_owned(),
            api_kind: None,
            provider: None,
        },
        secret: Some(SealedSecret {
            key_id: "0123456789abcdef".to_owned(),
            ciphertext: [199; 64].into(),
        }),
    }
}

pub fn put(connection: Connection, replaces: Option<Revision>) -> Command {
    Command::PutConnection {
        connection: Box::new(connection),
        replaces,
    }
}

pub fn create(name: &str) -> Command {
    put(connection(name), None)
}

pub fn remove(name: &str) -> Command {
    Command::RemoveConnection(name.parse().unwrap())
}

pub fn recording(name: &str, required: bool) -> Command {
    Command::PutRecording {
        connection: name.parse().unwrap(),
        recording: chancery_authority::Recording {
            resources: true,
            paths: false,
            required,
        },
    }
}

pub fn provider_policy(name: &str, requires_grants: bool) -> Command {
    Command::PutProviderPolicy {
        connection: name.parse().unwrap(),
        requires_grants,
    }
}

pub fn routes(name: &str, text: &str) -> Command {
    Command::PutRoutes {
        connection: name.parse().unwrap(),
        routes: text.to_owned(),
    }
}

/// A step for the account of the connection `notes`.
pub fn update_account(position: AccountPosition, holder: u64, step: AccountStep) -> Command {
    Command::UpdateAccount(Box::new(AccountUpdate {
        connection: "notes".parse().unwrap(),
        position,
        holder,
        step,
        detail: String::new(),
    }))
}

/// A rule for every method at a path.
pub fn rule(path: &str) -> ToolCalls {
    ToolCalls {
        tool: path.parse().unwrap(),
        actions: Vec::new(),
        locations: Vec::new(),
        arguments: Vec::new(),
    }
}

/// A grant with one rule for each path.
pub fn grant_with_rules(audience: &str, paths: &[&str]) -> Grant {
    let conditions = Conditions {
        tool_calls: paths.iter().map(|path| rule(path)).collect(),
        ..Conditions::default()
    };
    Grant {
        audience: audience.parse().unwrap(),
        limited: conditions.boxed(),
        ..super::grant("any:read")
    }
}
