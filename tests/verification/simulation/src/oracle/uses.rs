//! Checks that a single-use token is accepted at most once, and never after the process that minted
//! it has exited.

use std::collections::{BTreeMap, VecDeque};

use chancery_credential::TokenId;
use chancery_server_minting::tokens::Redeemed;

use super::Oracle;

/// The number of recent single-use tokens that are kept for redemption attempts.
const TOKENS: usize = 64;

#[derive(Default)]
pub struct Uses {
    /// For each node, the id of its latest process and that process's start time in microseconds.
    processes: BTreeMap<u64, (u64, u64)>,
    tokens: VecDeque<SingleUseToken>,
}

/// A single-use token.
struct SingleUseToken {
    id: TokenId,
    node: u64,
    process: u64,
    /// The id of the redemption attempt that consumed this token, if any.
    used_by: Option<[u8; 32]>,
    /// The id of the latest redemption attempt, which a simulated retry may reuse.
    tried: Option<[u8; 32]>,
}

impl Uses {
    /// Records that a node started a new process, so its previous one has exited.
    pub fn began(&mut self, node: u64, process: u64, now_us: u64) {
        self.processes.insert(node, (process, now_us));
    }

    pub fn minted(&mut self, id: TokenId, node: u64, process: u64) {
        self.tokens.push_back(SingleUseToken {
            id,
            node,
            process,
            used_by: None,
            tried: None,
        });
        if self.tokens.len() > TOKENS {
            self.tokens.pop_front();
        }
    }

    /// Picks a token to redeem and an attempt id, which sometimes repeats the previous attempt's.
    pub fn draw(&mut self, random: &mut fastrand::Rng) -> Option<(TokenId, [u8; 32])> {
        let which = random.usize(0..self.tokens.len().max(1));
        let token = self.tokens.get_mut(which)?;
        let mut attempt = [0; 32];
        random.fill(&mut attempt);
        let attempt = token.tried.filter(|_| random.bool()).unwrap_or(attempt);
        token.tried = Some(attempt);
        Some((token.id, attempt))
    }
}

impl Oracle {
    /// Records the outcome that a node reports for a redemption that began at `began_us`. The
    /// minting node's response may be in flight while that node restarts.
    pub fn redeemed(
        &mut self,
        node: u64,
        (id, attempt): (TokenId, [u8; 32]),
        redeemed: Redeemed,
        began_us: u64,
    ) {
        let processes = &self.uses.processes;
        let Some(token) = self.uses.tokens.iter_mut().find(|token| token.id == id) else {
            return;
        };
        if redeemed != Redeemed::Accepted {
            return;
        }
        self.counts.redeemed += 1;
        let is_repeated = token.used_by == Some(attempt);
        let is_gone = processes
            .get(&token.node)
            .is_none_or(|(process, since_us)| *process != token.process && began_us > *since_us);
        let what = if token.used_by.is_some() && !is_repeated {
            "was used before"
        } else if is_gone && !is_repeated {
            "is void, since its process is gone"
        } else {
            token.used_by = Some(attempt);
            return;
        };
        let owner = token.node;
        self.violated(format!(
            "node {node} accepts {id} of node {owner}, which {what}"
        ));
    }
}
