//! Permutes a value among those with the same length and character classes, so unique values remain unique.

use std::{collections::HashMap, net::IpAddr, ops::RangeInclusive};

use super::Masker;

/// A digit, and the largest digit of its position.
type Digit = [u16; 2];

/// The scripts that extend over several blocks of 256 code points. Each part of a script has one length in UTF-8, and
/// Latin-1 stays apart, so that a result fits wherever the original did.
#[expect(clippy::single_range_in_vec_init, reason = "these are lists of ranges")]
const SCRIPTS: [&[RangeInclusive<u32>]; 16] = [
    &[0x100..=0x2af],                                     // Latin
    &[0x1e00..=0x1eff, 0x2c60..=0x2c7f, 0xa720..=0xa7ff], // Latin
    &[0x370..=0x3ff],                                     // Greek
    &[0x400..=0x52f],                                     // Cyrillic
    &[0x530..=0x58f],                                     // Armenian
    &[0x590..=0x5ff],                                     // Hebrew
    &[0x600..=0x6ff, 0x750..=0x77f],                      // Arabic
    &[0x1200..=0x139f, 0x2d80..=0x2ddf],                  // Ethiopic
    &[0x1400..=0x167f, 0x18b0..=0x18ff],                  // Canadian syllabics
    &[0x3400..=0x4dbf, 0x4e00..=0x9fff],                  // Han
    &[0xf900..=0xfaff],                                   // Han, compatibility forms
    &[0x2_0000..=0x2_ffff],                               // Han
    &[0x3_0000..=0x3_ffff],                               // Han
    &[0xa000..=0xa48f],                                   // Yi
    &[0xac00..=0xd7a3],                                   // Hangul
    &[0xfb50..=0xfdff, 0xfe70..=0xfeff],                  // Arabic, presentation forms
];

/// The letters and digits outside ASCII, by class and by script, or else by block.
#[derive(Default)]
pub struct Alphabets(HashMap<(Result<usize, u32>, u8), Vec<char>>);

fn script(letter: char) -> Result<usize, u32> {
    let point = u32::from(letter);
    SCRIPTS.iter().position(|ranges| ranges.iter().any(|range| range.contains(&point))).ok_or(point & !0xff)
}

fn class(letter: char) -> Option<u8> {
    let classes = [letter.is_uppercase(), letter.is_lowercase(), letter.is_numeric(), letter.is_alphabetic()];
    (0..).zip(classes).find(|(_, is_member)| *is_member).map(|(class, _)| class)
}

impl Alphabets {
    fn of(&mut self, letter: char) -> Option<&[char]> {
        let key = (script(letter), class(letter)?);
        Some(self.0.entry(key).or_insert_with(|| {
            let block = |first: u32| first.max(0x80)..=first + 0xff;
            let ranges = key.0.map_or_else(|first| vec![block(first)], |at| SCRIPTS[at].to_vec());
            let letters = ranges.into_iter().flatten().filter_map(char::from_u32);
            letters.filter(|one| (script(*one), class(*one)) == (key.0, Some(key.1))).collect()
        }))
    }

    /// Replaces each letter and digit with the one at the position in its alphabet that `replace` returns. ASCII
    /// letters have the same position in both cases, which keeps an index on `lower()` unique.
    fn map(&mut self, text: &[u8], mut replace: impl FnMut(Digit) -> u16) -> Vec<u8> {
        let mut output = Vec::with_capacity(text.len());
        for chunk in text.utf8_chunks() {
            for mut letter in chunk.valid().chars() {
                let mut within =
                    |first: u8, last: u8| first + replace([letter as u8 - first, last - first].map(u16::from)) as u8;
                match letter {
                    'a'..='z' => output.push(within(b'a', b'z')),
                    'A'..='Z' => output.push(within(b'A', b'Z')),
                    '0'..='9' => output.push(within(b'0', b'9')),
                    '\0'..='\x7f' => output.push(letter as u8),
                    _ => {
                        if let Some(all) = self.of(letter) {
                            let digit = [all.partition_point(|one| *one < letter), all.len() - 1].map(|at| at as u16);
                            letter = all[usize::from(replace(digit))];
                        }
                        output.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                }
            }
            // Only an SQL_ASCII database has these.
            output.extend(chunk.invalid().iter().map(|byte| 0x80 + replace([u16::from(byte - 0x80), 0x7f]) as u8));
        }
        output
    }
}

/// The digits of a small alphabet have one byte each.
fn bytes_of(digits: &[Digit]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(2 * digits.len());
    for [digit, max] in digits {
        bytes.extend([*digit as u8, *max as u8]);
        if *max > 0xff {
            bytes.extend([(digit >> 8) as u8, (max >> 8) as u8]);
        }
    }
    bytes
}

impl Masker {
    /// FF1 permutes the first digits, with a hash of the others as its tweak. Its result then selects the key stream
    /// for the others. Both steps are reversible, and each digit depends on all digits.
    fn permute_digits(&mut self, digits: &mut [Digit]) {
        let (mut value, mut size, mut count) = (0, 1_u128, 0);
        while let Some([digit, max]) = digits.get(count).filter(|_| size < 1 << 112) {
            let radix = u128::from(*max) + 1;
            (value, size, count) = (value * radix + u128::from(*digit), size * radix, count + 1);
        }
        let (head, tail) = digits.split_at_mut(count);
        let tweak = if tail.is_empty() { size } else { self.keyed.hash("tweak", &bytes_of(tail)) };
        value = self.keyed.permute(value, size, tweak);
        if !tail.is_empty() {
            let mut numbers = self.keyed.numbers(self.keyed.hash("stream", &value.to_be_bytes()));
            for [digit, max] in tail {
                let radix = usize::from(*max) + 1;
                let sum =
                    usize::from(*digit) + if radix > 256 { numbers.below_large(radix) } else { numbers.below(radix) };
                *digit = sum.checked_sub(radix).unwrap_or(sum) as u16;
            }
        }
        for [digit, max] in head.iter_mut().rev() {
            let radix = u128::from(*max) + 1;
            (*digit, value) = ((value % radix) as u16, value / radix);
        }
    }

    pub(super) fn scramble_text(&mut self, text: &[u8]) -> Vec<u8> {
        let mut digits = Vec::with_capacity(text.len());
        self.alphabets.map(text, |digit| {
            digits.push(digit);
            0
        });
        self.permute_digits(&mut digits);
        let mut digits = digits.into_iter();
        self.alphabets.map(text, |_| digits.next().expect("both passes read the same text")[0])
    }

    pub(super) fn scramble_bytes(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut digits: Vec<Digit> = bytes.iter().map(|byte| [*byte, u8::MAX].map(u16::from)).collect();
        self.permute_digits(&mut digits);
        digits.into_iter().map(|[byte, _]| byte as u8).collect()
    }

    /// Keeps the sign and the order of magnitude. An integer fits into the same types as before.
    pub(super) fn scramble_number(&mut self, text: &str) -> String {
        let (sign, rest) = text.split_at(usize::from(text.starts_with('-')));
        if let Ok(number @ 1..) = rest.parse::<u64>().map(u128::from) {
            let power = 10_u128.pow(number.ilog10());
            let limits = [15, 31, 63].map(|bits| (1 << bits) + sign.len() as u128).into_iter().chain([1 << 64]);
            let start = limits.clone().filter(|limit| *limit <= number).fold(power, u128::max);
            let end = limits.filter(|limit| *limit > number).fold(10 * power, u128::min);
            return format!("{sign}{}", start + self.keyed.permute(number - start, end - start, start));
        }
        let mut bytes = text.as_bytes().to_vec();
        let mantissa = bytes.iter_mut().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let places: Vec<_> = mantissa.filter(|byte| byte.is_ascii_digit()).skip_while(|byte| **byte == b'0').collect();
        let lowest = |at: usize| if at == 0 { b'1' } else { b'0' };
        let digits =
            places.iter().enumerate().map(|(at, byte)| [**byte - lowest(at), b'9' - lowest(at)].map(u16::from));
        let mut digits: Vec<Digit> = digits.collect();
        self.permute_digits(&mut digits);
        places.into_iter().enumerate().for_each(|(at, byte)| *byte = lowest(at) + digits[at][0] as u8);
        String::from_utf8_lossy(&bytes).into_owned()
    }

    pub(super) fn scramble_address(&mut self, text: &str) -> Option<String> {
        let (address, prefix) = text.split_at(text.find('/').unwrap_or(text.len()));
        let masked = match address.parse().ok()? {
            IpAddr::V4(address) => IpAddr::from(<[u8; 4]>::try_from(self.scramble_bytes(&address.octets())).ok()?),
            IpAddr::V6(address) => IpAddr::from(<[u8; 16]>::try_from(self.scramble_bytes(&address.octets())).ok()?),
        };
        Some(format!("{masked}{prefix}"))
    }
}
