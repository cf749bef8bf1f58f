//! Price lists, in commands and in rows.

use std::sync::Arc;

use chancery_authority::{ModelPrice, PriceList, PriceRate, RateDetails};
use chancery_credential::Revision;
use chancery_wire::log::{
    self as pb,
    price_list::{Details, Model, Rate},
};

use super::{
    Undecodable,
    scalar::{parse, text},
};

pub(super) fn list(list: &PriceList) -> pb::PriceList {
    let rate = |it: &PriceRate| Rate {
        service_tier: it.service_tier.clone(),
        starts_at: it.starts_at,
        from_second_of_day: it.from_second_of_day,
        min_context: it.min_context,
        prices: it.prices.to_vec(),
        details: it.details.map(|it| Details {
            prices: it.prices.to_vec(),
            assumed: it.assumed,
            manual: it.manual,
        }),
    };
    let model = |it: &ModelPrice| Model {
        name: it.name.clone(),
        patterns: it.patterns.clone(),
        rates: it.rates.iter().map(rate).collect(),
        is_manual: it.is_manual,
        max_output: it.max_output,
        tokens_per_second: it.tokens_per_second,
    };
    pb::PriceList {
        connection: text(&list.connection),
        models: list.models.iter().map(model).collect(),
        revision: list.revision.0,
        as_of: list.as_of,
    }
}

pub(super) fn read_list(list: &pb::PriceList) -> Result<Arc<PriceList>, Undecodable> {
    Ok(Arc::new(PriceList {
        connection: parse("a connection's name", &list.connection)?,
        models: list
            .models
            .iter()
            .map(read_model)
            .collect::<Result<_, _>>()?,
        revision: Revision(list.revision),
        as_of: list.as_of,
    }))
}

fn read_model(model: &Model) -> Result<ModelPrice, Undecodable> {
    Ok(ModelPrice {
        name: model.name.clone(),
        patterns: model.patterns.clone(),
        rates: model
            .rates
            .iter()
            .map(read_rate)
            .collect::<Result<_, _>>()?,
        is_manual: model.is_manual,
        max_output: model.max_output,
        tokens_per_second: model.tokens_per_second,
    })
}

fn read_rate(rate: &Rate) -> Result<PriceRate, Undecodable> {
    let details = |it: &Details| {
        Ok::<_, Undecodable>(RateDetails {
            prices: read_prices(&it.prices)?,
            assumed: it.assumed,
            manual: it.manual,
        })
    };
    Ok(PriceRate {
        service_tier: rate.service_tier.clone(),
        starts_at: rate.starts_at,
        from_second_of_day: rate.from_second_of_day,
        min_context: rate.min_context,
        prices: read_prices(&rate.prices)?,
        details: rate.details.as_ref().map(details).transpose()?,
    })
}

fn read_prices<const N: usize>(prices: &[u64]) -> Result<[u64; N], Undecodable> {
    prices
        .try_into()
        .map_err(|_| Undecodable::Unknown("a priced item"))
}

#[cfg(test)]
pub(super) mod samples {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::codec::{gateway::samples::connection_name, samples::revision};

    pub(in crate::codec) fn price_list() -> impl Strategy<Value = Arc<PriceList>> {
        let details =
            any::<([u64; 7], u32, u32)>().prop_map(|(prices, assumed, manual)| RateDetails {
                prices,
                assumed,
                manual,
            });
        let rate = (
            "[a-z]{0,4}",
            any::<(u64, u32, u64, [u64; 10])>(),
            proptest::option::of(details),
        )
            .prop_map(
                |(service_tier, (starts_at, from_second_of_day, min_context, prices), details)| {
                    PriceRate {
                        service_tier,
                        starts_at,
                        from_second_of_day,
                        min_context,
                        prices,
                        details,
                    }
                },
            );
        let model = (
            "[a-z]{0,8}",
            vec("[a-z*]{0,8}", 0..3),
            vec(rate, 0..3),
            any::<(bool, Option<u64>, Option<u64>)>(),
        )
            .prop_map(
                |(name, patterns, rates, (is_manual, max_output, tokens_per_second))| ModelPrice {
                    name,
                    patterns,
                    rates,
                    is_manual,
                    max_output,
                    tokens_per_second,
                },
            );
        (
            connection_name(),
            vec(model, 0..3),
            revision(),
            any::<Option<u64>>(),
        )
            .prop_map(|(connection, models, revision, as_of)| {
                Arc::new(PriceList {
                    connection,
                    models,
                    revision,
                    as_of,
                })
            })
    }
}
