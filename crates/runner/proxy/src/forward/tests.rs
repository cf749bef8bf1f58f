use super::*;

#[test]
fn a_suspension_is_final_and_an_outage_can_be_retried() {
    let refusal = |reason: &str| chancery_client::Refusal::new(7.into(), reason, "");
    let outage = |reason| Error::Unavailable {
        last: String::new(),
        refusal: Some(Box::new(refusal(reason))),
    };
    let suspended = Error::Refused(refusal("AGENT_SUSPENDED"));
    for (error, status, reason) in [
        (suspended, 403, "AGENT_SUSPENDED"),
        (outage("RATE_LIMITED"), 429, "RATE_LIMITED"),
        (outage("STALE"), 503, "CLUSTER_UNREACHABLE"),
    ] {
        let refusal = mint_refusal(error);
        assert_eq!(
            (refusal.status.as_u16(), &*refusal.reason),
            (status, reason)
        );
    }
}
