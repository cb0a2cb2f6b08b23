//! A map that is asked for single keys all the time, and for ranges now and then.

use std::collections::{BTreeMap, HashMap};

use crate::keyspace::{Key, KeyRange};

/// Only a new key, and a range, take the way down the tree. Both maps have every key, with its place in `values`.
#[derive(Default)]
pub struct KeyMap<V> {
    hashed: HashMap<Key, u32, ahash::RandomState>,
    ordered: BTreeMap<Key, u32>,
    values: Vec<V>,
}

impl<V: Default> KeyMap<V> {
    pub fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    pub fn get(&self, key: &Key) -> Option<&V> {
        self.hashed.get(key).map(|place| &self.values[*place as usize])
    }

    /// Where the value of the key is, for [`KeyMap::at`]. A new key gets an empty one.
    pub fn place(&mut self, key: &Key) -> u32 {
        // Not `entry`, which takes a copy of the key: nearly all keys are there already.
        self.hashed.get(key).copied().unwrap_or_else(|| {
            let place = u32::try_from(self.values.len()).expect("a layer is frozen long before 4 billion keys");
            self.values.push(V::default());
            self.hashed.insert(*key, place);
            self.ordered.insert(*key, place);
            place
        })
    }

    pub fn at(&mut self, place: u32) -> &mut V {
        &mut self.values[place as usize]
    }

    pub fn range(&self, keys: KeyRange) -> impl Iterator<Item = (&Key, &V)> {
        self.ordered.range(keys.start..keys.end).map(|(key, place)| (key, &self.values[*place as usize]))
    }

    pub fn change_range(&mut self, keys: KeyRange, mut change: impl FnMut(&mut V)) {
        self.ordered.range(keys.start..keys.end).for_each(|(_, place)| change(&mut self.values[*place as usize]));
    }
}
