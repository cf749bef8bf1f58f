//! Costs agree with the genai-prices package. Its prices pass through `price import` and a cluster,
//! and the gateway's pricing code computes each cost from what the cluster returns.

use std::{collections::BTreeMap, fs, process::Command, sync::Arc};

use chancery_budget::{Usage, prices::Prices};
use chancery_client::v1;
use chancery_tests::{cluster::Cluster, gateway::Deployment, interop::tool};
use serde_json::Value;

const SEED: &str = "1";
const CALLS: usize = 1_000;

fn usage(call: &Value) -> Usage {
    let count = |name: &str| call[name].as_u64().unwrap_or(0);
    let (cached, cache_write) = (count("cache_read_tokens"), count("cache_write_tokens"));
    Usage {
        model: call["model"].as_str().unwrap().to_owned(),
        service_tier: call["tier"].as_str().unwrap().to_owned(),
        input: count("input_tokens") - cached - cache_write,
        cached,
        cache_write,
        output: count("output_tokens"),
        cache_write_1h: count("cache_write_1h_tokens"),
        input_audio: count("input_audio_tokens"),
        output_audio: count("output_audio_tokens"),
        output_image: count("output_image_tokens"),
        web_searches: count("web_searches"),
        ..Usage::default()
    }
}

/// Returns the prices, and the models that the command reported as skipped.
async fn import(deployment: &Deployment, provider: &str) -> (Arc<Prices>, Vec<String>) {
    let provider = format!("--provider={provider}");
    let output = deployment.run(&[
        "price",
        "import",
        "prices.json",
        "--connection=api",
        &provider,
    ]);
    let notes = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.success(), "{notes}");
    let skipped = notes.lines().filter_map(|line| {
        Some(
            line.split_once(": skipped ")?
                .1
                .split_once(": ")?
                .0
                .to_owned(),
        )
    });
    let request = v1::GetPricesRequest {
        connection: "api".to_owned(),
        ..Default::default()
    };
    let response = deployment.cluster.operator().send(request).await;
    let prices = Prices::new(&response.unwrap().prices.unwrap().models).unwrap();
    (Arc::new(prices), skipped.collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the genai-prices package: make test-extended"]
async fn costs_agree_with_the_genai_prices_package() {
    let deployment = Deployment::on(Cluster::of(1).await, 1, &[]).await;
    let directory = deployment.cluster.path();
    let mut oracle = Command::new(tool("gateway/python/bin/python"));
    oracle
        .arg(concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../../clients/gateway/price_oracle.py"
        ))
        .arg(&directory);
    assert!(
        oracle
            .args([SEED, &CALLS.to_string()])
            .status()
            .unwrap()
            .success()
    );
    let calls: Vec<Value> =
        serde_json::from_slice(&fs::read(directory.join("calls.json")).unwrap()).unwrap();
    let mut by_provider = BTreeMap::<_, Vec<_>>::new();
    for call in &calls {
        by_provider
            .entry(call["provider"].as_str().unwrap())
            .or_default()
            .push(call);
    }
    by_provider.retain(|_, calls| calls.iter().any(|call| !call["nanodollars"].is_null()));

    let (mut agreed, mut partial, mut unpriced, mut different) = (0, 0, 0, Vec::new());
    let mut skipped = 0;
    for (provider, calls) in &by_provider {
        let (prices, skipped_models) = import(&deployment, provider).await;
        for call in calls {
            let usage = usage(call);
            let model = usage.model.to_lowercase();
            let quote = prices
                .quote(
                    &usage.model,
                    &usage.service_tier,
                    call["at"].as_u64().unwrap(),
                )
                .ok();
            match (
                quote.map(|quote| quote.cost(&usage)),
                call["nanodollars"].as_u64(),
            ) {
                // A few prices have more than nine decimal places.
                (Some(cost), Some(expected)) if cost.nanodollars.abs_diff(expected) <= 1 => {
                    agreed += 1
                }
                (Some(cost), Some(expected)) if cost.is_partial && cost.nanodollars > expected => {
                    partial += 1
                }
                (None, None) => unpriced += 1,
                (None, Some(_)) if skipped_models.iter().any(|it| model.starts_with(it)) => {
                    skipped += 1
                }
                (cost, _) => different.push(format!("{cost:?} for {call}")),
            }
        }
    }
    println!(
        "{} providers: {agreed} costs agree, {partial} are higher and marked, {skipped} were skipped, {unpriced} calls are unpriced in both",
        by_provider.len()
    );
    assert!(different.is_empty(), "{}", different.join("\n"));
    assert!(agreed + partial + skipped == CALLS && agreed > CALLS / 2 && skipped < CALLS / 10);
}
