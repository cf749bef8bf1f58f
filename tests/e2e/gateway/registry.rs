//! Gateways and connections in the registry, through the SDK. No gateway process runs here.

use chancery_client::{Client, Error, Identity, v1};
use chancery_connection::{Authority, SealingKey};
use chancery_credential::UnverifiedToken;
use chancery_tests::{
    agent::{AUDIENCE, Agent, OWNER, add_owner, register},
    calls::{batch, entry, report},
    chancery::succeed,
    cluster::{Cluster, TRUST_DOMAIN, long_retries},
    service::Service,
    until::until,
};

pub(super) const GITHUB: &str = "connection:github";
const SECRET: &[u8] = b"the upstream's key";

/// A connection specification with unsorted lists, and with every field set except the provider.
pub(super) fn spec(name: &str) -> v1::ConnectionSpec {
    use v1::upstream::Credential::{BasicUser, Header, QueryParameter};
    let upstream = |host: &str, port, credential| v1::Upstream {
        host: host.to_owned(),
        port,
        credential: Some(credential),
    };
    let header = v1::HeaderCredential {
        name: "authorization".to_owned(),
        prefix: "Bearer ".to_owned(),
    };
    v1::ConnectionSpec {
        name: name.to_owned(),
        upstreams: vec![
            upstream("z.test", 443, Header(header)),
            upstream("a.test", 8443, BasicUser(String::new())),
            upstream("127.0.0.1", 1, QueryParameter("key".to_owned())),
        ],
        mcp_path: "/mcp/".to_owned(),
        error_format: "github".to_owned(),
        key_variables: vec!["Z_TOKEN".to_owned(), "A_KEY".to_owned()],
        placeholder_prefix: "ghp_".to_owned(),
        base_url_variable: "API_URL".to_owned(),
        base_url_path: "/v1".to_owned(),
        provider: None,
        ..Default::default()
    }
}

pub(super) fn sealed(key: &SealingKey, spec: v1::ConnectionSpec) -> v1::PutConnectionRequest {
    v1::PutConnectionRequest {
        secret: Some(key.public().seal(TRUST_DOMAIN, &spec, SECRET).unwrap()),
        spec: Some(spec),
        ..Default::default()
    }
}

fn removal(name: &str) -> v1::RemoveConnectionRequest {
    v1::RemoveConnectionRequest {
        meta: None,
        name: name.to_owned(),
    }
}

pub(super) fn gateway(identity: &Identity) -> v1::PutGatewayRequest {
    v1::PutGatewayRequest {
        meta: None,
        name: "edge".to_owned(),
        public_keys: vec![identity.public_key().to_vec()],
        addresses: vec!["127.0.0.1:1".to_owned()],
    }
}

pub(super) fn client_of(cluster: &Cluster, position: usize, identity: &Identity) -> Client {
    let certificate = identity.certificate_pem();
    let copy = Identity::from_pem(&identity.private_key_pem(), Some(&certificate)).unwrap();
    cluster.client(&[position], Some(copy), long_retries())
}

/// An agent with one rule at `audience`.
pub(super) async fn agent(cluster: &Cluster, name: &str, audience: &str) -> Agent {
    add_owner(&cluster.operator(), OWNER).await;
    let agent = Agent::unregistered(name, OWNER);
    let mut spec = agent.spec();
    spec.grants = vec![v1::Grant {
        limited_audience: audience.to_owned(),
        bearer: true,
        tool_calls: vec![v1::ToolCalls {
            tool: "/repos/*".to_owned(),
            ..Default::default()
        }],
        ..Default::default()
    }];
    register(&cluster.operator(), spec).await.unwrap();
    agent
}

async fn mint(client: &Client) -> Result<String, Error> {
    let request = v1::MintRequest {
        audience: GITHUB.to_owned(),
        bearer: true,
        ..Default::default()
    };
    client.mint(request).await.map(|minted| minted.token)
}

async fn verify(client: &Client, token: &str, audience: &str) -> Result<String, Error> {
    let request = v1::VerifyRequest {
        token: token.to_owned(),
        audience: audience.to_owned(),
        ..Default::default()
    };
    client
        .verify_token(request)
        .await
        .map(|response| response.reason)
}

async fn list(client: &Client) -> v1::ListConnectionsResponse {
    client.list_connections(Default::default()).await.unwrap()
}

#[track_caller]
pub(super) fn assert_refused<T>(outcome: Result<T, Error>, reason: &str) -> Error {
    let Err(error) = outcome else {
        panic!("not refused with {reason}");
    };
    assert_eq!(error.reason(), Some(reason), "{error}");
    error
}

/// A gateway's stream of connections and budgets.
pub(super) struct Watch(tonic::Streaming<v1::WatchConfigurationResponse>);

impl Watch {
    pub(super) async fn open(client: &Client) -> Result<Self, Error> {
        client
            .send(v1::WatchConfigurationRequest::default())
            .await
            .map(Self)
    }

    pub(super) async fn next(&mut self) -> v1::WatchConnectionsResponse {
        self.0.message().await.unwrap().unwrap().registry.unwrap()
    }
}

/// Checks that the connection's secret decrypts, and that a gateway would accept the token's
/// revision.
#[track_caller]
fn assert_usable(message: &v1::WatchConnectionsResponse, key: &SealingKey, token: &str) {
    let [connection] = &message.connections[..] else {
        panic!("{message:?}");
    };
    let (spec, secret) = (
        connection.spec.clone().unwrap(),
        connection.secret.clone().unwrap(),
    );
    let opened = key.open(&message.trust_domain, &spec, &secret);
    assert_eq!(*opened.unwrap(), SECRET);
    let revision = UnverifiedToken::parse(token).unwrap().claims().rev;
    assert!(revision.0 >= connection.created_revision);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_admins_edit_connections_only_gateways_get_secrets_and_only_exact_grants_mint() {
    let cluster = Cluster::of(1).await;
    let (admin, key) = (cluster.operator(), SealingKey::generate().unwrap());
    let [edge, next, rita] = [(); 3].map(|()| Identity::generate().unwrap());
    let add_registrar = admin.add_operator(v1::AddOperatorRequest {
        name: "rita".to_owned(),
        roles: vec![v1::Role::Registrar.into()],
        public_keys: vec![rita.public_key().to_vec()],
        ..Default::default()
    });
    add_registrar.await.unwrap();
    let registrar = client_of(&cluster, 0, &rita);
    let service = Service::register(&cluster, "ledger").await;
    let service = service.at(&cluster, &[0]);
    let wild = agent(&cluster, "wild", "*").await.at(&cluster, &[0]);
    let triage = agent(&cluster, "triage", GITHUB).await;
    let (triage_id, triage) = (triage.id.clone(), triage.at(&cluster, &[0]));

    // Only admins manage gateways and connections, and a gateway is not listed as a service.
    let create = sealed(&key, spec("github"));
    let denied = "METHOD_NOT_PERMITTED";
    assert_refused(registrar.put_gateway(gateway(&edge)).await, denied);
    assert_refused(registrar.put_connection(create.clone()).await, denied);
    admin.put_gateway(gateway(&edge)).await.unwrap();
    let as_service = registrar.remove_principal(v1::RemovePrincipalRequest {
        principal: Some(v1::remove_principal_request::Principal::Service(
            "edge".to_owned(),
        )),
        ..Default::default()
    });
    assert_refused(as_service.await, "SERVICE_IS_GATEWAY");
    let principals = registrar.list_principals(Default::default()).await.unwrap();
    assert_eq!(principals.principals.len(), 3, "{principals:?}");

    let edge = client_of(&cluster, 0, &edge);
    let mut watch = Watch::open(&edge).await.unwrap();
    assert!(watch.next().await.connections.is_empty());
    let under_wildcard = mint(&wild).await.unwrap();
    admin.put_connection(create.clone()).await.unwrap();
    let created = watch.next().await;

    // A wildcard grant gives no access to the connection.
    let refused = assert_refused(mint(&wild).await, "NOT_GRANTED");
    assert!(
        refused.to_string().contains("connection:github GET /"),
        "{refused}"
    );
    let earlier = UnverifiedToken::parse(&under_wildcard)
        .unwrap()
        .claims()
        .rev;
    assert!(earlier.0 < created.connections[0].created_revision);
    let token = mint(&triage).await.unwrap();
    assert_usable(&created, &key, &token);

    // The ciphertext goes to gateways only.
    let by_service = Watch::open(&service).await;
    assert_refused(by_service, "NOT_A_GATEWAY");
    for other in [&admin, &triage] {
        assert_refused(Watch::open(other).await, denied);
        let listed = list(other).await;
        assert_eq!(listed.connections[0].spec, create.spec);
        assert!(
            listed.connections[0]
                .secret
                .as_ref()
                .unwrap()
                .ciphertext
                .is_empty()
        );
        assert_eq!(listed.gateways[0].addresses, ["127.0.0.1:1"]);
    }
    assert!(list(&wild).await.connections.is_empty());
    let history = admin.list_history(v1::ListHistoryRequest {
        about: GITHUB.to_owned(),
        ..Default::default()
    });
    let details = &history.await.unwrap().entries[0].details;
    assert!(
        details.contains("z.test:443") && details.contains(&key.public().id()),
        "{details}"
    );

    // A gateway serves the audiences of connections, and no others.
    assert_eq!(verify(&edge, &token, GITHUB).await.unwrap(), "");
    assert_refused(verify(&edge, &token, AUDIENCE).await, "OTHER_AUDIENCE");
    let mut calls = [(); 2].map(|()| entry(&triage_id, "id", "/repos/*"));
    GITHUB.clone_into(&mut calls[0].token.as_mut().unwrap().audience);
    for (reporter, foreign) in [(&edge, AUDIENCE), (&service, GITHUB)] {
        let reported = report(reporter, &batch(1, calls.to_vec())).await.unwrap();
        assert_eq!(reported.refused_audiences, [foreign]);
    }

    // A new secret keeps the tokens, and a removal revokes them.
    let rotate = v1::PutConnectionRequest {
        replaces_revision: created.connections[0].changed_revision,
        ..sealed(&key, spec("github"))
    };
    admin.put_connection(rotate.clone()).await.unwrap();
    let rotated = watch.next().await;
    assert_eq!(rotated.connections[0].secret, rotate.secret);
    assert_usable(&rotated, &key, &token);
    assert_refused(admin.put_connection(rotate).await, "CONNECTION_CHANGED");
    assert_eq!(verify(&edge, &token, GITHUB).await.unwrap(), "");
    admin.remove_connection(removal("github")).await.unwrap();
    assert!(watch.next().await.connections.is_empty());
    assert_eq!(
        verify(&edge, &token, GITHUB).await.unwrap(),
        "GRANT_SET_REVOKED"
    );
    assert_refused(mint(&triage).await, "CONNECTION_REMOVED");

    // The stream ends when its key is replaced.
    admin.put_gateway(gateway(&next)).await.unwrap();
    assert_eq!(
        watch.0.message().await.unwrap_err().code(),
        tonic::Code::Unauthenticated
    );

    // The cluster accepts exactly the hosts that a gateway reads as they are written.
    let (long_label, long_name) = ("a".repeat(64), ["a"; 128].join("."));
    let hosts =
        "a a-.b 1.a 10.0.0.1 010.0.0.1 1.2.3 a.1 0x7f.a a.0x7f a.0X7f A.b a.b. a..b a_b a:1 é";
    for (number, host) in hosts
        .split(' ')
        .chain(["", &long_label, &long_name])
        .enumerate()
    {
        let mut spec = spec(&format!("c{number}"));
        host.clone_into(&mut spec.upstreams[0].host);
        let is_canonical =
            Authority::of(&spec.upstreams[0]).is_ok_and(|authority| authority.host() == host);
        let outcome = admin.put_connection(sealed(&key, spec)).await;
        assert_eq!(outcome.is_ok(), is_canonical, "{host}: {outcome:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_its_gateways_connections_and_removed_names() {
    let mut cluster = Cluster::of(1).await;
    let (admin, key) = (cluster.operator(), SealingKey::generate().unwrap());
    let edge = Identity::generate().unwrap();
    admin.put_gateway(gateway(&edge)).await.unwrap();
    for name in ["old", "github"] {
        admin
            .put_connection(sealed(&key, spec(name)))
            .await
            .unwrap();
    }
    admin.remove_connection(removal("old")).await.unwrap();
    let triage = agent(&cluster, "triage", GITHUB).await;
    let home = cluster.path();
    let run = |line: &str| succeed(&home, &line.split(' ').collect::<Vec<_>>());
    run("backup key");
    run("backup create all.age --for backup.pub --profile profile");

    cluster.nodes[0].kill();
    let position = cluster.request();
    let node = &cluster.nodes[position];
    let (name, address, api, peer) = (&node.name, node.address, node.api(), node.peer());
    run(&format!(
        "restore all.age --key backup.key --ca ca --dir {name} --name {name} --san {address} \
         --api {api} --peer {peer} --profile profile"
    ));
    cluster.start(position).await;
    run("resume everything --reason restored --profile profile");

    let triage = triage.at(&cluster, &[position]);
    let token = until("the agent got a token", async || mint(&triage).await.ok()).await;
    let edge = client_of(&cluster, position, &edge);
    let mut watch = Watch::open(&edge).await.unwrap();
    assert_usable(&watch.next().await, &key, &token);
    let admin = client_of(&cluster, position, &cluster.operator_identity());
    let reuse = admin.put_connection(sealed(&key, spec("old"))).await;
    assert_refused(reuse, "CONNECTION_REMOVED");
}
