//! Look-ups in the node's state that many services share.

use std::sync::Arc;

use chancery_authority::{AgentEntry, Principal, Settings};
use chancery_credential::SpiffeId;
use chancery_machine::SystemClock;
use chancery_revocation::Clock;
use chancery_server_listener::caller::Caller;

use crate::Replica;

impl Replica {
    /// Seconds since the Unix epoch, no earlier than log time.
    pub fn now_s(&self) -> u64 {
        SystemClock.now().wall.max(self.consensus.view().time())
    }

    /// The cluster's settings; `None` until this node has received them.
    pub fn settings(&self) -> Option<Arc<Settings>> {
        self.consensus.directory().settings()
    }

    /// The agent that a caller's key belongs to now.
    pub fn agent_of(&self, caller: &Caller) -> Option<AgentEntry> {
        match self.consensus.directory().principal(caller.evidence.key()?) {
            Some(Principal::Agent(agent)) => Some(agent),
            _ => None,
        }
    }

    /// Whether `name` is the agent's SPIFFE ID, or its path in this trust domain. The path is
    /// accepted because a `Basic` user name cannot contain colons.
    pub fn is_agent_named(&self, agent: &SpiffeId, name: &str) -> bool {
        agent.as_str() == name || self.agent_named(name).as_ref() == Some(agent)
    }

    /// The agent with this path in the cluster's trust domain, registered or not.
    pub fn agent_named(&self, path: &str) -> Option<SpiffeId> {
        let (directory, path) = (self.consensus.directory(), path.trim_start_matches('/'));
        let id = directory.with_settings(|it| format!("spiffe://{}/{path}", it.trust_domain));
        id?.parse().ok()
    }
}
