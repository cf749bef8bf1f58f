//! Every method and path that is served, with the operations that it needs. Which callers may
//! call it follows from [`chancery_authority::TABLE`]. A path that is not listed here is served
//! to no caller.

use std::sync::LazyLock;

use chancery_authority::{EvidenceKind, Operation, Who};
use http::Method;

/// A route's protocol and call type, which select its quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shape {
    /// gRPC, one request and one response.
    Unary,
    /// Like `Unary`, for requests that suspend, revoke or remove something, the lookups that
    /// precede them, and checks of their enforcement. They have their own quota, and an operator
    /// over its connection quota gets an extra connection for them.
    Urgent,
    /// As `Unary`, with a page of a list as the response: up to about a mebibyte, which is buffered
    /// until the client has read it.
    Pages,
    /// gRPC, with a stream in either direction.
    Streaming,
    /// As `Streaming`, for the call policy. It has slots of its own, so that it
    /// does not halve the number of a service's replicas that can watch revocations.
    Policy,
    /// As `Streaming`, for a gateway's `WatchConfiguration`. It has its own quota, because a
    /// gateway also streams revocations and the call policy.
    Connections,
    /// As `Streaming`, with messages of up to [`Limits::BATCH_BYTES`].
    ///
    /// [`Limits::BATCH_BYTES`]: crate::listener::Limits::BATCH_BYTES
    Batches,
    /// Plain HTTP, `GET` and `HEAD`.
    Http,
    /// As `Http`, with a page of a list as the response.
    HttpPages,
    /// Plain HTTP, `POST`: the OAuth endpoints, and the JSON routes that authenticate their clients
    /// in the same way as those endpoints.
    Form,
}

impl Shape {
    /// Whether it is plain HTTP and not gRPC.
    #[must_use]
    pub const fn is_http(self) -> bool {
        matches!(self, Self::Http | Self::HttpPages | Self::Form)
    }

    /// Whether the route is a gRPC stream, in either direction.
    #[must_use]
    pub const fn is_stream(self) -> bool {
        matches!(
            self,
            Self::Streaming | Self::Policy | Self::Connections | Self::Batches
        )
    }
}

/// A gRPC method or an HTTP path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Route {
    /// The path of the request: for gRPC, `/package.Service/Method`.
    pub path: &'static str,
    /// The operations that a request can need. If there are several, the service decides which
    /// one it is.
    pub operations: &'static [Operation],
    /// The callers that may use it: all that may request one of the operations.
    pub who: Who,
    /// The protocol and call type.
    pub shape: Shape,
}

impl Route {
    /// Whether the route needs no authentication, neither by key nor by a secret in the request.
    #[must_use]
    pub fn asks_for_no_proof(&self) -> bool {
        let mut operations = self.operations.iter();
        operations.all(|operation| operation.rule().by.is_empty())
    }

    /// Whether this route starts a new run, and so lacks the previous run's secret. The request
    /// names the previous run instead; naming another run reveals a copied key.
    #[must_use]
    pub fn begins_run(&self) -> bool {
        self.operations == [Operation::BeginRun]
    }

    /// Whether this is the stream of mints, on which each message stands for a unary call.
    pub(super) fn is_mint_stream(&self) -> bool {
        self.shape == Shape::Streaming && self.operations == [Operation::Mint]
    }

    /// Whether an overloaded node may shed this request. Suspensions, revocations, the lookups that
    /// precede them, and health checks are never shed.
    pub(super) fn can_be_shed(&self) -> bool {
        let is_ordinary = matches!(self.shape, Shape::Unary | Shape::Pages | Shape::Form);
        let stops = [REVOCATION_PATH, SUSPENSIONS_PATH].contains(&self.path);
        is_ordinary && !stops && self.operations != [Operation::Probe]
    }

    /// Whether load balancers and orchestrators use this route to decide if the node stays in
    /// service.
    pub(super) fn is_probe(&self) -> bool {
        matches!(
            self.path,
            LIVE_PATH | READY_PATH | "/grpc.health.v1.Health/Check"
        )
    }

    /// Whether an agent may call with the certificate that a node gave it.
    #[must_use]
    pub fn takes_certificates(&self) -> bool {
        let certificate = EvidenceKind::Certificate;
        let mut operations = self.operations.iter();
        operations.all(|operation| operation.rule().by.contains(&certificate))
    }
}

const fn route(path: &'static str, operations: &'static [Operation], shape: Shape) -> Route {
    let mut who = Who::NOBODY;
    let mut left = operations;
    while let [operation, rest @ ..] = left {
        who = who.or(operation.rule().who);
        left = rest;
    }
    Route {
        path,
        operations,
        who: who.callers(),
        shape,
    }
}

/// The path of the JWKS.
pub const JWKS_PATH: &str = "/.well-known/jwks.json";
/// The metadata of the OAuth endpoints (RFC 8414).
pub const METADATA_PATH: &str = "/.well-known/oauth-authorization-server";
/// The OAuth metadata at the path that OpenID Connect clients use.
pub const OPENID_PATH: &str = "/.well-known/openid-configuration";
/// The token endpoint (RFC 6749).
pub const TOKEN_PATH: &str = "/oauth/token";
/// Introspection (RFC 7662).
pub const INTROSPECTION_PATH: &str = "/oauth/introspect";
/// Revocation (RFC 7009).
pub const REVOCATION_PATH: &str = "/oauth/revoke";
/// A status list of tokens (draft-ietf-oauth-status-list), by its name.
pub const STATUS_LIST_PATH: &str = "/oauth/status/{list}";
/// The path at which federated clusters ask which of this cluster's agents are suspended.
pub const SUSPENSIONS_PATH: &str = "/oauth/stops";
/// The path of the revocation lists for certificates.
pub const REVOCATION_LIST_PATH: &str = "/v1/crl.pem";
/// The path of the SPIFFE bundle, with which other trust domains verify this cluster's certificates
/// and JWT-SVIDs.
pub const BUNDLE_PATH: &str = "/v1/bundle.json";
/// The path of the OpenAPI document.
pub const OPENAPI_PATH: &str = "/v1/openapi.json";
/// The path of the list of revocations and other changes, as JSON.
pub const REVOCATIONS_PATH: &str = "/v1/revocations";
/// Decides whether a service may serve a call, as the workload agent's `/verify` does.
pub const VERIFY_PATH: &str = "/v1/verify";
/// Says whether a service must stop the work that a token has authorized.
pub const ENDED_PATH: &str = "/v1/ended";
/// Records the calls that a service has handled.
pub const CALLS_PATH: &str = "/v1/calls";
/// Counts extra calls against an agent's throttle when one request carries several, as a WebSocket
/// or a JSON-RPC batch does. `/v1/verify` counts only the first call.
pub const THROTTLE_PATH: &str = "/v1/throttle";
/// Renews the lease under which a service reuses the verdicts of `/v1/verify`.
pub const LEASE_PATH: &str = "/v1/lease";
/// The path of the liveness probe, which needs no authentication.
pub const LIVE_PATH: &str = "/livez";
/// The path of the readiness probe, which needs no authentication.
pub const READY_PATH: &str = "/readyz";
/// The metrics for Prometheus, which needs the key of a service or an operator.
pub const METRICS_PATH: &str = "/metrics";

use Operation::{
    AnswerCalls, Approve, BackUp, BeginRun, Certify, CertifyIssuingCas, ChangeSettings,
    CheckTokens, ConfirmPerson, EndInstance, Enrol, ExposeKey, FindSignIns, HoldCalls, Introduce,
    JoinPool, LeaseBudgets, ListConnections, ManageBudgets, ManageGateways, ManageNodes,
    ManageTrustDomains, Mint, Probe, RaiseVersion, ReadHistory, ReadMetrics, ReadOwnCalls,
    ReadOwnRuns, ReadPrincipals, ReadRegistry, RegisterAgents, RegisterOperators, RegisterServices,
    ReleaseNames, Resume, RevokeKeys, RevokeToken, RevokeTokenId, RotateKeys, SignIn, SignOut,
    SlowAgents, StartRun, Suspend, UpdateAccounts, UseOauth, WatchConnections,
};
use Shape::{Batches, Connections, Form, Http, HttpPages, Pages, Policy, Streaming, Unary, Urgent};

/// All routes, in the order of their paths.
pub const ROUTES: &[Route] = &[
    route(JWKS_PATH, &[Probe], Http),
    route(METADATA_PATH, &[Probe], Http),
    route(OPENID_PATH, &[Probe], Http),
    route("/chancery.v1.ActivityService/List", &[ReadRegistry], Pages),
    route(
        "/chancery.v1.AgentService/BatchRegister",
        &[RegisterAgents],
        Unary,
    ),
    route("/chancery.v1.AgentService/Can", &[ReadRegistry], Unary),
    route(
        "/chancery.v1.AgentService/FindRemovedKeys",
        &[ReadRegistry],
        Unary,
    ),
    route("/chancery.v1.AgentService/Get", &[ReadRegistry], Unary),
    route(
        "/chancery.v1.AgentService/KeepPublicKey",
        &[RegisterAgents],
        Unary,
    ),
    route("/chancery.v1.AgentService/List", &[ReadRegistry], Pages),
    route(
        "/chancery.v1.AgentService/Register",
        &[RegisterAgents],
        Unary,
    ),
    route(
        "/chancery.v1.AgentService/Remove",
        &[RegisterAgents],
        Urgent,
    ),
    route("/chancery.v1.AgentService/Resume", &[Resume], Unary),
    route("/chancery.v1.AgentService/Suspend", &[Suspend], Urgent),
    route("/chancery.v1.AgentService/Update", &[RegisterAgents], Unary),
    route("/chancery.v1.ApprovalService/Approve", &[Approve], Unary),
    route("/chancery.v1.ApprovalService/Decline", &[Approve], Unary),
    route("/chancery.v1.ApprovalService/List", &[ReadRegistry], Unary),
    route("/chancery.v1.AudienceService/List", &[ReadRegistry], Unary),
    route(
        "/chancery.v1.AudienceService/Put",
        &[RegisterServices],
        Unary,
    ),
    route(
        "/chancery.v1.AudienceService/Remove",
        &[RegisterServices],
        Unary,
    ),
    route("/chancery.v1.BackupService/Create", &[BackUp], Streaming),
    route(
        "/chancery.v1.BudgetService/LeaseBudgets",
        &[LeaseBudgets],
        Unary,
    ),
    route(
        "/chancery.v1.BudgetService/ListBudgetStatuses",
        &[ListConnections, ReadOwnRuns],
        Pages,
    ),
    route(
        "/chancery.v1.BudgetService/ListBudgets",
        &[ListConnections],
        Pages,
    ),
    route(
        "/chancery.v1.BudgetService/PutBudget",
        &[ManageBudgets],
        Unary,
    ),
    route(
        "/chancery.v1.BudgetService/RemoveBudget",
        &[ManageBudgets],
        Unary,
    ),
    route("/chancery.v1.CallService/ListCalls", &[ReadRegistry], Pages),
    route(
        "/chancery.v1.CallService/ListCoverage",
        &[ReadRegistry],
        Pages,
    ),
    route(
        "/chancery.v1.CallService/ListSpending",
        &[ReadRegistry, ReadOwnRuns],
        Pages,
    ),
    route(
        "/chancery.v1.CallService/ReadCallLogs",
        &[ReadRegistry],
        Pages,
    ),
    route(
        "/chancery.v1.CallService/RecordCalls",
        &[CheckTokens],
        Unary,
    ),
    route(
        "/chancery.v1.CallService/ReportCalls",
        &[CheckTokens],
        Unary,
    ),
    route(
        "/chancery.v1.CallService/SearchCalls",
        &[ReadRegistry, ReadOwnCalls, ReadOwnRuns],
        Pages,
    ),
    route(
        "/chancery.v1.CallService/WatchCallPolicy",
        &[CheckTokens],
        Policy,
    ),
    route(
        "/chancery.v1.CertificateService/Authorities",
        &[Introduce],
        Unary,
    ),
    route(
        "/chancery.v1.CertificateService/Certify",
        &[CertifyIssuingCas],
        Unary,
    ),
    route("/chancery.v1.CertificateService/Issue", &[Certify], Unary),
    route("/chancery.v1.ClusterService/AddNode", &[ManageNodes], Unary),
    route("/chancery.v1.ClusterService/Demote", &[ManageNodes], Unary),
    route(
        "/chancery.v1.ClusterService/InspectNode",
        &[ReadRegistry],
        Pages,
    ),
    route("/chancery.v1.ClusterService/Promote", &[ManageNodes], Unary),
    route(
        "/chancery.v1.ClusterService/ReadmitNode",
        &[ManageNodes],
        Unary,
    ),
    route(
        "/chancery.v1.ClusterService/RelayJoin",
        &[ManageNodes],
        Unary,
    ),
    route(
        "/chancery.v1.ClusterService/RemoveNode",
        &[ManageNodes],
        Urgent,
    ),
    route(
        "/chancery.v1.ClusterService/RenewCertificate",
        &[ManageNodes],
        Unary,
    ),
    route(
        "/chancery.v1.ClusterService/RenewMemberCertificate",
        &[ManageNodes],
        Unary,
    ),
    route(
        "/chancery.v1.ClusterService/Status",
        &[ReadRegistry],
        Urgent,
    ),
    route(
        "/chancery.v1.ClusterService/Transfer",
        &[ManageNodes],
        Unary,
    ),
    route(
        "/chancery.v1.ClusterService/Upgrade",
        &[RaiseVersion],
        Unary,
    ),
    route(
        "/chancery.v1.ExportService/ListExporters",
        &[ReadRegistry],
        Unary,
    ),
    route(
        "/chancery.v1.ExportService/ListLogSegments",
        &[ReadHistory],
        Unary,
    ),
    route(
        "/chancery.v1.ExportService/ListLogWriters",
        &[ReadHistory],
        Unary,
    ),
    route(
        "/chancery.v1.ExportService/ReadAuditLog",
        &[ReadHistory],
        Pages,
    ),
    route(
        "/chancery.v1.ExportService/ReadLogSegment",
        &[ReadHistory],
        Pages,
    ),
    route(
        "/chancery.v1.ExportService/ReportExporter",
        &[ReadHistory],
        Unary,
    ),
    route("/chancery.v1.FindingService/Close", &[SlowAgents], Unary),
    route("/chancery.v1.FindingService/List", &[ReadRegistry], Urgent),
    route("/chancery.v1.FindingService/Slow", &[SlowAgents], Urgent),
    route(
        "/chancery.v1.GatewayService/AuthorizeStreams",
        &[WatchConnections],
        Urgent,
    ),
    route(
        "/chancery.v1.GatewayService/AwaitGateways",
        &[Introduce],
        Urgent,
    ),
    route(
        "/chancery.v1.GatewayService/ListAccounts",
        &[ListConnections],
        Pages,
    ),
    route(
        "/chancery.v1.GatewayService/ListConnections",
        &[ListConnections],
        Pages,
    ),
    route(
        "/chancery.v1.GatewayService/ListRequirements",
        &[ListConnections],
        Pages,
    ),
    route(
        "/chancery.v1.GatewayService/MintAssertion",
        &[WatchConnections],
        Unary,
    ),
    route(
        "/chancery.v1.GatewayService/PutConnection",
        &[ManageGateways],
        Unary,
    ),
    route(
        "/chancery.v1.GatewayService/PutGateway",
        &[ManageGateways],
        Unary,
    ),
    route(
        "/chancery.v1.GatewayService/PutRecording",
        &[ManageGateways],
        Unary,
    ),
    route(
        "/chancery.v1.GatewayService/PutRoutes",
        &[ManageGateways],
        Unary,
    ),
    route(
        "/chancery.v1.GatewayService/RemoveConnection",
        &[ManageGateways],
        Urgent,
    ),
    route(
        "/chancery.v1.GatewayService/RemoveGateway",
        &[ManageGateways],
        Urgent,
    ),
    route(
        "/chancery.v1.GatewayService/UpdateAccount",
        &[UpdateAccounts],
        Urgent,
    ),
    route(
        "/chancery.v1.GatewayService/WatchConfiguration",
        &[WatchConnections],
        Connections,
    ),
    route("/chancery.v1.GrantSetService/Get", &[ReadRegistry], Unary),
    route("/chancery.v1.GrantSetService/List", &[ReadRegistry], Pages),
    route("/chancery.v1.GrantSetService/Put", &[RegisterAgents], Unary),
    route(
        "/chancery.v1.GrantSetService/Remove",
        &[RegisterAgents],
        Urgent,
    ),
    route(
        "/chancery.v1.GrantSetService/Share",
        &[RegisterAgents],
        Unary,
    ),
    route(
        "/chancery.v1.HeldCallService/AnswerHeldCall",
        &[AnswerCalls],
        Unary,
    ),
    route(
        "/chancery.v1.HeldCallService/ClaimHeldCall",
        &[HoldCalls],
        Unary,
    ),
    route("/chancery.v1.HeldCallService/HoldCall", &[HoldCalls], Unary),
    route(
        "/chancery.v1.HeldCallService/ListHeldCalls",
        &[ReadRegistry, ReadOwnRuns],
        Pages,
    ),
    route(
        "/chancery.v1.HeldCallService/PollHeldCalls",
        &[HoldCalls],
        Unary,
    ),
    route("/chancery.v1.HistoryService/List", &[ReadHistory], Pages),
    route(
        "/chancery.v1.InstanceService/AddEnrolment",
        &[RegisterAgents, StartRun],
        Unary,
    ),
    route("/chancery.v1.InstanceService/BeginRun", &[BeginRun], Unary),
    route(
        "/chancery.v1.InstanceService/ConfirmPerson",
        &[ConfirmPerson],
        Unary,
    ),
    route("/chancery.v1.InstanceService/End", &[EndInstance], Urgent),
    route("/chancery.v1.InstanceService/Enrol", &[Enrol], Unary),
    route(
        "/chancery.v1.InstanceService/EnrolByPlatform",
        &[Enrol],
        Unary,
    ),
    route(
        "/chancery.v1.InstanceService/ExposeKey",
        &[ExposeKey],
        Unary,
    ),
    route(
        "/chancery.v1.InstanceService/List",
        &[ReadRegistry, ReadOwnRuns],
        Pages,
    ),
    route("/chancery.v1.KeyService/List", &[Introduce], Unary),
    route("/chancery.v1.KeyService/Revoke", &[RevokeKeys], Urgent),
    route(
        "/chancery.v1.KeyService/Rotate",
        &[RotateKeys, RevokeKeys],
        Unary,
    ),
    route(
        "/chancery.v1.MembershipService/ListDependentClients",
        &[ReadRegistry],
        Urgent,
    ),
    // Suspended agents follow the membership too. The service lists members only for registered
    // keys.
    route(
        "/chancery.v1.MembershipService/ListMembers",
        &[Probe],
        Unary,
    ),
    // Urgent because `suspend person` lists the identity providers first.
    route("/chancery.v1.PlatformService/List", &[ReadRegistry], Urgent),
    route(
        "/chancery.v1.PlatformService/Put",
        &[RegisterAgents, RegisterOperators],
        Unary,
    ),
    route(
        "/chancery.v1.PlatformService/ReleaseNames",
        &[ReleaseNames],
        Unary,
    ),
    route(
        "/chancery.v1.PlatformService/Remove",
        &[RegisterAgents, RegisterOperators],
        Urgent,
    ),
    route("/chancery.v1.PoolService/GetReplica", &[JoinPool], Unary),
    route("/chancery.v1.PoolService/JoinPool", &[JoinPool], Unary),
    route(
        "/chancery.v1.PoolService/ListPools",
        &[ReadRegistry],
        Urgent,
    ),
    route("/chancery.v1.PoolService/PutPool", &[ManageNodes], Urgent),
    route(
        "/chancery.v1.PoolService/RemovePool",
        &[ManageNodes],
        Urgent,
    ),
    route(
        "/chancery.v1.PriceService/GetPrices",
        &[ReadRegistry],
        Pages,
    ),
    route(
        "/chancery.v1.PriceService/PutPrices",
        &[ManageBudgets],
        Unary,
    ),
    route(
        "/chancery.v1.PrincipalService/AddOperator",
        &[RegisterOperators],
        Unary,
    ),
    route(
        "/chancery.v1.PrincipalService/AddOwner",
        &[RegisterAgents],
        Unary,
    ),
    route(
        "/chancery.v1.PrincipalService/AddService",
        &[RegisterServices],
        Unary,
    ),
    route(
        "/chancery.v1.PrincipalService/List",
        &[ReadPrincipals],
        Pages,
    ),
    route(
        "/chancery.v1.PrincipalService/ListOwners",
        &[ReadRegistry],
        Pages,
    ),
    route(
        "/chancery.v1.PrincipalService/ListSignIns",
        &[FindSignIns],
        Unary,
    ),
    route("/chancery.v1.PrincipalService/LogIn", &[SignIn], Unary),
    route(
        "/chancery.v1.PrincipalService/Remove",
        &[RegisterOperators, RegisterServices],
        Urgent,
    ),
    route("/chancery.v1.PrincipalService/SignIn", &[SignIn], Unary),
    route("/chancery.v1.PrincipalService/SignOut", &[SignOut], Urgent),
    route(
        "/chancery.v1.PrincipalService/UpdateOperator",
        &[RegisterOperators],
        Unary,
    ),
    route(
        "/chancery.v1.PrincipalService/UpdateService",
        &[RegisterServices],
        Unary,
    ),
    route("/chancery.v1.PrincipalService/WhoAmI", &[Introduce], Urgent),
    route(
        "/chancery.v1.ProofService/GetCheckpoint",
        &[ReadHistory],
        Unary,
    ),
    route("/chancery.v1.ProofService/ProveMint", &[ReadHistory], Unary),
    route(
        "/chancery.v1.RegistryService/DryRun",
        &[ReadRegistry],
        Pages,
    ),
    route(
        "/chancery.v1.RevocationService/AwaitEnforced",
        &[Introduce],
        Urgent,
    ),
    route(
        "/chancery.v1.RevocationService/Check",
        &[CheckTokens],
        Unary,
    ),
    route(
        "/chancery.v1.RevocationService/CheckStream",
        &[CheckTokens],
        Batches,
    ),
    route(
        "/chancery.v1.RevocationService/ListChanges",
        &[CheckTokens],
        Pages,
    ),
    route(
        "/chancery.v1.RevocationService/Revoke",
        &[RevokeToken, RevokeTokenId],
        Urgent,
    ),
    route(
        "/chancery.v1.RevocationService/RevokeHeld",
        &[Suspend],
        Urgent,
    ),
    route(
        "/chancery.v1.RevocationService/Watch",
        &[CheckTokens],
        Streaming,
    ),
    route(
        "/chancery.v1.SettingsService/Explain",
        &[ReadRegistry],
        Unary,
    ),
    route("/chancery.v1.SettingsService/Get", &[ReadRegistry], Unary),
    route("/chancery.v1.SettingsService/Set", &[ChangeSettings], Unary),
    route("/chancery.v1.TokenService/Exchange", &[Mint], Unary),
    route("/chancery.v1.TokenService/Mint", &[Mint], Unary),
    route("/chancery.v1.TokenService/MintStream", &[Mint], Streaming),
    route("/chancery.v1.TokenService/Nonce", &[Introduce], Unary),
    route("/chancery.v1.TokenService/Redeem", &[CheckTokens], Unary),
    route("/chancery.v1.TokenService/Verify", &[CheckTokens], Unary),
    route(
        "/chancery.v1.TrustDomainService/Bundles",
        &[Introduce],
        Pages,
    ),
    route(
        "/chancery.v1.TrustDomainService/List",
        &[ReadRegistry],
        Unary,
    ),
    route(
        "/chancery.v1.TrustDomainService/Put",
        &[ManageTrustDomains],
        Unary,
    ),
    route(
        "/chancery.v1.TrustDomainService/Remove",
        &[ManageTrustDomains],
        Urgent,
    ),
    route("/grpc.health.v1.Health/Check", &[Probe], Unary),
    route("/grpc.health.v1.Health/Watch", &[Probe], Streaming),
    route(
        "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
        &[Introduce],
        Streaming,
    ),
    route(
        "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
        &[Introduce],
        Streaming,
    ),
    route(LIVE_PATH, &[Probe], Http),
    route(METRICS_PATH, &[ReadMetrics], Http),
    route(INTROSPECTION_PATH, &[UseOauth], Form),
    route(REVOCATION_PATH, &[UseOauth], Form),
    route(STATUS_LIST_PATH, &[Probe], Http),
    route(SUSPENSIONS_PATH, &[UseOauth], Form),
    route(TOKEN_PATH, &[UseOauth], Form),
    route(READY_PATH, &[Probe], Http),
    route(BUNDLE_PATH, &[Probe], Http),
    route(CALLS_PATH, &[UseOauth], Form),
    route(REVOCATION_LIST_PATH, &[Probe], Http),
    route(ENDED_PATH, &[UseOauth], Form),
    route(LEASE_PATH, &[UseOauth], Form),
    route(OPENAPI_PATH, &[Probe], Http),
    route(REVOCATIONS_PATH, &[CheckTokens], HttpPages),
    route(THROTTLE_PATH, &[UseOauth], Form),
    route(VERIFY_PATH, &[UseOauth], Form),
];

/// The route with exactly this path; `None` if the table has none.
#[must_use]
pub fn route_of(path: &str) -> Option<&'static Route> {
    position_of(path).and_then(|at| ROUTES.get(at))
}

/// The position in [`ROUTES`] of the route with a path.
pub(super) fn position_of(path: &str) -> Option<usize> {
    static POSITIONS: LazyLock<foldhash::HashMap<&str, usize>> =
        LazyLock::new(|| ROUTES.iter().map(|route| route.path).zip(0..).collect());
    POSITIONS.get(path).copied()
}

impl Route {
    /// Whether a call is answered without blocking its thread, and so can run on the task of its
    /// connection. A certificate may be signed by a PKCS #11 token, which can be slow or hang.
    #[must_use]
    pub fn is_brief(&self) -> bool {
        (self.shape == Shape::Unary && !self.operations.contains(&Certify))
            || self.is_mint_stream()
            || self.path == "/chancery.v1.RevocationService/CheckStream"
    }

    /// Whether a request may have this HTTP method.
    #[must_use]
    pub fn takes(&self, method: &Method) -> bool {
        match self.shape {
            Shape::Http | Shape::HttpPages => method == Method::GET || method == Method::HEAD,
            Shape::Unary
            | Shape::Urgent
            | Shape::Pages
            | Shape::Streaming
            | Shape::Policy
            | Shape::Connections
            | Shape::Batches
            | Shape::Form => method == Method::POST,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mints_and_checks_run_on_the_connections_task_but_certificates_and_revocations_do_not() {
        let is_brief = |method| {
            let route = route_of(&format!("/chancery.v1.{method}"));
            route.unwrap().is_brief()
        };
        assert!(is_brief("TokenService/Mint"));
        assert!(is_brief("TokenService/MintStream"));
        assert!(is_brief("RevocationService/CheckStream"));
        assert!(!is_brief("CertificateService/Issue"));
        assert!(!is_brief("RevocationService/Revoke"), "a stop");
    }
}
