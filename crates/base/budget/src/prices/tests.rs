use super::{import::Catalog, *};

/// 2030-01-01T00:00:00Z.
const NEW_YEAR: u64 = 1_893_456_000;
const CATALOG: &str = r#"{"units": {}, "providers": [{
  "id": "acme", "api_pattern": "https://(?!docs\\.)\\w+\\.acme\\.test", "models": [
    {"id": "big", "match": {"and": [{"starts_with": "Big"}, {"regex": "^(?!.*-(tts|stt))"}]},
     "prices": {"input_mtok": {"base": 2, "tiers": [{"start": 100, "price": 4}]},
                "cache_read_mtok": 0.0005, "output_mtok": 10},
     "price_variants": [{"when": {"service_tier": "priority"}, "prices": {"output_mtok": 20}}]},
    {"id": "timed", "match": {"equals": "timed-2029-01-02"}, "prices": [
      {"prices": {"input_mtok": 3}},
      {"constraint": {"start_date": "2030-01-01"}, "prices": {"input_mtok": 5}},
      {"constraint": {"start_time": "23:00:00Z", "end_time": "02:00:00+01:00"}, "prices": {"input_mtok": 1}}]},
    {"id": "voice", "match": {"equals": "voice"}, "prices": {"audio_hours": 1}},
    {"id": "refund", "match": {"equals": "refund"}, "prices": {"input_mtok": -1}}]}]}"#;

fn imported() -> Vec<ModelPrice> {
    Catalog::parse(CATALOG)
        .unwrap()
        .import("acme", 0)
        .unwrap()
        .models
}

fn usage(model: &str, tier: &str, [input, cached, cache_write, output]: [u64; 4]) -> Usage {
    Usage {
        model: model.to_owned(),
        service_tier: tier.to_owned(),
        input,
        cached,
        cache_write,
        output,
        ..Usage::default()
    }
}

fn estimate(models: &[ModelPrice], usage: &Usage, at: u64) -> Result<u64, Unpriced> {
    Ok(quote(models, usage, at)?.estimate(usage))
}

fn quote(models: &[ModelPrice], usage: &Usage, at: u64) -> Result<Quote, Unpriced> {
    Arc::new(Prices::new(models).unwrap()).quote(&usage.model, &usage.service_tier, at)
}

fn cost(models: &[ModelPrice], usage: &Usage) -> (u64, bool) {
    let priced = quote(models, usage, snapshot::AS_OF).unwrap().cost(usage);
    (priced.nanodollars, priced.is_partial)
}

fn set(models: &mut Vec<ModelPrice>, name: &str, prices: &[(PriceItem, u64)]) {
    let overlay = edit::Overlay {
        prices: prices.to_vec(),
        ..Default::default()
    };
    edit::set(models, name, &overlay, &Prices::default()).unwrap();
}

fn bundled(provider: &str) -> Vec<ModelPrice> {
    snapshot::catalog()
        .unwrap()
        .import(provider, snapshot::AS_OF)
        .unwrap()
        .models
}

#[test]
fn a_call_is_priced_by_its_tiers_or_not_at_all() {
    for (model, tier, tokens, expected) in [
        ("BIG-1", "auto", [100, 0, 0, 1], Ok(210_000)),
        ("big", "", [100, 1, 0, 0], Ok(400_001)),
        ("big", "priority", [0, 0, 101, 1], Ok(424_000)),
        ("big", "", [u64::MAX; 4], Ok(u64::MAX)),
        ("big", "turbo", [1; 4], Err(Unpriced::ServiceTier)),
        ("big-tts", "", [1; 4], Err(Unpriced::Model)),
        ("voice", "", [1; 4], Err(Unpriced::Model)),
        ("refund", "", [1; 4], Err(Unpriced::Model)),
        ("", "", [1; 4], Err(Unpriced::Model)),
    ] {
        assert_eq!(
            estimate(&imported(), &usage(model, tier, tokens), 0),
            expected,
            "{model} {tokens:?}"
        );
    }
}

#[test]
fn prices_follow_the_date_and_the_time_of_day() {
    let call = usage("timed-20290102", "", [1, 0, 0, 0]);
    for (offset, expected) in [
        (-3_601, 3_000),
        (-3_600, 1_000),
        (3_599, 1_000),
        (3_600, 5_000),
    ] {
        assert_eq!(
            estimate(&imported(), &call, NEW_YEAR.saturating_add_signed(offset)),
            Ok(expected)
        );
    }
}

#[test]
fn the_reported_model_and_tier_replace_the_requested_ones() {
    let quote = quote(&imported(), &usage("big", "priority", [0; 4]), 0).unwrap();
    for (model, tier, expected) in [
        ("unknown", "", 22_000),
        ("", "default", 12_000),
        ("timed-20290102", "", 1_000),
    ] {
        assert_eq!(
            quote.cost(&usage(model, tier, [1, 0, 0, 1])).nanodollars,
            expected
        );
    }
}

#[test]
fn each_iteration_has_its_own_model_and_context_tier() {
    let mut call = usage("big", "", [180, 0, 0, 0]);
    let quote = quote(&imported(), &call, 0).unwrap();
    call.iterations = ["", "big", "timed-20290102"]
        .map(|model| usage(model, "", [60, 0, 0, 0]))
        .into();
    assert_eq!(quote.cost(&call).nanodollars, 60 * (2_000 + 2_000 + 1_000));
}

#[test]
fn a_call_costs_at_least_what_the_provider_bills() {
    let mut call = usage("big", "", [1, 0, 0, 0]);
    let quote = quote(&imported(), &call, 0).unwrap();
    for (billed, expected) in [(1, 2_000), (9_000, 9_000)] {
        call.billed = Some(billed);
        assert_eq!(quote.cost(&call).nanodollars, expected);
    }
}

#[test]
fn manual_prices_keep_other_tiers_and_survive_an_import() {
    let mut models = imported();
    for (name, price) in [("big", 7), ("big-2", 8), ("x*", 6), ("*", 9)] {
        set(
            &mut models,
            name,
            &[
                (PriceItem::Input, 1),
                (PriceItem::Output, price * 1_000_000),
            ],
        );
    }
    assert_eq!(edit::merge(&models, imported()), models);
    for (model, tier, expected) in [
        ("big-1", "", 7),
        ("big", "priority", 20_000),
        ("big-2", "", 8),
        ("xl", "", 6),
        ("y", "", 9),
    ] {
        assert_eq!(
            estimate(&models, &usage(model, tier, [0, 0, 0, 1]), 0),
            Ok(expected),
            "{model}"
        );
    }
}

#[test]
fn a_provider_is_recognized_by_its_url() {
    let catalog = Catalog::parse(CATALOG).unwrap();
    assert_eq!(catalog.provider_at("https://api.acme.test/"), Some("acme"));
    assert_eq!(catalog.provider_at("https://docs.acme.test/"), None);
}

#[test]
fn a_manual_price_replaces_only_its_own_fields_also_after_an_import() {
    let (mut models, call) = (imported(), usage("big", "", [0, 10, 0, 1]));
    set(&mut models, "big", &[(PriceItem::Output, DOLLAR)]);
    assert_eq!(cost(&models, &call), (5 + 1_000, false));
    let newer = Catalog::parse(&CATALOG.replace("0.0005", "0.05")).unwrap();
    let merged = edit::merge(&models, newer.import("acme", 0).unwrap().models);
    assert_eq!(cost(&merged, &call), (500 + 1_000, false));
}

#[test]
fn a_new_manual_price_takes_the_rest_from_the_bundled_prices() {
    let (mut models, reference) = (Vec::new(), Prices::new(&bundled("openai")).unwrap());
    let prices = vec![
        (PriceItem::Input, DOLLAR * 5 / 4),
        (PriceItem::Output, 10 * DOLLAR),
    ];
    edit::set(
        &mut models,
        "gpt-5",
        &edit::Overlay {
            prices,
            ..Default::default()
        },
        &reference,
    )
    .unwrap();
    assert_eq!(
        cost(&models, &usage("gpt-5", "", [5_000, 95_000, 0, 1_000])),
        (28_125_000, false)
    );
}

#[test]
fn an_entry_that_was_set_before_there_were_details_keeps_its_costs() {
    let mut list = chancery_wire::v1::PriceList::default();
    set(
        &mut list.models,
        "big",
        &[
            (PriceItem::Input, DOLLAR),
            (PriceItem::Output, DOLLAR),
            (PriceItem::Cached, 0),
        ],
    );
    list.models[0]
        .rates
        .iter_mut()
        .for_each(|rate| rate.details = None);
    assert_eq!(
        edit::merge(&list.models, imported())[0].rates,
        list.models[0].rates
    );
    set(&mut list.models, "big", &[(PriceItem::Output, 2 * DOLLAR)]);
    assert_eq!(
        cost(
            &edit::merge(&list.models, imported()),
            &usage("big", "", [1, 9, 0, 1])
        ),
        (3_000, false)
    );
}

#[test]
fn an_unknown_rate_is_never_free_and_marks_the_call() {
    let mut models = Vec::new();
    set(
        &mut models,
        "m",
        &[(PriceItem::Input, DOLLAR), (PriceItem::Output, DOLLAR)],
    );
    let plain = usage("m", "", [1, 0, 0, 0]);
    let second = Usage {
        model: "advisor".to_owned(),
        output: 1,
        ..Usage::default()
    };
    for (call, expected) in [
        (plain.clone(), (1_000, false)),
        (usage("m", "", [0, 1, 0, 0]), (1_000, true)),
        (
            Usage {
                cache_write_1h: 1,
                ..usage("m", "", [0, 0, 1, 0])
            },
            (2_000, true),
        ),
        (
            Usage {
                web_searches: 1,
                ..plain.clone()
            },
            (25_001_000, true),
        ),
        (
            Usage {
                tools: vec![second],
                ..plain.clone()
            },
            (51_000, true),
        ),
    ] {
        assert_eq!(cost(&models, &call), expected, "{call:?}");
    }
    let reported = quote(&models, &plain, 0)
        .unwrap()
        .cost(&usage("m", "priority", [1, 0, 0, 0]));
    assert!(reported.is_partial);
}

#[test]
fn the_wildcard_price_marks_a_cost_as_inexact_only_if_other_prices_were_imported() {
    for (mut models, is_marked) in [(imported(), true), (Vec::new(), false)] {
        set(
            &mut models,
            "*",
            &[(PriceItem::Input, 1), (PriceItem::Output, 1)],
        );
        let call = usage("newer", "", [1, 0, 0, 1]);
        assert_eq!(
            quote(&models, &call, 0).unwrap().cost(&call).is_partial,
            is_marked
        );
    }
}

#[test]
fn a_router_admits_any_name_and_charges_what_it_states() {
    let prices = Arc::new(Prices::new(&imported()).unwrap());
    let mut call = usage("", "", [1, 0, 0, 0]);
    for (name, reserved) in [("timed-2029-01-02:nitro", 1_000), ("auto", 10_000)] {
        let quote = prices.quote_routed(name, "", 0);
        call.billed = None;
        assert_eq!(
            (quote.estimate(&call), quote.cost(&call).is_partial),
            (reserved, name == "auto")
        );
        call.billed = Some(7);
        assert_eq!(
            quote.cost(&call),
            Priced {
                nanodollars: 7,
                is_partial: false
            }
        );
    }
}

#[test]
fn a_model_that_is_only_partly_understood_is_neither_priced_nor_matched_by_another() {
    for member in [
        r#""prices": {"input_mtok": 1, "audio_hours": 1}"#,
        r#""prices": {"input_mtok": 1}, "surcharge": 2"#,
        r#""prices": {"input_mtok": 1}, "price_variants": [{"when": {"region": "us"}, "prices": {"input_mtok": 2}}]"#,
        r#""prices": {"input_mtok": {"base": 1, "tiers": [], "minimum": 5}}"#,
    ] {
        let text = format!(
            r#"[{{"id": "a", "models": [{{"id": "m-voice", "match": {{"equals": "m-voice"}}, {member}}},
            {{"id": "m", "match": {{"starts_with": "m"}}, "prices": {{"input_mtok": 1}}}}]}}]"#
        );
        let imported = Catalog::parse(&text).unwrap().import("a", 0).unwrap();
        let prices = Prices::new(&imported.models).unwrap();
        assert!(
            imported.skipped.len() == 1
                && prices.find("m-voice").is_none()
                && prices.find("m-2").is_some(),
            "{member}"
        );
    }
}

#[test]
fn a_model_that_becomes_free_is_named() {
    let mut models = imported();
    set(
        &mut models,
        "*",
        &[(PriceItem::Input, 0), (PriceItem::Output, 0)],
    );
    assert!(edit::made_free(&imported(), &models, 0).is_empty());
    assert_eq!(edit::made_free(&models, &models[1..], 0), ["big"]);
    let free = vec![(PriceItem::Input, 0), (PriceItem::Output, 0)];
    for (name, min_context) in [("big-2030", 0), ("big", 2)] {
        let (mut after, prices) = (imported(), free.clone());
        let overlay = edit::Overlay {
            min_context,
            prices,
            ..Default::default()
        };
        edit::set(&mut after, name, &overlay, &Prices::default()).unwrap();
        assert_eq!(edit::made_free(&imported(), &after, 0), [name]);
    }
}

#[test]
fn the_bundled_prices_cover_each_presets_host() {
    let catalog = snapshot::catalog().unwrap();
    for (url, model, tier) in [
        ("https://api.anthropic.com/", "claude-opus-4-7", ""),
        ("https://api.openai.com/v1/", "gpt-5", "flex"),
        ("https://a.openai.azure.com/", "gpt-5", "priority"),
        (
            "https://bedrock-runtime.us-east-1.amazonaws.com/",
            "us.anthropic.claude-sonnet-4-6",
            "",
        ),
        (
            "https://generativelanguage.googleapis.com/",
            "models/gemini-2.5-pro",
            "",
        ),
        ("https://openrouter.ai/api/v1/", "openai/gpt-5", ""),
    ] {
        let (nanodollars, is_partial) = cost(
            &bundled(catalog.provider_at(url).unwrap()),
            &usage(model, tier, [1, 1, 0, 1]),
        );
        assert!(nanodollars > 0 && !is_partial, "{url}");
    }
}
