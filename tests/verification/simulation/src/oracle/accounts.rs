//! The OAuth account: its provider never receives a refresh token twice.

use super::Oracle;

impl Oracle {
    /// Records that the provider has spent a refresh token.
    pub fn refreshed(&mut self, gateway: usize, token: &[u8]) {
        self.counts.refreshes += 1;
        self.note(format_args!("gateway {gateway} refreshes with {token:x?}"));
        if !self.spent_tokens.insert(token.to_vec()) {
            self.violated(format!(
                "gateway {gateway} sends a refresh token that was already spent"
            ));
        }
    }
}
