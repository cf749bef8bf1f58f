//! The free-text reason that the audit log records with a command.

use chancery_authority::{Command, OnLongReason};
use tonic::Status;

use crate::parse;

/// The longest reason in the record, bytes.
const LONGEST: usize = 512;
const CUT_HERE: char = '…';

/// The reason as it is recorded, and whether it was cut. A command that suspends, revokes, resumes
/// or removes something is never refused for the length of its reason.
///
/// # Errors
/// `INVALID_FIELD` when the reason of another command is too long.
pub fn recorded(reason: String, command: &Command) -> Result<(String, bool), Status> {
    if reason.len() <= LONGEST || command.properties().on_long_reason == OnLongReason::Truncate {
        return Ok(cut(reason));
    }
    let why = format!(
        "the reason has {} bytes, but the audit log records at most {LONGEST}: shorten it",
        reason.len()
    );
    Err(parse::invalid("meta.reason", why))
}

/// The reason, shortened to what the record takes, and whether it was cut.
pub fn cut(mut reason: String) -> (String, bool) {
    if reason.len() <= LONGEST {
        return (reason, false);
    }
    let room = LONGEST - CUT_HERE.len_utf8();
    reason.truncate(reason.floor_char_boundary(room));
    reason.push(CUT_HERE);
    (reason, true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_credential::Subject;

    const STOP: Command = Command::Suspend(Subject::Everything);

    #[test]
    fn a_long_reason_for_a_suspension_is_truncated() {
        let umlauts = "ü".repeat(300);
        let (reason, is_cut) = recorded(umlauts.clone(), &STOP).unwrap();
        assert!(is_cut && reason.len() <= LONGEST && reason.len() > LONGEST - 4);
        assert!(umlauts.starts_with(reason.trim_end_matches(CUT_HERE)));

        let fits = "u".repeat(LONGEST);
        assert_eq!(recorded(fits.clone(), &STOP).unwrap(), (fits, false));
    }

    #[test]
    fn an_overlong_reason_for_a_key_rotation_is_refused() {
        let rotate = Command::OpenEpoch { emergency: false };
        let refused = recorded("ü".repeat(300), &rotate).unwrap_err();
        assert!(refused.message().contains("600 bytes"), "{refused}");
    }
}
