//! The one merge: rewrites, materialises and trims neighbouring layers of a partition, key by key. Pure: redo, older layers and the
//! output are the caller's.
//!
//! What must hold afterwards: at every LSN ≥ the cutoff, and at every retained LSN below it, a reader finds what it found before. So
//!
//! - versions above the cutoff are all kept; where a chain of deltas grows too long, the image at the same LSN takes a delta's place;
//! - at or below it, of the versions between two retained LSNs only the last is needed, as an image at its own LSN. A chain of
//!   deltas whose base is not at hand is kept as it is: that is always right, only longer;
//! - the newest version of a key that is costly to read may get an image beside its last delta: readers stop there;
//! - tombstones above the cutoff are kept; one at or below it goes when nothing older is left that it could hide: nothing lies below the
//!   merged layers, and no retained LSN below it has kept older versions.
//!
//! A tombstone at T hides versions below T only: what its record put at T lies on top of it.

use std::{
    cmp::Reverse,
    collections::{BTreeSet, BinaryHeap, binary_heap::PeekMut},
    ops::Range,
};

use bytes::Bytes;
use ogel_ids::Lsn;

use super::{
    VersionKind,
    desc::LayerDesc,
    file::PackedPage,
    tombstone::{Tombstone, TombstoneSet},
};
use crate::keyspace::{Key, KeyRange};

/// A version of a key.
#[derive(Debug, Clone)]
pub struct Version {
    /// Whose.
    pub key: Key,
    /// End of its record.
    pub lsn: Lsn,
    /// How it is stored.
    pub kind: VersionKind,
    /// What is stored.
    pub value: Bytes,
    /// The frame from which a page image was decompressed. A writer copies it instead of compressing the page again.
    pub frame: Option<Box<PackedPage>>,
}

/// Ignores how a version was stored.
impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        (self.key, self.lsn, self.kind, &self.value) == (other.key, other.lsn, other.kind, &other.value)
    }
}

/// What is to be kept.
#[derive(Debug, Clone)]
pub struct MergeRule {
    /// History below is needed at the retained LSNs only.
    pub cutoff: Lsn,
    /// Retained LSNs.
    pub retained: BTreeSet<Lsn>,
    /// Nothing lies below the merged layers: neither layers nor an ancestor.
    pub complete: bool,
    /// So many deltas without an image between them get one.
    pub max_chain: usize,
    /// An image is added for a key of which so many bytes are written anyway, if what its deltas are applied to is at hand: the image makes reads
    /// cheaper for as long as the key stays as it is, and costs in proportion.
    pub image_bytes: usize,
}

/// What lies below the merged layers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Older {
    /// It cannot be told now.
    Unknown,
    /// Nothing.
    Absent,
    /// This value.
    Value(Bytes),
}

/// What a merge needs from outside.
pub trait MergeContext {
    /// Why it fails.
    type Error;
    /// Applies deltas (oldest first) to a base, or to nothing. `None` when they cannot be applied: then the versions stay as they are, and
    /// readers are told.
    fn redo(&mut self, key: &Key, base: Option<&Bytes>, deltas: &[Version]) -> Option<Bytes>;
    /// The key's value below the merged layers.
    fn older(&mut self, key: &Key) -> Result<Older, Self::Error>;
    /// Takes the next version, in the order of (key, LSN).
    fn put(&mut self, version: &Version) -> Result<(), Self::Error>;
}

/// Whether no reader sees a version that was written at the start of `lsns`, and replaced or erased at its end.
pub fn is_unreadable(lsns: Range<Lsn>, cutoff: Lsn, retained: &BTreeSet<Lsn>) -> bool {
    lsns.start < lsns.end && lsns.end <= cutoff && retained.range(lsns).next().is_none()
}

impl MergeRule {
    /// The sorted key ranges in which `tombstones` make all versions of a layer unreadable. They may overlap.
    pub fn erased_in(&self, layer: &LayerDesc, tombstones: &TombstoneSet) -> Vec<KeyRange> {
        // A complete layer has versions before its start too.
        let oldest = if layer.is_complete() { Lsn::INVALID } else { Lsn(layer.lsns.start.0 + 1) };
        let newer = tombstones.iter().filter(|tombstone| tombstone.lsn > layer.lsns.end);
        let erasing = newer.filter(|tombstone| is_unreadable(oldest..tombstone.lsn, self.cutoff, &self.retained));
        let mut ranges: Vec<KeyRange> = erasing.map(|tombstone| tombstone.range).collect();
        ranges.sort_unstable();
        ranges
    }

    /// The retained LSN (or the cutoff) for which a version at `lsn` may be needed; `None` above the cutoff, where each is.
    fn point(&self, lsn: Lsn) -> Option<Lsn> {
        (lsn <= self.cutoff)
            .then(|| self.retained.range(lsn..).next().map_or(self.cutoff, |point| (*point).min(self.cutoff)))
    }

    /// The tombstones that are needed.
    pub fn tombstones(&self, all: impl IntoIterator<Item = Tombstone>) -> Vec<Tombstone> {
        let hides_nothing = |tombstone: &Tombstone| {
            self.complete && tombstone.lsn <= self.cutoff && self.retained.range(..tombstone.lsn).next().is_none()
        };
        let mut kept: Vec<Tombstone> = all.into_iter().filter(|tombstone| !hides_nothing(tombstone)).collect();
        // Of several on the same keys for the same point, the newest hides all that the others hide.
        kept.sort_unstable_by_key(|tombstone| (tombstone.range, Reverse(tombstone.lsn)));
        kept.dedup_by(|next, kept| {
            let point = self.point(kept.lsn);
            next.range == kept.range && (next.lsn == kept.lsn || (point.is_some() && point == self.point(next.lsn)))
        });
        kept
    }
}

/// Merges the versions of layers, given from the oldest layer to the newest, each in the order of (key, LSN). `tombstones` are all of these
/// layers. `next_key` is asked before each key; `false` ends the merge early.
pub fn merge<C, E, I>(
    layers: Vec<I>,
    tombstones: &TombstoneSet,
    rule: &MergeRule,
    context: &mut C,
    mut next_key: impl FnMut(&mut C, &Key) -> Result<bool, E>,
) -> Result<(), E>
where
    C: MergeContext<Error = E>,
    I: Iterator<Item = Result<Version, E>>,
{
    // The next key of each layer. Among equal keys, the oldest layer comes first.
    let (mut heads, mut inputs, mut chain) = (BinaryHeap::new(), Vec::new(), Vec::new());
    for mut layer in layers {
        if let Some(first) = layer.next().transpose()? {
            heads.push(Reverse((first.key, inputs.len())));
            inputs.push((Some(first), layer));
        }
    }
    while let Some(&Reverse((key, _))) = heads.peek() {
        if !next_key(context, &key)? {
            break;
        }
        let mut erased = tombstones.all_on(&key).into_iter().peekable();
        let mut merged = KeyMerge::new(key, rule, context, &mut chain);
        while let Some(mut head) = heads.peek_mut().filter(|head| head.0.0 == key) {
            let (next, layer) = &mut inputs[head.0.1];
            while let Some(version) = next.take_if(|version| version.key == key) {
                while let Some(lsn) = erased.next_if(|lsn| *lsn <= version.lsn) {
                    merged.erase(lsn)?;
                }
                // The caller may have left out the versions that this one builds on.
                if !erased.peek().is_some_and(|lsn| is_unreadable(version.lsn..*lsn, rule.cutoff, &rule.retained)) {
                    merged.version(version)?;
                }
                if let Some(version) = layer.next() {
                    *next = Some(version?);
                }
            }
            match next {
                Some(version) => head.0.0 = version.key,
                None => _ = PeekMut::pop(head),
            }
        }
        erased.try_for_each(|lsn| merged.erase(lsn))?;
        merged.finish()?;
    }
    Ok(())
}

/// What deltas are applied to.
enum Base {
    /// The context has not been asked.
    Below,
    /// It has been asked and does not know, or redo has failed: versions stay as they are.
    Unknown,
    Absent,
    Image {
        lsn: Lsn,
        value: Bytes,
        frame: Option<Box<PackedPage>>,
        is_put: bool,
    },
}

/// The merge of one key, oldest version first.
///
/// Invariant: the versions taken so far leave the value `base` with all of `chain` applied; everything that readers may need of it is put,
/// but for the state at `pending`.
struct KeyMerge<'a, C> {
    key: Key,
    rule: &'a MergeRule,
    context: &'a mut C,
    /// The point for which the current state will be needed.
    pending: Option<Lsn>,
    base: Base,
    chain: &'a mut Vec<Version>,
    /// How many of the chain are put.
    chain_put: usize,
    /// Of all that is put.
    put_bytes: usize,
}

impl<'a, C: MergeContext> KeyMerge<'a, C> {
    fn new(key: Key, rule: &'a MergeRule, context: &'a mut C, chain: &'a mut Vec<Version>) -> Self {
        chain.clear();
        let base = if rule.complete { Base::Absent } else { Base::Below };
        Self { key, rule, context, pending: None, base, chain, chain_put: 0, put_bytes: 0 }
    }

    /// The next event is at `lsn`: what readers below need of the state so far is put.
    fn enter(&mut self, lsn: Lsn) -> Result<(), C::Error> {
        let point = self.rule.point(lsn);
        if self.pending.is_some() && self.pending != point {
            self.settle()?;
        }
        self.pending = point;
        Ok(())
    }

    fn start_from(&mut self, base: Base) {
        self.base = base;
        self.chain.clear();
        self.chain_put = 0;
    }

    fn erase(&mut self, lsn: Lsn) -> Result<(), C::Error> {
        self.enter(lsn)?;
        self.start_from(Base::Absent);
        Ok(())
    }

    fn version(&mut self, version: Version) -> Result<(), C::Error> {
        self.enter(version.lsn)?;
        let is_history = self.pending.is_none();
        match version.kind {
            VersionKind::Image => {
                let Version { lsn, value, frame, .. } = version;
                self.start_from(Base::Image { lsn, value, frame, is_put: false });
                return if is_history { self.put_base() } else { Ok(()) };
            }
            VersionKind::InitDelta => self.start_from(Base::Absent),
            VersionKind::Delta => {}
        }
        self.chain.push(version);
        if self.chain.len() >= self.rule.max_chain {
            // Above the cutoff the image takes the last delta's place, below it is only kept at hand.
            if self.shorten()? {
                return if is_history { self.put_base() } else { Ok(()) };
            }
            self.put_chain()?;
            self.start_from(Base::Unknown);
            return Ok(());
        }
        if is_history { self.put_chain() } else { Ok(()) }
    }

    /// Puts what readers at the pending point need.
    fn settle(&mut self) -> Result<(), C::Error> {
        let can_shorten = matches!(self.base, Base::Absent | Base::Image { .. });
        if self.chain.len() > self.chain_put && can_shorten && !self.shorten()? {
            self.put_chain()?;
            self.start_from(Base::Unknown);
            return Ok(());
        }
        if self.chain.is_empty() { self.put_base() } else { self.put_chain() }
    }

    fn finish(mut self) -> Result<(), C::Error> {
        if self.pending.is_some() {
            self.settle()?;
        }
        let is_at_hand = matches!(self.base, Base::Absent | Base::Image { .. });
        let wanted = is_at_hand && self.put_bytes >= self.rule.image_bytes;
        if !self.chain.is_empty() && wanted && self.shorten()? {
            self.put_base()?;
        }
        Ok(())
    }

    /// Makes the base of the base and the chain, if that can be done.
    fn shorten(&mut self) -> Result<bool, C::Error> {
        if matches!(self.base, Base::Below) {
            self.base = match self.context.older(&self.key)? {
                Older::Unknown => Base::Unknown,
                Older::Absent => Base::Absent,
                // It is at hand, and stays where it is.
                Older::Value(value) => Base::Image { lsn: Lsn::INVALID, value, frame: None, is_put: true },
            };
        }
        let base = match &self.base {
            Base::Below | Base::Unknown => return Ok(false),
            Base::Absent => None,
            Base::Image { value, .. } => Some(value),
        };
        let Some(last) = self.chain.last() else { return Ok(false) };
        let Some(value) = self.context.redo(&self.key, base, self.chain) else { return Ok(false) };
        self.start_from(Base::Image { lsn: last.lsn, value, frame: None, is_put: false });
        Ok(true)
    }

    fn put_base(&mut self) -> Result<(), C::Error> {
        if let Base::Image { lsn, value, frame, is_put } = &mut self.base
            && !std::mem::replace(is_put, true)
        {
            let (key, kind) = (self.key, VersionKind::Image);
            self.put_bytes += value.len();
            self.context.put(&Version { key, lsn: *lsn, kind, value: value.clone(), frame: frame.take() })?;
        }
        Ok(())
    }

    /// Puts base and chain as they are.
    fn put_chain(&mut self) -> Result<(), C::Error> {
        self.put_base()?;
        for version in &self.chain[self.chain_put..] {
            self.put_bytes += version.value.len();
            self.context.put(version)?;
        }
        self.chain_put = self.chain.len();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    /// Redo makes a page of ones. Nobody may ask for what lies below.
    #[derive(Default)]
    struct Written(Vec<(u64, VersionKind, usize)>);

    impl MergeContext for Written {
        type Error = Infallible;

        fn redo(&mut self, _: &Key, _: Option<&Bytes>, _: &[Version]) -> Option<Bytes> {
            Some(Bytes::from_static(&[1; 8192]))
        }

        fn older(&mut self, _: &Key) -> Result<Older, Infallible> {
            panic!("an image is not worth a read")
        }

        fn put(&mut self, version: &Version) -> Result<(), Infallible> {
            self.0.push((version.lsn.0, version.kind, version.value.len()));
            Ok(())
        }
    }

    fn merged(versions: &[(u64, VersionKind, usize)]) -> Vec<(u64, VersionKind, usize)> {
        let key = Key::two_phase(1);
        let version = |(lsn, kind, len): &(u64, VersionKind, usize)| {
            Ok(Version { key, lsn: Lsn(*lsn), kind: *kind, value: vec![0; *len].into(), frame: None })
        };
        let retained = BTreeSet::new();
        let rule = MergeRule { cutoff: Lsn(5), retained, complete: false, max_chain: 9, image_bytes: 4096 };
        let mut written = Written::default();
        let layers = vec![versions.iter().map(version)];
        let Ok(()) = merge(layers, &TombstoneSet::default(), &rule, &mut written, |_, _| Ok(true));
        written.0
    }

    #[test]
    fn a_page_that_a_merge_writes_much_of_gets_an_image_too() {
        use VersionKind::{Delta, Image, InitDelta};
        let rows = [(10, InitDelta, 3000), (20, Delta, 1096)];
        assert_eq!(merged(&rows), [&rows[..], &[(20, Image, 8192)]].concat());
        let settled = [(10, Image, 8192), (20, Delta, 100)];
        assert_eq!(merged(&settled), [&settled[..], &[(20, Image, 8192)]].concat(), "written anew anyway");
        let few = [(10, InitDelta, 3000), (20, Delta, 1095)];
        let unknown = [(10, Delta, 3000), (20, Delta, 3000)];
        let image = [(10, InitDelta, 3000), (20, Image, 8192)];
        for same in [&few, &unknown, &image] {
            assert_eq!(merged(same), same, "nothing to gain, or too dear");
        }
    }
}
