//! Decides which users' processes may use the socket.

use std::{collections::BTreeSet, io};

use thiserror::Error;
use tokio::net::UnixStream;

/// The user ids that may use the socket. The socket file's mode is checked first, by the kernel.
#[derive(Clone, Debug)]
pub struct Access(BTreeSet<u32>);

impl Access {
    /// Allows these user ids, as well as root and this process's own user.
    #[must_use]
    pub fn of(users: impl IntoIterator<Item = u32>) -> Self {
        let own = rustix::process::geteuid().as_raw();
        Self(users.into_iter().chain([0, own]).collect())
    }

    /// Checks the user id that the kernel reports for the peer process.
    ///
    /// # Errors
    /// [`Refused`]: send the peer this error and nothing else.
    pub fn admits(&self, peer: &UnixStream) -> Result<(), Refused> {
        let user = peer.peer_cred().map_err(Refused::Unknown)?.uid();
        if self.0.contains(&user) {
            Ok(())
        } else {
            Err(Refused::User(user))
        }
    }
}

/// Why a process may not use the socket.
#[derive(Debug, Error)]
pub enum Refused {
    /// Its user is not allowed.
    #[error(
        "user id {0} may not use this workload agent: allow the user with `--user` when you start \
         the workload agent, or connect as an allowed user"
    )]
    User(u32),
    /// Its user could not be determined.
    #[error("cannot determine the user of the connecting process: {0}")]
    Unknown(io::Error),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn other_users_are_refused_with_an_explanation() {
        let (one, _other) = UnixStream::pair().unwrap();
        assert!(
            Access::of([]).admits(&one).is_ok(),
            "the endpoint's own user"
        );
        let nobody = Access(BTreeSet::new());
        let refused = nobody.admits(&one).unwrap_err();
        assert!(refused.to_string().contains("--user"), "{refused}");
    }
}
