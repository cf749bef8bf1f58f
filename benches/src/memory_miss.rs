//! The baseline for lookups: one memory read that misses every CPU cache.

use std::{hint::black_box, time::Instant};

use fastrand::Rng;

/// One cache line, which contains the position of the next read.
#[repr(align(64))]
#[derive(Clone, Copy)]
struct Line(u32);

/// 512 MiB of lines: more than any cache has.
const LINES: u32 = 1 << 23;
const READS: u32 = 2_000_000;

/// A walk through memory in which each read gives the position of the next one, so that no two
/// reads can run in parallel.
pub struct Walk(Vec<Line>);

impl Walk {
    /// A walk through all lines, in an order that the processor cannot predict.
    #[must_use]
    pub fn new() -> Self {
        let mut rng = Rng::with_seed(1);
        let mut order: Vec<_> = (0..LINES).collect();
        rng.shuffle(&mut order);
        let mut lines = vec![Line(0); order.len()];
        for (at, next) in order.iter().zip(order.iter().cycle().skip(1)) {
            lines[position(*at)] = Line(*next);
        }
        Self(lines)
    }

    /// How long one read takes, in nanoseconds.
    #[must_use]
    pub fn miss_ns(&self) -> f64 {
        let began = Instant::now();
        let mut at = 0;
        for _ in 0..READS {
            at = self.0[position(at)].0;
        }
        black_box(at);
        began.elapsed().as_secs_f64() * 1e9 / f64::from(READS)
    }
}

impl Default for Walk {
    fn default() -> Self {
        Self::new()
    }
}

fn position(line: u32) -> usize {
    usize::try_from(line).unwrap()
}
