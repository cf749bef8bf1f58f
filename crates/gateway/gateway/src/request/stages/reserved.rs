//! Stage 4: reserves the call's estimated cost in every budget that covers it.

use chancery_connection::{Refusal, operations::Outline};

use super::{
    permitted::Permitted,
    state::{Form, State},
};
use crate::{
    body::RequestBody,
    budgets::Charge,
    metering::{Endpoint, Estimate, LazyObject, stream_usage, uncountable},
    recording::Summary,
    refusals::NEEDS_APPROVAL,
};

/// A permitted request that its budgets can pay for. It costs nothing unless it is sent.
pub(super) struct Reserved<'a> {
    state: Box<State<'a>>,
    charge: Charge,
}

impl<'a> Permitted<'a> {
    pub(super) async fn reserve(self, summary: &Summary) -> Result<Reserved<'a>, Refusal> {
        let mut state = self.into_state();
        if state.needs_approval {
            return Err(NEEDS_APPROVAL.because("this call needs approval"));
        }
        state.outline = Outline::default();
        let mut estimate = prepare(&mut state, summary)?;
        // A message that starts no response is part of an earlier call.
        let charge = match state.form == Form::Message
            && !matches!(state.endpoint, Endpoint::Countable(_))
        {
            true => Charge::default(),
            false => state.budgets.reserve(estimate.as_deref_mut()).await?,
        };
        state.estimate = estimate;
        Ok(Reserved { state, charge })
    }
}

impl<'a> Reserved<'a> {
    pub(super) fn into_parts(self) -> (Box<State<'a>>, Charge) {
        (self.state, self.charge)
    }
}

/// Estimates a model call. Under a budget, it also makes sure that the response will have usage.
fn prepare(state: &mut State<'_>, summary: &Summary) -> Result<Option<Box<Estimate>>, Refusal> {
    if state.endpoint == Endpoint::Uncountable && state.budgets.counts_tokens() {
        let what = if state.form == Form::Message {
            "message"
        } else {
            "endpoint"
        };
        let (api, http) = (&state.context.connection.api, state.http());
        let addition =
            api.advice_for_metering(http.method, http.upstream.host(), http.target.path());
        let addition = addition.filter(|_| state.form != Form::Message);
        return Err(uncountable(&format!(
            "this {what} is refused, because the gateway cannot count what it uses: call it \
             through a connection without such a budget, or lift the limit with `{}`{}",
            state.budgets.commands_to_stop_counting_tokens(),
            addition.map_or_else(String::new, |it| format!(". {it}"))
        )));
    }
    let Endpoint::Countable(operation) = state.endpoint else {
        return Ok(None);
    };
    let (host, is_budgeted) = (state.route.upstream.host(), state.budgets.counts_tokens());
    let body = LazyObject::new(state.body.buffered());
    let read = || {
        Estimate::of_request(
            operation,
            host,
            state.route.target,
            &state.head.headers,
            &body,
        )
    };
    let mut estimate = match (state.estimate.take(), &state.body) {
        _ if is_budgeted => read()?,
        // `observe::request_usage` has already read the body.
        (Some(estimate), _) => *estimate,
        (None, RequestBody::Buffered(_)) => {
            // No budget applies, so the estimate is only for the call log.
            read().unwrap_or_else(|_| Estimate::of_unread(operation))
        }
        _ => Estimate::of_unread(operation),
    };
    estimate.add_context(host, &summary.operations, &summary.provider_operations);
    if state.form == Form::Message {
        estimate.can_be_cut = estimate.can_stream_at(host);
    }
    let replacement = match is_budgeted && stream_usage::is_opt_in(operation, host) {
        true => stream_usage::request(&body)?,
        false => None,
    };
    drop(body);
    if let Some(replacement) = replacement {
        state.ask_for_usage(replacement);
    }
    Ok(Some(Box::new(estimate)))
}
