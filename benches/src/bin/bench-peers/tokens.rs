//! Compares token issuance on a few busy connections with the minimal server, SPIRE, and Vault or
//! `OpenBao`.

use chancery_benches::{
    closed_loop::{CONNECTIONS, load},
    minimal::Minimal,
    openbao::{self, OpenBao},
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio,
    },
    sample::Comparison,
    spire::{self, Spire},
};
use chancery_client::{
    Client,
    v1::{MintRequest, token_service_client::TokenServiceClient},
};
use chancery_tests::{
    agent::{AUDIENCE, Agent, mint_request},
    chancery::succeed,
    cluster::Cluster,
    node::LaunchOptions,
};
use tonic::transport::Channel;

use crate::{MINIMAL, OURS, SPAN, clusters, turns};

const ES256: &str = "ES256 tokens";
const ES256_AUDIENCE: &str = "https://ledger.example/es256";
const IN_FLIGHT: usize = 8;

#[tokio::main]
pub async fn compare(results: &mut Comparison) -> Vec<Ratio> {
    let (mut spire, mut vault, mut nodes) = (None, None, Vec::new());
    match Spire::start() {
        Some(server) => spire = Some((server.connections().await, server)),
        None => println!("  SPIRE is skipped: `spire-server` is not on the PATH"),
    }
    match OpenBao::start() {
        Some(server) => vault = Some((server.connections().await, server)),
        None => println!("  Vault is skipped: neither `vault` nor `bao` is on the PATH"),
    }
    let minimal = Minimal::start(&LaunchOptions::default());
    let of_minimal = connect(|| minimal.client(), ES256_AUDIENCE).await;
    let clusters = clusters(1).await;
    for (name, cluster) in &clusters {
        let process = [cluster.nodes[0].pid().unwrap()];
        nodes.push((name, process, callers(cluster).await));
    }
    for turn in turns(nodes.len()) {
        let (name, node, (eddsa, _)) = &nodes[turn];
        let sample = load(node, eddsa, IN_FLIGHT, SPAN, mint).await;
        results.add("EdDSA tokens", name, sample);
    }
    for turn in turns(nodes.len() + 3) {
        if let Some((name, node, (_, es256))) = nodes.get(turn) {
            results.add(ES256, name, load(node, es256, IN_FLIGHT, SPAN, mint).await);
        } else if let (0, Some((callers, server))) = (turn - nodes.len(), &spire) {
            let sample = load(&[server.process()], callers, IN_FLIGHT, SPAN, spire::mint).await;
            results.add(ES256, "SPIRE", sample);
        } else if let (1, Some((callers, server))) = (turn - nodes.len(), &vault) {
            let sample = load(&[server.process()], callers, IN_FLIGHT, SPAN, openbao::mint).await;
            results.add(ES256, server.name(), sample);
        } else if turn - nodes.len() == 2 {
            let sample = load(&[minimal.process()], &of_minimal, IN_FLIGHT, SPAN, mint).await;
            results.add(ES256, MINIMAL, sample);
        }
    }
    let targets = [
        ("token_cpu_spire_per_chancery", "SPIRE", 9.0),
        ("token_cpu_vault_per_chancery", "Vault", 13.0),
        ("token_cpu_openbao_per_chancery", "OpenBao", 15.0),
    ];
    let ratios = targets.into_iter().filter_map(|(name, peer, target)| {
        let pairs = results.pairs(ES256, [peer, OURS]);
        let rounds = pairs.iter().map(|(peer, ours)| peer.cpu_us / ours.cpu_us);
        let meaning = "that server's CPU time for an ES256 token / a node's";
        (!pairs.is_empty()).then(|| Ratio::of(name, meaning, AtLeast(target), rounds))
    });
    let rounds = results.pairs(ES256, [OURS, MINIMAL]).into_iter();
    let overhead = Ratio::of(
        "token_cpu_per_minimal",
        "a node's CPU time for an ES256 token / the minimal server's",
        AtMost(1.3),
        rounds.map(|(ours, minimal)| ours.cpu_us / minimal.cpu_us),
    );
    ratios.chain([overhead]).collect()
}

/// A connection of an agent, and the request that it repeats.
type Caller = (Channel, MintRequest);

/// Registers an agent, and returns its callers for `EdDSA` tokens and for ES256 tokens.
async fn callers(cluster: &Cluster) -> (Vec<Caller>, Vec<Caller>) {
    let put = ["audience", "put", ES256_AUDIENCE, "--algorithm", "ES256"];
    succeed(
        &cluster.path(),
        &[&put[..], &["--profile", "profile"]].concat(),
    );
    let agent = Agent::register(cluster, "billing").await;
    let client = || agent.at(cluster, &[0]);
    (
        connect(client, AUDIENCE).await,
        connect(client, ES256_AUDIENCE).await,
    )
}

/// Mints once on each connection, so that later requests carry a consistency token, as the SDK's do.
async fn connect(new_client: impl Fn() -> Client, audience: &str) -> Vec<Caller> {
    let mut callers = Vec::new();
    for _ in 0..CONNECTIONS {
        let client = new_client();
        let mut request = MintRequest {
            audience: audience.to_owned(),
            ..mint_request()
        };
        let first = client.mint(request.clone()).await.unwrap();
        request.min_revision = first.consistency_token;
        callers.push((client.channel().unwrap(), request));
    }
    callers
}

async fn mint((connection, request): Caller) {
    let minted = TokenServiceClient::new(connection).mint(request).await;
    assert!(!minted.unwrap().into_inner().token.is_empty());
}
