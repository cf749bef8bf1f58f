//! The commands of the Raft log. They must never contain a private key, a token or a secret that a
//! node can read.
//!
//! `properties` declares how nodes treat each command. `stamped` adds the sender and the time. A
//! command results in an `event` list or a `rejection`, which `idempotency` records for retries.
//! `precheck` and `dry_run` predict the outcome. `audit` and `details` describe a command for the
//! audit log.

pub(crate) mod about_kind;
mod audit;
pub(crate) mod consequences;
pub(crate) mod details;
pub(crate) mod dry_run;
pub(crate) mod event;
pub(crate) mod idempotency;
pub(crate) mod precheck;
pub(crate) mod properties;
pub(crate) mod rejection;
pub(crate) mod stamped;

use std::net::IpAddr;
use std::sync::Arc;

use arcstr::ArcStr;
use chancery_credential::{
    Algorithm, Audience, ClusterId, ConnectionName, Ed25519PublicKey, EpochNumber, Grant,
    GrantSetName, InstanceNumber, KeyThumbprint, NodeNumber, OwnerName, P256PublicKey,
    PeerPublicKey, PrincipalName, Revision, SecretHash, SigningKeyNumber, SpiffeId, Subject,
    TokenId, TrustDomain,
};

use crate::agent::AgentSpec;
use crate::budget::{BudgetKey, PriceList, SliceReport};
use crate::connection::Connection;
use crate::connection::account::{AccountStep, AccountUpdate};
use crate::connection::gateway::GatewaySpec;
use crate::finding::{FindingSpec, Slowing};
use crate::held_call::{CallAnswer, CallSpec};
use crate::identity_provider::{IdentityProviderSpec, ProviderEnrolment};
use crate::instance::EnrolmentSpec;
use crate::node::NodeSpec;
use crate::node::issuance_log_head::RecordsHead;
use crate::person::{LogIn, Naming, Person};
use crate::pool::{PoolChange, PoolJoin};
use crate::principal::operator::{OperatorChange, OperatorSpec};
use crate::principal::service::{ServiceChange, ServiceSpec};
use crate::settings::{Settings, SettingsChange};
use crate::sso::SignIn;
use crate::trust_domain::{BundleRenewal, TrustDomainSpec};
use crate::workload_ca::WorkloadCertification;

/// A log entry that changes the state. [`TABLE`](crate::TABLE) says which callers may send which
/// command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates the cluster with its ID, settings, first node (number 1), first operators and first
    /// epoch.
    /// Accepted once, before any other command.
    Bootstrap(Bootstrap),
    /// Advances log time and changes nothing else.
    Tick,

    /// Registers an agent.
    RegisterAgent(AgentSpec),
    /// Registers 1 to 256 agents, all of them or none, at a fraction of the cost of single
    /// registrations.
    RegisterAgents(Vec<AgentSpec>),
    /// Replaces a registration. If that takes anything away, the agent's tokens are revoked unless
    /// `keep_tokens` is set.
    UpdateAgent {
        /// The whole new registration; its id names the one to replace.
        spec: AgentSpec,
        /// Do not revoke the agent's tokens although something is taken away.
        keep_tokens: bool,
        /// Apply the update only if the registration was last changed at this revision, so that an
        /// update made from an old copy does not undo a later narrowing.
        changed_at: Option<Revision>,
    },
    /// Removes a registration and revokes the agent's tokens. The id may be registered again; its
    /// watermark and its suspension stay.
    RemoveAgent(SpiffeId),
    /// Revokes the subject's tokens permanently, and refuses minting until it is resumed.
    Suspend(Subject),
    /// Allows minting again. Revoked tokens stay revoked.
    Resume(Subject),
    /// Revokes the subject's tokens; it may mint new ones at once.
    RevokeTokens(Subject),
    /// Revokes one token and the tokens derived from it.
    RevokeToken {
        /// The id of the token.
        token: TokenId,
        /// The token's `sub`, if the node that took the request verified the token; absent for a
        /// bare id.
        agent: Option<SpiffeId>,
    },

    /// Adds an owner.
    AddOwner {
        /// The name that agents refer to.
        name: OwnerName,
        /// A human-readable description.
        description: String,
        /// Whether the owner is a tenant.
        is_tenant: bool,
    },
    /// Adds a grant set or replaces its grants. If that takes anything away, the tokens minted
    /// under the set are revoked unless `keep_tokens` is set.
    PutGrantSet {
        /// The name that agents refer to.
        name: GrantSetName,
        /// The complete new list of the set's grants.
        grants: Vec<Grant>,
        /// Do not revoke the tokens minted under the set although something is taken away.
        keep_tokens: bool,
    },
    /// Removes a grant set that no agent refers to, and revokes the tokens minted under it. The
    /// name may be used again; its watermark and its suspension stay.
    RemoveGrantSet(GrantSetName),
    /// Adds an operator.
    AddOperator(OperatorSpec),
    /// Adds a service.
    AddService(ServiceSpec),
    /// Changes an operator. Removed roles and keys stop working immediately.
    UpdateOperator(OperatorChange),
    /// Changes a service. Removed audiences and keys stop working immediately.
    UpdateService(ServiceChange),
    /// Removes an operator, but never the last admin with no expiry date. Also ends the interactive runs
    /// that they started.
    RemoveOperator(PrincipalName),
    /// Removes a service.
    RemoveService(PrincipalName),

    /// Opens the next key epoch.
    OpenEpoch {
        /// Use the new signing keys immediately, without waiting for verifiers to learn them.
        emergency: bool,
    },
    /// Registers a signing key for a process of a node.
    OpenSigningKey(OpenSigningKey),
    /// Puts a standby key into use as the cluster's shared signing key. All minting nodes then
    /// fetch it and sign with it.
    ReleaseSigningKey(SigningKeyNumber),
    /// Retires a signing key: it signs no more, and the tokens that it signed until now stay valid.
    RetireSigningKey(SigningKeyNumber),
    /// Removes a retired or revoked signing key from the state, with the ids of its revoked tokens.
    ExpireSigningKey(SigningKeyNumber),
    /// Revokes a signing key permanently: all of its tokens are invalid, whatever their `rev`.
    RevokeSigningKey(SigningKeyNumber),
    /// Revokes every signing key of an epoch. For the newest epoch, also opens the next one.
    RevokeEpoch(EpochNumber),
    /// Revokes all signing keys of a node and quarantines it. The node cannot register keys or send
    /// commands other than ticks. Requests through it are rejected while another node is usable.
    RevokeNode(NodeNumber),
    /// Admits a node; the answer is its number.
    AdmitNode(NodeSpec),
    /// Begins a node's removal: its active signing keys are retired, and it cannot register new
    /// ones.
    RetireNode(NodeNumber),
    /// Undoes [`RevokeNode`](Self::RevokeNode) or [`RetireNode`](Self::RetireNode). Revoked signing
    /// keys stay revoked.
    ReadmitNode {
        /// The node.
        node: NodeNumber,
        /// The node's new peer key, which no other node or principal has. It replaces the old one,
        /// so that requests signed with the old one are rejected.
        peer_key: PeerPublicKey,
    },
    /// Drops agents and operators whose registration has expired, a bounded number at a time. The
    /// answer is how many.
    ExpireRegistrations,
    /// Records the Raft role that an admin requests for a node. The leader changes the membership
    /// only as recorded here, because Raft's membership entries do not name a requester. Rejected
    /// if the node may not have that role.
    PromoteNode {
        /// The node.
        node: NodeNumber,
        /// The requested Raft role.
        promotion: Promotion,
    },
    /// Completes a removal that [`RetireNode`](Self::RetireNode) or
    /// [`RevokeNode`](Self::RevokeNode) began: the node is no longer a member, and its number is
    /// never used again. Its record and key stay, so that the cluster recognizes the node if it
    /// comes back.
    RemoveNode {
        /// The node.
        node: NodeNumber,
        /// The peer key that the node had while its removal was prepared. A node that has been
        /// readmitted with another key since is not removed.
        key: KeyThumbprint,
    },
    /// Raises the garbage-collection horizon: tokens below it are refused, watermarks at or below
    /// it are dropped.
    RaiseGcHorizon(Revision),
    /// Changes some of the replicated settings.
    SetSettings(SettingsChange),
    /// Drops the longer durations that the settings change at this revision replaced, once no read
    /// lease, verifier or cached JWKS relies on them. Has no effect unless that was the latest
    /// change to shorten a duration.
    ForgetPrevious(Revision),
    /// Announces the digest that most voters have for their state at a revision. A node that had
    /// another digest there has to stop. Does not change the state.
    CompareState {
        /// The revision that is compared; before the command's own.
        at: Revision,
        /// [`State::digest`](crate::State::digest) at that revision.
        digest: [u8; 32],
    },
    /// Raises the cluster version: from here on, commands, rows and outcomes may be of a
    /// kind that builds of a lower version do not know.
    RaiseVersion(u32),

    /// Makes a secret with which one process can enrol as an instance of an agent.
    AddEnrolment(EnrolmentSpec),
    /// Enrols an instance of the actor, which proved an enrolment secret and the instance's key.
    Enrol {
        /// The instance's key.
        key: KeyThumbprint,
        /// A description of where the instance runs. At most 256 bytes.
        description: ArcStr,
    },
    /// Extends the expiry of up to 4096 instances that have called a node.
    RenewInstances(Vec<InstanceNumber>),
    /// Removes an instance and revokes its tokens.
    EndInstance(InstanceNumber),
    /// Records that a process has started with an instance's key. If it does not name that key's
    /// last run, the key was copied, and the instance is suspended.
    BeginRun {
        /// The instance, which sends the command itself.
        instance: InstanceNumber,
        /// The number of the previous run, as the process stored it.
        previous: u64,
        /// The number of this run, chosen at random by the process.
        number: u64,
        /// The IP address from which the process called.
        from: IpAddr,
        /// The hash of a secret that comes with each call of this run, if nobody else may use the
        /// key.
        exclusive: Option<SecretHash>,
    },
    /// Drops a bounded number of expired instances, enrolment secrets, identity provider tokens and
    /// links. The answer is the number dropped.
    ExpireInstances,

    /// Changes an audience's settings: the algorithm and status list of its future tokens, and the
    /// agent that may introspect them.
    PutAudience {
        /// The `aud` of the tokens.
        audience: Audience,
        /// The signature algorithm. `None` keeps the current one, or selects ES256 for a status
        /// list.
        algorithm: Option<Algorithm>,
        /// Whether the audience's tokens name a status list. `None` keeps the current setting.
        status_list: Option<bool>,
        /// Sets the agent that may introspect the audience's tokens. `Some(None)` clears the
        /// setting, and `None` keeps the current agent.
        agent: Option<Option<SpiffeId>>,
        /// Changes to what nodes enforce when the audience's agent introspects a token.
        introspection: crate::Introspection,
        /// Changes to the audience's custom claims, onward delegation rules and default token
        /// lifetime.
        token_rules: crate::TokenRules,
    },
    /// Removes an audience's token settings, so that the defaults apply again.
    RemoveAudience(Audience),
    /// Adds an identity provider whose tokens enrol instances, or replaces its whole configuration.
    PutIdentityProvider(IdentityProviderSpec),
    /// Removes an identity provider, and ends the instances that its tokens enrolled.
    RemoveIdentityProvider(PrincipalName),
    /// Enrols an instance for a process that presented a token of the actor, an identity provider.
    /// Also registers the agent if the matching rule names a template.
    EnrolByIdentityProvider(ProviderEnrolment),

    /// Makes the key of a node's issuing CA known, for an admin to certify.
    OfferIssuingCa {
        /// The node, which sends the command itself.
        node: NodeNumber,
        /// The public key.
        key: PeerPublicKey,
    },
    /// Publishes the certificates of the nodes' issuing CAs, which an admin signed with the
    /// workload root.
    CertifyIssuingCas(WorkloadCertification),

    /// Keeps the public half of a registered key (SubjectPublicKeyInfo, DER), so that what it signs outside of
    /// TLS handshakes can be checked.
    KeepPublicKey(Arc<[u8]>),

    /// Adds or replaces a federated trust domain, whose workloads the agents can verify.
    PutTrustDomain(TrustDomainSpec),
    /// Removes another trust domain: its workloads are verified no more.
    RemoveTrustDomain(TrustDomain),
    /// Records the bundle of another trust domain that the leader fetched, or why it could not.
    RenewTrustBundle(BundleRenewal),

    /// Anchors the head of a node's issuance log in the audit log. Does not change the state.
    NoteRecords(RecordsHead),
    /// The same for a node's call log.
    NoteCalls(crate::CallLogHead),

    /// Records a finding of anomaly detection.
    RaiseFinding(FindingSpec),
    /// Closes a finding that an operator has reviewed.
    CloseFinding {
        /// The number of the finding to close.
        number: Revision,
        /// Whether it was a false alarm. If so, the same finding is suppressed for a week.
        safe: bool,
    },
    /// Throttles an agent for a time.
    ThrottleAgent {
        /// The agent.
        agent: SpiffeId,
        /// The throttle's rate and duration.
        slow: Slowing,
    },

    /// Approves the pending command with this number, and executes it as its original sender.
    Approve(Revision),
    /// Drops a command that awaits approval.
    Decline(Revision),
    /// Signs a person in through SSO, registering them as an operator for up to 12 hours. The actor
    /// is the identity provider that issued the person's ID token.
    SignIn(SignIn),
    /// Ends the actor's own sign-in.
    SignOut,
    /// Sets the owners whose teams may assign a grant set to their agents.
    ShareGrantSet {
        /// The grant set.
        name: GrantSetName,
        /// The complete list of owners. Agents of an owner that is no longer listed keep the set.
        owners: Vec<OwnerName>,
    },

    /// Registers a gateway, or replaces its keys and addresses.
    PutGateway(GatewaySpec),
    /// Removes a gateway.
    RemoveGateway(PrincipalName),
    /// Creates or replaces a connection.
    PutConnection {
        /// The API and its sealed secret.
        connection: Box<Connection>,
        /// The revision at which the connection to replace was last changed; `None` for a new one.
        replaces: Option<Revision>,
    },
    /// Removes a connection with its budgets, and revokes its tokens. Its name cannot be used again.
    RemoveConnection(ConnectionName),
    /// Creates a budget, or changes its limit. What is spent stays spent.
    PutBudget {
        /// The budget.
        key: BudgetKey,
        /// How much may be spent in one period.
        limit: u64,
        /// What model calls reserve. `None` keeps the budget's rule, or gives a new one the default.
        reservation: Option<crate::ReservationRule>,
    },
    /// Removes a budget.
    RemoveBudget(BudgetKey),
    /// Reports what a gateway has spent, and leases or returns slices of budgets. The gateway's
    /// response is read from the state afterwards.
    LeaseBudgets(Vec<SliceReport>),
    /// Replaces the prices at a connection.
    PutPrices(Arc<PriceList>),
    /// Sets what gateways record about a connection's calls.
    PutRecording {
        /// The connection.
        connection: ConnectionName,
        /// The new settings.
        recording: crate::Recording,
    },
    /// Sets whether gateways require grants for provider operations. Requiring them revokes the
    /// connection's tokens.
    PutProviderPolicy {
        /// The connection.
        connection: ConnectionName,
        /// Otherwise gateways only record them.
        requires_grants: bool,
    },
    /// Replaces a connection's route file, and revokes its tokens if the file differs.
    PutRoutes {
        /// The connection.
        connection: ConnectionName,
        /// The file's text. Empty removes it.
        routes: String,
    },
    /// A gateway's step in refreshing, resealing or revoking the tokens of an OAuth account.
    UpdateAccount(Box<AccountUpdate>),

    /// Registers a person's key for up to 12 hours. The actor is the person's identity provider.
    LogIn(Box<LogIn>),
    /// Stores what newer ID tokens prove about the people of up to 256 instances.
    ConfirmPeople(Vec<(InstanceNumber, Person)>),
    /// A gateway requests approval of a call.
    HoldCall(Box<CallSpec>),
    /// Approves or declines a held call.
    AnswerCall {
        /// The call.
        number: Revision,
        /// The answer.
        answer: CallAnswer,
    },
    /// A gateway takes or returns the right to send a call that was approved once.
    ClaimCall {
        /// The call.
        number: Revision,
        /// A random number that identifies one attempt to send it.
        holder: u64,
        /// Whether the holder returns the claim, having sent nothing.
        release: bool,
    },
    /// Reports the API's response to a held call. The gateway that claimed the right to send the
    /// call sends this command.
    ReportCall {
        /// The call.
        number: Revision,
        /// The ID with which the gateway claimed the call.
        holder: u64,
        /// The response's HTTP status.
        status: u16,
    },
    /// Records which name belongs to which identity provider account, as seen in people's tokens.
    /// One command covers up to 256 accounts.
    NotePeople(Vec<Naming>),
    /// Unbinds people's names from their identity provider accounts, so that other accounts can
    /// take those names.
    ReleaseNames {
        /// The identity provider whose rules produced these names.
        identity_provider: PrincipalName,
        /// The names to release. An empty list releases all of the provider's names that are not
        /// suspended.
        people: Vec<SpiffeId>,
    },
    /// Records that the program running as this instance can read the private key of the person or
    /// operator who sends this command. The program could use that key to approve its own calls.
    ExposeKey(InstanceNumber),
    /// Creates or changes a replica pool.
    PutPool(Box<PoolChange>),
    /// Removes a replica pool, and begins the removal of its replicas.
    RemovePool {
        /// The pool.
        name: PrincipalName,
        /// Also quarantines its replicas, and revokes the signing keys that they could have held.
        compromised: bool,
    },
    /// Adds a replica to a pool. The node that received the replica's join request proposes this
    /// command.
    JoinPool(Box<PoolJoin>),
}

impl Command {
    /// The command as the audit log keeps it: without a sealed secret, which would otherwise outlive
    /// its rotation or removal.
    #[must_use]
    pub fn without_ciphertext(mut self) -> Self {
        if let Self::PutConnection { connection, .. } = &mut self
            && let Some(secret) = &mut connection.secret
        {
            secret.ciphertext = Arc::default();
        }
        if let Self::UpdateAccount(update) = &mut self
            && let AccountStep::Commit(tokens) | AccountStep::Reseal(tokens) = &mut update.step
        {
            tokens.ciphertext = Arc::default();
        }
        self
    }
}

/// A node's role in the Raft membership.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// Replicates, and has no vote.
    Learner,
    /// Votes, and counts for a quorum.
    Voter,
    /// Votes, and leads until another election.
    Leader,
}

impl Promotion {
    /// The name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Learner => "learner",
            Self::Voter => "voter",
            Self::Leader => "leader",
        }
    }
}

/// What a cluster is created with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The cluster ID, chosen by `chancery init`.
    pub cluster_id: ClusterId,
    /// The initial cluster settings, validated like any later change.
    pub settings: Settings,
    /// The first node, which gets number 1.
    pub node: NodeSpec,
    /// The first operators. At least one must be an admin with no expiry date.
    pub operators: Vec<OperatorSpec>,
    /// The cluster version at which the cluster starts. `None` in the log of a cluster that 0.12.0
    /// created: that starts at version 1, and [`Command::RaiseVersion`] follows.
    pub version: Option<u32>,
}

/// A request to register a signing key, signed with the node's peer key and with the new key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenSigningKey {
    /// The node that the signing key is for.
    pub node: NodeNumber,
    /// The epoch to register the key in, which must be the current one.
    pub epoch: EpochNumber,
    /// A random number that identifies the node's process, chosen at startup. Signing keys of the
    /// node's other processes are retired, unless they are persistent.
    pub process: u64,
    /// The node's newest signing key, even if it has expired; absent for the first.
    pub previous: Option<SigningKeyNumber>,
    /// The new Ed25519 public key; exactly one.
    pub keys: Vec<Ed25519PublicKey>,
    /// The signature of the node's peer key over
    /// [`crate::open_signing_key_message`], ECDSA P-256 with SHA-256, ASN.1 DER.
    pub peer_signature: Vec<u8>,
    /// Each new key's 64-byte signature over `open_issuer_message`, in the order of `keys`.
    pub key_signatures: Vec<Vec<u8>>,
    /// The new public key for ES256.
    pub p256: Option<ProvedP256Key>,
    /// Whether the key is persistent, so that the node may still sign with it after a restart.
    /// Requires `p256`.
    pub persistent: bool,
    /// Whether the key is a standby for the cluster's shared key, and not a key of the node.
    /// Requires `p256`.
    pub shared: bool,
}

/// A new P-256 signing key, with its proof of possession.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProvedP256Key {
    /// The key.
    pub key: P256PublicKey,
    /// Its signature over [`crate::open_signing_key_message`]: r and s, 64 bytes.
    pub signature: Vec<u8>,
}
