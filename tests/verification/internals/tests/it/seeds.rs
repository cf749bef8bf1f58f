//! A node whose signing keys the test knows.

use std::{
    io::{PipeWriter, Write},
    path::Path,
};

use chancery_credential::{P256SigningKey, SigningKey};
use chancery_tests::node::Node;
use sha2::{Digest, Sha256};

const PROGRAM: &str = env!("CARGO_BIN_EXE_serve-given-seeds");
/// The number of seeds given to a node: more than the signing keys that it makes in any test.
const SEEDS: usize = 48;

/// The seeds from which a node makes its signing keys, in this order.
pub struct Seeds {
    pub all: Vec<[u8; 32]>,
    /// While this is open, the node's process keeps running after it has drained.
    _pipe: PipeWriter,
}

impl Seeds {
    /// Starts `node` as `serve-given-seeds` with these arguments.
    pub fn start(node: &mut Node, arguments: &[&str]) -> Self {
        // Without the keys of its earlier run, the node makes all of its keys from the seeds.
        let stored_keys = node.directory().join("shared-keys");
        if stored_keys.exists() {
            std::fs::remove_dir_all(stored_keys).unwrap();
        }
        let entropy = node.directory().display().to_string();
        let all: Vec<[u8; 32]> = (0..SEEDS)
            .map(|number| Sha256::digest(format!("{entropy} {number}")).into())
            .collect();
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(all.as_flattened()).unwrap();
        node.spawn_as(Path::new(PROGRAM), arguments, reader);
        Self { all, _pipe: writer }
    }

    /// The index of the seed from which the Ed25519 or P-256 key `public` was generated.
    pub fn position(&self, public: &[u8]) -> usize {
        self.find(public)
            .expect("the key was made from one of the seeds")
    }

    /// Like [`Self::position`], but returns `None` if the key was not generated from any of these
    /// seeds.
    pub fn find(&self, public: &[u8]) -> Option<usize> {
        let is_seed = |seed: &[u8; 32]| {
            SigningKey::from_seed(seed).public().as_bytes() == public
                || P256SigningKey::from_seed(seed)
                    .is_ok_and(|key| key.public().as_bytes() == public)
        };
        self.all.iter().position(is_seed)
    }
}
