//! Reads a Callgrind dump, and adds up its costs by function and layer.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};

use super::layers::{OTHER, layer_of};

/// The entry points of mimalloc that Rust calls, and those of the C library.
const ALLOCATORS: &[&str] = &[
    "mi_malloc",
    "mi_malloc_aligned",
    "mi_wmalloc_small",
    "mi_zalloc",
    "mi_zalloc_aligned",
    "mi_wzalloc_small",
    "mi_realloc",
    "mi_realloc_aligned",
    "mi_rezalloc",
    "mi_rezalloc_aligned",
    "malloc",
    "calloc",
    "realloc",
    "posix_memalign",
];
/// The prefix of the functions with which `tests/harness/preload/counters.c` reports a copy's length.
const COPIED_BIT: &str = "copied_bit_";

/// An amount of work.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub struct Cost {
    /// Instructions in user space.
    pub instructions: f64,
    /// Allocations and reallocations.
    pub allocations: f64,
    /// Bytes passed to `memcpy` and `memmove`. The compiler inlines short copies of a fixed size.
    pub bytes_copied: f64,
    /// Atomic instructions, which include taking and releasing a lock. They have no budget.
    #[serde(skip)]
    pub atomic_writes: f64,
}

impl Cost {
    /// The names of the [`figures`](Self::figures).
    pub const UNITS: [&str; 3] = ["instructions", "allocations", "bytes copied"];

    /// The counts that have budgets.
    #[must_use]
    pub const fn figures(self) -> [f64; 3] {
        [self.instructions, self.allocations, self.bytes_copied]
    }

    /// Rounds each count up to a whole number.
    #[must_use]
    pub fn rounded_up(self) -> Self {
        let [instructions, allocations, bytes_copied] = self.figures().map(f64::ceil);
        Self {
            instructions,
            allocations,
            bytes_copied,
            atomic_writes: self.atomic_writes.ceil(),
        }
    }

    fn add_scaled(&mut self, other: Self, factor: f64) {
        self.instructions += other.instructions * factor;
        self.allocations += other.allocations * factor;
        self.bytes_copied += other.bytes_copied * factor;
        self.atomic_writes += other.atomic_writes * factor;
    }
}

/// The cost of each function of a layer, including the shared code that it calls.
#[derive(Debug, Default)]
pub struct Profile(BTreeMap<String, Cost>);

impl Profile {
    /// Reads a dump in which functions are named with their callers: `function'caller'caller`.
    pub(super) fn read(dump: &str) -> Self {
        let (mut profile, mut names) = (Self::default(), HashMap::new());
        let (mut stack, mut callee, mut cost) = ("", "", Cost::default());
        let mut lines = dump.lines();
        while let Some(line) = lines.next() {
            if let Some(name) = line.strip_prefix("fn=") {
                profile.charge(stack, std::mem::take(&mut cost));
                stack = expand(&mut names, name);
            } else if let Some(name) = line.strip_prefix("cfn=") {
                callee = innermost(expand(&mut names, name));
            } else if let Some(calls) = line.strip_prefix("calls=") {
                let calls = number(calls, 0);
                if let Some(bit) = callee.strip_prefix(COPIED_BIT) {
                    cost.bytes_copied += calls * f64::from(1_u32 << bit.parse::<u32>().unwrap());
                } else if is_allocator(callee) && !stack.split('\'').any(is_allocator) {
                    cost.allocations += calls;
                }
                // The next line has the inclusive cost of these calls.
                lines.next();
            } else if line.starts_with(|it: char| it.is_ascii_digit() || "+-*".contains(it)) {
                cost.instructions += number(line, 1);
                cost.atomic_writes += number(line, 2);
            }
        }
        profile.charge(stack, cost);
        profile
    }

    fn charge(&mut self, stack: &str, mut cost: Cost) {
        let function = innermost(stack);
        // These are the preloaded counters. The C library's own copy routines have other names.
        if function.starts_with(COPIED_BIT) || ["memcpy", "memmove"].contains(&function) {
            cost.instructions = 0.0;
        }
        let owner = stack.split('\'').find(|it| layer_of(it).is_some());
        let entry = self.0.entry(owner.unwrap_or(function).to_owned());
        entry.or_default().add_scaled(cost, 1.0);
    }

    pub(super) fn add_scaled(&mut self, other: &Self, factor: f64) {
        for (function, cost) in &other.0 {
            let entry = self.0.entry(function.clone());
            entry.or_default().add_scaled(*cost, factor);
        }
    }

    /// The total of the layers for whose names `includes` is true.
    pub fn total(&self, includes: impl Fn(&str) -> bool) -> Cost {
        let mut total = Cost::default();
        for (function, cost) in self.functions() {
            if includes(layer_of(function).unwrap_or(OTHER)) {
                total.add_scaled(cost, 1.0);
            }
        }
        total
    }

    /// Each function with its cost.
    pub fn functions(&self) -> impl Iterator<Item = (&str, Cost)> {
        self.0.iter().map(|(name, cost)| (name.as_str(), *cost))
    }
}

/// Resolves a compressed name, which is `(id) name` at its first use and `(id)` afterwards.
fn expand<'a>(names: &mut HashMap<&'a str, &'a str>, text: &'a str) -> &'a str {
    let (id, name) = text.split_once(' ').unwrap_or((text, ""));
    names.entry(id).or_insert(name);
    names[id]
}

fn innermost(stack: &str) -> &str {
    stack
        .split_once('\'')
        .map_or(stack, |(function, _)| function)
}

fn is_allocator(function: &str) -> bool {
    ALLOCATORS.contains(&function)
}

/// The number in a column of a line. Callgrind may omit trailing zeros.
fn number(line: &str, column: usize) -> f64 {
    line.split_whitespace()
        .nth(column)
        .map_or(0.0, |it| it.parse().unwrap())
}

#[cfg(test)]
mod tests {
    use super::*;

    const DUMP: &str = "\
events: Ir Ge
fn=(1) <h2::Codec as core::Drop>::drop'main
12 100 2
cfn=(2) realloc'<h2::Codec as core::Drop>::drop'main
calls=3 40
* 9000
+1 10

fn=(2)
40 7
cfn=(3) malloc'realloc'<h2::Codec as core::Drop>::drop
calls=3 0
-2 50

fn=(4) memmove'alloc::vec::extend'rustls::seal'h2::flush
0 500
cfn=(5) copied_bit_10'memmove'alloc::vec::extend'rustls::seal
calls=2 0
0 4
cfn=(6) copied_bit_0'memmove'alloc::vec::extend'rustls::seal
calls=1 0
0 2

fn=(5)
0 4

fn=(7) __memcpy_avx_unaligned'memmove'alloc::vec::extend'rustls::seal
0 30

fn=(8) main
0 5
totals: 656
";

    fn figures(layer: &str) -> [f64; 3] {
        Profile::read(DUMP).total(|it| it == layer).figures()
    }

    #[test]
    fn shared_code_is_charged_once_to_the_nearest_layer() {
        assert_eq!(figures("HTTP/2"), [117.0, 3.0, 0.0]);
        assert_eq!(figures(OTHER), [5.0, 0.0, 0.0]);
        assert_eq!(Profile::read(DUMP).total(|_| true).atomic_writes, 2.0);
    }

    #[test]
    fn copies_are_counted_without_the_instructions_of_the_counters() {
        assert_eq!(figures("TLS"), [30.0, 0.0, 2049.0]);
    }
}
