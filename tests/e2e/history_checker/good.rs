//! Valid histories that come close to violating an invariant.

use chancery_tests::history::{OperationKind, Outcome, Verb};

use super::story::{HistoryBuilder, NODE, VERIFIER, agent, token};

pub fn good() -> Vec<(&'static str, HistoryBuilder)> {
    let revoked =
        |outcome| HistoryBuilder::minted().end((200, 300), token(), Verb::Revoke, outcome);
    vec![
        ("nothing happened", HistoryBuilder::default()),
        (
            "a suspension that takes long, during a fault or while nothing is minted",
            HistoryBuilder::default()
                .disturbed(9_000)
                .end((200, 30_000), agent(), Verb::Suspend, Outcome::Enforced(20))
                .mint(0, (19_099, 19_110), "t", 10),
        ),
        (
            "a suspension that was never answered, and was then undone",
            HistoryBuilder::default()
                .end((200, 300), agent(), Verb::Suspend, Outcome::Unknown)
                .unanswered()
                .resume((400, 500), Outcome::Committed(21))
                .mint(0, (11_000, 11_010), "t", 21),
        ),
        (
            "an acceptance that began before the revocation was enforced",
            revoked(Outcome::Enforced(20)).accept(NODE, (299, 900)),
        ),
        (
            "an acceptance that began at the same moment",
            revoked(Outcome::Enforced(20)).accept(NODE, (300, 900)),
        ),
        (
            "a node accepts a token within F·κ after the commit",
            revoked(Outcome::Committed(20)).accept(NODE, (300 + 2_500, 2_900)),
        ),
        (
            "a verifier accepts a token within V·κ after its revocation was enforced on nodes",
            revoked(Outcome::Enforced(20)).accept(VERIFIER, (300 + 6_250, 6_600)),
        ),
        (
            "a token whose revocation has an unknown outcome",
            revoked(Outcome::Unknown).accept(NODE, (9_000, 9_010)),
        ),
        (
            "a token whose revocation was refused",
            revoked(Outcome::Refused).accept(NODE, (9_000, 9_010)),
        ),
        (
            "a token that was minted after its agent's tokens were revoked",
            HistoryBuilder::default()
                .end(
                    (200, 300),
                    agent(),
                    Verb::RevokeTokens,
                    Outcome::Enforced(20),
                )
                .mint(0, (301, 310), "t", 20)
                .accept(NODE, (311, 320)),
        ),
        (
            "an acceptance from a state before the revocation",
            revoked(Outcome::Committed(20))
                .accept(NODE, (310, 320))
                .seeing(19, Some(300)),
        ),
        (
            "a mint after a resumption, and one during it",
            HistoryBuilder::default()
                .end((200, 300), agent(), Verb::Suspend, Outcome::Enforced(20))
                .resume((310, 400), Outcome::Committed(21))
                .mint(0, (305, 320), "u", 20)
                .mint(0, (500, 510), "v", 20),
        ),
        (
            "a mint long after a resumption with an unknown outcome",
            HistoryBuilder::default()
                .end((200, 300), agent(), Verb::Suspend, Outcome::Enforced(20))
                .resume((310, 400), Outcome::Unknown)
                .unanswered()
                .mint(0, (9_000, 9_010), "u", 20),
        ),
        (
            "a resumption that was requested before the suspension, and committed after it",
            HistoryBuilder::default()
                .end((200, 300), agent(), Verb::Suspend, Outcome::Enforced(20))
                .resume((190, 400), Outcome::Committed(25))
                .mint(0, (301, 310), "u", 20),
        ),
        (
            "a reported age that reaches back exactly to the write",
            HistoryBuilder::default()
                .register(0, (100, 200), "b", Outcome::Committed(20))
                .with(1, NODE, (1_000, 1_010), OperationKind::Asked)
                .seeing(19, Some(640)),
        ),
        (
            "an operation whose first attempt was not answered, but a later one was",
            HistoryBuilder::default()
                .register(0, (100, 200), "b", Outcome::Committed(20))
                .with(1, NODE, (150, 1_010), OperationKind::Asked)
                .asked(150)
                .seeing(19, Some(10)),
        ),
        (
            "two sessions with different revisions",
            HistoryBuilder::default()
                .with(1, NODE, (100, 110), OperationKind::Asked)
                .seeing(20, None)
                .with(2, NODE, (120, 130), OperationKind::Asked)
                .seeing(19, None),
        ),
        (
            "two operations of one session at the same time",
            HistoryBuilder::default()
                .with(1, NODE, (100, 150), OperationKind::Asked)
                .seeing(20, None)
                .with(1, NODE, (120, 130), OperationKind::Asked)
                .seeing(19, None),
        ),
        (
            "a read from a state before the registration",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .read((120, 130), None, 19),
        ),
        (
            "a registration whose removal has an unknown outcome",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .end((111, 112), agent(), Verb::Remove, Outcome::Unknown)
                .read((120, 130), None, 25),
        ),
        (
            "a suspension that a concurrent resumption may have ended",
            HistoryBuilder::default()
                .register(0, (100, 110), "a", Outcome::Committed(20))
                .end((120, 130), agent(), Verb::Suspend, Outcome::Committed(21))
                .resume((140, 200), Outcome::Committed(22))
                .read((150, 160), Some(false), 21),
        ),
        (
            "two leaders in one term, of which the one with the greater number is later",
            HistoryBuilder::default()
                .report(1, (10, 20), 7, 1)
                .report(2, (10, 20), 7, 2)
                .report(1, (21, 30), 7, 2),
        ),
        (
            "enforcement that takes as long as it may",
            HistoryBuilder::default()
                .end((100, 2_900), token(), Verb::Revoke, Outcome::Enforced(20))
                .register(0, (150, 300), "b", Outcome::Committed(21)),
        ),
        (
            "enforcement in verifiers that takes as long as it may",
            HistoryBuilder::default()
                .end(
                    (100, 6_650),
                    token(),
                    Verb::Revoke,
                    Outcome::EnforcedInVerifiers(20),
                )
                .register(0, (150, 300), "b", Outcome::Committed(21)),
        ),
        (
            "a late answer about an enforcement that another answer shows was in time",
            HistoryBuilder::default()
                .end((100, 4_000), token(), Verb::Revoke, Outcome::Enforced(20))
                .register(0, (150, 300), "b", Outcome::Committed(21))
                .end(
                    (1_000, 2_800),
                    agent(),
                    Verb::RevokeTokens,
                    Outcome::Enforced(22),
                ),
        ),
        (
            "enforcement that began again under a new leader",
            HistoryBuilder::default()
                .end((100, 3_500), token(), Verb::Revoke, Outcome::Enforced(20))
                .register(0, (150, 300), "b", Outcome::Committed(21))
                .report(2, (890, 900), 8, 2),
        ),
        (
            "enforcement that was requested again",
            HistoryBuilder::default()
                .end((100, 4_000), token(), Verb::Revoke, Outcome::Enforced(20))
                .asked(1_400)
                .register(0, (150, 300), "b", Outcome::Committed(21)),
        ),
        (
            "a term without a known leader, and two answers that arrived in another order",
            HistoryBuilder::default()
                .report(1, (10, 30), 7, 0)
                .report(1, (20, 25), 8, 2)
                .report(1, (12, 40), 7, 1),
        ),
    ]
}
