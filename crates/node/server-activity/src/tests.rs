use chancery_activity::Uses;

use crate::*;

const NODE: NodeNumber = NodeNumber(2);

fn uses(agent: usize, requests: u32) -> Uses {
    Uses {
        agent: format!("spiffe://example.org/{agent}").parse().unwrap(),
        audience: Some("https://ledger.example".into()),
        grant: None,
        key: None,
        network: None,
        delegator: None,
        refusal: None,
        requests,
        at: SystemClock.now().wall,
        instance: None,
        is_prefetch: false,
    }
}

fn minted(known: &AgentsActivity, agent: usize) -> u64 {
    let id = uses(agent, 0).agent;
    known.read(|table| table.agent(&id).map_or(0, |agent| agent.minted))
}

/// Builds `count` consecutive activity reports from a peer, each with ten mints of one agent.
fn reports(count: usize) -> Vec<pb::ShareActivityRequest> {
    let mut outbox = Outbox::new(7);
    for _ in 0..count {
        outbox.add(
            &[uses(1, 10)],
            &CallReport::default(),
            &BTreeMap::new(),
            &[NODE],
        );
    }
    let queues = outbox.queues().flat_map(|(_, queue)| queue.clone());
    queues.map(|report| report.as_ref().clone()).collect()
}

#[test]
fn duplicate_reports_are_ignored_and_missed_reports_are_detected() {
    let known = AgentsActivity::default();
    let all = reports(4);
    for report in [&all[0], &all[0], &all[1]] {
        known.share(NODE, report.clone());
    }
    known.take_waiting(false);
    assert_eq!(minted(&known, 1), 20);
    assert!(!known.heard.lock()[&NODE].lacks);
    known.share(NODE, all[3].clone());
    known.take_waiting(false);
    assert!(known.heard.lock()[&NODE].lacks);
    assert!(known.reported(NODE).is_some());
}

#[test]
fn fetching_any_core_nodes_table_recovers_a_missed_report_from_a_read_replica() {
    for (core, still_lacks) in [
        (vec![NodeNumber(1)], false),
        (vec![NodeNumber(1), NODE], true),
    ] {
        let known = AgentsActivity::default();
        known.share(NODE, reports(2).remove(1));
        known.take_waiting(false);
        known.note_included(NodeNumber(1), &AgentsActivity::default().page(None), &core);
        assert_eq!(known.heard.lock()[&NODE].lacks, still_lacks);
    }
}

#[test]
fn no_activity_is_dropped_when_one_round_has_too_much_for_a_single_report() {
    let (mut outbox, all) = (Outbox::new(7), vec![uses(1, 1); 60_000]);
    outbox.add(&all, &CallReport::default(), &BTreeMap::new(), &[NODE]);
    let queued = outbox.queues().flat_map(|(_, queue)| queue.iter());
    assert_eq!(queued.map(|it| it.uses.len()).sum::<usize>(), all.len());
}

/// A node that starts gets the table, and then the reports that the table has already.
#[test]
fn reports_included_in_a_fetched_table_are_not_counted_again() {
    let (known, started) = (AgentsActivity::default(), AgentsActivity::default());
    let all = reports(3);
    all.iter()
        .for_each(|report| _ = known.share(NODE, report.clone()));
    known.take_waiting(false);
    let page = known.page(None);
    started.note_included(NodeNumber(1), &page, &[NodeNumber(1), NODE]);
    let (id, agent) = messages::read_agent(&page.agents[0]).unwrap();
    started.table.write().merge(id, agent, known.now());
    all.iter()
        .for_each(|report| _ = started.share(NODE, report.clone()));
    started.take_waiting(false);
    assert_eq!(minted(&started, 1), 30);
}

#[test]
fn the_activity_table_is_saved_reloaded_and_served_in_pages() {
    let known = Arc::new(AgentsActivity::default());
    let all: Vec<Uses> = (0..1_200).map(|agent| uses(agent, 3)).collect();
    known.add(&all);
    known.table.write().known_since(7);
    known.table.write().note_revision(100_000, 40);
    let home = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    runtime.block_on(known.save(home.path()));
    let again = Arc::new(AgentsActivity::default());
    runtime.block_on(again.load(home.path()));
    assert_eq!(again.read(Activity::len), 1_200);
    assert_eq!((again.read(Activity::since), minted(&again, 1_199)), (7, 3));
    let by = |revision, at| again.read(|table| table.was_registered_by(revision, at));
    assert!(by(40, 200_000) && !by(41, 200_000) && !by(1, 99_000));

    let mut after = None;
    for pages in 1.. {
        let page = again.page(after.as_ref());
        if !page.more {
            assert_eq!(pages, 3);
            break;
        }
        after = page.agents.last().map(|last| last.agent.parse().unwrap());
    }
}
