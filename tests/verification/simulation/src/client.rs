//! The operators, who send commands and retry them until there is an answer, or give up without
//! knowing the outcome.

use std::{sync::Arc, time::Duration};

use chancery_authority::{Actor, Answer, Command, Evidence, Reason, Rejection, RequestId};
use chancery_consensus::{
    ChangeError, MembershipChange, Outcome, Progress, Proposal, ProposeError, Wait,
};
use chancery_credential::{NodeNumber, Revision};
use chancery_machine::SystemClock;
use parking_lot::Mutex;

use crate::{
    board::{Board, Phase},
    cluster::operator_key,
    oracle::Oracle,
    service::subject,
};

/// An operator on a machine that never fails.
#[derive(Clone)]
pub struct Client {
    pub board: Board,
    pub oracle: Arc<Mutex<Oracle>>,
    pub random: fastrand::Rng,
    /// The factor by which this client's pauses are lengthened.
    pub pace: u64,
}

/// How far the cluster wall clock may be ahead of a request's timestamp, in milliseconds. This and
/// `BEHIND_MS` are stricter than the authority's limits.
const AHEAD_MS: u64 = 1_500;
const BEHIND_MS: u64 = 50_000;

/// For how long after a node's start the client sends rapid revocations, in microseconds.
const RETURNING_US: u64 = 800_000;
/// The timeout of one attempt.
const ATTEMPT: Duration = Duration::from_secs(3);

/// Whether a command was rejected only because the node that it was sent to is quarantined.
pub fn needs_another_node(outcome: &Outcome) -> bool {
    let rejection = outcome.verdict.as_ref().err();
    rejection.is_some_and(|it| it.reason() == Reason::ViaQuarantined)
}

impl Client {
    /// Another client, with random numbers of its own.
    pub fn another(&mut self) -> Self {
        Self {
            random: self.random.fork(),
            ..self.clone()
        }
    }

    /// Waits for a random number of milliseconds.
    pub async fn rest(&mut self, ms: std::ops::Range<u64>) {
        let ms = self.random.u64(ms) * self.pace;
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }

    pub fn some_node(&mut self) -> Option<u64> {
        let up = self.board.up();
        self.random.choice(up)
    }

    /// The timestamp for a request id. Clients have the correct time, but the cluster wall clock
    /// may differ after most nodes' clocks were wrong. Suspensions and revocations use the correct
    /// time regardless. Other commands would be refused until the two agree, so they use a time
    /// near the cluster wall clock.
    fn asked_ms(&self, command: &Command) -> u64 {
        let wall_ms = SystemClock::wall_ms();
        if command.properties().is_stop() {
            return wall_ms;
        }
        let wall_clock_ms = self.oracle.lock().truth.wall_clock_ms;
        wall_ms.clamp(
            wall_clock_ms.saturating_sub(AHEAD_MS),
            wall_clock_ms + BEHIND_MS,
        )
    }

    pub fn proposal(&mut self, command: Command) -> Proposal {
        let time_ms = self.asked_ms(&command);
        let mut random = [0; 16];
        self.random.fill(&mut random);
        Proposal {
            command,
            actor: Actor::Operator("root".parse().expect("a name")),
            evidence: Evidence::RegisteredKey(operator_key()),
            authorised_at: Revision(1),
            reason: "a simulation".into(),
            request: RequestId { time_ms, random },
            retried: false,
            awaited: true,
            is_from_files: false,
        }
    }

    /// Sends a command through any node, and retries it as the same request. None when the outcome
    /// is not known.
    pub async fn write(&mut self, command: Command, attempts: usize) -> Option<Outcome> {
        let proposal = self.proposal(command);
        self.send(proposal, attempts).await
    }

    /// Like [`write`](Self::write), but takes a complete proposal, whose actor may be anyone.
    pub async fn send(&mut self, mut proposal: Proposal, attempts: usize) -> Option<Outcome> {
        for _ in 0..attempts {
            let Some(node) = self.some_node() else {
                self.rest(50..500).await;
                continue;
            };
            let sent = proposal.clone();
            let within = Duration::from_millis(self.random.u64(100..1_500));
            let asked = self.board.ask(node, move |consensus| async move {
                consensus.propose(sent, within).await
            });
            match tokio::time::timeout(ATTEMPT, asked).await {
                Ok(Some(Ok(outcome))) if needs_another_node(&outcome) => {}
                Ok(Some(Ok(outcome))) => {
                    self.check_refusal(&proposal.command, &outcome);
                    return Some(outcome);
                }
                Ok(Some(Err(ProposeError::Unknown(_) | ProposeError::Unavailable { .. })))
                | Ok(None)
                | Err(_) => {}
                Ok(Some(Err(other))) => {
                    let mut oracle = self.oracle.lock();
                    oracle.note(format_args!("node {node} takes no command: {other}"));
                }
            }
            proposal.retried = true;
            self.rest(1..200).await;
        }
        self.oracle.lock().counts.unknown += 1;
        None
    }

    /// Checks that no suspension or revocation is refused because of its request's timestamp.
    fn check_refusal(&self, command: &Command, outcome: &Outcome) {
        if let Err(rejection) = &outcome.verdict
            && matches!(
                rejection.reason(),
                Reason::RequestTooOld | Reason::RequestAhead
            )
            && command.properties().is_stop()
        {
            let what = format!("{command:?} is refused: {rejection}");
            self.oracle.lock().violated(what);
        }
    }

    /// Sends a command, and reports its outcome to the oracle. After a suspension or revocation it
    /// usually also waits for enforcement.
    pub async fn order(
        &mut self,
        command: Command,
        owner: Option<String>,
        attempts: usize,
    ) -> Option<Result<Answer, Rejection>> {
        let asked_us = self.oracle.lock().true_us;
        let what = format!("{command:?}");
        let is_stop = command.properties().is_stop();
        let raises = matches!(command, Command::RaiseVersion(_));
        let outcome = self.write(command, attempts).await;
        let short: String = what.chars().take(60).collect();
        let Some(outcome) = outcome else {
            self.oracle.lock().note(format_args!("unknown: {short}"));
            return None;
        };
        // A version that is in effect already needs no entry: the answer then names the current
        // state, which may be that of the write before.
        let repeats = raises && self.oracle.lock().has_answered(outcome.revision.0);
        if !repeats {
            self.record_answer(&outcome, &short, asked_us, owner);
        }
        if outcome.verdict.is_ok() && is_stop && self.random.u8(0..8) > 0 {
            let wait = match self.random.u8(0..4) {
                0 => Wait::Verifiers,
                _ => Wait::Nodes,
            };
            self.await_enforced(outcome.revision, wait).await;
        }
        Some(outcome.verdict)
    }

    /// Sends a command until it is applied, or the fault phase is over.
    pub async fn retry_until_applied(&mut self, command: Command) {
        while self.board.is_before_healing() {
            if matches!(self.order(command.clone(), None, 5).await, Some(Ok(_))) {
                return;
            }
            self.rest(50..500).await;
        }
    }

    fn record_answer(&self, outcome: &Outcome, short: &str, asked_us: u64, owner: Option<String>) {
        let mut oracle = self.oracle.lock();
        match &outcome.verdict {
            Ok(_) => {
                oracle.note(format_args!("{short} at {}", outcome.revision));
                oracle.answered(outcome.revision.0, asked_us, owner);
            }
            Err(rejection) => {
                oracle.note(format_args!("{short} refused: {rejection}"));
                if let Some(owner) = owner.filter(|_| rejection.code() == "OWNER_EXISTS") {
                    oracle.violated(format!("owner {owner} was added twice"));
                }
            }
        }
    }

    /// Waits until a change is enforced on every node, or in every verifier too, through any node.
    pub async fn await_enforced(&mut self, revision: Revision, wait: Wait) -> bool {
        for _ in 0..4 {
            let Some(node) = self.some_node() else {
                self.rest(20..200).await;
                continue;
            };
            let within = Duration::from_millis(self.random.u64(200..4_000));
            let asked_us = self.oracle.lock().true_us;
            let asked = self.board.ask(node, move |consensus| async move {
                consensus.enforcement(revision, wait, within).await
            });
            let limit = within + ATTEMPT;
            let Ok(Some(enforcement)) = tokio::time::timeout(limit, asked).await else {
                continue;
            };
            let mut oracle = self.oracle.lock();
            oracle.enforcement_reported(node, (revision, wait), &enforcement, asked_us);
            if enforcement.reaches(wait) {
                return true;
            }
        }
        false
    }

    pub async fn add_owner(&mut self, attempts: usize) -> bool {
        let name = format!("owner-{:016x}", self.random.u64(..));
        let command = Command::AddOwner {
            is_tenant: false,
            name: name.parse().expect("a name"),
            description: String::new(),
        };
        let verdict = self.order(command, Some(name), attempts).await;
        matches!(verdict, Some(Ok(_)))
    }

    /// Sends commands until the fault phase is over.
    pub async fn work(mut self, agents: usize) {
        while self.board.phase() == Phase::Trial {
            self.rest(2..250).await;
            let agent = subject(self.random.usize(0..agents));
            let attempts = self.random.usize(1..8);
            match self.random.u8(0..100) {
                0..15 => drop(self.add_owner(attempts).await),
                15..45 => drop(self.order(Command::Suspend(agent), None, attempts).await),
                45..75 => drop(self.order(Command::Resume(agent), None, attempts).await),
                75..90 => drop(
                    self.order(Command::RevokeTokens(agent), None, attempts)
                        .await,
                ),
                90..96 => self.revoke_token().await,
                96..98 => self.revoke_signing_key().await,
                _ => {
                    let emergency = self.random.bool();
                    let command = Command::OpenEpoch { emergency };
                    drop(self.order(command, None, 2).await);
                }
            }
        }
    }

    /// Revokes something every few milliseconds while a node comes back, since the node may get a
    /// read lease at that moment.
    pub async fn revoke_while_nodes_return(mut self, agents: usize) {
        while self.board.phase() == Phase::Trial {
            self.rest(2..15).await;
            let is_returning = {
                let oracle = self.oracle.lock();
                oracle.true_us < oracle.returned_us + RETURNING_US * self.pace
            };
            if !is_returning {
                continue;
            }
            let agent = subject(self.random.usize(0..agents));
            let asked_us = self.oracle.lock().true_us;
            if let Some(outcome) = self.write(Command::RevokeTokens(agent), 1).await {
                self.record_answer(&outcome, "met", asked_us, None);
                let mut other = self.another();
                tokio::spawn(async move {
                    other.await_enforced(outcome.revision, Wait::Nodes).await;
                });
            }
        }
    }

    async fn revoke_token(&mut self) {
        let token = {
            let oracle = self.oracle.lock();
            let which = self.random.usize(..);
            let many = oracle.tokens.len();
            let minted = (many > 0).then(|| &oracle.tokens[which % many]);
            minted.map(|minted| minted.claims.jti)
        };
        if let Some(token) = token {
            let agent = None;
            let command = Command::RevokeToken { token, agent };
            drop(self.order(command, None, 3).await);
        }
    }

    async fn revoke_signing_key(&mut self) {
        let signing_key = self
            .oracle
            .lock()
            .tokens
            .back()
            .map(|minted| minted.signing_key);
        if let Some(signing_key) = signing_key {
            drop(
                self.order(Command::RevokeSigningKey(signing_key), None, 3)
                    .await,
            );
        }
    }

    /// Requests a change of the membership until it is made, at most `attempts` times.
    pub async fn change(&mut self, change: MembershipChange, attempts: usize) -> bool {
        for _ in 0..attempts {
            let Some(node) = self.some_node() else {
                self.rest(50..500).await;
                continue;
            };
            let asked = self.board.ask(node, move |consensus| async move {
                consensus.change_membership(change, ATTEMPT).await
            });
            let answer = tokio::time::timeout(ATTEMPT + ATTEMPT, asked).await;
            let line = format!("{change:?}: {answer:?}");
            self.oracle.lock().note(format_args!("{line}"));
            match answer {
                Ok(Some(Ok(Progress::Done))) => return true,
                Ok(Some(Ok(Progress::Waits(wait)))) => tokio::time::sleep(wait).await,
                Ok(Some(Err(ChangeError::Refused(_)))) => self.rest(200..400).await,
                _ => self.rest(100..300).await,
            }
        }
        false
    }

    /// Admits a node and lets it replicate. Returns its number.
    pub async fn join(&mut self, attempts: usize) -> Option<u64> {
        // Numbers are assigned in order, and names contain them.
        let number = self.oracle.lock().next_node();
        let spec = crate::cluster::node_spec(number);
        let asked_us = self.oracle.lock().true_us;
        let outcome = self.write(Command::AdmitNode(spec), attempts).await?;
        let Ok(Answer::Node(given)) = outcome.verdict else {
            return None;
        };
        {
            let mut oracle = self.oracle.lock();
            oracle.answered(outcome.revision.0, asked_us, None);
            if given.0 != number {
                oracle.note(format_args!("node {number} was called {given}"));
                return None;
            }
        }
        self.board.admitted(number, outcome.revision);
        self.board.install(number);
        let enrolled = self.change(MembershipChange::Enrol(given), attempts).await;
        if enrolled {
            self.board.was_enrolled(number);
        }
        enrolled.then_some(number)
    }

    pub async fn promote(&mut self, number: u64, attempts: usize) -> bool {
        use chancery_authority::Promotion::Voter;
        let node = NodeNumber(number);
        let promotion = Command::PromoteNode {
            node,
            promotion: Voter,
        };
        let seated = self.order(promotion, None, attempts).await;
        matches!(seated, Some(Ok(_)))
            && self.change(MembershipChange::Promote(node), attempts).await
    }
}
