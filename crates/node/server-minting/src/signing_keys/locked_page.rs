//! A page of memory for one signing key: locked, so that it is never swapped out, and left out
//! of core dumps and of child processes.

use std::io;

use chancery_credential::{KeyBytes, KeyMemory};
use memmap2::{Advice, MmapMut};

/// A page for one key, which is returned to the system when dropped. The key has wiped its
/// contents before.
pub(crate) struct LockedPage(MmapMut);

/// A protection that the system did not give a page.
#[derive(Debug)]
pub(crate) struct MissingProtection {
    /// The risk to the key without this protection, such as being written to swap.
    pub how: &'static str,
    /// An I/O error.
    pub source: io::Error,
}

impl LockedPage {
    /// Allocates a page. Also returns the protections that the system did not give it: a node
    /// that may lock no memory still signs.
    ///
    /// # Errors
    /// When the system has no memory.
    pub(crate) fn new() -> io::Result<(Self, Vec<MissingProtection>)> {
        let page = MmapMut::map_anon(size_of::<KeyBytes>())?;
        let steps = [
            (
                "the key may appear in a core dump",
                page.advise(Advice::DontDump),
            ),
            (
                "a child process may inherit the key",
                page.advise(Advice::DontFork),
            ),
            ("the key may be written to swap", page.lock()),
        ];
        let exposed = steps
            .into_iter()
            .filter_map(|(how, done)| done.err().map(|source| MissingProtection { how, source }))
            .collect();
        Ok((Self(page), exposed))
    }
}

impl KeyMemory for LockedPage {
    #[expect(clippy::expect_used, reason = "the page was made this long")]
    fn read(&self) -> &KeyBytes {
        let (halves, _) = self.0.as_chunks();
        halves.first_chunk().expect("a page holds a key")
    }

    #[expect(clippy::expect_used, reason = "the page was made this long")]
    fn write(&mut self) -> &mut KeyBytes {
        let (halves, _) = self.0.as_chunks_mut();
        halves.first_chunk_mut().expect("a page holds a key")
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::SigningKey;

    use super::*;

    #[test]
    fn a_key_in_locked_memory_signs_like_any_other() {
        let seed = [7; 32];
        let (page, _) = LockedPage::new().unwrap();
        let key = SigningKey::draw(Box::new(page), |room| {
            room.copy_from_slice(&seed);
            Ok::<(), io::Error>(())
        })
        .unwrap();
        let elsewhere = SigningKey::from_seed(&seed);
        assert_eq!(key.public(), elsewhere.public());
        assert_eq!(key.sign(b"a message"), elsewhere.sign(b"a message"));
    }
}
