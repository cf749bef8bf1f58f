//! Counts the bytes that are allocated and not yet freed. Unlike resident memory, this figure does not
//! include what the allocator keeps for reuse, so it shows a leak.

use std::{
    alloc::{GlobalAlloc, Layout},
    sync::atomic::{AtomicIsize, Ordering},
};

const SHARD_BITS: u32 = 6;

/// A part of the count, on a cache line of its own. It is negative if its threads free what others
/// have allocated.
#[repr(align(128))]
struct Shard(AtomicIsize);

static SHARDS: [Shard; 1 << SHARD_BITS] = [const { Shard(AtomicIsize::new(0)) }; 1 << SHARD_BITS];

thread_local! {
    /// Its address identifies the thread. It has no destructor, so an exiting thread can use it.
    static THREAD: u8 = const { 0 };
}

fn count(bytes: isize) {
    let thread = THREAD.with(|it| std::ptr::from_ref(it).addr()) as u64;
    // Fibonacci hashing.
    let index = thread.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SHARD_BITS);
    if let Some(shard) = SHARDS.get(index as usize) {
        shard.0.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The bytes that are currently allocated through [`CountingAllocator`].
#[must_use]
pub fn heap_bytes() -> u64 {
    let shards = SHARDS.iter().map(|it| it.0.load(Ordering::Relaxed));
    u64::try_from(shards.fold(0, isize::wrapping_add)).unwrap_or(0)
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
        // SAFETY: the caller keeps the contract of the same method.
        counted(unsafe { self.0.alloc(layout) }, layout.size().cast_signed())
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the contract of the same method.
        counted(
            unsafe { self.0.alloc_zeroed(layout) },
            layout.size().cast_signed(),
        )
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let growth = size.wrapping_sub(layout.size()).cast_signed();
        // SAFETY: the caller keeps the contract of the same method.
        counted(unsafe { self.0.realloc(block, layout, size) }, growth)
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(layout.size().cast_signed().wrapping_neg());
        // SAFETY: the caller keeps the contract of the same method.
        unsafe { self.0.dealloc(block, layout) }
    }
}

/// Counts `bytes` unless the allocation failed.
fn counted(block: *mut u8, bytes: isize) -> *mut u8 {
    if !block.is_null() {
        count(bytes);
    }
    block
}

#[cfg(test)]
#[expect(unsafe_code, reason = "calls an allocator")]
mod tests {
    use std::{alloc::System, sync::atomic::AtomicPtr, thread};

    use super::*;

    #[test]
    fn the_count_follows_a_block_that_grows_and_is_freed_by_another_thread() {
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
    }
}
