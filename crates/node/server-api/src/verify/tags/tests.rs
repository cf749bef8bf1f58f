use std::time::Duration;

use chancery_authority::{Event, State};
use chancery_consensus::Consumer as _;
use chancery_credential::{
    ClusterId, EpochNumber, NodeNumber, PublicSigningKeys, Scopes, SigningKey, Subject,
};
use chancery_revocation::{BootTime, Clock, Facts, Limits, Now, Verdict, View, validate_facts};
use chancery_server_replica::feed::subscriptions::Subscriptions;
use fastrand::Rng;

use super::*;

const NOW: u64 = 1_800_000_000;
const KEYS: u8 = 6;
/// The revision at which every token is minted and first accepted.
const START: Revision = Revision(10);

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> Now {
        Now {
            wall: NOW,
            boot: BootTime(0),
        }
    }
}

fn key(number: u8) -> SigningKey {
    SigningKey::from_seed(&[number; 32])
}

fn name<T: std::str::FromStr<Err: std::fmt::Debug>>(rng: &mut Rng, prefix: &str) -> T {
    format!("{prefix}{}", rng.u8(..20)).parse().unwrap()
}

fn token_id(rng: &mut Rng) -> TokenId {
    let number = SigningKeyNumber(rng.u8(1..=KEYS).into());
    TokenId::new(number, [rng.u8(..5); 12])
}

fn some<T>(rng: &mut Rng, least: u8, make: impl Fn(&mut Rng) -> T) -> Vec<T> {
    (0..rng.u8(least..3)).map(|_| make(rng)).collect()
}

fn claims(rng: &mut Rng) -> Claims {
    let agent = |rng: &mut Rng| name(rng, "spiffe://example.org/agent-");
    Claims {
        iss: "https://chancery.example.org".to_owned(),
        sub: agent(rng),
        aud: "https://ledger.example".parse().unwrap(),
        client_id: agent(rng),
        iat: NOW,
        exp: NOW + rng.u64(1..300),
        jti: token_id(rng),
        scope: Scopes::default(),
        rev: START,
        own: some(rng, 1, |rng| name(rng, "owner-")),
        set: some(rng, 0, |rng| name(rng, "set-")),
        anc: some(rng, 0, token_id),
        act: some(rng, 0, agent),
        cnf: None,
        narrowed: None,
    }
}

fn change(rng: &mut Rng, revision: Revision) -> Change {
    let number = SigningKeyNumber(rng.u8(1..=KEYS).into());
    let subject = match rng.u8(..60) {
        0 => Subject::Everything,
        1 => return Change::SigningKeyRevoked(number),
        2 => return Change::SigningKeyExpired(number),
        3 => {
            let retired_at = revision;
            return Change::SigningKeyRetired { number, retired_at };
        }
        4..10 => return Change::Time(NOW + revision.0),
        10..25 => return Change::TokenRevoked(token_id(rng)),
        25..40 => Subject::Agent(name(rng, "spiffe://example.org/agent-")),
        40..50 => Subject::Owner(name(rng, "owner-")),
        _ => Subject::GrantSet(name(rng, "set-")),
    };
    Change::Watermark { subject, revision }
}

fn opened_view() -> View {
    let view = View::new(ClusterId {
        generation: 1,
        random: 7,
    });
    let opened = (1..=KEYS).map(|number| Change::SigningKeyOpened {
        number: SigningKeyNumber(number.into()),
        node: NodeNumber(1),
        epoch: EpochNumber(1),
        opened_at: START,
        keys: Box::new(PublicSigningKeys {
            ed25519: key(number).public(),
            p256: None,
        }),
    });
    view.publish_changes(START, &Vec::from_iter(opened));
    view.publish_revision(START);
    view.prove_fresh(BootTime(0), Duration::from_secs(2));
    view
}

#[test]
fn a_reused_verdict_changes_only_by_expiry_a_changed_tag_or_forget() {
    let key_ids = Vec::from_iter((0..=KEYS).map(|number| key(number).public().key_id()));
    let limits = Limits {
        leeway: 2,
        ttl_cap: 900,
    };
    let (mut dropped, mut kept) = (0, 0);
    for seed in 0..100 {
        let rng = &mut Rng::with_seed(seed);
        let (view, recent) = (opened_view(), Recent::default());
        let subscriptions = Subscriptions::default();
        let is_valid = |claims: &Claims| {
            let facts = Facts::of(key_ids[claims.jti.issuer().0 as usize], claims);
            let verdict = validate_facts(&facts, limits, &view, &FixedClock);
            matches!(verdict, Verdict::Valid(..))
        };
        let mut cache = Vec::from_iter((0..20).map(|_| claims(rng)));
        let mut position = START;
        for revision in (START.0 + 1..START.0 + 30).map(Revision) {
            let change = change(rng, revision);
            let events = [Event::View(change.clone())];
            view.publish_changes(revision, &[change]);
            recent.publish(&State::default(), revision, &events);
            subscriptions.publish(&State::default(), revision, &events);
            view.publish_revision(revision);
            // A renewal may cover several revisions.
            if rng.bool() {
                continue;
            }
            let changed = changed_tags(&recent, position, revision).unwrap();
            let must_forget = subscriptions.verdict_changes.must_forget(position);
            position = revision;
            let before = cache.len();
            cache.retain(|claims| {
                !must_forget && claims.exp > view.time() && tags_of(claims).is_disjoint(&changed)
            });
            dropped += before - cache.len();
            kept += cache.len();
            for claims in &cache {
                assert!(is_valid(claims), "seed {seed}, {revision}: {claims:?}");
            }
        }
    }
    assert!(dropped > 1_000 && kept > 1_000, "{dropped} {kept}");
}

#[test]
fn too_many_changes_make_a_service_forget() {
    let recent = Recent::default();
    for number in 0..=MAX_CHANGED as u32 {
        let id = TokenId::new(SigningKeyNumber(number), [0; 12]);
        let events = [Event::View(Change::TokenRevoked(id))];
        recent.publish(&State::default(), Revision(u64::from(number) + 1), &events);
    }
    let count = |since| changed_tags(&recent, Revision(since), Revision(2_000)).map(|it| it.len());
    assert_eq!((count(0), count(1)), (None, Some(MAX_CHANGED)));
}

/// During an upgrade, a verdict from a node of one release is ended by a node of the next.
#[test]
fn tags_never_change() {
    let owner = Subject::Owner("payments".parse().unwrap());
    let id = TokenId::new(SigningKeyNumber(1), [1; 12]);
    let tags = [tag(owner), token_tag(&id), key_tag(id.issuer())];
    assert_eq!(
        tags,
        ["c395412a95fa0c10", "c41bbc357d897617", "accfc01b8a022fbf"]
    );
}
