//! Records are read back as they were minted, and every filter finds them.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::format::scopes_hash;

/// Whether a filter matches a record.
type Predicate<'a> = &'a dyn Fn(&Found) -> bool;

fn issued_by_anybody() -> impl Strategy<Value = Issued> {
    let agent = || "[a-z0-9-]{1,12}".prop_map(|path| format!("spiffe://example.org/{path}"));
    let parties = (
        agent(),
        vec(agent(), 0..8),
        vec("[A-Za-z0-9._@-]{1,20}", 0..8),
        "[a-z]{1,400}",
        vec("[a-z0-9-]{1,20}", 0..8),
    );
    let facts = (
        any::<[u8; 16]>(),
        any::<[u8; 32]>(),
        vec(any::<[u8; 16]>(), 0..8),
        (vec("[a-z:]{1,100}", 0..20), any::<Option<[u8; 4]>>()),
        any::<u64>(),
        0..4_000_000_000_u64,
        1..3_600_u64,
        any::<[bool; 2]>(),
    );
    (parties, facts).prop_map(|(parties, facts)| {
        let (subject, actors, owners, audience, grant_sets) = parties;
        let (id, key, ancestors, (scopes, address), rev, issued_at, lifetime, [bound, listed]) =
            facts;
        Issued {
            id: TokenId::from_bytes(id),
            key: KeyThumbprint::from_bytes(key),
            subject: subject.parse().unwrap(),
            actors: actors.iter().map(|actor| actor.parse().unwrap()).collect(),
            owners: owners.iter().map(|owner| owner.parse().unwrap()).collect(),
            audience: format!("https://{audience}.example").parse().unwrap(),
            grant_sets: grant_sets.iter().map(|set| set.parse().unwrap()).collect(),
            ancestors: ancestors.into_iter().map(TokenId::from_bytes).collect(),
            scopes: scopes.join(" ").parse().unwrap(),
            grant: address.map(|_| GrantUsed {
                set: Some("readers".parse().unwrap()),
                audience: "https://*".parse().unwrap(),
            }),
            address: address.map(Into::into),
            rev: Revision(rev),
            issued_at,
            expires_at: issued_at + lifetime,
            bound,
            listed,
            is_prefetch: false,
        }
    })
}

fn texts<T: ToString>(names: &[T]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

fn found(issued: &Issued) -> Found {
    Found {
        id: issued.id,
        node: NodeNumber(3),
        segment: 1,
        subject: issued.subject.to_string(),
        actors: texts(&issued.actors),
        key: issued.key,
        owners: texts(&issued.owners),
        audience: issued.audience.to_string(),
        grant_sets: texts(&issued.grant_sets),
        ancestors: issued.ancestors.clone(),
        scope: Some(issued.scopes.to_string()).filter(|scope| scope.len() <= 1_024),
        scope_sha256: scopes_hash(&issued.scopes.to_string()),
        grant: issued.grant.as_ref().map(ToString::to_string),
        network: issued.address.map(Network::of),
        revision: issued.rev,
        issued_at: issued.issued_at,
        expires_at: issued.expires_at,
        bound: issued.bound,
        listed: issued.listed,
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..Default::default() })]
    #[test]
    fn records_round_trip_and_match_their_filters(minted in vec(issued_by_anybody(), 1..40)) {
        let node = TestNode::new();
        let records = node.start(1, 1);
        for issued in &minted {
            records.recorder().record(issued.clone(), WhenBehind::Refuse).unwrap();
        }
        close(records);
        let all: Vec<Found> = minted.iter().map(found).collect();
        prop_assert_eq!(&node.find(&Filter::default()), &all);

        let sought = &all[all.len() / 2];
        let filters: [(Filter, Predicate<'_>); 7] = [
            (Filter { listed: true, ..Filter::default() }, &|found| found.listed),
            (
                Filter { agent: Some(sought.subject.clone()), ..Filter::default() },
                &|found| found.subject == sought.subject || found.actors.contains(&sought.subject),
            ),
            (
                Filter { owner: sought.owners.first().cloned(), ..Filter::default() },
                &|found| sought.owners.first().is_none_or(|owner| found.owners.contains(owner)),
            ),
            (
                Filter { audience: Some(sought.audience.clone()), ..Filter::default() },
                &|found| found.audience == sought.audience,
            ),
            (
                Filter { since: Some(sought.issued_at), ..Filter::default() },
                &|found| found.issued_at >= sought.issued_at,
            ),
            (
                Filter { until: Some(sought.issued_at), ..Filter::default() },
                &|found| found.issued_at <= sought.issued_at,
            ),
            (
                Filter { token: Some(sought.id), agent: Some(sought.subject.clone()), ..Filter::default() },
                &|found| found.id == sought.id && (found.subject == sought.subject || found.actors.contains(&sought.subject)),
            ),
        ];
        for (filter, holds) in filters {
            let expected: Vec<Found> = all.iter().filter(|found| holds(found)).cloned().collect();
            prop_assert_eq!(&node.find(&filter), &expected, "{:?}", filter);
        }
    }
}

/// Each segment has its own name table, so its records can be resolved without other segments.
#[test]
fn every_segment_can_be_read_alone() {
    let node = TestNode::with(RecordLimits {
        segment_bytes: 64 << 10,
        ..plain()
    });
    let records = node.start(1, 1);
    mint_slowly(records.recorder(), 8, 3_000);
    close(records);
    let segments = node.verify().segments;
    assert!(segments.len() > 2);
    let last = segments[segments.len() - 2].segment;
    let alone = TestNode::new();
    fs::copy(node.segment(last), alone.segment(last)).unwrap();
    let (found, _) = search(alone.path(), &Filter::default());
    assert_eq!(found.len() as u64, segments[segments.len() - 2].records);
    assert_eq!(found[0].subject, "spiffe://example.org/agent/8");
}
