//! The directory: a copy of the registry for readers that never block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::{ArcSwap, ArcSwapOption};
use chancery_credential::{
    Algorithm, Audience, ConnectionName, GrantSetName, InstanceNumber, KeyThumbprint, OwnerName,
    PrincipalName, SecretHash, SpiffeId, Subject,
};

use crate::agent::{AgentRecord, AgentTerms};
use crate::audience::token_rules::TokenRules;
use crate::command::event::Event;
use crate::connection::ConnectionRecord;
use crate::finding::Throttle;
use crate::identity_provider::IdentityProviderRecord;
use crate::instance::InstanceRecord;
use crate::introspection::Introspection;
use crate::person::Person;
use crate::principal::{
    AccessDenial, AgentEntry, GrantSetEntry, InstanceEntry, OwnerEntry, Principal, has_ended,
};
use crate::settings::Settings;
use crate::state::State;
use crate::state::key_holders::Holder;

/// The read model of a [`State`]. One writer publishes what commands changed; any number of readers
/// look records up without waiting.
///
/// A reader that needs several records sees each as it was at some time since the reader began, and
/// not all at one revision. A mint is sound nonetheless, because of the order: the writer publishes
/// here before it publishes the revision, and the mint loads the revision first.
#[derive(Default)]
pub struct Directory {
    tables: ArcSwap<Tables>,
    /// See [`authorization_generation`](Self::authorization_generation).
    generation: AtomicU64,
}

/// Hashes with a random key of this process, so that no client can choose keys that collide.
type HashMap<K, V> = papaya::HashMap<K, V, foldhash::quality::RandomState>;

/// Every connection that exists or existed.
pub type Connections = BTreeMap<ConnectionName, Arc<ConnectionRecord>>;

#[derive(Default)]
struct Tables {
    /// Principals, indexed by each of their keys, so that one lookup finds the caller.
    principals: HashMap<KeyThumbprint, Principal>,
    instances: HashMap<KeyThumbprint, Arc<PublishedInstance>>,
    /// The agents that have instances. So a change of an agent is published once, however many
    /// instances it has.
    instanced: HashMap<SpiffeId, AgentEntry>,
    /// The suspended agents from which others were created, and the suspended names that are no agent's,
    /// which include people.
    suspended_names: HashMap<SpiffeId, ()>,
    /// The agents from which others were created.
    templates: HashMap<SpiffeId, PublishedTemplate>,
    /// The hashes of the identity providers' rules that enrol instances.
    enrolment_rules: ArcSwap<BTreeSet<SecretHash>>,
    identity_providers: ArcSwap<BTreeMap<PrincipalName, Arc<IdentityProviderRecord>>>,
    owners: HashMap<OwnerName, OwnerEntry>,
    grant_sets: HashMap<GrantSetName, GrantSetEntry>,
    /// The token settings of audiences that do not use the defaults.
    token_forms: HashMap<Audience, Arc<TokenForm>>,
    /// For each agent, the audiences whose tokens it may introspect, with their introspection
    /// settings.
    audience_agents: ArcSwap<BTreeMap<SpiffeId, BTreeMap<Audience, Introspection>>>,
    connections: ArcSwap<Connections>,
    everything_suspended: AtomicBool,
    throttled: ArcSwap<BTreeMap<SpiffeId, Vec<Throttle>>>,
    settings: ArcSwapOption<Settings>,
}

/// An audience's token settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenForm {
    /// The tokens' signature algorithm. With `None`, each mint request chooses the algorithm.
    pub algorithm: Option<Algorithm>,
    /// Whether they name a status list.
    pub status_list: bool,
    /// The tokens' custom claims, onward delegation rules and default lifetime.
    pub rules: TokenRules,
}

struct PublishedTemplate {
    record: Arc<AgentRecord>,
    /// What the template leaves of other terms, by their address. Agents with equal terms share one
    /// allocation, so there are few. Each entry holds its key's terms, so that the address is not
    /// reused.
    remainders: HashMap<usize, [Arc<AgentTerms>; 2]>,
}

struct PublishedInstance {
    entry: InstanceEntry,
    /// Whether the instance's key was looked up since this entry was published. A renewal publishes
    /// a new entry, which resets the flag.
    was_looked_up: AtomicBool,
}

/// Lookups, which any number of threads may call.
impl Directory {
    /// The directory of a cluster that is not created yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// The principal that a key belongs to, authorized or not.
    #[must_use]
    pub fn principal(&self, key: &KeyThumbprint) -> Option<Principal> {
        let tables = self.tables.load();
        let principal = tables.principals.pin().get(key).cloned();
        let mut principal = principal.or_else(|| tables.principal_of_instance(key))?;
        if let Principal::Agent(agent) = &mut principal
            && !agent.templates.is_empty()
        {
            agent.record = tables.within_templates(&agent.record);
        }
        Some(principal)
    }

    /// The instances that called since they were last renewed, and that `is_due` accepts.
    pub fn active_instances(
        &self,
        is_due: impl Fn(&InstanceRecord) -> bool,
    ) -> Vec<InstanceNumber> {
        let tables = self.tables.load();
        let instances = tables.instances.pin();
        let heard = instances
            .values()
            .filter(|instance| instance.was_looked_up.load(Ordering::Relaxed));
        let instanced = tables.instanced.pin();
        let is_present = |instance: &InstanceRecord| {
            let agent = instanced.get(&instance.agent);
            agent.is_some_and(|agent| agent.registered_at.0 <= instance.number.0)
        };
        let due = heard.filter(|instance| {
            let record = &instance.entry.record;
            is_due(record) && is_present(record)
        });
        due.map(|instance| instance.entry.record.number).collect()
    }

    /// The principal that a key belongs to, if it is authorized at `now_s` (seconds since the Unix
    /// epoch): the lookup for every request and every stream message.
    ///
    /// A mint does this lookup once more, after it has loaded the revision for its token, and by
    /// the key that was proved, not by the agent's id. If that key was removed since the request
    /// came in, the watermark of the removal is not above the token's revision, and would not
    /// revoke the token.
    ///
    /// # Errors
    /// Why it is not authorized.
    pub fn active_principal(
        &self,
        key: &KeyThumbprint,
        now_s: u64,
    ) -> Result<Principal, AccessDenial> {
        let principal = self.principal(key).ok_or(AccessDenial::Unknown)?;
        self.check_authorized(&principal, now_s)?;
        Ok(principal)
    }

    /// Checks that a principal is authorized at `now_s`: the one rule for requests, streams and
    /// mints.
    ///
    /// # Errors
    /// Why it is not authorized.
    pub fn check_authorized(&self, principal: &Principal, now_s: u64) -> Result<(), AccessDenial> {
        match principal {
            Principal::Agent(agent) => self.check_agent(agent, now_s),
            _ if principal.has_ended(now_s) => Err(AccessDenial::Expired),
            Principal::Person(login)
                if !self.has_identity_provider(&login.person.identity_provider) =>
            {
                Err(AccessDenial::Expired)
            }
            Principal::Person(login) => self.check_person(&login.person),
            Principal::Operator(_) | Principal::Service(_) => Ok(()),
        }
    }

    /// Checks that an agent is authorized at `now_s`.
    ///
    /// # Errors
    /// Why it is not authorized.
    pub fn check_agent(&self, agent: &AgentEntry, now_s: u64) -> Result<(), AccessDenial> {
        if agent.suspended {
            return Err(AccessDenial::Suspended);
        }
        for template in &agent.templates {
            if self.is_name_suspended(template) {
                return Err(AccessDenial::TemplateSuspended(template.clone()));
            }
            if !self.tables.load().templates.pin().contains_key(template) {
                return Err(AccessDenial::TemplateRemoved(template.clone()));
            }
        }
        if let Some(person) = agent.person() {
            self.check_person(person)?;
        }
        if agent
            .instance
            .as_ref()
            .is_some_and(|instance| instance.suspended)
        {
            return Err(AccessDenial::InstanceSuspended);
        }
        if has_ended(agent.expires_at, now_s) {
            return Err(AccessDenial::Expired);
        }
        match self.suspended_owner(agent) {
            Some(owner) => Err(AccessDenial::OwnerSuspended(owner)),
            None => Ok(()),
        }
    }

    fn has_identity_provider(&self, name: &PrincipalName) -> bool {
        self.tables
            .load()
            .identity_providers
            .load()
            .contains_key(name)
    }

    fn is_name_suspended(&self, id: &SpiffeId) -> bool {
        self.tables.load().suspended_names.pin().contains_key(id)
    }

    fn check_person(&self, person: &Person) -> Result<(), AccessDenial> {
        if self.is_name_suspended(&person.id) {
            return Err(AccessDenial::PersonSuspended(person.id.clone()));
        }
        match person
            .tenant
            .as_ref()
            .filter(|it| self.owner(it).is_none_or(|it| it.suspended))
        {
            Some(tenant) => Err(AccessDenial::TenantSuspended(tenant.clone())),
            None => Ok(()),
        }
    }

    /// [`Person::valid_until`] under the identity provider's current rules.
    #[must_use]
    pub fn person_valid_until(&self, person: &Person, agent: &SpiffeId, grace_s: u64) -> u64 {
        let identity_providers = self.tables.load().identity_providers.load();
        let identity_provider = identity_providers
            .get(&person.identity_provider)
            .map(|it| &**it);
        person.valid_until(agent, identity_provider, grace_s)
    }

    /// Whether a rule of an identity provider gives this name to people.
    #[must_use]
    pub fn is_person(&self, id: &SpiffeId) -> bool {
        let identity_providers = self.tables.load().identity_providers.load();
        let mut rules = identity_providers
            .values()
            .flat_map(|identity_provider| &identity_provider.spec.rules);
        rules.any(|rule| rule.people.is_some() && rule.may_name(id))
    }

    /// The first suspended owner of an agent. An unknown owner counts as suspended.
    #[must_use]
    pub fn suspended_owner(&self, agent: &AgentEntry) -> Option<OwnerName> {
        let tables = self.tables.load();
        let owners = tables.owners.pin();
        let suspended = |owner: &&OwnerName| owners.get(*owner).is_none_or(|entry| entry.suspended);
        agent.terms.owners.iter().find(suspended).cloned()
    }

    /// The tenant that an agent belongs to.
    #[must_use]
    pub fn tenant_of<'a>(&self, agent: &'a AgentEntry) -> Option<&'a OwnerName> {
        let tables = self.tables.load();
        let owners = tables.owners.pin();
        let is_tenant = |name: &&OwnerName| owners.get(*name).is_some_and(|it| it.record.is_tenant);
        agent.terms.owners.iter().find(is_tenant)
    }

    /// An owner and whether it is suspended.
    #[must_use]
    pub fn owner(&self, name: &OwnerName) -> Option<OwnerEntry> {
        self.tables.load().owners.pin().get(name).cloned()
    }

    /// A grant set and whether it is suspended; then nothing is minted under it.
    #[must_use]
    pub fn grant_set(&self, name: &GrantSetName) -> Option<GrantSetEntry> {
        self.tables.load().grant_sets.pin().get(name).cloned()
    }

    /// The token settings of an audience, if an operator has configured any.
    #[must_use]
    pub fn token_form(&self, audience: &Audience) -> Option<Arc<TokenForm>> {
        let tables = self.tables.load();
        let forms = tables.token_forms.pin();
        forms.get(audience).cloned()
    }

    /// The settings that nodes enforce when `agent` introspects the tokens of `audience`. Returns
    /// `None` if `agent` is not the audience's configured agent.
    #[must_use]
    pub fn introspection_by(&self, agent: &SpiffeId, audience: &Audience) -> Option<Introspection> {
        let agents = self.tables.load().audience_agents.load();
        agents.get(agent)?.get(audience).copied()
    }

    /// The first audience, in sorted order, that has `agent` as its configured agent.
    #[must_use]
    pub fn first_audience_of(&self, agent: &SpiffeId) -> Option<Audience> {
        let agents = self.tables.load().audience_agents.load();
        agents.get(agent)?.keys().next().cloned()
    }

    /// The connection that an audience names, if it exists or existed. For other audiences this costs
    /// one comparison.
    #[inline]
    #[must_use]
    pub fn connection(&self, audience: &Audience) -> Option<Arc<ConnectionRecord>> {
        self.connection_named(audience.connection_name()?)
    }

    fn connection_named(&self, name: &str) -> Option<Arc<ConnectionRecord>> {
        self.tables.load().connections.load().get(name).cloned()
    }

    /// All connections. The allocation stays the same until one of them changes.
    #[must_use]
    pub fn connections(&self) -> Arc<Connections> {
        self.tables.load().connections.load_full()
    }

    /// Whether a service or a gateway may verify tokens and report calls for an audience. A gateway
    /// may for any `connection:` audience, and a service for its own audiences that are no
    /// connection's.
    #[must_use]
    pub fn serves(&self, principal: &Principal, audience: &Audience) -> bool {
        match principal.is_gateway() {
            true => audience.connection_name().is_some(),
            false => {
                principal.audiences().contains(audience) && self.connection(audience).is_none()
            }
        }
    }

    /// Whether minting is refused everywhere.
    #[must_use]
    pub fn everything_suspended(&self) -> bool {
        let tables = self.tables.load();
        tables.everything_suspended.load(Ordering::Acquire)
    }

    /// The strictest active throttle of an agent, if any. `now_ms` is the cluster wall clock.
    #[must_use]
    pub fn throttled(&self, agent: &SpiffeId, now_ms: u64) -> Option<Throttle> {
        let (tables, mut least) = (self.tables.load(), None::<Throttle>);
        for throttled in tables.throttled.load().get(agent)? {
            let is_strictest = least.is_none_or(|least| throttled.tokens < least.tokens);
            if throttled.until_ms > now_ms && is_strictest {
                least = Some(*throttled);
            }
        }
        least
    }

    /// Whether any agent has a throttle, which may have expired.
    #[must_use]
    pub fn has_throttles(&self) -> bool {
        !self.tables.load().throttled.load().is_empty()
    }

    /// The throttles of all agents, including those that have expired.
    #[must_use]
    pub fn throttles(&self) -> Arc<BTreeMap<SpiffeId, Vec<Throttle>>> {
        self.tables.load().throttled.load_full()
    }

    /// The replicated settings; none before the cluster was created.
    #[must_use]
    pub fn settings(&self) -> Option<Arc<Settings>> {
        self.tables.load().settings.load_full()
    }

    /// Like [`Self::settings`], but changes no reference count, which all threads would share.
    pub fn with_settings<T>(&self, read: impl FnOnce(&Settings) -> T) -> Option<T> {
        self.tables.load().settings.load().as_deref().map(read)
    }

    /// A counter that increases after a change that may have deauthorized a caller is published.
    /// When it changes, streams call [`Self::active_principal`] again. It does not change at the
    /// moment when a registration expires.
    #[must_use]
    pub fn authorization_generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }
}

/// Updates, which only the single writer may call.
impl Directory {
    /// Publishes the records that `events` name, as they are in `state` now.
    pub fn publish(&self, state: &State, events: &[Event]) {
        let tables = self.tables.load();
        for event in events {
            tables.publish(state, event);
        }
        // Several events can name the same key, which is published once.
        let keys = events.iter().flat_map(|event| keys_of(state, event));
        tables.publish_keys(state, keys.collect::<BTreeSet<_>>());
        if events.contains(&Event::AuthorizationLost) {
            self.generation.fetch_add(1, Ordering::AcqRel);
        }
    }

    /// Publishes a whole state, in one step.
    pub fn replace(&self, state: &State) {
        self.tables.store(Arc::new(Tables::from_state(state)));
        self.generation.fetch_add(1, Ordering::AcqRel);
    }
}

impl Tables {
    fn from_state(state: &State) -> Self {
        let keys = state.tables.keys.len();
        let tables = Self {
            principals: HashMap::with_capacity_and_hasher(keys, Default::default()),
            ..Self::default()
        };
        let principals = tables.principals.pin();
        for agent in state.tables.agents.values() {
            for key in &agent.keys {
                principals.insert(*key, Principal::Agent(entry_of(state, agent)));
            }
        }
        drop(principals);
        for instance in state.instances() {
            tables.publish_instanced(state, &instance.agent);
            tables.publish_keys(state, [&instance.key]);
        }
        for subject in state.tables.suspensions.keys() {
            if let Subject::Agent(id) = subject {
                tables.publish_name(state, id);
            }
        }
        tables.publish_keys(state, state.tables.logins.keys());
        for owner in state.owners_after(None) {
            tables.publish_owner(state, &owner.name);
        }
        for set in state.grant_sets() {
            tables.publish_grant_set(state, &set.name);
        }
        for operator in state.operators() {
            tables.publish_keys(state, &operator.keys);
        }
        for service in state.tables.services.values() {
            tables.publish_keys(state, &service.keys);
        }
        for record in state.audiences() {
            tables.publish_audience(state, &record.audience);
        }
        tables.publish_audience_agents(state);
        tables.publish_identity_providers(state);
        tables.publish_settings(state);
        tables.publish_everything(state);
        tables.throttled.store(Arc::new(state.throttled()));
        tables
    }

    fn publish(&self, state: &State, event: &Event) {
        match event {
            Event::OwnerChanged(name) => self.publish_owner(state, name),
            Event::GrantSetChanged(name) => self.publish_grant_set(state, name),
            Event::AudienceChanged(audience) => {
                self.publish_audience(state, audience);
                self.publish_audience_agents(state);
            }
            Event::AgentChanged(id) => {
                let agent = state.agent(id).into_iter();
                for template in agent.flat_map(|agent| &agent.templates).chain([id]) {
                    self.publish_template(state, template);
                }
                self.publish_instanced(state, id);
                self.publish_name(state, id);
                if self.audience_agents.load().contains_key(id) {
                    self.publish_audience_agents(state);
                }
            }
            Event::ConnectionsChanged => self.publish_connections(state),
            Event::IdentityProvidersChanged => self.publish_identity_providers(state),
            Event::SettingsChanged => self.publish_settings(state),
            Event::FindingsChanged => self.throttled.store(Arc::new(state.throttled())),
            Event::EverythingSuspended(_) => self.publish_everything(state),
            // Principals are published by their keys.
            Event::OperatorChanged(_)
            | Event::ServiceChanged(_)
            | Event::KeyChanged(_)
            | Event::View(_)
            | Event::NodeChanged(_)
            | Event::EpochOpened { .. }
            | Event::TimeWentBack
            | Event::AuthorizationLost
            | Event::OnlyGrantsNarrowed
            | Event::Answer { .. } => {}
        }
    }

    fn publish_keys<'a>(&self, state: &State, keys: impl IntoIterator<Item = &'a KeyThumbprint>) {
        for key in keys {
            let holder = state.holder(key);
            let instance = match holder {
                Some(Holder::Instance(number)) => published_instance(state, number),
                _ => None,
            };
            let principal = holder.and_then(|holder| principal(state, &holder));
            put(&self.principals, key, principal);
            if instance.is_some() || !self.instances.is_empty() {
                put(&self.instances, key, instance);
            }
        }
    }

    /// Updates the agent entry that its instances' lookups use, or removes it if the agent has no
    /// instances.
    fn publish_instanced(&self, state: &State, id: &SpiffeId) {
        let mut instances = state.tables.instances_of(id, InstanceNumber(0));
        if instances.next().is_some() {
            put(&self.instanced, id, agent_entry(state, id));
        } else if !self.instanced.is_empty() {
            put(&self.instanced, id, None);
        }
    }

    /// Publishes an agent as a template, if others were created from it and its record has changed.
    fn publish_template(&self, state: &State, id: &SpiffeId) {
        let record = (state.derived_from(id) > 0).then(|| state.agent(id));
        let (record, templates) = (record.flatten(), self.templates.pin());
        let published = templates.get(id).map(|template| &template.record);
        if published.map(Arc::as_ptr) != record.map(Arc::as_ptr) {
            put(&self.templates, id, record.map(published_template));
        }
    }

    /// See [`State::within_templates`]. [`Directory::check_agent`] refuses an agent that has lost a
    /// template.
    fn within_templates(&self, agent: &Arc<AgentRecord>) -> Arc<AgentRecord> {
        let templates = self.templates.pin();
        let mut record = Arc::clone(agent);
        for template in agent.templates.iter().filter_map(|id| templates.get(id)) {
            let (own, limit) = (&record.terms, &template.record.terms);
            let terms = if Arc::ptr_eq(own, limit) {
                Arc::clone(own)
            } else {
                let compute = || [Arc::clone(own), own.within(limit, &self.connections.load())];
                let remainders = template.remainders.pin();
                let [_, terms] = remainders.get_or_insert_with(Arc::as_ptr(own).addr(), compute);
                Arc::clone(terms)
            };
            record = record.limited_to(terms, &template.record);
        }
        record
    }

    /// Publishes whether the name is that of a suspended template or person. Templates without derived
    /// agents are omitted, because none can be created during the suspension.
    fn publish_name(&self, state: &State, id: &SpiffeId) {
        let suspended = state.is_suspended(&Subject::Agent(id.clone()))
            && (state.derived_from(id) > 0 || state.agent(id).is_none());
        if suspended || !self.suspended_names.is_empty() {
            put(&self.suspended_names, id, suspended.then_some(()));
        }
    }

    fn principal_of_instance(&self, key: &KeyThumbprint) -> Option<Principal> {
        let instance = self.instances.pin().get(key).cloned()?;
        let entry = instance.entry.clone();
        let agent = self.instanced.pin().get(&entry.record.agent).cloned()?;
        // An instance does not belong to a later registration of the same agent id.
        if agent.registered_at.0 > entry.record.number.0 {
            return None;
        }
        if entry.record.source.is_some() && !entry.record.has_rules(&self.enrolment_rules.load()) {
            return None;
        }
        if !instance.was_looked_up.load(Ordering::Relaxed) {
            instance.was_looked_up.store(true, Ordering::Relaxed);
        }
        Some(Principal::Agent(AgentEntry {
            instance: Some(entry),
            ..agent
        }))
    }

    fn publish_owner(&self, state: &State, name: &OwnerName) {
        let entry = state.owner(name).map(|record| OwnerEntry {
            record: Arc::clone(record),
            suspended: state.is_suspended(&Subject::Owner(name.clone())),
        });
        put(&self.owners, name, entry);
    }

    fn publish_grant_set(&self, state: &State, name: &GrantSetName) {
        let entry = state.grant_set(name).map(|record| GrantSetEntry {
            record: Arc::clone(record),
            suspended: state.is_suspended(&Subject::GrantSet(name.clone())),
        });
        put(&self.grant_sets, name, entry);
    }

    fn publish_audience(&self, state: &State, audience: &Audience) {
        let form = state.audience(audience).map(|record| {
            Arc::new(TokenForm {
                algorithm: record.algorithm,
                status_list: record.status_list,
                rules: record.token_rules.clone(),
            })
        });
        put(&self.token_forms, audience, form);
    }

    fn publish_audience_agents(&self, state: &State) {
        let mut agents = BTreeMap::<_, BTreeMap<_, _>>::new();
        for record in state.audiences() {
            if let Some(agent) = state.agent_of_audience(record) {
                let audiences = agents.entry(agent.clone()).or_default();
                audiences.insert(record.audience.clone(), record.introspection);
            }
        }
        self.audience_agents.store(Arc::new(agents));
    }

    /// Also publishes the templates again, because a connection's kind decides what two grants have
    /// in common.
    fn publish_connections(&self, state: &State) {
        let connections = state.tables.connections.clone();
        self.connections.store(Arc::new(connections));
        for id in state.tables.derived_from.keys() {
            put(&self.templates, id, state.agent(id).map(published_template));
        }
    }

    /// Also publishes the connections again, because gateways receive the patterns of people's names
    /// with them.
    fn publish_identity_providers(&self, state: &State) {
        self.identity_providers
            .store(Arc::new(state.tables.identity_providers.clone()));
        self.enrolment_rules
            .store(Arc::new(state.tables.enrolment_rules.clone()));
        self.publish_connections(state);
    }

    fn publish_settings(&self, state: &State) {
        self.settings.store(state.settings().cloned());
    }

    fn publish_everything(&self, state: &State) {
        let suspended = state.is_suspended(&Subject::Everything);
        self.everything_suspended
            .store(suspended, Ordering::Release);
    }
}

/// The keys to publish for an event. For a removed principal, each of its keys has an event of its
/// own.
fn keys_of<'a>(state: &'a State, event: &'a Event) -> &'a [KeyThumbprint] {
    match event {
        Event::AgentChanged(id) => state.agent(id).map_or(&[], |agent| &agent.keys),
        Event::OperatorChanged(name) => state.operator(name).map_or(&[], |record| &record.keys),
        Event::ServiceChanged(name) => {
            (state.tables.services.get(name)).map_or(&[], |service| &service.keys)
        }
        Event::KeyChanged(key) => std::slice::from_ref(key),
        Event::GrantSetChanged(name) => InstanceNumber::from_set_name(name)
            .and_then(|number| state.instance(number))
            .map_or(&[], |instance| std::slice::from_ref(&instance.key)),
        _ => &[],
    }
}

fn principal(state: &State, holder: &Holder) -> Option<Principal> {
    match holder {
        Holder::Agent(id) => agent_entry(state, id).map(Principal::Agent),
        Holder::Operator(name) => state.operator(name).cloned().map(Principal::Operator),
        Holder::Service(name) => (state.tables.services.get(name).cloned()).map(Principal::Service),
        Holder::Login(key) => state.login(key).cloned().map(Principal::Person),
        // Nodes call each other on another listener, never here. Instances have a table of their
        // own.
        Holder::Node(_) | Holder::Instance(_) => None,
    }
}

fn agent_entry(state: &State, id: &SpiffeId) -> Option<AgentEntry> {
    state.agent(id).map(|record| entry_of(state, record))
}

fn entry_of(state: &State, record: &Arc<AgentRecord>) -> AgentEntry {
    AgentEntry {
        record: Arc::clone(record),
        suspended: state.is_suspended(&Subject::Agent(record.id.clone())),
        instance: None,
    }
}

fn published_template(record: &Arc<AgentRecord>) -> PublishedTemplate {
    PublishedTemplate {
        record: Arc::clone(record),
        remainders: HashMap::default(),
    }
}

fn published_instance(state: &State, number: InstanceNumber) -> Option<Arc<PublishedInstance>> {
    let record = state.instance(number)?;
    Some(Arc::new(PublishedInstance {
        entry: InstanceEntry {
            record: Arc::clone(record),
            suspended: state.is_suspended(&number.subject()),
        },
        was_looked_up: AtomicBool::new(false),
    }))
}

fn put<K: Clone + std::hash::Hash + Eq, V>(map: &HashMap<K, V>, key: &K, value: Option<V>) {
    let map = map.pin();
    match value {
        Some(value) => drop(map.insert(key.clone(), value)),
        None => drop(map.remove(key)),
    }
}
