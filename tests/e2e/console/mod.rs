//! `chancery console` in Debian's Chromium: `make suite NAME=console` installs it and runs these tests.

mod connections;
mod held_calls;
mod pages;
mod roles;
pub mod served;
mod story;
mod traffic;

use std::{fs, path::Path};

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, OWNER, add_owner, mint_request, register, register_fleet},
    browser::{Browser, ENTER},
    chancery::{json, succeed},
    cluster::{Cluster, TRUST_DOMAIN},
    network::Network,
    node::Node,
    seeded_activity::{DAY_S, known, now, remember},
    until::until,
};
use chancery_wire::peer::ThingUsed;
use served::{Console, cli, press, rows, sees, text};

/// An HTML injection payload, which the console must escape.
const MARKUP: &str = "<img src=x onerror=\"document.title='taken'\"><b>bold</b>";
/// Agents with seeded activity, as `(name, seconds since the last mint)`.
const KNOWN: [(&str, u64); 4] = [
    ("billing", 40),
    ("invoices", 600),
    ("month-end", 75 * DAY_S),
    ("reports", 7_200),
];

/// Seeds a node with weeks of activity, in which `billing` acts for `planner`, which acts for a
/// person.
fn weeks_ago(node: &mut Node) {
    let acts_for = |agent: &str, name: &str| {
        let mut known = known(agent, 600);
        known.used.push(ThingUsed {
            kind: 5,
            name: format!("spiffe://{TRUST_DOMAIN}/{name}"),
            first: now() - 20 * DAY_S,
            last: now() - 900,
            minted: 412,
        });
        known
    };
    let mut agents: Vec<_> = KNOWN.iter().map(|(name, ago)| known(name, *ago)).collect();
    agents[0] = acts_for("billing", "planner");
    agents.push(acts_for("planner", "people/ann"));
    remember(node, &agents, 1_000_000);
}

async fn three_nodes() -> Cluster {
    let settings = ["--jwks-max-age", "1s"];
    let mut cluster = Cluster::create_on(Network::loopback(), &settings, weeks_ago).await;
    for _ in 1..3 {
        let joined = cluster.join_as(weeks_ago).await;
        cluster.promote(joined).await;
    }
    cluster
}

/// Registers the console test's agents, one with HTML in its description. Returns `billing`.
async fn register_agents(cluster: &Cluster) -> Agent {
    let operator = cluster.operator();
    let billing = Agent::register(cluster, "billing").await;
    for name in ["planner", "invoices", "month-end", "reports", "refunds"] {
        Agent::register(cluster, name).await;
    }
    let mut described = Agent::unregistered("statements", OWNER).spec();
    described.description = MARKUP.to_owned();
    described.expires_at = now() + 5 * DAY_S;
    register(&operator, described).await.unwrap();
    billing
}

/// Mints far above the agent's usual rate, until anomaly detection raises a finding.
async fn mint_until_detected(cluster: &Cluster, agent: &Agent) {
    let client = agent.at(cluster, &[0]);
    let mut stream = client.mint_stream().await.unwrap();
    for _ in 0..400 {
        stream.send(mint_request()).await.unwrap();
        stream.receive().await.unwrap().1.unwrap();
    }
    until("it was found", || async {
        let findings = json(&cluster.path(), &["findings", "--profile", "profile"]);
        (!findings.as_array().unwrap().is_empty()).then_some(())
    })
    .await;
}

/// Saves a screenshot for the docs, if `CHANCERY_PICTURES` names a directory.
fn screenshot(browser: &Browser, name: &str) {
    let png = browser.screenshot();
    assert!(png.len() < 150_000, "{name} has {} bytes", png.len());
    let directory = std::env::var_os("CHANCERY_PICTURES").filter(|directory| !directory.is_empty());
    if let Some(directory) = directory {
        fs::write(Path::new(&directory).join(name), png).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_operator_finds_and_suspends_a_runaway_agent_using_only_the_keyboard() {
    if !Browser::is_installed() {
        return;
    }
    let mut cluster = three_nodes().await;
    let billing = register_agents(&cluster).await;
    mint_until_detected(&cluster, &billing).await;
    traffic::report_an_hour(&cluster, 0).await;
    let console = Console::start(&cluster.path(), "profile");
    let browser = Browser::start();

    // The sign-in link is single-use.
    browser.open(&console.link);
    let page = sees(&browser, "all 3 nodes are up").await;
    assert!(page.contains("1 finding, "), "{page}");
    assert!(page.contains("billing minted "), "{page}");
    sees(&browser, "mints a second").await;
    until("there was a line", || async {
        let line = "document.querySelector('svg .minted')?.getAttribute('d').length > 20";
        (browser.value(line) == true).then_some(())
    })
    .await;
    sees(&browser, "2,160 accepted").await;

    // The page says first what it will do, and asks for a reason.
    press(&browser, "Suspend billing");
    let page = sees(&browser, "tokens are permanently revoked").await;
    assert!(page.contains("Suspend billing"), "{page}");
    browser.types(MARKUP);
    press(&browser, "Suspend billing");
    sees(&browser, "No node accepts its tokens any more.").await;
    let refused = billing
        .at(&cluster, &[1])
        .mint(mint_request())
        .await
        .unwrap_err();
    assert_eq!(refused.reason(), Some("AGENT_SUSPENDED"));

    // The agent's page shows its delegation tree, and the reason verbatim.
    press(&browser, "billing");
    let page = sees(&browser, "Suspended: the agent itself.").await;
    for text in [
        MARKUP,
        "people/ann",
        "https://ledger.example/*",
        "127.0.0.0/24",
    ] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    sees(&browser, "2,160 accepted").await;
    browser.prefers("dark");
    let brightness = "getComputedStyle(document.body).backgroundColor.match(/\\d+/)[0] < 60";
    assert_eq!(browser.value(brightness), true);
    browser.prefers("light");
    assert_eq!(browser.value(brightness), false);

    browser.open(&console.page("/owners"));
    press(&browser, OWNER);
    let page = sees(&browser, "of 7 agents need attention").await;
    for text in [
        "billing has an open finding, is suspended",
        "statements expires in ",
        "month-end minted no token for 75 days",
        "refunds never used",
        "1 of 1",
    ] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    screenshot(&browser, "console-owner.png");

    // A search from the field that is on each page.
    let _ = browser.value("document.getElementById('find').focus()");
    browser.types(&format!("state{ENTER}"));
    sees(&browser, "Agents matching “state”").await;
    press(&browser, "statements");
    sees(&browser, MARKUP).await;
    assert_eq!(
        browser.value("document.querySelectorAll('main img, main b').length"),
        0
    );
    assert_eq!(browser.value("document.title"), "statements – Chancery");

    // The pages loaded nothing from another origin.
    let (requested, own) = (browser.requested(), console.page("/"));
    assert!(requested.len() > 10, "{requested:?}");
    assert!(
        requested.iter().all(|address| address.starts_with(&own)),
        "{requested:?}"
    );

    // The page shows the failed node, and refreshes automatically.
    cluster.nodes[2].kill();
    browser.open(&console.page("/nodes?sort=-state"));
    sees(&browser, "unreachable").await;
    assert_eq!(rows(&browser, 2)[0], "n3 unreachable");
    browser.open(&console.page("/"));
    let page = sees(&browser, "No answer from n3.").await;
    assert!(page.contains("2,160 accepted"), "{page}");
    cluster.nodes[1].kill();
    sees(&browser, "The cluster has no leader.").await;
    for position in [1, 2] {
        cluster.spawn(position);
    }
    sees(&browser, "all 3 nodes are up").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn an_auditor_sees_why_actions_are_unavailable_and_the_sign_in_link_is_single_use() {
    if !Browser::is_installed() {
        return;
    }
    let cluster = Cluster::of(1).await;
    Agent::register(&cluster, "billing").await;
    let home = cluster.path();
    succeed(&home, &["operator", "key", "eve", "--profile", "profile"]);
    let add = ["operator", "add", "eve", "--role", "auditor"];
    let key = ["--public-key", "eve/identity.pub", "--profile", "profile"];
    succeed(&home, &[&add[..], &key].concat());
    let console = Console::start(&home, "eve");
    let browser = Browser::start();
    browser.open(&console.link);
    sees(&browser, "You are eve (auditor)").await;
    let about = format!("agent=spiffe://{TRUST_DOMAIN}/billing");
    for (path, told) in [
        (
            format!("/agent?id=spiffe://{TRUST_DOMAIN}/billing"),
            "throttle, suspend and resume agents",
        ),
        (format!("/order?action=suspend&{about}"), "do this"),
    ] {
        browser.open(&console.page(&path));
        let page = text(&browser);
        let why = format!("You need the responder role to {told}. You are eve (auditor).");
        assert!(page.contains(&why), "{page}");
        assert_eq!(
            browser.value("document.querySelectorAll('main button, main .button').length"),
            0
        );
    }

    let other = Browser::start();
    for address in [console.page("/"), console.link.clone()] {
        other.open(&address);
        let page = text(&other);
        assert!(page.contains("This browser is not signed in"), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn pages_load_and_stay_small_with_a_hundred_thousand_agents() {
    if !Browser::is_installed() {
        return;
    }
    const AGENTS: usize = 100_000;
    const LOADED_MS: &str = "Math.round(performance.getEntriesByType('navigation')[0].duration)";
    let cluster = Cluster::of(1).await;
    let operator = cluster.operator();
    add_owner(&operator, OWNER).await;
    let spec = |number: usize| v1::AgentSpec {
        id: format!("spiffe://{TRUST_DOMAIN}/fleet/worker-{number:06}"),
        owners: vec![OWNER.to_owned()],
        ..v1::AgentSpec::default()
    };
    for begin in (0..AGENTS).step_by(256) {
        let agents = (begin..AGENTS.min(begin + 256)).map(spec).collect();
        register_fleet(&operator, agents).await.unwrap();
    }
    cli(
        &cluster,
        "profile",
        &[
            "suspend",
            "agent",
            "fleet/worker-099998",
            "--reason",
            "a test",
        ],
    );
    let console = Console::start(&cluster.path(), "profile");
    let browser = Browser::start();
    browser.open(&console.link);
    for (path, text) in [
        ("/".to_owned(), "No findings"),
        ("/agents".to_owned(), "fleet/worker-000049"),
        (
            "/agents?find=worker-099999".to_owned(),
            "fleet/worker-099999",
        ),
        (
            "/agents?sort=-state".to_owned(),
            "fleet/worker-099998\tsuspended",
        ),
        (
            "/agents?sort=-calls-this-hour".to_owned(),
            "All 100,000 agents were sorted.",
        ),
        (
            "/audit?text=worker-099999".to_owned(),
            "fleet/worker-099999",
        ),
        (format!("/owner?name={OWNER}"), "fleet/worker-000049"),
        (
            format!("/agent?id=spiffe://{TRUST_DOMAIN}/fleet/worker-050000"),
            "The call log has no calls",
        ),
    ] {
        browser.open(&console.page(&path));
        let page = sees(&browser, text).await;
        let took = browser.value(LOADED_MS);
        println!("{path}: {took} ms, {} kB of text", page.len() / 1_000);
        assert!(page.len() < 20_000, "{path} has {} bytes", page.len());
    }
    browser.open(&console.page(&format!("/owner?name={OWNER}")));
    sees(&browser, "1 of 100,000 agents needs attention").await;
}
