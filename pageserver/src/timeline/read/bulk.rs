//! Pages for somebody who reads all of them once. The page cache is neither asked nor filled: what computes read often
//! stays where it is.

use ogel_ids::Lsn;
use wal_decoder::{
    key::{Page, RelFork},
    redo::PageRef,
};

use super::{PageId, ReadError};
use crate::{
    layer::{Io, bring_near, file::fetch_packed, reconstruct::Reconstruction},
    timeline::Timeline,
};

impl Timeline {
    /// Makes `pages` the blocks of a fork from `first` on, as of `at`. Zeros where nothing is stored. Blocks.
    pub fn read_blocks(&self, rel: RelFork, first: u32, at: Lsn, pages: &mut [Page]) -> Result<(), ReadError> {
        let blocks = (first..=u32::MAX).take(pages.len());
        let ids: Vec<_> = blocks.map(|block| PageId::Relation(PageRef { rel, block })).collect();
        self.read_uncached(&ids, at, pages)
    }

    pub(super) fn read_uncached(&self, ids: &[PageId], at: Lsn, pages: &mut [Page]) -> Result<(), ReadError> {
        let mut reads: Vec<_> = ids.iter().map(|id| Reconstruction::new(id.key(), at)).collect();
        let layers = self.pin_layers();
        self.check_readable(at)?;
        let located = layers.lineage().locate(&mut reads, Io::MayBlock);
        let fetched = located.and_then(|()| Ok(fetch_packed(&mut reads, Io::MayBlock)?));
        let made = fetched
            .and_then(|()| ids.iter().zip(&reads).zip(pages).try_for_each(|((id, read), page)| make(*id, read, page)));
        made.inspect_err(|error| self.note(error, &reads, at))
    }
}

fn make(id: PageId, read: &Reconstruction, page: &mut Page) -> Result<(), ReadError> {
    let bad = |len| ReadError::BadValue { what: read.key().describe(), len };
    if let Some(packed) = read.packed_base() {
        packed.unpack(page).then_some(()).ok_or_else(|| bad(packed.frame().len()))?;
    } else if let Some(image) = read.base() {
        *page = image[..].try_into().map_err(|_| bad(image.len()))?;
    } else {
        page.fill(0);
    }
    bring_near(read.deltas().map(|(_, delta)| &delta[..]));
    read.deltas().try_for_each(|(lsn, delta)| {
        id.apply(page, delta, lsn).map_err(|error| ReadError::Redo { page: read.key().describe(), lsn, error })
    })
}
