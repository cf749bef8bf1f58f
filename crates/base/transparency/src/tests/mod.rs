//! Tests of Merkle trees of every small size, and of tampered proofs.

mod issuers;

use std::convert::Infallible;

use chancery_credential::{ClusterId, SigningKey, SigningKeyNumber, TokenId};
use proptest::prelude::*;

use crate::{
    Checkpoint, Frontier, Hash, Head, LogKeys, Mint, MintProof, Note, RecordsTree, TlogProof,
    TreeHead, Unproved, Untrusted, VerifierKey, consistency_path, inclusion_path, leaf_hash,
    origin, root, sign,
};

/// A test Merkle tree that keeps the hash of every complete subtree, and its root at every size.
#[derive(Default)]
struct Tree {
    frontier: Frontier,
    subtrees: Vec<Vec<Hash>>,
    heads: Vec<TreeHead>,
}

impl Tree {
    fn of(size: u64) -> Self {
        let mut tree = Self::default();
        tree.note();
        for leaf in 0..size {
            tree.push(leaf_hash(&leaf.to_be_bytes()));
        }
        tree
    }

    fn push(&mut self, leaf: Hash) {
        let subtrees = &mut self.subtrees;
        self.frontier.push(leaf, |level, index, hash| {
            subtrees.resize_with(subtrees.len().max(level as usize + 1), Vec::new);
            assert_eq!(subtrees[level as usize].len() as u64, index);
            subtrees[level as usize].push(hash);
        });
        self.note();
    }

    fn note(&mut self) {
        self.heads.push(TreeHead {
            size: self.frontier.size(),
            root: self.frontier.root(),
        });
    }

    fn subtree(&self) -> impl Fn(u32, u64) -> Result<Hash, Infallible> + '_ {
        |level, index| Ok(self.subtrees[level as usize][index as usize])
    }
}

#[test]
fn inclusion_and_consistency_proofs_verify_for_all_small_trees() {
    const SIZE: u64 = 70;
    let tree = Tree::of(SIZE);
    for size in 0..=SIZE {
        let head = tree.heads[size as usize];
        assert_eq!(root(size, tree.subtree()), Ok(head.root), "{size}");
        let edge = Frontier::of(size, tree.subtree()).unwrap();
        assert_eq!((edge.size(), edge.root()), (size, head.root));
        for leaf in 0..size {
            let path = inclusion_path(leaf, size, tree.subtree()).unwrap();
            assert!(
                head.has(&leaf.to_be_bytes(), leaf, &path),
                "{leaf} of {size}"
            );
            assert!(!head.has(&(leaf + 1).to_be_bytes(), leaf, &path));
        }
        for previous in 0..=size {
            let path = consistency_path(previous, size, tree.subtree()).unwrap();
            let previous = tree.heads[previous as usize];
            assert!(head.extends(&previous, &path), "{previous:?} in {size}");
            let mut other = previous;
            other.root[0] ^= 1;
            assert!(previous.size == 0 || !head.extends(&other, &path));
            assert!(previous.size == size || !previous.extends(&head, &path));
        }
    }
}

/// Checks the roots of the empty tree and of the eight-leaf reference tree.
#[test]
fn tree_roots_match_the_rfc_6962_test_vectors() {
    let mut frontier = Frontier::default();
    let nothing = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
    assert_eq!(hex::encode(frontier.root()), nothing);
    let leaves = [
        "",
        "00",
        "10",
        "2021",
        "3031",
        "40414243",
        "5051525354555657",
        "606162636465666768696a6b6c6d6e6f",
    ];
    for leaf in leaves {
        frontier.push(leaf_hash(&hex::decode(leaf).unwrap()), |_, _, _| {});
    }
    let eight = "5dc9da79a70659a9ad559cb701ded9a2ab9d823aad2f4960cfe370eff4604328";
    assert_eq!(hex::encode(frontier.root()), eight);
}

const CLUSTER_ID: ClusterId = ClusterId {
    generation: 1,
    random: 7,
};

fn key(node: u8) -> SigningKey {
    SigningKey::from_seed(&[node; 32])
}

fn keys(nodes: u8) -> LogKeys {
    let mut keys = LogKeys::default();
    for node in 1..=nodes {
        let name = origin("example.org", CLUSTER_ID);
        keys.add(VerifierKey::new(&name, key(node).public()).unwrap());
    }
    keys
}

fn signed(tree: TreeHead, by: &[u8]) -> Note {
    let origin = origin("example.org", CLUSTER_ID);
    let text = Checkpoint {
        origin: origin.clone(),
        tree,
    }
    .to_string();
    let mut notes = by
        .iter()
        .map(|node| sign(&text, &origin, &key(*node)).unwrap());
    let mut note = notes.next().unwrap();
    notes.for_each(|other| note.add_signatures_of(&other));
    note
}

fn mint(number: u8) -> String {
    let mint = Mint {
        token_id: TokenId::new(SigningKeyNumber(4), [number; 12])
            .to_string()
            .into(),
        subject: "spiffe://example.org/billing".into(),
        actors: Vec::new(),
        owners: vec!["payments".into()],
        audience: "https://ledger.example/v1".into(),
        scope: Some("ledger:read".into()),
        scope_sha256: None,
        grant: Some("https://ledger.example/*".into()),
        grant_sets: Vec::new(),
        ancestors: Vec::new(),
        key: "aa".into(),
        network: None,
        revision: 41,
        issued_at: 1_700_000_000,
        expires_at: 1_700_000_300,
        bound: true,
        listed: false,
    };
    serde_json::to_string(&mint).unwrap()
}

/// Builds a proof for the mint at index 7 of twelve, in the head at index 4 of nine.
fn proved() -> TlogProof {
    let mut mints = Tree::of(0);
    (0..12).for_each(|number| mints.push(leaf_hash(mint(number).as_bytes())));
    let head = Head {
        node: 2,
        noted_at: 1_700_000_060,
        revision: 99,
        segment: 1,
        length: 4_096,
        chain: [3; 32],
        records: 112,
        tree: Some(RecordsTree {
            first: 100,
            root: mints.frontier.root(),
            issuers: (4, 5),
        }),
    };
    let mut log = Tree::of(4);
    log.push(leaf_hash(head.leaf().as_bytes()));
    (5..9_u64).for_each(|leaf| log.push(leaf_hash(&leaf.to_be_bytes())));
    let proof = MintProof {
        mint: mint(7),
        index: 7,
        path: inclusion_path(7, 12, mints.subtree()).unwrap(),
        head: head.leaf(),
    };
    TlogProof {
        extra: serde_json::to_vec(&proof).unwrap(),
        index: 4,
        path: inclusion_path(4, 9, log.subtree()).unwrap(),
        checkpoint: signed(*log.heads.last().unwrap(), &[1, 2]),
    }
}

/// Parses and verifies a proof file, as an auditor would.
fn check(text: &str) -> Option<u64> {
    let proof: TlogProof = text.parse().ok()?;
    let signed = keys(3).verify(&proof.checkpoint).ok()?;
    let (mint, head) = MintProof::verify(&proof, &signed.checkpoint.tree).ok()?;
    assert_eq!(mint.subject, "spiffe://example.org/billing");
    Some(head.node)
}

#[test]
fn a_proof_is_checked_from_its_text_alone() {
    assert_eq!(check(&proved().to_string()), Some(2));
}

proptest! {
    /// A change to unused base64 bits is allowed, because the decoded proof stays the same.
    #[test]
    fn a_tampered_proof_fails_to_verify(at in any::<prop::sample::Index>(), to in 0x20_u8..0x7f) {
        let text = proved().to_string();
        let mut bytes = text.clone().into_bytes();
        let at = at.index(bytes.len());
        prop_assume!(bytes[at] != to);
        bytes[at] = to;
        if let Ok(changed) = String::from_utf8(bytes) {
            let is_same = changed.parse::<TlogProof>().is_ok_and(|changed| changed == proved());
            prop_assert!(is_same || check(&changed).is_none(), "{changed}");
        }
    }
}

#[test]
fn a_proof_fails_for_a_substituted_mint() {
    let proof = proved();
    let tree = keys(3).verify(&proof.checkpoint).unwrap().checkpoint.tree;
    let mut read: MintProof = serde_json::from_slice(&proof.extra).unwrap();
    read.mint = mint(8);
    let other = TlogProof {
        extra: serde_json::to_vec(&read).unwrap(),
        ..proof.clone()
    };
    assert_eq!(MintProof::verify(&other, &tree), Err(Unproved::OtherMint));
    read.head = read.head.replace("\"node\":2", "\"node\":3");
    let other = TlogProof {
        extra: serde_json::to_vec(&read).unwrap(),
        ..proof
    };
    assert_eq!(MintProof::verify(&other, &tree), Err(Unproved::OtherHead));
}

#[test]
fn a_checkpoint_needs_valid_signatures_from_a_majority_of_trusted_keys() {
    let tree = Tree::of(3).heads[3];
    let verify = |nodes, by: &[u8]| keys(nodes).verify(&signed(tree, by));
    assert_eq!(verify(3, &[1, 3]).unwrap().signed, 2);
    assert_eq!(verify(1, &[1]).unwrap().signed, 1);
    let few = |signed, keys, needed| {
        Err(Untrusted::TooFew {
            signed,
            keys,
            needed,
        })
    };
    assert_eq!(verify(3, &[2]), few(1, 3, 2));
    // Signatures by unknown keys are ignored.
    assert_eq!(verify(3, &[2, 7, 8, 9]), few(1, 3, 2));
    assert_eq!(verify(2, &[1]), few(1, 2, 2));

    let mut forged = signed(tree, &[1, 2, 3]);
    forged.text = forged.text.replace("\n3\n", "\n4\n");
    assert_eq!(keys(3).verify(&forged), Err(Untrusted::Forged));
}

/// The example of the specification.
#[test]
fn the_example_note_of_the_specification_verifies() {
    let key = "example.com/foo+530d903a+AekyeRrm56hApGFkyQR4ZCbV54Id2LKaANYcrnKv3U2k";
    let key: VerifierKey = key.parse().unwrap();
    let note = "This is an example message.\n\n— example.com/foo Uw2QOkn8srV1yJGh2VYRlL1Tnagv1YEq6TfXppzi2ONncAlTgK7Ztg1ERYNZXsYjOBH3mFXmRKuwHjG1Yu72IneyaQM=\n";
    let note: Note = note.parse().unwrap();
    assert_eq!(note.is_signed_by(&key), Some(true));
}

/// Later builds hash the same records again, so the leaves' JSON must never change.
#[test]
fn mint_and_head_leaves_serialize_to_the_expected_fixed_json() {
    let expected = r#"{"token_id":"AAAABAcHBwcHBwcHBwcHBw","subject":"spiffe://example.org/billing","owners":["payments"],"audience":"https://ledger.example/v1","scope":"ledger:read","grant":"https://ledger.example/*","key":"aa","revision":41,"issued_at":1700000000,"expires_at":1700000300,"bound":true,"listed":false}"#;
    assert_eq!(mint(7), expected);
    let read: MintProof = serde_json::from_slice(&proved().extra).unwrap();
    let expected = r#"{"node":2,"noted_at":1700000060,"revision":99,"segment":1,"length":4096,"chain":"AwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwMDAwM=","records":112,"tree":{"first":100,"root":"#;
    assert!(read.head.starts_with(expected), "{}", read.head);
    assert!(
        read.head.ends_with(r#","issuers":[4,5]}}"#),
        "{}",
        read.head
    );
}

#[test]
fn the_fuzz_corpus_has_a_sample_of_every_format() {
    use chancery_fuzzing::keep;
    let proof = proved();
    let text = proof.to_string();
    keep("tlog_proof", "ok-mint", text.as_bytes());
    keep("tlog_proof", "bad-cut", &text.as_bytes()[..text.len() - 1]);
    let note = proof.checkpoint.to_string();
    keep("signed_note", "ok-checkpoint", note.as_bytes());
    keep(
        "signed_note",
        "bad-unsigned",
        proof.checkpoint.text.as_bytes(),
    );
    let checkpoint = proof.checkpoint.text.as_bytes();
    keep("log_checkpoint", "ok-nine", checkpoint);
    keep("log_checkpoint", "bad-size", b"example.org/log\n09\nAA==\n");
    let keys = keys(3).to_string();
    keep("log_keys", "ok-three", keys.as_bytes());
    keep("log_keys", "bad-witness", b"witness a b\nquorum a\n");
    let first = keys.lines().next().unwrap().strip_prefix("log ").unwrap();
    keep("verifier_key", "ok-key", first.as_bytes());
    keep(
        "verifier_key",
        "bad-id",
        first.replacen('+', "+0", 1).as_bytes(),
    );
}
