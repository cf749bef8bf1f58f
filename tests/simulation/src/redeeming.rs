//! Services that use tokens which count once, at any node, and repeat a use when its answer was lost.

use std::time::Duration;

use chancery_credential::TokenId;

use crate::service::Service;

/// How long such a token can be used.
const LASTS: Duration = Duration::from_secs(8);
/// How long the node that minted one may take to answer.
const ASKING: Duration = Duration::from_millis(1_500);

impl Service {
    /// Mints a token that counts once. Only its id matters here.
    pub fn mint_for_one_use(&mut self) {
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

    /// Uses one, of this node or of another.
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
