//! Permutes a value among those with the same length and character classes, so unique values remain unique.

use std::{collections::HashMap, net::IpAddr};

use super::Masker;

/// A digit, and the largest digit of its position.
type Digit = [u8; 2];

/// The letters and digits outside ASCII, by block of 256 code points and by class.
#[derive(Default)]
pub struct Alphabets(HashMap<(u32, u8), Vec<char>>);

fn class(letter: char) -> Option<u8> {
    let classes = [letter.is_uppercase(), letter.is_lowercase(), letter.is_numeric(), letter.is_alphabetic()];
    (0..).zip(classes).find(|(_, is_member)| *is_member).map(|(class, _)| class)
}

impl Alphabets {
    fn of(&mut self, letter: char) -> Option<&[char]> {
        let (first, own) = (u32::from(letter) & !0xff, class(letter)?);
        let block = (first.max(0x80)..=first + 0xff).filter_map(char::from_u32);
        Some(self.0.entry((first, own)).or_insert_with(|| block.filter(|one| class(*one) == Some(own)).collect()))
    }

    /// Replaces each letter and digit with the one at the position in its alphabet that `replace` returns. ASCII
    /// letters have the same position in both cases, which keeps an index on `lower()` unique.
    fn map(&mut self, text: &[u8], mut replace: impl FnMut(Digit) -> u8) -> Vec<u8> {
        let mut output = Vec::with_capacity(text.len());
        for chunk in text.utf8_chunks() {
            for mut letter in chunk.valid().chars() {
                let mut within = |first: u8, last: u8| first + replace([letter as u8 - first, last - first]);
                match letter {
                    'a'..='z' => output.push(within(b'a', b'z')),
                    'A'..='Z' => output.push(within(b'A', b'Z')),
                    '0'..='9' => output.push(within(b'0', b'9')),
                    '\0'..='\x7f' => output.push(letter as u8),
                    _ => {
                        if let Some(all) = self.of(letter) {
                            let digit = [all.partition_point(|one| *one < letter), all.len() - 1].map(|at| at as u8);
                            letter = all[usize::from(replace(digit))];
                        }
                        output.extend(letter.encode_utf8(&mut [0; 4]).as_bytes());
                    }
                }
            }
            // Only an SQL_ASCII database has these.
            output.extend(chunk.invalid().iter().map(|byte| 0x80 + replace([byte - 0x80, 0x7f])));
        }
        output
    }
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
        let tweak = if tail.is_empty() { size } else { self.keyed.hash("tweak", tail.as_flattened()) };
        value = self.keyed.permute(value, size, &tweak.to_be_bytes());
        if !tail.is_empty() {
            let mut numbers = self.keyed.numbers(self.keyed.hash("stream", &value.to_be_bytes()));
            for [digit, max] in tail {
                let radix = usize::from(*max) + 1;
                let sum = usize::from(*digit) + numbers.below(radix);
                *digit = sum.checked_sub(radix).unwrap_or(sum) as u8;
            }
        }
        for [digit, max] in head.iter_mut().rev() {
            let radix = u128::from(*max) + 1;
            (*digit, value) = ((value % radix) as u8, value / radix);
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
        let mut digits: Vec<Digit> = bytes.iter().map(|byte| [*byte, u8::MAX]).collect();
        self.permute_digits(&mut digits);
        digits.into_iter().map(|[byte, _]| byte).collect()
    }

    /// Keeps the sign and the order of magnitude. An integer fits into the same types as before.
    pub(super) fn scramble_number(&mut self, text: &str) -> String {
        let (sign, rest) = text.split_at(usize::from(text.starts_with('-')));
        if let Ok(number @ 1..) = rest.parse::<u64>().map(u128::from) {
            let power = 10_u128.pow(number.ilog10());
            let limits = [15, 31, 63].map(|bits| (1 << bits) + sign.len() as u128).into_iter().chain([1 << 64]);
            let start = limits.clone().filter(|limit| *limit <= number).fold(power, u128::max);
            let end = limits.filter(|limit| *limit > number).fold(10 * power, u128::min);
            return format!("{sign}{}", start + self.keyed.permute(number - start, end - start, &start.to_be_bytes()));
        }
        let mut bytes = text.as_bytes().to_vec();
        let mantissa = bytes.iter_mut().take_while(|byte| !byte.eq_ignore_ascii_case(&b'e'));
        let places: Vec<_> = mantissa.filter(|byte| byte.is_ascii_digit()).skip_while(|byte| **byte == b'0').collect();
        let lowest = |at: usize| if at == 0 { b'1' } else { b'0' };
        let digits = places.iter().enumerate().map(|(at, byte)| [**byte - lowest(at), b'9' - lowest(at)]);
        let mut digits: Vec<Digit> = digits.collect();
        self.permute_digits(&mut digits);
        places.into_iter().enumerate().for_each(|(at, byte)| *byte = lowest(at) + digits[at][0]);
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
