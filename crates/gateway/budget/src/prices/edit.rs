//! Combines imported prices with those that are set by hand.

use std::{cmp::Reverse, collections::BTreeMap};

use chancery_wire::api::{ModelPrice, PriceRate};

use super::rate_of;

/// Replaces the imported entries. An entry that was set by hand stays, in the position of the
/// imported one with its name.
#[must_use]
pub fn merge(current: &[ModelPrice], mut imported: Vec<ModelPrice>) -> Vec<ModelPrice> {
    for manual in current.iter().rev().filter(|it| it.is_manual) {
        match imported.iter_mut().find(|it| it.name == manual.name) {
            Some(entry) => entry.clone_from(manual),
            None => imported.insert(0, manual.clone()),
        }
    }
    wildcards_last(&mut imported);
    imported
}

/// Sets one rate of a model by hand. An imported model keeps its other tiers as they are at `now`.
///
/// # Errors
/// If the rate is for a tier of a model that has no standard rate.
pub fn set(
    models: &mut Vec<ModelPrice>,
    name: &str,
    rate: PriceRate,
    now: u64,
) -> Result<(), String> {
    let tier = |rate: &PriceRate| (rate.service_tier.clone(), rate.min_context);
    if let Some(model) = models
        .iter_mut()
        .find(|it| it.name.eq_ignore_ascii_case(name))
    {
        let mut rates = BTreeMap::new();
        let active = model
            .rates
            .iter()
            .filter_map(|it| rate_of(model, &it.service_tier, it.min_context, now));
        for mut rate in active.cloned().chain([rate]) {
            (rate.starts_at, rate.from_second_of_day) = (0, 0);
            rates.insert(tier(&rate), rate);
        }
        (model.rates, model.is_manual) = (rates.into_values().collect(), true);
        return Ok(());
    }
    if tier(&rate) != Default::default() {
        return Err(format!(
            "set the standard price of `{name}` before that of a tier"
        ));
    }
    let model = ModelPrice {
        name: name.to_owned(),
        patterns: vec![name.to_owned()],
        rates: vec![rate],
        is_manual: true,
        ..Default::default()
    };
    models.insert(0, model);
    wildcards_last(models);
    Ok(())
}

/// A name with `*` is a fallback. The longest is tried first.
fn wildcards_last(models: &mut [ModelPrice]) {
    models.sort_by_key(|it| it.name.contains('*').then_some(Reverse(it.name.len())));
}
