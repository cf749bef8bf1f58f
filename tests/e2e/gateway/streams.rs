//! Nodes authorize open streams again: before their tokens expire, and after a change to grants.

use chancery_client::v1;
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    gateway::{Caller, Deployment, WebSocket},
    until::until,
};

const API: &str = "connection:api WEBSOCKET /ws";
const BRIEF: &str = "connection:api WEBSOCKET /ws ttl=5s";
const WIKI: &str = "https://wiki.example read";

struct Stream {
    socket: WebSocket,
    /// A second gateway connection with the stream's token, to probe whether that is still valid.
    caller: Caller,
}

impl Stream {
    /// Opens a WebSocket with a token that has passed along this chain of agents.
    async fn open(deployment: &Deployment, chain: &[&Agent]) -> Self {
        let mut token = String::new();
        for (position, agent) in chain.iter().enumerate() {
            let delegate = chain.get(position + 1);
            let request = v1::MintRequest {
                audience: "connection:api".to_owned(),
                may_act: delegate.map(|it| it.id.clone()).unwrap_or_default(),
                ..v1::MintRequest::default()
            };
            let client = agent.at(&deployment.cluster, &[0]);
            token = match position {
                0 => client.mint(request).await.unwrap().token,
                _ => client.exchange(&token, request).await.unwrap().token,
            };
        }
        let (gateway, identity) = (&deployment.gateways[0], chain.last().unwrap().identity());
        let connect = || Caller::connect_http1(gateway, Some(&identity), &token, "/api/api.test");
        Self {
            socket: connect().await.websocket("/ws").await.unwrap(),
            caller: connect().await,
        }
    }

    async fn works(&mut self) -> bool {
        self.socket.send(b"ping").await.is_ok() && self.socket.receive().await.is_ok()
    }

    async fn token_expired(&self) {
        until("the token had expired", || async {
            (self.caller.get("/ws").await.status == 401).then_some(())
        })
        .await;
    }

    async fn ended(mut self) {
        let limit = std::time::Duration::from_secs(60);
        let received = tokio::time::timeout(limit, self.socket.receive()).await;
        assert!(received.expect("the stream stayed open").is_err());
    }
}

fn update(deployment: &Deployment, agent: &str, options: &[&str]) {
    deployment.succeed(&[&["agent", "update", agent, "--at-most=60"], options].concat());
}

#[tokio::test]
async fn a_stream_survives_removal_of_an_unrelated_grant_but_not_narrowing_or_revocation() {
    let deployment = Deployment::start(&[]).await;
    let lead = deployment.agent("lead", &[API, WIKI]).await;
    let helper = deployment.agent("helper", &[API, WIKI]).await;
    for name in ["lead", "helper"] {
        let mut stream = Stream::open(&deployment, &[&lead, &helper]).await;
        update(&deployment, name, &["--grant", API]);
        assert!(stream.works().await, "{name}");
        assert_eq!(stream.caller.get("/ws").await.status, 401);
        deployment.succeed(&["revoke", name, "--reason=test"]);
        assert!(!stream.works().await, "{name}");
    }
    let cuts: [(_, &[&str]); 4] = [
        ("lead", &["--grant", WIKI]),
        ("helper", &["--grant=connection:api WEBSOCKET /other"]),
        ("lead", &["--grant=connection:api WEBSOCKET /ws depth=0"]),
        ("helper", &["--grant", API, "--rate=1000"]),
    ];
    for (name, options) in cuts {
        let mut stream = Stream::open(&deployment, &[&lead, &helper]).await;
        update(&deployment, name, options);
        assert!(!stream.works().await, "{name} {options:?}");
        update(&deployment, name, &["--grant", API, "--grant", WIKI]);
    }
}

#[tokio::test]
async fn a_stream_survives_when_its_grant_moves_into_a_grant_set() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &[API]).await;
    deployment.succeed(&["grant-set", "put", "s", "--grant", API, "--grant", WIKI]);
    let mut stream = Stream::open(&deployment, &[&agent]).await;
    update(&deployment, "a", &["--no-grants", "--grant-set=s"]);
    deployment.succeed(&["grant-set", "put", "s", "--grant", API]);
    assert!(stream.works().await);
    deployment.succeed(&["revoke", "grant-set", "s", "--reason=test"]);
    assert!(!stream.works().await);
}

#[tokio::test]
async fn a_stream_survives_token_expiry_but_not_the_end_of_its_grant_or_registration() {
    let deployment = Deployment::start(&[]).await;
    let helper = deployment.agent("helper", &[BRIEF]).await;
    let mut persistent = Stream::open(&deployment, &[&helper]).await;
    let mut ending = Vec::new();
    for (name, change) in [
        ("a", "--no-grants"),
        ("b", "--expires=8s"),
        ("c", "--grant=connection:api WEBSOCKET /ws until=8s"),
    ] {
        let lead = deployment.agent(name, &[API]).await;
        ending.push(Stream::open(&deployment, &[&lead, &helper]).await);
        update(
            &deployment,
            name,
            &[change, "--keep-tokens", "--until=nodes"],
        );
    }
    for stream in ending {
        stream.ended().await;
    }
    persistent.token_expired().await;
    assert!(persistent.works().await);
}

#[tokio::test]
async fn a_stream_survives_key_rotation_and_the_removal_of_the_node_that_minted_its_token() {
    let deployment = Deployment::on(Cluster::of(3).await, 1, &[]).await;
    let agent = deployment.agent("a", &[BRIEF]).await;
    let mut stream = Stream::open(&deployment, &[&agent]).await;
    deployment.succeed(&["epoch", "rotate"]);
    deployment.succeed(&["gateway", "new-key", "g1"]);
    deployment.succeed(&["gateway", "reseal", "g1", "--to=g1/sealing-key.pub"]);
    let other = deployment.cluster.nodes[1].api();
    deployment.succeed(&["node", "remove", "1", "--reason=test", "--endpoint", &other]);
    // Once a later token has expired, the stream has needed one of the remaining nodes.
    stream.caller = deployment.caller(0, &agent, "api").await;
    stream.token_expired().await;
    assert!(stream.works().await);
}
