//! The canonical bytes of a row, for the digest and for other hashes: what is
//! written to disk or sent has an encoding of its own, which may evolve.
//!
//! Integers are big-endian and of fixed width; texts, byte strings and lists come
//! after their length (32 bits); options after 0 or 1; variants after their
//! number. So no two rows have the same bytes.

use std::fmt::{self, Display, Write as _};

use chancery_credential::{
    ArgumentValues, Conditions, Grant, KeyThumbprint, SecretHash, Subject, ToolCalls,
};
use sha2::{Digest as _, Sha256};

use crate::command::event::Answer;
use crate::command::idempotency::{RequestKey, RequestRecord};
use crate::command::stamped::Actor;
use crate::principal::owner_and_grant_set::GrantSetRecord;
use crate::settings::{DEFAULT_PERSON_GRACE_S, Settings, WhenBehind};
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::row::Row;
use crate::suspension::SuspendedBy;

/// The hash of the canonical bytes that `write` produces.
pub(crate) fn canonical_hash(write: impl FnOnce(&mut Canonical)) -> SecretHash {
    let mut out = Canonical(Vec::with_capacity(256));
    write(&mut out);
    SecretHash::from_bytes(Sha256::digest(&out.0).into())
}

/// The canonical bytes of a row, its table and key included.
pub(crate) fn canonical(row: &Row) -> Vec<u8> {
    let mut out = Canonical(Vec::with_capacity(512));
    out.u8(row.key().table() as u8);
    match row {
        Row::Clock(clock) => {
            out.u64(clock.applied.0);
            out.u64(clock.log_time_ms);
            out.u64(clock.announced_time_s);
        }
        Row::Meta(meta) => {
            out.u64(meta.cluster_id.generation);
            out.u64(meta.cluster_id.random);
            out.u32(meta.next_signing_key);
            out.u64(meta.next_node);
            out.u64(meta.gc_horizon.0);
            out.u64(meta.view_revision.0);
            // Omitted when unset, so that the digest matches released builds.
            if let Some(revision) = meta.gateway_removed_at {
                out.u64(revision.0);
            }
        }
        Row::Settings(settings) => out.settings(settings),
        Row::Epoch(epoch) => {
            out.u64(epoch.number.0);
            out.u64(epoch.opened_at.0);
            out.u64(epoch.opened_at_ms);
            out.flag(epoch.emergency);
        }
        Row::Agent(agent) => agent.encode(&mut out),
        Row::Owner(owner) => {
            out.text(owner.name.as_str());
            out.text(&owner.description);
            out.u64(owner.added_at.0);
            // Write nothing for an owner that is not a tenant, so that stored rows keep their
            // digest.
            if owner.is_tenant {
                out.text("tenant");
            }
        }
        Row::GrantSet(set) => out.grant_set(set),
        Row::Operator(operator) => operator.encode(&mut out),
        Row::Service(service) => service.encode(&mut out),
        Row::Node(node) => node.encode(&mut out),
        Row::SigningKey(signing_key) => out.signing_key(signing_key),
        Row::Suspension(subject, record) => {
            out.subject(subject);
            out.u64(record.since.0);
            out.u64(record.asked_ms);
            // Omitted when absent, so that stored rows keep their digest.
            for SuspendedBy { actor, reason } in &record.by {
                out.display(actor);
                out.text(reason);
            }
        }
        Row::Link(link, ends_ms) => {
            out.subject(&link.subject);
            out.display(&link.to);
            out.u64(*ends_ms);
        }
        Row::Watermark(subject, revision) => {
            out.subject(subject);
            out.u64(revision.0);
        }
        Row::RevokedToken(token, revoked_at) => {
            out.fixed(token.as_bytes());
            if let Some(revision) = revoked_at {
                out.u64(revision.0);
            }
        }
        Row::Request(key, record) => out.request(key, record),
        Row::Version(version) => {
            out.u32(version.number);
            out.u64(version.raised_at.0);
        }
        Row::WallClock(wall_clock) => {
            out.u64(wall_clock.ahead_ms.cast_unsigned());
            out.list(&wall_clock.previous, |out, previous| {
                out.u64(previous.ahead_ms.cast_unsigned());
                out.u64(previous.until_ms);
            });
            out.u64(wall_clock.back_at.0);
        }
        Row::Instance(instance) => instance.encode(&mut out),
        Row::Enrolment(enrolment) => enrolment.encode(&mut out),
        Row::Audience(audience) => audience.encode(&mut out),
        Row::IdentityProvider(identity_provider)
        | Row::PreviousIdentityProvider(identity_provider) => identity_provider.encode(&mut out),
        Row::ProviderToken(token) => token.encode(&mut out),
        Row::IssuingCa(ca) => ca.encode(&mut out),
        Row::WorkloadRoot(root) => root.encode(&mut out),
        Row::PublicKey(key) => key.encode(&mut out),
        Row::TrustDomain(domain) => domain.encode(&mut out),
        Row::Finding(finding) => finding.encode(&mut out),
        Row::Pending(pending) => pending.encode(&mut out),
        Row::Connection(connection) => connection.encode(&mut out),
        Row::Budget(budget) | Row::PersonBudget(budget) => budget.encode(&mut out),
        Row::Login(login) => login.encode(&mut out),
        Row::HeldCall(call) => call.encode(&mut out),
        Row::Person(person) => person.encode(&mut out),
        Row::Pool(pool) => pool.encode(&mut out),
        Row::Prices(list) => list.encode(&mut out),
    }
    out.0
}

/// Writes canonical bytes.
pub(crate) struct Canonical(Vec<u8>);

impl fmt::Write for Canonical {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.fixed(text.as_bytes());
        Ok(())
    }
}

impl Canonical {
    pub(crate) fn u8(&mut self, number: u8) {
        self.0.push(number);
    }

    pub(crate) fn u32(&mut self, number: u32) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn u64(&mut self, number: u64) {
        self.0.extend_from_slice(&number.to_be_bytes());
    }

    pub(crate) fn flag(&mut self, flag: bool) {
        self.u8(u8::from(flag));
    }

    /// Writes a fixed-size byte string, without a length prefix.
    pub(crate) fn fixed(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Writes a length as 32 bits. Every list is bounded far below 2^32.
    pub(crate) fn length(&mut self, length: usize) {
        self.u32(u32::try_from(length).unwrap_or(u32::MAX));
    }

    pub(crate) fn text(&mut self, text: &str) {
        self.length(text.len());
        self.fixed(text.as_bytes());
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.length(bytes.len());
        self.fixed(bytes);
    }

    /// As [`text`](Self::text), without a `String` in between.
    pub(crate) fn display(&mut self, value: &impl Display) {
        let start = self.0.len();
        self.length(0);
        let text_start = self.0.len();
        // Writing to a vector cannot fail.
        let _ = write!(self, "{value}");
        let length = u32::try_from(self.0.len().saturating_sub(text_start)).unwrap_or(u32::MAX);
        if let Some(place) = self.0.get_mut(start..text_start) {
            place.copy_from_slice(&length.to_be_bytes());
        }
    }

    pub(crate) fn list<T>(&mut self, list: &[T], mut each: impl FnMut(&mut Self, &T)) {
        self.length(list.len());
        for item in list {
            each(self, item);
        }
    }

    pub(crate) fn keys(&mut self, keys: &[KeyThumbprint]) {
        self.list(keys, |out, key| out.fixed(key.as_bytes()));
    }

    fn subject(&mut self, subject: &Subject) {
        match subject {
            Subject::Agent(id) => {
                self.u8(1);
                self.text(id.as_str());
            }
            Subject::Owner(name) => {
                self.u8(2);
                self.text(name.as_str());
            }
            Subject::GrantSet(name) => {
                self.u8(3);
                self.text(name.as_str());
            }
            Subject::Everything => self.u8(4),
        }
    }

    fn settings(&mut self, settings: &Settings) {
        self.text(settings.trust_domain.as_str());
        self.text(&settings.issuer_url);
        for (name, number) in settings.numbers() {
            self.u64(number);
            // Released builds hash `rho_percent` at this position.
            if name == "freshness_ms" {
                self.u64(settings.rho_percent);
            }
        }
        self.u8(match settings.records_when_behind {
            WhenBehind::Refuse => 1,
            WhenBehind::Drop => 2,
        });
        let previous = &settings.previous;
        for number in [
            previous.since.0,
            previous.freshness_ms,
            previous.v_max_ms,
            previous.jwks_max_age_s,
        ] {
            self.u64(number);
        }
        // Omitted when absent, so that stored rows keep their digest.
        if settings.throttle_on_alert {
            self.flag(true);
        }
        if settings.two_person_approval || !settings.sensitive.is_empty() {
            self.text("approval");
            self.flag(settings.two_person_approval);
            self.list(&settings.sensitive, |out, audience| out.display(audience));
        }
        if settings.hold_idle_days != 0 {
            self.text("idle");
            self.u64(settings.hold_idle_days);
        }
        if settings.person_grace_s != DEFAULT_PERSON_GRACE_S || settings.unisolated_self_approval {
            self.text("people");
            self.u64(settings.person_grace_s);
            self.flag(settings.unisolated_self_approval);
        }
        if settings.person_login_s != 0 {
            self.text("login");
            self.u64(settings.person_login_s);
        }
        if !settings.server_names.is_empty() {
            self.text("names");
            self.list(&settings.server_names, |out, name| out.text(name));
        }
    }

    pub(crate) fn grants(&mut self, grants: &[Grant]) {
        self.list(grants, |out, grant| {
            out.display(&grant.audience);
            out.list(&grant.scopes, |out, scope| out.display(scope));
            out.u32(grant.max_ttl_seconds);
            out.flag(grant.bearer);
            // Omitted when absent, so that stored rows keep their digest.
            if let Some(conditions) = &grant.limited {
                out.conditions(conditions);
            }
        });
    }

    fn conditions(&mut self, conditions: &Conditions) {
        let Conditions {
            from,
            until,
            depth,
            tool_calls,
        } = conditions;
        self.text("conditions");
        self.u64(*from);
        self.u64(*until);
        self.flag(depth.is_some());
        self.u8(depth.unwrap_or(0));
        self.list(tool_calls, Self::tool_calls);
    }

    fn tool_calls(&mut self, calls: &ToolCalls) {
        let ToolCalls {
            tool,
            actions,
            locations,
            arguments,
        } = calls;
        self.display(tool);
        self.list(actions, |out, action| out.text(action.as_str()));
        self.list(locations, |out, location| out.text(location.as_str()));
        self.list(arguments, |out, limit| {
            out.text(&limit.name);
            match &limit.values {
                ArgumentValues::OneOf(values) => {
                    out.u8(1);
                    out.list(values, |out, value| out.text(value));
                }
                ArgumentValues::Between(least, most) => {
                    out.u8(2);
                    out.u64(*least);
                    out.u64(*most);
                }
            }
        });
    }

    fn grant_set(&mut self, set: &GrantSetRecord) {
        self.text(set.name.as_str());
        self.grants(&set.grants);
        self.u64(set.changed_at.0);
        self.u64(set.asked_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if !set.shared_with.is_empty() {
            self.list(&set.shared_with, |out, owner| out.text(owner.as_str()));
        }
    }

    fn signing_key(&mut self, signing_key: &SigningKeyRecord) {
        self.u32(signing_key.number.0);
        self.u64(signing_key.node.0);
        self.u64(signing_key.epoch.0);
        self.u64(signing_key.process);
        self.fixed(signing_key.keys.ed25519.as_bytes());
        self.u64(signing_key.opened_at.0);
        self.u64(signing_key.expiry_ms);
        let (status, since) = match signing_key.status {
            SigningKeyStatus::Open => (1, 0),
            SigningKeyStatus::Retired(at) => (2, at.0),
            SigningKeyStatus::Revoked(at) => (3, at.0),
        };
        self.u8(status);
        self.u64(since);
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(key) = &signing_key.keys.p256 {
            self.fixed(key.as_bytes());
        }
        if let Some(until_ms) = signing_key.lasts_until_ms {
            self.u64(until_ms);
        }
        if let Some(shared) = &signing_key.shared {
            self.u64(shared.registered_ms);
            self.flag(shared.released.is_some());
            self.u64(shared.released.map_or(0, |release| release.at.0));
            self.u64(shared.released.map_or(0, |release| release.log_time_ms));
            self.list(&shared.standby_holders, |out, node| out.u64(node.0));
        }
    }

    fn actor(&mut self, actor: &Actor) {
        match actor {
            Actor::Operator(name) => {
                self.u8(1);
                self.text(name.as_str());
            }
            Actor::Service(name) => {
                self.u8(2);
                self.text(name.as_str());
            }
            Actor::Agent(id) => {
                self.u8(3);
                self.text(id.as_str());
            }
            Actor::Node(number) => {
                self.u8(4);
                self.u64(number.0);
            }
            Actor::Bootstrap => self.u8(5),
            Actor::IdentityProvider(name) => {
                self.u8(6);
                self.text(name.as_str());
            }
            Actor::Person(id) => {
                self.u8(7);
                self.text(id.as_str());
            }
        }
    }

    /// Encodes a recorded request and its outcome. A rejection is encoded by its code alone,
    /// because its text may differ between versions.
    fn request(&mut self, key: &RequestKey, record: &RequestRecord) {
        self.u64(key.id.time_ms);
        self.fixed(&key.id.random);
        self.actor(&key.actor);
        self.fixed(&record.digest);
        self.u64(record.revision.0);
        match &record.outcome {
            Ok(answer) => self.answer(answer),
            Err(rejection) => {
                self.u8(0);
                self.text(rejection.code());
            }
        }
    }

    fn answer(&mut self, answer: &Answer) {
        match answer {
            Answer::Nothing => self.u8(1),
            Answer::Agent(id) => {
                self.u8(2);
                self.text(id.as_str());
            }
            Answer::Node(number) => {
                self.u8(3);
                self.u64(number.0);
            }
            Answer::SigningKey(number) => {
                self.u8(4);
                self.u32(number.0);
            }
            Answer::Epoch(number) => {
                self.u8(5);
                self.u64(number.0);
            }
            Answer::SigningKeys(numbers) => {
                self.u8(6);
                self.list(numbers, |out, number| out.u32(number.0));
            }
            Answer::TokensRevoked(revoked) => {
                self.u8(7);
                self.flag(*revoked);
            }
            Answer::MayMintAnew(may) => {
                self.u8(8);
                self.flag(*may);
            }
            Answer::Expired(count) => {
                self.u8(9);
                self.u32(*count);
            }
            Answer::Instance(number) => {
                self.u8(10);
                self.u64(number.0);
            }
            Answer::KeyCopied(from) => {
                self.u8(11);
                self.text(&from.to_string());
            }
            Answer::Pending(number) => {
                self.u8(12);
                self.u64(number.0);
            }
        }
    }
}
