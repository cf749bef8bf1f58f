//! The permission table against the descriptors: every method has a route, every route has a
//! method, and each route permits the callers that it should.

use std::collections::BTreeSet;

use chancery_authority::{Operation, Role, Roles, TABLE, Who};
use chancery_server_listener::caller::Identity;
use chancery_server_listener::caller::route::{ROUTES, Route, route_of};
use prost::Message;
use prost_types::FileDescriptorSet;

use crate::support::{Client, Node, call, registry};

/// Every method that the listener serves, and whether it streams.
fn methods() -> Vec<(String, bool)> {
    let mut methods = Vec::new();
    for set in [
        chancery_wire::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ] {
        for file in FileDescriptorSet::decode(set).unwrap().file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    methods.push((path, method.client_streaming() || method.server_streaming()));
                }
            }
        }
    }
    assert!(methods.len() > 20, "the descriptors are missing");
    methods
}

#[test]
fn every_grpc_method_has_a_route_with_the_right_call_type() {
    for (path, streams) in methods() {
        let route = route_of(&path)
            .unwrap_or_else(|| panic!("{path} has no route: decide who may call it"));
        let is_stream = route.shape.is_stream();
        assert_eq!(is_stream, streams, "{path}");
    }
}

#[test]
fn every_grpc_route_has_a_method() {
    let methods: BTreeSet<_> = methods().into_iter().map(|(path, _)| path).collect();
    for route in ROUTES.iter().filter(|route| !route.shape.is_http()) {
        assert!(methods.contains(route.path), "{} is no method", route.path);
    }
}

#[test]
fn the_table_is_in_order_and_has_no_row_twice() {
    assert!(ROUTES.is_sorted_by(|route, next| route.path < next.path));
    assert!(
        ROUTES
            .iter()
            .all(|route| route_of(route.path) == Some(route))
    );
    assert_eq!(route_of("/chancery.v1.TokenService/mint"), None);
    assert_eq!(route_of(""), None);
}

#[test]
fn only_the_expected_routes_are_open_without_a_registered_key() {
    let open: Vec<_> = ROUTES
        .iter()
        .filter(|route| route.who.is_anyone())
        .map(|route| route.path)
        .collect();
    assert_eq!(
        open,
        [
            "/.well-known/jwks.json",
            "/.well-known/oauth-authorization-server",
            "/.well-known/openid-configuration",
            "/chancery.v1.InstanceService/Enrol",
            "/chancery.v1.InstanceService/EnrolByPlatform",
            "/chancery.v1.MembershipService/ListMembers",
            "/chancery.v1.PoolService/GetReplica",
            // The caller authenticates with the private key from a pool's secret, which is not a
            // registered key.
            "/chancery.v1.PoolService/JoinPool",
            "/chancery.v1.PrincipalService/ListSignIns",
            "/chancery.v1.PrincipalService/LogIn",
            "/chancery.v1.PrincipalService/SignIn",
            "/grpc.health.v1.Health/Check",
            "/grpc.health.v1.Health/Watch",
            "/livez",
            // These routes authenticate the caller from the request's content.
            "/oauth/introspect",
            "/oauth/revoke",
            "/oauth/status/{list}",
            "/oauth/stops",
            "/oauth/token",
            "/readyz",
            "/v1/bundle.json",
            // `/v1/verify` and the routes that go with it authenticate the caller by a
            // client certificate or a check token.
            "/v1/calls",
            "/v1/crl.pem",
            "/v1/ended",
            "/v1/lease",
            "/v1/openapi.json",
            "/v1/throttle",
            "/v1/verify",
        ],
    );
}

#[test]
fn auditors_are_read_only_and_agents_have_only_self_service_routes() {
    let may = |identity: &Identity| -> Vec<&str> {
        ROUTES
            .iter()
            .filter(|route| !route.who.is_anyone() && identity.is_among(route.who))
            .filter_map(|route| route.path.strip_prefix("/chancery.v1."))
            .collect()
    };
    assert_eq!(
        may(&registry::operator("a", &[Role::Auditor])),
        [
            "ActivityService/List",
            "AgentService/Can",
            "AgentService/FindRemovedKeys",
            "AgentService/Get",
            "AgentService/List",
            "ApprovalService/List",
            "AudienceService/List",
            "BackupService/Create",
            "BudgetService/ListBudgetStatuses",
            "BudgetService/ListBudgets",
            "CallService/ListCalls",
            "CallService/ListCoverage",
            "CallService/ListSpending",
            "CallService/ReadCallLogs",
            "CallService/RecordCalls",
            "CallService/ReportCalls",
            "CallService/SearchCalls",
            "CallService/WatchCallPolicy",
            "CertificateService/Authorities",
            "ClusterService/InspectNode",
            "ClusterService/Status",
            "ExportService/ListExporters",
            "ExportService/ListLogSegments",
            "ExportService/ListLogWriters",
            "ExportService/ReadAuditLog",
            "ExportService/ReadLogSegment",
            "ExportService/ReportExporter",
            "FindingService/List",
            "GatewayService/AwaitGateways",
            "GatewayService/ListAccounts",
            "GatewayService/ListConnections",
            "GatewayService/ListRequirements",
            "GrantSetService/Get",
            "GrantSetService/List",
            "HeldCallService/ListHeldCalls",
            "HistoryService/List",
            "InstanceService/ExposeKey",
            "InstanceService/List",
            "KeyService/List",
            "MembershipService/ListDependentClients",
            "PlatformService/List",
            "PoolService/ListPools",
            "PriceService/GetPrices",
            "PrincipalService/List",
            "PrincipalService/ListOwners",
            "PrincipalService/SignOut",
            "PrincipalService/WhoAmI",
            "ProofService/GetCheckpoint",
            "ProofService/ProveMint",
            "RegistryService/DryRun",
            "RevocationService/AwaitEnforced",
            "RevocationService/Check",
            "RevocationService/CheckStream",
            "RevocationService/ListChanges",
            "RevocationService/Watch",
            "SettingsService/Explain",
            "SettingsService/Get",
            "TokenService/Nonce",
            "TokenService/Redeem",
            "TokenService/Verify",
            "TrustDomainService/Bundles",
            "TrustDomainService/List",
        ],
    );
    assert_eq!(
        may(&registry::agent("a")),
        [
            "BudgetService/ListBudgetStatuses",
            "BudgetService/ListBudgets",
            "CallService/SearchCalls",
            "CertificateService/Authorities",
            "CertificateService/Issue",
            "GatewayService/AwaitGateways",
            "GatewayService/ListAccounts",
            "GatewayService/ListConnections",
            "GatewayService/ListRequirements",
            "InstanceService/BeginRun",
            "InstanceService/ConfirmPerson",
            "InstanceService/End",
            "KeyService/List",
            "PrincipalService/WhoAmI",
            "RevocationService/AwaitEnforced",
            "RevocationService/Revoke",
            "TokenService/Exchange",
            "TokenService/Mint",
            "TokenService/MintStream",
            "TokenService/Nonce",
            "TrustDomainService/Bundles",
        ],
    );
    assert_eq!(
        may(&registry::service("a")),
        [
            "BudgetService/LeaseBudgets",
            "CallService/RecordCalls",
            "CallService/ReportCalls",
            "CallService/WatchCallPolicy",
            "CertificateService/Authorities",
            "GatewayService/AuthorizeStreams",
            "GatewayService/AwaitGateways",
            "GatewayService/MintAssertion",
            "GatewayService/UpdateAccount",
            "GatewayService/WatchConfiguration",
            "HeldCallService/ClaimHeldCall",
            "HeldCallService/HoldCall",
            "HeldCallService/PollHeldCalls",
            "KeyService/List",
            "PrincipalService/WhoAmI",
            "RevocationService/AwaitEnforced",
            "RevocationService/Check",
            "RevocationService/CheckStream",
            "RevocationService/ListChanges",
            "RevocationService/Watch",
            "TokenService/Nonce",
            "TokenService/Redeem",
            "TokenService/Verify",
            "TrustDomainService/Bundles",
        ],
    );
    let person = Identity::Person {
        id: "spiffe://example.org/people/ann".parse().unwrap(),
    };
    assert_eq!(
        may(&person),
        [
            "BudgetService/ListBudgetStatuses",
            "CallService/ListSpending",
            "CallService/SearchCalls",
            "CertificateService/Authorities",
            "GatewayService/AwaitGateways",
            "HeldCallService/AnswerHeldCall",
            "HeldCallService/ListHeldCalls",
            "InstanceService/AddEnrolment",
            "InstanceService/ConfirmPerson",
            "InstanceService/End",
            "InstanceService/ExposeKey",
            "InstanceService/List",
            "KeyService/List",
            "PrincipalService/SignOut",
            "PrincipalService/WhoAmI",
            "RevocationService/AwaitEnforced",
            "TokenService/Nonce",
            "TrustDomainService/Bundles"
        ]
    );
    let nobody = Identity::Operator {
        name: "a".parse().unwrap(),
        roles: Roles::NONE,
    };
    assert!(
        may(&nobody).is_empty(),
        "an operator without a role may do nothing"
    );
}

/// The page of the docs that lists who may do what, from the tables.
fn page() -> String {
    let mut page = "# Permissions\n\n\
        This table lists which callers may perform each operation, and how they authenticate. It is \
        generated from the table that the nodes enforce. A node checks a request when it arrives, \
        and again when it applies the requested change. If a method appears in several rows, the \
        contents of the request determine which row applies.\n\n\
        Registrar, responder, admin and auditor are \
        [operator roles](../concepts/overview.md#identities-and-roles). \"Operators\" means an \
        operator with any role.\n\n\
        | Operation | Allowed callers | Authentication | Methods |\n|---|---|---|---|\n"
        .to_owned();
    for rule in TABLE {
        let by: Vec<_> = rule.by.iter().map(ToString::to_string).collect();
        let by = if by.is_empty() {
            "none".to_owned()
        } else {
            by.join(" or ")
        };
        let asks = |route: &&Route| route.operations.contains(&rule.operation);
        let methods = ROUTES.iter().filter(asks).map(|route| {
            let path = route.path.trim_start_matches("/chancery.v1.");
            format!("`{path}`")
        });
        let methods: Vec<_> = methods.collect();
        let methods = if rule.who == Who::BOOTSTRAP {
            "`chancery init`".to_owned()
        } else if methods.is_empty() {
            "internal (node to node)".to_owned()
        } else {
            methods.join(", ")
        };
        page += &format!("| {} | {} | {by} | {methods} |\n", rule.what, rule.who);
    }
    page
}

#[test]
fn the_reference_is_current() {
    chancery_testing::assert_generated_file("docs/reference/permissions.md", &page());
}

#[test]
fn each_operation_has_one_permission_row_and_a_route() {
    let between_nodes = Who::NODE.or(Who::LEADER).or(Who::BOOTSTRAP);
    for (at, rule) in TABLE.iter().enumerate() {
        assert_eq!(rule.operation as usize, at);
        assert_eq!(rule.operation.rule(), rule);
        let asked = ROUTES
            .iter()
            .any(|route| route.operations.contains(&rule.operation));
        let apart = rule.who.callers() == Who::NOBODY && rule.who.has(between_nodes);
        assert!(asked != apart, "{:?}", rule.operation);
    }
    assert!(Operation::Mint.rule().who.has(Who::AGENT));
}

#[test]
fn a_set_of_callers_has_a_readable_name() {
    let names = |path: &str| route_of(path).unwrap().who.to_string();
    assert_eq!(
        names("/chancery.v1.TokenService/Verify"),
        "services, operators"
    );
    assert_eq!(
        names("/chancery.v1.RevocationService/Revoke"),
        "agents, registrars, responders"
    );
    assert_eq!(
        Who::PRINCIPAL.to_string(),
        "agents, services, people, operators"
    );
}

/// One caller for each kind of identity and each role, with that role only.
fn one_caller_of_each_kind(node: &Node) -> Vec<(Identity, crate::support::Credentials)> {
    let mut identities = vec![registry::agent("a"), registry::service("s")];
    identities.extend(Role::ALL.map(|role| registry::operator(role.as_str(), &[role])));
    let register = |identity: Identity| {
        let credentials = crate::support::Credentials::new();
        node.registry.register(&credentials, identity.clone());
        (identity, credentials)
    };
    identities.into_iter().map(register).collect()
}

/// Calls a route that must refuse the client. Returns the equivalent HTTP status and the reason
/// code.
async fn refused(client: &Client, route: &Route) -> (u16, String) {
    if route.shape.is_http() {
        let request = http::Request::get(format!("https://localhost{}", route.path));
        let mut answer = client.send(request).await.unwrap();
        let body: serde_json::Value = serde_json::from_slice(&answer.whole().await).unwrap();
        let reason = body["error"]["reason"].as_str().unwrap().to_owned();
        return (answer.code.as_u16(), reason);
    }
    let status = client.call(route.path).await.status().await;
    let code = match status.code() {
        tonic::Code::PermissionDenied => 403,
        tonic::Code::Unauthenticated => 401,
        other => panic!("{route:?}: {other:?}"),
    };
    (code, call::reason(&status))
}

#[tokio::test]
async fn a_caller_without_permission_for_a_method_is_refused() {
    let mut node = Node::start().await;
    for (identity, credentials) in one_caller_of_each_kind(&node) {
        let client = node.connect(&credentials).await;
        for route in ROUTES.iter().filter(|route| !identity.is_among(route.who)) {
            let refusal = refused(&client, route).await;
            assert_eq!(
                refusal,
                (403, "METHOD_NOT_PERMITTED".into()),
                "{identity} {route:?}"
            );
        }
    }
    assert!(node.is_quiet(), "a refused request reached a service");

    // Together, the two unauthenticated callers would exceed the quota of rejections for an
    // address.
    for reason in ["UNKNOWN_KEY", "NO_CERTIFICATE"] {
        let mut node = Node::start().await;
        let stranger = match reason {
            "UNKNOWN_KEY" => node.connect(&crate::support::Credentials::new()).await,
            _ => node.connect_as_nobody().await,
        };
        for route in ROUTES.iter().filter(|route| !route.who.is_anyone()) {
            assert_eq!(refused(&stranger, route).await, (401, reason.into()));
        }
        assert!(node.is_quiet(), "a refused request reached a service");
    }
}

#[tokio::test]
async fn a_path_without_a_route_is_refused_to_everyone() {
    let mut node = Node::start().await;
    let admin = node.registry.register_operator("admin", &Role::ALL);
    let client = node.connect(&admin).await;
    let status = client
        .call("/chancery.v1.TokenService/Forge")
        .await
        .status()
        .await;
    assert_eq!(call::reason(&status), "METHOD_NOT_IN_TABLE");
    let ask = async |request: http::request::Builder| client.send(request).await.unwrap().code;
    let mint = "https://localhost/chancery.v1.TokenService/Mint";
    let jwks = "https://localhost/.well-known/jwks.json";
    assert_eq!(ask(http::Request::get("https://localhost/")).await, 404);
    assert_eq!(ask(http::Request::get(mint)).await, 405);
    assert_eq!(ask(http::Request::post(mint)).await, 415);
    assert_eq!(ask(http::Request::post(jwks)).await, 405);
    assert!(node.is_quiet(), "a refused request reached a service");
    // Every route is one exact path, so that nothing is reachable by another spelling.
    assert!(
        ROUTES
            .iter()
            .all(|Route { path, .. }| path.starts_with('/') && !path.ends_with('/'))
    );
}
