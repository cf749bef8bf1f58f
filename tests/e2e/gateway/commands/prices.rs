//! The `price` commands, and money budgets from the command line to the gateway.

use std::fs;

use axum::{Router, routing::post};
use chancery_client::v1;
use chancery_tests::{
    agent::OWNER,
    cluster::Cluster,
    gateway::{Answer, Caller, Deployment, SECRET, Upstream, text_body},
    until::until,
};
use http::header::CONTENT_TYPE;

use super::{
    super::budgets::{calls::delegated, within_one_period},
    REFUSED, UNWELL, USAGE, expect, json, restore,
};

const CHAT: &str = "/v1/chat/completions";
const CATALOG: &str = r#"[{"id": "acme", "api_pattern": "https://api\\.openai\\.com", "models": [{
    "id": "big", "match": {"starts_with": "big"},
    "prices": {"input_mtok": 2, "cache_read_mtok": 0.5, "output_mtok": 10}}]}]"#;
/// $0.0064 at the prices of [`CATALOG`].
const RESPONSE: &str = r#"{"model": "big-1", "usage": {"prompt_tokens": 1000,
    "prompt_tokens_details": {"cached_tokens": 400}, "completion_tokens": 500}}"#;

async fn deploy() -> Deployment {
    let respond = || async { ([(CONTENT_TYPE, "application/json")], RESPONSE) };
    let upstream = Upstream::serving(Router::new().route(CHAT, post(respond)));
    Deployment::with_upstream(Cluster::of(1).await, upstream, 1, &[]).await
}

async fn ask(caller: &Caller, model: &str, max_tokens: u64) -> Answer {
    let body = json!({"model": model, "max_tokens": max_tokens}).to_string();
    let request = caller
        .request("POST", CHAT)
        .header(CONTENT_TYPE, "application/json");
    caller.fetch(request.body(text_body(&body)).unwrap()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_money_budget_covers_all_model_apis_and_reports_a_blocked_agent() {
    within_one_period(async || {
        let d = deploy().await;
        d.add_connection("openai", SECRET, &["--preset", "openai"])
            .await;
        let agent = d
            .agent("a", &["connection:openai POST /", "connection:api POST /"])
            .await;
        fs::write(d.cluster.path().join("prices.json"), CATALOG).unwrap();
        let owner = format!("[owner.{OWNER}]\nbudgets = ['openai 1.5 usd/month', '2 usd/month']");
        fs::write(d.cluster.path().join("owner.toml"), owner).unwrap();
        for (line, code, expected) in [
            ("budget set a 0,5 usd/day", USAGE, "amount of dollars"),
            ("budget set a 5 tokens/day", USAGE, "needs a connection"),
            ("price import owner.toml", USAGE, "not in the format"),
            ("price set openai a*b 1 1", USAGE, "only at its start"),
            ("price set openai m 1 1 --above 1k", REFUSED, "standard"),
            (
                "budget set a api 5 calls/day --reserve worst-case",
                USAGE,
                "tokens or money",
            ),
            (
                "budget set a 0.05 usd/month --reserve worst-case",
                0,
                "imported the prices",
            ),
            ("apply -f owner.toml", 0, "limit $1.50"),
            ("apply -f owner.toml", 0, "no changes"),
        ] {
            expect(&d, line, code, expected);
        }
        let openai = d
            .caller(0, &agent, "openai")
            .await
            .with_prefix("/openai/api.openai.com");
        let other = d.caller(0, &agent, "api").await;
        ask(&openai, "big", 500)
            .await
            .assert_refused(403, "MODEL_NOT_PRICED");
        ask(&other, "big", 500).await.assert_ok();

        expect(&d, "price import prices.json", 0, "acme");
        expect(&d, "price import prices.json", 0, "unchanged");
        expect(&d, "price set api big 1 2", 0, "enforced");
        assert_eq!(json(&d, "price list --model big-2")[0]["cached"], 0.5);
        for caller in [&openai, &other] {
            ask(caller, "small", 1)
                .await
                .assert_refused(403, "MODEL_NOT_PRICED");
            ask(caller, "big", 500).await.assert_ok();
        }
        ask(&openai, "big", 4_500)
            .await
            .assert_refused(429, "BUDGET_EXHAUSTED");
        until("the charges and the refusal were reported", || async {
            let all = json(&d, "budget list");
            let spent = [0, 1, 2].map(|index| &all[index]["spent"]);
            (json!(spent) == json!([0.0084, 0.0084, 0.0064]) && all[0]["refused"].is_number())
                .then_some(())
        })
        .await;
        expect(&d, "budget list --exhausted", 0, "$0.0416");
        expect(&d, "doctor", UNWELL, "has $0.0416 left");
        expect(&d, "findings", 0, "$0.0084 of $0.05/month");
        expect(&d, "budget remove a usd/month", 0, "0.05");
        ask(&openai, "big", 4_500).await.assert_ok();

        let released = d
            .cluster
            .operator()
            .list_budgets(v1::ListBudgetsRequest::default());
        assert_eq!(released.await.unwrap().budgets, []);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delegate_spends_its_delegators_money_and_a_restore_keeps_prices_and_spending() {
    within_one_period(async || {
        let mut d = deploy().await;
        let lead = d.agent("lead", &["connection:api POST /"]).await;
        let helper = d.agent("helper", &["connection:api POST /"]).await;
        // A call costs $0.005, so the budget pays for two.
        json(&d, "price set api big 0 10");
        json(&d, "budget set lead 0.012 usd/month --reserve worst-case");
        let token = delegated(&d.cluster, &lead, &helper).await;
        let identity = helper.identity();
        let for_lead =
            Caller::connect(&d.gateways[0], Some(&identity), &token, "/api/api.test").await;
        ask(&for_lead, "big", 500).await.assert_ok();
        ask(&for_lead, "big", 800)
            .await
            .assert_refused(429, "BUDGET_EXHAUSTED");
        ask(&d.caller(0, &helper, "api").await, "big", 800)
            .await
            .assert_ok();

        until(
            "the delegate's call was counted for its delegator",
            || async {
                (json(&d, "spending lead")["delegated"]["cost_usd"] == "0.005").then_some(())
            },
        )
        .await;

        restore(&mut d).await;
        assert_eq!(json(&d, "budget list")[0]["spent"], 0.005);
        let as_lead = d.caller(0, &lead, "api").await;
        ask(&as_lead, "big", 500).await.assert_ok();
        ask(&as_lead, "big", 500)
            .await
            .assert_refused(429, "BUDGET_EXHAUSTED");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_manages_prices_and_doctor_says_when_they_are_old() {
    let d = deploy().await;
    d.add_connection("openai", SECRET, &["--preset", "openai"])
        .await;
    let write = |name: &str, text: &str| fs::write(d.cluster.path().join(name), text).unwrap();
    let file = |entry: &str| {
        write(
            "p.toml",
            &format!(
                "[prices.openai]\n{entry}\n[owner.{OWNER}]\nbudgets = ['5 usd/day reserve=worst-case']"
            ),
        )
    };
    file("import = 'bundled'\nset = [{ model = 'gpt-5', output = 11, max-output = '64k' }]");
    expect(&d, "apply -f p.toml", 0, "reserve worst-case");
    expect(&d, "apply -f p.toml", 0, "no changes");
    let listed = &json(&d, "price list --model gpt-5")[0];
    assert_eq!(
        json!([listed["cached"], listed["output"], listed["max_output"]]),
        json!([0.125, 11, 64_000])
    );
    file("import = 'bundled'\nset = [{ model = 'gpt-5', input = 0, output = 0 }]");
    expect(&d, "apply -f p.toml", 0, "which become free: gpt-5");
    file("set = [{ model = 'gpt-5', outptu = 1 }]");
    expect(&d, "apply -f p.toml", USAGE, "`outptu` is neither");

    write("old.json", CATALOG);
    let old = fs::File::options()
        .write(true)
        .open(d.cluster.path().join("old.json"));
    old.unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    file("import = 'old.json'");
    expect(&d, "apply -f p.toml", 0, "adds big");
    expect(
        &d,
        "doctor",
        UNWELL,
        "the prices of openai are from 1970-01-01",
    );

    let checked = CATALOG.replace(
        r#""prices":"#,
        r#""prices_checked": "2025-01-05", "prices":"#,
    );
    write(
        "copy.json",
        &checked.replace(r#""output_mtok": 10"#, r#""output_mtok": null"#),
    );
    expect(
        &d,
        "price import copy.json --connection openai",
        0,
        "has no price for it: big",
    );
    expect(
        &d,
        "doctor",
        UNWELL,
        "the prices of openai are from 2025-01-05",
    );
    write("undated.json", CATALOG);
    expect(
        &d,
        "price import undated.json --connection openai",
        0,
        "openai",
    );
    expect(
        &d,
        "price import --connection openai --replace",
        0,
        "openai",
    );
    expect(&d, "price list --model gpt-5", 0, "gpt-5");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_edit_of_prices_lifts_a_budget_silently() {
    let d = deploy().await;
    for (line, code, expected) in [
        ("price set api big 1 2", 0, "marked as partly priced"),
        (
            &*format!("budget set --owner {OWNER} 5 usd/day"),
            0,
            "$5.00",
        ),
        ("price remove api big", REFUSED, "stop limiting it"),
        ("price remove api --all", 0, "stop limiting it"),
    ] {
        expect(&d, line, code, expected);
    }
    // A model API that is added later gets prices too, and a released client keeps their details.
    d.add_connection("openai", SECRET, &["--preset", "openai"])
        .await;
    let (operator, before) = (d.cluster.operator(), json(&d, "price list --model gpt-5"));
    let (mut get, mut put) = (
        v1::GetPricesRequest::default(),
        v1::PutPricesRequest::default(),
    );
    get.connection = "openai".to_owned();
    let mut prices = operator.get_prices(get).await.unwrap().prices.unwrap();
    prices.models.pop();
    put.prices = Some(prices);
    operator.put_prices(put).await.unwrap();
    assert_eq!(json(&d, "price list --model gpt-5"), before);
}
