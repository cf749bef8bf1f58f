//! `chancery whoami`: shows the caller's identity, roles and grants.

use chancery_admin::{Failure, caller::who_am_i, grant::GrantView, time::instant};
use chancery_client::OTHER_CLUSTER;
use serde::Serialize;

use super::operator::{api_role_name, role_name};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

#[derive(Serialize)]
struct WhoAmIView {
    principal: String,
    /// `Some(true)` if the caller is a gateway, and otherwise `None`.
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway: Option<bool>,
    roles: Vec<&'static str>,
    role_names: Vec<&'static str>,
    key_thumbprint: String,
    /// The number of the instance; absent when the key is the principal's own.
    instance: Option<u64>,
    /// What an agent may mint.
    grants: Vec<GrantView>,
    /// The owners whose agents the operator may manage; empty means all owners.
    owners: Vec<String>,
    /// For an SSO operator, the roles that apply only to certain owners, each with those owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    role_limits: Option<Vec<RoleLimitView>>,
    /// When an operator's registration or sign-in, or a person's login, ends.
    expires_at: Option<String>,
    /// The person for whom the calling instance acts.
    #[serde(skip_serializing_if = "Option::is_none")]
    person: Option<String>,
    /// The agents that a person may run.
    #[serde(skip_serializing_if = "Option::is_none")]
    agents: Option<Vec<String>>,
}

#[derive(Serialize)]
struct RoleLimitView {
    role: &'static str,
    owners: Vec<String>,
}

const COLUMNS: [Column; 11] = [
    ("principal", "/principal"),
    ("acts for", "/person"),
    ("may run", "/agents"),
    ("gateway", "/gateway"),
    ("roles", "/role_names"),
    ("owners", "/owners"),
    ("limited roles", "/role_limits"),
    ("expires", "/expires_at"),
    ("instance", "/instance"),
    ("grants", "/grants"),
    ("key", "/key_thumbprint"),
];

pub async fn run(cluster: &ClusterArgs, output: Output) -> Result<(), Failure> {
    let names_node = cluster.profile_of_endpoints().is_none();
    let who = match who_am_i(&cluster.client()?).await {
        // Operators use `whoami` to check a node by address. It is read-only, so another cluster's
        // node only causes a warning.
        Err(error) if names_node && error.reason() == Some(OTHER_CLUSTER) => {
            output.note_always(
                "this node belongs to a different cluster than your profile, so it will \
                 refuse other commands",
            );
            who_am_i(&cluster.unpinned().client()?).await?
        }
        who => who?,
    };
    // A gateway is a service, and the only one that may open this stream.
    let is_gateway = who.principal.starts_with("service:")
        && (cluster
            .client()?
            .send(chancery_connection::configuration_request()))
        .await
        .is_ok();
    let operator = who.operator.unwrap_or_default();
    let (login, acts_for) = match who.principal.starts_with("person:") {
        true => (who.person, None),
        false => (None, who.person),
    };
    let limits = operator.role_limits.into_iter().map(|limit| RoleLimitView {
        role: role_name(limit.role),
        owners: limit.owners,
    });
    output.record(
        &WhoAmIView {
            principal: who.principal,
            gateway: is_gateway.then_some(true),
            role_names: who.roles.iter().copied().map(role_name).collect(),
            roles: who.roles.into_iter().map(api_role_name).collect(),
            key_thumbprint: who.key_thumbprint,
            instance: Some(who.instance).filter(|number| *number != 0),
            owners: operator.owners,
            role_limits: Some(limits.collect::<Vec<_>>()).filter(|all| !all.is_empty()),
            expires_at: instant(
                login
                    .as_ref()
                    .map_or(operator.expires_at, |it| it.valid_until),
            ),
            person: acts_for.map(|it| it.id),
            agents: login.map(|it| it.agents),
            grants: who.grants.into_iter().map(GrantView::from).collect(),
        },
        &COLUMNS,
    )
}
