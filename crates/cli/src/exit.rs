//! Exit codes, and failures as JSON.

use chancery_admin::{Failure, Kind, redaction::redacted};
use serde_json::json;

/// The exit codes in `chancery --help`. Scripts rely on them.
pub const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  local error: a problem with a file, a key or the disk on this machine
  2  usage error: the arguments are invalid or conflict with each other
  3  refused: the cluster or this node rejected the command; do not retry it unchanged
  4  outage: no node could handle the command, and nothing was changed
  5  unknown outcome: the command may have been applied; retry it with --request-id
  6  attention needed: `chancery doctor` found a problem, or a suspension or revocation may
     have missed its target";

/// The exit code of the process.
pub const fn code(kind: Kind) -> u8 {
    match kind {
        Kind::Local => 1,
        Kind::Usage => 2,
        Kind::Refused => 3,
        Kind::Outage => 4,
        Kind::Unknown => 5,
        Kind::NeedsAttention => 6,
    }
}

/// The failure as JSON, for `--output json`.
pub fn to_json(failure: &Failure) -> serde_json::Value {
    json!({ "error": {
        "kind": failure.kind.label(),
        "exit_code": code(failure.kind),
        "reason": failure.reason,
        "message": redacted(&failure.message),
        "next": redacted(&failure.next),
    }})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_lists_exit_codes_1_to_5() {
        for kind in [
            Kind::Local,
            Kind::Usage,
            Kind::Refused,
            Kind::Outage,
            Kind::Unknown,
        ] {
            let line = format!("\n  {}  ", code(kind));
            assert!(EXIT_CODES.contains(&line), "{kind:?}");
        }
    }
}
