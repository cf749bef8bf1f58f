//! `BudgetService`, through the SDK. No gateway process runs here.

use std::time::Duration;

use chancery_client::{Client, Error, Identity, v1};
use chancery_connection::SealingKey;
use chancery_credential::ConsistencyToken;
use chancery_tests::{
    agent::{Agent, OWNER},
    chancery::succeed,
    cluster::Cluster,
};
use v1::budget_key::Subject;

use super::registry::{GITHUB, agent, assert_refused, client_of, gateway, sealed, spec};

/// A cluster with the connection `github` and an agent that may use it, and a gateway's client.
async fn deploy() -> (Cluster, Agent, Client) {
    let cluster = Cluster::of(1).await;
    let (admin, edge) = (cluster.operator(), Identity::generate().unwrap());
    admin.put_gateway(gateway(&edge)).await.unwrap();
    let create = sealed(&SealingKey::generate().unwrap(), spec("github"));
    admin.put_connection(create).await.unwrap();
    let triage = agent(&cluster, "triage", GITHUB).await;
    let edge = client_of(&cluster, 0, &edge);
    (cluster, triage, edge)
}

/// The key of a call budget at `github`. It is monthly, so that it rarely resets during a test.
fn key(subject: Subject) -> Option<v1::BudgetKey> {
    Some(v1::BudgetKey {
        connection: "github".to_owned(),
        subject: Some(subject),
        unit: v1::BudgetUnit::Calls.into(),
        period: v1::BudgetPeriod::Month.into(),
    })
}

async fn put(client: &Client, subject: &Subject, limit: u64) -> Result<ConsistencyToken, Error> {
    let request = v1::PutBudgetRequest {
        meta: None,
        key: key(subject.clone()),
        limit,
        ..Default::default()
    };
    let committed = client.put_budget(request).await?.committed.unwrap();
    Ok(committed.consistency_token.parse().unwrap())
}

/// Lists all matching budgets, fetching one per page.
async fn list(client: &Client, mut request: v1::ListBudgetsRequest) -> Vec<v1::Budget> {
    request.page_size = 1;
    let mut all = Vec::new();
    loop {
        let page = client.list_budgets(request.clone()).await.unwrap();
        assert!(page.budgets.len() <= 1);
        all.extend(page.budgets);
        if page.next_page_token.is_empty() {
            return all;
        }
        request.page_token = page.next_page_token;
    }
}

fn limits(budgets: &[v1::Budget]) -> Vec<u64> {
    let mut limits: Vec<_> = budgets.iter().map(|it| it.limit).collect();
    limits.sort_unstable();
    limits
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn budgets_are_listed_by_filter_and_caller_and_streamed_to_gateways() {
    let (cluster, triage, edge) = deploy().await;
    let (admin, other) = (cluster.operator(), agent(&cluster, "other", GITHUB).await);
    let mut watch = super::registry::Watch::open(&edge).await.unwrap();
    let own = Subject::Agent(triage.id.clone());
    put(&admin, &own, 1).await.unwrap();
    put(&admin, &Subject::Agent(other.id), 2).await.unwrap();
    let last = put(&admin, &Subject::Owner(OWNER.to_owned()), 3).await;
    let watched = loop {
        let message = watch.next().await;
        if message.budgets.len() == 3 {
            break message;
        }
    };
    let token: ConsistencyToken = watched.consistency_token.parse().unwrap();
    assert!(token.revision >= last.unwrap().revision);
    assert!(watched.budgets.iter().all(|it| it.usage.is_none()));

    let filter = |connection: &str, agent: &str, owner: &str| v1::ListBudgetsRequest {
        connection: connection.to_owned(),
        agent: agent.to_owned(),
        owner: owner.to_owned(),
        ..Default::default()
    };
    let as_agent = triage.at(&cluster, &[0]);
    for (client, request, expected) in [
        (&admin, filter("", "", ""), &[1, 2, 3][..]),
        (&admin, filter("github", &triage.id, ""), &[1]),
        (&admin, filter("", "", OWNER), &[3]),
        (&admin, filter("slack", "", ""), &[]),
        (&as_agent, filter("", "", ""), &[1, 3]),
    ] {
        assert_eq!(limits(&list(client, request).await), expected);
    }
    for client in [&as_agent, &edge] {
        assert_refused(put(client, &own, 9).await, "METHOD_NOT_PERMITTED");
    }

    let remove = v1::RemoveBudgetRequest {
        meta: None,
        key: key(own),
    };
    admin.remove_budget(remove).await.unwrap();
    let watched = watch.next().await;
    assert_eq!(limits(&watched.budgets), [2, 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gateway_leases_budget_slices_and_raising_a_sensitive_budget_needs_approval() {
    let (cluster, triage, edge) = deploy().await;
    let (admin, own) = (cluster.operator(), Subject::Agent(triage.id));
    let token = put(&admin, &own, 100).await.unwrap().to_string();
    let id = list(&admin, Default::default()).await[0].id;
    let report = |budget| v1::SliceReport {
        budget,
        slice: u64::MAX,
        sequence: 1,
        spent: 0,
        wanted: 10,
        needed: 1,
        is_new: true,
        ..Default::default()
    };
    let lease = async |client: &Client, reports: Vec<v1::SliceReport>| {
        let request = v1::LeaseBudgetsRequest {
            reports,
            consistency_token: token.clone(),
        };
        client
            .lease_budgets(request)
            .await
            .map(|response| response.leases)
    };
    // The largest request, in which only the first budget exists.
    let leases = lease(&edge, (id..id + 4_096).map(report).collect()).await;
    let leases = leases.unwrap();
    assert_eq!(leases.len(), 4_096);
    assert_eq!((leases[0].size, leases[1].size), (Some(10), None));
    assert_eq!((leases[0].unleased, leases[0].left), (90, 100));
    let resets_in = Duration::try_from(leases[0].resets_in.unwrap()).unwrap();
    assert!(resets_in <= Duration::from_secs(31 * 86_400));
    let spent = v1::SliceReport {
        sequence: 2,
        spent: 4,
        ..report(id)
    };
    lease(&edge, vec![spent.clone()]).await.unwrap();
    let usage = list(&admin, Default::default()).await[0].usage.unwrap();
    assert_eq!((usage.spent, usage.leased, usage.left), (4, 6, 96));

    for reports in [vec![report(id); 2], (0..4_097).map(report).collect()] {
        assert_refused(lease(&edge, reports).await, "INVALID_FIELD");
    }
    assert_refused(lease(&admin, vec![spent]).await, "METHOD_NOT_PERMITTED");

    let run = |line: &str| succeed(&cluster.path(), &line.split(' ').collect::<Vec<_>>());
    for name in ["carol", "dave"] {
        run(&format!("operator key {name} --profile profile"));
        let key = format!("--public-key {name}/identity.pub");
        run(&format!(
            "operator add {name} --role admin --role registrar {key} --profile profile"
        ));
    }
    run("settings set --second-person true --sensitive connection:github --profile profile");
    put(&admin, &own, 50).await.unwrap();
    assert_refused(put(&admin, &own, 200).await, "SECOND_PERSON_NEEDED");
    let pending = admin.list_pending(Default::default()).await.unwrap();
    let pending = &pending.commands[0];
    assert_eq!(pending.gains[0].kind, "budget");
    run(&format!("approve {} --profile carol", pending.number));
    assert_eq!(limits(&list(&admin, Default::default()).await), [200]);
}
