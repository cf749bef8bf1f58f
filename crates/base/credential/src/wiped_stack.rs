//! Wipes what signing leaves of a private key on the stack.
//!
//! The libraries wipe the scalar and the nonce when they are done. What they leave is the state of
//! their hashes, and what the compiler spilled and moved: message schedules, limbs of the scalar,
//! and the nonce, from which the signature reveals the key. It stays below the caller's frame until
//! a later call happens to overwrite it, on the stack of every thread that signed.

use std::hint::black_box;

/// How many bytes of stack are wiped: more than twice what signing uses, which a test checks.
const DEPTH: usize = 8 << 10;
/// How far below its caller `work` begins, so that the frame of the function that overwrites the
/// stack, with saved registers and alignment, ends above it.
const GAP: usize = 256;

/// Runs `work`, then overwrites the stack that it used. The result must not be secret, because the
/// caller moves it over stack that is not wiped.
pub(crate) fn with_wiped_stack<T>(work: impl FnOnce() -> T) -> T {
    let done = run_below_gap(work);
    zeroize::zeroize_stack::<DEPTH>();
    done
}

#[inline(never)]
fn run_below_gap<T>(work: impl FnOnce() -> T) -> T {
    let gap = [0_u8; GAP];
    black_box(&gap);
    let done = run_not_inlined(work);
    black_box(&gap);
    done
}

#[inline(never)]
fn run_not_inlined<T>(work: impl FnOnce() -> T) -> T {
    work()
}

#[cfg(all(test, target_os = "linux"))]
#[allow(clippy::unwrap_used, clippy::indexing_slicing)]
mod tests {
    use std::{fs::File, os::unix::fs::FileExt};

    use super::*;
    use crate::p256_signing_key::{P256SigningKey, public_point};
    use crate::signing_key::SigningKey;

    /// How much of the stack is painted and inspected: more than a test's own frames reach.
    const INSPECTED: usize = 256 << 10;
    const PAINT: u8 = 0xa5;
    /// How far below its caller `work` begins: the frames that read the stack afterwards lie above
    /// it.
    const TEST_GAP: usize = 4 << 10;

    /// Runs `work` over a painted stack on a thread of its own, and returns the stack below it as
    /// `work` left it, lowest address first.
    fn stack_after(work: impl FnOnce() + Send) -> Vec<u8> {
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().stack_size(2 << 20);
            let thread = thread.spawn_scoped(scope, || {
                paint();
                run_below_test_gap(work);
                stack_below_here()
            });
            thread.unwrap().join().unwrap()
        })
    }

    #[inline(never)]
    fn paint() {
        let paint = [PAINT; INSPECTED];
        black_box(&paint);
    }

    #[inline(never)]
    fn run_below_test_gap(work: impl FnOnce()) {
        let gap = [0_u8; TEST_GAP];
        black_box(&gap);
        run_not_inlined(work);
        black_box(&gap);
    }

    /// Reads the stack below this frame through `/proc/self/mem`, because reading it directly is
    /// undefined behaviour.
    #[inline(never)]
    fn stack_below_here() -> Vec<u8> {
        let memory = File::open("/proc/self/mem").unwrap();
        let mut here = [0_u8; 8];
        let top = std::ptr::from_mut(&mut here).addr();
        // Reading does not overwrite what is read: the buffer is on the heap, and the frames of
        // `read` lie above the work.
        let mut stack = vec![0; INSPECTED - (16 << 10)];
        let bottom = top - stack.len();
        memory.read_exact_at(&mut stack, bottom as u64).unwrap();
        black_box(&here);
        stack
    }

    fn touched(stack: &[u8]) -> usize {
        let untouched = stack.iter().take_while(|byte| **byte == PAINT).count();
        (stack.len() - untouched).saturating_sub(TEST_GAP)
    }

    /// How many bytes are neither paint nor zero, in the part of the stack that `work` can have
    /// used. Above that part are the frames that lead to `work`, below it those of the wiping.
    fn left_over(stack: &[u8]) -> usize {
        let top = stack.len() - TEST_GAP - 2 * GAP;
        let used = &stack[top - DEPTH / 2..top];
        let is_clean = |byte: &&u8| **byte == PAINT || **byte == 0;
        used.len() - used.iter().filter(is_clean).count()
    }

    fn key() -> SigningKey {
        SigningKey::from_seed(&[7; 32])
    }

    fn p256_key() -> P256SigningKey {
        P256SigningKey::from_seed(&[7; 32]).unwrap()
    }

    #[test]
    fn the_stack_that_signing_uses_is_less_than_half_of_what_is_wiped() {
        let key = key();
        let message = vec![7_u8; 8192];
        let signing = touched(&stack_after(|| {
            black_box(key.sign_unwiped(&message));
        }));
        let making = touched(&stack_after(|| {
            let mut bytes = [[7; 32], [0; 32]];
            black_box(SigningKey::complete_unwiped(&mut bytes));
        }));
        let p256_key = p256_key();
        let signing_p256 = touched(&stack_after(|| {
            black_box(p256_key.sign_unwiped(&message));
        }));
        let making_p256 = touched(&stack_after(|| {
            black_box(public_point(&[7; 32]));
        }));
        for used in [signing, making, signing_p256, making_p256] {
            assert!(used > 1024, "the measurement finds too little: {used}");
            assert!(used < DEPTH / 2, "{used} of {DEPTH} bytes");
        }
    }

    #[test]
    fn signing_leaves_nothing_on_the_stack() {
        let key = key();
        let unwiped = left_over(&stack_after(|| {
            black_box(key.sign_unwiped(b"a message"));
        }));
        assert!(unwiped > 256, "the measurement finds too little: {unwiped}");
        let wiped = stack_after(|| {
            black_box(key.sign(b"a message"));
        });
        assert_eq!(left_over(&wiped), 0);
        let p256_key = p256_key();
        let wiped = stack_after(|| {
            black_box(p256_key.sign(b"a message"));
        });
        assert_eq!(left_over(&wiped), 0);
    }

    #[test]
    fn making_a_key_leaves_nothing_on_the_stack() {
        let unwiped = left_over(&stack_after(|| {
            let mut bytes = [[7; 32], [0; 32]];
            black_box(SigningKey::complete_unwiped(&mut bytes));
        }));
        assert!(unwiped > 256, "the measurement finds too little: {unwiped}");
        let wiped = stack_after(|| {
            black_box(with_wiped_stack(|| {
                let mut bytes = [[7; 32], [0; 32]];
                SigningKey::complete_unwiped(&mut bytes)
            }));
        });
        assert_eq!(left_over(&wiped), 0);
    }
}
