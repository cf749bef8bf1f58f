//! A committed rejection: the command is in the log, and this is its outcome.

use std::fmt;

use chancery_credential::SpiffeId;

/// Why a command was rejected, with the offending value. It is recorded with the request, so it
/// holds only a code and that value; the message is made when it is shown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Rejection {
    reason: Reason,
    about: Box<str>,
}

impl Rejection {
    /// A rejection because of `about`: an id, a name, a number or some arithmetic.
    #[must_use]
    pub fn new(reason: Reason, about: impl fmt::Display) -> Self {
        Self {
            reason,
            about: about.to_string().into_boxed_str(),
        }
    }

    /// The same rejection with the id of the agent that caused it, for commands that name several
    /// agents. Unchanged if it names that agent already.
    pub(crate) fn of_agent(self, id: &SpiffeId) -> Self {
        if *self.about == *id.as_str() {
            return self;
        }
        Self::new(self.reason, format_args!("{} (agent {id})", self.about))
    }

    /// The reason.
    #[must_use]
    pub const fn reason(&self) -> Reason {
        self.reason
    }

    /// The offending value.
    #[must_use]
    pub fn about(&self) -> &str {
        &self.about
    }

    /// UPPER_SNAKE, stable: for programs, the wire and the disk.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.reason.code()
    }

    /// The kind of the reason, which decides the gRPC status.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.reason.kind()
    }

    /// What is wrong.
    #[must_use]
    pub fn fault(&self) -> String {
        self.reason.fault().replace("{}", &self.about)
    }

    /// What to do about it.
    #[must_use]
    pub const fn remedy(&self) -> &'static str {
        self.reason.remedy()
    }
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.fault(), self.remedy())
    }
}

/// The kinds of [`Reason`], named as in google.rpc.Code.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Something that the command refers to does not exist.
    NotFound,
    /// It exists already, or its name or key is in use.
    AlreadyExists,
    /// The actor is not allowed to do this.
    PermissionDenied,
    /// Not possible in the present state: another command has to come first.
    FailedPrecondition,
    /// Invalid whatever the state.
    InvalidArgument,
    /// A limit of the cluster is reached; a later attempt may succeed.
    ResourceExhausted,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $code:literal $kind:ident $fault:literal $remedy:literal)*) => {
        /// Why a command was rejected. Each reason has a message (what is wrong) and a remedy (what
        /// to do).
        #[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* #[doc = concat!("`", $code, "`: ", $fault, ": ", $remedy)] $name,)*
        }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// UPPER_SNAKE, stable.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $(Self::$name => $code,)* }
            }

            /// The kind, which decides the gRPC status.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }

            /// The message; `{}` stands for the offending value.
            const fn fault(self) -> &'static str {
                match self { $(Self::$name => $fault,)* }
            }

            /// The remedy, which does not depend on the offending value.
            const fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy,)* }
            }

            /// Reads [`code`](Self::code).
            #[must_use]
            pub fn from_code(code: &str) -> Option<Self> {
                match code { $($code => Some(Self::$name),)* _ => None }
            }
        }
    };
}

reasons! {
    NotBootstrapped "NOT_BORN" FailedPrecondition
        "the cluster has not been created yet"
        "create it first, with `chancery init` and `chancery join` on its first node"
    AlreadyBootstrapped "ALREADY_BORN" FailedPrecondition
        "the cluster was created before, with lineage {}"
        "use it as it is, or create another cluster in empty directories"
    RevisionNotNew "REVISION_NOT_NEW" FailedPrecondition
        "revision {} was applied before, and each log entry is applied once and in order"
        "take this node out and let it join again from its peers"

    RequestTooOld "REQUEST_TOO_OLD" FailedPrecondition
        "the request id is {} ms older than the oldest that the cluster remembers, so it cannot tell whether the request was carried out"
        "if the request was made just now, a clock is wrong, so compare `date -u` on the client and on the nodes; if it was made long ago, look at the present state, then send a new request"
    RequestAhead "REQUEST_AHEAD" InvalidArgument
        "the request id is {} ms ahead of log time"
        "a clock is wrong, so compare `date -u` on the client and on the nodes"
    RequestReused "REQUEST_REUSED" InvalidArgument
        "the request id {} was used for another command before"
        "use a new id for each command"
    RequestsFull "REQUESTS_FULL" ResourceExhausted
        "the cluster remembers {} recent requests, and no more"
        "send the request again in a minute"
    ReasonTooLong "REASON_TOO_LONG" InvalidArgument
        "the reason given for the change has {} bytes"
        "use at most 512 bytes"

    ActorUnknown "ACTOR_UNKNOWN" PermissionDenied
        "{} is not registered (any more)"
        "ask an admin to add the operator, with `chancery operator add`, or a registrar to add the agent or the service"
    ActorKeyNotTheirs "ACTOR_KEY_NOT_THEIRS" PermissionDenied
        "the key that was proved does not belong to {} (any more)"
        "use a registered key"
    ActorExpired "ACTOR_EXPIRED" PermissionDenied
        "the registration of {} has ended"
        "ask an admin (for an operator) or a registrar (for an agent) to register it again"
    ActorSuspended "ACTOR_SUSPENDED" PermissionDenied
        "{} is suspended"
        "ask a responder to resume it"
    RoleMissing "ROLE_MISSING" PermissionDenied
        "{} does not have a role that may do this"
        "ask an operator with such a role"
    NotYourToken "NOT_YOUR_TOKEN" PermissionDenied
        "the token is not {}'s, and an agent revokes its own tokens only"
        "ask a registrar or a responder"
    NotYourNode "NOT_YOUR_NODE" PermissionDenied
        "node {} may act for itself only"
        "let each node send its own commands"
    ViaUnknown "VIA_UNKNOWN" PermissionDenied
        "node {} is not admitted (any more), so it may not forward requests"
        "admit it first, or send the request through another node"
    ViaBarred "VIA_BARRED" PermissionDenied
        "node {} was revoked and an attacker may control it, so requests through it are rejected"
        "send the same request through another node"
    AuthorisedAhead "AUTHORISED_AHEAD" InvalidArgument
        "the node that took the request claims to have authorized it at revision {}, which is not before the command's own revision"
        "send it again, through another node"

    NotYourInstance "NOT_YOUR_INSTANCE" PermissionDenied
        "the caller is not instance {}, and an instance can end only itself"
        "ask a registrar or a responder"
    InstanceUnknown "INSTANCE_UNKNOWN" NotFound
        "there is no instance {}, or it has ended"
        "check the number, `chancery agent instances AGENT` shows those that there are; an instance that has ended can still be suspended, which revokes its last tokens"
    InstancesCount "INSTANCES_COUNT" InvalidArgument
        "one command renews 1 to 4096 instances, not {}"
        "divide them among several commands"
    InstanceLifetime "INSTANCE_LIFETIME" InvalidArgument
        "an instance lasts 5 minutes to 90 days after it was last heard of, not {} ms"
        "choose a time between the two"
    EnrolmentUnknown "ENROLMENT_UNKNOWN" PermissionDenied
        "the enrolment secret for {} was used already, has ended, was made before a suspension that covered the agent, waits for approval, or was never made"
        "ask a registrar for another one, with `chancery agent secret`; each can be used once"
    EnrolmentExists "ENROLMENT_EXISTS" AlreadyExists
        "the same enrolment secret was made for {} before"
        "draw another one"
    EnrolmentTooLong "ENROLMENT_TOO_LONG" InvalidArgument
        "an enrolment secret can be used for more than 0 ms and at most a week, not for {} ms"
        "choose a time between the two"
    PlatformUnknown "PLATFORM_UNKNOWN" NotFound
        "platform {} is not known"
        "check the name, `chancery platform list` shows them"
    PlatformsFull "PLATFORMS_FULL" ResourceExhausted
        "there are {} platforms, and no more can be added"
        "remove one first, or add a rule to one of them"
    PlatformInvalid "PLATFORM_INVALID" InvalidArgument
        "the platform cannot be used as described, because {}"
        "correct that value"
    PlatformRule "PLATFORM_RULE" InvalidArgument
        "a rule of the platform is not valid, because {}"
        "correct the rule"
    PlatformNoRule "PLATFORM_NO_RULE" PermissionDenied
        "the token matches no rule of platform {}"
        "ask a registrar; `chancery platform list` shows the rules"
    PlatformAgent "PLATFORM_AGENT" PermissionDenied
        "the token leads to no agent, because {}"
        "ask a registrar to change the rule, so that it uses a claim that can be part of an agent's id"
    PlatformChanged "PLATFORM_CHANGED" FailedPrecondition
        "platform {} was changed while its token was checked"
        "send the token again"
    PlatformTokenBarred "PLATFORM_TOKEN_BARRED" PermissionDenied
        "the token enrolled instance {} before, which an operator has ended or suspended"
        "ask a responder, or use a new token unless that instance is still suspended"
    PlatformTokenTooLong "PLATFORM_TOKEN_TOO_LONG" InvalidArgument
        "a platform's token enrols only if it expires within a week, and not after {} ms"
        "let the platform make a token that expires earlier"
    SignInName "SIGN_IN_NAME" PermissionDenied
        "the ID token leads to no operator's name, because {}"
        "ask an admin to change the platform's rule, so that it uses a claim of 1 to 128 of A-Z a-z 0-9 . _ @ -"
    SignInNameTaken "SIGN_IN_NAME_TAKEN" AlreadyExists
        "the name {} belongs to a registered operator, or to another account that is signed in"
        "ask an admin to remove that operator, or to let the platform's rule make another name"
    SignInKey "SIGN_IN_KEY" PermissionDenied
        "the ID token was not made for the key {}"
        "sign in with `chancery login`, which asks for a token with the key's thumbprint as `nonce`"
    SignInTokenUsed "SIGN_IN_TOKEN_USED" PermissionDenied
        "somebody has signed in as {} with this ID token before, and ID tokens are single-use"
        "sign in again with `chancery login`"
    SignInTooLong "SIGN_IN_TOO_LONG" InvalidArgument
        "operators stay signed in for 1 minute to 12 hours, not for {} s"
        "choose a time between the two"
    NotSignedIn "NOT_SIGNED_IN" FailedPrecondition
        "{} has a registered key and has not signed in"
        "ask an admin to remove the operator, if it is to end"
    OperatorSignedIn "OPERATOR_SIGNED_IN" FailedPrecondition
        "operator {} signs in, and is what the platform's rules say"
        "change these with `chancery platform operators`, or end the sign-in with `chancery operator remove`"
    AdminLimited "ADMIN_LIMITED" InvalidArgument
        "an admin cannot be limited to owners{}, and could lift the limit"
        "leave out the role admin, or the owners"
    TeamOwnersCount "TEAM_OWNERS_COUNT" InvalidArgument
        "an operator or a grant set names at most 64 owners, not {}"
        "name fewer, or set no limit"
    OutsideTeam "OUTSIDE_TEAM" PermissionDenied
        "you manage the agents of some owners only, and this change to {} is outside that limit"
        "ask a registrar or a responder who is not limited; `chancery whoami` shows your owners"
    GrantNotShared "GRANT_NOT_SHARED" PermissionDenied
        "a team gives its agents only grant sets that are shared with it, so it cannot give grants {}"
        "use one of those, `chancery grant-set list` shows them, or ask a registrar for `chancery grant-set share`"
    CertificationInvalid "CERTIFICATION_INVALID" InvalidArgument
        "the certificates cannot be published, because {}"
        "sign them again with `chancery workload-root renew`"
    IssuingCaChanged "ISSUING_CA_CHANGED" FailedPrecondition
        "the issuing CA of node {} has another key now"
        "sign its certificate again with `chancery workload-root renew`"
    FindingUnknown "FINDING_UNKNOWN" NotFound
        "finding {} is not known"
        "check the number, `chancery findings --all` shows them"
    FindingKnown "FINDING_KNOWN" AlreadyExists
        "finding {} says the same"
        "nothing has to be done"
    FindingInvalid "FINDING_INVALID" InvalidArgument
        "the finding ({}) is too long, or its agent would be slowed for less than a minute or more than a week"
        "choose a time between the two"
    TrustDomainUnknown "TRUST_DOMAIN_UNKNOWN" NotFound
        "trust domain {} is not known"
        "check the name, `chancery trust-domain list` shows them"
    TrustDomainsFull "TRUST_DOMAINS_FULL" ResourceExhausted
        "there are {} other trust domains, and no more can be added"
        "remove one first"
    TrustDomainInvalid "TRUST_DOMAIN_INVALID" InvalidArgument
        "the trust domain cannot be used as described, because {}"
        "correct that value"
    TrustDomainChanged "TRUST_DOMAIN_CHANGED" FailedPrecondition
        "trust domain {} was changed while its bundle was fetched"
        "fetch it again"
    AudienceUnknown "AUDIENCE_UNKNOWN" NotFound
        "nothing was said about audience {}"
        "check it, `chancery audience list` shows those that differ from the defaults"
    AudiencesFull "AUDIENCES_FULL" ResourceExhausted
        "something was said about {} audiences, and no more can be added"
        "remove some first"
    VersionTooLow "VERSION_TOO_LOW" FailedPrecondition
        "this needs cluster version {}"
        "upgrade every node, then raise the version with `chancery cluster upgrade`"
    NameReserved "NAME_RESERVED" InvalidArgument
        "the name {} is reserved for an instance of an agent"
        "choose a name that does not begin with `instance@`"

    AgentExists "AGENT_EXISTS" AlreadyExists
        "agent {} is registered"
        "change it with `chancery agent update`, or choose another id"
    AgentHeldDown "AGENT_HELD_DOWN" PermissionDenied
        "{} is suspended, and this would give an agent or a key access that the suspension took away"
        "ask a responder to resume it first, or have an operator with the roles registrar and responder make this change"
    AgentRemoved "AGENT_REMOVED" PermissionDenied
        "agent {} was removed, so its template does not register it again"
        "ask a registrar to register it, with `chancery agent register`"
    AgentTwice "AGENT_TWICE" InvalidArgument
        "agent {} is named twice"
        "name each agent once"
    KeyTwice "KEY_TWICE" InvalidArgument
        "key {} is given for more than one agent"
        "give each agent a key of its own"
    AgentsCount "AGENTS_COUNT" InvalidArgument
        "one request registers 1 to 256 agents, not {}"
        "split them into several requests"
    AgentChanged "AGENT_CHANGED" FailedPrecondition
        "agent {} was changed since it was read"
        "read it again, and make the change to the present registration"
    AskedBefore "ASKED_BEFORE" FailedPrecondition
        "{} was changed by a request that was made after this one"
        "look at the present state, and send the request again if it is still needed; if there was no later request, a clock is wrong by at most half a minute, either yours is behind or that of the other client is ahead"
    AgentUnknown "AGENT_UNKNOWN" NotFound
        "agent {} is not registered"
        "check the id, `chancery agent list` shows those that are registered"
    OutsideTrustDomain "OUTSIDE_TRUST_DOMAIN" InvalidArgument
        "agent {} is not in the cluster's trust domain"
        "use an id in the trust domain that `chancery settings show` names"
    OwnersCount "OWNERS_COUNT" InvalidArgument
        "an agent has 1 to 8 owners, not {}"
        "name 1 to 8"
    KeysCount "KEYS_COUNT" InvalidArgument
        "an operator or a service has 1 to 8 keys, and an agent at most 8, not {}"
        "register 1 to 8; from cluster version 3 on an agent needs none if its processes enrol"
    GrantsCount "GRANTS_COUNT" InvalidArgument
        "an agent or a grant set has at most 64 grants, not {}"
        "divide the grants among several grant sets"
    GrantSetsCount "GRANT_SETS_COUNT" InvalidArgument
        "an agent has at most 8 grant sets, not {}"
        "put the grants that it needs into fewer sets"
    GrantsTooLarge "GRANTS_TOO_LARGE" InvalidArgument
        "the patterns of all grants together have at most 16384 bytes, not {}"
        "use fewer or shorter patterns, or divide the grants among several grant sets"
    ScopesCount "SCOPES_COUNT" InvalidArgument
        "a grant has at most 64 scope patterns, not {}"
        "use a pattern that covers several"
    GrantInvalid "GRANT_INVALID" InvalidArgument
        "the grant for {} never counts, or its tool calls exceed their limits"
        "let it end after it begins; a list has at most 16 entries, and a text 128 bytes"
    AgentIdReserved "AGENT_ID_RESERVED" InvalidArgument
        "{} is the id of the nodes themselves"
        "choose another id"
    AgentIsPerson "AGENT_IS_PERSON" FailedPrecondition
        "{} is the name of a person, by a rule of a platform"
        "give the agent another name"
    DescriptionTooLong "DESCRIPTION_TOO_LONG" InvalidArgument
        "a description has at most 256 bytes, not {}"
        "shorten it"
    ExpiryPast "EXPIRY_PAST" InvalidArgument
        "the registration would end at {}, which is past"
        "choose a later time, or suspend or remove it instead"
    KeyNotTheirs "KEY_NOT_THEIRS" FailedPrecondition
        "key {} cannot be removed, because the operator or service does not have it"
        "see which keys it has, with `chancery operator list` or `chancery service list`"
    KeyNotRegistered "KEY_NOT_REGISTERED" NotFound
        "key {} belongs to no agent and no service"
        "register it with `chancery agent register` or `chancery service add`, and then try again"
    KeyInUse "KEY_IN_USE" AlreadyExists
        "key {} belongs to another principal or node"
        "use a key of its own"
    OwnerExists "OWNER_EXISTS" AlreadyExists
        "owner {} exists already"
        "use it, or choose another name"
    OwnerUnknown "OWNER_UNKNOWN" NotFound
        "owner {} is not known"
        "check the name, `chancery owner list` shows them and `chancery owner add` adds one"
    GrantSetUnknown "GRANT_SET_UNKNOWN" NotFound
        "grant set {} is not known"
        "check the name, `chancery grant-set list` shows them and `chancery grant-set put` makes one"
    GrantSetInUse "GRANT_SET_IN_USE" FailedPrecondition
        "registrations refer to grant set {}"
        "find them with `chancery agent list --grant-set NAME`, and update them to do without it"

    OperatorExists "OPERATOR_EXISTS" AlreadyExists
        "operator {} exists already"
        "remove it first, or choose another name"
    OperatorUnknown "OPERATOR_UNKNOWN" NotFound
        "operator {} is not known"
        "check the name, `chancery operator list` shows them"
    RolesEmpty "ROLES_EMPTY" InvalidArgument
        "operator {} would have no role"
        "give it at least one"
    LastKeeper "LAST_KEEPER" FailedPrecondition
        "without {} no admin would be left whose registration has no end"
        "add another admin first, with `chancery operator add NAME --role admin`"
    LastApprovers "LAST_APPROVERS" FailedPrecondition
        "without {} fewer than two admins would be left whose registration has no end, and some commands need two"
        "add another admin first, with `chancery operator add NAME --role admin`"
    TooFewAdmins "TOO_FEW_ADMINS" FailedPrecondition
        "{} admins have a registration without an end, and commands can wait for a second operator only if there are three"
        "add admins first, with `chancery operator add NAME --role admin`; the key of one can lie in a safe"
    SensitiveFull "SENSITIVE_FULL" InvalidArgument
        "at most 64 audiences are sensitive, not {}"
        "use patterns that cover several, such as `https://payments.example/*`"
    SecondPersonNeeded "SECOND_PERSON_NEEDED" FailedPrecondition
        "this needs a second operator, and waits for one under the number {}"
        "ask one to run `chancery approve` with that number, which carries it out"
    HoldsFull "HOLDS_FULL" ResourceExhausted
        "{} idle agents were suspended within a day, and no more are"
        "wait until tomorrow"
    PendingUnknown "PENDING_UNKNOWN" NotFound
        "no command {} waits for approval"
        "see which do, with `chancery approve`; after a week, and when somebody else has changed the same, or has suspended what it would take an agent out of, it has to be sent again"
    PendingOwn "PENDING_OWN" PermissionDenied
        "you sent command {} yourself, or your account did under another name"
        "ask another operator who could have sent it; two people who signed in before the nodes were upgraded have to sign in again"
    PendingNodeGone "PENDING_NODE_GONE" FailedPrecondition
        "pending change {} was sent through a node that has been removed since, or before a restore"
        "decline it, and have it sent again"
    PendingRemoval "PENDING_REMOVAL" PermissionDenied
        "pending change {} removes or restricts the operator who sent or approved this command, which could cancel or block that change"
        "ask another admin to approve or decline it"
    RestoreNotResumed "RESTORE_NOT_RESUMED" FailedPrecondition
        "operator {} restored this cluster and has not resumed it, so no other operator can resume anything or grant access"
        "ask that operator to make this change, or to run `chancery resume everything`"
    PendingFull "PENDING_FULL" ResourceExhausted
        "{} commands wait for approval, and no more can"
        "approve or decline some first, with `chancery approve`"
    PendingTooLarge "PENDING_TOO_LARGE" InvalidArgument
        "the command needs a second operator, who would have to read {} bytes"
        "send less in one command"
    ServiceExists "SERVICE_EXISTS" AlreadyExists
        "service {} exists already"
        "remove it first, or choose another name"
    ServiceUnknown "SERVICE_UNKNOWN" NotFound
        "service {} is not known"
        "check the name, `chancery service list` shows them"
    AudiencesCount "AUDIENCES_COUNT" InvalidArgument
        "a service has 1 to 64 audiences, not {}"
        "name 1 to 64"
    OperatorsFull "OPERATORS_FULL" ResourceExhausted
        "there are {} operators, and no more can be added"
        "remove one first"
    OperatorsCount "OPERATORS_COUNT" InvalidArgument
        "a cluster is created with 1 to 16 operators, not {}"
        "name 1 to 16, and add the others later"

    IssuerUnknown "ISSUER_UNKNOWN" NotFound
        "issuer {} was never opened or has expired, so nothing that it signed is accepted"
        "check the number, `chancery epoch show` lists those that have not expired; an expired issuer need not be revoked"
    IssuerStillOpen "ISSUER_STILL_OPEN" FailedPrecondition
        "issuer {} is open, and only a retired or revoked one expires"
        "retire it first"
    IssuerInForce "ISSUER_IN_FORCE" PermissionDenied
        "issuer {} belongs to another node, and its epoch is not superseded"
        "let its own node retire it, or open another epoch first"
    EpochUnknown "EPOCH_UNKNOWN" NotFound
        "epoch {} was never opened"
        "check the number, `chancery epoch show` lists the issuers with their epochs"
    EpochNotNewest "EPOCH_NOT_NEWEST" FailedPrecondition
        "epoch {} is not the newest"
        "open the issuer in the newest epoch"
    EpochNotDue "EPOCH_NOT_DUE" FailedPrecondition
        "epoch {} has not lasted its time yet"
        "wait, or let an operator open the next one earlier"
    EpochsFull "EPOCHS_FULL" ResourceExhausted
        "the issuers of {} epochs have not expired yet, which is the most that there may be"
        "wait until the oldest have expired, then rotate again"
    FormerNotNewest "FORMER_NOT_NEWEST" FailedPrecondition
        "the node's newest issuer is {}, and the request names another one as the newest"
        "send the request again, and name that issuer"
    IssuerKeysCount "ISSUER_KEYS_COUNT" InvalidArgument
        "an issuer has exactly one Ed25519 key with one proof, not {}"
        "send one of each"
    IssuerKeyInUse "ISSUER_KEY_IN_USE" AlreadyExists
        "key {} belongs to another issuer"
        "generate a new key for each issuer"
    PeerProofWrong "PEER_PROOF_WRONG" PermissionDenied
        "the request is not signed by the peer key of node {}"
        "sign it with the key that the node was admitted with"
    KeyProofWrong "KEY_PROOF_WRONG" PermissionDenied
        "the request is not signed by the new key {}"
        "sign it with that key too"
    IssuersFull "ISSUERS_FULL" ResourceExhausted
        "node {} has 32 unexpired issuers"
        "wait until the older ones expire"
    NumbersExhausted "NUMBERS_EXHAUSTED" ResourceExhausted
        "no {} number is left in this cluster"
        "create a new cluster with `chancery init`, and register everything there"
    NodeUnknown "NODE_UNKNOWN" NotFound
        "node {} is not admitted"
        "check the number, `chancery node list` shows them"
    NodeExists "NODE_EXISTS" AlreadyExists
        "a node named {} exists already"
        "choose another name"
    NodeNameInvalid "NODE_NAME_INVALID" InvalidArgument
        "{} is not a valid name of a node"
        "use 1 to 128 of A-Z a-z 0-9 . _ @ -"
    NodesFull "NODES_FULL" ResourceExhausted
        "there are {} nodes, and no more can be admitted"
        "remove one for good first, with `chancery node remove`"
    NodeBarred "NODE_BARRED" FailedPrecondition
        "node {} was revoked"
        "ask an admin to readmit it with new keys, with `chancery node readmit`"
    NodeStands "NODE_STANDS" FailedPrecondition
        "node {} is neither revoked nor being removed"
        "check the number, `chancery node list` shows which are"
    PeerKeyUnchanged "PEER_KEY_UNCHANGED" FailedPrecondition
        "node {} has this peer key already, so requests that were signed with it before would be valid again"
        "make new keys with `chancery node request` in a directory of their own, and readmit it with those"
    NodeRetiring "NODE_RETIRING" FailedPrecondition
        "node {} is being removed, so it opens no issuer"
        "readmit it with `chancery node readmit` if it is to stay"
    NodeRemoved "NODE_REMOVED" FailedPrecondition
        "node {} was removed for good, and its number is never used again"
        "admit its machine as a new node, with `chancery node request` in an empty directory and under a new name"
    NodeLeaving "NODE_LEAVING" FailedPrecondition
        "node {} is being removed or was revoked, so it takes no part in elections"
        "readmit it with new keys (`chancery node readmit`) if it is to stay, or choose another node"
    NodeNotLeaving "NODE_NOT_LEAVING" FailedPrecondition
        "node {} was neither retired nor revoked, so its removal has not begun"
        "begin it with `chancery node remove`"
    NodeReadmitted "NODE_READMITTED" FailedPrecondition
        "node {} came back with another key since its removal began"
        "look at it with `chancery node list`, and remove it again if that is still wanted"
    CheckOnlyVoter "CHECK_ONLY_VOTER" FailedPrecondition
        "node {} is check-only, and such a node is always a learner"
        "promote another node, or admit this machine anew without check-only"
    NodeCheckOnly "NODE_CHECK_ONLY" FailedPrecondition
        "node {} is check-only, so it opens no issuer"
        "mint on another node"
    AddressInvalid "ADDRESS_INVALID" InvalidArgument
        "{} is not a valid address"
        "use host:port, at most 256 visible characters"

    RevokedTokensFull "REVOKED_TOKENS_FULL" ResourceExhausted
        "issuer {} has the greatest number of revoked tokens that the cluster keeps"
        "revoke the issuer, or all tokens of the agent"
    FloorNotRaised "FLOOR_NOT_RAISED" FailedPrecondition
        "the floor is {} already, and it only rises"
        "choose a later revision"
    FloorNotAChange "FLOOR_NOT_A_CHANGE" FailedPrecondition
        "revision {} is not known to have changed the revocation state, so a garbage-collection horizon there would invalidate good tokens"
        "choose a revision that did"
    SettingsUnsound "SETTINGS_UNSOUND" InvalidArgument
        "the settings break a rule ({})"
        "run `chancery settings explain` with the same options to see all rules, and change the settings until every rule holds"
    ComparedAhead "COMPARED_AHEAD" InvalidArgument
        "revision {} has not been applied yet, so no node has a state to compare there"
        "compare an earlier revision"
    VersionUnknown "VERSION_UNKNOWN" FailedPrecondition
        "the cluster version cannot be raised, because {}"
        "upgrade that node and start it, or remove it; `chancery node status` shows which version each node knows"
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn codes_are_stable_names() {
        let mut seen = BTreeSet::new();
        for reason in Reason::ALL {
            assert_eq!(Reason::from_code(reason.code()), Some(*reason));
            assert!(seen.insert(reason.code()), "{reason:?}");
            let upper = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
            assert!(reason.code().bytes().all(upper), "{reason:?}");
        }
        assert_eq!(Reason::from_code("WHATEVER"), None);
    }

    #[test]
    fn every_reason_says_what_is_wrong_and_what_to_do() {
        for reason in Reason::ALL {
            let rejection = Rejection::new(*reason, "this");
            for text in [&*rejection.fault(), rejection.remedy()] {
                assert!(text.len() > 5 && !text.contains("{}"), "{reason:?}: {text}");
                // Both are parts of one sentence.
                assert!(
                    !text.contains(": ") && !text.ends_with('.'),
                    "{reason:?}: {text}"
                );
            }
        }
    }

    #[test]
    fn a_rejection_says_what_it_is_about() {
        let rejection = Rejection::new(Reason::OwnerUnknown, "treasury");
        assert_eq!(
            rejection.to_string(),
            "owner treasury is not known: check the name, `chancery owner list` shows them and \
             `chancery owner add` adds one"
        );
        assert_eq!(rejection.code(), "OWNER_UNKNOWN");
        assert_eq!(rejection.kind(), Kind::NotFound);
    }
}
