//! Who may change tenants, custom claims and onward rules.

use chancery_authority::{AgentSpec, Answer, Command, Reason, TokenRules};

use crate::{
    laws::cluster::{Cluster, Request},
    support::{agent_id, owner, principal},
};

const PAY: &str = "https://pay.example/v1";

/// Updates an agent's owners, and whether it may act for any tenant.
fn agent(cluster: &Cluster, name: &str, owners: &[&str], any_tenant: bool) -> Command {
    let record = cluster.state.agent(&agent_id(name)).unwrap();
    let mut spec = AgentSpec {
        id: record.id.clone(),
        keys: record.keys.clone(),
        terms: record.terms.clone(),
        expires_at: 0,
        description: "".into(),
    };
    spec.terms_mut().owners = owners.iter().map(|it| owner(it)).collect();
    spec.terms_mut().limits.any_tenant = any_tenant;
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn audience(name: &str, agent: Option<&str>, token_rules: TokenRules) -> Command {
    Command::PutAudience {
        audience: name.parse().unwrap(),
        algorithm: None,
        status_list: None,
        agent: agent.map(|it| Some(agent_id(it))),
        introspection: Default::default(),
        token_rules,
    }
}

fn changes(cluster: &Cluster) -> Vec<Command> {
    let provider = |tenant: &str, account_claim: &str| {
        let mut spec = cluster
            .state
            .identity_provider(&principal("ci"))
            .unwrap()
            .spec
            .clone();
        (spec.tenant, spec.account_claim) = (tenant.to_owned(), account_claim.to_owned());
        Command::PutIdentityProvider(spec)
    };
    let none = TokenRules::default;
    let (claim, onward) = (
        "role=admin".parse().unwrap(),
        format!("read {PAY} read").parse().unwrap(),
    );
    vec![
        Command::AddOwner {
            name: owner("globex"),
            description: String::new(),
            is_tenant: true,
        },
        provider("{org}", ""),
        provider("{org}", "oid"),
        audience(
            PAY,
            None,
            TokenRules {
                claims: Some(vec![claim]),
                ..none()
            },
        ),
        audience(
            PAY,
            None,
            TokenRules {
                ttl_s: Some(30),
                ..none()
            },
        ),
        audience(
            "mail",
            Some("a"),
            TokenRules {
                onward: Some(vec![onward]),
                ..none()
            },
        ),
        agent(cluster, "b", &["bob"], true),
    ]
}

#[test]
fn each_tenant_or_token_rule_change_that_gives_access_needs_two_person_approval() {
    let mut cluster = Cluster::new(true);
    let mut commands = changes(&cluster);
    commands.extend([
        agent(&cluster, "b", &["acme", "bob"], false),
        agent(&cluster, "b", &["bob"], false),
    ]);
    commands.push(Command::RemoveAudience(PAY.parse().unwrap()));
    for command in commands {
        let request = Request::by("anna", command);
        let Ok(Answer::Pending(number)) = cluster.send(&request) else {
            panic!("{request} did not wait")
        };
        cluster
            .send(&Request::by("ben", Command::Approve(number)))
            .unwrap();
    }
}

#[test]
fn a_team_cannot_let_its_agent_act_for_other_tenants() {
    let mut cluster = Cluster::new(false);
    let own = [
        agent(&cluster, "a", &["alice"], true),
        agent(&cluster, "a", &["acme", "alice"], false),
    ];
    for command in changes(&cluster).into_iter().chain(own) {
        let request = Request::by("tina", command);
        let refusal = cluster.send(&request).unwrap_err();
        assert!(
            matches!(
                refusal,
                Reason::OutsideTeam | Reason::RoleMissing | Reason::GrantNotShared
            ),
            "{request}: {refusal:?}"
        );
    }
}
