//! Services that redeem single-use tokens at any node, and retry when the response is lost.

use std::time::Duration;

use chancery_credential::TokenId;

use crate::service::Service;

/// The lifetime of a single-use token.
const LASTS: Duration = Duration::from_secs(8);
/// How long the node that minted a token may take to answer a redemption.
const ASKING: Duration = Duration::from_millis(1_500);

impl Service {
    /// Registers a new single-use token id, on about one call in four. No token is signed.
    pub fn mint_single_use(&mut self) {
        let Some(active) = self.signer.active().filter(|_| self.random.u8(0..4) == 0) else {
            return;
        };
        let mut random = [0; 12];
        getrandom::fill(&mut random).expect("entropy");
        let token = TokenId::new(active.number, random);
        if self.single_use.add(token, LASTS) {
            self.oracle
                .lock()
                .uses
                .minted(token, self.node, self.process);
        }
    }

    /// Redeems a single-use token that this or another node minted.
    pub fn redeem(&mut self) {
        let (drawn, began_us) = {
            let mut oracle = self.oracle.lock();
            (oracle.uses.draw(&mut self.random), oracle.true_us)
        };
        let Some((token, attempt)) = drawn else {
            return;
        };
        let (consensus, oracle, node) = (self.consensus.clone(), self.oracle.clone(), self.node);
        let single_use = self.single_use.clone();
        tokio::spawn(async move {
            let redeeming = single_use.redeem_at_issuer(&consensus, token, attempt, ASKING);
            if let Ok(used) = redeeming.await {
                let mut oracle = oracle.lock();
                oracle.redeemed(node, (token, attempt), used.redeemed, began_us);
            }
        });
    }
}
