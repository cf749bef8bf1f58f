//! A program that uses everything public in the SDK of the first released commit, 9d3fb3d. It is
//! only compiled, not run: the test is that it compiles, without any deprecated item.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chancery_client::{
    Accepted, Attempt, BootTime, Channel, Client, ClientCertificate, Clock, Config, Error,
    Expectations, Idempotence, Identity, InvalidEndpoint, InvalidIdentity, MintStream, Minted,
    NotReady, Now, Proof, Protect, Protected, Reason, Refusal, Rejected, RetryPolicy, Standing,
    Statistics, SystemClock, TokenPolicy, TokenSource, Verifier, VerifierConfig, WhenStale,
    draw_request_id, meta, v1,
};
use chancery_credential::{Audience, CertificateThumbprint, KeyThumbprint, Scopes};
use tonic::codegen::http::Extensions;
use tower::Layer;
use v1::{
    agent_service_client::AgentServiceClient, cluster_service_client::ClusterServiceClient,
    token_service_client::TokenServiceClient,
};

fn identities() -> Result<Identity, InvalidIdentity> {
    let generated: Identity = Identity::generate()?;
    let (key, certificate) = (generated.private_key_pem(), generated.certificate_pem());
    let identity = Identity::from_pem(&key, Some(&certificate))?;
    let _: &[u8] = identity.public_key();
    let _: KeyThumbprint = identity.key_thumbprint();
    let _: CertificateThumbprint = identity.certificate_thumbprint();
    Ok(identity)
}

fn client(identity: Identity) -> Result<Client, InvalidEndpoint> {
    let retry = RetryPolicy {
        deadline: Duration::from_secs(10),
        try_timeout: Duration::from_secs(1),
        pause: Duration::from_millis(10),
        pause_max: Duration::from_millis(100),
    };
    Client::new(Config {
        endpoints: vec!["https://127.0.0.1:7411".to_owned()],
        root: String::new(),
        identity: Some(identity),
        retry,
    })
}

async fn mints(client: &Client) -> Result<(), Error> {
    let request = v1::MintRequest {
        audience: "https://ledger.example/v1".to_owned(),
        scopes: vec!["ledger:read".to_owned()],
        ..v1::MintRequest::default()
    };
    let minted: Minted = client.mint(request.clone()).await?;
    let _: (String, u64, Duration) = (minted.token, minted.expires_at, minted.lasts);
    let _: (String, String, bool) = (minted.token_id, minted.consistency_token, minted.settling);
    let mut stream: MintStream = client.mint_stream().await?;
    let _: u64 = stream.send(request.clone()).await?;
    let (_, answer): (u64, Result<Minted, Refusal>) = stream.receive().await?;
    drop(answer);
    let policy = TokenPolicy {
        refresh_from: 50,
        refresh_to: 75,
        first_pause: Duration::from_millis(50),
        longest_pause: Duration::from_secs(5),
    };
    let source = TokenSource::new(client.clone(), request, policy);
    let token: Arc<Minted> = source.token().await?;
    source.refused(&token);
    Ok(())
}

async fn orders(client: &Client) -> Result<v1::Enforcement, Error> {
    let drawn: v1::RequestId = draw_request_id()?;
    let mut meta: v1::CommandMeta = meta("a program")?.unwrap_or_default();
    meta.request_id = Some(drawn);
    let request = v1::SuspendRequest {
        meta: Some(meta),
        subject: Some(v1::Subject {
            subject: Some(v1::subject::Subject::Owner("payments".to_owned())),
        }),
    };
    let suspended: v1::SuspendResponse = client
        .call(Idempotence::Repeatable, |channel: Attempt| {
            let request = request.clone();
            async move { AgentServiceClient::new(channel).suspend(request).await }
        })
        .await?;
    let committed = suspended.committed.unwrap_or_default();
    let within = Duration::from_secs(5);
    let enforcement = client
        .await_enforced(&committed.consistency_token, v1::Wait::Verifiers, within)
        .await?;
    let _: v1::StatusResponse = client
        .call(Idempotence::Once, |channel| async move {
            ClusterServiceClient::new(channel)
                .status(v1::StatusRequest::default())
                .await
        })
        .await?;
    let channel: Option<Channel> = client.channel();
    drop(channel.map(TokenServiceClient::new));
    let Statistics {
        calls,
        failed_first_tries,
        retries,
        unanswered,
        ..
    } = client.statistics();
    assert!(calls + failed_first_tries + retries + unanswered < u64::MAX);
    Ok(enforcement)
}

fn why(error: &Error) -> Option<String> {
    let reason: Option<&str> = error.reason();
    drop(reason.map(str::to_owned));
    match error {
        Error::Refused(Refusal {
            code: tonic::Code::PermissionDenied,
            reason,
            message,
            remedy,
            retry_after: None,
        }) => Some(format!("{reason} {message} {remedy}")),
        Error::Unavailable { last, refusal } => refusal.is_none().then(|| last.clone()),
        Error::Unknown { last } | Error::StreamEnded(last) | Error::Entropy(last) => {
            Some(last.clone())
        }
        _ => None,
    }
}

async fn verifies(client: &Client, token: &str) -> Result<(), Box<dyn std::error::Error>> {
    let config = VerifierConfig {
        max_age: None,
        when_stale: WhenStale::AcceptOutsideThePromise {
            at_most: Duration::from_secs(1),
        },
        catch_up: Duration::from_millis(100),
        signatures_bytes: 1 << 20,
        clock: Arc::new(SystemClock),
    };
    let verifier = Verifier::follow(client, config);
    let ready: Result<(), NotReady> = verifier.ready(Duration::from_secs(1)).await;
    if let Err(NotReady { within, last }) = ready {
        return Err(format!("{within:?} {last}").into());
    }
    let audience: Audience = "https://ledger.example/v1".parse()?;
    let scopes: Scopes = "ledger:read".parse()?;
    let expected = Expectations {
        scopes: scopes.clone(),
        ..Expectations::of(audience.clone())
    };
    let proof = Proof::default();
    let judged: Result<Accepted, Rejected> = verifier.verify(token, &expected, &proof).await;
    match judged {
        Ok(accepted) => {
            let _ = (accepted.claims(), accepted.is_outside_the_promise());
            let Standing { revision, age } = accepted.standing();
            println!("{} {} {revision} {age:?}", accepted.sub, accepted.scope);
        }
        Err(Rejected::Refused(reason)) => println!("{}", Reason::code(&reason)),
        Err(Rejected::InsufficientScope(scope)) => println!("{scope}"),
        Err(Rejected::Stale | Rejected::Unsure) | Err(_) => {}
    }
    let _: Result<Accepted, Rejected> = verifier.verify_now(token, &expected, &proof);
    let _: (Option<Duration>, Option<Standing>) = (verifier.age(), verifier.standing());
    let _: u64 = verifier.broken_feeds();
    let _: (BootTime, Now) = (SystemClock::boot(), SystemClock.now());

    let found: fn(&Extensions) -> Option<CertificateThumbprint> =
        |extensions| extensions.get::<ClientCertificate>().map(|shown| shown.0);
    let protect = Protect::new(verifier, audience)
        .with_scopes(scopes)
        .with_certificate_from(found);
    let _: Protected<()> = protect.layer(());
    let _ = ClientCertificate::of(b"a certificate");
    Ok(())
}

#[test]
fn a_program_of_the_first_release_still_compiles() {
    let client = client(identities().unwrap());
    // A client needs a root certificate.
    assert!(client.is_err());
    let parts = HashMap::from([("mints", 1), ("orders", 2), ("verifies", 3), ("why", 4)]);
    let (_, _, _, _) = (mints, orders, verifies, why);
    assert_eq!(parts.len(), 4);
}
