//! Authorizes a mint: the token gets no more than what is requested, what is granted and what the
//! limits allow. Pure.

use std::sync::Arc;

use chancery_authority::{
    AccessDenial, AgentEntry, ConnectionRecord, Directory, GrantSetEntry, Settings, TokenForm,
};
use chancery_credential::{
    Algorithm, Audience, AudiencePattern, Conditions, Grant, GrantSetName, OwnerName, Restrictions,
    RuleKind, Scope, Scopes, ToolCallRefusal, ToolCalls,
};
use chancery_machine::Rfc3339;
use chancery_wire::reasons::ReasonCode;
use thiserror::Error;

/// The maximum lifetime of a transaction token, in seconds.
const TRANSACTION_S: u64 = 60;
/// The maximum lifetime of a single-use token, in seconds. Shutdown waits up to this long for
/// redemptions.
const SINGLE_USE_S: u64 = 30;
/// The default lifetime of transaction tokens and single-use tokens, in seconds.
const TRANSACTION_DEFAULT_S: u64 = 10;

/// A request for a token, parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenRequest {
    pub audience: Audience,
    pub scopes: Scopes,
    /// The requested lifetime in seconds; 0 for the default.
    pub ttl_seconds: u32,
    /// When the token has expired at the latest, in seconds since the Unix epoch; 0: no limit of
    /// its own.
    pub until: u64,
    pub bearer: Bearer,
    /// The signature algorithm, unless one is configured for the audience.
    pub algorithm: Algorithm,
    /// Further restrictions on the token. `depth` comes from the grant.
    pub narrowed: Restrictions,
    /// The tenant that the token must have.
    pub tenant: Option<OwnerName>,
}

/// Whether a token is to be a bearer token, which is bound to no key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bearer {
    No,
    Yes,
    /// A bearer token if every actor's grant allows it. For clients that cannot request one
    /// explicitly.
    AsGranted,
}

impl From<bool> for Bearer {
    fn from(is_requested: bool) -> Self {
        if is_requested { Self::Yes } else { Self::No }
    }
}

/// Why a mint is refused. The caller, or its registrar, has to correct it.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum MintRefusal {
    #[error("{0}")]
    AccessDenial(AccessDenial),
    #[error("the grant set `{0}` is suspended")]
    GrantSetSuspended(String),
    #[error("all minting is suspended")]
    EverythingSuspended,
    #[error("no grant covers audience `{audience}` with scopes `{scopes}`: {missing}")]
    NotGranted {
        audience: String,
        scopes: String,
        missing: String,
    },
    #[error("connection `{0}` was removed")]
    ConnectionRemoved(String),
    #[error("the grant for audience `{audience}` is valid only {when}")]
    NotNow { audience: String, when: String },
    #[error("the grant for audience `{audience}` does not allow these tool calls: {excess}")]
    ToolCallsNotGranted {
        audience: String,
        excess: ToolCallRefusal,
    },
    #[error("the grant for audience `{0}` does not allow delegation to another agent")]
    DelegationNotGranted(String),
    #[error("a bearer token was requested, but the grant binds tokens to the caller's certificate")]
    BearerNotGranted,
    #[error("a JWT-SVID is a bearer token, but the grant binds tokens to the caller's certificate")]
    SvidNotGranted,
    #[error(
        "the agent's SPIFFE ID is reserved for the cluster's nodes, so no certificate can be \
         issued to the agent"
    )]
    IdReserved,
    #[error("the credential that this request was made with has expired")]
    RequestedTooLate,
    #[error("a lifetime of {asked} s was requested, but at most {cap} s is allowed")]
    TtlOverCap { asked: u32, cap: u64 },
    #[error("the agent acts only for people, and this request has no person")]
    OnlyForPeople,
    #[error("this run acts for `{0}`, and the subject token is for somebody else")]
    OtherPerson(String),
    #[error(
        "this run acts for a person, and a certificate or JWT-SVID cannot name both the person and the agent"
    )]
    CannotNamePerson,
    #[error("only a gateway can hold a call for approval, and `{0}` is not a connection")]
    ApprovalElsewhere(String),

    #[error("`{0}` is not a registered tenant")]
    TenantUnknown(OwnerName),
    #[error("the token would be for {}, and the requesting agent belongs to {}", tenant(.requested), tenant(.own))]
    TenantNotGranted {
        own: Option<OwnerName>,
        requested: Option<OwnerName>,
    },
    #[error("the token's subject belongs to {}, and a request cannot change that", tenant(.0))]
    TenantNotDelegated(Option<OwnerName>),
}

fn tenant(name: &Option<OwnerName>) -> String {
    name.as_ref().map_or_else(
        || "no tenant".to_owned(),
        |name| format!("the tenant `{name}`"),
    )
}

impl MintRefusal {
    /// The stable, machine-readable reason code.
    pub const fn code(&self) -> ReasonCode {
        match self {
            Self::AccessDenial(why) => why.code(),
            Self::GrantSetSuspended(_) => ReasonCode::GRANT_SET_SUSPENDED,
            Self::EverythingSuspended => ReasonCode::EVERYTHING_SUSPENDED,
            Self::NotGranted { .. } => ReasonCode::NOT_GRANTED,
            Self::ConnectionRemoved(_) => ReasonCode::CONNECTION_REMOVED,
            Self::NotNow { .. } => ReasonCode::GRANT_NOT_IN_FORCE,
            Self::ToolCallsNotGranted { .. } => ReasonCode::TOOL_CALLS_NOT_GRANTED,
            Self::DelegationNotGranted(_) => ReasonCode::DELEGATION_NOT_GRANTED,
            Self::BearerNotGranted | Self::SvidNotGranted => ReasonCode::BEARER_NOT_GRANTED,
            Self::IdReserved => ReasonCode::AGENT_ID_RESERVED,
            Self::RequestedTooLate => ReasonCode::PLATFORM_TOKEN_INVALID,
            Self::TtlOverCap { .. } => ReasonCode::TTL_OVER_CAP,
            Self::OnlyForPeople => ReasonCode::AGENT_ONLY_FOR_PEOPLE,
            Self::OtherPerson(_) => ReasonCode::OTHER_PERSON,
            Self::CannotNamePerson => ReasonCode::CANNOT_NAME_PERSON,
            Self::ApprovalElsewhere(_) => ReasonCode::APPROVAL_INVALID,

            Self::TenantUnknown(_) => ReasonCode::TENANT_UNKNOWN,
            Self::TenantNotGranted { .. } => ReasonCode::TENANT_NOT_GRANTED,
            Self::TenantNotDelegated(_) => ReasonCode::TENANT_NOT_DELEGATED,
        }
    }

    /// Advice on how to fix the refusal.
    pub fn remedy(&self) -> &'static str {
        match self {
            Self::AccessDenial(why) => why.remedy(),
            Self::GrantSetSuspended(_) | Self::EverythingSuspended => {
                "ask a responder to lift the suspension with `chancery resume`"
            }
            Self::NotGranted { audience, .. }
                if audience == chancery_credential::CHECKS_AUDIENCE =>
            {
                "request a check token as the audience's agent, without `scope`"
            }
            Self::NotGranted { .. }
            | Self::ToolCallsNotGranted { .. }
            | Self::DelegationNotGranted(_) => {
                "request less access, or ask a registrar to extend the grants"
            }
            Self::ConnectionRemoved(_) => {
                "use another connection: the name of a removed connection is never used again"
            }
            Self::NotNow { .. } => {
                "request the token while the grant is valid, or ask a registrar to change the \
                 grant"
            }
            Self::BearerNotGranted => {
                "request the token without `bearer`, and present the same client certificate when \
                 you use it"
            }
            Self::SvidNotGranted => {
                "ask a registrar to add `bearer` to the grant for this audience"
            }
            Self::IdReserved => "ask a registrar to register the agent under another id",
            Self::RequestedTooLate => "send a new token from the identity provider",
            Self::TtlOverCap { .. } => "request a shorter lifetime, or 0 for the default",
            Self::OnlyForPeople => {
                "log in as a person with `chancery login`, and run the agent with that profile"
            }
            Self::OtherPerson(_) => "exchange only tokens whose subject is this run's person",
            Self::CannotNamePerson => "use an access token instead",
            Self::ApprovalElsewhere(_) => "ask an admin to add the connection",
            Self::TenantUnknown(_) => {
                "check the name with `chancery owner list`; a registrar adds a new tenant with \
                 `chancery owner add NAME --tenant`"
            }
            Self::TenantNotGranted {
                requested: None, ..
            } => {
                "give the subject the agent's tenant: an agent requests it, and a person's comes from \
                 `chancery platform people --tenant`"
            }
            Self::TenantNotGranted { own: Some(_), .. } => {
                "use an agent of that tenant, or a shared agent"
            }
            Self::TenantNotGranted { .. } => {
                "use an agent of that tenant, or ask a registrar to give this agent `--any-tenant`"
            }
            Self::TenantNotDelegated(_) => "leave the tenant out of the request",
        }
    }
}

/// The lifetime and restrictions of an authorized token, and the grant that allows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Allowed {
    pub ttl_seconds: u64,
    pub bearer: bool,
    /// The grant set whose grant it is minted under, if it is not an inline one.
    pub set: Option<GrantSetName>,
    /// The audience pattern of the grant that allows the token.
    pub grant: AudiencePattern,
    pub narrowed: Restrictions,
    /// The connection that the token is for.
    pub connection: Option<Arc<ConnectionRecord>>,
    /// The audience's token settings.
    pub form: Option<Arc<TokenForm>>,
}

/// What decides, beside the request, whether a grant matches.
#[derive(Clone, Copy, Default)]
pub(super) struct GrantFilter<'a> {
    /// The registered connection that the audience names.
    pub connection: Option<&'a ConnectionRecord>,
    /// The other party's rules in a delegation. A grant's rules must overlap them.
    pub delegated: &'a [ToolCalls],
}

impl GrantFilter<'_> {
    pub(super) fn rule_kind(self) -> RuleKind {
        self.connection
            .map(ConnectionRecord::rule_kind)
            .unwrap_or_default()
    }

    /// Prefers a grant that overlaps the delegated rules. With any other, the delegation itself fails
    /// and says why.
    pub(super) fn prefer_overlap(
        self,
        find: impl Fn(Self) -> Result<Granted, MintRefusal>,
    ) -> Result<Granted, MintRefusal> {
        match find(self) {
            Err(_) if !self.delegated.is_empty() => find(Self {
                delegated: &[],
                ..self
            }),
            found => found,
        }
    }
}

/// Finds the one grant that covers audience and scopes together. Grants are not combined, so a
/// token never has more than a single grant allows.
///
/// `now` is in seconds since the Unix epoch, no earlier than log time.
pub fn authorize(
    requested: &TokenRequest,
    agent: &AgentEntry,
    directory: &Directory,
    settings: &Settings,
    now: u64,
) -> Result<Allowed, MintRefusal> {
    authorize_delegated(requested, &[], agent, directory, settings, now)
}

/// As [`authorize`], for an agent that receives the rules `delegated`.
pub(super) fn authorize_delegated(
    requested: &TokenRequest,
    delegated: &[ToolCalls],
    agent: &AgentEntry,
    directory: &Directory,
    settings: &Settings,
    now: u64,
) -> Result<Allowed, MintRefusal> {
    check_authorization(agent, directory, now)?;
    if requested.audience.is_for_assertions() {
        return Err(reserved(requested));
    }
    let connection = directory.connection(&requested.audience);
    if let Some(removed) = connection
        .as_ref()
        .filter(|record| record.current.is_none())
    {
        return Err(MintRefusal::ConnectionRemoved(removed.name.to_string()));
    }
    let filter = GrantFilter {
        connection: connection.as_deref(),
        delegated,
    };
    let grant = match requested.audience.is_for_checks() {
        true => grant_for_checks(requested, agent, directory)?,
        false => {
            filter.prefer_overlap(|filter| find_grant(requested, filter, agent, directory, now))?
        }
    };
    let mut cap = cap(&grant, agent, settings, now);
    if requested.until != 0 {
        let left = requested.until.checked_sub(now).filter(|left| *left > 0);
        cap = cap.min(left.ok_or(MintRefusal::RequestedTooLate)?);
    }
    let form = directory.token_form(&requested.audience);
    let ttl_s = form.as_ref().and_then(|form| form.rules.ttl_s);
    let (cap, default) = match &requested.narrowed.transaction {
        None => (cap, ttl_s.map_or(settings.ttl_default_s, u64::from)),
        Some(transaction) if transaction.single_use => {
            (cap.min(SINGLE_USE_S), TRANSACTION_DEFAULT_S)
        }
        Some(_) => (cap.min(TRANSACTION_S), TRANSACTION_DEFAULT_S),
    };
    let ttl_seconds = match requested.ttl_seconds {
        0 => default.min(cap),
        asked if u64::from(asked) <= cap => u64::from(asked),
        asked => return Err(MintRefusal::TtlOverCap { asked, cap }),
    };
    let mut narrowed = requested.narrowed.clone();
    // A JWT-SVID grants no access, so the grant's limits do not apply.
    let limited = grant.limited.as_ref().filter(|_| !narrowed.svid);
    if let Some(conditions) = limited {
        narrowed.depth = conditions.depth;
        // A request without tool restrictions inherits those of the grant.
        if narrowed.tool_calls.is_empty() {
            narrowed.tool_calls.clone_from(&conditions.tool_calls);
        }
    }
    if connection.is_none() && narrowed.tool_calls.iter().any(ToolCalls::needs_approval) {
        return Err(MintRefusal::ApprovalElsewhere(
            requested.audience.to_string(),
        ));
    }
    Ok(Allowed {
        ttl_seconds,
        bearer: match requested.bearer {
            Bearer::No => false,
            Bearer::Yes => true,
            Bearer::AsGranted => grant.bearer,
        },
        set: grant.set,
        grant: grant.audience,
        narrowed,
        connection,
        form,
    })
}

/// Returns the implicit grant that lets an agent mint a check token. An agent uses this bearer
/// token to ask nodes to check its callers' tokens.
///
/// Fails if the agent serves no audience (`chancery audience put --agent`). Also fails if the
/// request has scopes or restrictions.
#[cold]
fn grant_for_checks(
    requested: &TokenRequest,
    agent: &AgentEntry,
    directory: &Directory,
) -> Result<Granted, MintRefusal> {
    let missing = if directory.first_audience_of(&agent.id).is_none() {
        "only an audience's agent gets check tokens; a registrar names it with `chancery audience put AUDIENCE --agent NAME`"
    } else if requested.scopes != Scopes::default() || requested.narrowed != *Restrictions::NONE {
        "a check token has no scopes, DPoP key or other restrictions"
    } else {
        return Ok(Granted {
            audience: requested.audience.clone().into(),
            bearer: true,
            ..Granted::to_anybody()
        });
    };
    Err(MintRefusal::NotGranted {
        audience: requested.audience.to_string(),
        scopes: requested.scopes.to_string(),
        missing: missing.to_owned(),
    })
}

/// The refusal for an audience that is reserved for gateways' assertions. With such a token, an
/// agent could get a provider's credential that outlives its suspension.
#[cold]
fn reserved(requested: &TokenRequest) -> MintRefusal {
    MintRefusal::NotGranted {
        audience: requested.audience.to_string(),
        scopes: requested.scopes.to_string(),
        missing: "the audience is reserved for gateways, and no grant can cover it; request a \
                  token for `connection:NAME` instead"
            .to_owned(),
    }
}

/// The grant that covers a request, as far as a token depends on it.
pub(super) struct Granted {
    audience: AudiencePattern,
    max_ttl_seconds: u32,
    pub bearer: bool,
    limited: Option<Box<Conditions>>,
    /// The grant set that contains the grant; `None` for one of the agent's own grants.
    pub set: Option<GrantSetName>,
}

impl Granted {
    /// The implicit grant for requests that need none.
    pub(super) fn to_anybody() -> Self {
        Self {
            audience: AudiencePattern::any(),
            max_ttl_seconds: 0,
            bearer: false,
            limited: None,
            set: None,
        }
    }

    fn by(grant: &Grant, set: Option<&GrantSetName>) -> Self {
        Self {
            audience: grant.audience.clone(),
            max_ttl_seconds: grant.max_ttl_seconds,
            bearer: grant.bearer,
            limited: grant.limited.clone(),
            set: set.cloned(),
        }
    }

    pub(super) fn conditions(&self) -> &Conditions {
        self.limited.as_deref().unwrap_or(Conditions::NONE)
    }

    /// When a token that is minted now expires at the latest, in seconds since the Unix epoch.
    pub(super) fn ends_at(&self, now: u64) -> u64 {
        let longest = match self.max_ttl_seconds {
            0 => u64::MAX,
            seconds => now.saturating_add(u64::from(seconds)),
        };
        match self.conditions().until {
            0 => longest,
            until => longest.min(until),
        }
    }
}

/// The longest lifetime, in seconds: a token expires no later than the grant and the registration
/// that it was minted under.
pub(super) fn cap(grant: &Granted, agent: &AgentEntry, settings: &Settings, now: u64) -> u64 {
    let granted = match grant.max_ttl_seconds {
        0 => settings.ttl_cap_s,
        granted => settings.ttl_cap_s.min(u64::from(granted)),
    };
    let ends = [agent.expires_at, grant.conditions().until];
    let ends = ends.into_iter().filter(|end| *end != 0);
    ends.fold(granted, |cap, end| cap.min(end.saturating_sub(now)))
}

pub(super) fn check_authorization(
    agent: &AgentEntry,
    directory: &Directory,
    now: u64,
) -> Result<(), MintRefusal> {
    if directory.everything_suspended() {
        return Err(MintRefusal::EverythingSuspended);
    }
    directory
        .check_agent(agent, now)
        .map_err(MintRefusal::AccessDenial)
}

/// Finds a grant that covers the whole request. It prefers grants that add no restrictions, then
/// the agent's own grants to those of grant sets.
pub(super) fn find_grant(
    requested: &TokenRequest,
    filter: GrantFilter<'_>,
    agent: &AgentEntry,
    directory: &Directory,
    now: u64,
) -> Result<Granted, MintRefusal> {
    let mut closest = GrantMismatch::Audience;
    // A grant that restricts the token is used only if no unrestricted grant matches.
    let mut narrow = None;
    for grant in &agent.terms.grants {
        match missing(requested, filter, grant, now) {
            None if grant.conditions().narrow_tokens() => {
                narrow = narrow.or_else(|| Some(Granted::by(grant, None)));
            }
            None => return Ok(Granted::by(grant, None)),
            Some(missing) => closest = closest.max(missing),
        }
    }
    for name in &agent.terms.grant_sets {
        let Some(set) = directory.grant_set(name) else {
            continue;
        };
        match find_in_set(requested, filter, &set, now) {
            Ok(granted) if granted.conditions().narrow_tokens() => {
                narrow = narrow.or(Some(granted))
            }
            Ok(granted) => return Ok(granted),
            Err(missing) => closest = closest.max(missing),
        }
    }
    narrow.ok_or_else(|| {
        let terms = &agent.terms;
        let own = terms.grants.iter().map(|grant| grant.audience.clone());
        let of_sets = (terms.grant_sets.iter()).flat_map(|name| audiences_of(name, directory));
        closest.refusal(requested, filter, own.chain(of_sets))
    })
}

fn audiences_of(name: &GrantSetName, directory: &Directory) -> Vec<AudiencePattern> {
    let set = directory.grant_set(name);
    let grants = set.iter().flat_map(|set| set.record.grants.iter());
    grants.map(|grant| grant.audience.clone()).collect()
}

fn find_in_set(
    requested: &TokenRequest,
    filter: GrantFilter<'_>,
    set: &GrantSetEntry,
    now: u64,
) -> Result<Granted, GrantMismatch> {
    let name = &set.record.name;
    let mut closest = GrantMismatch::Audience;
    let mut narrow = None;
    for grant in &set.record.grants {
        match missing(requested, filter, grant, now) {
            None if set.suspended => closest = GrantMismatch::Suspended(name.clone()),
            None if grant.conditions().narrow_tokens() => {
                narrow = narrow.or_else(|| Some(Granted::by(grant, Some(name))));
            }
            None => return Ok(Granted::by(grant, Some(name))),
            Some(missing) => closest = closest.max(missing),
        }
    }
    narrow.ok_or(closest)
}

/// Finds the grant in a person's grant set that covers the whole request.
pub(super) fn find_for_person(
    requested: &TokenRequest,
    filter: GrantFilter<'_>,
    name: &GrantSetName,
    directory: &Directory,
    now: u64,
) -> Result<Granted, MintRefusal> {
    let found = match directory.grant_set(name) {
        Some(set) => find_in_set(requested, filter, &set, now),
        None => Err(GrantMismatch::Audience),
    };
    found.map_err(|missing| missing.refusal(requested, filter, audiences_of(name, directory)))
}

/// Why a grant does not cover a request. Later variants are closer matches.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum GrantMismatch {
    Audience,
    Scope(Scope),
    ToolCalls(ToolCallRefusal),
    Delegation,
    /// The grant is not valid now. Holds its start and end in Unix seconds.
    Time(u64, u64),
    Bearer,
    Suspended(GrantSetName),
}

/// Whether one grant covers a whole request for a connection.
pub(super) fn covers_connection(
    connection: &ConnectionRecord,
    grant: &Grant,
    requested: &TokenRequest,
    now: u64,
) -> bool {
    let filter = GrantFilter {
        connection: Some(connection),
        delegated: &[],
    };
    missing(requested, filter, grant, now).is_none()
}

fn missing(
    requested: &TokenRequest,
    filter: GrantFilter<'_>,
    grant: &Grant,
    now: u64,
) -> Option<GrantMismatch> {
    if !grant.audience.matches(&requested.audience)
        || filter.connection.is_some() && grant.connection_name().is_none()
    {
        return Some(GrantMismatch::Audience);
    }
    if let Some(scope) = grant.missing_scope(&requested.scopes) {
        return Some(GrantMismatch::Scope(scope.clone()));
    }
    if let Some(conditions) = &grant.limited {
        let asked = &requested.narrowed.tool_calls;
        let allowed = &conditions.tool_calls;
        if !allowed.is_empty()
            && let Some(excess) = filter.rule_kind().excess(allowed, asked)
        {
            return Some(GrantMismatch::ToolCalls(excess));
        }
        if asked.is_empty()
            && !filter.delegated.is_empty()
            && filter
                .rule_kind()
                .intersect(allowed, filter.delegated)
                .is_none()
        {
            return Some(GrantMismatch::Delegation);
        }
        if requested.narrowed.may_act.is_some() && conditions.depth == Some(0) {
            return Some(GrantMismatch::Delegation);
        }
        if !conditions.are_active_at(now) {
            return Some(GrantMismatch::Time(conditions.from, conditions.until));
        }
    }
    (requested.bearer == Bearer::Yes && !grant.bearer).then_some(GrantMismatch::Bearer)
}

impl GrantMismatch {
    fn refusal(
        self,
        requested: &TokenRequest,
        filter: GrantFilter<'_>,
        granted: impl IntoIterator<Item = AudiencePattern>,
    ) -> MintRefusal {
        let audience = requested.audience.to_string();
        let not_granted = |missing: String| MintRefusal::NotGranted {
            audience: audience.clone(),
            scopes: requested.scopes.to_string(),
            missing,
        };
        match self {
            Self::Audience if filter.connection.is_some() => not_granted(format!(
                "a connection needs a grant with exactly its audience and at least one rule, such \
                 as `{audience} GET /PATH/` or `{audience} tool=NAME`; a wildcard does not count"
            )),
            Self::Audience => not_granted(format!(
                "there is no grant for this audience{}",
                requested.audience.near_miss_hint(granted)
            )),
            Self::Scope(scope) => not_granted(format!("the scope `{scope}` is not granted")),
            Self::ToolCalls(excess) => MintRefusal::ToolCallsNotGranted { audience, excess },
            Self::Delegation => MintRefusal::DelegationNotGranted(audience),
            Self::Time(from, until) => MintRefusal::NotNow {
                audience,
                when: match (from, until) {
                    (from, 0) => format!("from {} onwards", date(from)),
                    (0, until) => format!("until {}", date(until)),
                    (from, until) => format!("from {} until {}", date(from), date(until)),
                },
            },
            Self::Bearer if requested.narrowed.svid => MintRefusal::SvidNotGranted,
            Self::Bearer => MintRefusal::BearerNotGranted,
            Self::Suspended(name) => MintRefusal::GrantSetSuspended(name.to_string()),
        }
    }
}

/// Formats Unix seconds as RFC 3339, or as a plain number if they are out of its range.
fn date(seconds: u64) -> String {
    Rfc3339::Seconds(seconds).or_number()
}
