//! Adds grants to an agent, and registers it if it is new.

use chancery_client::{Client, reasons, v1};
use chancery_connection::rule_from_message;
use chancery_credential::{ToolCalls, is_provider_operation};

use crate::{
    Failure, Reporter, Warning,
    agent::{add_owner, get_agent, own_name, update},
    caller::agent_id,
    connection::{
        bypassed_approvals,
        grants::{self, connection_of},
    },
    grant::{Grant, GrantView, audience, needs_approval},
    write::{WriteRequest, note_side_effects},
};

/// Grants to add to an agent. No access is removed, so its tokens stay valid.
pub struct Allow<'a> {
    /// The agent's name or SPIFFE ID.
    pub agent: &'a str,
    pub grants: &'a [Grant],
    pub if_new: IfNew<'a>,
    pub reason: &'a str,
}

/// What to do if the agent is not registered.
#[derive(Clone, Copy)]
pub enum IfNew<'a> {
    Refuse,
    /// Register the agent with this owner. With `None`, the caller becomes the owner.
    Register(Option<&'a str>),
}

pub struct Allowed {
    pub agent: v1::Agent,
    pub is_new: bool,
}

impl Allow<'_> {
    pub async fn run(&self, client: &Client, notes: &dyn Reporter) -> Result<Allowed, Failure> {
        let id = agent_id(client, self.agent).await?;
        let mut grants = Vec::from_iter(self.grants.iter().map(granted));
        grants::expand(client, &mut grants, notes).await?;
        let (agent, is_new) = match (get_agent(client, &id, String::new()).await, self.if_new) {
            (Ok(previous), _) => (self.extend(client, previous, grants, notes).await?, false),
            (Err(failure), IfNew::Register(owner)) if failure.reason == reasons::AGENT_UNKNOWN => {
                warn_of_mistakes(&grants, &grants, notes);
                let spec = v1::AgentSpec {
                    id: id.clone(),
                    grants: grants.clone(),
                    ..v1::AgentSpec::default()
                };
                bypassed_approvals::check(client, &[(None, &spec)], &[], notes).await?;
                (
                    register(client, &id, owner, grants, self.reason, notes).await?,
                    true,
                )
            }
            (Err(failure), _) => return Err(failure),
        };
        Ok(Allowed { agent, is_new })
    }

    async fn extend(
        &self,
        client: &Client,
        previous: v1::Agent,
        mut grants: Vec<v1::Grant>,
        notes: &dyn Reporter,
    ) -> Result<v1::Agent, Failure> {
        let mut spec = previous.spec.clone().unwrap_or_default();
        for (grant, typed) in grants.iter_mut().zip(self.grants) {
            // Unless `bearer` was typed, a new scope joins the existing grant as that is.
            grant.bearer &= typed.0.bearer || !extends_bound_grant(&spec.grants, grant);
        }
        check_effective(self.agent, &spec.grants, &grants)?;
        grants.iter().for_each(|grant| add(&mut spec.grants, grant));
        warn_of_mistakes(&spec.grants, &grants, notes);
        if Some(&spec) == previous.spec.as_ref() {
            return Ok(previous);
        }
        bypassed_approvals::check(client, &[(previous.spec.as_ref(), &spec)], &[], notes).await?;
        let write = WriteRequest::step(self.reason)?;
        let updated = update(client, &write, spec, previous.changed_at, false).await?;
        note_side_effects(updated.committed.as_ref(), notes);
        updated.agent.ok_or_else(|| Failure::unexpected("agent"))
    }
}

/// Registers an agent, and its owner if that is missing. The default owner is the caller.
pub async fn register(
    client: &Client,
    id: &str,
    owner: Option<&str>,
    grants: Vec<v1::Grant>,
    reason: &str,
    notes: &dyn Reporter,
) -> Result<v1::Agent, Failure> {
    let name = match owner {
        Some(owner) => owner.to_owned(),
        None => own_name(client).await?,
    };
    if add_owner(&WriteRequest::step(reason)?, client, &name).await? && owner.is_some() {
        let text = format!(
            "created the new owner {name}. If the name is misspelt, suspending the intended \
             owner will not suspend this agent"
        );
        notes.warn(Warning::NewOwner, &text);
    }
    let write = WriteRequest::step(reason)?;
    let request = v1::RegisterRequest {
        agent: Some(v1::AgentSpec {
            id: id.to_owned(),
            owners: vec![name],
            grants,
            ..v1::AgentSpec::default()
        }),
        ..Default::default()
    };
    let registered = write.send(client.send(request)).await?;
    note_side_effects(registered.committed.as_ref(), notes);
    registered.agent.ok_or_else(|| Failure::unexpected("agent"))
}

/// Fails if a grant in `held` is broader than a grant in `added`, because the added grant's
/// conditions would then have no effect.
fn check_effective(holder: &str, held: &[v1::Grant], added: &[v1::Grant]) -> Result<(), Failure> {
    let Some(wider) = added.iter().find_map(|new| wider(held, new)) else {
        return Ok(());
    };
    Err(Failure::usage(format_args!(
        "`{holder}` already has a broader grant, so the conditions in this command would have no \
         effect. The existing grant is {}",
        serde_json::to_string(&GrantView::from(wider.clone())).unwrap_or_default()
    ))
    .next(
        "`chancery allow` only adds access; to restrict the agent, remove that grant with \
         `chancery disallow`, or replace all with `chancery agent update --grant`",
    ))
}

/// Warns about likely mistakes in the `added` grants, such as limits that a broader grant bypasses.
/// `all` is the full list of grants that the agent or grant set will have.
pub fn warn_of_mistakes(all: &[v1::Grant], added: &[v1::Grant], notes: &dyn Reporter) {
    for (new, broader) in added.iter().filter_map(|it| Some((it, wider(all, it)?))) {
        let [new, broader] = [new, broader].map(|it| GrantView::from(it.clone()));
        let text = format!(
            "the conditions of `{new}` have no effect beside the broader grant `{broader}`"
        );
        notes.warn(Warning::BypassedLimits, &text);
    }
    let mut pairs = all
        .iter()
        .flat_map(|held| added.iter().flat_map(move |new| [(held, new), (new, held)]));
    if let Some((broader, _)) = pairs.find(|(broad, limited)| may_bypass_limits(broad, limited)) {
        let text = format!(
            "rules only add access, so one rule's limits do not restrict what another in `{}` \
             allows; to remove a rule, use `chancery disallow`",
            GrantView::from(broader.clone())
        );
        notes.warn(Warning::BypassedLimits, &text);
    }
    let mut scopes = added.iter().flat_map(|grant| &grant.scopes);
    if let Some(scope) = scopes.find(|scope| scope.contains(',')) {
        let text = format!(
            "`{scope}` is treated as one scope; separate several scopes with spaces, not commas"
        );
        notes.warn(Warning::CommaInScope, &text);
    }
    let mut audiences = added.iter().map(audience);
    if let Some(named) = audiences.find(|it| it.contains('/') && !it.contains("://")) {
        let text = format!(
            "the audience `{named}` is not a URL, so this grant does not cover `https://{named}`"
        );
        notes.warn(Warning::AudienceIsNoUrl, &text);
    }
}

/// Whether `new` has a scope that only a grant without `bearer`, and otherwise alike, could take in.
fn extends_bound_grant(held: &[v1::Grant], new: &v1::Grant) -> bool {
    let is_alike = |it: &&v1::Grant| {
        **it == v1::Grant {
            scopes: it.scopes.clone(),
            bearer: it.bearer,
            ..new.clone()
        }
    };
    let mut alike = held.iter().filter(is_alike);
    !alike.clone().any(|it| it.bearer)
        && alike.any(|it| new.scopes.iter().any(|scope| !it.scopes.contains(scope)))
}

/// Adds `bearer` to a grant for an `http://` audience, because a service without TLS cannot check
/// certificate-bound tokens.
pub fn granted(grant: &Grant) -> v1::Grant {
    let mut grant = grant.0.clone();
    grant.bearer |= audience(&grant).starts_with("http://");
    grant
}

/// Finds an existing grant that covers `new` with fewer conditions, which would make the new
/// conditions ineffective.
fn wider<'a>(grants: &'a [v1::Grant], new: &v1::Grant) -> Option<&'a v1::Grant> {
    let end = |until: u64| if until == 0 { u64::MAX } else { until };
    let depth = |grant: &v1::Grant| grant.depth.unwrap_or(u32::MAX);
    // A grant without rules allows nothing at a connection.
    let allows_all = |grant: &v1::Grant| {
        grant.tool_calls.is_empty() && (connection_of(new).is_none() || !new.scopes.is_empty())
    };
    let covers = |grant: &&v1::Grant| {
        audience(grant) == audience(new)
            && new.scopes.iter().all(|scope| grant.scopes.contains(scope))
            && grant.from <= new.from
            && end(grant.until) >= end(new.until)
            && depth(grant) >= depth(new)
            && (allows_all(grant) || grant.tool_calls == new.tool_calls)
    };
    let has_fewer = |grant: &&v1::Grant| {
        (
            grant.from,
            end(grant.until),
            depth(grant),
            &grant.tool_calls,
        ) != (new.from, end(new.until), depth(new), &new.tool_calls)
    };
    grants
        .iter()
        .find(|grant| covers(grant) && has_fewer(grant))
}

/// Whether `broad` has a path rule, or a wider rule, beside which the argument limits of `limited`
/// may have no effect.
fn may_bypass_limits(broad: &v1::Grant, limited: &v1::Grant) -> bool {
    let [wide, narrow] = [broad, limited]
        .map(|it| Vec::from_iter(it.tool_calls.iter().filter_map(rule_from_message)));
    let is_bypassed = |narrow: &ToolCalls| {
        let is_hosted = is_provider_operation(&narrow.tool.to_string());
        let mut rules = wide
            .iter()
            .filter(|wide| !is_hosted || wide.tool == narrow.tool);
        rules.any(|wide| wide.is_path_rule() || wide.covers(narrow) && !narrow.covers(wide))
    };
    connection_of(limited).is_some()
        && !needs_approval(broad)
        && !needs_approval(limited)
        && audience(broad) == audience(limited)
        && narrow
            .iter()
            .filter(|rule| !rule.arguments.is_empty())
            .any(is_bypassed)
}

/// Adds a grant, merging its scopes into a grant with the same audience and conditions, so that one
/// token can carry them all. A grant that differs only by a later expiry extends the existing one.
fn add(grants: &mut Vec<v1::Grant>, new: &v1::Grant) {
    // A token is minted under the first grant that matches, so `bearer` on a copy would do nothing.
    let bound = v1::Grant {
        bearer: false,
        ..new.clone()
    };
    if let Some(grant) = grants
        .iter_mut()
        .find(|grant| new.bearer && **grant == bound)
    {
        grant.bearer = true;
        return;
    }
    let prolonged = grants.iter_mut().find(|grant| {
        let until = grant.until;
        **grant
            == v1::Grant {
                until,
                ..new.clone()
            }
    });
    if let Some(grant) = prolonged {
        grant.until = match (grant.until, new.until) {
            (0, _) | (_, 0) => 0,
            (previous, new) => previous.max(new),
        };
        return;
    }
    let of_same = |grant: &&mut v1::Grant| {
        let scopes = grant.scopes.clone();
        **grant
            == v1::Grant {
                scopes,
                ..new.clone()
            }
    };
    let Some(grant) = grants.iter_mut().find(of_same) else {
        grants.push(new.clone());
        return;
    };
    for scope in &new.scopes {
        if !grant.scopes.contains(scope) {
            grant.scopes.push(scope.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_is_added_to_the_grant_that_lacks_only_it() {
        let grant = |text: &str| text.parse::<Grant>().unwrap().0;
        let mut grants = vec![grant("https://ledger.example read")];
        add(&mut grants, &grant("https://ledger.example read bearer"));
        assert_eq!(grants, [grant("https://ledger.example read bearer")]);
    }

    #[test]
    fn scopes_for_the_same_audience_and_conditions_are_merged_into_one_grant() {
        let grant = |text: &str| text.parse::<Grant>().unwrap().0;
        let mut grants = vec![grant("mail send")];
        add(&mut grants, &grant("mail read send"));
        add(&mut grants, &grant("mail list bearer"));
        assert_eq!(grants, [grant("mail send read"), grant("mail list bearer")]);
    }

    #[test]
    fn a_new_scope_for_a_plain_http_audience_joins_a_grant_without_bearer() {
        let extends = |held: &str, new: &str| {
            let [held, new] =
                [held, new].map(|it| format!("http://a {it}").parse::<Grant>().unwrap());
            extends_bound_grant(&[held.0], &granted(&new))
        };
        assert!(extends("read", "write"));
        assert!(!extends("read bearer", "write"));
        assert!(!extends("read", "read"));
        assert!(!extends("read", "write ttl=1m"));
    }

    #[test]
    fn a_conditional_grant_that_an_existing_wider_grant_covers_is_detected() {
        let grant = |text: &str| text.parse::<Grant>().unwrap().0;
        let grants = [
            grant("pay send read"),
            grant("connection:api read"),
            grant("mail send until=2030-01-01T00:00:00Z"),
        ];
        for (new, is_idle) in [
            ("pay send tool=pay.send(amount<=100)", true),
            ("pay send depth=0", true),
            ("pay send", false),
            ("connection:api GET /", false),
            ("pay refund depth=0", false),
            ("mail send until=2029-01-01T00:00:00Z", true),
            ("mail send until=2031-01-01T00:00:00Z", false),
        ] {
            assert_eq!(wider(&grants, &grant(new)).is_some(), is_idle, "{new}");
        }
    }

    #[test]
    fn bearer_is_added_automatically_only_for_plain_http_audiences() {
        let granted = |text: &str| granted(&text.parse().unwrap()).bearer;
        assert!(granted("http://localhost:8000/mcp tools:call"));
        assert!(!granted("https://ledger.example/v1 ledger:read"));
        assert!(!granted("connection:github GET /repos/acme/"));
        assert!(granted("https://ledger.example/v1 ledger:read bearer"));
    }
}
