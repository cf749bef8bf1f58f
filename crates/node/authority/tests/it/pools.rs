//! Replica pools: who may join, what a replica may become, and what remains after it has left.

use chancery_authority::{
    Answer, Command, PoolChange, PoolJoin, PoolSecret, Pooled, Promotion, Reason, SecretChange,
    Table,
};
use chancery_credential::{NodeNumber, SigningKeyNumber, Subject};

use crate::{
    shared_keys::{keys_for, with_keys},
    support::{World, key, node_spec, operator_spec, peer_key, principal, standing::is_revoked},
};

/// The number of permanent nodes that [`with_keys`] creates.
const PERMANENT: u64 = 4;
const DAY_MS: u64 = 86_400_000;

fn change(adjust: impl FnOnce(&mut PoolChange)) -> Command {
    let mut change = PoolChange {
        name: principal("web"),
        create: false,
        max_size: None,
        networks: None,
        remove_after_s: None,
        secret: None,
    };
    adjust(&mut change);
    Command::PutPool(Box::new(change))
}

fn secret(name: &str) -> Option<SecretChange> {
    Some(SecretChange::Add(PoolSecret {
        key: key(name),
        chain: "a certificate".to_owned(),
        root: key("a root"),
        is_exposed: false,
        first_node: 0,
    }))
}

fn network(text: &str) -> Command {
    change(|it| it.networks = Some(vec![text.parse().unwrap()]))
}

/// Creates the pool `web`, for two replicas in 10.0.0.0/24, with the secret `first`.
pub fn create() -> Command {
    change(|it| {
        (it.create, it.max_size, it.secret) = (true, Some(2), secret("first"));
        it.networks = Some(vec!["10.0.0.0/24".parse().unwrap()]);
    })
}

/// Builds the command with which a replica at `ip` joins the pool `web`. The replica uses the test
/// peer key of node `number`.
pub fn joining(number: u64, secret: &str, ip: &str) -> Command {
    Command::JoinPool(Box::new(PoolJoin {
        pool: Pooled {
            name: principal("web"),
            secret: key(secret),
        },
        peer_address: std::net::SocketAddr::new(ip.parse().unwrap(), 7412),
        api_port: 7411,
        peer_key: peer_key(number).public().clone(),
        version: chancery_authority::CLUSTER_VERSION,
    }))
}

pub fn removal(compromised: bool) -> Command {
    let name = principal("web");
    Command::RemovePool { name, compromised }
}

/// Returns a cluster that has the pool `web`, the number of the shared key that nodes sign with,
/// and the number of the standby key.
fn with_pool() -> (World, u32, u32) {
    let (mut world, signing, standby) = with_keys();
    world.must("root", create());
    (world, signing, standby)
}

/// Joins a replica, which then registers its signing key.
fn join(world: &mut World, secret: &str, ip: &str) -> (NodeNumber, SigningKeyNumber) {
    let number = world.state.next_node();
    let answer = world.must("node:1", joining(number, secret, ip));
    assert_eq!(answer, Answer::Node(NodeNumber(number)));
    (NodeNumber(number), world.open_signing_key(number, 1))
}

fn leave(world: &mut World, node: NodeNumber) {
    let key = peer_key(node.0).public().thumbprint();
    world.must("node:1", Command::RetireNode(node));
    world.must("node:1", Command::RemoveNode { node, key });
}

fn is_retiring(world: &World, node: NodeNumber) -> bool {
    world.state.node(node).unwrap().retiring
}

#[test]
fn each_invalid_join_is_refused_with_its_own_reason() {
    let (mut world, ..) = with_pool();
    let refusal = |world: &mut World, secret, ip| world.refused("node:1", joining(50, secret, ip));
    assert_eq!(
        refusal(&mut world, "other", "10.0.0.1"),
        Reason::PoolSecretWrong
    );
    assert_eq!(
        refusal(&mut world, "first", "10.0.1.1"),
        Reason::PoolNetwork
    );
    let by_admin = world.refused("root", joining(50, "first", "10.0.0.1"));
    assert_eq!(by_admin, Reason::RoleMissing);

    world.must("rob", Command::Suspend(Subject::Everything));
    assert_eq!(
        refusal(&mut world, "first", "10.0.0.1"),
        Reason::PoolSuspended
    );
    world.must("rob", Command::Resume(Subject::Everything));

    join(&mut world, "first", "10.0.0.1");
    join(&mut world, "first", "::ffff:10.0.0.2");
    assert_eq!(refusal(&mut world, "first", "10.0.0.3"), Reason::PoolFull);

    world.must("root", change(|it| it.secret = secret("second")));
    world.must(
        "root",
        change(|it| it.secret = Some(SecretChange::RetirePrevious)),
    );
    assert_eq!(
        refusal(&mut world, "first", "10.0.0.3"),
        Reason::PoolSecretReplaced
    );
    world.must("root", removal(false));
    assert_eq!(
        refusal(&mut world, "second", "10.0.0.3"),
        Reason::PoolUnknown
    );
}

#[test]
fn a_repeated_join_returns_the_same_node_even_if_the_pool_is_full() {
    let (mut world, ..) = with_pool();
    let (node, _) = join(&mut world, "first", "10.0.0.1");
    join(&mut world, "first", "10.0.0.2");
    let repeated = world.must("node:2", joining(node.0, "first", "10.0.0.1"));
    assert_eq!(repeated, Answer::Node(node));
}

/// Cloud machines and pods often get the address of one that has just been killed.
#[test]
fn a_replica_at_a_reused_address_replaces_the_previous_one_in_a_full_pool() {
    let (mut world, ..) = with_pool();
    let (killed, _) = join(&mut world, "first", "10.0.0.1");
    let (other, _) = join(&mut world, "first", "10.0.0.2");
    let (new, _) = join(&mut world, "first", "10.0.0.1");
    let retiring = [killed, other, new].map(|node| is_retiring(&world, node));
    assert_eq!(retiring, [true, false, false]);
}

#[test]
fn a_replica_never_votes_or_gets_a_standby_key_even_when_no_voter_may_mint() {
    let (mut world, signing, _) = with_pool();
    let (node, _) = join(&mut world, "first", "10.0.0.1");
    for promotion in [Promotion::Voter, Promotion::Leader] {
        let refusal = world.refused("root", Command::PromoteNode { node, promotion });
        assert_eq!(refusal, Reason::PoolReplica);
    }
    assert_eq!(keys_for(&world, node.0), [signing]);
    for permanent in [4, 3, 2, 1] {
        world.must("root", Command::RetireNode(NodeNumber(permanent)));
        assert!(!world.state.core_nodes().contains(&node));
        assert_eq!(keys_for(&world, node.0), [signing]);
    }
}

#[test]
fn a_node_cannot_begin_the_removal_of_a_permanent_node() {
    let (mut world, ..) = with_pool();
    let (node, key) = (NodeNumber(3), node_spec(3).peer_key.thumbprint());
    let finish = || Command::RemoveNode { node, key };
    assert_eq!(
        world.refused("node:1", Command::RetireNode(node)),
        Reason::RoleMissing
    );
    assert_eq!(world.refused("node:1", finish()), Reason::NodeNotLeaving);
    world.must("root", Command::RetireNode(node));
    world.must("node:1", finish());
}

#[test]
fn replicas_leave_when_their_secret_or_network_is_dropped_but_not_when_max_size_shrinks() {
    let (mut world, ..) = with_pool();
    let (old, _) = join(&mut world, "first", "10.0.0.1");
    world.must("root", change(|it| it.secret = secret("second")));
    let (new, _) = join(&mut world, "second", "10.0.0.2");
    world.must("root", change(|it| it.max_size = Some(1)));
    assert!(!is_retiring(&world, old));

    world.must(
        "root",
        change(|it| it.secret = Some(SecretChange::RetirePrevious)),
    );
    assert!(is_retiring(&world, old) && !is_retiring(&world, new));
    world.must("root", network("10.0.0.0/31"));
    assert!(is_retiring(&world, new));
}

#[test]
fn departed_replicas_leave_no_rows_once_their_keys_have_expired() {
    let (mut world, ..) = with_pool();
    let rows = |world: &World| {
        let rows = world.state.rows();
        rows.filter(|row| row.key().table() != Table::Request)
            .count()
    };
    let before = rows(&world);
    for _ in 0..5 {
        let (node, issuer) = join(&mut world, "first", "10.0.0.1");
        leave(&mut world, node);
        assert!(
            world.state.node(node).is_some(),
            "its tokens can still be revoked"
        );
        world.pass_ms(DAY_MS);
        world.must("node:1", Command::ExpireSigningKey(issuer));
        assert!(world.state.is_forgotten(node));
    }
    assert_eq!(rows(&world), before);
    assert_eq!(world.state.next_node(), PERMANENT + 6);
}

#[test]
fn removing_a_compromised_pool_revokes_every_key_its_current_or_past_replicas_could_use() {
    let (mut world, signing, standby) = with_pool();
    let (departed, first) = join(&mut world, "first", "10.0.0.1");
    leave(&mut world, departed);
    let (_, second) = join(&mut world, "first", "10.0.0.2");
    world.must("root", removal(true));
    assert!(
        [first.0, second.0, signing]
            .iter()
            .all(|it| is_revoked(&world, *it))
    );
    assert_eq!(keys_for(&world, 3), [standby]);
    assert_eq!(world.refused("root", create()), Reason::PoolSecretReplaced);
}

#[test]
fn a_quarantined_replica_cannot_join_again_with_its_secret() {
    let (mut world, ..) = with_pool();
    let (node, _) = join(&mut world, "first", "10.0.0.1");
    world.must("root", Command::RevokeNode(node));
    let again = world.refused("node:1", joining(50, "first", "10.0.0.1"));
    assert_eq!(again, Reason::PoolSecretExposed);
    world.must("root", change(|it| it.secret = secret("second")));
    join(&mut world, "second", "10.0.0.2");
}

#[test]
fn quarantining_a_forgotten_replica_ends_the_keys_and_secrets_that_it_could_have_held() {
    let (mut world, signing, _) = with_pool();
    let (node, issuer) = join(&mut world, "first", "10.0.0.1");
    leave(&mut world, node);
    world.pass_ms(DAY_MS);
    world.must("node:1", Command::ExpireSigningKey(issuer));
    world.must("root", change(|it| it.secret = secret("second")));
    assert!(world.state.is_forgotten(node));
    world.must("root", Command::RevokeNode(node));
    assert!(is_revoked(&world, signing));
    let again = world.refused("node:1", joining(50, "first", "10.0.0.1"));
    assert_eq!(again, Reason::PoolSecretExposed);
    join(&mut world, "second", "10.0.0.2");
    let never_assigned = Command::RevokeNode(NodeNumber(99));
    assert_eq!(world.refused("root", never_assigned), Reason::NodeUnknown);
}

#[test]
fn a_pool_that_was_removed_without_replicas_on_record_can_still_be_quarantined() {
    let (mut world, signing, _) = with_pool();
    world.must("root", removal(false));
    assert_eq!(world.refused("root", removal(false)), Reason::PoolUnknown);
    world.must("root", removal(true));
    assert!(is_revoked(&world, signing));
}

#[test]
fn an_exposed_new_secret_is_replaced_while_the_sound_replicas_stay() {
    let (mut world, ..) = with_pool();
    let (sound, _) = join(&mut world, "first", "10.0.0.1");
    world.must("root", change(|it| it.secret = secret("second")));
    let third = || change(|it| it.secret = secret("third"));
    assert_eq!(world.refused("root", third()), Reason::PoolSecretsFull);
    let (stolen, _) = join(&mut world, "second", "10.0.0.2");
    world.must("root", Command::RevokeNode(stolen));
    world.must("root", third());
    join(&mut world, "third", "10.0.0.3");
    assert!(!is_retiring(&world, sound));
}

#[test]
fn pool_changes_that_admit_more_machines_need_two_person_approval() {
    let (mut world, ..) = with_pool();
    world.require_approval("files");
    let changes = [
        (change(|it| it.max_size = Some(1)), false),
        (network("10.0.0.0/25"), false),
        (change(|it| it.remove_after_s = Some(60)), false),
        (change(|it| it.max_size = Some(2)), true),
        (network("10.0.0.0/24"), true),
        (change(|it| it.secret = secret("second")), true),
        (removal(false), false),
    ];
    for (command, waits) in changes {
        let answer = world.must("anna", command.clone());
        assert_eq!(matches!(answer, Answer::Pending(_)), waits, "{command:?}");
    }
}

#[test]
fn a_change_requested_through_a_departed_replica_can_be_approved_unless_the_pool_is_compromised() {
    for is_compromised in [false, true] {
        let (mut world, ..) = with_pool();
        let (replica, _) = join(&mut world, "first", "10.0.0.1");
        world.require_approval("files");
        let add = Command::AddOperator(operator_spec("olga", &chancery_authority::Role::ALL));
        let request = world.through(replica.0, "anna", add);
        world.apply(request).unwrap();
        let number = world.state.all_pending().next().unwrap().number;
        leave(&mut world, replica);
        world.must("anna", removal(is_compromised));
        let approval = world.by("ben", Command::Approve(number));
        assert_eq!(approval.is_err(), is_compromised, "{approval:?}");
    }
}
