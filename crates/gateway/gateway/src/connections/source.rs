//! Opens the stream of connections, budgets and prices.

use chancery_client::{Client, Error, api};
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};

use super::capabilities;

pub(super) async fn open(
    client: &Client,
) -> Result<BoxStream<'static, Result<api::WatchConfigurationResponse, String>>, Error> {
    let request = api::WatchConfigurationRequest {
        capabilities: capabilities::declared(),
        ..Default::default()
    };
    let stream = match client.send(request).await {
        // A cluster with such a node has no prices, and no connection that needs a capability.
        Err(error) if error.is_unknown_method() => {
            let stream = client.send(api::WatchConnectionsRequest::default()).await?;
            stream.map_ok(without_prices).right_stream()
        }
        stream => stream?.left_stream(),
    };
    Ok(stream.map_err(|status| status.message().to_owned()).boxed())
}

pub(super) fn without_prices(
    registry: api::WatchConnectionsResponse,
) -> api::WatchConfigurationResponse {
    api::WatchConfigurationResponse {
        registry: Some(registry),
        ..Default::default()
    }
}
