//! Decides what `admit` does next, from the pods and the cluster's members.
//!
//! The cluster makes its own checks too: it refuses to remove a node as lost while the node
//! answers, and refuses any change that would leave too few voters for a quorum.

use crate::{
    bundles::Bundles,
    stateful_set::{Phase, Pod, PodName, Request},
};

/// A node whose name and peer address are those of a pod.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub pod: PodName,
    pub number: u64,
    /// The thumbprint of the peer key.
    pub key: String,
    pub role: Role,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    Voter,
    /// A learner that has never been a voter.
    New,
    /// A learner that is never promoted automatically: it is demoted, quarantined or check-only.
    Learner,
    /// A node whose removal has begun.
    Retiring,
    Removed,
    /// A removed node whose keys were revoked. Its volume is never reused.
    Revoked,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Delete the offer of a join bundle that is no longer needed.
    Withdraw,
    /// Gracefully remove a node after a scale-down, while its pod still runs.
    Remove(Member),
    /// Remove a node whose pod or volume is gone.
    RemoveLost(Member),
    /// Let the pod reuse the volume of this removed node.
    ReleaseVolume(Member),
    /// Add the node, and offer its join bundle.
    Add(Request),
    Promote(u64),
    /// Nothing can be done, for this reason.
    Wait(String),
}

/// The observed state of the StatefulSet and the cluster, from which actions are planned.
#[derive(Debug, Default)]
pub struct State {
    pub replicas: u32,
    pub pods: Vec<Pod>,
    pub members: Vec<Member>,
    pub bundles: Bundles,
}

/// The next action for each pod that needs one, or for the pod `only`, most urgent first. Each
/// action is safe alone. After one has changed the cluster, the others are out of date.
pub fn next_actions(state: &State, only: Option<PodName>) -> Vec<(PodName, Action)> {
    // Scaling to 0 stops a cluster, and must not dissolve it.
    if state.replicas == 0 {
        return Vec::new();
    }
    let mut names: Vec<PodName> = (0..state.replicas).map(PodName).collect();
    names.extend(state.members.iter().map(|member| member.pod));
    names.sort();
    names.dedup();
    names.retain(|name| only.is_none_or(|only| only == *name));
    let action = |name: &PodName| Some((*name, state.action(*name)?));
    let mut actions: Vec<_> = names.iter().filter_map(action).collect();

    // Lost voters are replaced one at a time, so that the number of voters drops by at most one.
    let adding = actions
        .iter()
        .filter(|(_, it)| matches!(it, Action::Add(_)));
    let new = state.members.iter().filter(|it| it.role == Role::New);
    let new = new.map(|it| it.pod).filter(|pod| state.pod(*pod).is_some());
    let mut joining = new.chain(adding.map(|(pod, _)| *pod));
    if let Some(first) = joining.find(|pod| pod.0 < state.replicas) {
        for (pod, action) in &mut actions {
            if let Action::RemoveLost(lost) = action
                && lost.role != Role::New
                && pod.0 < state.replicas
            {
                let number = lost.number;
                *action = Action::Wait(format!(
                    "node {number} will not be removed until {first} is a voter"
                ));
            }
        }
    }
    // A terminating pod waits only a short time for its node's removal. A removal that has begun
    // blocks the others.
    actions.sort_by_key(|(_, action)| match action {
        Action::Withdraw => 0,
        Action::Remove(it) | Action::RemoveLost(it) if it.role == Role::Retiring => 1,
        Action::Remove(_) => 2,
        _ => 3,
    });
    actions
}

impl State {
    fn pod(&self, name: PodName) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.name == name)
    }

    fn action(&self, name: PodName) -> Option<Action> {
        let pod = self.pod(name);
        let pending = pod.and_then(Pod::pending_request);
        if let Some(key) = self.bundles.offered(name)
            && pending.is_none_or(|request| request.key != key)
        {
            return Some(Action::Withdraw);
        }
        let named = self.members.iter().filter(|member| member.pod == name);
        let latest = named.max_by_key(|member| member.number);
        let member = latest.filter(|it| !matches!(it.role, Role::Removed | Role::Revoked));
        if name.0 >= self.replicas {
            return match (member, pod) {
                (Some(member), Some(pod)) if pod.has_joined() => {
                    Some(Action::Remove(member.clone()))
                }
                (Some(member), _) => Some(Action::RemoveLost(member.clone())),
                (None, _) => self.release(latest?),
            };
        }
        let Some(pod) = pod.filter(|pod| pod.phase != Phase::Starting && !pod.is_terminating)
        else {
            return wait("the pod is not running");
        };
        match (&pod.request, pod.phase) {
            (Ok(request), Phase::Waiting) => Some(self.answer(name, request, member)),
            (Err(why), Phase::Waiting) => wait(why),
            _ => self.after_joining(pod, latest),
        }
    }

    /// The action for a pod that waits for a join bundle.
    fn answer(&self, name: PodName, request: &Request, member: Option<&Member>) -> Action {
        let wait = |why: &str| Action::Wait(why.to_owned());
        match member {
            Some(member) if member.key == request.key => match member.role {
                _ if self.bundles.offered(name).is_some() => {
                    wait("the pod is installing its join bundle")
                }
                Role::New => Action::Add(request.clone()),
                _ => wait(
                    "the pod has a member's keys, but not its join bundle; if this lasts, delete \
                     the pod's PersistentVolumeClaim and the pod",
                ),
            },
            Some(member) if request.has_data => Action::Wait(format!(
                "node {} was not removed, because the pod's volume has the data of a node",
                member.number
            )),
            Some(member) => Action::RemoveLost(member.clone()),
            None if request.has_data => wait("the pod's volume has the data of another node"),
            None => match self.members.iter().find(|it| it.key == request.key) {
                Some(removed) => self.reuse(removed),
                None => Action::Add(request.clone()),
            },
        }
    }

    /// The action for a pod whose volume has a node.
    fn after_joining(&self, pod: &Pod, latest: Option<&Member>) -> Option<Action> {
        // A pod that cannot be asked reports no request.
        let is_own =
            |member: &&Member| pod.request.as_ref().map_or(true, |it| it.key == member.key);
        let Some(member) = latest.filter(is_own) else {
            return wait("the pod's volume has a node that is not a member of this cluster");
        };
        match member.role {
            Role::Voter | Role::Learner => None,
            Role::New => Some(Action::Promote(member.number)),
            Role::Retiring => Some(Action::Wait(format!(
                "the node's removal has begun; finish it with `chancery node remove {}`",
                member.number
            ))),
            Role::Removed | Role::Revoked => Some(self.reuse(member)),
        }
    }

    /// The action for a pod that started with the keys of a removed node.
    fn reuse(&self, removed: &Member) -> Action {
        self.release(removed).unwrap_or_else(|| {
            let what = match removed.role {
                Role::Removed => "the pod",
                _ => "the pod's PersistentVolumeClaim and the pod",
            };
            let number = removed.number;
            Action::Wait(format!(
                "node {number} was removed; to add a new node, delete {what}"
            ))
        })
    }

    fn release(&self, member: &Member) -> Option<Action> {
        let is_released = self.bundles.removed(member.pod) == Some(&member.key);
        (member.role == Role::Removed && !is_released)
            .then(|| Action::ReleaseVolume(member.clone()))
    }
}

fn wait(why: &str) -> Option<Action> {
    Some(Action::Wait(why.to_owned()))
}
