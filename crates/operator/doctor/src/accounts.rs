//! Finds OAuth accounts that need a sign-in, or whose refreshes fail.

use chancery_client::v1::{self, AccountState};

use crate::finding::Finding;

pub(crate) fn finding(account: &v1::Account) -> Option<Finding> {
    let (name, cause) = (&account.connection, &account.detail);
    match account.state() {
        AccountState::SignInNeeded => Some(Finding::fault(
            None,
            format!("connection {name} needs a new sign-in, because {cause}"),
            format!("run `chancery connection login {name}`"),
        )),
        _ if cause.is_empty() => None,
        _ => Some(Finding::warning(
            None,
            format!("the last refresh of connection {name} failed, because {cause}"),
            format!(
                "gateways keep trying; check the provider's status, and read the gateways' logs. If \
                 the provider is up, run `chancery connection login {name}`"
            ),
        )),
    }
}
