//! Every change, from every number of voters from 1 to 7, with any number of them answering.

use std::collections::{BTreeMap, BTreeSet};

use chancery_credential::NodeNumber;

use crate::membership::{
    Departure::{Compromised, Graceful, Lost},
    MembershipChange::{self, Demote, Enrol, Promote, Remove, Transfer},
    plan::{MAX_LAG, MembershipState, MembershipStep, Refusal, plan},
};

const SIZES: std::ops::RangeInclusive<u64> = 1..=7;
/// A learner that responds to the leader.
const LEARNER: NodeNumber = NodeNumber(11);
const SILENT_LEARNER: NodeNumber = NodeNumber(12);
/// A node that was never added.
const STRANGER: NodeNumber = NodeNumber(20);
const LEADER: NodeNumber = NodeNumber(1);

/// `size` voters of which the first `answering` answer and node 1 leads, and two
/// learners.
fn members(size: u64, answering: u64) -> MembershipState {
    let answering: BTreeSet<_> = (1..=answering).map(NodeNumber).chain([LEARNER]).collect();
    MembershipState {
        pooled: BTreeSet::new(),
        voters: (1..=size).map(NodeNumber).collect(),
        learners: BTreeSet::from([LEARNER, SILENT_LEARNER]),
        lag: answering.iter().map(|node| (*node, 0)).collect(),
        heard: answering.clone(),
        answering,
        leader: LEADER,
        retiring: BTreeSet::new(),
        quarantined: BTreeSet::new(),
        renewed: BTreeSet::new(),
        off: BTreeSet::new(),
    }
}

/// The membership that a step leads to.
fn after(members: &MembershipState, step: MembershipStep) -> MembershipState {
    let mut next = members.clone();
    match step {
        MembershipStep::Nothing => {}
        MembershipStep::Renew(node) => {
            next.renewed.remove(&node);
        }
        MembershipStep::Enrol(node) => drop(next.learners.insert(node)),
        MembershipStep::Promote(node) => {
            assert!(next.learners.remove(&node), "of the learners");
            next.voters.insert(node);
        }
        MembershipStep::Demote(node) => {
            assert!(next.voters.remove(&node), "of the voters");
            next.learners.insert(node);
        }
        MembershipStep::Remove(node) => {
            assert!(next.voters.remove(&node) | next.learners.remove(&node));
            next.answering.remove(&node);
        }
        MembershipStep::HandOver(node) => {
            assert!(next.voters.contains(&node) && node != next.leader);
            next.leader = node;
        }
    }
    next
}

/// Whether more than half of the voters respond, computed independently of the code under test.
fn decides(members: &MembershipState) -> bool {
    2 * members.voters.intersection(&members.answering).count() > members.voters.len()
}

fn changes(size: u64) -> Vec<MembershipChange> {
    let everybody: Vec<NodeNumber> = (1..=size)
        .map(NodeNumber)
        .chain([LEARNER, SILENT_LEARNER, STRANGER])
        .collect();
    let of = |node: &NodeNumber| {
        let node = *node;
        [
            Enrol(node),
            Promote(node),
            Demote(node),
            Remove(node, Graceful),
            Remove(node, Lost),
            Remove(node, Compromised),
            Transfer(Some(node)),
        ]
    };
    let mut all: Vec<_> = everybody.iter().flat_map(of).collect();
    all.push(Transfer(None));
    all
}

/// Each row has a number of voters, then how many must be responsive to remove a responsive voter,
/// then how many to remove an unresponsive one. 0 means that removal is never allowed.
const NEEDED: [(u64, u64, u64); 7] = [
    (1, 0, 0),
    (2, 2, 0),
    (3, 3, 2),
    (4, 3, 3),
    (5, 4, 3),
    (6, 4, 4),
    (7, 5, 4),
];

#[test]
fn removing_a_voter_requires_enough_responsive_voters() {
    for (size, of_answering, of_silent) in NEEDED {
        for answering in 1..=size {
            let members = members(size, answering);
            let allowed = |needed: u64| needed > 0 && answering >= needed;
            // The last voter that answers: the leader, if no other does.
            let last_answering = NodeNumber(answering);
            for change in [
                Remove(last_answering, Graceful),
                Remove(last_answering, Compromised),
                Demote(last_answering),
            ] {
                let may = plan(&members, change);
                let expected = allowed(of_answering);
                assert_eq!(
                    may.is_ok(),
                    expected,
                    "{size}/{answering}: {change:?}, {may:?}"
                );
            }
            if answering == size {
                continue;
            }
            let silent = NodeNumber(size);
            for change in [
                Remove(silent, Lost),
                Remove(silent, Compromised),
                Demote(silent),
            ] {
                let may = plan(&members, change);
                let expected = allowed(of_silent);
                assert_eq!(
                    may.is_ok(),
                    expected,
                    "{size}/{answering}: {change:?}, {may:?}"
                );
            }
        }
    }
}

#[test]
fn every_plan_keeps_a_responsive_quorum_that_includes_the_leader() {
    let mut planned = 0;
    for size in SIZES {
        for answering in 1..=size {
            let members = members(size, answering);
            for change in changes(size) {
                let Ok(step) = plan(&members, change) else {
                    continue;
                };
                planned += 1;
                let next = after(&members, step);
                let context = format!("{size}/{answering}: {change:?} by {step:?}");
                // Without a quorum, only a no-op or a leadership transfer is allowed.
                assert!(
                    step == MembershipStep::Nothing
                        || decides(&members)
                        || matches!(change, Transfer(_)),
                    "{context}"
                );
                if decides(&members) {
                    assert!(decides(&next), "{context}");
                }
                assert!(next.voters.contains(&next.leader), "{context}");
                assert!(next.answering.contains(&next.leader), "{context}");
                assert!(!next.voters.is_empty(), "{context}");
                let moved = members.voters.symmetric_difference(&next.voters).count();
                assert!(moved <= 1, "{context}: one at a time");
            }
        }
    }
    assert!(planned > 500, "{planned} plans");
}

#[test]
fn repeating_a_completed_change_is_a_no_op() {
    for size in SIZES {
        let members = members(size, size);
        for change in changes(size) {
            let Ok(step) = plan(&members, change) else {
                continue;
            };
            let mut next = after(&members, step);
            if matches!(step, MembershipStep::HandOver(_)) && !matches!(change, Transfer(_)) {
                // The new leader does the rest.
                next = after(&next, plan(&next, change).unwrap());
            }
            if change != Transfer(None) {
                assert_eq!(
                    plan(&next, change),
                    Ok(MembershipStep::Nothing),
                    "{size}: {change:?}"
                );
            }
        }
    }
}

#[test]
fn a_change_that_would_lose_the_quorum_is_refused_with_voter_counts() {
    let refusal = |size, answering, change| plan(&members(size, answering), change).unwrap_err();
    let text = refusal(3, 2, Remove(NodeNumber(2), Graceful)).to_string();
    assert_eq!(
        text,
        "the cluster has 3 voters of which 2 answer; without node 2 it would have 2 voters of \
         which 1 answers, and 2 are needed for a quorum: first start a voter that does not \
         answer, or promote another node"
    );
    let text = refusal(5, 2, Remove(NodeNumber(5), Lost)).to_string();
    assert!(
        text.starts_with(
            "the cluster has 5 voters of which 2 answer, and 3 are needed for any change: "
        ),
        "{text}"
    );
    let advice = text.split_once(": ").unwrap().1;
    assert!(!advice.contains("promote"), "{advice}");
    let text = refusal(2, 1, Remove(NodeNumber(2), Lost)).to_string();
    assert!(
        text.starts_with(
            "the cluster has 2 voters of which 1 answers, and 2 are needed for any change: "
        ),
        "{text}"
    );
    assert_eq!(
        refusal(1, 1, Remove(LEADER, Graceful)),
        Refusal::OnlyVoter(LEADER)
    );
    assert_eq!(refusal(1, 1, Demote(LEADER)), Refusal::OnlyVoter(LEADER));
}

#[test]
fn a_leader_hands_over_before_it_loses_its_vote() {
    for size in 2..=7 {
        let mut members = members(size, size);
        members.lag.insert(NodeNumber(2), 7);
        let best = if size == 2 { 2 } else { 3 };
        for change in [
            Remove(LEADER, Graceful),
            Remove(LEADER, Compromised),
            Demote(LEADER),
            Transfer(None),
        ] {
            let step = plan(&members, change);
            assert_eq!(
                step,
                Ok(MembershipStep::HandOver(NodeNumber(best))),
                "the least behind"
            );
        }
        // No node can lead that is leaving or far behind, or whose clock is off.
        for number in 2..=size {
            let node = NodeNumber(number);
            match number % 4 {
                0 => drop(members.quarantined.insert(node)),
                1 => drop(members.retiring.insert(node)),
                2 => drop(members.off.insert(node)),
                _ => drop(members.lag.insert(node, MAX_LAG + 1)),
            }
        }
        let refusal = plan(&members, Transfer(None));
        assert_eq!(refusal, Err(Refusal::NoSuccessor(LEADER)));
    }
    let alone = plan(&members(1, 1), Transfer(None));
    assert_eq!(alone, Err(Refusal::NoSuccessor(LEADER)));
}

#[test]
fn a_learner_can_be_promoted_once_it_has_caught_up() {
    let mut members = members(3, 3);
    let behind = |lag| {
        let mut members = members.clone();
        members.lag.insert(LEARNER, lag);
        plan(&members, Promote(LEARNER))
    };
    assert_eq!(behind(MAX_LAG), Ok(MembershipStep::Promote(LEARNER)));
    let lag = MAX_LAG + 1;
    let refusal = behind(lag).unwrap_err();
    assert_eq!(refusal, Refusal::Behind { node: LEARNER, lag });
    assert!(refusal.is_temporary(), "by waiting");
    let silent = plan(&members, Promote(SILENT_LEARNER)).unwrap_err();
    assert_eq!(silent, Refusal::Unheard(SILENT_LEARNER));
    assert_eq!(
        plan(&members, Promote(STRANGER)),
        Err(Refusal::NoMember(STRANGER))
    );
    members.quarantined.insert(LEARNER);
    assert_eq!(
        plan(&members, Promote(LEARNER)),
        Err(Refusal::Leaving(LEARNER))
    );
}

#[test]
fn a_responsive_node_cannot_be_removed_as_lost_nor_a_silent_one_gracefully() {
    let members = members(5, 4);
    let silent = NodeNumber(5);
    assert_eq!(
        plan(&members, Remove(silent, Graceful)),
        Err(Refusal::Silent(silent))
    );
    assert_eq!(
        plan(&members, Remove(NodeNumber(4), Lost)),
        Err(Refusal::Answers(NodeNumber(4)))
    );
    assert_eq!(
        plan(&members, Remove(SILENT_LEARNER, Graceful)),
        Err(Refusal::Silent(SILENT_LEARNER))
    );
    let learner = plan(&members, Remove(SILENT_LEARNER, Lost));
    assert_eq!(learner, Ok(MembershipStep::Remove(SILENT_LEARNER)));
    assert_eq!(
        plan(&members, Remove(STRANGER, Graceful)),
        Ok(MembershipStep::Nothing)
    );
}

/// A voter's old key stops working once the new one is appended, and the voter may not reconnect
/// until that change is committed. So the other voters must form a quorum.
#[test]
fn replacing_a_voters_key_requires_a_quorum_without_that_voter() {
    for (size, answering, may) in [
        (1, 1, false),
        (2, 2, false),
        (3, 3, true),
        (3, 2, false),
        (4, 3, false),
        (4, 4, true),
    ] {
        let mut members = members(size, answering);
        let node = NodeNumber(size.min(2));
        members.renewed.insert(node);
        let plan = plan(&members, Enrol(node));
        assert_eq!(
            plan == Ok(MembershipStep::Renew(node)),
            may,
            "{size}/{answering}: {plan:?}"
        );
    }
    let mut two = members(2, 2);
    two.quarantined.insert(NodeNumber(2));
    assert_eq!(
        plan(&two, Enrol(NodeNumber(2))).unwrap_err().to_string(),
        "the cluster has 2 voters of which 2 answer; until node 2 reconnects with its new key it \
         would have 2 voters of which 1 answers, and 2 are needed for a quorum: first promote \
         another node, or demote node 2"
    );
    // A learner is not needed for a quorum, a silent voter makes no difference, and a leader has
    // to hand over first.
    two.renewed.insert(LEARNER);
    assert_eq!(
        plan(&two, Enrol(LEARNER)),
        Ok(MembershipStep::Renew(LEARNER))
    );
    let mut three = members(3, 2);
    three.renewed = BTreeSet::from([NodeNumber(3)]);
    assert_eq!(
        plan(&three, Enrol(NodeNumber(3))),
        Ok(MembershipStep::Renew(NodeNumber(3)))
    );
    let mut three = members(3, 3);
    three.renewed.insert(LEADER);
    assert_eq!(
        plan(&three, Enrol(LEADER)),
        Ok(MembershipStep::HandOver(NodeNumber(2)))
    );
}

#[test]
fn an_unresponsive_pool_replica_can_be_removed_and_blocks_no_other_removal() {
    let mut members = members(3, 3);
    members.pooled.insert(SILENT_LEARNER);
    members.retiring.extend([SILENT_LEARNER, LEARNER]);
    let removal = |members: &MembershipState, node| plan(members, Remove(node, Graceful));
    assert_eq!(
        removal(&members, SILENT_LEARNER),
        Ok(MembershipStep::Remove(SILENT_LEARNER))
    );
    members.retiring.remove(&LEARNER);
    assert_eq!(
        removal(&members, LEARNER),
        Ok(MembershipStep::Remove(LEARNER))
    );
}

#[test]
fn nodes_are_removed_one_at_a_time_unless_lost_or_compromised() {
    let mut members = members(5, 4);
    members.retiring.insert(NodeNumber(2));
    for change in [Remove(NodeNumber(3), Graceful), Demote(NodeNumber(3))] {
        assert_eq!(
            plan(&members, change),
            Err(Refusal::AnotherLeaves(NodeNumber(2)))
        );
    }
    let itself = plan(&members, Remove(NodeNumber(2), Graceful));
    assert!(matches!(itself, Err(Refusal::Quorum(_)) | Ok(_)));
    for change in [
        Remove(NodeNumber(5), Lost),
        Remove(NodeNumber(5), Compromised),
    ] {
        assert_eq!(
            plan(&members, change),
            Ok(MembershipStep::Remove(NodeNumber(5)))
        );
    }
}

#[test]
fn leadership_transfers_only_to_a_responsive_voter() {
    let mut members = members(3, 2);
    assert_eq!(
        plan(&members, Transfer(Some(LEADER))),
        Ok(MembershipStep::Nothing)
    );
    let second = Transfer(Some(NodeNumber(2)));
    assert_eq!(
        plan(&members, second),
        Ok(MembershipStep::HandOver(NodeNumber(2)))
    );
    assert_eq!(
        plan(&members, Transfer(Some(NodeNumber(3)))),
        Err(Refusal::Unheard(NodeNumber(3)))
    );
    assert_eq!(
        plan(&members, Transfer(Some(LEARNER))),
        Err(Refusal::NoVote(LEARNER))
    );
    members.lag = BTreeMap::from([(NodeNumber(2), MAX_LAG + 1)]);
    assert!(matches!(
        plan(&members, second),
        Err(Refusal::Behind { .. })
    ));
}
