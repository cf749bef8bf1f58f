//! The details of a gateway's record, as they are printed.

use std::collections::BTreeMap;

use chancery_budget::Unit;
use chancery_client::v1;
use chancery_connection::digest::describe_all;
use serde::Serialize;

#[derive(Serialize)]
pub struct DetailsView {
    /// The operations as text, or else the method and the host.
    action: String,
    /// The status, a reason code, or `unknown` while the record is pending.
    result: String,
    operations: Vec<OperationView>,
    is_unclassified: bool,
    /// What is known about an unclassified call.
    probable_operations: Vec<OperationView>,
    has_more_operations: bool,
    is_change: bool,
    is_pending: bool,
    is_anonymous: bool,
    host: String,
    path: String,
    status: Option<u32>,
    error: String,
    duration_ms: u32,
    owners: Vec<String>,
    usage: Option<UsageView>,
    /// Set if the call needed approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalView>,
}

#[derive(Serialize)]
pub struct ApprovalView {
    number: u64,
    /// Who approved or declined the call. Empty if nobody had answered.
    answered_by: String,
}

#[derive(Serialize)]
struct OperationView {
    name: String,
    resources: BTreeMap<String, String>,
    /// The resources whose values are unknown, cut or masked.
    inexact: Vec<String>,
}

#[derive(Serialize)]
struct UsageView {
    model: String,
    input_tokens: u64,
    cached_tokens: u64,
    cache_write_tokens: u64,
    output_tokens: u64,
    cost_nanodollars: Option<u64>,
    cost_usd: Option<String>,
    is_estimate: bool,
    is_partly_priced: bool,
}

impl DetailsView {
    pub fn of(details: v1::CallDetails, call: &v1::CallCount) -> Self {
        let mut action = describe_all(&details);
        if action.is_empty() || !details.path.is_empty() {
            let target = if details.host.is_empty() {
                &call.tool
            } else {
                &details.host
            };
            action.push(format!("{} {target}{}", call.method, details.path));
        }
        action.extend(details.has_more_operations.then(|| "and more".to_owned()));
        let status = (details.status != 0).then_some(details.status);
        let reason = [&call.reason, &details.error]
            .into_iter()
            .find(|it| !it.is_empty())
            .cloned();
        let operation = |it: v1::CallOperation| OperationView {
            name: it.name,
            inexact: it
                .resources
                .iter()
                .filter(|it| it.is_inexact)
                .map(|it| it.name.clone())
                .collect(),
            resources: it
                .resources
                .into_iter()
                .map(|it| (it.name, it.value))
                .collect(),
        };
        Self {
            action: action.join(" "),
            result: reason
                .or(status.map(|it| it.to_string()))
                .unwrap_or_else(|| "unknown".to_owned()),
            is_unclassified: call.outcome() == v1::CallOutcome::Accepted
                && details.is_unclassified(),
            probable_operations: details
                .probable_operations
                .into_iter()
                .map(operation)
                .collect(),
            operations: details.operations.into_iter().map(operation).collect(),
            status,
            has_more_operations: details.has_more_operations,
            is_change: details.is_change,
            is_pending: details.is_pending,
            is_anonymous: details.is_anonymous,
            host: details.host,
            path: details.path,
            error: details.error,
            duration_ms: details.duration_ms,
            owners: details.owners,
            approval: details.approval.map(|it| ApprovalView {
                number: it.number,
                answered_by: it.answered_by,
            }),
            usage: details.usage.map(|it| UsageView {
                is_partly_priced: it.is_partly_priced(),
                model: it.model,
                input_tokens: it.input_tokens,
                cached_tokens: it.cached_tokens,
                cache_write_tokens: it.cache_write_tokens,
                output_tokens: it.output_tokens,
                cost_nanodollars: it.cost_nanodollars,
                is_estimate: it.is_estimate,
                cost_usd: it
                    .cost_nanodollars
                    .map(|cost| Unit::Nanodollars.amount(cost)),
            }),
        }
    }
}
