//! The reasons for which the state machine rejects a command, each with a cause and a remedy.

use crate::ReasonCode;

/// The kinds of [`Reason`], named as in google.rpc.Code.
#[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// Something that the command refers to does not exist.
    NotFound,
    /// What the command would create already exists, or its name or key is in use.
    AlreadyExists,
    /// The actor is not allowed to do this.
    PermissionDenied,
    /// Not possible in the current state: another command has to come first.
    FailedPrecondition,
    /// The command's arguments are invalid, regardless of the state.
    InvalidArgument,
    /// A limit of the cluster is reached; a later attempt may succeed.
    ResourceExhausted,
}

macro_rules! reasons {
    ($($(#[$doc:meta])* $name:ident $code:ident $kind:ident $fault:literal $remedy:literal)*) => {
        declare! { $($code concat!("A command was rejected, because ", $fault, ".");)* }

        /// Why a command was rejected. Each reason has a message (what is wrong) and a remedy (what
        /// to do).
        #[derive(Copy, Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Reason {
            $($(#[$doc])* #[doc = concat!("`", stringify!($code), "`: ", $fault, ": ", $remedy)] $name,)*
        }

        impl Reason {
            /// Every reason.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The reason code.
            #[must_use]
            pub const fn reason_code(self) -> ReasonCode {
                match self { $(Self::$name => ReasonCode::$code,)* }
            }

            /// The reason code as it is sent and stored.
            #[must_use]
            pub const fn code(self) -> &'static str {
                self.reason_code().as_str()
            }

            /// The kind, which decides the gRPC status.
            #[must_use]
            pub const fn kind(self) -> Kind {
                match self { $(Self::$name => Kind::$kind,)* }
            }

            /// The message; `{}` stands for the offending value.
            #[must_use]
            pub const fn fault(self) -> &'static str {
                match self { $(Self::$name => $fault,)* }
            }

            /// The remedy, which does not depend on the offending value.
            #[must_use]
            pub const fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy,)* }
            }

            /// The reason with this [`code`](Self::code), or `None` if the code is unknown.
            #[must_use]
            pub fn from_code(code: &str) -> Option<Self> {
                match code { $(strings::$code => Some(Self::$name),)* _ => None }
            }
        }
    };
}

reasons! {
    NotBootstrapped NOT_BORN FailedPrecondition
        "the cluster has not been created yet"
        "create the cluster with `chancery init`, then run `chancery join` on its first node"
    AlreadyBootstrapped ALREADY_BORN FailedPrecondition
        "the cluster already exists, with cluster ID {}"
        "use the existing cluster, or create a new one in empty directories"
    RevisionNotNew REVISION_NOT_NEW FailedPrecondition
        "this node already applied revision {}, and each Raft log entry must be applied once and in order"
        "remove this node from the cluster, and join it again so that it copies the state from its peers"

    RequestTooOld REQUEST_TOO_OLD FailedPrecondition
        "the request id is {} ms older than the oldest id that the cluster remembers, so the cluster cannot tell whether it already executed the request"
        "if the request is new, a clock is wrong, so compare `date -u` on the client and on the nodes; if the request is old, check whether it took effect before you send a new one"
    RequestAhead REQUEST_AHEAD InvalidArgument
        "the timestamp in the request id is {} ms ahead of the cluster's clock (log time)"
        "compare `date -u` on the client and on the nodes, and correct the clock that is wrong"
    RequestReused REQUEST_REUSED InvalidArgument
        "the request id {} was already used for a different command"
        "use a new request id for each command"
    RequestsFull REQUESTS_FULL ResourceExhausted
        "the cluster is already tracking {} recent request ids, which is the limit"
        "send the request again in a minute"
    ReasonTooLong REASON_TOO_LONG InvalidArgument
        "the reason given for the change is too long ({} bytes)"
        "shorten the reason to at most 512 bytes"

    ActorUnknown ACTOR_UNKNOWN PermissionDenied
        "the caller {} is not registered, or was removed"
        "ask an admin to add the operator with `chancery operator add`, or a registrar to register the agent or service"
    ActorKeyNotTheirs ACTOR_KEY_NOT_THEIRS PermissionDenied
        "the key that authenticated the request is not currently registered to {}"
        "authenticate with a key that is registered to the caller"
    ActorExpired ACTOR_EXPIRED PermissionDenied
        "the registration of {} has expired"
        "ask an admin to register the operator again, or a registrar to register the agent again"
    ActorSuspended ACTOR_SUSPENDED PermissionDenied
        "{} is suspended"
        "ask a responder to end the suspension with `chancery resume`"
    RoleMissing ROLE_MISSING PermissionDenied
        "{} does not have a role that permits this command"
        "ask an operator who has the required role to run the command"
    NotYourToken NOT_YOUR_TOKEN PermissionDenied
        "the token does not belong to {}, and an agent can revoke only its own tokens"
        "ask a registrar or a responder to revoke the token"
    NotYourNode NOT_YOUR_NODE PermissionDenied
        "node {} sent a command on behalf of another node"
        "send each node's commands from that node"
    ViaUnknown VIA_UNKNOWN PermissionDenied
        "node {} is not a member of the cluster, so it cannot forward requests"
        "add the node to the cluster first, or send the request through another node"
    ViaQuarantined VIA_BARRED PermissionDenied
        "node {} was revoked and may be compromised, so requests sent through it are rejected"
        "send the same request through another node"
    AuthorisedAhead AUTHORISED_AHEAD InvalidArgument
        "the node that received the request claims to have authorized it at revision {}, which is not earlier than the command's own revision"
        "send the request again through another node"

    NotYourInstance NOT_YOUR_INSTANCE PermissionDenied
        "the caller is not instance {}, and an instance can act only on itself"
        "ask a registrar or a responder to remove the instance"
    InstanceUnknown INSTANCE_UNKNOWN NotFound
        "instance {} does not exist, or has expired or been removed"
        "check the number with `chancery agent instances AGENT`; you can still suspend an expired or removed instance, which revokes its remaining tokens"
    InstancesCount INSTANCES_COUNT InvalidArgument
        "a command can renew 1 to 4096 instances, not {}"
        "split the instances across several commands"
    InstanceLifetime INSTANCE_LIFETIME InvalidArgument
        "an instance must expire 5 minutes to 90 days after its last call, not {} ms"
        "choose an instance lifetime between 5 minutes and 90 days"
    EnrolmentUnknown ENROLMENT_UNKNOWN PermissionDenied
        "the enrolment secret for {} is already used, expired, awaiting approval or unknown, or was created before a suspension that covered the agent, or by an operator who has since been removed or restricted"
        "ask a registrar to create a new secret with `chancery agent secret`; each secret is single-use"
    EnrolmentExists ENROLMENT_EXISTS AlreadyExists
        "an identical enrolment secret already exists for {}"
        "generate a new random secret"
    EnrolmentTooLong ENROLMENT_TOO_LONG InvalidArgument
        "an enrolment secret must be valid for more than 0 ms and at most a week, not {} ms"
        "choose a validity period between 1 ms and a week"
    IdentityProviderUnknown PLATFORM_UNKNOWN NotFound
        "identity provider {} is not known"
        "check the name with `chancery platform list`"
    IdentityProvidersFull PLATFORMS_FULL ResourceExhausted
        "the cluster already has {} identity providers, which is the limit"
        "remove an identity provider first, or add a rule to an existing one"
    IdentityProviderInvalid PLATFORM_INVALID InvalidArgument
        "the identity provider's configuration is invalid, because {}"
        "correct the invalid value, and send the command again"
    ProviderRule PLATFORM_RULE InvalidArgument
        "a rule of the identity provider is invalid, because {}"
        "correct the rule"
    ProviderNoRule PLATFORM_NO_RULE PermissionDenied
        "the token matches no rule of identity provider {}"
        "compare the token's claims with the rules in `chancery platform list`, or ask a registrar to do so"
    IdentityProviderAgent PLATFORM_AGENT PermissionDenied
        "the identity provider's token cannot be mapped to an agent, because {}"
        "ask a registrar to change the provider's rule to use a claim whose value is valid in an agent id"
    IdentityProviderChanged PLATFORM_CHANGED FailedPrecondition
        "identity provider {} was changed while its token was being validated"
        "send the token again"
    ProviderTokenBlocked PLATFORM_TOKEN_BARRED PermissionDenied
        "the identity provider's token already enrolled instance {}, which an operator has removed or suspended"
        "if that instance is still suspended, ask a responder to resume it; otherwise enrol with a new token"
    ProviderTokenTooLong PLATFORM_TOKEN_TOO_LONG InvalidArgument
        "the identity provider's token expires in {} ms, and only tokens that expire within a week can enrol an instance"
        "configure the identity provider to issue tokens with a shorter lifetime"
    SignInName SIGN_IN_NAME PermissionDenied
        "the ID token cannot be mapped to an operator name, because {}"
        "ask an admin to change the identity provider's rule to use a claim whose value has 1 to 128 characters from A-Z a-z 0-9 . _ @ -"
    SignInNameTaken SIGN_IN_NAME_TAKEN AlreadyExists
        "the name {} belongs to a registered operator, or to another account that is signed in"
        "ask an admin to remove that operator, or to change the identity provider's rule so that it produces a different name"
    SignInKey SIGN_IN_KEY PermissionDenied
        "the ID token was not issued for the key {}"
        "sign in with `chancery login`, which requests an ID token with the key's thumbprint as its `nonce`"
    SignInTokenUsed SIGN_IN_TOKEN_USED PermissionDenied
        "this ID token was already used to sign in as {}, and ID tokens are single-use"
        "sign in again with `chancery login`"
    SignInTooLong SIGN_IN_TOO_LONG InvalidArgument
        "an operator's SSO session must last 1 minute to 12 hours, not {} s"
        "choose a session length between 1 minute and 12 hours"
    NotSignedIn NOT_SIGNED_IN FailedPrecondition
        "{} uses a registered key, and has no SSO session to sign out of"
        "to end the operator's access, ask an admin to run `chancery operator remove`"
    OperatorSignedIn OPERATOR_SIGNED_IN FailedPrecondition
        "operator {} signs in through SSO, so the identity provider's rules define it and it cannot be updated directly"
        "change the rules with `chancery platform operators`, or end the operator's session with `chancery operator remove`"
    AdminLimited ADMIN_LIMITED InvalidArgument
        "an admin cannot be limited to specific owners, because an admin could remove that limit"
        "omit either the admin role or the list of owners"
    TeamOwnersCount TEAM_OWNERS_COUNT InvalidArgument
        "an operator or a grant set can list at most 64 owners, not {}"
        "list fewer owners, or do not limit the operator to specific owners"
    OutsideTeam OUTSIDE_TEAM PermissionDenied
        "you can manage only the agents of specific owners, and this change to {} is outside that limit"
        "ask a registrar or a responder who is not limited to specific owners; `chancery whoami` shows your owners"
    GrantNotShared GRANT_NOT_SHARED PermissionDenied
        "a team can give its agents only grant sets that are shared with the team, so it cannot give grants {}"
        "use a shared grant set (`chancery grant-set list`), or ask a registrar to share one with `chancery grant-set share`"
    LimitBypassed LIMIT_BYPASSED PermissionDenied
        "this change would let an agent bypass {}"
        "keep the agent's owners and use an id that no template creates, or ask an operator who may lift that limit to make this change"
    PendingConflict PENDING_CONFLICT PermissionDenied
        "this command would cancel or block pending change {}, which you may not decline"
        "wait until that change is approved or declined; `chancery approve` lists it"
    ThrottlesFull THROTTLES_FULL ResourceExhausted
        "{} throttles are active, and a team cannot add more"
        "suspend the agent instead, or ask a responder who is not limited to specific owners"
    CertificationInvalid CERTIFICATION_INVALID InvalidArgument
        "the certificates of the nodes' issuing CAs cannot be published, because {}"
        "sign the certificates again with `chancery workload-root renew`"
    IssuingCaChanged ISSUING_CA_CHANGED FailedPrecondition
        "the key of the issuing CA of node {} has changed"
        "sign the CA's certificate again with `chancery workload-root renew`"
    FindingUnknown FINDING_UNKNOWN NotFound
        "finding {} is not known"
        "check the number with `chancery findings --all`"
    FindingKnown FINDING_KNOWN AlreadyExists
        "finding {} already reports the same anomaly"
        "no action is needed"
    FindingInvalid FINDING_INVALID InvalidArgument
        "the finding ({}) is too long, or would throttle its agent for less than a minute or more than a week"
        "choose a throttle duration between a minute and a week"
    TrustDomainUnknown TRUST_DOMAIN_UNKNOWN NotFound
        "trust domain {} is not known"
        "check the name with `chancery trust-domain list`"
    TrustDomainsFull TRUST_DOMAINS_FULL ResourceExhausted
        "the cluster already has {} federated trust domains, which is the limit"
        "remove a trust domain first"
    TrustDomainInvalid TRUST_DOMAIN_INVALID InvalidArgument
        "the trust domain's configuration is invalid, because {}"
        "correct the invalid value, and send the command again"
    TrustDomainChanged TRUST_DOMAIN_CHANGED FailedPrecondition
        "trust domain {} was changed while its bundle was being fetched"
        "fetch the bundle again"
    GatewayUnknown GATEWAY_UNKNOWN NotFound
        "gateway {} is not known"
        "check the name with `chancery gateway list`"
    GatewayOutdated GATEWAY_OUTDATED FailedPrecondition
        "the cluster version cannot be raised, because some gateways ({}) do not support the new version"
        "upgrade or stop every process of these gateways, and try again; `chancery doctor` shows their addresses"
    GatewaysFull GATEWAYS_FULL ResourceExhausted
        "the cluster already has {} gateways, which is the limit"
        "remove a gateway first, or run several processes under one registration"
    AddressesCount ADDRESSES_COUNT InvalidArgument
        "a gateway must have 1 to 8 addresses, not {}"
        "specify 1 to 8 addresses at which agents reach the gateway"
    ServiceIsGateway SERVICE_IS_GATEWAY FailedPrecondition
        "{} is the name of a gateway, which the commands for services do not change"
        "choose another name for the service, or ask an admin to use `chancery gateway`"
    ConnectionUnknown CONNECTION_UNKNOWN NotFound
        "connection {} is not known, or was removed"
        "check the name with `chancery connection list`"
    ConnectionInvalid CONNECTION_INVALID InvalidArgument
        "the connection is invalid, because {}"
        "correct the invalid value, seal the secret again, and send the command again"
    RoutesInvalid ROUTES_INVALID InvalidArgument
        "the route file cannot be stored, because {}"
        "name a connection to an HTTP API, and describe only the operations that grants need"
    ConnectionChanged CONNECTION_CHANGED FailedPrecondition
        "connection {} already exists, or is not at the revision that the command would replace"
        "read the connection with `chancery connection show`, and send the change again if it is still needed"
    AccountChanged ACCOUNT_CHANGED FailedPrecondition
        "the account of connection {} has changed, or another gateway is refreshing it"
        "read the account again"
    AccountKeyNotApproved ACCOUNT_KEY_NOT_APPROVED FailedPrecondition
        "no admin has chosen this sealing key for the account of connection {}"
        "run `chancery gateway reseal` as an admin"
    ConnectionRemoved CONNECTION_REMOVED FailedPrecondition
        "connection {} was removed, and its name is never reused because grants may still refer to it"
        "choose another name"
    ConnectionSetName CONNECTION_SET_NAME AlreadyExists
        "a grant set and a connection cannot both exist if the set is named {}, because the connection's tokens carry that name"
        "choose another name for the grant set or for the connection"
    ConnectionsFull CONNECTIONS_FULL ResourceExhausted
        "the cluster already has {} connections, which is the limit"
        "remove a connection first"
    ConnectionNamesFull CONNECTION_NAMES_FULL ResourceExhausted
        "{} connections were created in this cluster, including removed ones, which is the limit"
        "change an existing connection instead of creating one"
    BudgetUnknown BUDGET_UNKNOWN NotFound
        "there is no budget for {}"
        "check the subject, connection, unit and period with `chancery budget list`"
    BudgetInvalid BUDGET_INVALID InvalidArgument
        "the budget is invalid, because {}"
        "correct the limit or the unit, and send the command again"
    BudgetsFull BUDGETS_FULL ResourceExhausted
        "the cluster already has {} budgets, which is the limit"
        "remove a budget first, or set one budget for an owner instead of one for each of its agents"
    PricesInvalid PRICES_INVALID InvalidArgument
        "the prices are invalid, because {}"
        "correct the prices, or remove those of models that you do not use"
    PricesChanged PRICES_CHANGED FailedPrecondition
        "the prices of connection {} have changed since they were read"
        "check them with `chancery price list`, and run the command again"
    SliceReportsCount SLICE_REPORTS_COUNT InvalidArgument
        "a command can report on at most 4096 slices of budgets, not {}"
        "split the reports across several commands"
    AudienceIsConnection AUDIENCE_IS_CONNECTION FailedPrecondition
        "audience {} belongs to a connection, and only gateways serve connections"
        "choose another audience for the service"
    AudienceUnknown AUDIENCE_UNKNOWN NotFound
        "audience {} has no settings of its own"
        "check the audience with `chancery audience list`, which shows the audiences whose settings differ from the defaults"
    AudienceInvalid AUDIENCE_INVALID InvalidArgument
        "the audience's settings are invalid, because {}"
        "correct the setting, and send the command again"
    AudiencesFull AUDIENCES_FULL ResourceExhausted
        "{} audiences already have settings of their own, which is the limit"
        "remove the settings of another audience first, with `chancery audience remove`"
    VersionTooLow VERSION_TOO_LOW FailedPrecondition
        "this command needs cluster version {}"
        "upgrade every node, then raise the version with `chancery cluster upgrade`"
    NameReserved NAME_RESERVED InvalidArgument
        "the name {} is reserved for an instance of an agent"
        "choose a name that does not begin with `instance@`"

    AgentExists AGENT_EXISTS AlreadyExists
        "agent {} is already registered"
        "change the agent with `chancery agent update`, or choose another id"
    SuspensionBypassed AGENT_HELD_DOWN PermissionDenied
        "{} is suspended, and this change would give an agent or a key access that the suspension blocks"
        "ask a responder to end the suspension first, or ask an operator who is both a registrar and a responder to make this change"
    AgentRemoved AGENT_REMOVED PermissionDenied
        "agent {} was removed, so it is not created again automatically from its template"
        "ask a registrar to register the agent with `chancery agent register`"
    TemplateExceeded TEMPLATE_EXCEEDED FailedPrecondition
        "the agent would have more access than its template {}"
        "give the template that access first, or remove the agent and register it as an ordinary one with `chancery agent register`"
    TemplateDiffers TEMPLATE_DIFFERS PermissionDenied
        "the agent was created from another template, and has more access than the rule's template {}"
        "ask a registrar to narrow or remove the agent's template, or to give this rule its own agents"
    TemplateInRemoval TEMPLATE_IN_REMOVAL FailedPrecondition
        "the agents of the removed template {} are still being dropped"
        "register the template again in a minute"
    AgentTwice AGENT_TWICE InvalidArgument
        "agent {} appears twice in the request"
        "list each agent once"
    KeyTwice KEY_TWICE InvalidArgument
        "key {} is given for more than one agent"
        "give each agent a key of its own"
    AgentsCount AGENTS_COUNT InvalidArgument
        "a request can register 1 to 256 agents, not {}"
        "split the agents across several requests"
    AgentChanged AGENT_CHANGED FailedPrecondition
        "agent {} was changed after you read its registration"
        "read the registration again, and reapply your change"
    AskedBefore ASKED_BEFORE FailedPrecondition
        "{} was already changed by a newer request"
        "check the current state, and send the request again if it is still needed; if there was no newer request, your clock is behind or the other client's clock is ahead, by at most 30 s"
    AgentUnknown AGENT_UNKNOWN NotFound
        "agent {} is not registered"
        "check the id with `chancery agent list`"
    OutsideTrustDomain OUTSIDE_TRUST_DOMAIN InvalidArgument
        "agent {} is not in the cluster's trust domain"
        "use an agent id in the cluster's trust domain, which `chancery settings show` prints"
    OwnersCount OWNERS_COUNT InvalidArgument
        "an agent must have 1 to 8 owners, not {}"
        "specify 1 to 8 owners"
    KeysCount KEYS_COUNT InvalidArgument
        "an operator, a service or a gateway must have 1 to 8 keys, and an agent at most 8, not {}"
        "register 1 to 8 keys; an agent whose processes enrol as instances needs no key"
    GrantsCount GRANTS_COUNT InvalidArgument
        "an agent or a grant set can have at most 64 grants, not {}"
        "split the grants across several grant sets"
    GrantSetsCount GRANT_SETS_COUNT InvalidArgument
        "an agent can have at most 8 grant sets, not {}"
        "combine the agent's grants into fewer grant sets"
    GrantsTooLarge GRANTS_TOO_LARGE InvalidArgument
        "the audiences, scopes and tool call restrictions of all grants can total at most 16384 bytes, not {}"
        "use fewer or shorter patterns, or split the grants across several grant sets"
    ScopesCount SCOPES_COUNT InvalidArgument
        "a grant can have at most 64 scope patterns, not {}"
        "use a wildcard pattern that covers several scopes"
    GrantInvalid GRANT_INVALID InvalidArgument
        "the grant for {} does not end after it starts, or its delegation depth or tool call restrictions exceed the limits"
        "set the grant's end after its start; use a depth of at most 8, and at most 16 tool call restrictions, with at most 16 entries per list and 128 bytes per string"
    AgentIdReserved AGENT_ID_RESERVED InvalidArgument
        "the id {} is reserved for the cluster's nodes"
        "choose another agent id"
    AgentIsPerson AGENT_IS_PERSON FailedPrecondition
        "an identity provider's rule reserves the name {} for a person"
        "give the agent another name"
    DescriptionTooLong DESCRIPTION_TOO_LONG InvalidArgument
        "a description can have at most 256 bytes, not {}"
        "shorten the description"
    ExpiryPast EXPIRY_PAST InvalidArgument
        "the registration would expire at {}, which is in the past"
        "choose a later expiry time; to end access immediately, suspend the agent or remove the registration"
    KeyNotTheirs KEY_NOT_THEIRS FailedPrecondition
        "key {} cannot be removed, because the operator or service does not have it"
        "list the registered keys with `chancery operator list` or `chancery service list`"
    KeyNotRegistered KEY_NOT_REGISTERED NotFound
        "key {} is not registered to any agent or service"
        "register the key with `chancery agent register` or `chancery service add`, then try again"
    KeyInUse KEY_IN_USE AlreadyExists
        "key {} is already registered to another agent, service, operator or node"
        "generate a separate key"
    TenantsCount TENANTS_COUNT InvalidArgument
        "agent {} can belong to one tenant, or act for any tenant and belong to none"
        "give the agent at most one owner that is a tenant, and none with `--any-tenant`"
    TenantUnknown TENANT_UNKNOWN PermissionDenied
        "no tenant applies, because {}"
        "have the identity provider send one tenant's name, or ask a registrar to add the tenant (`chancery owner add NAME --tenant`) or to correct the provider's `--tenant`"
    OwnerExists OWNER_EXISTS AlreadyExists
        "owner {} already exists"
        "use the existing owner, or choose another name"
    OwnerUnknown OWNER_UNKNOWN NotFound
        "owner {} is not known"
        "check the name with `chancery owner list`, or add the owner with `chancery owner add`"
    GrantSetUnknown GRANT_SET_UNKNOWN NotFound
        "grant set {} is not known"
        "check the name with `chancery grant-set list`, or create the grant set with `chancery grant-set put`"
    GrantSetInUse GRANT_SET_IN_USE FailedPrecondition
        "grant set {} is still assigned to agents"
        "find the agents with `chancery agent list --grant-set NAME`, and remove the grant set from each of them"

    OperatorExists OPERATOR_EXISTS AlreadyExists
        "operator {} already exists"
        "remove the existing operator first, or choose another name"
    OperatorUnknown OPERATOR_UNKNOWN NotFound
        "operator {} is not known"
        "check the name with `chancery operator list`"
    RolesEmpty ROLES_EMPTY InvalidArgument
        "operator {} would have no role"
        "give the operator at least one role"
    LastKeeper LAST_KEEPER FailedPrecondition
        "{} is the last admin with no expiry date, and the cluster must keep one"
        "add another admin first, with `chancery operator add NAME --role admin`"
    LastApprovers LAST_APPROVERS FailedPrecondition
        "without {}, fewer than two admins with no expiry date would remain, and two-person approval needs two"
        "add another admin first, with `chancery operator add NAME --role admin`"
    TooFewAdmins TOO_FEW_ADMINS FailedPrecondition
        "two-person approval requires three admins with no expiry date, and the cluster has {}"
        "add admins first, with `chancery operator add NAME --role admin`; one admin's key can be a spare that you keep offline"
    SensitiveFull SENSITIVE_FULL InvalidArgument
        "at most 64 audiences can be marked as sensitive, not {}"
        "use patterns that cover several audiences, such as `https://payments.example/*`"
    TwoPersonApprovalNeeded SECOND_PERSON_NEEDED FailedPrecondition
        "this change needs a second operator's approval, and is pending under the number {}"
        "ask another operator to run `chancery approve` with that number, which applies the change"
    HoldsFull HOLDS_FULL ResourceExhausted
        "{} agents were suspended for being idle in the last 24 hours, so no more idle agents are suspended for now"
        "wait up to a day, until the daily limit allows more suspensions"
    PendingUnknown PENDING_UNKNOWN NotFound
        "there is no pending change {}"
        "list the pending changes with `chancery approve`; a pending change must be sent again after a week, or if another command has superseded it, which `chancery history` shows"
    PendingOwn PENDING_OWN PermissionDenied
        "you cannot approve pending change {}, because you sent it yourself, possibly under another operator name"
        "ask another operator who is allowed to make this change; if you are two different people who signed in before the nodes were upgraded, both sign in again"
    PendingNodeGone PENDING_NODE_GONE FailedPrecondition
        "pending change {} was sent before a restore, or through a node that has since been removed"
        "decline the change, and ask its sender to send it again"
    PendingRemoval PENDING_REMOVAL PermissionDenied
        "this command could cancel or block pending change {}, which removes or restricts the operator who sent or approved this command"
        "ask another admin to approve or decline the pending change"
    RestoreNotResumed RESTORE_NOT_RESUMED FailedPrecondition
        "operator {} restored this cluster from a backup and has not resumed it, so no other operator can resume anything or grant access"
        "ask that operator to make this change, or to run `chancery resume everything`"
    PendingFull PENDING_FULL ResourceExhausted
        "{} changes are already waiting for approval, which is the limit"
        "approve or decline some pending changes first, with `chancery approve`"
    PendingTooLarge PENDING_TOO_LARGE InvalidArgument
        "the change needs a second operator's approval, and is too large to review ({} bytes)"
        "split the change into smaller commands"
    ServiceExists SERVICE_EXISTS AlreadyExists
        "service {} already exists"
        "remove the existing service first, or choose another name"
    ServiceUnknown SERVICE_UNKNOWN NotFound
        "service {} is not known"
        "check the name with `chancery service list`"
    AudiencesCount AUDIENCES_COUNT InvalidArgument
        "a service must have 1 to 64 audiences, not {}"
        "specify 1 to 64 audiences"
    OperatorsFull OPERATORS_FULL ResourceExhausted
        "the cluster already has {} operators, which is the limit"
        "remove an operator first"
    OperatorsCount OPERATORS_COUNT InvalidArgument
        "a new cluster must have 1 to 16 operators, not {}"
        "create the cluster with 1 to 16 operators, and add the others later"

    SigningKeyUnknown ISSUER_UNKNOWN NotFound
        "signing key {} never existed or has expired, so no token signed with it is accepted"
        "check the issuer number with `chancery epoch show`, which lists the unexpired signing keys; an expired key does not need to be revoked"
    SigningKeyStillOpen ISSUER_STILL_OPEN FailedPrecondition
        "signing key {} is still active, and only a retired or revoked key can expire"
        "retire the signing key first"
    SigningKeyActive ISSUER_IN_FORCE PermissionDenied
        "signing key {} belongs to another node and has not been superseded, so this node cannot retire it"
        "let the key's own node retire it, or start a new epoch first with `chancery epoch rotate`"
    SharedKeyRefused SHARED_KEY_REFUSED FailedPrecondition
        "the command for the shared signing keys was refused, because {}"
        "do nothing, because nodes send this command and retry it if it is still due"
    EpochUnknown EPOCH_UNKNOWN NotFound
        "epoch {} does not exist"
        "check the number with `chancery epoch show`, which lists the signing keys by epoch"
    EpochNotNewest EPOCH_NOT_NEWEST FailedPrecondition
        "epoch {} is not the current epoch"
        "register the signing key in the current epoch"
    EpochNotDue EPOCH_NOT_DUE FailedPrecondition
        "epoch {} is not yet due for automatic key rotation"
        "wait, or ask an admin to rotate the keys early with `chancery epoch rotate`"
    EpochsFull EPOCHS_FULL ResourceExhausted
        "{} epochs still have unexpired signing keys, which is the limit"
        "wait until the oldest signing keys have expired, then rotate again"
    PreviousNotNewest FORMER_NOT_NEWEST FailedPrecondition
        "the node's newest signing key is {}, but the request names a different key as the newest"
        "send the request again, naming the node's newest signing key"
    PublicKeyCount ISSUER_KEYS_COUNT InvalidArgument
        "the request to register a signing key has the wrong number of keys or proofs of possession ({})"
        "send exactly one Ed25519 key and one proof; a persistent signing key also needs an ES256 key"
    SigningKeyInUse ISSUER_KEY_IN_USE AlreadyExists
        "key {} is already registered as a signing key"
        "generate a new key for each signing key registration"
    PeerProofWrong PEER_PROOF_WRONG PermissionDenied
        "the request is not signed by the peer key of node {}"
        "sign the request with the peer key that the node joined the cluster with"
    KeyProofWrong KEY_PROOF_WRONG PermissionDenied
        "the request is not signed by the new key {}"
        "sign the request with the new key too"
    SigningKeysFull ISSUERS_FULL ResourceExhausted
        "node {} already has 32 unexpired signing keys, which is the limit"
        "wait until the node's older signing keys expire"
    NumbersExhausted NUMBERS_EXHAUSTED ResourceExhausted
        "the cluster has run out of {} numbers"
        "create a new cluster with `chancery init`, and register everything there"
    NodeUnknown NODE_UNKNOWN NotFound
        "node {} is not a member of the cluster"
        "check the number with `chancery node list`"
    NodeExists NODE_EXISTS AlreadyExists
        "a node named {} already exists"
        "choose another name"
    NodeNameInvalid NODE_NAME_INVALID InvalidArgument
        "{} is not a valid node name"
        "use 1 to 128 characters from A-Z a-z 0-9 . _ @ -"
    NodesFull NODES_FULL ResourceExhausted
        "the cluster already has {} nodes, which is the limit"
        "permanently remove a node first, with `chancery node remove`"
    NodeQuarantined NODE_BARRED FailedPrecondition
        "node {} was revoked, and is quarantined"
        "ask an admin to readmit the node with new keys, using `chancery node readmit`"
    NodeStands NODE_STANDS FailedPrecondition
        "node {} is neither revoked nor being removed, so it cannot be readmitted"
        "check the node's number and state with `chancery node list`"
    PeerKeyUnchanged PEER_KEY_UNCHANGED FailedPrecondition
        "node {} cannot be readmitted with the same peer key, because old requests signed with that key would become valid again"
        "generate new keys with `chancery node request` in a new directory, and readmit the node with those keys"
    NodeRetiring NODE_RETIRING FailedPrecondition
        "node {} is being removed, so it cannot register a signing key"
        "to keep the node, readmit it with `chancery node readmit`"
    NodeRemoved NODE_REMOVED FailedPrecondition
        "node {} was permanently removed, and its number is never reused"
        "add the machine as a new node, by running `chancery node request` in an empty directory and with a new name"
    NodeLeaving NODE_LEAVING FailedPrecondition
        "node {} is being removed or was revoked, so it cannot take part in elections"
        "choose another node, or readmit this node with new keys (`chancery node readmit`)"
    NodeNotLeaving NODE_NOT_LEAVING FailedPrecondition
        "the removal of node {} cannot be completed, because the node has not been retired or revoked"
        "start the removal with `chancery node remove`"
    NodeReadmitted NODE_READMITTED FailedPrecondition
        "node {} was readmitted with a new key after its removal started"
        "check the node with `chancery node list`, and remove it again if you still want to"
    CheckOnlyVoter CHECK_ONLY_VOTER FailedPrecondition
        "node {} is check-only, and a check-only node cannot become a voter"
        "promote another node, or add this machine again as a node that is not check-only"
    NodeCheckOnly NODE_CHECK_ONLY FailedPrecondition
        "node {} is check-only, so it cannot register a signing key"
        "mint tokens on another node"
    PoolUnknown POOL_UNKNOWN NotFound
        "replica pool {} does not exist, or was removed"
        "check the name with `chancery pool list`; a replica needs the secret file of an existing pool"
    PoolExists POOL_EXISTS AlreadyExists
        "replica pool {} already exists"
        "change it with `chancery pool update` or `chancery pool replace-secret`, or choose another name"
    PoolInvalid POOL_INVALID InvalidArgument
        "the replica pool is invalid, because {}"
        "correct the value, and send the command again"
    PoolTooEarly POOL_TOO_EARLY FailedPrecondition
        "replica pool {} cannot be created, because the nodes do not share an ES256 signing key yet"
        "wait until three hours after `chancery cluster upgrade`"
    PoolSecretWrong POOL_SECRET_WRONG PermissionDenied
        "the key is not that of a secret of replica pool {}"
        "use the file that `chancery pool create` or `chancery pool replace-secret` wrote; if that command is pending, have it approved"
    PoolSecretReplaced POOL_SECRET_REPLACED PermissionDenied
        "this secret of replica pool {} was retired, and cannot be used again"
        "give replicas the pool's newest secret file; to register a secret, name a new file (on Kubernetes, delete the Secret chancery-pool)"
    PoolSecretExposed POOL_SECRET_EXPOSED PermissionDenied
        "a replica that had this secret of pool {} was quarantined, so no replica can join with it"
        "ask an admin to create another secret with `chancery pool replace-secret`"
    PoolSecretsFull POOL_SECRETS_FULL FailedPrecondition
        "replica pool {} already has two secrets"
        "retire the previous one first, with `chancery pool retire-secret`"
    PoolNetwork POOL_NETWORK PermissionDenied
        "the address {} is outside the replica pool's networks"
        "give the replica an address in a network that `chancery pool list` shows (--address), or run `chancery pool update` with the present networks and the new one"
    PoolFull POOL_FULL FailedPrecondition
        "replica pool {}"
        "stop another replica, or raise the size with `chancery pool update`; a killed replica counts until the leader has removed it"
    PoolRecordsFull POOL_RECORDS_FULL ResourceExhausted
        "{} pool replicas are members or have left with unexpired signing keys, which is the limit"
        "wait until the keys of earlier replicas expire, and find out why so many have left"
    PoolReleaseTooOld POOL_RELEASE_TOO_OLD FailedPrecondition
        "the replica's release does not support cluster version {}"
        "upgrade the replica to the release that the other nodes run"
    PoolSuspended POOL_SUSPENDED FailedPrecondition
        "no replica can join pool {} while everything is suspended"
        "ask a responder to run `chancery resume everything`"
    PoolReplica POOL_REPLICA FailedPrecondition
        "node {} is a pool replica, and cannot take the role of a permanent node"
        "choose a permanent node, or add one with `chancery node invite`"
    AddressInvalid ADDRESS_INVALID InvalidArgument
        "{} is not a valid address"
        "use the form host:port, with at most 256 visible characters"

    PersonNameTaken PERSON_NAME_TAKEN AlreadyExists
        "the name {} belongs to an agent, or to another account at the identity provider"
        "if both accounts are one person's, ask an admin to run `chancery platform rebind PROVIDER --person NAME`; otherwise the new account needs another name at the identity provider, or a rule with another pattern"
    PersonUnknown PERSON_UNKNOWN NotFound
        "no account of this identity provider has the name {}"
        "check the name; a person gets it when they first log in"
    PeopleFull PEOPLE_FULL ResourceExhausted
        "the cluster already knows {} accounts, which is the limit"
        "ask an admin to free the names of people who have left, with `chancery platform rebind`"
    AgentNotForPerson AGENT_NOT_FOR_PERSON PermissionDenied
        "the identity provider's rule for this person does not list agent {}"
        "run an agent that `chancery whoami` lists, or ask a registrar to add `agent=NAME` to the rule"
    AgentOnlyForPeople AGENT_ONLY_FOR_PEOPLE PermissionDenied
        "agent {} acts only for people"
        "log in as a person with `chancery login`, and run the agent with that profile"
    OtherPerson OTHER_PERSON PermissionDenied
        "the ID token is for {}, who is not the person of this key"
        "log in again with the same account as before, or start a new run"
    IdTokenTooOld ID_TOKEN_TOO_OLD PermissionDenied
        "the ID token was issued more than {} s ago"
        "run `chancery login`; if the identity provider backdates its tokens, ask an admin to raise the setting `person-grace-s`"
    IdTokenBeforeResumption ID_TOKEN_BEFORE_RESUMPTION PermissionDenied
        "the identity provider issued this token before {} was last resumed"
        "sign in at the identity provider again, for example with `chancery login`"
    LoginTooOld LOGIN_TOO_OLD PermissionDenied
        "the person last logged in more than {} s ago, which is the setting `person-login-s`"
        "run `chancery login`"
    PersonUnconfirmed PERSON_UNCONFIRMED PermissionDenied
        "call {} cannot be approved, because the identity provider has not confirmed your account within the grace period"
        "run `chancery login`"
    ExposedKeysFull EXPOSED_KEYS_FULL ResourceExhausted
        "instance {} can already read the keys of 64 people and operators, which is the limit"
        "enrol a new instance"
    RunsFull RUNS_FULL ResourceExhausted
        "the caller already has {} runs, which is the limit"
        "stop the runs that you no longer need, or wait until idle runs expire"
    ApprovalInvalid APPROVAL_INVALID InvalidArgument
        "the grant for {} cannot require approval"
        "use `approval=required` only for a connection, and for every rule of the grant"
    HeldCallInvalid HELD_CALL_INVALID InvalidArgument
        "the request about a held call is invalid, because {}"
        "correct the request"
    HeldCallUnknown HELD_CALL_UNKNOWN NotFound
        "call {} is not held for you to answer, because it has expired, was voided or never existed"
        "list the held calls with `chancery held`; an agent that retries makes a new request"
    HeldCallChanged HELD_CALL_CHANGED FailedPrecondition
        "call {}"
        "list the held calls with `chancery held`"
    HeldCallsFull HELD_CALLS_FULL ResourceExhausted
        "too many calls need approval ({}, which is the limit)"
        "wait until a person has answered the earlier calls; one that a newer commit has superseded counts for ten minutes"
    RunNotIsolated RUN_NOT_ISOLATED PermissionDenied
        "call {} is from a run that you started without isolation, so its agent could have sent this approval with your key"
        "ask a registrar or responder of the agent to approve it, or run the agent with `--isolate` and without `--dir`; an admin can allow this with `chancery settings set --unisolated-self-approval true`"
    LoginExposed LOGIN_EXPOSED PermissionDenied
        "call {} cannot be approved with a login that existed during one of your runs without isolation, because that agent could read its key"
        "stop your runs without isolation, including those that you started as an operator or with `--secret` or `--platform`; if one was killed or used `--dir`, end its instance with `chancery agent end-instance`, or ask an operator to; then run `chancery login` again"

    RevokedTokensFull REVOKED_TOKENS_FULL ResourceExhausted
        "signing key {} has reached the limit of individually revoked tokens"
        "revoke all of the agent's tokens (`chancery revoke`), or the signing key (`chancery epoch revoke --issuer NUMBER`)"
    GcHorizonNotRaised FLOOR_NOT_RAISED FailedPrecondition
        "the garbage-collection horizon is already at revision {}, and can only move forward"
        "choose a later revision"
    GcHorizonNotAChange FLOOR_NOT_A_CHANGE FailedPrecondition
        "revision {} is not known to have changed the revocation state, so a garbage-collection horizon there would invalidate valid tokens"
        "choose a revision that changed the revocation state"
    SettingsUnsound SETTINGS_UNSOUND InvalidArgument
        "the cluster settings would violate a constraint ({})"
        "run `chancery settings explain` with the same options to see all constraints, and adjust the settings until all are met"
    ComparedAhead COMPARED_AHEAD InvalidArgument
        "revision {} has not been applied yet, so the nodes cannot compare their states at that revision"
        "compare an earlier revision"
    VersionUnknown VERSION_UNKNOWN FailedPrecondition
        "the cluster version cannot be raised, because {}"
        "upgrade and start each node that does not support the version, or remove it; `chancery node status` shows the version that each node supports"
}
