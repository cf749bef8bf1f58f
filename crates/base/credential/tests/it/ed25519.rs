//! Tests of Ed25519 verification that every back end of `curve25519-dalek` must pass. Nodes with
//! different processors use different back ends, and must agree about every signature.
//!
//! `make suite NAME=ifma` runs this module on the AVX-512 IFMA back end. The signatures are built
//! with point additions and `mul_base`, which use no vector back end.

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair as _, UnparsedPublicKey};
use chancery_credential::Ed25519PublicKey;
use curve25519_dalek::constants::EIGHT_TORSION;
use curve25519_dalek::edwards::CompressedEdwardsY;
use curve25519_dalek::{EdwardsPoint, Scalar};
use sha2::{Digest as _, Sha512};

/// The encodings of the identity point (0, 1) that RFC 8032 §5.1.3 forbids: with the sign bit, with
/// y = p + 1, and with both.
const NON_CANONICAL_IDENTITIES: [&str; 3] = [
    "0100000000000000000000000000000000000000000000000000000000000080",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff7f",
    "eeffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
];

fn accepts(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    Ed25519PublicKey::parse(key).is_ok_and(|key| key.verify(message, signature))
}

/// The bytes that `Ed25519PublicKey::verify` expects to be signed for `message`.
fn statement(message: &[u8]) -> Vec<u8> {
    [b"chancery statement v1\0", message].concat()
}

fn seeded_bytes(label: &str, seed: usize) -> [u8; 64] {
    Sha512::digest(format!("{label} {seed}")).into()
}

fn seeded_scalar(label: &str, seed: usize) -> Scalar {
    Scalar::from_bytes_mod_order_wide(&seeded_bytes(label, seed))
}

/// A public key or an `R`: the point `scalar·B + torsion·T`, where `T` has order 8.
#[derive(Copy, Clone)]
struct Point {
    scalar: Scalar,
    encoded: [u8; 32],
}

impl Point {
    fn new(scalar: Scalar, torsion: usize) -> Self {
        let point = EdwardsPoint::mul_base(&scalar) + EIGHT_TORSION[torsion];
        let encoded = point.compress().to_bytes();
        Self { scalar, encoded }
    }

    fn identity_encoded_as(text: &str) -> Self {
        Self {
            scalar: Scalar::ZERO,
            encoded: hex::decode(text).unwrap().try_into().unwrap(),
        }
    }
}

/// Returns a message and its signature, which satisfies the cofactored equation of RFC 8032 §5.1.7.
/// The message's challenge `k` is 1 modulo 8, so the cofactorless equation holds if and only if the
/// torsion components of `key` and `r` cancel.
fn signed(key: Point, r: Point) -> ([u8; 2], Vec<u8>) {
    let sign = |message: [u8; 2]| {
        let hashed = [&r.encoded[..], &key.encoded, &statement(&message)].concat();
        let k = Scalar::from_bytes_mod_order_wide(&Sha512::digest(hashed).into());
        let s = r.scalar + k * key.scalar;
        (k.as_bytes()[0] % 8 == 1).then(|| (message, [r.encoded, s.to_bytes()].concat()))
    };
    let mut messages = (0..=u16::MAX).map(u16::to_le_bytes);
    messages.find_map(sign).unwrap()
}

fn accepts_signature_by(key: Point, r: Point) -> bool {
    let (message, signature) = signed(key, r);
    accepts(&key.encoded, &message, &signature)
}

/// The classes of "Taming the many EdDSAs" (Chalkias, Garillot and Nikolaenko, 2020), for every
/// pair of torsion components.
#[test]
fn points_of_small_order_are_rejected_and_those_of_mixed_order_need_the_cofactorless_equation() {
    let (secret, nonce) = (seeded_scalar("secret", 0), seeded_scalar("nonce", 0));
    for of_key in 0..8 {
        for of_r in 0..8 {
            for (class, secret, nonce, expected) in [
                ("no small order", secret, nonce, (of_key + of_r) % 8 == 0),
                ("small-order key", Scalar::ZERO, nonce, false),
                ("small-order R", secret, Scalar::ZERO, false),
                ("small-order key and R", Scalar::ZERO, Scalar::ZERO, false),
            ] {
                assert_eq!(
                    accepts_signature_by(Point::new(secret, of_key), Point::new(nonce, of_r)),
                    expected,
                    "{class}, with torsion {of_key} in the key and {of_r} in R"
                );
            }
        }
    }
}

#[test]
fn a_non_canonical_key_or_r_is_rejected() {
    let usual = Point::new(seeded_scalar("secret", 0), 0);
    for text in NON_CANONICAL_IDENTITIES {
        let identity = Point::identity_encoded_as(text);
        assert!(!accepts_signature_by(identity, usual), "key {text}");
        assert!(!accepts_signature_by(usual, identity), "R {text}");
    }
}

#[test]
fn an_s_beyond_the_group_order_is_rejected() {
    let key = Point::new(seeded_scalar("secret", 0), 0);
    let (message, mut signature) = signed(key, Point::new(seeded_scalar("nonce", 0), 0));
    assert!(accepts(&key.encoded, &message, &signature));
    for multiple in 1..=14 {
        // Adds the order to S, as (order − 1) and a carry of 1.
        let mut carry = 1;
        for (byte, added) in signature[32..].iter_mut().zip((-Scalar::ONE).to_bytes()) {
            [*byte, carry] = (u16::from(*byte) + u16::from(added) + u16::from(carry)).to_le_bytes();
        }
        assert!(
            !accepts(&key.encoded, &message, &signature),
            "S + {multiple} times the order"
        );
    }
}

/// With these keys, verification adds a point to itself, to its inverse or to the identity.
#[test]
fn keys_and_nonces_near_zero_and_the_group_order_are_accepted() {
    let scalars = [1_u8, 2, 8].map(Scalar::from).map(|it| [it, -it]);
    for &secret in scalars.as_flattened() {
        for &nonce in scalars.as_flattened() {
            assert!(
                accepts_signature_by(Point::new(secret, 0), Point::new(nonce, 0)),
                "{secret:?}, {nonce:?}"
            );
        }
    }
}

/// Nobody can sign for a key with a chosen coordinate, so this test calls the multiplication that
/// verification uses. The coordinates have limbs with nearly all bits clear, or nearly all set.
#[test]
fn the_selected_back_end_multiplies_extreme_points_as_the_serial_one_does() {
    let encodings = [0x00, 0xff].into_iter().flat_map(|fill| {
        (0xd0..0xe0).map(move |low| {
            let mut bytes = [fill; 32];
            bytes[0] = low;
            CompressedEdwardsY(bytes)
        })
    });
    let points: Vec<_> = encodings.filter_map(|it| it.decompress()).collect();
    assert!(points.len() >= 8);
    for (seed, point) in points.iter().enumerate() {
        let seeded = seeded_scalar("factor", seed);
        for (k, s) in [(seeded, Scalar::ZERO), (-Scalar::ONE, seeded)] {
            let mut serial = EdwardsPoint::default();
            for bit in (0..256).rev() {
                serial += serial;
                if (k.as_bytes()[bit / 8] >> (bit % 8)) & 1 == 1 {
                    serial += point;
                }
            }
            assert_eq!(
                EdwardsPoint::vartime_double_scalar_mul_basepoint(&k, point, &s).compress(),
                (serial + EdwardsPoint::mul_base(&s)).compress(),
                "point {seed}"
            );
        }
    }
}

#[test]
fn verdicts_on_valid_and_corrupted_signatures_match_those_of_aws_lc() {
    let verdicts = |[key, message, signature]: &[Vec<u8>; 3]| {
        let theirs = UnparsedPublicKey::new(&ED25519, key).verify(&statement(message), signature);
        (accepts(key, message, signature), theirs.is_ok())
    };
    for seed in 0..256 {
        let pair = Ed25519KeyPair::from_seed_unchecked(&seeded_bytes("key", seed)[..32]).unwrap();
        let message = &seeded_bytes("message", seed)[..=seed % 64];
        let signature = pair.sign(&statement(message));
        let valid = [pair.public_key().as_ref(), message, signature.as_ref()].map(<[u8]>::to_vec);
        assert_eq!(verdicts(&valid), (true, true), "seed {seed}");
        // Over all seeds, this flips each bit of the key, of R and of S once.
        for (part, bit) in [(0, seed), (1, seed / 8), (2, seed), (2, 256 + seed)] {
            let mut corrupted = valid.clone();
            let at = bit / 8 % corrupted[part].len();
            corrupted[part][at] ^= 1 << (bit % 8);
            assert_eq!(
                verdicts(&corrupted),
                (false, false),
                "seed {seed}, part {part}, bit {bit}"
            );
        }
    }
}
