//! The agent's connections, grants and gateways, kept current while the program runs.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use chancery_client::{Client, TokenPolicy, TokenSource, v1};
use chancery_connection::{
    ApiKind, Authority, Call, Route, Target, advice, advice_for_person, api_kind, audience,
    mcp::is_endpoint, once_approved, operations::Api, provider::Kind, rule_from_message,
};
use chancery_credential::ToolCalls;
use parking_lot::Mutex;

use crate::{credentials::tag, gateways::Gateways};

const REFRESH_EVERY: Duration = Duration::from_secs(10);
/// A refused call waits for a refresh. This leaves time to fail over from one silent node.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Catalog {
    table: Mutex<Arc<Table>>,
    /// When the last refresh began. Locked during a refresh.
    refreshed: tokio::sync::Mutex<Instant>,
}

/// The agent's connections, grants and gateways, as of the last refresh.
pub(crate) struct Table {
    /// The agent's SPIFFE ID.
    pub(crate) agent: String,
    /// Every connection that was listed during the run. One whose grants are gone stays, so that
    /// its calls are refused and do not go to the host directly.
    pub(crate) connections: Vec<Connection>,
    pub(crate) gateways: Arc<Gateways>,
    pub(crate) caller: Arc<Client>,
    who: v1::WhoAmIResponse,
    listed: v1::ListConnectionsResponse,
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) spec: v1::ConnectionSpec,
    pub(crate) kind: ApiKind,
    pub(crate) api: Arc<Api>,
    /// The text of the user's routes. It is fetched at the first refresh, which any call that no
    /// grant seems to allow without approval causes.
    routes: String,
    /// The suffix that identifies this connection in a placeholder key.
    pub(crate) tag: String,
    /// Each host, and the header or query parameter in which it expects the API key.
    pub(crate) upstreams: Vec<(Authority, Option<v1::upstream::Credential>)>,
    /// The hosts that use plain HTTP.
    pub(crate) plain_upstreams: Vec<Authority>,
    pub(crate) grants: Vec<Arc<Grant>>,
    /// Whether the agent has a grant for it, but the cluster does not list it.
    pub(crate) is_removed: bool,
}

/// A grant with at least one rule, and the token that has all of its rules.
pub(crate) struct Grant {
    pub(crate) grant: v1::Grant,
    pub(crate) rules: Vec<ToolCalls>,
    /// The rules as they apply once a person has approved a call, if the grant requires that.
    approved_rules: Option<Vec<ToolCalls>>,
    pub(crate) tokens: TokenSource,
    /// The last token that was used. It identifies the agent to a gateway once the agent is removed.
    pub(crate) last_token: Mutex<String>,
}

impl Catalog {
    pub(crate) fn new(
        caller: Client,
        who: &v1::WhoAmIResponse,
        listed: v1::ListConnectionsResponse,
    ) -> Self {
        let table = Table::new(Arc::new(caller), who.clone(), listed, None);
        Self {
            table: Mutex::new(Arc::new(table)),
            refreshed: tokio::sync::Mutex::new(Instant::now()),
        }
    }

    pub(crate) fn table(&self) -> Arc<Table> {
        self.table.lock().clone()
    }

    pub(crate) fn replace_caller(&self, caller: Client) {
        let mut table = self.table.lock();
        let (who, listed) = (table.who.clone(), table.listed.clone());
        *table = Arc::new(Table::new(Arc::new(caller), who, listed, Some(&table)));
    }

    /// A connection that is not in `requirements` keeps its routes.
    pub(crate) fn update(
        &self,
        who: v1::WhoAmIResponse,
        listed: v1::ListConnectionsResponse,
        requirements: &[v1::ConnectionRequirements],
    ) {
        let mut table = self.table.lock();
        let mut next = Table::new(table.caller.clone(), who, listed, Some(&table));
        for connection in &mut next.connections {
            let stored = requirements
                .iter()
                .find(|it| it.connection == connection.spec.name);
            if let Some(stored) = stored.filter(|it| it.routes != connection.routes) {
                let api = Api::of(&connection.spec, &stored.routes)
                    .or_else(|_| Api::of(&connection.spec, ""));
                (connection.api, connection.routes) =
                    (api.unwrap_or_default(), stored.routes.clone());
            }
        }
        *table = Arc::new(next);
    }

    pub(crate) async fn follow(&self) {
        loop {
            tokio::time::sleep(REFRESH_EVERY).await;
            self.refresh().await;
        }
    }

    /// Asks the cluster again. Concurrent callers share a refresh that began after their calls.
    /// During an outage or a suspension the table stays as it is, and mints report the cause.
    pub(crate) async fn refresh(&self) {
        let called = Instant::now();
        let mut refreshed = self.refreshed.lock().await;
        if *refreshed > called {
            return;
        }
        let (began, client) = (Instant::now(), self.table().caller.clone());
        let who = client.send(v1::WhoAmIRequest::default());
        let listed = client.send(v1::ListConnectionsRequest::default());
        let both = async { tokio::try_join!(who.into_future(), listed.into_future()) };
        if let Ok(Ok((who, listed))) = tokio::time::timeout(REFRESH_TIMEOUT, both).await {
            let requirements = requirements(&client, &who, &listed).await;
            self.update(who, listed, &requirements);
        }
        *refreshed = began;
    }
}

/// Fetches the connections' routes, if the agent has a rule for an operation.
async fn requirements(
    client: &Client,
    who: &v1::WhoAmIResponse,
    listed: &v1::ListConnectionsResponse,
) -> Vec<v1::ConnectionRequirements> {
    let has_operation_rule = |spec: &v1::ConnectionSpec| {
        let grants = who
            .grants
            .iter()
            .filter(|it| it.audience == audience(&spec.name));
        api_kind(spec) != ApiKind::Mcp
            && grants
                .flat_map(|it| &it.tool_calls)
                .any(|it| !it.tool.starts_with('/'))
    };
    if !listed
        .connections
        .iter()
        .flat_map(|it| &it.spec)
        .any(has_operation_rule)
    {
        return Vec::new();
    }
    let call = client.send(v1::ListRequirementsRequest::default());
    match tokio::time::timeout(REFRESH_TIMEOUT, call.into_future()).await {
        Ok(Ok(response)) => response.requirements,
        _ => Vec::new(),
    }
}

impl Table {
    /// Tokens and gateway connections of `previous` are kept where they still apply.
    fn new(
        caller: Arc<Client>,
        who: v1::WhoAmIResponse,
        listed: v1::ListConnectionsResponse,
        previous: Option<&Self>,
    ) -> Self {
        let reusable = previous.filter(|previous| Arc::ptr_eq(&previous.caller, &caller));
        let known = reusable.iter().flat_map(|table| &table.connections);
        let known: Vec<_> = known.flat_map(|connection| &connection.grants).collect();
        let grant = |grant: &v1::Grant| match known.iter().find(|it| it.grant == *grant) {
            Some(known) => Arc::clone(known),
            None => Arc::new(Grant::new(&caller, grant)),
        };
        let specs = listed.connections.iter().filter_map(|it| it.spec.as_ref());
        let mut connections: Vec<_> = specs.filter_map(Connection::new).collect();
        for connection in &mut connections {
            let mut earlier = previous.iter().flat_map(|table| &table.connections);
            if let Some(same) = earlier.find(|it| it.spec == connection.spec) {
                (connection.api, connection.routes) = (same.api.clone(), same.routes.clone());
            }
            let grants = connection.grants_of(&who);
            let with_rules = grants.filter(|grant| !grant.tool_calls.is_empty());
            connection.grants = with_rules.map(&grant).collect();
            // The first grant that allows a call is used.
            connection.grants.sort_by_key(|it| it.needs_approval());
        }
        for gone in previous.iter().flat_map(|table| &table.connections) {
            if connections.iter().all(|it| it.spec.name != gone.spec.name) {
                connections.push(Connection {
                    grants: Vec::new(),
                    is_removed: gone.grants_of(&who).next().is_some(),
                    ..gone.clone()
                });
            }
        }
        let gateways = match reusable.filter(|table| table.listed.gateways == listed.gateways) {
            Some(table) => table.gateways.clone(),
            None => Arc::new(Gateways::new(&listed.gateways, caller.identity())),
        };
        Self {
            agent: who.principal.trim_start_matches("agent:").to_owned(),
            connections,
            gateways,
            caller,
            who,
            listed,
        }
    }

    /// How to allow a call that `rules` refuse.
    pub(crate) fn advice(&self, connection: &str, rules: &[ToolCalls], call: &Call<'_>) -> String {
        match &self.who.person {
            Some(person) => {
                advice_for_person(&self.agent, &person.grant_set, connection, rules, call)
            }
            None => advice(&self.agent, connection, rules, call),
        }
    }

    /// Whether the run acts for a person. If so, a call may need a grant for the person as well as
    /// for the agent.
    pub(crate) const fn has_person(&self) -> bool {
        self.who.person.is_some()
    }

    /// All of the agent's grants, including those for services.
    pub(crate) fn grants(&self) -> &[v1::Grant] {
        &self.who.grants
    }

    /// The connections that have this host.
    pub(crate) fn serving<'a>(
        &'a self,
        upstream: &Authority,
    ) -> impl Iterator<Item = &'a Connection> + Clone {
        let has_host = move |connection: &&Connection| {
            connection
                .upstreams
                .iter()
                .any(|(host, _)| host == upstream)
        };
        self.connections.iter().filter(has_host)
    }
}

impl Connection {
    /// `None` if the name cannot be part of a request to a gateway.
    pub(crate) fn new(spec: &v1::ConnectionSpec) -> Option<Self> {
        let route = format!("/{}/host/", spec.name);
        let is_name = Route::parse(&route).is_ok_and(|route| route.connection == spec.name);
        let upstream = |it: &v1::Upstream| Some((Authority::of(it).ok()?, it.credential.clone()));
        let plain = spec
            .upstreams
            .iter()
            .filter(|it| chancery_connection::is_plain_http(it));
        is_name.then(|| Self {
            spec: spec.clone(),
            kind: api_kind(spec),
            api: Api::of(spec, "").unwrap_or_default(),
            routes: String::new(),
            tag: tag(&spec.name),
            upstreams: spec.upstreams.iter().filter_map(upstream).collect(),
            plain_upstreams: plain.filter_map(|it| Authority::of(it).ok()).collect(),
            grants: Vec::new(),
            is_removed: false,
        })
    }

    pub(crate) fn has_mcp_endpoint(&self, requested: Target<'_>) -> bool {
        self.kind == ApiKind::Mcp && is_endpoint(&self.spec.mcp_path, requested)
    }

    /// Adds the `/v1` that a request to `ANTHROPIC_BASE_URL` lacks. Anthropic's SDKs append it to
    /// that URL, while the Vercel AI SDK expects the URL to include it.
    pub(crate) fn with_api_version(&self, target: &str) -> Option<String> {
        let base = self.spec.base_url_path.as_str();
        if self.spec.base_url_variable != "ANTHROPIC_BASE_URL" || base.ends_with("/v1") {
            return None;
        }
        let rest = target.strip_prefix(base)?.strip_prefix('/')?;
        let resource = rest.split(['/', '?']).next()?;
        matches!(resource, "messages" | "models" | "files" | "skills")
            .then(|| format!("{base}/v1/{rest}"))
    }

    pub(crate) fn is_aws(&self) -> bool {
        Kind::of(&self.spec) == Some(Kind::Aws)
    }

    fn grants_of<'a>(
        &self,
        who: &'a v1::WhoAmIResponse,
    ) -> impl Iterator<Item = &'a v1::Grant> + use<'a> {
        let audience = audience(&self.spec.name);
        who.grants.iter().filter(move |it| it.audience == audience)
    }
}

impl Grant {
    fn new(caller: &Client, grant: &v1::Grant) -> Self {
        let request = v1::MintRequest {
            limited_audience: grant.audience.clone(),
            tool_calls: grant.tool_calls.clone(),
            ..Default::default()
        };
        // Do not back off after a failed mint, because a call is waiting for the token, and the
        // first call after a suspended agent is resumed must succeed. Mints are retried no faster
        // than the program sends requests.
        //
        // Refreshing a token as late as 80 % of its lifetime is safe, because a gateway does not
        // cut off a stream when its token expires.
        let policy = TokenPolicy {
            refresh_from: 50,
            refresh_to: 80,
            first_pause: Duration::ZERO,
            ..TokenPolicy::default()
        };
        let rules = Vec::from_iter(grant.tool_calls.iter().filter_map(rule_from_message));
        let needs_approval = rules.iter().any(ToolCalls::needs_approval);
        Self {
            grant: grant.clone(),
            approved_rules: needs_approval.then(|| once_approved(&rules).into_owned()),
            rules,
            tokens: TokenSource::new(caller.clone(), request, policy),
            last_token: Mutex::default(),
        }
    }

    pub(crate) const fn needs_approval(&self) -> bool {
        self.approved_rules.is_some()
    }

    /// The rules for the calls that a gateway forwards, or holds for approval.
    pub(crate) fn possible_rules(&self) -> &[ToolCalls] {
        self.approved_rules.as_ref().unwrap_or(&self.rules)
    }

    /// `now` is in seconds since the Unix epoch.
    pub(crate) const fn is_valid_at(&self, now: u64) -> bool {
        self.grant.from <= now && (self.grant.until == 0 || now < self.grant.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{caller, listed, spec, who};

    #[tokio::test]
    async fn cached_tokens_survive_a_catalog_refresh_but_not_a_new_enrolment() {
        let list = || listed(&[spec("api", "api.test")], &[]);
        let catalog = Catalog::new(caller(), &who(&[("api", "/a")]), list());
        let grant = || catalog.table().connections[0].grants[0].clone();
        let (first, gateways) = (grant(), catalog.table().gateways.clone());
        catalog.update(who(&[("api", "/a"), ("api", "/b")]), list(), &[]);
        assert_eq!(catalog.table().connections[0].grants.len(), 2);
        assert!(Arc::ptr_eq(&first, &grant()));
        assert!(Arc::ptr_eq(&gateways, &catalog.table().gateways));
        catalog.replace_caller(caller());
        assert!(!Arc::ptr_eq(&first, &grant()));
        assert!(!Arc::ptr_eq(&gateways, &catalog.table().gateways));
    }

    #[tokio::test]
    async fn a_host_stays_intercepted_when_its_connection_is_no_longer_listed() {
        let specs = [spec("api", "api.test"), spec("a/b", "other.test")];
        let catalog = Catalog::new(caller(), &who(&[("api", "/a")]), listed(&specs, &[]));
        for (grants, is_removed) in [(&[("api", "/a")][..], true), (&[], false)] {
            catalog.update(who(grants), listed(&[], &[]), &[]);
            let table = catalog.table();
            let [connection] = &table.connections[..] else {
                panic!("the connection with an invalid name is ignored");
            };
            assert!(connection.grants.is_empty());
            assert_eq!(connection.is_removed, is_removed);
        }
    }
}
