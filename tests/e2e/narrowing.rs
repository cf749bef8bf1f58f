//! A request for less never yields more: every interface honours or refuses each parameter that narrows
//! a token or states a requirement.

use std::{collections::HashMap, fs, process::Command};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use chancery_client::{Identity, v1};
use chancery_tests::{
    agent::{AUDIENCE, mint_request},
    chancery::{binary, run, succeed},
    cluster::{Cluster, ISSUER, long_retries},
    delegation::{signed_in, trust_people},
    oauth::{ask, body},
    platform::{IdentityProvider, now_s},
    until::until,
};
use serde_json::{Value, json};

use crate::workload_agent::WorkloadAgent;

const GRANT_TYPE: &str = "grant_type=urn:ietf:params:oauth:grant-type";
const FORM: &str = "content-type: application/x-www-form-urlencoded\r\n";
/// The URL-encoded form of `[{"type":"tool_call","tool":"pay"}]`.
const DETAILS: &str =
    "authorization_details=%5B%7B%22type%22:%22tool_call%22,%22tool%22:%22pay%22%7D%5D";

/// A way to send a parameter with a request for a token.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Issuing {
    ClientCredentials,
    Exchange,
    PersonAssertion,
    WorkloadAssertion,
    /// In the query of a `POST /oauth/token`.
    NodeQuery,
    SocketForm,
    SocketQuery,
    SocketQueryOfPost,
    SocketFormOfGet,
}
use Issuing::*;

const GRANT_TYPES: &[Issuing] = &[
    ClientCredentials,
    Exchange,
    PersonAssertion,
    WorkloadAssertion,
];
const SOCKET: &[Issuing] = &[SocketForm, SocketQuery, SocketQueryOfPost, SocketFormOfGet];

/// One node and a workload agent, with callers that are granted `ledger:read` and `ledger:write`.
struct Fixture {
    workload: WorkloadAgent,
    cluster: Cluster,
    billing: Identity,
    ledger: Identity,
    /// A token of the agent `boss` that `billing` may exchange.
    of_agent: String,
    of_person: String,
    of_workload: String,
}

impl Fixture {
    async fn start() -> Self {
        let cluster = Cluster::of(1).await;
        let (company, jobs) = (
            IdentityProvider::start().await,
            IdentityProvider::start().await,
        );
        let home = cluster.path();
        let operate = |words: &str, last: &str| {
            let mut arguments: Vec<_> = words.split(' ').collect();
            arguments.extend([last, "--profile", "profile"]);
            succeed(&home, &arguments);
        };
        let grant = format!("{AUDIENCE} ledger:read ledger:write bearer");
        operate("owner add", "team");
        for name in ["boss", "billing"] {
            operate("agent key", name);
            let key = format!("--public-key {name}/identity.pub");
            operate(
                &format!("agent register {name} --owner team {key} --grant"),
                &grant,
            );
        }
        operate("service key", "ledger");
        operate(
            "service add ledger --public-key ledger/identity.pub --audience",
            AUDIENCE,
        );
        trust_people(&cluster, &company, "billing");
        operate("grant-set put staff --grant", &grant);
        operate("allow ci", &grant);
        fs::write(home.join("jobs.jwks"), jobs.jwks()).unwrap();
        let put = format!(
            "platform put jobs --issuer {} --key-set jobs.jwks --rule",
            jobs.url
        );
        operate(&put, "ci client_id=nightly");

        let mint = format!(
            "token mint --profile boss --audience {AUDIENCE} --scope ledger:read --scope ledger:write \
             --bearer --may-act billing --out token"
        );
        succeed(&home, &mint.split(' ').collect::<Vec<_>>());
        let mut command = Command::new(binary());
        command.args(["workload", "billing", "ledger", "--socket", "socket"]);
        command.current_dir(&home);
        let identity = |name: &str| Identity::from_file(&home.join(name).join("identity.key"));
        let scene = Self {
            workload: WorkloadAgent::start(command, home.join("socket")),
            billing: identity("billing").unwrap(),
            ledger: identity("ledger").unwrap(),
            of_agent: fs::read_to_string(home.join("token")).unwrap(),
            of_person: signed_in(&company, "ann"),
            of_workload: jobs.sign(&json!({
                "iss": jobs.url, "aud": ISSUER, "client_id": "nightly", "iat": now_s(), "exp": now_s() + 300,
            })),
            cluster,
        };
        until("the workload agent served", || async {
            let (_, identity) = scene.workload.http("GET /identity", "", "")?;
            (identity["agent"].is_string() && identity["verifies"] == true).then_some(())
        })
        .await;
        scene
    }

    async fn post(&self, who: Option<&Identity>, path: &str, form: &str) -> (u16, Value) {
        // A node throttles a caller after many refusals.
        until("the node answered", || async {
            let answer = ask(&self.cluster, 0, who, path, form).await;
            (answer.status < 429).then(|| (answer.status, body(&answer)))
        })
        .await
    }

    /// Requests a token through `interface` with the extra `parameter`. Returns the status and
    /// body.
    async fn request(&self, interface: Issuing, parameter: &str) -> (u16, Value) {
        let resource = format!("resource={AUDIENCE}");
        let both = format!("{resource}&{parameter}");
        let node = async |who, query: &str, form: String| {
            self.post(who, &format!("/oauth/token{query}"), &form).await
        };
        let socket = |request: &str, form: &str| self.workload.http(request, FORM, form).unwrap();
        let (client, own) = (Some(&self.billing), "grant_type=client_credentials");
        let assertion = |token| format!("{GRANT_TYPE}:jwt-bearer&assertion={token}&{both}");
        match interface {
            ClientCredentials => node(client, "", format!("{own}&{both}")).await,
            Exchange => {
                let subject = format!("subject_token_type=jwt&subject_token={}", self.of_agent);
                node(
                    client,
                    "",
                    format!("{GRANT_TYPE}:token-exchange&{subject}&{both}"),
                )
                .await
            }
            PersonAssertion => node(client, "", assertion(&self.of_person)).await,
            WorkloadAssertion => node(None, "", assertion(&self.of_workload)).await,
            NodeQuery => {
                node(
                    client,
                    &format!("?{parameter}"),
                    format!("{own}&{resource}"),
                )
                .await
            }
            SocketForm => socket("POST /token", &both),
            SocketQuery => socket(&format!("GET /token?{both}"), ""),
            SocketQueryOfPost => socket(&format!("POST /token?{parameter}"), &resource),
            SocketFormOfGet => socket(&format!("GET /token?{resource}"), parameter),
        }
    }
}

fn claims(answer: &Value) -> Value {
    let payload = answer["access_token"].as_str().unwrap().split('.').nth(1);
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(payload.unwrap()).unwrap()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_interface_honours_or_refuses_each_token_restriction() {
    let scene = Fixture::start().await;
    oauth_parameters(&scene).await;
    requirements(&scene).await;
    grpc_fields(&scene).await;
    command_line_options(&scene);
}

async fn oauth_parameters(scene: &Fixture) {
    let all = [GRANT_TYPES, SOCKET, &[NodeQuery]].concat();
    let forms = [GRANT_TYPES, SOCKET].concat();
    let subject_token = format!("subject_token={}", scene.of_agent);
    let assertion = format!("assertion={}", scene.of_person);
    let other_type = DETAILS.replace("tool_call", "payment");
    let everything = json!({ "scope": "ledger:read ledger:write" });
    let details = json!({ "authorization_details": [{ "type": "tool_call", "tool": "pay" }] });
    // The parameter, the interfaces that honour it, and the claims that it leads to. All others refuse it.
    let honoured = [
        ("", &*all, everything.clone()),
        // RFC 6749 §3.2: an empty parameter is an omitted one, and a node ignores unknown ones.
        ("scope=", &all, everything.clone()),
        ("trace=1", &[GRANT_TYPES, &[NodeQuery]].concat(), everything),
        (
            "scope=ledger:read",
            &forms,
            json!({ "scope": "ledger:read" }),
        ),
        (DETAILS, GRANT_TYPES, details),
        (&subject_token, &[SocketForm, SocketFormOfGet], json!({})),
        ("may_act=boss", &forms, json!({})),
    ];
    let refused = [
        "scopes=ledger:read",
        "Scope=ledger:read",
        "scope%5B%5D=ledger:read",
        "scope=ledger:read&scope=ledger:write",
        "resource=https://ledger.example/v2",
        "audience=https://ledger.example/v2",
        "authorization_details=%5B%5D",
        &other_type,
        &assertion,
        "actor_token=a.b.c",
        "may_act=a+b",
        "mayAct=boss",
        "expires_in=5",
        "ttl=5",
        "dpop_jkt=0ZcOCORZNYy-DWpqq30jZyJGHTN0d2HglBV3uiguA4I",
    ];
    let refused = refused.map(|parameter| (parameter, &[][..], Value::Null));
    for (parameter, honouring, expected) in honoured.into_iter().chain(refused) {
        for &interface in &all {
            let (status, answer) = scene.request(interface, parameter).await;
            let context = format!("{parameter} at {interface:?}: {answer}");
            if !honouring.contains(&interface) {
                assert_eq!(status, 400, "{context}");
                continue;
            }
            assert_eq!(status, 200, "{context}");
            for (name, value) in expected.as_object().unwrap() {
                assert_eq!(claims(&answer)[name], *value, "{context}");
                assert_eq!(answer[name], *value, "{context}");
            }
        }
    }
    for parameter in [
        "authorization_details=",
        "subject_token=",
        "requested_token_type=urn:ietf:params:oauth:token-type:txn_token",
    ] {
        for &interface in &forms {
            let (status, answer) = scene.request(interface, parameter).await;
            assert_eq!(status, 400, "{parameter} at {interface:?}: {answer}");
        }
    }
    let (_, answer) = scene.request(ClientCredentials, &other_type).await;
    assert_eq!(answer["error"], "invalid_authorization_details");
    let request = format!("GET /token?resource={AUDIENCE}");
    let with_proof = scene.workload.http(&request, "dpop: a.b.c\r\n", "");
    assert_eq!(with_proof.unwrap().0, 400);
}

/// Checks that every verification interface refuses a token when a requirement is unmet or
/// misspelt.
async fn requirements(scene: &Fixture) {
    let (_, answer) = scene.request(SocketForm, "scope=ledger:read").await;
    let (token, workload) = (answer["access_token"].as_str().unwrap(), &scene.workload);
    let verify = |query: &str, body: &Value| {
        let json = "content-type: application/json\r\n";
        let request = format!("POST /verify{query}");
        workload.http(&request, json, &body.to_string()).unwrap().0
    };
    let plain = json!({ "token": token, "resource": AUDIENCE });
    until("tokens were verified", || async {
        (verify("", &plain) == 200).then_some(())
    })
    .await;
    for (name, value, passes) in [
        ("scope", "ledger:read", true),
        ("scope", "ledger:write", false),
        ("scopes", "ledger:write", false),
        ("Scope", "ledger:write", false),
        ("audience", "https://ledger.example/v2", false),
        ("tools", "pay", false),
    ] {
        let query = format!("resource={AUDIENCE}&{name}={value}");
        let bearer = format!("authorization: Bearer {token}\r\n");
        let auth = workload.http(&format!("GET /auth?{query}"), &bearer, "");
        let mut question = plain.clone();
        question[name] = value.into();
        let route = [("resource", AUDIENCE), (name, value)];
        let route = HashMap::from(route.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let form = format!("token={token}&{query}");
        let introspected = scene.post(Some(&scene.ledger), "/oauth/introspect", &form);
        for (interface, passed) in [
            ("/auth", auth.unwrap().0 == 204),
            ("/verify", verify("", &question) == 200),
            ("ext_authz", workload.allows(token, route).await),
            ("introspection", introspected.await.1["active"] == true),
        ] {
            assert_eq!(passed, passes, "{name}={value} at {interface}");
        }
    }
    assert_eq!(verify("?scope=ledger:write", &plain), 422);
}

async fn grpc_fields(scene: &Fixture) {
    let key = scene.cluster.path().join("billing/identity.key");
    let identity = Identity::from_file(&key).unwrap();
    let client = scene.cluster.client(&[0], Some(identity), long_retries());
    let two_audiences = v1::MintRequest {
        limited_audience: "https://ledger.example/v2".to_owned(),
        ..mint_request()
    };
    let values_and_range = v1::MintRequest {
        tool_calls: vec![v1::ToolCalls {
            tool: "pay".to_owned(),
            arguments: vec![v1::ArgumentLimit {
                name: "amount".to_owned(),
                one_of: vec!["500".to_owned()],
                minimum: 0,
                maximum: 5,
            }],
            ..v1::ToolCalls::default()
        }],
        ..mint_request()
    };
    let rows = [
        (mint_request(), true),
        (two_audiences, false),
        (values_and_range, false),
    ];
    for (request, is_served) in rows {
        let exchanged = client.exchange(&scene.of_agent, request.clone()).await;
        assert_eq!(exchanged.is_ok(), is_served, "{exchanged:?}");
        let minted = client.mint(request).await;
        assert_eq!(minted.is_ok(), is_served, "{minted:?}");
    }
    for (audiences, spiffe_id, is_served) in [
        (&[AUDIENCE][..], "", true),
        (&[], "", false),
        (&[AUDIENCE, "https://ledger.example/v2"], "", false),
        (&[AUDIENCE], "spiffe://test.example/boss", false),
    ] {
        let svid = scene.workload.jwt_svid(audiences, spiffe_id).await;
        assert_eq!(svid.is_ok(), is_served, "{audiences:?} {spiffe_id}");
    }
}

fn command_line_options(scene: &Fixture) {
    let mint = format!("token mint --profile billing --audience {AUDIENCE} --scope ledger:read");
    let exchange = "token exchange token --profile billing";
    let redeem = format!("token redeem token --profile ledger --audience {AUDIENCE}");
    let twice = "--request GET /a --request GET /b";
    for (command, options, exit_code) in [
        (&*mint, "--ttl 1s --request GET /a", 0),
        (&mint, "--ttl 0s", 2),
        (&mint, twice, 2),
        (exchange, "--ttl 0s", 2),
        (exchange, twice, 2),
        (&redeem, twice, 2),
    ] {
        let arguments: Vec<_> = command.split(' ').chain(options.split(' ')).collect();
        let status = run(&scene.cluster.path(), &arguments).status;
        assert_eq!(status.code(), Some(exit_code), "{command} {options}");
    }
}
