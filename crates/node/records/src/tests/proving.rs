//! The trees over records: each mint is in one of them, and a proof says which.

use chancery_transparency::{Head, MintProof, TlogProof, TreeHead, leaf_hash};

use super::*;
use crate::{HeadPosition, RecordsHead, next_head, prove};

const WANTED: &dyn Fn() -> bool = &|| true;

/// Converts an issuance log head to a transparency log entry, with a fixed time and revision.
fn noted(head: &RecordsHead) -> Head {
    Head {
        node: head.node.0,
        noted_at: 1_800_000_000,
        revision: 7,
        segment: head.segment,
        length: head.length,
        chain: head.hash,
        records: head.records,
        tree: head.tree,
    }
}

/// Collects all heads up to `present`, as a node does every minute.
fn note(
    node: &TestNode,
    present: &RecordsHead,
    position: &mut HeadPosition,
    heads: &mut Vec<Head>,
) {
    let last = |heads: &[Head]| heads.last().map(|last| (last.segment, last.records));
    while let Some(head) = next_head(node.path(), last(heads), present, position, WANTED).unwrap() {
        heads.push(noted(&head));
    }
}

/// Mints over several segments and two runs. Returns the node, the token ids and the log heads.
fn minted(limits: RecordLimits) -> (TestNode, Vec<TokenId>, Vec<Head>) {
    let node = TestNode::with(RecordLimits {
        segment_bytes: 8 << 10,
        ..limits
    });
    let (mut tokens, mut heads) = (Vec::new(), Vec::new());
    for process in 1..=2 {
        let records = node.start(process, 1);
        let (recorder, mut position) = (records.recorder().clone(), HeadPosition::default());
        for _ in 0..5 {
            for agent in 0..3 {
                tokens.extend(mint(&recorder, agent, 17));
                until("the lanes were empty", || recorder.waiting() == 0);
            }
            let all = tokens.len() as u64;
            let synced = |head: RecordsHead| head.records >= all;
            until("its records were synced", || {
                recorder.head().is_some_and(synced)
            });
            note(&node, &recorder.head().unwrap(), &mut position, &mut heads);
        }
        close(records);
        note(&node, &recorder.head().unwrap(), &mut position, &mut heads);
    }
    assert!(heads.last().unwrap().segment > 4, "{heads:?}");
    (node, tokens, heads)
}

fn proved(node: &TestNode, heads: &[Head], token: TokenId) -> std::io::Result<Option<MintProof>> {
    let text = |head: usize| Ok(heads[head].leaf());
    let proved = prove(node.path(), heads, &text, token, WANTED)?;
    Ok(proved.map(|(_, proof)| proof))
}

/// Verifies a proof against a log that has only its head, and returns the token's subject.
fn subject(proof: &MintProof) -> String {
    let root = leaf_hash(proof.head.as_bytes());
    let checkpoint = "a\n0\nAA==\n\n— a AAAAAAA=\n";
    let proof = TlogProof {
        extra: serde_json::to_vec(proof).unwrap(),
        index: 0,
        path: Vec::new(),
        checkpoint: checkpoint.parse().unwrap(),
    };
    let (mint, _) = MintProof::verify(&proof, &TreeHead { size: 1, root }).unwrap();
    mint.subject.into_owned()
}

#[test]
fn each_mint_is_in_one_tree_and_proved_also_when_its_segment_is_compressed() {
    let (node, tokens, heads) = minted(RecordLimits::default());
    let mut next = 0;
    for head in &heads {
        let tree = head.tree.unwrap();
        assert_eq!((tree.first, tree.issuers), (next, (ISSUER.0, ISSUER.0)));
        next = head.records;
    }
    assert_eq!(next, tokens.len() as u64);
    for (number, token) in tokens.iter().enumerate().step_by(11) {
        let proof = proved(&node, &heads, *token).unwrap().unwrap();
        let agent = number / 17 % 3;
        assert_eq!(
            subject(&proof),
            format!("spiffe://example.org/agent/{agent}")
        );
    }
    assert_eq!(proved(&node, &heads, token_id()).unwrap(), None);
}

#[test]
fn rewritten_records_yield_no_proof() {
    let (node, tokens, heads) = minted(plain());
    let (forged, others, _) = minted(plain());
    for segment in forged.verify().segments {
        let segment = segment.segment;
        fs::copy(forged.segment(segment), node.segment(segment)).unwrap();
    }
    assert_eq!(node.verify().damage, []);
    for token in [tokens[20], others[20]] {
        let refused = proved(&node, &heads, token).unwrap_err();
        assert!(
            refused.to_string().contains("has changed since"),
            "{refused}"
        );
    }
    // A validly rewritten segment still gets a Merkle root; a damaged or missing one gets none.
    let last = noted_end(&heads);
    let head = next_head(
        node.path(),
        None,
        &last,
        &mut HeadPosition::default(),
        WANTED,
    )
    .unwrap()
    .unwrap();
    assert!(
        head.tree.is_some(),
        "the first segment is whole, though another"
    );
    fs::write(node.segment(1), b"").unwrap();
    let damaged = next_head(
        node.path(),
        None,
        &last,
        &mut HeadPosition::default(),
        WANTED,
    )
    .unwrap()
    .unwrap();
    assert_eq!((damaged.segment, damaged.tree), (1, None));
    fs::remove_dir_all(node.path()).unwrap();
    let gone = next_head(
        node.path(),
        None,
        &last,
        &mut HeadPosition::default(),
        WANTED,
    )
    .unwrap();
    assert_eq!(gone, Some(last));
}

fn noted_end(heads: &[Head]) -> RecordsHead {
    let last = heads.last().unwrap();
    RecordsHead {
        node: NodeNumber(last.node),
        cluster_id: author(1).cluster_id,
        segment: last.segment,
        length: last.length,
        records: last.records,
        hash: last.chain,
        rollups: None,
        tree: None,
    }
}

/// A leaf assembled from cached parts equals the serialized `Mint`.
#[test]
fn a_leaf_is_the_json_of_its_mint() {
    let (node, tokens, heads) = minted(plain());
    for token in tokens.iter().step_by(40) {
        let proof = proved(&node, &heads, *token).unwrap().unwrap();
        let mint: chancery_transparency::Mint<'_> = serde_json::from_str(&proof.mint).unwrap();
        assert_eq!(mint.token_id, token.to_string());
        assert_eq!(mint.expires_at, mint.issued_at + 300);
        assert_eq!(serde_json::to_string(&mint).unwrap(), proof.mint);
    }
}

#[test]
fn next_head_does_not_reread_records_whether_or_not_the_previous_head_was_committed() {
    let node = TestNode::with(plain());
    // Start and stop the node without minting. This leaves an empty segment, for which no
    // checkpoint (head) is ever computed.
    close(node.start(1, 1));
    let records = node.start(2, 1);
    let recorder = records.recorder().clone();
    let [first, second] = [50, 100].map(|all| {
        mint(&recorder, 1, 50);
        until("its records were synced", || {
            recorder.head().is_some_and(|it| it.records == all)
        });
        recorder.head().unwrap()
    });
    close(records);
    let noted = Some((first.segment, first.records));
    let tree = |noted, present, position: &mut HeadPosition| {
        let head = next_head(node.path(), noted, present, position, WANTED);
        head.unwrap().unwrap().tree
    };
    let expected = [(None, &second), (noted, &second)]
        .map(|(noted, present)| tree(noted, present, &mut HeadPosition::default()));
    assert!(expected.iter().all(Option::is_some));
    let [mut uncommitted, mut in_plain, mut in_sealed] = [(); 3].map(|()| {
        let mut position = HeadPosition::default();
        tree(None, &first, &mut position).unwrap();
        position
    });

    // Overwrite the earlier records with zeros, so that the test fails if they are read again.
    let mut bytes = fs::read(node.segment(first.segment)).unwrap();
    bytes[..first.length as usize].fill(0);
    fs::write(node.segment(first.segment), bytes).unwrap();
    assert_eq!(tree(None, &second, &mut uncommitted), expected[0]);
    assert_eq!(tree(noted, &second, &mut in_plain), expected[1]);
    crate::files::seal(node.path(), first.segment, |_, _| Ok(())).unwrap();
    assert_eq!(tree(noted, &second, &mut in_sealed), expected[1]);
}

#[test]
fn cancelling_next_head_returns_an_interrupted_error() {
    let (node, _, heads) = minted(plain());
    let ended = next_head(
        node.path(),
        None,
        &noted_end(&heads),
        &mut HeadPosition::default(),
        &|| false,
    );
    assert_eq!(ended.unwrap_err().kind(), std::io::ErrorKind::Interrupted);
}

#[test]
fn a_segment_that_is_deleted_during_a_proof_is_not_reported_as_changed() {
    let (node, tokens, heads) = minted(plain());
    let text = |head: usize| {
        crate::files::remove(node.path(), heads[head].segment)?;
        Ok(heads[head].leaf())
    };
    let proved = prove(node.path(), &heads, &text, tokens[0], WANTED);
    assert!(proved.unwrap().is_none());
}
