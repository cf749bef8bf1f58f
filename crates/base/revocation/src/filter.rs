//! A Bloom filter in front of tables in which look-ups seldom find anything. The bits of one entry
//! lie in one word, so a single read rules out nearly everything that was never added.

use crate::memory::Published;

/// A Bloom filter with concurrent readers. Only the view's single writer may modify it.
#[derive(Debug)]
pub(crate) struct Filter(Box<[Published]>);

impl Filter {
    /// An empty filter. With one word per five entries, the false positive rate is a few percent.
    pub(crate) fn with_words(words: usize) -> Self {
        Self((0..words).map(|_| Published::new(0)).collect())
    }

    /// Adds an entry by its hash.
    pub(crate) fn add(&self, hash: u64) {
        if let Some(word) = self.word(hash) {
            word.publish(word.observe() | bits(hash));
        }
    }

    /// Whether an entry with this hash may have been added. If not, none was.
    #[inline]
    pub(crate) fn passes(&self, hash: u64) -> bool {
        let bits = bits(hash);
        self.word(hash)
            .is_some_and(|word| word.observe() & bits == bits)
    }

    /// Reads the words of these hashes, so that they are in the processor's cache.
    pub(crate) fn prefetch(&self, hashes: impl Iterator<Item = u64>) {
        for word in hashes.filter_map(|hash| self.word(hash)) {
            std::hint::black_box(word.observe());
        }
    }

    /// Rebuilds the filter with only these previously added hashes. Concurrent readers never miss
    /// one of them.
    pub(crate) fn narrow(&self, hashes: Vec<u64>) {
        let mut words = vec![0; self.0.len()];
        for hash in hashes {
            if let Some(word) = words.get_mut(hash_to_index(hash, self.0.len())) {
                *word |= bits(hash);
            }
        }
        for (word, narrowed) in self.0.iter().zip(words) {
            word.publish(narrowed);
        }
    }

    fn word(&self, hash: u64) -> Option<&Published> {
        self.0.get(hash_to_index(hash, self.0.len()))
    }
}

/// Maps a hash to a number below `count`, by its high bits; to 0 when `count` is 0.
pub(crate) fn hash_to_index(hash: u64, count: usize) -> usize {
    let product = u128::from(hash) * count as u128;
    usize::try_from(product >> 64).unwrap_or_default()
}

/// The bits that an entry sets in its word, by the low bits of its hash.
fn bits(hash: u64) -> u64 {
    1 << (hash & 63) | 1 << (hash >> 6 & 63) | 1 << (hash >> 12 & 63)
}
