//! Price lists, in commands and in rows.

use std::sync::Arc;

use chancery_authority::{ModelPrice, PriceList, PriceRate};
use chancery_credential::Revision;
use chancery_wire::log::{
    self as pb,
    price_list::{Model, Rate},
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
    };
    let model = |it: &ModelPrice| Model {
        name: it.name.clone(),
        patterns: it.patterns.clone(),
        rates: it.rates.iter().map(rate).collect(),
        is_manual: it.is_manual,
    };
    pb::PriceList {
        connection: text(&list.connection),
        models: list.models.iter().map(model).collect(),
        revision: list.revision.0,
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
    })
}

fn read_rate(rate: &Rate) -> Result<PriceRate, Undecodable> {
    let prices = rate.prices.as_slice().try_into();
    Ok(PriceRate {
        service_tier: rate.service_tier.clone(),
        starts_at: rate.starts_at,
        from_second_of_day: rate.from_second_of_day,
        min_context: rate.min_context,
        prices: prices.map_err(|_| Undecodable::Unknown("a priced item"))?,
    })
}

#[cfg(test)]
pub(super) mod samples {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::codec::{gateway::samples::connection_name, samples::revision};

    pub(in crate::codec) fn price_list() -> impl Strategy<Value = Arc<PriceList>> {
        let rate = ("[a-z]{0,4}", any::<(u64, u32, u64, [u64; 10])>()).prop_map(
            |(service_tier, (starts_at, from_second_of_day, min_context, prices))| PriceRate {
                service_tier,
                starts_at,
                from_second_of_day,
                min_context,
                prices,
            },
        );
        let model = (
            "[a-z]{0,8}",
            vec("[a-z*]{0,8}", 0..3),
            vec(rate, 0..3),
            any::<bool>(),
        )
            .prop_map(|(name, patterns, rates, is_manual)| ModelPrice {
                name,
                patterns,
                rates,
                is_manual,
            });
        (connection_name(), vec(model, 0..3), revision()).prop_map(
            |(connection, models, revision)| {
                Arc::new(PriceList {
                    connection,
                    models,
                    revision,
                })
            },
        )
    }
}
