use crate::{
    bundles::{offered_entry, removed_entry},
    init::{Volumes, volumes},
    plan::{Action, Member, Role, State, next_actions},
    stateful_set::{Phase, Pod, PodName, Request},
};

fn request(key: &str, has_data: bool) -> Request {
    Request {
        text: String::new(),
        key: key.to_owned(),
        has_data,
    }
}

fn pod(ordinal: u32, phase: Phase, request: Request) -> Pod {
    Pod {
        name: PodName(ordinal),
        phase,
        is_terminating: false,
        request: Ok(request),
    }
}

/// A pod on an empty volume.
fn waiting(ordinal: u32) -> Pod {
    pod(ordinal, Phase::Waiting, request("new", false))
}

fn healthy(replicas: u32) -> State {
    let member = |ordinal| Member {
        pod: PodName(ordinal),
        number: u64::from(ordinal) + 1,
        key: format!("key-{ordinal}"),
        role: Role::Voter,
    };
    let members: Vec<_> = (0..replicas).map(member).collect();
    let running = |it: &Member| pod(it.pod.0, Phase::Ready, request(&it.key, true));
    State {
        replicas,
        pods: members.iter().map(running).collect(),
        members,
        ..State::default()
    }
}

/// The planned actions other than `Wait`, each with its pod's ordinal.
fn changes(state: &State) -> Vec<(u32, Action)> {
    let actions = next_actions(state, None).into_iter();
    let actions = actions.filter(|(_, action)| !matches!(action, Action::Wait(_)));
    actions.map(|(pod, action)| (pod.0, action)).collect()
}

#[test]
fn a_new_pod_is_added_and_promoted_and_its_offer_is_withdrawn() {
    let mut state = healthy(3);
    assert_eq!(next_actions(&state, None), []);
    state.replicas = 4;
    state.pods.push(waiting(3));
    let add = [(3, Action::Add(request("new", false)))];
    assert_eq!(changes(&state), add);
    assert_eq!(next_actions(&state, Some(PodName(1))), []);

    state.members.push(Member {
        pod: PodName(3),
        number: 9,
        key: "new".to_owned(),
        role: Role::New,
    });
    assert_eq!(changes(&state), add, "resumes if no bundle was offered");
    (state.bundles.0).insert(offered_entry(PodName(3)), "new".to_owned());
    assert_eq!(changes(&state), []);
    state.pods[3].phase = Phase::Joined;
    assert_eq!(changes(&state), [(3, Action::Withdraw)]);
    state.bundles.0.clear();
    assert_eq!(changes(&state), [(3, Action::Promote(9))]);
    state.members[3].role = Role::Learner;
    assert_eq!(next_actions(&state, None), [], "a demotion is respected");
}

#[test]
fn a_replicas_node_is_removed_as_lost_only_if_its_pod_waits_with_new_keys_and_no_data() {
    let mut state = healthy(3);
    state.pods[1] = waiting(1);
    let lost = Action::RemoveLost(state.members[1].clone());
    assert_eq!(changes(&state), [(1, lost)]);

    for other in [
        pod(1, Phase::Waiting, request("new", true)),
        pod(1, Phase::Starting, request("new", false)),
        pod(1, Phase::Joined, request("new", true)),
        // A voter must not start again with an empty log.
        pod(1, Phase::Waiting, request("key-1", false)),
        Pod {
            is_terminating: true,
            ..waiting(1)
        },
        Pod {
            request: Err("malformed".to_owned()),
            ..waiting(1)
        },
    ] {
        state.pods[1] = other;
        assert_eq!(changes(&state), [], "{:?}", state.pods[1]);
    }
    state.pods.remove(1);
    assert_eq!(changes(&state), []);
}

#[test]
fn lost_voters_are_replaced_one_at_a_time() {
    let mut state = healthy(5);
    (state.pods[1], state.pods[2]) = (waiting(1), waiting(2));
    state.members[2].role = Role::Removed;
    assert_eq!(changes(&state), [(2, Action::Add(request("new", false)))]);
    state.members[2].role = Role::New;
    state.pods[2] = pod(2, Phase::Joined, request("key-2", true));
    assert_eq!(changes(&state), [(2, Action::Promote(3))]);
    // A replacement node that loses its volume too is removed without waiting for its own
    // promotion.
    state.pods[2] = waiting(2);
    let lost = Action::RemoveLost(state.members[2].clone());
    assert_eq!(changes(&state), [(2, lost)]);
}

#[test]
fn scaling_down_removes_nodes_and_scaling_to_zero_does_not() {
    let mut state = healthy(5);
    state.replicas = 0;
    assert_eq!(next_actions(&state, None), []);
    state.replicas = 3;
    state.pods.remove(3);
    let [gone, running] = [3, 4].map(|it| state.members[it].clone());
    assert_eq!(
        changes(&state),
        [(4, Action::Remove(running)), (3, Action::RemoveLost(gone))]
    );
}

#[test]
fn only_the_volume_of_a_removed_node_that_was_not_revoked_is_reused() {
    for replicas in [3, 5] {
        let mut state = healthy(5);
        state.replicas = replicas;
        state.members[3].role = Role::Revoked;
        state.members[4].role = Role::Removed;
        let release = Action::ReleaseVolume(state.members[4].clone());
        assert_eq!(changes(&state), [(4, release)]);
        (state.bundles.0).insert(removed_entry(PodName(4)), "key-4".to_owned());
        assert_eq!(changes(&state), []);
    }
}

#[test]
fn a_cluster_is_created_only_when_every_volume_is_known_to_be_empty() {
    let mut pods = vec![waiting(0), waiting(1)];
    assert_eq!(volumes(3, &pods), Volumes::Unknown(PodName(2)));
    pods.push(waiting(2));
    assert_eq!(volumes(3, &pods), Volumes::Empty(request("new", false)));
    pods[2].request = Ok(request("new", true));
    assert_eq!(volumes(3, &pods), Volumes::Used(PodName(2)));
    // The pod cannot be asked.
    pods[2].request = Err("no report".to_owned());
    assert_eq!(volumes(3, &pods), Volumes::Unknown(PodName(2)));
    pods[2].phase = Phase::Joined;
    assert_eq!(volumes(3, &pods), Volumes::Used(PodName(2)));
}
