//! The operations of connections: reads route files, and expands and checks the rules that name them.

use std::{cell::OnceCell, collections::BTreeMap, path::Path, sync::Arc};

use chancery_client::{rule_message, v1};
use chancery_connection::{ApiKind, api_kind, operations::Api, rule_from_message};
use chancery_credential::{MAX_TOKEN_BYTES, MAX_TOOL_CALLS, ToolCalls, is_provider_operation};

use super::{Registry, grants::connection_of};
use crate::{Failure, Notes, plain::plain};

/// The largest route file that nodes store.
const MAX_ROUTES_BYTES: usize = 32 << 10;

/// Reads a route file, without parsing it.
pub fn read_routes(path: &Path) -> Result<String, Failure> {
    chancery_files::read(path, MAX_ROUTES_BYTES).map_err(Failure::local)
}

/// The built-in operations of an HTTP connection, together with those of a route file.
pub fn api_of(spec: &v1::ConnectionSpec, routes: &str) -> Result<Arc<Api>, Failure> {
    let name = &spec.name;
    if api_kind(spec) == ApiKind::Mcp {
        return Err(Failure::usage(format_args!(
            "connection `{name}` is an MCP server, which has tools instead of operations and routes"
        ))
        .next(format_args!(
            "grant a tool by the name that the server lists: 'connection:{name} tool=NAME'"
        )));
    }
    check_routes(spec, routes)
}

/// Like [`api_of`], but also accepts an MCP connection. Its route file can only list the headers
/// that may differ when an approved call is retried (`varying-headers`).
pub fn check_routes(spec: &v1::ConnectionSpec, routes: &str) -> Result<Arc<Api>, Failure> {
    let name = &spec.name;
    Api::of(spec, routes).map_err(|why| {
        Failure::usage(format_args!(
            "the route file of connection `{name}` is invalid: {why}"
        ))
        .next("`chancery connection routes --help` has an example")
    })
}

/// One line for each entry of a connection's route file that has no effect.
pub fn warnings(name: &str, api: &Api) -> Vec<String> {
    let line = |it| plain(&format!("in the route file of connection {name}, {it}")).into_owned();
    api.warnings().into_iter().map(line).collect()
}

/// Prints the [`warnings`].
pub fn warn(name: &str, api: &Api, notes: Notes) {
    for warning in warnings(name, api) {
        notes.note_always(&warning);
    }
}

/// The connections that grants are written for. Each one's routes are parsed at most once.
#[derive(Default)]
pub struct Catalog(BTreeMap<String, Entry>);

struct Entry {
    spec: v1::ConnectionSpec,
    routes: String,
    api: OnceCell<Arc<Api>>,
}

impl Catalog {
    pub fn of(registry: &Registry) -> Self {
        let mut catalog = Self::default();
        for spec in registry.specs() {
            catalog.insert(spec.clone(), registry.routes(&spec.name));
        }
        catalog
    }

    /// Adds or replaces a connection.
    pub fn insert(&mut self, spec: v1::ConnectionSpec, routes: &str) {
        let (routes, api) = (routes.to_owned(), OnceCell::new());
        self.0
            .insert(spec.name.clone(), Entry { spec, routes, api });
    }

    pub fn spec(&self, name: &str) -> Option<&v1::ConnectionSpec> {
        self.0.get(name).map(|entry| &entry.spec)
    }

    /// The operations of a connection. `None` unless it exists and is an HTTP API.
    pub fn api(&self, name: &str) -> Result<Option<Arc<Api>>, Failure> {
        let entry = self
            .0
            .get(name)
            .filter(|it| api_kind(&it.spec) != ApiKind::Mcp);
        entry.map(|it| it.api().cloned()).transpose()
    }

    /// Replaces a grant's bundles with their rules, and normalizes values. Fails, without changing
    /// the grant, if a rule names no operation or has a limit that gateways cannot enforce.
    pub fn expand(&self, grant: &mut v1::Grant) -> Result<(), Failure> {
        let entry = connection_of(grant).and_then(|name| self.0.get(name));
        let Some(entry) = entry.filter(|it| api_kind(&it.spec) != ApiKind::Mcp) else {
            return Ok(());
        };
        let name = &entry.spec.name;
        let invalid = |why: String| {
            Failure::usage(format_args!("connection `{name}`: {why}")).next(format_args!(
                "`chancery connection operations {name}` lists its operations and their arguments"
            ))
        };
        let mut rules = Vec::new();
        for written in &grant.tool_calls {
            let malformed = || {
                invalid(format!(
                    "`{}` is not a valid rule",
                    crate::tool_calls::text(written)
                ))
            };
            let mut rule = rule_from_message(written).ok_or_else(malformed)?;
            rule.arguments.sort();
            if !rule.is_operation_rule() && rule.limits().is_empty() {
                rules.push(rule);
                continue;
            }
            let needs_approval = rule.needs_approval();
            for mut rule in entry
                .api()?
                .expand(&rule.with_approval(false))
                .map_err(|why| invalid(why.to_string()))?
            {
                rule.arguments.sort();
                if needs_approval && is_provider_operation(&rule.tool.to_string()) {
                    return Err(invalid(format!(
                        "`{}` runs at the provider, so it cannot need approval: require approval for the model call instead",
                        rule.tool
                    )));
                }
                let rule = rule.with_approval(needs_approval);
                if !rules.contains(&rule) {
                    rules.push(rule);
                }
            }
        }
        check_size(&rules)?;
        grant.tool_calls = rules.iter().map(rule_message).collect();
        Ok(())
    }
}

impl Entry {
    fn api(&self) -> Result<&Arc<Api>, Failure> {
        if let Some(api) = self.api.get() {
            return Ok(api);
        }
        let api = api_of(&self.spec, &self.routes)?;
        Ok(self.api.get_or_init(|| api))
    }
}

/// Refuses rules that no token could carry. A bundle repeats its values in each of its rules.
pub(crate) fn check_size(rules: &[ToolCalls]) -> Result<(), Failure> {
    // The JSON that remains after Base64, the header, the signature and typical claims.
    const MAX_JSON_BYTES: usize = MAX_TOKEN_BYTES / 4 * 3 - 900;
    let json_bytes = |rule: &ToolCalls| {
        let limits = rule
            .arguments
            .iter()
            .map(|it| 32 + 3 * it.values.alternatives().count());
        46 + rule.text_bytes() + limits.sum::<usize>()
    };
    let why = if rules.len() > MAX_TOOL_CALLS {
        format!(
            "the grant expands to {} rules, and can have at most {MAX_TOOL_CALLS}",
            rules.len()
        )
    } else if rules.iter().map(json_bytes).sum::<usize>() > MAX_JSON_BYTES {
        "the grant's rules are too long for one token".to_owned()
    } else {
        return Ok(());
    };
    Err(Failure::usage(why).next("divide it into several grants, each as its own argument"))
}
