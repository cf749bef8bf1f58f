//! Gateways and connections.

use std::sync::Arc;

use chancery_credential::{ApiKind, Audience, ConnectionName, PrincipalName, Revision};

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::connection::gateway::{GatewaySpec, GatewayTerms, MAX_GATEWAY_ADDRESSES, MAX_GATEWAYS};
use crate::connection::{
    Connection, ConnectionRecord, ConnectionSpec, MAX_CONNECTION_NAMES, MAX_CONNECTIONS, Upstream,
};
use crate::principal::service::{ServiceRecord, ServiceSpec};
use crate::state::key_holders::Holder;
use crate::state::lists::sorted;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, check_address, refuse};

impl Transition<'_> {
    pub(crate) fn put_gateway(&mut self, spec: &GatewaySpec) -> Result<Answer, Rejection> {
        let GatewaySpec {
            name,
            keys,
            addresses,
        } = spec;
        if self.state.service(name).is_some() {
            return refuse(Reason::ServiceExists, name);
        }
        let previous = self.state.gateway(name).cloned();
        let mut asked_ms = self.asked_ms_to_record();
        if let Some(previous) = &previous {
            self.check_not_outdated(previous.asked_ms, format_args!("gateway {name}"))?;
            asked_ms = asked_ms.max(previous.asked_ms);
        } else if self.state.tables.gateways.len() >= MAX_GATEWAYS {
            return refuse(Reason::GatewaysFull, MAX_GATEWAYS);
        }
        if addresses.is_empty() || addresses.len() > MAX_GATEWAY_ADDRESSES {
            return refuse(Reason::AddressesCount, addresses.len());
        }
        addresses.iter().try_for_each(|it| check_address(it))?;
        self.check_keys(keys, Some(&Holder::Service(name.clone())))?;

        self.keys_changed(keys);
        self.put(Row::Service(Arc::new(ServiceRecord {
            spec: ServiceSpec {
                name: name.clone(),
                audiences: Vec::new(),
                keys: sorted(keys).into(),
                introspection: crate::Introspection::default(),
            },
            added_at: previous
                .as_ref()
                .map_or(self.revision, |gateway| gateway.added_at),
            asked_ms,
            gateway: Some(GatewayTerms {
                addresses: addresses.clone(),
            }),
        })));
        self.emit(Event::ServiceChanged(name.clone()));
        let previous_keys = previous.iter().flat_map(|gateway| &gateway.keys);
        let lost: Vec<_> = previous_keys
            .filter(|key| !keys.contains(key))
            .copied()
            .collect();
        if !lost.is_empty() {
            self.keys_changed(&lost);
            self.emit(Event::AuthorizationLost);
        }
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_gateway(&mut self, name: &PrincipalName) -> Result<Answer, Rejection> {
        let unknown = || Rejection::new(Reason::GatewayUnknown, name);
        let record = self.state.gateway(name).cloned().ok_or_else(unknown)?;
        self.erase(RowKey::Service(name.clone()));
        let revision = self.revision;
        self.change_meta(|meta| meta.gateway_removed_at = Some(revision));
        self.emit(Event::ServiceChanged(name.clone()));
        self.keys_changed(&record.keys);
        self.emit(Event::AuthorizationLost);
        Ok(Answer::Nothing)
    }

    /// Creates or replaces a connection. Its tokens stay valid unless an upstream is removed, so
    /// rotating a secret drops no request.
    pub(crate) fn put_connection(
        &mut self,
        connection: &Connection,
        replaces: Option<Revision>,
    ) -> Result<Answer, Rejection> {
        connection.check()?;
        self.check_account_secret(connection)?;
        let name = &connection.spec.name;
        let created_at = match (self.state.connection(name.as_str()), replaces) {
            (Some(previous), _) if previous.current.is_none() => {
                return refuse(Reason::ConnectionRemoved, name);
            }
            (Some(previous), Some(at)) if previous.changed_at == at => {
                let (created_at, replaced) = (previous.created_at, previous.current.clone());
                replaced.map_or(Ok(()), |replaced| {
                    self.replace_spec(&replaced.spec, &connection.spec)
                })?;
                created_at
            }
            (None, None) => {
                self.check_new_connection(name)?;
                // New tokens carry the last revision that changed the view. The watermark makes
                // that this revision, by which gateways tell them from older tokens.
                self.revoke_tokens_of(name.subject());
                self.revision
            }
            _ => return refuse(Reason::ConnectionChanged, name),
        };
        self.put_connection_record(name, Some(connection.clone()), created_at);
        Ok(Answer::Nothing)
    }

    fn replace_spec(
        &mut self,
        previous: &ConnectionSpec,
        next: &ConnectionSpec,
    ) -> Result<(), Rejection> {
        // As an HTTP rule, `tool=*` allows every method and path.
        if (previous.kind() == ApiKind::Mcp) != (next.kind() == ApiKind::Mcp) {
            let why = "a change between an MCP server and an HTTP API would change what its grants \
                       allow, and needs another name";
            return refuse(Reason::ConnectionInvalid, why);
        }
        let [before, after] =
            [previous, next].map(|spec| spec.provider.as_ref().map(|it| &it.kind));
        if before != after {
            let why = "adding or removing a provider, or changing its kind, would change what its \
                       grants allow, and needs another name";
            return refuse(Reason::ConnectionInvalid, why);
        }
        // Gateways close a socket only when its token expires or is revoked, so removing an
        // upstream revokes the tokens.
        let is_kept = |old: &Upstream| {
            (next.upstreams.iter()).any(|it| it.host == old.host && it.port == old.port)
        };
        // The query of an MCP endpoint can limit access, so open streams must not outlive it.
        let [before, after] =
            [previous, next].map(|spec| spec.mcp_path.split_once('?').map(|it| it.1));
        // Another kind gives a token's rules another meaning.
        let has_other_kind = previous.kind() != next.kind();
        if !previous.upstreams.iter().all(is_kept) || before != after || has_other_kind {
            self.revoke_tokens_of(next.name.subject());
        }
        Ok(())
    }

    fn check_new_connection(&self, name: &ConnectionName) -> Result<(), Rejection> {
        if self.state.grant_set(&name.set_name()).is_some() {
            return refuse(Reason::ConnectionSetName, name.set_name());
        }
        if self.state.connections().count() >= MAX_CONNECTIONS {
            return refuse(Reason::ConnectionsFull, MAX_CONNECTIONS);
        }
        if self.state.tables.connections.len() >= MAX_CONNECTION_NAMES {
            return refuse(Reason::ConnectionNamesFull, MAX_CONNECTION_NAMES);
        }
        Ok(())
    }

    /// Removes a connection and its budgets, and revokes its tokens. The name stays reserved, so
    /// that existing grants cannot give access to a new connection with that name.
    pub(crate) fn remove_connection(&mut self, name: &ConnectionName) -> Result<Answer, Rejection> {
        let created_at = self.known_connection(name)?.created_at;
        self.put_connection_record(name, None, created_at);
        self.remove_budgets_at(name);
        self.remove_prices_at(name);
        self.revoke_tokens_of(name.subject());
        Ok(Answer::Nothing)
    }

    /// The record of a connection that is not removed.
    pub(super) fn known_connection(
        &self,
        name: &ConnectionName,
    ) -> Result<Arc<ConnectionRecord>, Rejection> {
        match self.state.connection(name.as_str()) {
            Some(record) if record.current.is_some() => Ok(record.clone()),
            _ => refuse(Reason::ConnectionUnknown, name),
        }
    }

    pub(super) fn change_connection(
        &mut self,
        record: &ConnectionRecord,
        change: impl FnOnce(&mut ConnectionRecord),
    ) {
        let mut next = record.clone();
        change(&mut next);
        next.changed_at = self.revision;
        self.put(Row::Connection(Arc::new(next)));
        self.emit(Event::ConnectionsChanged);
    }

    fn put_connection_record(
        &mut self,
        name: &ConnectionName,
        mut current: Option<Connection>,
        created_at: Revision,
    ) {
        let account = self.next_account(name, current.as_mut());
        let previous = self
            .state
            .connection(name.as_str())
            .filter(|_| current.is_some());
        let recording = self.state.recording(name);
        let routes = previous.map(|it| it.routes.clone()).unwrap_or_default();
        self.put(Row::Connection(Arc::new(ConnectionRecord {
            routes,
            account,
            recording,
            requires_provider_grants: previous.is_some_and(|it| it.requires_provider_grants),
            name: name.clone(),
            current,
            created_at,
            changed_at: self.revision,
        })));
        self.emit(Event::ConnectionsChanged);
    }

    /// Rejects `name` if it belongs to a gateway, which service commands must not change.
    pub(crate) fn check_not_gateway(&self, name: &PrincipalName) -> Result<(), Rejection> {
        match self.state.gateway(name) {
            Some(_) => refuse(Reason::ServiceIsGateway, name),
            None => Ok(()),
        }
    }

    /// Rejects a connection's audience for a service that does not have it already.
    pub(crate) fn check_no_connection(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let previous = self.state.service(&spec.name);
        let is_taken = |audience: &&Audience| {
            let name = audience.connection_name();
            name.is_some_and(|name| self.state.connection(name).is_some())
                && previous.is_none_or(|previous| !previous.audiences.contains(audience))
        };
        match spec.audiences.iter().find(is_taken) {
            Some(audience) => refuse(Reason::AudienceIsConnection, audience),
            None => Ok(()),
        }
    }
}
