//! Names the budgets and grants that will behave differently once old gateways are upgraded.
//!
//! Gateways from before 0.2.0 let some calls pass that a budget or a rule was meant to limit. A
//! current gateway refuses them as soon as it starts, so operators need to know beforehand.

use chancery_admin::{
    Failure,
    budget::{
        list_budgets,
        syntax::{Measure, describe},
    },
    connection::{
        Registry,
        delivery::Probe,
        grants::{CALL_APPROVALS, connection_of},
        operations::APPROVAL_DETAILS,
    },
    grant::needs_approval,
    pages::{self, ListRequest as _},
};
use chancery_budget::Unit;
use chancery_client::{
    Client,
    api::{self, budget_key::Subject},
};
use chancery_connection::{ApiKind, api_kind, provider::Kind, rule_from_message};
use chancery_credential::ToolCalls;

use crate::finding::Finding;

/// The most findings that are listed.
const MAX_NAMED: usize = 50;
/// The most pages of 1,000 agents that are searched.
const MAX_PAGES: usize = 100;

struct OldGateways {
    lack_operations: bool,
    /// The names and addresses of those that cannot hold a call.
    without_approvals: Vec<String>,
    /// The names and addresses of the gateways that lack the `approval-details` capability. On
    /// these, approving a merge for a period (`--for`) allows merges into any base branch, not only
    /// the approved one.
    without_details: Vec<String>,
}

/// Returns nothing unless one of the gateways that answered is old.
pub(crate) async fn check(
    client: &Client,
    registry: &Registry,
    probes: &[Probe<'_>],
) -> Vec<Finding> {
    let lacking = |capability: &str| {
        let lacks = |it: &&Probe<'_>| {
            it.status
                .as_ref()
                .is_ok_and(|it| !it.capabilities.iter().any(|it| it == capability))
        };
        Vec::from_iter(
            probes
                .iter()
                .filter(lacks)
                .map(|it| format!("{} at {}", it.gateway.name, it.address)),
        )
    };
    let old = OldGateways {
        lack_operations: !lacking("operations").is_empty(),
        without_approvals: lacking(CALL_APPROVALS),
        without_details: lacking(APPROVAL_DETAILS),
    };
    if old.without_details.is_empty() {
        return Vec::new();
    }
    let mut findings = Vec::new();
    if let Err(failure) = search(client, registry, &old, &mut findings).await {
        let what = format!(
            "the effects of upgrading the gateways were not checked: {}",
            failure.message
        );
        findings.insert(0, Finding::warning(None, what, failure.next));
    }
    if let more @ 1.. = findings.len().saturating_sub(MAX_NAMED) {
        findings.truncate(MAX_NAMED);
        let what =
            format!("{more} more budgets and grants will behave differently at upgraded gateways");
        let next = "review `chancery budget list` and `chancery agent list` with the upgrade guide";
        findings.push(Finding::warning(None, what, next));
    }
    findings
}

async fn search(
    client: &Client,
    registry: &Registry,
    old: &OldGateways,
    findings: &mut Vec<Finding>,
) -> Result<(), Failure> {
    if old.lack_operations {
        let budgets = list_budgets(client, api::ListBudgetsRequest::default()).await?;
        let keys = budgets
            .iter()
            .filter_map(|it| it.budget.as_ref()?.key.as_ref());
        findings.extend(keys.filter_map(|key| of_budget(registry, key)));
    }

    pages::for_each(client, api::ListGrantSetsRequest::default(), |set| {
        findings.extend(of_grants(
            registry,
            old,
            &format!("grant set {}", set.name),
            &set.grants,
        ));
    })
    .await?;
    let mut request = api::ListRequest {
        page_size: 1_000,
        ..api::ListRequest::default()
    };
    for _ in 0..MAX_PAGES {
        let (agents, next) = request.page(client).await?;
        for spec in agents.into_iter().filter_map(|it| it.spec) {
            findings.extend(of_grants(
                registry,
                old,
                &format!("agent {}", spec.id),
                &spec.grants,
            ));
        }
        match next {
            Some(next) => request = next,
            None => return Ok(()),
        }
    }
    Err(Failure::local("only the first 100,000 agents were read")
        .next("review the grants of the others with the upgrade guide"))
}

fn of_budget(registry: &Registry, key: &api::BudgetKey) -> Option<Finding> {
    let is_http = api_kind(registry.spec(&key.connection).ok()?) != ApiKind::Mcp;
    let subject = match key.subject.as_ref()? {
        Subject::Agent(id) => id.clone(),
        Subject::Owner(name) => format!("--owner {name}"),
        Subject::EachPerson(_) => "--each-person".to_owned(),
    };
    (is_http && Unit::of(key) == Unit::Tokens).then(|| {
        Finding::warning(
            None,
            format!(
                "upgraded gateways will refuse calls under the budget `{}` whose usage they cannot \
                 count, such as speech, video, batches and fine-tuning",
                describe(key)
            ),
            format!(
                "if such calls are made, move them to another connection before you upgrade the \
                 gateways, or run `chancery budget remove {subject} {} {}`",
                key.connection,
                Measure::of(key)
            ),
        )
    })
}

fn of_grants(
    registry: &Registry,
    old: &OldGateways,
    holder: &str,
    grants: &[api::Grant],
) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_at_github = |grant: &api::Grant| {
        let spec = connection_of(grant).and_then(|it| registry.spec(it).ok());
        spec.is_some_and(|it| api_kind(it) == ApiKind::GitHub)
    };
    if old.without_approvals.is_empty() {
        if grants
            .iter()
            .any(|it| needs_approval(it) && is_at_github(it))
        {
            let what = format!(
                "{holder} has a grant with `approval=required`, and an approval of a merge with `--for` \
                 covers any base branch at gateway {}",
                old.without_details.join(" and gateway ")
            );
            findings.push(Finding::warning(None, what, "upgrade the gateways"));
        }
    } else if grants.iter().any(needs_approval) {
        let what = format!(
            "{holder} has a grant with `approval=required`, whose calls are refused by gateway {}",
            old.without_approvals.join(" and gateway ")
        );
        findings.push(Finding::warning(None, what, "upgrade the gateways"));
    }
    if !old.lack_operations {
        return findings;
    }
    for spec in registry.specs().filter(|it| api_kind(it) != ApiKind::Mcp) {
        let name = spec.name.as_str();
        let grants = grants.iter().filter(|it| connection_of(it) == Some(name));
        let rules = grants
            .flat_map(|it| &it.tool_calls)
            .filter_map(rule_from_message);
        let (operations, paths): (Vec<_>, Vec<_>) = rules.partition(ToolCalls::is_operation_rule);
        if let Some(rule) = operations.first() {
            findings.push(Finding::warning(
                None,
                format!(
                    "upgraded gateways will let {holder} call the operation `{}` at {name}; old \
                     gateways allow nothing for that rule",
                    rule.tool
                ),
                "if that is not intended, remove the rule before you upgrade the gateways",
            ));
        }
        let may_put = |rule: &ToolCalls| {
            !rule.allows_any_path()
                && (rule.actions.is_empty() || rule.actions.iter().any(|it| it.as_str() == "PUT"))
        };
        if Kind::of(spec) == Some(Kind::Aws) && paths.iter().any(may_put) {
            findings.push(Finding::warning(
                None,
                format!(
                    "upgraded gateways will refuse S3 copies by {holder} at {name} from objects \
                     that it may not read, and changes to a bucket's settings under `PUT /BUCKET/`"
                ),
                format!(
                    "if it needs those, allow 'connection:{name} GET /SOURCE/' or \
                     'connection:{name} PUT /BUCKET', and restart its `agent run` with this release"
                ),
            ));
        }
    }
    findings
}
