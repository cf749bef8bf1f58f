//! The controls that need no node: the cost of signatures alone.

use std::{
    hint::black_box,
    thread,
    time::{Duration, Instant},
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{
        ECDSA_P256_SHA256_ASN1, ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, Ed25519KeyPair,
        KeyPair, UnparsedPublicKey,
    },
};
use chancery_revocation::{Proof, Verdict, validate};

use crate::{claims, expected, key, now, ratio::median, view};

/// How many operations of a measurement are timed together.
const BATCH: u32 = 200;
/// How long each core is busy.
const BUSY_TIME: Duration = Duration::from_secs(1);
/// How often a measurement is repeated. The fastest result counts, since disturbances only ever add
/// time.
const TIMES: u32 = 50;
/// How often [`quickest_us`] calls what it measures.
pub const OPERATIONS: u32 = BATCH * TIMES;

/// CPU time of one Ed25519 signature by the fastest known library (AWS-LC), over a message as long
/// as a token's signing input, microseconds, while all cores are busy.
#[must_use]
pub fn signature_us() -> f64 {
    on_all_cores(|| {
        let message = signing_input();
        let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        move || {
            black_box(pair.sign(black_box(&message)));
        }
    })
}

/// How long the library that verifies tokens takes to verify one signature, on one core, in
/// microseconds.
#[must_use]
pub fn verification_us() -> f64 {
    quickest_us(verification())
}

/// Like [`verification_us`], while all cores are busy.
#[must_use]
pub fn busy_verification_us() -> f64 {
    on_all_cores(verification)
}

fn verification() -> impl FnMut() {
    let (key, message) = (key(), signing_input());
    let signature = key.sign(&message);
    let public = key.public();
    move || assert!(public.verify(black_box(&message), &signature))
}

/// CPU time of an operation, microseconds, while all cores are busy with it, as in a node under
/// load: two cores that share arithmetic units take longer each.
fn on_all_cores<O: FnMut()>(prepare: impl Fn() -> O + Copy + Send + 'static) -> f64 {
    let busy = move || {
        let mut operation = prepare();
        let (began, mut done) = (Instant::now(), 0_u32);
        while began.elapsed() < BUSY_TIME {
            for _ in 0..BATCH {
                operation();
            }
            done += BATCH;
        }
        began.elapsed().as_secs_f64() * 1e6 / f64::from(done)
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    let busy: Vec<_> = (0..cores).map(|_| thread::spawn(busy)).collect();
    median(busy.into_iter().map(|core| core.join().unwrap()))
}

/// The time of one P-256 signature with AWS-LC, on one core, in microseconds.
///
/// # Panics
/// Does not panic in practice.
#[must_use]
pub fn p256_signature_us() -> f64 {
    let (pair, message, random) = (p256_pair(), signing_input(), SystemRandom::new());
    quickest_us(|| {
        black_box(pair.sign(&random, black_box(&message)).unwrap());
    })
}

/// How long the library takes to verify one P-256 signature, on one core, in microseconds.
#[must_use]
pub fn p256_verification_us() -> f64 {
    quickest_us(p256_verification())
}

/// Like [`p256_verification_us`], while all cores are busy.
#[must_use]
pub fn busy_p256_verification_us() -> f64 {
    on_all_cores(p256_verification)
}

fn p256_verification() -> impl FnMut() {
    let (pair, message) = (p256_pair(), signing_input());
    let signature = pair.sign(&SystemRandom::new(), &message).unwrap();
    let public =
        UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, pair.public_key().as_ref().to_vec());
    move || {
        public
            .verify(black_box(&message), signature.as_ref())
            .unwrap();
    }
}

fn p256_pair() -> EcdsaKeyPair {
    EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).unwrap()
}

/// The time of one Ed25519 signature with AWS-LC, on one core, in microseconds.
#[must_use]
pub fn ed25519_signature_us() -> f64 {
    let message = signing_input();
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    quickest_us(|| {
        black_box(pair.sign(black_box(&message)));
    })
}

/// How long it takes to validate a token for the first time, in process, in microseconds.
///
/// # Panics
/// When the token is not valid.
#[must_use]
pub fn validation_us() -> f64 {
    let (claims, view) = (claims(), view(10_000));
    let token = key().token(&claims).unwrap();
    let expected = expected();
    let proof = Proof {
        certificate: claims.cnf,
    };
    quickest_us(|| {
        let verdict = validate(black_box(&token), &expected, &proof, &view, &now());
        assert!(matches!(verdict, Verdict::Valid(..)));
    })
}

/// The part of a token that its signature covers.
///
/// # Panics
/// Does not panic in practice.
#[must_use]
pub fn signing_input() -> Vec<u8> {
    let token = key().token(&claims()).unwrap();
    let (input, _signature) = token.rsplit_once('.').unwrap();
    input.as_bytes().to_vec()
}

/// The mean time per call in the fastest of several batches, in microseconds.
pub fn quickest_us(mut measured: impl FnMut()) -> f64 {
    let mut quickest = f64::MAX;
    for _ in 0..TIMES {
        let began = Instant::now();
        for _ in 0..BATCH {
            measured();
        }
        let each = began.elapsed().as_secs_f64() * 1e6 / f64::from(BATCH);
        quickest = quickest.min(each);
    }
    quickest
}
