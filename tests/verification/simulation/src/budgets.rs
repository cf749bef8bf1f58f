//! The cluster's side of a budget: the operator who sets and raises it, and a node's answer to a
//! gateway's report.

use std::time::Duration;

use chancery_authority::{
    Actor, BudgetKey, BudgetPeriod, BudgetSubject, BudgetUnit, Command, Connection, ConnectionSpec,
    Evidence, GatewaySpec, Provider, Reason, SliceReport, State, Upstream, UpstreamCredential,
};
use chancery_consensus::Proposal;
use chancery_credential::{KeyThumbprint, PrincipalName, Revision};
use chancery_wire::v1;

use crate::{accounts, client::Client, gateway, held_calls};

pub const GATEWAYS: usize = 3;
pub const CONNECTION: &str = "api";
/// How long a node tries to get a report into the log.
const LEASING: Duration = Duration::from_secs(3);

/// Registers the gateways, a connection and its budget, and starts to spend it.
pub async fn start(client: &mut Client) {
    for number in 0..GATEWAYS {
        let spec = GatewaySpec {
            name: gateway_name(number),
            keys: vec![gateway_key(number)],
            addresses: vec![format!("gateway-{number}.example.org:443")],
        };
        client.retry_until_applied(Command::PutGateway(spec)).await;
    }
    while client.board.is_before_healing() {
        match client.order(put_connection(), None, 5).await {
            Some(Ok(_)) => break,
            // An earlier attempt, whose outcome was unknown, has already created the connection.
            Some(Err(rejection)) if rejection.reason() == Reason::ConnectionChanged => break,
            _ => client.rest(50..500).await,
        }
    }
    raise(client).await;
    for number in 0..GATEWAYS {
        tokio::spawn(gateway::run(client.another(), number));
    }
    tokio::spawn(raise_when_exhausted(client.another()));
    accounts::start(client);
    held_calls::start(client);
}

async fn raise_when_exhausted(mut client: Client) {
    while client.board.is_before_healing() {
        client.rest(100..200).await;
        let is_exhausted = client.oracle.lock().spending.is_exhausted();
        if is_exhausted {
            client.rest(500..4_000).await;
            raise(&mut client).await;
        }
    }
}

/// Raises the budget's limit by a random 30 to 99 calls, which is a few seconds of traffic.
async fn raise(client: &mut Client) {
    let calls = client.random.u64(30..100);
    let limit = client.oracle.lock().spending.allow(calls);
    // Hourly, so that a wall clock that is an hour ahead ends the period.
    let key = BudgetKey {
        connection: CONNECTION.parse().expect("a name"),
        subject: BudgetSubject::Owner("payments".parse().expect("an owner")),
        unit: BudgetUnit::Calls,
        period: BudgetPeriod::Hour,
    };
    client
        .retry_until_applied(Command::PutBudget {
            key,
            limit,
            reservation: None,
        })
        .await;
}

/// Submits a gateway's budget report through a random node, without retrying. Returns the lease as
/// that node's state has it after the command.
pub async fn lease(
    client: &mut Client,
    gateway: usize,
    report: v1::SliceReport,
) -> Option<v1::SliceLease> {
    let report = SliceReport {
        budget: Revision(report.budget),
        slice: report.slice,
        sequence: report.sequence,
        spent: report.spent,
        wanted: report.wanted,
        needed: report.needed,
        is_new: report.is_new,
        overdraft: Default::default(),
        person: None,
    };
    let proposal = Proposal {
        actor: Actor::Service(gateway_name(gateway)),
        evidence: Evidence::RegisteredKey(gateway_key(gateway)),
        awaited: false,
        ..client.proposal(Command::LeaseBudgets(vec![report.clone()]))
    };
    let (node, oracle) = (client.some_node()?, client.oracle.clone());
    let asked = client.board.ask(node, move |consensus| async move {
        let outcome = consensus.propose(proposal, LEASING).await.ok()?;
        outcome.verdict.ok()?;
        consensus.read_state(|state| {
            // The state may have entries that are not published yet.
            oracle.lock().observe_budget(state);
            response(state, &report)
        })
    });
    asked.await.flatten()
}

fn response(state: &State, report: &SliceReport) -> Option<v1::SliceLease> {
    let (budget, now_ms) = (state.budget_by_id(report.budget)?, state.wall_clock_ms());
    let lease = budget.ledger.lease(report.slice, now_ms);
    let resets_in = Duration::from_millis(lease.resets_ms.saturating_sub(now_ms));
    Some(v1::SliceLease {
        size: lease.size,
        sequence: lease.sequence,
        unleased: lease.unleased,
        left: lease.left,
        resets_ms: lease.resets_ms,
        resets_in: resets_in.try_into().ok(),
        overdraft: None,
    })
}

pub fn gateway_name(number: usize) -> PrincipalName {
    format!("gateway-{number}").parse().expect("a name")
}

pub fn gateway_key(number: usize) -> KeyThumbprint {
    KeyThumbprint::of_spki(format!("the key of gateway {number}").as_bytes())
}

pub fn connection_spec(name: &str, provider: &str) -> ConnectionSpec {
    ConnectionSpec {
        name: name.parse().expect("a name"),
        upstreams: vec![Upstream {
            host: "api.example.org".into(),
            port: 443,
            credential: UpstreamCredential::QueryParameter("key".into()),
        }],
        mcp_path: String::new(),
        error_format: String::new(),
        key_variables: Vec::new(),
        placeholder_prefix: String::new(),
        base_url_variable: String::new(),
        base_url_path: String::new(),
        api_kind: None,
        provider: Some(Provider {
            kind: provider.into(),
            settings: Vec::new(),
        }),
    }
}

fn put_connection() -> Command {
    let spec = connection_spec(CONNECTION, "simulated");
    Command::PutConnection {
        connection: Box::new(Connection { spec, secret: None }),
        replaces: None,
    }
}
