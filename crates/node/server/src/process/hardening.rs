//! The protections that a process needs before it holds signing keys.

use std::io;

use rustix::{
    process::{
        DumpableBehavior, Resource, Rlimit, dumpable_behavior, getrlimit, set_dumpable_behavior,
        setrlimit,
    },
    time::{ClockId, clock_gettime},
};
use thiserror::Error;

/// Why a process could not be protected from dumps. The cause is outside of it: usually a
/// filter of system calls.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum HardeningError {
    /// Setting `RLIMIT_CORE` to 0 failed.
    #[error(
        "core dumps cannot be turned off (setrlimit RLIMIT_CORE: {0}), and a core dump would \
         contain the signing key"
    )]
    CoreDumps(io::Error),
    /// Making the process undumpable with `prctl` failed.
    #[error(
        "the process cannot be made undumpable (prctl PR_SET_DUMPABLE: {0}): every process of the same user could read the signing key"
    )]
    Dumpable(io::Error),
}

/// Turns off core dumps for this process, also those that are piped to a program, and takes its
/// memory out of reach of other processes of the same user (ptrace, `/proc/PID/mem`). Call it
/// before any key exists. Only root can raise the limit on core dumps again.
///
/// # Errors
/// Every [`HardeningError`]. A process that holds signing keys must not go on then.
pub fn forbid_dumps() -> Result<(), HardeningError> {
    // The first reading of the clock looks for the vDSO in `/proc/self/auxv`, which an
    // undumpable process may not read: without this one, each later reading would be a system
    // call.
    let _ = clock_gettime(ClockId::Boottime);
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    if getrlimit(Resource::Core) != none {
        setrlimit(Resource::Core, none).map_err(|error| HardeningError::CoreDumps(error.into()))?;
    }
    let undumpable = dumpable_behavior().is_ok_and(|now| now == DumpableBehavior::NotDumpable);
    if !undumpable {
        set_dumpable_behavior(DumpableBehavior::NotDumpable)
            .map_err(|error| HardeningError::Dumpable(error.into()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbid_dumps_disables_core_dumps() {
        forbid_dumps().unwrap();
        let limit = getrlimit(Resource::Core);
        assert_eq!((limit.current, limit.maximum), (Some(0), Some(0)));
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        forbid_dumps().unwrap();
    }
}
