//! Replays millions of calls at three nodes as fast as they answer, and writes their live heap bytes to
//! `heap.md`.

use std::{fmt::Write as _, fs, path::Path, time::Duration};

use chancery_benches::ratio::{Bound::AtMost, Ratio, table};
use chancery_client::v1;
use chancery_tests::{calls::now_ms, cluster::Cluster};
use futures::{StreamExt as _, stream};
use tokio::time::sleep;

use crate::{
    load::{Load, Mix},
    testbed::{VOTERS, run, runtime, start_nodes},
};

/// The number of services that report calls. A service sends one report at a time, so several are
/// needed to keep up with the load.
const SERVICES: usize = 8;
const AGENTS_OF_A_SERVICE: usize = 4;
const IN_FLIGHT: usize = 16;
/// How many empty call reports to send before measuring. Each node remembers up to 100,000 report
/// IDs, and filling that table first keeps its growth from looking like a leak. The number is over
/// 100,000 because each node stores only two thirds of the reports.
const FILLING_REPORTS: u64 = 165_000;
/// The length of a measurement window, in millions of calls. Heap growth compares the lowest heap
/// size in the first window with that in the last.
///
/// A window must be long enough for every node to close a log segment, which frees the segment's
/// index. That includes a node that stores few of the calls.
const WINDOW: usize = 3;

/// Replays `millions` million calls, and writes the report. Returns whether heap growth and log
/// reads stayed within their bounds.
pub fn replay(out: &Path, millions: usize) -> bool {
    let (heaps, log_reads) = run(&runtime(), async {
        let cluster = start_nodes(VOTERS, 100).await;
        let load = Load::new(&cluster, Mix::Varied).await;
        // Stop registering agents. Nodes keep every agent in memory, and that growth would hide a
        // small leak.
        load.stop_writes();
        fill_tables(&cluster).await;
        for _ in 0..SERVICES {
            load.grow(&cluster, AGENTS_OF_A_SERVICE).await;
        }
        let heaps = load
            .saturating(IN_FLIGHT, sample(&cluster, &load, millions))
            .await;
        let sum = |series| (cluster.nodes.iter().map(|it| it.metrics().sum(series))).sum::<f64>();
        let read = sum("chancery_records_read_bytes_total");
        (heaps, read / sum("chancery_records_bytes_total"))
    });
    let window = WINDOW.min(millions.div_ceil(2));
    let (first, last) = (&heaps[..window], &heaps[millions - window..]);
    let ratios = [
        Ratio::of(
            "heap_growth",
            "the nodes' lowest live heap during the last three million calls / the first three million",
            AtMost(1.02),
            [lowest_total(last) / lowest_total(first)],
        ),
        Ratio::of(
            "log_read_per_written",
            "bytes read from the issuance log / written, with closed segments",
            AtMost(2.0),
            [log_reads],
        ),
    ];
    let mut page =
        "# make bench NAME=scale PART=heap\n\n| Million calls | Each node's heap, MB |\n|---|---|\n"
            .to_owned();
    for (heap, million) in heaps.iter().zip(1..) {
        writeln!(page, "| {million} | {heap:.2?} |").unwrap();
    }
    write!(page, "\n{}", table(&ratios)).unwrap();
    println!("\n{page}");
    fs::write(out.join("heap.md"), page).unwrap();
    ratios.iter().all(|ratio| ratio.is_met)
}

/// The sum of each node's lowest heap.
fn lowest_total(heaps: &[[f64; VOTERS]]) -> f64 {
    let lowest = |node: usize| heaps.iter().map(|it| it[node]).fold(f64::MAX, f64::min);
    (0..VOTERS).map(lowest).sum()
}

async fn fill_tables(cluster: &Cluster) {
    let operators =
        Vec::from_iter((0..VOTERS).map(|it| {
            cluster.client(&[it], Some(cluster.operator_identity()), Default::default())
        }));
    let send = async |sequence: u64| {
        let mut report = v1::RecordCallsRequest::default();
        (report.process, report.sequence, report.time_ms) = (1, sequence, now_ms());
        operators[sequence as usize % VOTERS]
            .send(report)
            .await
            .unwrap();
    };
    (stream::iter(1..=FILLING_REPORTS).for_each_concurrent(96, send)).await;
}

/// Returns each node's smallest heap size during each million calls, in MB. The minimum reveals a
/// leak, because it excludes temporary memory such as buffers and the index of the current log
/// segment.
async fn sample(cluster: &Cluster, load: &Load, millions: usize) -> Vec<[f64; VOTERS]> {
    let (mut heaps, mut records) = (Vec::new(), 0);
    for million in 1..=millions {
        let mut least = [f64::MAX; VOTERS];
        while records < million as u64 * 1_000_000 {
            sleep(Duration::from_millis(250)).await;
            let tally = load.take();
            assert_eq!(tally.last_error, None);
            records += tally.records;
            for (least, node) in least.iter_mut().zip(&cluster.nodes) {
                *least = least.min(node.metrics().sum("chancery_heap_bytes") / 1e6);
            }
        }
        println!("{million} million calls: {least:.2?} MB");
        heaps.push(least);
    }
    heaps
}
