//! A page of the page cache with its checksum, so that an answer can be sealed without a look at its pages.

use std::sync::{LazyLock, OnceLock};

use bytes::Bytes;
use wal_decoder::key::PAGE_SIZE;

use crate::layer::prefetch;

/// What each byte of a CRC-32C becomes when a page follows. `crc32c_combine` works that out anew at each call, which
/// takes far longer than reading the page.
static PAST_A_PAGE: LazyLock<[[u32; 256]; 4]> = LazyLock::new(|| {
    let past = |checksum| crc32c::crc32c_append(checksum, &[0; PAGE_SIZE]);
    let of_nothing = past(0);
    std::array::from_fn(|place| std::array::from_fn(|byte| past((byte as u32) << (8 * place)) ^ of_nothing))
});

pub struct KeptPage {
    bytes: Bytes,
    checksum: u32,
}

impl KeptPage {
    /// The first hit fills `checksum`: many pages leave the cache without one.
    pub fn new(bytes: &Bytes, checksum: &OnceLock<u32>) -> Self {
        // The page is about to be copied, and is in none of the processor's caches. Other hits are looked up meanwhile.
        bytes.iter().step_by(PAGE_SIZE / 4).for_each(prefetch);
        Self { bytes: bytes.clone(), checksum: *checksum.get_or_init(|| crc32c::crc32c(bytes)) }
    }

    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// The CRC-32C of what has the checksum `before`, followed by this page.
    pub fn checksum_behind(&self, before: u32) -> u32 {
        debug_assert_eq!(self.bytes.len(), PAGE_SIZE);
        let parts = before.to_le_bytes().into_iter().zip(&*PAST_A_PAGE);
        parts.fold(self.checksum, |sum, (byte, table)| sum ^ table[usize::from(byte)])
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn the_checksum_is_that_of_reading_the_page(before: u32, page in vec(any::<u8>(), PAGE_SIZE)) {
            let kept = KeptPage::new(&page.clone().into(), &OnceLock::new());
            prop_assert_eq!(kept.checksum_behind(before), crc32c::crc32c_append(before, &page));
        }
    }
}
