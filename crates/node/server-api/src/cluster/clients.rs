//! `MembershipService`: the members' addresses for clients, and the clients that depend on a node.

use std::{cmp::Reverse, ops::Range, sync::Arc, time::Duration};

use chancery_authority::{NodeRecord, State};
use chancery_credential::{NodeNumber, Revision};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::{Connection, Identity, MembershipReport};
use chancery_wire::v1::{
    self, dependent_client::Cause, membership_service_server::MembershipService,
};
use tonic::{Request, Response, Status};

use super::{
    member_list::{MemberLists, takes_clients},
    this_node::ThisNode,
};

const MAX_CLIENTS: usize = 1_000;
/// How long a client's membership report stays valid after a poll or a confirmation on a stream. A
/// client that is silent for longer has moved to another node.
const REPORT_LIFETIME: Duration = Duration::from_secs(25);

/// The `MembershipService` of a node.
pub(crate) struct Members {
    pub(crate) node: Arc<ThisNode>,
    pub(crate) lists: Arc<MemberLists>,
}

#[tonic::async_trait]
impl MembershipService for Members {
    async fn list_members(
        &self,
        request: Request<v1::ListMembersRequest>,
    ) -> Result<Response<v1::ListMembersResponse>, Status> {
        let node = &self.node;
        let (revision, list) = self.lists.read();
        let report = |connection: &Connection| MembershipReport {
            at: SystemClock::boot(),
            from: connection.remote,
            version: list.version,
            reachable: list.numbers_of(&request.get_ref().reachable),
            unreachable: list.numbers_of(&request.get_ref().unreachable),
        };
        let health = node.status.health();
        let mut response = v1::ListMembersResponse {
            consistency_token: node.replica.token_for(revision),
            serving: health.serving(),
            ready: health.ready(),
            ..v1::ListMembersResponse::default()
        };
        let connection = request.extensions().get::<Connection>();
        if connection.is_some_and(|it| node.callers.store_report(it, report(it))) {
            response.version = Some(list.version);
            response.members = list.members.into_iter().map(|(_, it)| it).collect();
            response.removed = list.removed;
        }
        Ok(Response::new(response))
    }

    async fn list_dependent_clients(
        &self,
        request: Request<v1::ListDependentClientsRequest>,
    ) -> Result<Response<v1::ListDependentClientsResponse>, Status> {
        let number = request.into_inner().number;
        self.node
            .dependent_clients_of(number)
            .await
            .map(Response::new)
    }
}

impl ThisNode {
    pub(super) fn dependent_clients(&self) -> v1::ListDependentClientsResponse {
        let consensus = &self.replica.consensus;
        let Some(others) = consensus.read_state(|state| OtherMembers::of(state, consensus.node()))
        else {
            return v1::ListDependentClientsResponse::default();
        };
        let connected = self.callers.connected().into_iter();
        let dependent = connected.filter_map(|(identity, address, client)| {
            let (principal, registered) =
                consensus.read_state(|state| describe(state, &identity))?;
            let report = client.report.lock().clone();
            // Any other address may be that of a load balancer, which finds the other members.
            let is_direct = (client.authority.get()?).eq_ignore_ascii_case(&others.own_address);
            let cause = others.cause(report, &registered).filter(|_| is_direct)?;
            Some(v1::DependentClient {
                principal,
                address: address.to_string(),
                cause: cause.into(),
            })
        });
        let mut clients: Vec<_> = dependent.collect();
        clients
            .sort_by_cached_key(|it| (Reverse(it.cause), it.principal.clone(), it.address.clone()));
        clients.dedup();
        let omitted = clients.len().saturating_sub(MAX_CLIENTS) as u64;
        clients.truncate(MAX_CLIENTS);
        v1::ListDependentClientsResponse { clients, omitted }
    }
}

/// A principal's name, and the revisions at which its endpoints may have been configured. `None`
/// for operators and people, whose commands do not stay connected.
fn describe(state: &State, identity: &Identity) -> Option<(String, Vec<Revision>)> {
    match identity {
        Identity::Anyone | Identity::Operator { .. } | Identity::Person { .. } => None,
        Identity::Service { name } => Some(match state.gateway(name) {
            Some(gateway) => (format!("gateway:{name}"), vec![gateway.added_at]),
            None => (identity.to_string(), vec![state.service(name)?.added_at]),
        }),
        Identity::Agent { id, instance } => {
            // An instance gets its endpoints from a file that may be as old as its agent or template.
            let agents = [id].into_iter().chain(&state.agent(id)?.templates);
            let registered = agents.filter_map(|id| Some(state.agent(id)?.registered_at));
            // An instance's number is the revision of its enrolment.
            let enrolled = instance.map(|number| Revision(number.0));
            Some((identity.to_string(), registered.chain(enrolled).collect()))
        }
    }
}

/// The members that could take over this node's clients.
struct OtherMembers {
    own_address: String,
    numbers: Vec<NodeNumber>,
    /// The revisions from when this node's address joined the cluster until the first of the other
    /// members' did. A client registered earlier must have had its endpoints updated to reach this
    /// node.
    not_yet_joined: Range<Revision>,
}

impl OtherMembers {
    /// Collects the members that can take over from node `own`; `None` if there are none.
    fn of(state: &State, own: NodeNumber) -> Option<Self> {
        let can_take_over =
            |it: &NodeRecord| it.number != own && takes_clients(it) && !it.check_only;
        let others: Vec<_> = state.nodes().filter(|node| can_take_over(node)).collect();
        let known_since = |member: &NodeRecord| {
            let at_its_address = state
                .nodes()
                .filter(|node| node.api_address == member.api_address);
            at_its_address.map(|node| node.admitted_at).min()
        };
        let own = state.node(own).filter(|it| !it.is_pooled())?;
        Some(Self {
            own_address: own.api_address.clone(),
            not_yet_joined: known_since(own)?
                ..others.iter().filter_map(|node| known_since(node)).min()?,
            numbers: others.iter().map(|node| node.number).collect(),
        })
    }

    /// Why a client depends on this node, if it does.
    fn cause(&self, report: Option<MembershipReport>, registered: &[Revision]) -> Option<Cause> {
        let Some(report) = report else {
            let is_outdated = registered
                .iter()
                .any(|revision| self.not_yet_joined.contains(revision));
            return Some(match is_outdated {
                true => Cause::OutdatedEndpoints,
                false => Cause::FixedEndpoints,
            });
        };
        let age = SystemClock::boot().since(report.at).unwrap_or_default();
        if age > REPORT_LIFETIME
            || self
                .numbers
                .iter()
                .any(|number| report.reachable.contains(number))
        {
            None
        } else if self
            .numbers
            .iter()
            .all(|number| report.unreachable.contains(number))
        {
            Some(Cause::OthersUnreachable)
        } else {
            Some(Cause::Learning)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_depends_on_a_node_until_it_has_reached_another_member() {
        let numbers = |numbers: &[u64]| numbers.iter().copied().map(NodeNumber).collect();
        let others = OtherMembers {
            own_address: String::new(),
            numbers: numbers(&[4, 5]),
            not_yet_joined: Revision(20)..Revision(50),
        };
        let following = |reachable: &[u64], unreachable: &[u64]| {
            let report = MembershipReport {
                at: SystemClock::boot(),
                from: ([127, 0, 0, 1], 1).into(),
                version: 0,
                reachable: numbers(reachable),
                unreachable: numbers(unreachable),
            };
            others.cause(Some(report), &[])
        };
        assert_eq!(following(&[3, 5], &[4]), None);
        assert_eq!(following(&[2, 3], &[4]), Some(Cause::Learning));
        assert_eq!(following(&[3], &[4, 5]), Some(Cause::OthersUnreachable));
        assert_eq!(
            others.cause(None, &[Revision(49), Revision(60)]),
            Some(Cause::OutdatedEndpoints)
        );
        assert_eq!(
            others.cause(None, &[Revision(19), Revision(51)]),
            Some(Cause::FixedEndpoints)
        );
    }
}
