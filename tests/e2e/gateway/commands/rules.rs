//! Writing rules on operations: route files, bundles, `agent can`, `apply` and delegation.

use chancery_client::v1;
use chancery_tests::gateway::{Deployment, read_to_end};

use super::{REFUSED, USAGE, expect};

const ROUTES: &str = r#"
[operations."packages.read"]
routes = ["GET /npm/{package+}"]
arguments.package = {}

[operations.search]
routes = ["GET /search"]
arguments.package = {}
arguments.limit = { type = "number" }

[bundles.browse]
required = ["package"]
rules = ["packages.read", "search(limit<=10)"]
"#;

async fn with_routes() -> Deployment {
    let d = Deployment::start(&[]).await;
    std::fs::write(d.cluster.path().join("api.toml"), ROUTES).unwrap();
    d.succeed(&["connection", "routes", "api", "--file=api.toml"]);
    d
}

#[tokio::test]
async fn grants_are_expanded_and_validated_and_agent_can_agrees_with_the_gateway() {
    let d = with_routes().await;
    assert_eq!(d.succeed(&["connection", "routes", "api"]), ROUTES);
    expect(&d, "connection operations api", 0, "@browse");
    expect(&d, "connection operations api search", 0, "GET /search");
    for (rule, why) in [
        ("tool=serach", "did you mean `search`"),
        ("tool=search(size<=1)", "no argument `size`"),
        ("tool=@browse", "needs a limit on `package`"),
        ("tool=search scope=limit=1", "cannot enforce"),
    ] {
        expect(&d, &format!("allow a 'connection:api {rule}'"), USAGE, why);
    }
    expect(
        &d,
        "allow a 'connection:typo tool=@browse'",
        USAGE,
        "no connection `typo`",
    );
    let agent = d
        .agent("a", &["connection:api tool=@browse(package~@acme/*)"])
        .await;
    expect(&d, "agent show a", 0, "search(limit<=10,package~@acme/*)");

    expect(
        &d,
        "allow b 'connection:api tool=search(package=a/*)'",
        0,
        "`package~a/*`",
    );
    expect(
        &d,
        "agent can b connection:api GET /npm/x",
        REFUSED,
        "`tool=packages.read(",
    );
    expect(
        &d,
        "allow b 'connection:api GET /search'",
        0,
        "rules only add access",
    );

    let caller = d.caller(0, &agent, "api").await;
    for (path, status, code) in [
        ("/npm/@acme%2fui", 200, 0),
        ("/npm/@other%2fui", 403, REFUSED),
    ] {
        assert_eq!(caller.get(path).await.status, status);
        expect(
            &d,
            &format!("agent can a connection:api GET {path}"),
            code,
            "allowed",
        );
    }
    for (limits, code) in [("=10", 0), ("=11", REFUSED), ("<=5", 0), ("<=11", REFUSED)] {
        let line =
            format!("agent can a connection:api tool=search(package=@acme/ui,limit{limits})");
        expect(&d, &line, code, "allowed");
    }
}

#[tokio::test]
async fn a_delegate_gets_the_overlap_of_two_patterns_and_ranges() {
    let d = with_routes().await;
    let lead = d
        .agent(
            "lead",
            &["connection:api tool=search(package~acme/*,limit<=10)"],
        )
        .await;
    let helper = d
        .agent("helper", &["connection:api tool=*(package~*/ui,limit>=5)"])
        .await;
    let request = |may_act: &str| v1::MintRequest {
        audience: "connection:api".to_owned(),
        may_act: may_act.to_owned(),
        ..v1::MintRequest::default()
    };
    let offer = lead
        .at(&d.cluster, &[0])
        .mint(request(&helper.id))
        .await
        .unwrap();
    let client = helper.at(&d.cluster, &[0]);
    let delegated = client.exchange(&offer.token, request("")).await.unwrap();
    let caller = d
        .caller(0, &helper, "api")
        .await
        .with_token(&delegated.token);
    for (package, limit, status) in [
        ("acme/ui", 7, 200),
        ("acme/db", 7, 403),
        ("x/ui", 7, 403),
        ("acme/ui", 4, 403),
        ("acme/ui", 11, 403),
    ] {
        let answer = caller
            .get(&format!("/search?package={package}&limit={limit}"))
            .await;
        assert_eq!(answer.status, status, "{package} {limit}");
    }
}

#[tokio::test]
async fn apply_sets_routes_before_the_grants_that_name_them_and_then_converges() {
    let d = Deployment::start(&[]).await;
    let files = d.cluster.path().join("files");
    std::fs::create_dir(&files).unwrap();
    std::fs::write(files.join("api.toml"), ROUTES).unwrap();
    let registry = r#"
        routes.api = "api.toml"
        grant-set.readers.grants = ["connection:api tool=@browse(package=a)", "mail send tool=send(z=1,!a)"]
    "#;
    std::fs::write(files.join("registry.toml"), registry).unwrap();
    expect(&d, "apply -f files", 0, "packages.read(package=a)");
    assert_eq!(d.json(&["diff", "-f", "files"]), serde_json::json!([]));
    std::fs::write(files.join("api.toml"), ROUTES.replace("browse", "other")).unwrap();
    expect(&d, "apply -f files", USAGE, "@browse");
}

#[tokio::test]
async fn removing_a_route_ends_the_streams_that_it_allowed() {
    let d = Deployment::start(&[]).await;
    let routes = r#"operations.watch.routes = ["GET /sse"]"#;
    std::fs::write(d.cluster.path().join("api.toml"), routes).unwrap();
    d.succeed(&["connection", "routes", "api", "--file=api.toml"]);
    let agent = d.agent("a", &["connection:api tool=watch"]).await;
    let caller = d.caller(0, &agent, "api").await;
    let stream = caller.open("/sse").await;
    expect(&d, "connection routes api --remove", 0, "`watch`");
    assert!(read_to_end(stream).await.is_err());
    assert_eq!(
        d.caller(0, &agent, "api").await.get("/sse").await.status,
        403
    );
}
