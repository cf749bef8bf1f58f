//! Decides whether each node's memory stayed constant.

use std::time::Duration;

use chancery_load::LowPoints;

use crate::{nodes::Process, samples::Sample};

const MIB: f64 = 1024.0 * 1024.0;

/// Reads a number of bytes from a sample; `None` if the node did not answer with its metrics.
type Measure = fn(&Process) -> Option<f64>;

/// The two memory measures that are checked. Heap size reveals leaks in Rust code precisely.
/// Resident memory also reveals leaks in C or C++ code.
const MEASURES: [(&str, Measure); 2] = [
    ("heap", |process| process.heap_bytes),
    ("resident, without RocksDB's buffers", |process| {
        Some(process.anon_kib as f64 * 1024.0 - process.rocksdb_bytes?)
    }),
];

/// Prints each node's minimum memory use early and late in the run. Returns true if no node's
/// minimum has grown beyond the tolerance.
pub fn is_flat(samples: &[Sample], length: Duration) -> bool {
    let Some(first) = samples.first() else {
        return false;
    };
    println!("\nlow points of the second sixth, and of the last:");
    let mut is_flat = true;
    for (name, _) in &first.nodes {
        for (what, measure) in MEASURES {
            let series = samples.iter().filter_map(|sample| {
                let (_, process) = sample.nodes.iter().find(|(node, _)| node == name)?;
                Some((sample.after, measure(process)?))
            });
            let Some(low) = LowPoints::of(&Vec::from_iter(series), length) else {
                println!("{name} {what}: too few samples");
                is_flat = false;
                continue;
            };
            println!(
                "{name} {what}: {:.1} MiB, {:.1} MiB; at most {:.1} MiB: {}",
                low.early / MIB,
                low.late / MIB,
                low.limit() / MIB,
                if low.has_grown() { "NOT flat" } else { "flat" }
            );
            is_flat &= !low.has_grown();
        }
    }
    is_flat
}
