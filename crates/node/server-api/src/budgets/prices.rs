//! `PriceService`.

use std::sync::Arc;

use chancery_authority::{Command, ModelPrice, PriceList, PriceRate, RateDetails, State};
use chancery_budget::prices::{Prices, Rate};
use chancery_credential::{ConnectionName, Revision};
use chancery_server_listener::caller::QuotaKey;
use chancery_server_replica::parse;
use chancery_wire::v1::{self, price_service_server::PriceService};
use tonic::{Request, Response, Status};

use super::Budgets;
use crate::split;

/// The longest request.
pub(crate) const PRICES_REQUEST_BYTES: usize = 1 << 20;

#[tonic::async_trait]
impl PriceService for Budgets {
    async fn put_prices(
        &self,
        request: Request<v1::PutPricesRequest>,
    ) -> Result<Response<v1::PutPricesResponse>, Status> {
        let (caller, message) = split(request)?;
        let mut list = read_list(parse::required("prices", message.prices)?)?;
        let stored = |state: &State| state.prices(&list.connection).cloned();
        if let Some(stored) = self.replica.consensus.read_state(stored) {
            list.keep_details_of(&stored);
        }
        let command = Command::PutPrices(Arc::new(list));
        let done = self.replica.command(&caller, message.meta, command).await?;
        let response = v1::PutPricesResponse {
            committed: Some(self.replica.committed(&done)),
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn get_prices(
        &self,
        request: Request<v1::GetPricesRequest>,
    ) -> Result<Response<v1::GetPricesResponse>, Status> {
        let (caller, message) = split(request)?;
        let name: ConnectionName = parse::field("connection", &message.connection)?;
        let replica = &self.replica;
        let (list, revision) = replica
            .read_after(&message.min_revision, |state: &State| {
                state.prices(&name).cloned()
            })
            .await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let mut prices = list.as_deref().map(price_list_message).unwrap_or_default();
        prices.connection = message.connection;
        let response = v1::GetPricesResponse {
            consistency_token: replica.token_for(revision),
            prices: Some(prices),
            supports_details: Some(true),
        };
        Ok(Response::new(response))
    }
}

fn read_list(list: v1::PriceList) -> Result<PriceList, Status> {
    Prices::new(&list.models).map_err(|why| parse::invalid("prices.models", why))?;
    let rate = |it: v1::PriceRate| {
        let rate = Rate::of(&it);
        let (prices, further) = rate.split();
        PriceRate {
            prices,
            details: it.details.map(|_| RateDetails {
                prices: further,
                assumed: rate.assumed.0,
                manual: rate.manual.0,
            }),
            service_tier: it.service_tier,
            starts_at: it.starts_at,
            from_second_of_day: it.from_second_of_day,
            min_context: it.min_context,
        }
    };
    let model = |it: v1::ModelPrice| ModelPrice {
        name: it.name,
        patterns: it.patterns,
        rates: it.rates.into_iter().map(rate).collect(),
        is_manual: it.is_manual,
        max_output: it.max_output,
        tokens_per_second: it.tokens_per_second,
    };
    Ok(PriceList {
        connection: parse::field("prices.connection", &list.connection)?,
        models: list.models.into_iter().map(model).collect(),
        revision: Revision(list.revision),
        as_of: list.as_of,
    })
}

pub(crate) fn price_list_message(list: &PriceList) -> v1::PriceList {
    let rate = |rate: &PriceRate| {
        let mut message = v1::PriceRate {
            service_tier: rate.service_tier.clone(),
            starts_at: rate.starts_at,
            from_second_of_day: rate.from_second_of_day,
            min_context: rate.min_context,
            ..Default::default()
        };
        let mut joined = Rate::join(
            rate.prices,
            rate.details.map(|it| it.prices).unwrap_or_default(),
        );
        (joined.assumed.0, joined.manual.0) =
            rate.details.map_or((0, 0), |it| (it.assumed, it.manual));
        joined.write(&mut message);
        message.details.take_if(|_| rate.details.is_none());
        message
    };
    let model = |model: &ModelPrice| v1::ModelPrice {
        name: model.name.clone(),
        patterns: model.patterns.clone(),
        rates: model.rates.iter().map(rate).collect(),
        is_manual: model.is_manual,
        max_output: model.max_output,
        tokens_per_second: model.tokens_per_second,
    };
    v1::PriceList {
        connection: list.connection.to_string(),
        models: list.models.iter().map(model).collect(),
        revision: list.revision.0,
        as_of: list.as_of,
    }
}
