//! An HTTP service that serves only requests with a token:
//!
//! ```text
//! cargo run --example ledger -- 127.0.0.1:8080 127.0.0.1:7411 profile
//! ```
//!
//! `profile` is the directory of a service that is registered with `chancery service add`. It
//! contains `root.pem`, `identity.key` and `identity.pem`.

use std::{error::Error, fs, path::PathBuf, time::Duration};

use axum::{Extension, Router, http::StatusCode, routing::get};
use chancery_client::{
    Accepted, Client, Config, Identity, Protect, RetryPolicy, ToolCall, Verifier, VerifierConfig,
};

/// Routes behind `protect` are served only with a token for this audience and this scope.
pub fn app(verifier: Verifier) -> Result<Router, Box<dyn Error>> {
    let protect = Protect::new(verifier, "https://ledger.example/v1".parse()?)
        .with_scopes("ledger:read".parse()?);
    Ok(Router::new().route("/balance", get(balance)).layer(protect))
}

async fn balance(Extension(token): Extension<Accepted>) -> Result<String, StatusCode> {
    // The token may be limited to certain tools, so check that it allows this one.
    let call = ToolCall {
        tool: "ledger.balance",
        action: None,
        location: None,
        arguments: &Default::default(),
    };
    (token.check_tool_call(&call)).map_err(|_| StatusCode::FORBIDDEN)?;
    Ok(format!("{} may read the balance\n", token.sub))
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let mut next = |what| arguments.next().ok_or(what);
    let listen = next("missing argument: the address to listen on")?;
    let node = next("missing argument: a node's host:port")?;
    let profile = PathBuf::from(next("missing argument: the service's profile")?);
    let read = |name| fs::read_to_string(profile.join(name));

    let client = Client::new(Config {
        endpoints: vec![node],
        root: read("root.pem")?,
        identity: Some(Identity::from_pem(
            &read("identity.key")?,
            Some(&read("identity.pem")?),
        )?),
        retry: RetryPolicy::default(),
    })?
    .following_root(profile.join("root.pem"));
    let verifier = Verifier::follow(&client, VerifierConfig::default());
    verifier.ready(Duration::from_secs(10)).await?;
    let listener = tokio::net::TcpListener::bind(listen).await?;
    Ok(axum::serve(listener, app(verifier)?).await?)
}
