//! Stage 4: reserves the call's estimated cost in every budget that covers it.

use chancery_connection::Refusal;
use http_body::Body;

use super::{permitted::Permitted, state::State};
use crate::budgets::{Charge, estimate};

/// A permitted request that its budgets can pay for. It costs nothing unless it is sent.
pub(super) struct Reserved<'a> {
    state: Box<State<'a>>,
    charge: Charge,
}

impl<'a> Permitted<'a> {
    pub(super) async fn reserve(self) -> Result<Reserved<'a>, Refusal> {
        let state = self.into_state();
        let tokens = if state.budgets.counts_tokens() {
            estimate_tokens(&state)?
        } else {
            0
        };
        let charge = state.budgets.reserve(tokens).await?;
        Ok(Reserved { state, charge })
    }
}

impl<'a> Reserved<'a> {
    pub(super) fn into_parts(self) -> (Box<State<'a>>, Charge) {
        (self.state, self.charge)
    }
}

fn estimate_tokens(state: &State<'_>) -> Result<u64, Refusal> {
    let (method, path, body) = (&state.head.method, state.route.target.path(), &state.body);
    match state.is_upload() {
        true => estimate(method, path, 0, &[]),
        false => estimate(method, path, body.size_hint().lower(), body.buffered()),
    }
}
