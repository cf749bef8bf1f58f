//! Counts the bytes that are allocated and not yet freed. Unlike resident memory, this figure does not
//! include what the allocator keeps for reuse, so it shows a leak.

use std::{
    alloc::{GlobalAlloc, Layout},
    cell::Cell,
    sync::atomic::{AtomicIsize, AtomicUsize, Ordering::Relaxed},
};

/// One thread's part of the count, on a cache line of its own. Only its owner writes to it, so
/// counting needs no atomic read-modify-write instruction.
#[repr(align(128))]
struct Shard {
    /// The address of the owning thread's thread-local [`COUNTER`], which serves as a thread ID, or
    /// 0 if the shard is free. The address is unique among running threads. If a new thread reuses
    /// an exited thread's address, it also takes over that thread's shard.
    owner: AtomicUsize,
    /// Bytes allocated minus bytes freed by the owning thread. Negative if it frees what other
    /// threads have allocated.
    bytes: AtomicIsize,
}

static SHARDS: [Shard; 512] = [const {
    Shard {
        owner: AtomicUsize::new(0),
        bytes: AtomicIsize::new(0),
    }
}; _];
/// The byte count shared by all threads that found no free shard.
static OVERFLOW: AtomicIsize = AtomicIsize::new(0);

/// The counter to which a thread adds its allocations.
#[derive(Clone, Copy)]
enum Counter {
    Unassigned,
    Own(&'static AtomicIsize),
    Overflow,
}

thread_local! {
    /// This thread's counter. It has no destructor, so it is still usable while the thread exits.
    static COUNTER: Cell<Counter> = const { Cell::new(Counter::Unassigned) };
}

#[inline]
fn count(bytes: isize) {
    match COUNTER.get() {
        Counter::Own(own) => own.store(own.load(Relaxed).wrapping_add(bytes), Relaxed),
        Counter::Unassigned | Counter::Overflow => count_without_shard(bytes),
    }
}

/// Adds `bytes` to [`OVERFLOW`]. On a thread's first call, also assigns the thread a shard, if one
/// is free.
#[cold]
fn count_without_shard(bytes: isize) {
    OVERFLOW.fetch_add(bytes, Relaxed);
    if matches!(COUNTER.get(), Counter::Unassigned) {
        let thread = COUNTER.with(|it| std::ptr::from_ref(it).addr());
        let own = SHARDS.iter().find(|shard| {
            let claimed = shard.owner.compare_exchange(0, thread, Relaxed, Relaxed);
            claimed.is_ok() || claimed == Err(thread)
        });
        COUNTER.set(own.map_or(Counter::Overflow, |shard| Counter::Own(&shard.bytes)));
    }
}

/// The bytes that are currently allocated through [`CountingAllocator`].
#[must_use]
pub fn heap_bytes() -> u64 {
    let shards = SHARDS.iter().map(|it| it.bytes.load(Relaxed));
    u64::try_from(shards.fold(OVERFLOW.load(Relaxed), isize::wrapping_add)).unwrap_or(0)
}

/// Wraps the global allocator, for [`heap_bytes`].
#[derive(Debug)]
pub struct CountingAllocator<A>(pub A);

// SAFETY: each method passes its arguments and its result on unchanged, and counting neither
// allocates nor panics.
#[expect(unsafe_code, reason = "an allocator cannot be written without it")]
unsafe impl<A: GlobalAlloc> GlobalAlloc for CountingAllocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`, and the layout is passed
        // on unchanged.
        counted(unsafe { self.0.alloc(layout) }, layout.size().cast_signed())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc_zeroed`, and the layout is
        // passed on unchanged.
        counted(
            unsafe { self.0.alloc_zeroed(layout) },
            layout.size().cast_signed(),
        )
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let growth = size.wrapping_sub(layout.size()).cast_signed();
        // SAFETY: the caller upholds the contract of `GlobalAlloc::realloc`, and the arguments are
        // passed on unchanged.
        counted(unsafe { self.0.realloc(block, layout, size) }, growth)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size().cast_signed().wrapping_neg());
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, and the arguments are
        // passed on unchanged.
        unsafe { self.0.dealloc(block, layout) }
    }
}

/// Counts `bytes` unless the allocation failed.
#[inline]
fn counted(block: *mut u8, bytes: isize) -> *mut u8 {
    if !block.is_null() {
        count(bytes);
    }
    block
}

#[cfg(test)]
#[expect(unsafe_code, reason = "calls an allocator")]
mod tests {
    use std::{
        alloc::System,
        sync::{Barrier, atomic::AtomicPtr},
        thread,
    };

    use super::*;

    #[test]
    fn the_count_is_exact_across_threads_even_with_more_threads_than_shards() {
        let allocator = CountingAllocator(System);
        let layout = |size| Layout::from_size_align(size, 8).unwrap();
        // SAFETY: the size is not zero.
        let block = unsafe { allocator.alloc_zeroed(layout(100)) };
        assert_eq!(heap_bytes(), 100);
        // SAFETY: the block has this layout.
        let block = AtomicPtr::new(unsafe { allocator.realloc(block, layout(100), 5_000) });
        assert_eq!(heap_bytes(), 5_000);
        // SAFETY: the block has this layout now.
        let free = move || unsafe { allocator.dealloc(block.into_inner(), layout(5_000)) };
        thread::spawn(free).join().unwrap();
        assert_eq!(heap_bytes(), 0);

        let threads = SHARDS.len() + 8;
        let all_running = Barrier::new(threads);
        thread::scope(|scope| {
            for _ in 0..threads {
                scope.spawn(|| {
                    count(1);
                    all_running.wait();
                    (1..1_000).for_each(|_| count(1));
                });
            }
        });
        assert_eq!(heap_bytes(), threads as u64 * 1_000);
    }
}
