//! The cost of signing and verification, without RPC overhead.

use std::hint::black_box;

use chancery_benches::{
    ratio::{Bound::AtMost, Ratio},
    raw,
};
use chancery_server_minting::tokens::test_support::{CertifierFixture, MinterFixture};

use crate::ROUNDS;

/// Compares in-process token and certificate issuance with raw signatures, on one core.
pub fn signed() -> Vec<Ratio> {
    println!("signatures");
    let home = tempfile::tempdir().unwrap();
    let (minter, certifier) = (
        MinterFixture::default(),
        CertifierFixture::in_directory(home.path()),
    );
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key);
    let request = request.unwrap().der().to_vec();
    let rounds = || 0..ROUNDS;
    vec![
        Ratio::of(
            "mint_eddsa_per_raw_sign",
            "a mint without its call, signed by EdDSA / one raw signature",
            AtMost(1.5),
            rounds().map(|_| {
                let minted = raw::quickest_us(|| drop(black_box(minter.token())));
                minted / raw::ed25519_signature_us()
            }),
        ),
        Ratio::of(
            "mint_es256_per_raw_sign",
            "the same by ES256 / one raw signature",
            AtMost(1.5),
            rounds().map(|_| {
                let minted = raw::quickest_us(|| drop(black_box(minter.es256_token())));
                minted / raw::p256_signature_us()
            }),
        ),
        Ratio::of(
            "certificate_per_raw_sign_and_verify",
            "a certificate without its call / (one raw signature + the check of the request's own)",
            AtMost(1.5),
            rounds().map(|_| {
                let issued = raw::quickest_us(|| drop(black_box(certifier.certificate(&request))));
                issued / (raw::p256_signature_us() + raw::p256_verification_us())
            }),
        ),
    ]
}

/// Measures in-process token exchange and single-use token redemption, on one core.
pub fn exchanged() -> Vec<Ratio> {
    println!("exchanges and uses");
    let minter = MinterFixture::default();
    let parent = minter.token();
    let each_once = |make: &dyn Fn() -> String, validate: &dyn Fn(&str)| {
        let tokens: Vec<String> = (0..raw::OPERATIONS).map(|_| make()).collect();
        let mut tokens = tokens.iter();
        raw::quickest_us(|| validate(black_box(tokens.next().unwrap())))
    };
    let rounds = || 0..ROUNDS;
    vec![
        Ratio::of(
            "exchange_per_raw_sign_and_verify",
            "an exchange without its call / (checking one signature + one raw signature)",
            AtMost(1.5),
            rounds().map(|_| {
                let exchanged = raw::quickest_us(|| drop(black_box(minter.exchange(&parent))));
                exchanged / (raw::verification_us() + raw::ed25519_signature_us())
            }),
        ),
        Ratio::of(
            "redeem_per_check",
            "judging a token that counts once, and using it up / judging another token",
            AtMost(1.2),
            rounds().map(|_| {
                let redeemed = each_once(&|| minter.token_for_one_use(), &|token| {
                    minter.redeem(token)
                });
                redeemed / each_once(&|| minter.token(), &|token| minter.check(token))
            }),
        ),
    ]
}
