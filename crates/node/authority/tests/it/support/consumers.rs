//! The consumers of a node's events: publishes them, mints and validates tokens.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use chancery_authority::{AccessDenial, AgentEntry, Directory, Event, Principal, State};
use chancery_credential::{
    CertificateThumbprint, Claims, KeyThumbprint, Revision, SigningKey, SigningKeyNumber, TokenId,
};
use chancery_revocation::{BootTime, Change, Expectations, Limits, Now, Verdict, View, check};

use super::{CLUSTER_ID, key, settings};

pub struct Consumers {
    pub view: View,
    pub directory: Directory,
    /// The private signing keys. They are kept after revocation, to simulate a stolen key.
    pub signers: BTreeMap<SigningKeyNumber, SigningKey>,
    minted: Cell<u64>,
}

impl Consumers {
    pub fn new() -> Self {
        let view = View::new(CLUSTER_ID);
        view.prove_fresh(BootTime(0), Duration::from_secs(1));
        Self {
            view,
            directory: Directory::new(),
            signers: BTreeMap::new(),
            minted: Cell::new(0),
        }
    }

    /// Publishes events in a node's order: view changes, then the directory, then the revision.
    pub fn publish(&self, state: &State, revision: Revision, events: &[Event]) {
        let changes: Vec<Change> = events
            .iter()
            .filter_map(|event| match event {
                Event::View(change) => Some(change.clone()),
                _ => None,
            })
            .collect();
        self.view.publish_changes(revision, &changes);
        if events.contains(&Event::TimeWentBack) {
            self.view.set_wall_clock(state.announced_time_s());
        }
        self.directory.publish(state, events);
        self.view.publish_revision(revision);
    }

    /// Mints a token for `agent` with its own key, bound to a certificate, with all of its grant
    /// sets that are not suspended.
    pub fn mint(
        &self,
        agent: &str,
        issuer: SigningKeyNumber,
        now_s: u64,
    ) -> Result<String, String> {
        self.mint_with(key(agent), issuer, now_s)
    }

    /// Mints a token with `key`, which belongs to an agent or one of its instances.
    pub fn mint_with(
        &self,
        key: KeyThumbprint,
        issuer: SigningKeyNumber,
        now_s: u64,
    ) -> Result<String, String> {
        let rev = self.view.begin().view_revision();
        let directory = &self.directory;
        let principal = directory.active_principal(&key, now_s);
        let principal = principal.map_err(|refusal: AccessDenial| refusal.code().to_owned())?;
        let Principal::Agent(entry) = principal else {
            return Err("NO_AGENT".to_owned());
        };
        let AgentEntry { record, .. } = &entry;
        if directory.everything_suspended() {
            return Err("EVERYTHING_SUSPENDED".to_owned());
        }
        let active = |set: &&chancery_credential::GrantSetName| {
            directory
                .grant_set(set)
                .is_some_and(|entry| !entry.suspended)
        };
        let set: Vec<_> = record
            .terms
            .grant_sets
            .iter()
            .filter(active)
            .cloned()
            .collect();
        if set.is_empty() && record.terms.grants.is_empty() {
            return Err("NOTHING_GRANTED".to_owned());
        }
        let set = set.into_iter().chain(entry.revocation_names()).collect();
        self.minted.set(self.minted.get() + 1);
        let mut random = [0; 12];
        random[..8].copy_from_slice(&self.minted.get().to_be_bytes());
        let claims = Claims {
            iss: settings().issuer_url,
            sub: record.id.clone(),
            aud: "files".parse().unwrap(),
            client_id: record.id.clone(),
            iat: now_s,
            exp: now_s + 300,
            jti: TokenId::new(issuer, random),
            scope: "read".parse().unwrap(),
            rev,
            own: record.terms.owners.to_vec(),
            set,
            anc: Vec::new(),
            act: Vec::new(),
            cnf: Some(CertificateThumbprint::of_certificate(b"a certificate")),
            narrowed: None,
        };
        Ok(self.signers[&issuer].token(&claims).unwrap())
    }

    pub fn validate(&self, token: &str, now_s: u64) -> &'static str {
        let expected = Expectations {
            issuer: settings().issuer_url,
            audience: None,
            limits: Limits {
                leeway: 2,
                ttl_cap: 900,
            },
        };
        let now = Now {
            wall: now_s,
            boot: BootTime(0),
        };
        match check(token, &expected, &self.view, &now) {
            Verdict::Valid(..) => "VALID",
            Verdict::Refused(reason) => reason.code(),
            Verdict::Behind(_) => "BEHIND",
            _ => "STALE",
        }
    }
}
