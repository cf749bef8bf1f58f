//! A short notation for histories.

use std::{collections::BTreeSet, time::Duration};

use chancery_tests::history::{
    Guarantees, History, Moment, Operation, OperationKind, Outcome, Registration, Report,
    Responder, Seen, Subject, Verb, ViolationKind,
};

pub const GUARANTEES: Guarantees = Guarantees {
    f: Duration::from_secs(2),
    v: Duration::from_secs(5),
    kappa: 1.25,
    stop: Duration::from_secs(10),
    slack: Duration::from_millis(100),
};

/// Builds a history. All times are in milliseconds.
#[derive(Default, Clone)]
pub struct HistoryBuilder(pub History);

pub const fn at(ms: u64) -> Moment {
    Moment(ms * 1_000_000)
}

impl HistoryBuilder {
    pub fn with(
        mut self,
        session: u32,
        place: Responder,
        span: (u64, u64),
        deed: OperationKind,
    ) -> Self {
        self.0.operations.push(Operation {
            session,
            place,
            begun: at(span.0),
            asked: at(span.0),
            ended: Some(at(span.1)),
            seen: None,
            deed,
        });
        self
    }

    /// Sets the revision and state age (ms) that the last operation's response reported.
    pub fn seeing(mut self, revision: u64, age: Option<u64>) -> Self {
        let age = age.map(Duration::from_millis);
        self.0.operations.last_mut().unwrap().seen = Some(Seen { revision, age });
        self
    }

    /// Sets when the last operation's answered attempt was sent, in milliseconds.
    pub fn asked(mut self, ms: u64) -> Self {
        self.0.operations.last_mut().unwrap().asked = at(ms);
        self
    }

    /// Marks the last operation as never answered.
    pub fn unanswered(mut self) -> Self {
        self.0.operations.last_mut().unwrap().ended = None;
        self
    }

    /// A history that begins with a mint: token `t` of agent `a`, whose owner is `o`, at revision
    /// 10.
    pub fn minted() -> Self {
        Self::default().mint(0, (100, 110), "t", 10)
    }

    pub fn mint(self, session: u32, span: (u64, u64), token: &str, rev: u64) -> Self {
        let deed = OperationKind::Minted {
            token: token.to_owned(),
            agent: "a".to_owned(),
            owner: "o".to_owned(),
            rev,
        };
        self.with(session, Responder::Node(1), span, deed)
    }

    pub fn accept(self, place: Responder, span: (u64, u64)) -> Self {
        let deed = OperationKind::Accepted {
            token: "t".to_owned(),
        };
        self.with(1, place, span, deed)
    }

    pub fn end(self, span: (u64, u64), subject: Subject, verb: Verb, outcome: Outcome) -> Self {
        let deed = OperationKind::Ended {
            subject,
            verb,
            outcome,
        };
        self.with(2, Responder::Cluster, span, deed)
    }

    pub fn resume(self, span: (u64, u64), outcome: Outcome) -> Self {
        let deed = OperationKind::Resumed {
            subject: agent(),
            outcome,
        };
        self.with(2, Responder::Cluster, span, deed)
    }

    pub fn register(self, session: u32, span: (u64, u64), name: &str, outcome: Outcome) -> Self {
        let deed = OperationKind::Registered {
            agent: name.to_owned(),
            outcome,
        };
        self.with(session, Responder::Cluster, span, deed)
    }

    pub fn read(self, span: (u64, u64), found: Option<bool>, revision: u64) -> Self {
        let deed = OperationKind::Read {
            agent: "a".to_owned(),
            found: found.map(|suspended| Registration { suspended }),
        };
        self.with(3, Responder::Node(2), span, deed)
            .seeing(revision, None)
    }

    pub fn report(mut self, node: u64, span: (u64, u64), term: u64, leader: u64) -> Self {
        self.0.reports.push(Report {
            node,
            asked: at(span.0),
            seen: at(span.1),
            term,
            leader,
            revision: span.1,
            digest: String::new(),
        });
        self
    }

    /// Sets the revision and state digest of the last status report.
    pub fn digest(mut self, revision: u64, digest: &str) -> Self {
        let last = self.0.reports.last_mut().unwrap();
        (last.revision, last.digest) = (revision, digest.to_owned());
        self
    }

    /// Records that a fault began or ended at time `ms`.
    pub fn disturbed(mut self, ms: u64) -> Self {
        self.0.disturbances.push(at(ms));
        self
    }

    pub fn complaints(&self) -> BTreeSet<ViolationKind> {
        let broken = self.0.validate(&GUARANTEES).into_iter();
        broken.map(|violation| violation.complaint).collect()
    }
}

pub fn token() -> Subject {
    Subject::Token("t".to_owned())
}

pub fn agent() -> Subject {
    Subject::Agent("a".to_owned())
}

pub fn owner() -> Subject {
    Subject::Owner("o".to_owned())
}

pub const NODE: Responder = Responder::Node(3);
pub const VERIFIER: Responder = Responder::Verifier(1);
