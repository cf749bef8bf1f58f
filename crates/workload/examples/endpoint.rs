//! A minimal workload agent: `endpoint SOCKET PROFILE…`, with the profile of an agent, of a
//! service, or of both.

use std::error::Error;

use chancery_client::{Client, v1};
use chancery_workload::{Access, Identities, SocketFile, serve};
use tokio_util::sync::CancellationToken;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let socket = arguments.next().ok_or("usage: endpoint SOCKET PROFILE…")?;
    let (mut agent, mut service) = (None, None);
    for profile in arguments {
        let client = Client::from_profile(&profile)?;
        if is_agent(&client).await? {
            agent = Some(client);
        } else {
            service = Some(client);
        }
    }
    let identities = Identities::of(agent, service.as_ref());
    let (_file, listener) = SocketFile::bind(socket.as_ref(), 0o600)?;
    println!("{socket}");
    serve(
        listener,
        Access::of([]),
        identities,
        CancellationToken::new(),
    )
    .await?;
    Ok(())
}

async fn is_agent(client: &Client) -> Result<bool, chancery_client::Error> {
    Ok(client
        .who_am_i(v1::WhoAmIRequest::default())
        .await?
        .principal
        .starts_with("agent:"))
}
