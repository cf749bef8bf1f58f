//! Opens the stream of connections, budgets and prices.

use chancery_client::{Client, Error, v1};
use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};

use super::capabilities;

pub(super) async fn open(
    client: &Client,
) -> Result<BoxStream<'static, Result<v1::WatchConfigurationResponse, String>>, Error> {
    let mut request = v1::WatchConfigurationRequest::default();
    request.capabilities = capabilities::declared();
    let stream = match client.watch_configuration(request).await {
        // A cluster with such a node has no prices, and no connection that needs a capability.
        Err(error) if error.is_unknown_method() => {
            let stream = client
                .watch_connections(v1::WatchConnectionsRequest {})
                .await?;
            stream.map_ok(without_prices).right_stream()
        }
        stream => stream?.left_stream(),
    };
    Ok(stream.map_err(|status| status.message().to_owned()).boxed())
}

pub(super) fn without_prices(
    registry: v1::WatchConnectionsResponse,
) -> v1::WatchConfigurationResponse {
    let mut message = v1::WatchConfigurationResponse::default();
    message.registry = Some(registry);
    message
}
