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
    Ok(Arc::new(Prices::new(models).unwrap()).quote(usage, at)?.1)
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
    let prices = Arc::new(Prices::new(&imported()).unwrap());
    let (quote, _) = prices.quote(&usage("big", "priority", [0; 4]), 0).unwrap();
    for (model, tier, expected) in [
        ("unknown", "", 22_000),
        ("", "default", 12_000),
        ("timed-20290102", "", 1_000),
    ] {
        assert_eq!(
            quote.cost(&usage(model, tier, [1, 0, 0, 1])),
            Some(expected)
        );
    }
}

#[test]
fn each_iteration_has_its_own_model_and_context_tier() {
    let prices = Arc::new(Prices::new(&imported()).unwrap());
    let mut call = usage("big", "", [180, 0, 0, 0]);
    let (quote, _) = prices.quote(&call, 0).unwrap();
    call.iterations = ["", "big", "timed-20290102"]
        .map(|model| usage(model, "", [60, 0, 0, 0]))
        .into();
    assert_eq!(quote.cost(&call), Some(60 * (2_000 + 2_000 + 1_000)));
}

#[test]
fn a_call_costs_at_least_what_the_provider_bills() {
    let prices = Arc::new(Prices::new(&imported()).unwrap());
    let mut call = usage("big", "", [1, 0, 0, 0]);
    let (quote, _) = prices.quote(&call, 0).unwrap();
    for (billed, expected) in [(1, 2_000), (9_000, 9_000)] {
        call.billed = billed;
        assert_eq!(quote.cost(&call), Some(expected));
    }
}

#[test]
fn manual_prices_keep_other_tiers_and_survive_an_import() {
    let mut models = imported();
    for (name, price) in [("big", 7), ("big-2", 8), ("x*", 6), ("*", 9)] {
        let rate = PriceRate {
            output: price * 1_000_000,
            ..PriceRate::default()
        };
        edit::set(&mut models, name, rate, 0).unwrap();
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
