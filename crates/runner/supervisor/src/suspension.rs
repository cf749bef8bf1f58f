//! Detects suspensions, and decides when `--terminate-on-suspension` terminates the program.

use chancery_admin::{Failure, Kind, caller::who_am_i};
use chancery_client::{Client, reasons, v1};

/// The audience of the token request that detects `suspend everything`.
const PROBE_AUDIENCE: &str = "urn:chancery:suspension-check";

/// Whether a failure to renew the program's credentials means that the program has lost its
/// identity. `is_removed`: the cluster no longer knows the instance, and enrolling again failed.
pub(crate) fn is_final(failure: &Failure, is_removed: bool) -> bool {
    let can_pass = matches!(failure.kind, Kind::Outage | Kind::Unknown)
        || failure.reason == reasons::LOGIN_REQUIRED;
    let has_lost_access = match &*failure.reason {
        // A suspended grant set does not end all access, because the agent may have other grants.
        reasons::GRANT_SET_SUSPENDED => false,
        reasons::REGISTRATION_EXPIRED => true,
        reason => reasons::class_of(reason) == Some(reasons::Class::Suspended),
    };
    !can_pass && (is_removed || has_lost_access)
}

/// Why the agent has lost all access since the cluster's answer `earlier`, if it has.
pub(crate) async fn suspension_since(
    client: &Client,
    earlier: &v1::WhoAmIResponse,
) -> Option<Failure> {
    let mut probe = MintProbe {
        cleared: earlier.revoked_before,
    };
    let failure = match who_am_i(client).await {
        Ok(who) => probe.check(client, &who).await.err()?,
        Err(error) => error.into(),
    };
    is_final(&failure, false).then_some(failure)
}

/// Detects `suspend everything` for a program without token files, for which nothing else is minted.
///
/// `WhoAmI` reports that suspension only as a revocation, and a node refuses only mints.
#[derive(Default)]
pub(crate) struct MintProbe {
    /// The latest `revoked_before` value that a probe showed not to come from a suspension.
    cleared: u64,
}

impl MintProbe {
    /// Requests one token after each revocation. Fails if everything is suspended, or in an outage.
    pub(crate) async fn check(
        &mut self,
        client: &Client,
        who: &v1::WhoAmIResponse,
    ) -> Result<(), Failure> {
        if who.revoked_before == self.cleared {
            return Ok(());
        }
        let request = v1::MintRequest {
            audience: PROBE_AUDIENCE.to_owned(),
            ..v1::MintRequest::default()
        };
        match client.mint(request).await.map_err(Failure::from) {
            Err(failure) if failure.reason != reasons::NOT_GRANTED => return Err(failure),
            _ => self.cleared = who.revoked_before,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_loss_of_all_access_terminates_the_program() {
        for (kind, reason, is_removed, expected) in [
            (Kind::Refused, "AGENT_SUSPENDED", false, true),
            (Kind::Refused, "INSTANCE_SUSPENDED", false, true),
            (Kind::Refused, "OWNER_SUSPENDED", false, true),
            (Kind::Refused, "EVERYTHING_SUSPENDED", false, true),
            (Kind::Refused, "REGISTRATION_EXPIRED", false, true),
            (Kind::Refused, "ENROLMENT_UNKNOWN", true, true),
            (Kind::Usage, "", true, true),
            (Kind::Refused, "GRANT_SET_SUSPENDED", false, false),
            (Kind::Refused, "RATE_LIMITED", false, false),
            (Kind::Refused, "LOGIN_REQUIRED", true, false),
            (Kind::Local, "", false, false),
            (Kind::Outage, "", false, false),
            (Kind::Outage, "", true, false),
            (Kind::Unknown, "", true, false),
        ] {
            let failure = Failure {
                kind,
                reason: reason.to_owned(),
                ..Failure::local("")
            };
            assert_eq!(is_final(&failure, is_removed), expected, "{failure:?}");
        }
    }
}
