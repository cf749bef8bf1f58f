//! A node's head can prove only tokens of that node's signing keys.

use chancery_credential::{SigningKeyNumber, TokenId};

use crate::{Head, MintProof, Note, RecordsTree, TlogProof, TreeHead, leaf_hash};

/// A head lists its node's signing keys. Without that check, any node could record a token that
/// another node never signed.
#[test]
fn a_mint_proof_fails_if_the_tokens_signing_key_is_outside_the_heads_range() {
    let token = TokenId::new(SigningKeyNumber(9), [7; 12]);
    let mint = format!(
        r#"{{"token_id":"{token}","subject":"spiffe://example.org/billing","audience":"https://pay.example","key":"aa","revision":41,"issued_at":1700000000,"expires_at":1700000300,"bound":true,"listed":false}}"#
    );
    let head = Head {
        node: 2,
        noted_at: 1_700_000_060,
        revision: 99,
        segment: 1,
        length: 4_096,
        chain: [3; 32],
        records: 1,
        tree: Some(RecordsTree {
            first: 0,
            root: leaf_hash(mint.as_bytes()),
            issuers: (4, 5),
        }),
    };
    let log = TreeHead {
        size: 1,
        root: leaf_hash(head.leaf().as_bytes()),
    };
    let proof = MintProof {
        mint,
        index: 0,
        path: Vec::new(),
        head: head.leaf(),
    };
    let checkpoint: Note = "text\n\n— a AAAAAAAA\n".parse().unwrap();
    let proof = TlogProof {
        extra: serde_json::to_vec(&proof).unwrap(),
        index: 0,
        path: Vec::new(),
        checkpoint,
    };
    assert!(MintProof::verify(&proof, &log).is_err());
}
