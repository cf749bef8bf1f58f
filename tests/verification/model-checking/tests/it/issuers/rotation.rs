//! The registry, a process that signs, and the maintenance on the leader. Each rule stands beside
//! the mutant that leaves it out.

/// The lease duration F, in ticks of the slowest clock.
const F: u8 = 2;
/// TTL cap + leeway: the longest time for which a token is accepted, in the same ticks.
const TOKEN_LIFETIME: u8 = 4;
/// The ratio between the rates of the fastest and the slowest clock.
const KAPPA: u8 = 2;
pub const PROCESSES: usize = 3;
pub const KEYS: usize = 2;
pub const ISSUERS: usize = 4;
pub const BEHIND: usize = 3;

/// The limits of one exhaustive search.
#[derive(Copy, Clone, Debug)]
pub struct Size {
    pub processes: usize,
    /// How many `OpenSigningKey` commands a process makes at most.
    pub keys: usize,
    pub epochs: u8,
    pub revocations: u8,
    /// Whether time passes and tokens are signed. Otherwise a retired issuer may expire at any
    /// moment.
    pub clock: bool,
}

/// A deliberate bug: one safety rule is disabled, and the model checker must find a violation.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// The number of an expired issuer is assigned again.
    NumberReused,
    /// A late `OpenSigningKey` is accepted, because the previous key that it names is not checked.
    LateOpenAccepted,
    /// The node's newest number is forgotten when that issuer expires.
    PreviousForgotten,
    /// A restart is recognised by the epoch, not by the process.
    RestartRecognisedByEpoch,
    OldEpochAccepted,
    /// A readmitted node keeps its peer key.
    ReadmittedWithSamePeerKey,
    RevokedMayRetire,
    RevokedNodeMayOpen,
    /// Maintenance waits for the lease expiry W, but not for tokens that were signed in that time.
    ExpiredAfterW,
    /// Maintenance waits κ·(TTL cap + leeway), but not for tokens that are signed before all nodes
    /// know of the retirement.
    ExpiredWithoutW,
    /// Maintenance waits W + TTL cap + leeway, although its clock may run fast.
    ExpiredWithoutKappa,
    NewLeaderDoesNotWait,
    /// A process signs with its issuer as soon as it is opened, before it has applied that itself.
    SignedBeforeApplied,
    /// A retired issuer's tokens are accepted even if their revision is after its retirement.
    RetiredWithoutLimit,
}
use Mutant::*;

pub type Key = usize;
pub type Revision = u8;

/// A proposed `OpenSigningKey`.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    pub key: Key,
    pub epoch: u8,
    /// The number of the node's newest issuer at the time of the proposal; 0: it had none.
    pub previous: u8,
    pub peer_key: u8,
}

/// The process that made a key, which `OpenSigningKey` names.
pub fn process(key: Key) -> usize {
    key / KEYS
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum Status {
    Open,
    Retired { at: Revision },
    Expired,
    Revoked,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct Issuer {
    pub number: u8,
    pub key: Key,
    pub epoch: u8,
    pub opened_at: Revision,
    pub status: Status,
}

impl Issuer {
    pub fn retired(&self) -> bool {
        matches!(self.status, Status::Retired { .. })
    }
    pub fn revoke(&mut self) {
        if self.status != Status::Expired {
            self.status = Status::Revoked;
        }
    }
}

/// A replicated command of the model. It identifies an issuer by its index in opening order.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    OpenSigningKey(Proposal),
    OpenEpoch,
    Retire(usize),
    Expire(usize),
    RevokeSigningKey(usize),
    RevokeEpoch(u8),
    RevokeNode,
    Readmit,
}

impl Command {
    pub fn revokes(&self) -> bool {
        matches!(
            self,
            Command::RevokeSigningKey(_) | Command::RevokeEpoch(_) | Command::RevokeNode
        )
    }
}

/// The replicated state.
#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct Registry {
    pub revision: Revision,
    pub epoch: u8,
    pub node_revoked: bool,
    pub peer_key: u8,
    pub newest: u8,
    pub issuers: [Option<Issuer>; ISSUERS],
}

impl Registry {
    pub fn issuers(&self) -> impl Iterator<Item = &Issuer> {
        self.issuers.iter().flatten()
    }
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct Token {
    pub key: Key,
    pub rev: Revision,
    pub left: u8,
}

#[derive(Copy, Clone, Debug, PartialEq, Eq, Hash)]
pub struct State {
    /// The state after the whole log.
    pub registry: Registry,
    /// The state that the process has applied.
    pub view: Registry,
    /// The commands that the process has not applied yet, each with its age.
    pub behind: [Option<(Command, u8)>; BEHIND],
    /// How long maintenance still waits before each retired issuer expires.
    pub waits: [u8; ISSUERS],
    pub process: usize,
    /// The peer key with which the process signs its proposals.
    pub peer_key: u8,
    /// All proposals that were ever made. Each may arrive at any time, also repeatedly.
    pub proposals: [Option<Proposal>; PROCESSES * KEYS],
    pub token: Option<Token>,
    pub revocations: u8,
    /// The keys that were revoked, whether their issuers were opened or not.
    pub revoked: [bool; PROCESSES * KEYS],
}

#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Time passes; `fast`: the clock of maintenance ran fast.
    Tick {
        fast: bool,
    },
    Commit(Command),
    Apply,
    Propose,
    Sign(usize),
    Restart,
    NewLeader,
}

pub struct Rotation {
    pub size: Size,
    pub mutant: Option<Mutant>,
}

/// The replicated part, which is the same on every node.
impl Rotation {
    fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Applies a command; `None`: it is rejected.
    pub fn apply(&self, r: &mut Registry, command: Command) -> Option<()> {
        r.revision += 1;
        let (at, epoch) = (r.revision, r.epoch);
        let issuers = r.issuers.iter_mut().flatten();
        match command {
            Command::OpenSigningKey(proposal) => self.open(r, proposal)?,
            Command::OpenEpoch => r.epoch += 1,
            Command::Retire(i) => {
                let again = |i: &Issuer| self.is(RevokedMayRetire) && i.status == Status::Revoked;
                let issuer = r.issuers[i]
                    .as_mut()
                    .filter(|i| i.status == Status::Open || again(i))?;
                issuer.status = Status::Retired { at };
            }
            Command::Expire(i) => {
                r.issuers[i].as_mut().filter(|i| i.retired())?.status = Status::Expired
            }
            Command::RevokeSigningKey(i) => r.issuers[i].as_mut()?.revoke(),
            Command::RevokeEpoch(of) => {
                issuers.filter(|i| i.epoch == of).for_each(Issuer::revoke);
                r.epoch += u8::from(of == epoch);
            }
            Command::RevokeNode => {
                issuers.for_each(Issuer::revoke);
                r.node_revoked = true;
            }
            Command::Readmit => {
                r.node_revoked = r.node_revoked.then_some(false)?;
                r.peer_key += u8::from(!self.is(ReadmittedWithSamePeerKey));
            }
        }
        Some(())
    }

    fn open(&self, r: &mut Registry, proposal: Proposal) -> Option<()> {
        let Proposal {
            key,
            epoch,
            previous,
            peer_key,
        } = proposal;
        let forgotten = self.is(PreviousForgotten)
            && r.issuers()
                .last()
                .is_some_and(|i| i.status == Status::Expired);
        let newest = if forgotten { 0 } else { r.newest };
        if previous != newest && !self.is(LateOpenAccepted)
            || epoch != r.epoch && !self.is(OldEpochAccepted)
            || r.node_revoked && !self.is(RevokedNodeMayOpen)
            || peer_key != r.peer_key
        {
            return None;
        }
        let open = |i: &&mut Issuer| i.status == Status::Open;
        for issuer in r.issuers.iter_mut().flatten().filter(open) {
            let restart = if self.is(RestartRecognisedByEpoch) {
                issuer.epoch == epoch
            } else {
                process(issuer.key) != process(key)
            };
            if restart {
                issuer.status = Status::Retired { at: r.revision };
            }
        }
        let place = r.issuers.iter().position(Option::is_none)?;
        r.newest = if self.is(NumberReused) {
            let taken = |n: u8| {
                r.issuers()
                    .any(|i| i.number == n && i.status != Status::Expired)
            };
            (1..).find(|n| !taken(*n))?
        } else {
            place as u8 + 1
        };
        let issuer = Issuer {
            number: r.newest,
            key,
            epoch,
            opened_at: r.revision,
            status: Status::Open,
        };
        r.issuers[place] = Some(issuer);
        Some(())
    }

    /// Whether a node that has applied the whole log accepts a token with this key and revision.
    pub fn validate(&self, s: &State, key: Key, rev: Revision) -> bool {
        s.registry.issuers().filter(|i| i.key == key).any(|i| {
            let is_in_force = match i.status {
                Status::Open => true,
                Status::Retired { at } => rev <= at || self.is(RetiredWithoutLimit),
                Status::Expired | Status::Revoked => false,
            };
            is_in_force && i.opened_at <= rev
        })
    }

    /// Commits a command. For each issuer that it retires, maintenance starts to wait.
    pub fn commit(&self, s: &mut State, command: Command) -> Option<()> {
        if matches!(command, Command::Expire(i) if s.waits[i] > 0) {
            return None;
        }
        let before = s.registry;
        self.apply(&mut s.registry, command)?;
        let last = s.behind.iter().position(Option::is_none)?;
        s.behind[last] = Some((command, 0));
        for (i, issuer) in s.registry.issuers.iter().enumerate() {
            if issuer.is_some_and(|i| i.retired()) && *issuer != before.issuers[i] {
                s.waits[i] = self.wait();
            }
        }
        let covered = |p: &Proposal| match command {
            Command::RevokeNode => true,
            Command::RevokeEpoch(epoch) => p.epoch == epoch,
            Command::RevokeSigningKey(i) => before.issuers[i].is_some_and(|i| i.key == p.key),
            _ => false,
        };
        for proposal in s.proposals.iter().flatten().filter(|p| covered(p)) {
            s.revoked[proposal.key] = true;
        }
        s.revocations += u8::from(command.revokes());
        Some(())
    }

    fn wait(&self) -> u8 {
        match self.mutant {
            _ if !self.size.clock => 0,
            Some(ExpiredAfterW) => KAPPA * F,
            Some(ExpiredWithoutW) => KAPPA * TOKEN_LIFETIME,
            Some(ExpiredWithoutKappa) => KAPPA * F + TOKEN_LIFETIME,
            _ => KAPPA * (F + TOKEN_LIFETIME),
        }
    }

    /// Another node leads. It does not know when issuers were retired, so its maintenance waits the
    /// whole time for each of them.
    pub fn new_leader(&self, s: &mut State) {
        for (i, issuer) in s.registry.issuers.iter().enumerate() {
            if issuer.is_some_and(|i| i.retired()) {
                let skips_wait = self.is(NewLeaderDoesNotWait);
                s.waits[i] = if skips_wait { 0 } else { self.wait() };
            }
        }
    }
}

/// The process, and the passing of time.
impl Rotation {
    pub fn catch_up(&self, s: &mut State) -> Option<()> {
        let (command, _) = s.behind[0]?;
        self.apply(&mut s.view, command)?;
        s.behind.rotate_left(1);
        s.behind[BEHIND - 1] = None;
        Some(())
    }

    pub fn tick(&self, s: &mut State, fast: bool) -> Option<()> {
        if !self.size.clock || fast && s.waits.iter().all(|left| *left == 0) {
            return None;
        }
        for left in &mut s.waits {
            *left = left.saturating_sub(1 + u8::from(fast));
        }
        for (_, age) in s.behind.iter_mut().flatten() {
            *age += 1;
        }
        // The process is stale, so it has to catch up before its next step.
        while s.behind[0].is_some_and(|(_, age)| age >= F) {
            self.catch_up(s)?;
        }
        s.token = s.token.filter(|t| t.left > 1).map(|t| Token {
            left: t.left - 1,
            ..t
        });
        Some(())
    }

    pub fn propose(&self, s: &mut State) -> Option<()> {
        let own = |i: &Issuer| process(i.key) == s.process && i.status == Status::Open;
        if s.view.node_revoked || s.view.issuers().any(|i| own(i) && i.epoch == s.view.epoch) {
            return None;
        }
        let first = s.process * KEYS;
        let key = (first..first + self.size.keys).find(|key| s.proposals[*key].is_none())?;
        let (epoch, previous) = (s.view.epoch, s.view.newest);
        s.proposals[key] = Some(Proposal {
            key,
            epoch,
            previous,
            peer_key: s.peer_key,
        });
        Some(())
    }

    pub fn sign(&self, s: &mut State, issuer: usize) -> Option<()> {
        let known = if self.is(SignedBeforeApplied) {
            &s.registry
        } else {
            &s.view
        };
        let own = |i: &Issuer| process(i.key) == s.process && i.status == Status::Open;
        let issuer = known.issuers[issuer].filter(own)?;
        if s.token.is_some() || !self.size.clock {
            return None;
        }
        s.token = Some(Token {
            key: issuer.key,
            rev: s.view.revision,
            left: TOKEN_LIFETIME,
        });
        Some(())
    }

    /// Starts the next process of the node, with the node's peer key of the registry.
    pub fn restart(&self, s: &mut State) -> Option<()> {
        s.process = Some(s.process + 1).filter(|p| *p < self.size.processes)?;
        s.peer_key = s.registry.peer_key;
        Some(())
    }

    /// Clears values that can no longer matter.
    pub fn settle(&self, s: &mut State) {
        for (i, issuer) in s.registry.issuers.iter().enumerate() {
            let Some(issuer) = issuer else { continue };
            let signed = s.token.is_some_and(|t| t.key == issuer.key);
            let signing = process(issuer.key) == s.process
                && s.view.issuers[i].is_none_or(|i| i.status == Status::Open);
            if !issuer.retired() || !signed && !signing {
                s.waits[i] = 0;
            }
        }
        for issuer in s
            .registry
            .issuers
            .iter_mut()
            .chain(&mut s.view.issuers)
            .flatten()
        {
            if matches!(issuer.status, Status::Expired | Status::Revoked) {
                (issuer.epoch, issuer.opened_at) = (0, 0);
            }
        }
    }
}
