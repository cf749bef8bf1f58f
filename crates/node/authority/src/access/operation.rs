//! The table of permissions.

use super::who::Who;
use crate::access::evidence::EvidenceKind;

/// A row of the table: which callers may request an operation, and how they prove who they are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    /// The operation.
    pub operation: Operation,
    /// A human-readable description.
    pub what: &'static str,
    /// The callers that may request it.
    pub who: Who,
    /// How a caller proves who it is; any one of these is enough.
    pub by: &'static [EvidenceKind],
}

macro_rules! operations {
    ($($name:ident: $what:literal, $who:expr, $by:expr;)+) => {
        /// An operation that can be requested of the cluster.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Operation {
            $(#[doc = $what] $name,)+
        }

        /// Every operation, in the order of [`Operation`].
        pub const TABLE: &[Rule] = &[
            $(Rule { operation: Operation::$name, what: $what, who: $who, by: $by },)+
        ];
    };
}

const NOTHING: &[EvidenceKind] = &[];
const KEY: &[EvidenceKind] = &[EvidenceKind::RegisteredKey];
const KEY_OR_CERTIFICATE: &[EvidenceKind] =
    &[EvidenceKind::RegisteredKey, EvidenceKind::Certificate];
const TO_USE_OAUTH: &[EvidenceKind] = &[
    EvidenceKind::RegisteredKey,
    EvidenceKind::Certificate,
    EvidenceKind::Assertion,
    EvidenceKind::ProviderToken,
];
const TO_ENROL: &[EvidenceKind] = &[EvidenceKind::EnrolmentSecret, EvidenceKind::ProviderToken];

operations! {
    Probe: "Read health, readiness, discovery metadata, the JWKS, and status and revocation lists", Who::ANYONE, NOTHING;
    Introduce: "Read the caller's own identity, the list of API methods, public keys, and whether a change is enforced", Who::PRINCIPAL, KEY_OR_CERTIFICATE;
    Mint: "Mint and exchange tokens, within the agent's grants", Who::AGENT, KEY_OR_CERTIFICATE;
    UseOauth: "Call the OAuth endpoints, which authenticate and authorize each request by its contents", Who::ANYONE, TO_USE_OAUTH;
    Certify: "Obtain an X.509 certificate for the calling agent", Who::AGENT, KEY;
    CheckTokens: "Verify tokens, redeem single-use tokens, watch revocations and throttles, and report calls", Who::SERVICE.or(Who::OPERATOR), KEY;
    ReadMetrics: "Read metrics", Who::SERVICE.or(Who::OPERATOR), KEY;
    ReadRegistry: "Read agents, owners, grant sets, settings, node status and the call log", Who::OPERATOR, KEY;
    ReadPrincipals: "Read operators and services", Who::AUDITOR.or(Who::ADMIN).or(Who::REGISTRAR), KEY;
    ReadHistory: "Read the audit log and the issuance log, and obtain proofs that tokens were minted", Who::AUDITOR, KEY;
    BackUp: "Back up the registry and the audit log", Who::AUDITOR, KEY;
    RegisterAgents: "Register, change and remove agents, owners, grant sets and identity providers (a team's operators can manage only that team's agents)", Who::REGISTRAR, KEY;
    Enrol: "Enrol as an instance of an agent", Who::ANYONE, TO_ENROL;
    RenewInstances: "Renew instances, which postpones their expiry, and record that the people for whom they act are still signed in", Who::NODE, KEY;
    EndInstance: "Remove an instance (an instance can remove only itself, and a person only their own runs)", Who::AGENT.or(Who::PERSON).or(Who::REGISTRAR).or(Who::RESPONDER), KEY;
    BeginRun: "Report that a process has started to run as the calling instance", Who::AGENT, KEY;
    RegisterServices: "Register, change and remove services, and choose how an audience's tokens are signed", Who::REGISTRAR, KEY;
    RegisterOperators: "Register, change and remove operators, and configure their single sign-on (SSO)", Who::ADMIN, KEY;
    FindSignIns: "List the identity providers at which operators and people can sign in", Who::ANYONE, NOTHING;
    SignIn: "Sign in through SSO, as an operator or a person", Who::ANYONE, &[EvidenceKind::ProviderToken];
    SignOut: "End the caller's own SSO session", Who::OPERATOR.or(Who::PERSON), KEY;
    StartRun: "Start a run that acts for the calling person", Who::PERSON, KEY;
    ConfirmPerson: "Present a new ID token of the calling person, or of the calling instance's person", Who::AGENT.or(Who::PERSON), KEY;
    ExposeKey: "Report that an instance can read the caller's key", Who::OPERATOR.or(Who::PERSON), KEY;
    ReleaseNames: "Release people's names, so that other accounts can take them", Who::ADMIN, KEY;
    ReadOwnRuns: "Read the calling person's own runs, calls, held calls, budgets and spending", Who::PERSON, KEY;
    AnswerCalls: "Approve or decline a held call (a person may answer only calls made on their behalf)", Who::PERSON.or(Who::REGISTRAR).or(Who::RESPONDER), KEY;
    HoldCalls: "Request approval of a call, and claim an approved one (only gateways)", Who::SERVICE, KEY;
    Suspend: "Suspend agents, owners, grant sets or everything, and revoke their tokens", Who::RESPONDER, KEY;
    SlowAgents: "Throttle agents, and close anomaly detection findings", Who::RESPONDER, KEY;
    Approve: "Approve or decline another operator's pending change (two-person approval)", Who::REGISTRAR.or(Who::ADMIN), KEY;
    Resume: "End a suspension", Who::RESPONDER, KEY;
    RevokeToken: "Revoke a token by presenting it (an agent can revoke only its own tokens)", Who::AGENT.or(Who::REGISTRAR).or(Who::RESPONDER), KEY;
    RevokeTokenId: "Revoke a token by its id", Who::RESPONDER, KEY;
    RotateKeys: "Rotate the signing keys by starting a new epoch", Who::ADMIN.or(Who::LEADER), KEY;
    RevokeKeys: "Revoke signing keys, and replace them immediately", Who::ADMIN, KEY;
    ManageNodes: "Add, promote, demote, revoke, readmit and remove nodes, and manage replica pools", Who::ADMIN, KEY;
    JoinPool: "Join a replica pool", Who::ANYONE, &[EvidenceKind::PoolSecret];
    AdmitReplicas: "Add a replica that has proved its pool's secret", Who::NODE, KEY;
    ChangeSettings: "Change the cluster settings", Who::ADMIN, KEY;
    RaiseVersion: "Raise the cluster version", Who::ADMIN.or(Who::LEADER), KEY;
    OpenSigningKey: "Register the node's own signing keys (a voter also registers shared keys)", Who::NODE, KEY;
    NoteRecords: "Record the latest positions of the node's own issuance log and call log in the Raft log", Who::NODE, KEY;
    OfferIssuingCa: "Submit the public key of the node's own issuing CA for certification", Who::NODE, KEY;
    CertifyIssuingCas: "Publish the certificates of the nodes' issuing CAs", Who::ADMIN, KEY;
    ManageTrustDomains: "Add, change and remove federated trust domains", Who::ADMIN, KEY;
    ManageGateways: "Add, change and remove gateways and connections", Who::ADMIN, KEY;
    ListConnections: "List gateways, connections and budgets, without secrets (an agent gets only those that apply to it)", Who::AGENT.or(Who::OPERATOR), KEY_OR_CERTIFICATE;
    ReadOwnCalls: "Read the calling instance's own calls to connections", Who::AGENT, KEY;
    WatchConnections: "Receive connections with their sealed secrets, and mint assertions (only gateways, which count as services in this table)", Who::SERVICE, KEY;
    ManageBudgets: "Set and remove budgets and prices (a team's operators can only create and lower the budgets of that team's agents and owners)", Who::REGISTRAR, KEY;
    LeaseBudgets: "Lease parts of budgets in advance (only gateways)", Who::SERVICE, KEY;
    UpdateAccounts: "Refresh, reseal and revoke the tokens of OAuth accounts (only gateways)", Who::SERVICE, KEY;
    Maintain: "Advance log time, delete expired entries, retire pool replicas (each may also retire itself), finish removals of nodes, and refresh the bundles of federated trust domains", Who::LEADER, KEY;
    Bootstrap: "Create the cluster", Who::BOOTSTRAP, NOTHING;
}

impl Operation {
    /// The operation's row in the table of permissions.
    #[must_use]
    pub const fn rule(self) -> &'static Rule {
        // The macro makes the enum and the table in the same order.
        #[expect(clippy::indexing_slicing, reason = "as many rows as operations")]
        &TABLE[self as usize]
    }
}
