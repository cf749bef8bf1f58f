//! Histories that violate an invariant, each with the violations that the checker must report.

use chancery_tests::history::{
    OperationKind, Outcome, Responder, Subject, Verb,
    ViolationKind::{self, *},
};

use super::story::{HistoryBuilder, NODE, VERIFIER, agent, owner, token};

pub fn bad() -> Vec<(&'static str, HistoryBuilder, &'static [ViolationKind])> {
    let revoked = |subject, verb| {
        HistoryBuilder::minted().end((200, 300), subject, verb, Outcome::Enforced(20))
    };
    let suspended =
        |outcome| HistoryBuilder::default().end((200, 300), agent(), Verb::Suspend, outcome);
    vec![
        (
            "a revoked token is accepted a millisecond after",
            revoked(token(), Verb::Revoke).accept(NODE, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "also one that was minted later than it was revoked by its id",
            HistoryBuilder::default()
                .mint(0, (100, 110), "t", 30)
                .end((200, 300), token(), Verb::Revoke, Outcome::Enforced(20))
                .accept(NODE, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a token of a suspended agent is accepted",
            revoked(agent(), Verb::Suspend).accept(NODE, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a token of an owner's agent is accepted",
            revoked(owner(), Verb::RevokeTokens).accept(NODE, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a token is accepted after everything was revoked",
            revoked(Subject::Everything, Verb::RevokeTokens).accept(NODE, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a revoked token is accepted after its agent was resumed",
            revoked(agent(), Verb::Suspend)
                .resume((310, 320), Outcome::Committed(21))
                .accept(NODE, (330, 340)),
            &[AcceptedAfterEnforced],
        ),
        (
            "an earlier enforcement counts although a later one is not complete",
            revoked(agent(), Verb::RevokeTokens)
                .end(
                    (305, 5_000),
                    agent(),
                    Verb::RevokeTokens,
                    Outcome::Enforced(22),
                )
                .accept(NODE, (400, 410)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a node accepts a token longer than F·κ after its revocation was committed",
            HistoryBuilder::minted()
                .end((200, 300), token(), Verb::Revoke, Outcome::Committed(20))
                .accept(NODE, (300 + 2_501, 2_900)),
            &[AcceptedBeyondF],
        ),
        (
            "a verifier accepts a token longer than V·κ after its revocation",
            revoked(token(), Verb::Revoke).accept(VERIFIER, (300 + 6_251, 6_600)),
            &[AcceptedBeyondV],
        ),
        (
            "a verifier accepts a token whose revocation was enforced in verifiers",
            HistoryBuilder::minted()
                .end(
                    (200, 300),
                    token(),
                    Verb::Revoke,
                    Outcome::EnforcedInVerifiers(20),
                )
                .accept(VERIFIER, (301, 310)),
            &[AcceptedAfterEnforced],
        ),
        (
            "a token is accepted from a state that holds its revocation",
            HistoryBuilder::minted()
                .end((200, 300), token(), Verb::Revoke, Outcome::Committed(20))
                .accept(NODE, (250, 260))
                .seeing(20, None),
            &[AcceptedAgainstState],
        ),
        (
            "a suspended agent mints",
            suspended(Outcome::Enforced(20)).mint(0, (301, 310), "u", 20),
            &[MintedAfterEnforced],
        ),
        (
            "a removed agent mints after it was resumed",
            HistoryBuilder::default()
                .end((200, 300), owner(), Verb::Remove, Outcome::Enforced(20))
                .resume((310, 320), Outcome::Committed(21))
                .mint(0, (330, 340), "u", 20),
            &[MintedAfterEnforced],
        ),
        (
            "a suspended agent mints that was resumed before the suspension",
            HistoryBuilder::default()
                .resume((100, 110), Outcome::Committed(15))
                .end((200, 300), agent(), Verb::Suspend, Outcome::Enforced(20))
                .mint(0, (301, 310), "u", 20),
            &[MintedAfterEnforced],
        ),
        (
            "a suspended agent mints before its resumption begins",
            suspended(Outcome::Enforced(20))
                .mint(0, (301, 310), "u", 20)
                .resume((311, 320), Outcome::Committed(21)),
            &[MintedAfterEnforced],
        ),
        (
            "a suspended agent mints after a refused resumption",
            suspended(Outcome::Enforced(20))
                .resume((301, 302), Outcome::Refused)
                .mint(0, (303, 310), "u", 20),
            &[MintedAfterEnforced],
        ),
        (
            "a suspended agent mints longer than F·κ after its suspension was committed",
            suspended(Outcome::Committed(20)).mint(0, (2_801, 2_810), "u", 20),
            &[MintedBeyondF],
        ),
        (
            "a node reports a lower age than its state has",
            HistoryBuilder::default()
                .register(0, (100, 200), "b", Outcome::Committed(20))
                .with(1, NODE, (1_000, 1_010), OperationKind::Asked)
                .seeing(19, Some(600)),
            &[OlderThanSaid],
        ),
        (
            "a node answers from a state whose reported age exceeds F",
            HistoryBuilder::minted()
                .accept(NODE, (200, 210))
                .seeing(9, Some(2_002)),
            &[ServedStale],
        ),
        (
            "a session goes back",
            HistoryBuilder::default()
                .with(1, NODE, (100, 110), OperationKind::Asked)
                .seeing(20, None)
                .with(1, Responder::Node(2), (120, 130), OperationKind::Asked)
                .seeing(19, None),
            &[SessionWentBack],
        ),
        (
            "a session does not see its own write",
            HistoryBuilder::default()
                .register(1, (100, 110), "b", Outcome::Committed(20))
                .with(1, Responder::Node(2), (120, 130), OperationKind::Asked)
                .seeing(19, None),
            &[SessionWentBack],
        ),
        (
            "a registration is lost",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .read((120, 130), None, 20),
            &[LostWrite],
        ),
        (
            "a suspension is lost",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .end((120, 130), agent(), Verb::Suspend, Outcome::Committed(21))
                .read((140, 150), Some(false), 21),
            &[LostWrite],
        ),
        (
            "a resumption is lost",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .end((120, 130), agent(), Verb::Suspend, Outcome::Committed(21))
                .resume((140, 150), Outcome::Committed(22))
                .read((160, 170), Some(true), 22),
            &[LostWrite],
        ),
        (
            "two commands have one revision",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .register(1, (100, 110), "b", Outcome::Committed(20)),
            &[RevisionTwice],
        ),
        (
            "enforcement takes longer than W after the commit",
            HistoryBuilder::default()
                .end((100, 2_901), token(), Verb::Revoke, Outcome::Enforced(20))
                .register(0, (150, 300), "b", Outcome::Committed(21)),
            &[FenceLate],
        ),
        (
            "enforcement in verifiers takes longer than V·κ",
            HistoryBuilder::default()
                .end(
                    (100, 6_651),
                    token(),
                    Verb::Revoke,
                    Outcome::EnforcedInVerifiers(20),
                )
                .register(0, (150, 300), "b", Outcome::Committed(21)),
            &[FenceLate],
        ),
        (
            "enforcement in verifiers is late, although it was in time on nodes",
            HistoryBuilder::default()
                .end(
                    (100, 6_651),
                    token(),
                    Verb::Revoke,
                    Outcome::EnforcedInVerifiers(20),
                )
                .end(
                    (110, 200),
                    agent(),
                    Verb::RevokeTokens,
                    Outcome::Enforced(22),
                )
                .register(0, (150, 300), "b", Outcome::Committed(21)),
            &[FenceLate],
        ),
        (
            "enforcement is late, and no leader was elected during it",
            HistoryBuilder::default()
                .report(1, (10, 20), 7, 1)
                .end((100, 2_901), token(), Verb::Revoke, Outcome::Enforced(20))
                .report(1, (3_100, 3_101), 8, 2)
                .register(0, (150, 300), "b", Outcome::Committed(21)),
            &[FenceLate],
        ),
        (
            "enforcement is late, although that of an earlier revision was in time",
            HistoryBuilder::default()
                .end((100, 4_000), token(), Verb::Revoke, Outcome::Enforced(20))
                .register(0, (150, 300), "b", Outcome::Committed(21))
                .end(
                    (90, 200),
                    agent(),
                    Verb::RevokeTokens,
                    Outcome::Enforced(19),
                ),
            &[FenceLate],
        ),
        (
            "a stop is refused",
            suspended(Outcome::Refused),
            &[StopRefused],
        ),
        (
            "an agent mints long after its suspension was requested, and before it is answered",
            HistoryBuilder::default()
                .end((200, 12_000), agent(), Verb::Suspend, Outcome::Enforced(20))
                .mint(0, (10_301, 10_310), "t", 10),
            &[IssuedBeforeLateStop],
        ),
        (
            "an agent mints although its owner's suspension was never answered, long after the last fault",
            HistoryBuilder::default()
                .disturbed(5_000)
                .end((200, 300), owner(), Verb::Suspend, Outcome::Unknown)
                .unanswered()
                .mint(0, (15_101, 15_110), "t", 10),
            &[IssuedBeforeLateStop],
        ),
        (
            "a node forgets the second leader of a term",
            HistoryBuilder::default()
                .report(1, (10, 20), 7, 2)
                .report(1, (21, 30), 7, 1),
            &[LeaderWentBack],
        ),
        (
            "a node goes back to an earlier term",
            HistoryBuilder::default()
                .report(1, (10, 20), 7, 1)
                .report(1, (21, 30), 6, 2),
            &[TermWentBack],
        ),
        (
            "two nodes have different states at one revision",
            HistoryBuilder::default()
                .report(1, (10, 20), 7, 1)
                .digest(20, "x")
                .report(2, (10, 20), 7, 1)
                .digest(20, "y"),
            &[StatesDiffer],
        ),
    ]
}
