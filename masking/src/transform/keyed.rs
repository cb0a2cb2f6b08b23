//! HMAC-SHA256, AES in counter mode, and the permutation FF1 of NIST SP 800-38G, each with its own derived key.
//! All results also depend on the scope, which stands for the mapping of a column or of a JSON path (M12).

use std::collections::HashMap;

use aes::{
    Aes128Enc,
    cipher::{BlockCipherEncrypt, KeyInit},
};
use fpe::ff1::{FF1, NumeralString, Operations};
use ring::hmac;

/// FF1 requires at least a million values.
const MIN_BITS: u32 = 20;
/// Smaller sets are permuted by a table, because most results of FF1 would lie outside them.
const MAX_TABLE: u128 = 1 << 17;
/// Bounds the memory of the tables.
const MAX_TABLE_ENTRIES: usize = 4 << 20;
/// The rounds of `shuffle` are this number, and six for each bit of the size.
const BASE_ROUNDS: u32 = 48;

pub struct Keyed {
    /// Zero is the mapping that all columns share in version 1 of the rules.
    pub scope: u128,
    mac: hmac::Key,
    cipher: Aes128Enc,
    ff1: FF1<Aes128Enc>,
    /// By size of the set.
    tables: HashMap<u128, Vec<u32>>,
}

fn hash(key: &hmac::Key, scope: u128, purpose: &str, value: &[u8]) -> u128 {
    let mut context = hmac::Context::with_key(key);
    if scope != 0 {
        context.update(b"\x01");
        context.update(&scope.to_be_bytes());
    }
    [purpose.as_bytes(), b"\0", value].iter().for_each(|part| context.update(part));
    u128::from_be_bytes(*context.sign().as_ref().first_chunk().expect("the tag has 32 bytes"))
}

fn encrypt(cipher: &Aes128Enc, value: u128) -> u128 {
    let mut block = value.to_be_bytes().into();
    cipher.encrypt_block(&mut block);
    u128::from_be_bytes(block.into())
}

/// Different scopes get unrelated tweaks, and the shared one keeps its own.
fn scoped_tweak(cipher: &Aes128Enc, scope: u128, tweak: u128) -> u128 {
    if scope == 0 { tweak } else { encrypt(cipher, scope) ^ tweak }
}

impl Keyed {
    pub fn new(key: &[u8]) -> Self {
        let mac = hmac::Key::new(hmac::HMAC_SHA256, key);
        let [counter, permutation] =
            ["counter key", "permutation key"].map(|name| hash(&mac, 0, name, b"").to_be_bytes());
        let ff1 = FF1::new(&permutation, 2).expect("2 is a valid radix");
        Self { scope: 0, mac, cipher: Aes128Enc::new(&counter.into()), ff1, tables: HashMap::new() }
    }

    pub fn hash(&self, purpose: &str, value: &[u8]) -> u128 {
        hash(&self.mac, self.scope, purpose, value)
    }

    /// The same in every scope.
    pub fn constant(&self, purpose: &str) -> u128 {
        hash(&self.mac, 0, purpose, b"")
    }

    /// A scope that is independent of the current one, unless that is the shared one.
    pub fn inner_scope(&self, purpose: &str, name: &[u8]) -> u128 {
        if self.scope == 0 { 0 } else { self.hash(purpose, name) }
    }

    pub fn numbers(&self, seed: u128) -> Numbers<'_> {
        Numbers { cipher: &self.cipher, counter: seed, block: 0, remaining: 0 }
    }

    /// A permutation of `0..size`. In the shared scope, only large sets depend on the tweak.
    pub fn permute(&mut self, value: u128, size: u128, tweak: u128) -> u128 {
        if size <= MAX_TABLE && self.scope != 0 {
            let seed = self.hash("shuffle", [size, tweak].map(u128::to_be_bytes).as_flattened());
            return self.shuffle(value as u64, size as u64, seed).into();
        }
        let tweak = &scoped_tweak(&self.cipher, self.scope, tweak).to_be_bytes();
        if size <= MAX_TABLE {
            if !self.tables.contains_key(&size) {
                self.add_table(size);
            }
            return self.tables[&size][value as usize].into();
        }
        let mut bits = Bits { value, count: ((size - 1).ilog2() + 1).max(MIN_BITS) as usize };
        loop {
            bits = self.ff1.encrypt(tweak, &bits).expect("there are enough bits");
            if bits.value < size {
                return bits.value;
            }
        }
    }

    /// The swap-or-not shuffle of Hoang, Morris and Rogaway. Tables for all columns would need too much memory.
    fn shuffle(&self, mut value: u64, size: u64, seed: u128) -> u64 {
        let random =
            |round: u32, input: u64| encrypt(&self.cipher, seed ^ (u128::from(round) << 64 | u128::from(input)));
        for round in 0..BASE_ROUNDS + 6 * size.ilog2() {
            let partner = (random(round, u64::MAX) as u64 % size + size - value) % size;
            if random(round, value.max(partner)) & 1 == 1 {
                value = partner;
            }
        }
        value
    }

    fn add_table(&mut self, size: u128) {
        if self.tables.values().map(Vec::len).sum::<usize>() > MAX_TABLE_ENTRIES {
            self.tables.clear();
        }
        let (seed, mut table) = (self.hash("table", &size.to_be_bytes()), Vec::from_iter(0..size as u32));
        table.sort_by_cached_key(|value| encrypt(&self.cipher, seed ^ u128::from(*value)));
        self.tables.insert(size, table);
    }
}

/// A sequence of pseudorandom numbers.
pub struct Numbers<'a> {
    cipher: &'a Aes128Enc,
    counter: u128,
    block: u128,
    remaining: u8,
}

impl Numbers<'_> {
    /// The bound must be small compared with 65,536.
    pub fn below(&mut self, bound: usize) -> usize {
        if self.remaining == 0 {
            self.counter = self.counter.wrapping_add(1);
            (self.block, self.remaining) = (encrypt(self.cipher, self.counter), 8);
        }
        let number = usize::from(self.block as u16);
        (self.block, self.remaining) = (self.block >> 16, self.remaining - 1);
        (number * bound) >> 16
    }

    /// For a bound of up to 65,536.
    pub fn below_large(&mut self, bound: usize) -> usize {
        ((self.below(1 << 16) << 16 | self.below(1 << 16)) * bound) >> 32
    }
}

/// A binary string for FF1, whose own types allocate big integers in each round.
struct Bits {
    value: u128,
    count: usize,
}

impl Bits {
    fn truncated(value: u128, count: usize) -> Self {
        Self { value: value & ((1 << count) - 1), count }
    }
}

fn from_bytes(bytes: impl Iterator<Item = u8>) -> u128 {
    bytes.fold(0, |sum, byte| sum << 8 | u128::from(byte))
}

/// The last bytes of an array.
struct Tail([u8; 16], usize);

impl AsRef<[u8]> for Tail {
    fn as_ref(&self) -> &[u8] {
        &self.0[16 - self.1..]
    }
}

impl NumeralString for Bits {
    type Ops = Self;

    fn is_valid(&self, radix: u32) -> bool {
        radix == 2
    }

    fn numeral_count(&self) -> usize {
        self.count
    }

    fn split(&self) -> (Self, Self) {
        let low = self.count.div_ceil(2);
        (Self::truncated(self.value >> low, self.count - low), Self::truncated(self.value, low))
    }

    fn concat(high: Self, low: Self) -> Self {
        Self { value: high.value << low.count | low.value, count: high.count + low.count }
    }
}

impl Operations for Bits {
    type Bytes = Tail;

    fn numeral_count(&self) -> usize {
        self.count
    }

    fn to_be_bytes(&self, _radix: u32, length: usize) -> Tail {
        Tail(self.value.to_be_bytes(), length)
    }

    fn add_mod_exp(self, other: impl Iterator<Item = u8>, _radix: u32, count: usize) -> Self {
        Self::truncated(self.value.wrapping_add(from_bytes(other)), count)
    }

    fn sub_mod_exp(self, other: impl Iterator<Item = u8>, _radix: u32, count: usize) -> Self {
        Self::truncated(self.value.wrapping_sub(from_bytes(other)), count)
    }
}
