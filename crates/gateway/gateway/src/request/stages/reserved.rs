//! Stage 4: reserves the call's estimated cost in every budget that covers it.

use chancery_budget::Usage;
use chancery_connection::Refusal;

use super::{
    permitted::Permitted,
    state::{Form, State},
};
use crate::{
    budgets::Charge,
    metering::{Endpoint, Estimate, uncountable},
};

/// A permitted request that its budgets can pay for. It costs nothing unless it is sent.
pub(super) struct Reserved<'a> {
    state: Box<State<'a>>,
    charge: Charge,
    /// What a token or money budget has reserved for.
    pub(super) estimate: Option<Box<Usage>>,
}

impl<'a> Permitted<'a> {
    pub(super) async fn reserve(self) -> Result<Reserved<'a>, Refusal> {
        let mut state = self.into_state();
        let estimate = prepare(&mut state)?;
        // A message that starts no response is part of an earlier call.
        let charge = match state.form == Form::Message
            && !matches!(state.endpoint, Endpoint::Countable(_))
        {
            true => Charge::default(),
            false => state.budgets.reserve(estimate.as_deref()).await?,
        };
        Ok(Reserved {
            state,
            charge,
            estimate,
        })
    }
}

impl<'a> Reserved<'a> {
    pub(super) fn into_parts(self) -> (Box<State<'a>>, Charge) {
        (self.state, self.charge)
    }
}

/// Estimates a model call that a budget covers, and makes sure that its response will have usage.
fn prepare(state: &mut State<'_>) -> Result<Option<Box<Usage>>, Refusal> {
    if state.endpoint == Endpoint::Uncountable && state.budgets.counts_tokens() {
        let what = if state.form == Form::Message {
            "message"
        } else {
            "endpoint"
        };
        return Err(uncountable(&format!(
            "this {what} is refused, because the gateway cannot count what it uses: call it \
             through a connection without such a budget, or lift the limit with `{}`",
            state.budgets.commands_to_stop_counting_tokens()
        )));
    }
    let Some(operation) = state.budgeted_operation() else {
        return Ok(None);
    };
    let (route, headers) = (&state.route, &state.head.headers);
    let estimate = Estimate::of_request(
        operation,
        route.upstream.host(),
        route.target,
        headers,
        state.body.buffered(),
    )?;
    state.is_unbounded = !estimate.is_bounded;
    if let Some(body) = estimate.replacement {
        state.ask_for_usage(body);
    }
    Ok(Some(Box::new(estimate.usage)))
}
