//! What was read not long ago: what was read once is not worth a place in a cache yet.
//!
//! A scan reads everything once. Keeping that would copy each page, push out what is read again and again, and serve nobody. So pages, and
//! blocks that scans read, are kept from their second read on. A set of hashes, without the keys: that one is taken for another costs a
//! place, not a wrong answer.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// Of 64 bits; 256 KiB of memory.
const WORDS: usize = 1 << 15;
const MIN_WORDS: usize = 1 << 8;
/// The set is emptied when it holds so many per word in use: until then at most one in thirty is mistaken for one that
/// was read.
const HELD_PER_WORD: usize = 4;

/// A bounded memory of what was read.
pub struct Doorkeeper {
    words: Box<[AtomicU64]>,
    used_words: AtomicUsize,
    held: AtomicUsize,
}

impl Default for Doorkeeper {
    /// Knows nothing yet.
    fn default() -> Self {
        let words = (0..WORDS).map(|_| AtomicU64::new(0)).collect();
        Self { words, used_words: AtomicUsize::new(WORDS), held: AtomicUsize::new(0) }
    }
}

impl Doorkeeper {
    /// Remembers about this many reads. A cache gains nothing from entries that it evicts before their next read.
    pub fn set_window(&self, reads: u64) {
        self.used_words.store((reads as usize / HELD_PER_WORD).clamp(MIN_WORDS, WORDS), Ordering::Relaxed);
    }

    /// Notes that this was read, and says whether it had been before.
    pub fn note(&self, owner: u64, name: &[u8]) -> bool {
        let hash = crc32c::crc32c_append(crc32c::crc32c(name), &owner.to_ne_bytes());
        // Two bits of one word: half as many mistakes as two words would make cost twice the reads from memory.
        let bits = 1_u64 << (hash % 64) | 1_u64 << (hash / 64 % 64);
        let words = &self.words[..self.used_words.load(Ordering::Relaxed)];
        let known = words[(hash >> 12) as usize % words.len()].fetch_or(bits, Ordering::Relaxed) & bits == bits;
        if !known && self.held.fetch_add(1, Ordering::Relaxed) >= HELD_PER_WORD * words.len() {
            words.iter().for_each(|word| word.store(0, Ordering::Relaxed));
            self.held.store(0, Ordering::Relaxed);
        }
        known
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_read_twice_is_known_and_a_long_scan_is_not() {
        let (doorkeeper, hot) = (Doorkeeper::default(), b"hot");
        assert!(!doorkeeper.note(1, hot));
        assert!(doorkeeper.note(1, hot));
        assert!(!doorkeeper.note(2, hot), "another's");
        let scan = (4 * HELD_PER_WORD * WORDS) as u32;
        let mistaken = (0..scan).filter(|block| doorkeeper.note(1, &block.to_be_bytes())).count();
        assert!(mistaken < scan as usize / 30, "{mistaken} of {scan}");
        assert!(!doorkeeper.note(1, hot), "emptied meanwhile");
        assert!(doorkeeper.note(1, hot));
    }

    #[test]
    fn a_loop_that_is_longer_than_the_window_is_not_admitted() {
        let admitted = |window| {
            let doorkeeper = Doorkeeper::default();
            doorkeeper.set_window(window);
            (0..20_000_u32).filter(|read| doorkeeper.note(1, &(read % 10_000).to_be_bytes())).count()
        };
        assert!(admitted(20_000) >= 10_000 && admitted(2_000) < 1_000, "{}", admitted(2_000));
    }
}
