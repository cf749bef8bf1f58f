//! The checks that stage 3 adds for a request that will be signed for AWS.

use chancery_connection::Refusal;

use super::state::{BodyNeed, State};
use crate::providers::aws::{Call, Scope, payload_hash};

/// Refuses a call that returns credentials or cannot be signed. Reads the body if it may name the
/// operation, or if the signature needs its hash.
pub(super) async fn check(state: &mut State<'_>) -> Result<(), Refusal> {
    let (head, route, saved) = (&state.head, &state.route, state.aws.as_ref());
    let scope = Scope::of(saved.and_then(|headers| headers.scope.as_ref()));
    let (host, service) = (
        route.upstream.host(),
        scope.as_ref().map_or("", |scope| scope.service),
    );
    let call = Call::new(host, service, &head.method, route.target, &head.headers);
    // A missing scope is reported last, because adding one would not help a forbidden call.
    let has_scope = scope.map(|_| ());
    if payload_hash(&head.headers)?.is_some() && !call.may_have_form() {
        call.check(b"")?;
        state.read_body(BodyNeed::Nothing).await?;
    } else {
        let what = "a form, or an AWS request without `x-amz-content-sha256`,";
        state.read_body(BodyNeed::Whole(what)).await?;
        call.check(state.body.buffered())?;
    }
    has_scope
}
