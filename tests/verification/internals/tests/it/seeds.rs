//! A node whose signing keys the test knows.

use std::{
    io::{PipeWriter, Write},
    path::Path,
};

use chancery_credential::SigningKey;
use chancery_tests::node::Node;
use sha2::{Digest, Sha256};

const PROGRAM: &str = env!("CARGO_BIN_EXE_serve-given-seeds");
/// The number of seeds given to a node: more than the signing keys that it makes in any test.
const SEEDS: usize = 16;

/// The seeds from which a node makes its signing keys, in this order.
pub struct Seeds {
    pub all: Vec<[u8; 32]>,
    /// While this is open, the node's process keeps running after it has drained.
    _pipe: PipeWriter,
}

impl Seeds {
    /// Starts `node` as `serve-given-seeds` with these arguments.
    pub fn start(node: &mut Node, arguments: &[&str]) -> Self {
        let entropy = node.directory().display().to_string();
        let all: Vec<[u8; 32]> = (0..SEEDS)
            .map(|number| Sha256::digest(format!("{entropy} {number}")).into())
            .collect();
        let (reader, mut writer) = std::io::pipe().unwrap();
        writer.write_all(all.as_flattened()).unwrap();
        node.spawn_as(Path::new(PROGRAM), arguments, reader);
        Self { all, _pipe: writer }
    }

    /// The position of the seed of the published key `public`.
    pub fn position(&self, public: &[u8]) -> usize {
        let mut keys = self.all.iter().map(SigningKey::from_seed);
        keys.position(|key| key.public().as_bytes() == public)
            .expect("the key was made from one of the seeds")
    }
}
