//! The fallback price that a personal cluster charges for a model that is too new to be in its
//! price list.

use chancery_admin::{
    Failure, Reporter,
    connection::{Registry, definition::hosts_of, delivery},
    price::{Stored, import_missing},
    write::WriteRequest,
};
use chancery_budget::{
    DOLLAR,
    prices::{
        Prices,
        edit::{self, Overlay},
    },
};
use chancery_client::{Client, v1::PriceItem};

/// The fallback prices per million input tokens and per million output tokens. Few models cost
/// more.
pub(crate) const FALLBACK: [u64; 2] = [10 * DOLLAR, 50 * DOLLAR];
/// This API reports each call's cost in its response, so it needs no fallback price.
const ROUTER: &str = "openrouter.ai";

/// Sets the fallback price, unless the connection has one or has only prices that were set by hand.
pub(crate) async fn set_fallback(
    client: &Client,
    connection: &str,
    notes: &dyn Reporter,
) -> Result<(), Failure> {
    let registry = Registry::read(client, String::new()).await?;
    let spec = registry.spec(connection)?;
    import_missing(client, &[spec], notes).await;
    let stored = Stored::read(client, connection, String::new()).await?;
    let mut next = stored.list.clone();
    if next.models.iter().all(|it| it.is_manual)
        || next.models.iter().any(|it| it.name == "*")
        || hosts_of(spec).iter().any(|it| it == ROUTER)
    {
        return Ok(());
    }
    let [input, output] = FALLBACK;
    let overlay = Overlay {
        // Price cached input separately, because most of a coding agent's input is read from the
        // cache.
        prices: vec![
            (PriceItem::Input, input),
            (PriceItem::Cached, input / 10),
            (PriceItem::CacheWrite, input + input / 4),
            (PriceItem::Output, output),
        ],
        ..Overlay::default()
    };
    edit::set(&mut next.models, "*", &overlay, &Prices::default()).map_err(Failure::refused)?;
    if let Some(request) = stored.request(next, notes)? {
        let written = WriteRequest::step("chancery run")?
            .send(client.send(request))
            .await?;
        let token = written.committed.unwrap_or_default().consistency_token;
        delivery::report(&delivery::wait_for_budget(client, &token).await?, notes)?;
    }
    Ok(())
}
