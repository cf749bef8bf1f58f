//! The calls that gateways hold for approval.

use askama::{Template, filters::HtmlSafe};
use chancery_admin::{
    held_call::{HeldCallView, NO_PREVIEW, Preview, earlier_attempt, seconds_left},
    plain::{plain, plain_lines},
};
use chancery_client::v1;

use super::changes::sender;
use crate::text::{AgentLink, When, short, span};

/// A held call. Nothing is shortened, because the approver must see all of it.
#[derive(Template)]
#[template(path = "held_call.html")]
pub(super) struct HeldCall {
    pub(super) call: v1::HeldCall,
    agent: AgentLink,
    held: When,
    state: &'static str,
    /// The preview of the request. It is set only on the page of a single pending call, not in
    /// lists.
    preview: Option<Preview>,
}

// Its template escapes what it shows.
impl HtmlSafe for HeldCall {}

impl HeldCall {
    pub(super) fn of(call: v1::HeldCall, now: u64) -> Self {
        Self {
            agent: AgentLink(call.agent.clone()),
            held: When::at(call.asked_ms / 1_000, now),
            state: HeldCallView::of(&call).state,
            preview: None,
            call,
        }
    }

    pub(super) fn with_preview(self, preview: Preview) -> Self {
        let preview = self.is_pending().then_some(preview);
        Self { preview, ..self }
    }

    /// Returns why the preview does not show the whole request. `None` if it is complete, or was
    /// not loaded.
    pub(super) fn gap(&self) -> Option<&'static str> {
        self.preview.as_ref()?.gap()
    }

    pub(super) fn is_pending(&self) -> bool {
        self.call.state() == v1::HeldCallState::Pending
    }

    /// Whether the call can be declined, which also withdraws an approval.
    pub(super) fn is_open(&self) -> bool {
        use v1::HeldCallState::{Approved, ApprovedForATime, Pending};
        matches!(self.call.state(), Pending | Approved | ApprovedForATime)
    }

    /// Why the reader cannot give this answer; `None` if the cluster may accept it.
    pub(super) fn denial(&self, approves: bool) -> Option<String> {
        let why = &self.call.cannot_approve;
        match approves {
            _ if !self.is_open() => Some("This call can no longer be answered.".to_owned()),
            true if !self.is_pending() => Some("This call is already approved.".to_owned()),
            true if !why.is_empty() => Some(format!("You cannot approve this call: {why}")),
            _ => None,
        }
    }
}
