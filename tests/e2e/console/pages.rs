//! The lists, the call log and the audit log in the console, and the links between all pages.

use std::collections::BTreeSet;

use chancery_client::v1;
use chancery_tests::{
    agent::{Agent, mint},
    browser::{Browser, ENTER},
    cluster::Cluster,
    delegation::{exchange, signed_in, trust_people},
    platform::IdentityProvider,
    until::until,
};
use serde_json::json;

use super::{
    screenshot,
    served::{Console, cli, press, rows, sees, text},
    traffic::{MARKUP_TOOL, id, report_an_hour},
};

const LIMITED: &str = "pay:send depth=1 tool=pay.send(amount<=50,currency=EUR)";

/// JavaScript that fetches a page, and returns its links and its HTTP, markup and label errors.
const INSPECT: &str = "async (address) => {
    const answer = await fetch(address);
    const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
    const all = (selector) => [...page.querySelectorAll(selector)];
    const ids = all('[id]').map((element) => element.id);
    const faults = [
        answer.status !== 200 && `status ${answer.status}`,
        ...all('.problem').map((problem) => problem.textContent),
        all('h1').length !== 1 && 'not exactly one h1',
        new Set(ids).size !== ids.length && 'a duplicate id',
        all('main img').length > 0 && 'unescaped markup',
        all('input:not([type=hidden]), select').some((it) => !it.labels.length) && 'no label',
        all('a, button, th').some((it) => !it.textContent.trim()) && 'a control without a name',
    ];
    const links = all('a:not([href^=\"https:\"])').map((link) => new URL(link.getAttribute('href'), address));
    return { faults: faults.filter(Boolean), links: links.map((it) => it.href.split('#')[0]) };
}";

/// Crawls the console from `/`, asserts that no page has errors, and returns the visited URLs.
pub fn follow_every_link(browser: &Browser, console: &Console) -> BTreeSet<String> {
    let mut seen = BTreeSet::from([console.page("/")]);
    let mut queue = vec![console.page("/")];
    while let Some(address) = queue.pop() {
        let page = browser.value(&format!("({INSPECT})({})", json!(address)));
        assert_eq!(page["faults"], json!([]), "{address}");
        // Skip sorted pages: they link only to other sort orders of the same rows.
        if address.contains("sort") {
            continue;
        }
        let links = page["links"].as_array().unwrap().iter();
        let links = links.map(|link| link.as_str().unwrap().to_owned());
        queue.extend(links.filter(|link| seen.insert(link.clone())));
    }
    seen
}

/// One node with agents in each state, three people, a removed agent and an hour of calls.
async fn populated() -> Cluster {
    let cluster = Cluster::of(1).await;
    let billing = Agent::register(&cluster, "billing").await;
    for name in ["archive", "crawler", "retired", "scraper"] {
        Agent::register(&cluster, name).await;
    }
    Agent::register_for(&cluster, "helpdesk", "support").await;
    let provider = IdentityProvider::start().await;
    trust_people(&cluster, &provider, "billing");
    let grant = format!("https://pay.example {LIMITED}");
    let shared = "https://files.example read tool=files.read";
    let register = ["agent", "register", "payer", "--owner", "payments"];
    for command in [
        &["grant-set", "put", "files", "--grant", shared][..],
        &[&register[..], &["--grant", &grant, "--grant-set", "files"]].concat(),
        &["agent", "remove", "retired", "--reason", "replaced"],
        &["slow", "crawler", "--tokens", "10", "--reason", "too fast"],
        &["suspend", "agent", "scraper", "--reason", "leaked key"],
        &["suspend", "owner", "support", "--reason", "an incident"],
        &["suspend", "person", "bob", "--reason", "stolen laptop"],
    ] {
        cli(&cluster, "profile", command);
    }
    let client = billing.at(&cluster, &[0]);
    let carl = signed_in(&provider, "carl");
    until("the provider's keys were loaded", || async {
        exchange(&client, &carl).await.ok()
    })
    .await;
    // A proof makes the node record its issuance log's length now, instead of within a minute.
    let token_id = mint(&client).await.unwrap().token_id;
    let proof = cluster.operator().prove_mint(v1::ProveMintRequest {
        token_id,
        ..Default::default()
    });
    proof.await.unwrap();
    report_an_hour(&cluster, 12).await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Chromium: make test-extended"]
async fn pages_show_states_and_past_calls_and_every_link_leads_to_a_page() {
    if !Browser::is_installed() {
        return;
    }
    let cluster = populated().await;
    let console = Console::start(&cluster.path(), "profile");
    let browser = Browser::start();
    browser.open(&console.link);

    // All calls and mints precede the console, and both charts show them.
    sees(&browser, "2,160 accepted 250 throttled 13 refused").await;
    let has_mints = "document.querySelector('svg .minted')?.getBBox().y < 150";
    until("the chart showed the earlier mints", || async {
        (browser.value(has_mints) == true).then_some(())
    })
    .await;

    press(&browser, "Agents");
    sees(&browser, "Calls this hour").await;
    press(&browser, "State");
    let by_state = [
        "helpdesk suspended",
        "scraper suspended",
        "crawler throttled",
        "archive active",
        "billing active",
        "payer active",
    ];
    until("the agents were sorted by state", || async {
        (rows(&browser, 2) == by_state).then_some(())
    })
    .await;
    screenshot(&browser, "console-agents.png");

    press(&browser, "payer");
    let page = sees(&browser, "The call log has no calls").await;
    assert!(page.contains(LIMITED), "{page}");
    assert!(page.contains("read tool=files.read"), "{page}");

    browser.open(&console.page(&format!("/agent?id={}", id("billing"))));
    let page = sees(&browser, "2,160 accepted").await;
    for text in [
        "billing for people/ann",
        "pay.send",
        "tool call not allowed",
        "Calls not recorded: 12",
    ] {
        assert!(page.contains(text), "no `{text}` in {page}");
    }
    press(&browser, "people/ann");
    let page = sees(&browser, "70 accepted 0 throttled 0 refused").await;
    assert!(page.contains("people/{sub}"), "{page}");
    browser.open(&console.page("/calls?principal=billing&outcome=refused"));
    let page = sees(&browser, "0 accepted 0 throttled 13 refused").await;
    assert!(page.contains(MARKUP_TOOL), "{page}");

    // People are found in calls, in the audit log and in an agent's mints.
    press(&browser, "People");
    let people = [
        "people/ann no suspension found",
        "people/bob suspended stolen laptop",
        "people/carl no suspension found",
    ];
    until("all people were listed", || async {
        (rows(&browser, 2) == people).then_some(())
    })
    .await;
    press(&browser, "people/bob");
    sees(&browser, "Suspended by root").await;
    press(&browser, "Services");
    sees(&browser, "2,423").await;
    assert_eq!(
        rows(&browser, 4),
        ["ledger https://ledger.example/v1 2,423 263"]
    );
    press(&browser, "Nodes");
    sees(&browser, "Cluster version").await;
    assert_eq!(rows(&browser, 3), ["n1 up leader"]);

    press(&browser, "Audit log");
    sees(&browser, "Words in the entry").await;
    let _ = browser.value("document.querySelector('[name=text]').focus()");
    browser.types(&format!("KEY leaked{ENTER}"));
    until("one entry was found", || async {
        matches!(&rows(&browser, 5)[..], [row] if row.ends_with("suspend scraper leaked key"))
            .then_some(())
    })
    .await;
    for (query, expected) in [
        (
            "actor=root&command=remove+agent&about=retired",
            "remove agent\tretired",
        ),
        ("until=2001-01-01T00:00", "No entries match."),
        ("since=soon", "“soon” is not a valid time."),
        ("command=explode", "`EXPLODE` is not one of"),
    ] {
        browser.open(&console.page(&format!("/audit?{query}")));
        let page = text(&browser);
        assert!(page.contains(expected), "no `{expected}` in {page}");
    }

    let followed = follow_every_link(&browser, &console);
    for part in ["retired", "people%2Fcarl", "calls?token=", "sort=-state"] {
        assert!(followed.iter().any(|it| it.contains(part)), "{part}");
    }
}
