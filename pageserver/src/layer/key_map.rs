//! The index of a memory layer: a hash table that sorts the keys of relation pages only on request.

use std::collections::{BTreeMap, HashMap};

use crate::keyspace::{KEY_SIZE, Key, KeyKind, KeyRange};

/// The keys before this one are relation pages. They are by far the most, and only a flush needs their order.
const FIRST_ORDERED: Key = {
    let mut bytes = [0; KEY_SIZE];
    bytes[0] = KeyKind::RelPage as u8 + 1;
    Key::from_bytes(bytes)
};
/// Values are stored in segments, so that growth never copies more than one of them.
const SEGMENT_VALUES: usize = 256;
/// A smaller hash table grows within microseconds.
const LARGE_TABLE_KEYS: usize = 2048;

/// The position of each key's value.
pub type Places = HashMap<Key, u32, ahash::RandomState>;

#[derive(Default)]
pub struct KeyMap<V> {
    hashed: Places,
    /// The keys from [`FIRST_ORDERED`] on.
    ordered: BTreeMap<Key, u32>,
    segments: Vec<Vec<V>>,
}

impl<V: Default> KeyMap<V> {
    pub fn is_empty(&self) -> bool {
        self.hashed.is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<&V> {
        self.hashed.get(key).map(|place| self.at(*place))
    }

    /// The position of the key's value. A new key gets an empty value.
    pub fn place(&mut self, key: &Key) -> u32 {
        let next = self.hashed.len();
        *self.hashed.entry(*key).or_insert_with(|| {
            let place = u32::try_from(next).expect("a layer is frozen long before 4 billion keys");
            if next.is_multiple_of(SEGMENT_VALUES) {
                self.segments.push(Vec::with_capacity(next.min(SEGMENT_VALUES)));
            }
            self.segments[next / SEGMENT_VALUES].push(V::default());
            if *key >= FIRST_ORDERED {
                self.ordered.insert(*key, place);
            }
            place
        })
    }

    #[inline]
    pub fn at(&self, place: u32) -> &V {
        &self.segments[place as usize / SEGMENT_VALUES][place as usize % SEGMENT_VALUES]
    }

    #[inline]
    pub fn at_mut(&mut self, place: u32) -> &mut V {
        &mut self.segments[place as usize / SEGMENT_VALUES][place as usize % SEGMENT_VALUES]
    }

    /// The keys of a range in order, with their positions. If it can contain relation pages, this examines all keys.
    pub fn sorted(&self, keys: KeyRange) -> Vec<(Key, u32)> {
        let mut sorted = Vec::new();
        if keys.start < FIRST_ORDERED {
            let pages = KeyRange { end: keys.end.min(FIRST_ORDERED), ..keys };
            sorted.extend(self.hashed.iter().filter(|(key, _)| pages.contains(key)).map(|(key, place)| (*key, *place)));
            sorted.sort_unstable_by_key(|(key, _)| *key);
        }
        sorted.extend(self.ordered.range(keys.start..keys.end).map(|(key, place)| (*key, *place)));
        sorted
    }

    /// A larger copy of the hash table, if that is large and would have to grow for `new_keys`. Readers can continue
    /// while it is built.
    pub fn grown_table(&self, new_keys: usize) -> Option<Places> {
        let needed = self.hashed.len() + new_keys;
        (self.hashed.len() >= LARGE_TABLE_KEYS && needed > self.hashed.capacity()).then(|| {
            let mut table = Places::with_capacity_and_hasher(needed, self.hashed.hasher().clone());
            self.hashed.iter().for_each(|(key, place)| _ = table.insert(*key, *place));
            table
        })
    }

    /// Installs the result of [`KeyMap::grown_table`], and returns the old table.
    pub fn replace_table(&mut self, table: Places) -> Places {
        assert_eq!(table.len(), self.hashed.len(), "no key is added while the table is copied");
        std::mem::replace(&mut self.hashed, table)
    }
}
