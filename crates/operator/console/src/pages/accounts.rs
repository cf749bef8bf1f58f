//! The table of OAuth accounts, for the pages of connections.

use chancery_client::v1::{self, AccountState};

use super::Context;
use crate::{
    pulse::Level,
    table::{Cell, Table},
};

const TITLE: &str = "OAuth accounts";

/// The accounts of one connection or of all, with a heading. `None` if there are none.
pub(super) async fn section(
    context: &Context,
    connection: Option<&str>,
    now: u64,
) -> Option<(&'static str, Table)> {
    let mut accounts = match context.cluster.accounts().await {
        Ok(accounts) => accounts,
        Err(problem) => return Some((TITLE, Table::message(problem.what))),
    };
    accounts.retain(|it| connection.is_none_or(|name| it.connection == name));
    let rows = accounts.iter().map(|account| {
        vec![
            Cell::connection(&account.connection),
            state(account),
            Cell::time(account.changed_ms / 1_000, now),
            Cell::text(account.tokens.as_ref().map_or("", |it| it.key_id.as_str())),
        ]
    });
    let table = Table::new(
        TITLE,
        &["Connection", "State", "Updated", "Sealing key"],
        rows,
    );
    (!accounts.is_empty()).then_some((TITLE, table))
}

fn state(account: &v1::Account) -> Cell {
    match account.state() {
        AccountState::SignInNeeded => Cell::badge(Level::Fault, "sign-in needed")
            .line(&account.detail)
            .line(format!(
                "Run “chancery connection login {}”.",
                account.connection
            )),
        _ if account.detail.is_empty() => Cell::badge(Level::Well, "signed in"),
        _ => Cell::badge(Level::Warning, "refresh failing").line(&account.detail),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_account_that_needs_a_sign_in_shows_the_command() {
        for (given, expected) in [
            (AccountState::SignInNeeded, true),
            (AccountState::Refreshing, false),
        ] {
            let mut account = v1::Account::default();
            account.set_state(given);
            account.connection.push_str("notes");
            let cell = format!("{:?}", state(&account));
            assert_eq!(cell.contains("chancery connection login notes"), expected);
        }
    }
}
