//! A page of the page cache with its checksum, so that an answer can be sealed without a look at its pages.

use std::sync::{LazyLock, OnceLock};

use wal_decoder::key::PAGE_SIZE;

use super::frames::{Frame, LENGTH_BYTES};
use crate::layer::prefetch;

/// What each byte of a CRC-32C becomes when a page follows. `crc32c_combine` works that out anew at each call, which
/// takes far longer than reading the page.
static PAST_A_PAGE: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    let past = |checksum| crc32c::crc32c_append(checksum, &[0; PAGE_SIZE]);
    let of_nothing = past(0);
    std::array::from_fn(|place| std::array::from_fn(|byte| past((byte as u32) << (8 * place)) ^ of_nothing))
});

pub struct KeptPage {
    frame: Frame,
    /// Made when it is first asked for: many pages leave the cache without.
    checksum: OnceLock<u32>,
}

impl KeptPage {
    pub fn new(frame: Frame) -> Self {
        Self { frame, checksum: OnceLock::new() }
    }

    /// For a page that is about to be copied, and is in none of the processor's caches.
    pub fn prefetch(&self) {
        self.bytes().iter().step_by(PAGE_SIZE / 4).for_each(|byte| prefetch(byte));
    }

    pub fn bytes(&self) -> &[u8] {
        &self.frame.content()[LENGTH_BYTES..]
    }

    pub fn with_length(&self) -> &[u8] {
        self.frame.content()
    }

    /// The CRC-32C of what has the checksum `before`, followed by this page.
    pub fn checksum_behind(&self, before: u32) -> u32 {
        debug_assert_eq!(self.bytes().len(), PAGE_SIZE);
        let parts = before.to_le_bytes().into_iter().zip(&*PAST_A_PAGE);
        let own = *self.checksum.get_or_init(|| crc32c::crc32c(self.bytes()));
        parts.fold(own, |sum, (byte, table)| sum ^ table[usize::from(byte)])
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::{super::frames::Frames, *};

    proptest! {
        #[test]
        fn the_checksum_is_that_of_reading_the_page(before: u32, page in vec(any::<u8>(), PAGE_SIZE)) {
            let kept = KeptPage::new(Frames::default().copy(&page).unwrap());
            prop_assert_eq!(kept.checksum_behind(before), crc32c::crc32c_append(before, &page));
        }
    }
}
