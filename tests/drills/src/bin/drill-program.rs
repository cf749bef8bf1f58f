//! The Rust client and service of `make drill NAME=surroundings`: `drill-program MODE PROFILE URL`.

use std::{error::Error, time::Duration};

use axum::{Router, routing::get};
use chancery_client::{
    Client, Expectations, Proof, Protect, Rejected, TokenPolicy, TokenSource, Verifier,
    VerifierConfig, v1,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

const REPLICAS: usize = 500;

type Outcome<T> = Result<T, Box<dyn Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let arguments = Vec::from_iter(std::env::args());
    let [_, mode, profile, url] = &arguments[..] else {
        return Err("usage: drill-program client|service|replicas PROFILE URL".into());
    };
    let address = url.trim_start_matches("http://");
    match mode.as_str() {
        "client" => {
            let request = v1::MintRequest {
                audience: url.clone(),
                scopes: vec!["read".to_owned()],
                bearer: true,
                ..v1::MintRequest::default()
            };
            let client = Client::from_profile(profile)?;
            let tokens = TokenSource::new(client, request, TokenPolicy::default());
            loop {
                let outcome = call(&tokens, address).await;
                println!("call: {}", outcome.unwrap_or_else(|it| it.to_string()));
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        "service" => {
            let protect = Protect::new(follow(profile).await?, url.parse()?);
            let app = Router::new().route("/", get(async || ())).layer(protect);
            Ok(axum::serve(TcpListener::bind(address).await?, app).await?)
        }
        _ => replicas(profile, &Expectations::of(url.parse()?)).await,
    }
}

/// Calls the service at `address` with a token, and returns the HTTP status code.
async fn call(tokens: &TokenSource, address: &str) -> Outcome<String> {
    let token = &tokens.token().await?.token;
    let (mut tcp, mut response) = (TcpStream::connect(address).await?, String::new());
    let request = format!("GET / HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
    tcp.write_all(request.as_bytes()).await?;
    tcp.read_to_string(&mut response).await?;
    Ok(response.split(' ').nth(1).unwrap_or_default().to_owned())
}

async fn follow(profile: &str) -> Outcome<Verifier> {
    let verifier = Verifier::follow(&Client::from_profile(profile)?, VerifierConfig::default());
    verifier.ready(Duration::from_secs(10)).await?;
    Ok(verifier)
}

/// For each token on standard input, prints how many verifiers accept it and how many refuse it.
async fn replicas(profile: &str, expected: &Expectations) -> Outcome<()> {
    let mut verifiers = Vec::new();
    for _ in 0..REPLICAS {
        verifiers.push(follow(profile).await?);
    }
    println!("ready");
    while let Some(token) = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await? {
        let (token, mut accepted, mut refused) = (token?, 0, 0);
        for verifier in &verifiers {
            match verifier.verify(&token, expected, &Proof::default()).await {
                Ok(_) => accepted += 1,
                Err(Rejected::Refused(_)) => refused += 1,
                Err(_) => {}
            }
        }
        println!("{accepted} {refused}");
    }
    Ok(())
}
