//! The OAuth token endpoint: client authentication and the issued tokens.

use chancery_client::{DpopKey, Identity, meta, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent},
    chancery::succeed,
    cluster::{Cluster, ISSUER, long_retries},
    delegation::{APPLICATION, mint_request_for, signed_in, trust_people},
    enrolment::{keyless_agent, secret},
    oauth::{BY_ASSERTION, TOKEN_FORM, ask, ask_bound, assertion, body, keep_public_key, token},
    platform::{IdentityProvider, KEY_ID, now_s},
    stop::suspend,
    until::until,
};
use jsonwebtoken::{Algorithm, Header};
use serde_json::json as object;
use v1::subject::Subject;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_assertion_is_single_use_and_valid_only_for_this_cluster() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let identity = agent.identity();
    let assertion = |audience: &str| assertion(&identity, &agent.id, audience, now_s());
    let post = async |assertion: &str| {
        let form = format!("{TOKEN_FORM}{BY_ASSERTION}{assertion}");
        token(&cluster, None, &form).await
    };
    let (status, said) = post(&assertion(ISSUER)).await;
    assert_eq!(status, 401, "{said}");
    assert!(
        said.to_string().contains("chancery agent public-key"),
        "{said}"
    );

    keep_public_key(&cluster.operator(), &identity).await;
    let first = assertion(ISSUER);
    // This fails after authentication: the grant needs a key-bound token, and the client has no
    // certificate.
    let (status, said) = post(&first).await;
    assert_eq!(
        (status, &said["error"]),
        (400, &object!("invalid_request")),
        "{said}"
    );
    let (status, said) = post(&first).await;
    assert_eq!(status, 401);
    assert!(said.to_string().contains("already used"), "{said}");
    let (status, said) = post(&assertion("https://other.example")).await;
    assert_eq!(status, 401);
    assert!(said.to_string().contains("but must be"), "{said}");
    let (header, rest) = first.split_once('.').unwrap();
    let forged = format!("{header}.{}", rest.replacen('e', "f", 1));
    assert_eq!(post(&forged).await.0, 401);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_jags_client_and_resource_are_enforced_in_jwt_bearer_and_token_exchange() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "assistant").await;
    let company = IdentityProvider::start().await;
    trust_people(&cluster, &company, "assistant");
    let client = agent.identity();
    let id_jag = |client_id: &str, resource: &str| {
        let header = Header {
            typ: Some("oauth-id-jag+jwt".to_owned()),
            kid: Some(KEY_ID.to_owned()),
            ..Header::new(Algorithm::RS256)
        };
        let claims = object!({
            "iss": company.url, "aud": APPLICATION, "sub": "ann", "iat": now_s(), "exp": now_s() + 300,
            "client_id": client_id, "resource": resource, "scope": "ledger:read",
        });
        company.sign_with(&header, &claims)
    };
    let grant = "urn:ietf:params:oauth:grant-type";
    for kind in [
        format!("grant_type={grant}:jwt-bearer&assertion="),
        format!("grant_type={grant}:token-exchange&subject_token_type=x&subject_token="),
    ] {
        let exchange = async |id_jag: &str, more: &str| {
            let form = format!("{kind}{id_jag}{more}");
            let (status, said) = token(&cluster, Some(&client), &form).await;
            let error = said["error"].as_str().unwrap_or_default().to_owned();
            (status, error, said)
        };
        let own = id_jag("assistant", AUDIENCE);
        let (status, _, said) = exchange(&own, "").await;
        assert_eq!(
            (status, &said["scope"]),
            (200, &object!("ledger:read")),
            "{said}"
        );
        let other_client = id_jag("reports", AUDIENCE);
        let (_, error, said) = exchange(&other_client, "").await;
        assert_eq!(error, "invalid_grant", "{said}");
        let other_service = id_jag("assistant", "https://ledger.example/v2");
        let here = format!("&resource={AUDIENCE}&scope=ledger:read");
        let (_, error, said) = exchange(&other_service, &here).await;
        assert_eq!(error, "invalid_target", "{said}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_immediately_accepts_client_assertions_signed_with_a_new_key() {
    let cluster = Cluster::of(3).await;
    let agent = Agent::register(&cluster, "billing").await;
    let leader = cluster.leader(&[0, 1, 2]).await;
    keep_public_key(&cluster.operator(), &agent.identity()).await;
    let mut keys = agent.spec().public_keys;
    for _ in 0..10 {
        let next = Identity::generate().unwrap();
        keys.truncate(1);
        keys.push(next.public_key().to_vec());
        let request = v1::UpdateRequest {
            meta: meta("a test").unwrap(),
            agent: Some(v1::AgentSpec {
                public_keys: keys.clone(),
                ..agent.spec()
            }),
            ..v1::UpdateRequest::default()
        };
        let operator = cluster.operator_at(leader);
        operator.update_agent(request).await.unwrap();
        keep_public_key(&operator, &next).await;
        let form = format!(
            "{TOKEN_FORM}{BY_ASSERTION}{}",
            assertion(&next, &agent.id, ISSUER, now_s())
        );
        let asked = [0, 1, 2].map(|at| ask(&cluster, at, None, "/oauth/token", &form));
        for answer in futures::future::join_all(asked).await {
            // `invalid_request` shows that authentication passed: the client only lacks a
            // certificate to bind the token to.
            assert_eq!(body(&answer)["error"], "invalid_request", "{}", answer.body);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_that_has_moved_to_another_agent_signs_no_assertion_for_the_first() {
    let cluster = Cluster::of(1).await;
    let (agent, operator) = (
        Agent::register(&cluster, "billing").await,
        cluster.operator(),
    );
    let key = agent.identity();
    keep_public_key(&operator, &key).await;
    let error = async || {
        let signed = assertion(&key, &agent.id, ISSUER, now_s());
        let form = format!("{TOKEN_FORM}{BY_ASSERTION}{signed}");
        body(&ask(&cluster, 0, None, "/oauth/token", &form).await)["error"].take()
    };
    // The client is authenticated, and only lacks a certificate to bind the token to.
    assert_eq!(error().await, "invalid_request");
    let other = Agent::register(&cluster, "other").await;
    for (holder, key) in [(&agent, &Identity::generate().unwrap()), (&other, &key)] {
        let request = v1::UpdateRequest {
            meta: meta("a test").unwrap(),
            agent: Some(v1::AgentSpec {
                public_keys: vec![key.public_key().to_vec()],
                ..holder.spec()
            }),
            ..v1::UpdateRequest::default()
        };
        operator.update_agent(request).await.unwrap();
    }
    assert_eq!(error().await, "invalid_client");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_assertion_can_be_reused_after_a_dpop_nonce_challenge() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let identity = agent.identity();
    keep_public_key(&cluster.operator(), &identity).await;
    let (key, url) = (
        DpopKey::generate().unwrap(),
        format!("{ISSUER}/oauth/token"),
    );
    let proof = key.proof("POST", &url, None, None);
    let form = || {
        let signed = assertion(&identity, &agent.id, ISSUER, now_s());
        format!("{TOKEN_FORM}{BY_ASSERTION}{signed}")
    };
    // A newly started node refuses assertions that may predate its start.
    until("the node took assertions", || async {
        (token(&cluster, None, &form()).await.0 == 400).then_some(())
    })
    .await;
    let form = form();
    let first = ask_bound(&cluster, (0, None), &proof, &form).await;
    assert_eq!(body(&first)["error"], "use_dpop_nonce", "{}", first.body);
    let headers = first.headers.lines();
    let nonce = headers
        .filter_map(|line| line.strip_prefix("dpop-nonce: "))
        .next();
    let proof = key.proof("POST", &url, None, nonce);
    let twice = format!("{proof}\r\ndpop: {proof}");
    let unclear = ask_bound(&cluster, (0, None), &twice, &form).await;
    assert_eq!(
        body(&unclear)["error"],
        "invalid_dpop_proof",
        "{}",
        unclear.body
    );
    let elsewhere = key.proof("POST", ISSUER, None, nonce);
    let elsewhere = ask_bound(&cluster, (0, None), &elsewhere, &form).await;
    assert_eq!(
        body(&elsewhere)["error"],
        "invalid_dpop_proof",
        "it is not for this endpoint"
    );
    let second = ask_bound(&cluster, (0, None), &proof, &form).await;
    assert_eq!(body(&second)["token_type"], "DPoP", "{}", second.body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_only_node_answers_a_dpop_token_request_with_503() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let position = cluster.admit_as(&["--check-only"]);
    cluster.spawn(position);
    until("the node was fresh", || async {
        cluster.status(position).await.ok()?.fresh.then_some(())
    })
    .await;
    let key = DpopKey::generate().unwrap();
    let proof = key.proof("POST", &format!("{ISSUER}/oauth/token"), None, None);
    let client = agent.identity();
    let answer = ask_bound(&cluster, (position, Some(&client)), &proof, TOKEN_FORM).await;
    assert_eq!(answer.status, 503, "{}", answer.body);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_token_exchange_returns_the_matching_oauth_error_code() {
    let cluster = Cluster::of(1).await;
    let planner = Agent::register(&cluster, "planner").await;
    let tool = Agent::register(&cluster, "tool").await;
    let held = planner
        .at(&cluster, &[0])
        .mint(mint_request_for(&tool.id))
        .await;
    let held = held.unwrap().token;
    let exchange =
        "grant_type=urn:ietf:params:oauth:grant-type:token-exchange&subject_token_type=x";
    let client = tool.identity();
    for (asked, error) in [
        ("", ""),
        ("&resource=https://ledger.example/v2", "invalid_target"),
        ("&resource=https://mail.example", "invalid_target"),
        ("&scope=ledger:write", "invalid_scope"),
    ] {
        let form = format!("{exchange}&subject_token={held}{asked}");
        let (_, said) = token(&cluster, Some(&client), &form).await;
        assert_eq!(
            said["error"].as_str().unwrap_or_default(),
            error,
            "{asked}: {said}"
        );
    }

    let company = IdentityProvider::start().await;
    trust_people(&cluster, &company, "tool");
    let ann = signed_in(&company, "ann");
    let form = format!("{exchange}&subject_token={ann}&resource={AUDIENCE}&scope=ledger:read");
    assert_eq!(token(&cluster, Some(&client), &form).await.0, 200);
    let person = "spiffe://test.example/people/ann".to_owned();
    suspend(&cluster.operator(), Subject::Agent(person)).await;
    let (_, said) = token(&cluster, Some(&client), &form).await;
    assert_eq!(said["error"], "invalid_grant", "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_instance_key_cannot_be_stored_for_client_assertions() {
    let cluster = Cluster::of(1).await;
    let agent = keyless_agent(&cluster, "billing").await;
    let enrolment = secret(&cluster, &agent).await;
    let pod = Identity::generate().unwrap();
    let request = v1::KeepPublicKeyRequest {
        public_key: pod.public_key().to_vec(),
        ..v1::KeepPublicKeyRequest::default()
    };
    let process = cluster.client(&[0], Some(pod), long_retries());
    process.enrol(&enrolment, "a pod").await.unwrap();
    let operator = cluster.operator();
    let refused = operator.keep_public_key(request).await.unwrap_err();
    assert!(refused.to_string().contains("an instance"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_a_scope_gets_the_usable_scopes_or_invalid_scope() {
    let cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let (client, home) = (agent.identity(), cluster.path());
    let named_nothing = format!("grant_type=client_credentials&resource={AUDIENCE}");
    let (_, said) = token(&cluster, Some(&client), &named_nothing).await;
    assert_eq!(said["error"], "invalid_scope", "{said}");

    for (set, scope) in [("night", "night:read"), ("day", "day:read")] {
        let grant = format!("{AUDIENCE} {scope}");
        succeed(
            &home,
            &[
                "grant-set",
                "put",
                set,
                "--grant",
                &grant,
                "--profile",
                "profile",
            ],
        );
    }
    let request = v1::UpdateRequest {
        meta: meta("a test").unwrap(),
        agent: Some(v1::AgentSpec {
            grants: Vec::new(),
            grant_sets: vec!["night".to_owned(), "day".to_owned()],
            ..agent.spec()
        }),
        ..v1::UpdateRequest::default()
    };
    cluster.operator().update_agent(request).await.unwrap();
    suspend(&cluster.operator(), Subject::GrantSet("night".to_owned())).await;
    let (_, said) = token(&cluster, Some(&client), &named_nothing).await;
    assert_eq!(said["scope"], "day:read", "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restarted_node_refuses_replayed_assertions_but_accepts_unused_pre_restart_ones() {
    let mut cluster = Cluster::of(1).await;
    let agent = Agent::register(&cluster, "billing").await;
    let identity = agent.identity();
    keep_public_key(&cluster.operator(), &identity).await;
    let form = |behind_s: u64| {
        let signed = assertion(&identity, &agent.id, ISSUER, now_s() - behind_s);
        format!("{TOKEN_FORM}{BY_ASSERTION}{signed}")
    };
    // Status 400 shows that the assertion was accepted: the client only lacks a certificate to bind
    // the token to.
    let before = form(0);
    assert_eq!(token(&cluster, None, &before).await.0, 400);
    let written = cluster.nodes[0].directory().join("data/ASSERTIONS");
    until("the node had written the assertion", async || {
        written.metadata().ok().filter(|it| it.len() > 0)
    })
    .await;
    // An unused assertion that is dated five seconds ago, as if the client's clock were behind.
    let unused = form(5);
    cluster.nodes[0].kill();
    cluster.start(0).await;
    let (status, said) = token(&cluster, None, &before).await;
    assert_eq!(status, 401, "{said}");
    assert!(said.to_string().contains("already used"), "{said}");
    assert_eq!(token(&cluster, None, &unused).await.0, 400);
}
