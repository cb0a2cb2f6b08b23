//! Generates replacements from pseudorandom numbers.

use std::sync::LazyLock;

use super::keyed::Numbers;
use crate::rules::Rule;

type Words = LazyLock<Vec<&'static str>>;

static FIRST_NAMES: Words = Words::new(|| {
    "Ada Ahmed Aiko Alex Amara Amir Ana Arjun Ben Bianca Carlos Chen Clara Dana Daniel Diego Elena Eli Emma Erik Fatima \
     Felix Grace Hana Hugo Ines Ivan Jamal Jin Jonas Julia Kai Kofi Lars Layla Leo Lina Luca Maya Mei Mila Nadia Nico \
     Noah Nora Olga Omar Oscar Paula Priya Rafael Ravi Rosa Sam Sara Sofia Tariq Tess Theo Uma Vera Wei Yusuf Zoe"
        .split(' ')
        .collect()
});
static LAST_NAMES: Words = Words::new(|| {
    "Adams Ali Baker Becker Berg Brown Castro Clark Cohen Costa Das Diaz Dubois Evans Fischer Garcia Gomez Green Gupta \
     Hall Hansen Hassan Ito Jensen Jones Kaya Khan Kim Kovacs Kumar Lee Lim Lopez Martin Mendes Meyer Moreau Murphy \
     Nguyen Novak Okafor Olsen Park Patel Petrov Popov Reyes Rossi Santos Sato Shah Silva Singh Smith Suzuki Tanaka \
     Taylor Torres Tran Wang Weber Wilson Young Zhang"
        .split(' ')
        .collect()
});
static STREETS: Words = Words::new(|| {
    "Ash Birch Bridge Castle Cedar Church Elm Garden Harbor Hill Lake Maple Market Mill Oak River".split(' ').collect()
});
static PROSE: Words = Words::new(|| {
    "about after again along another answer around autumn because before between bright change common country current \
     during early evening every family field follow forest friend further garden gentle harbor however island journey \
     language letter light little market meadow moment morning mountain number often order paper picture question quiet \
     river season simple small station story summer table the through together travel under village water window"
        .split(' ')
        .collect()
});

/// The greatest length of a rule's results, if it does not depend on the value.
pub fn max_chars(rule: &Rule) -> Option<usize> {
    match rule {
        Rule::FirstName => Some(6),
        Rule::LastName => Some(7),
        Rule::Name => Some(14),
        Rule::Address => Some(17),
        Rule::Email => Some(32),
        Rule::Uuid => Some(36),
        _ => None,
    }
}

/// Returns none for a rule that generates nothing.
pub fn generate(rule: &Rule, value: &[u8], mut numbers: Numbers<'_>) -> Option<String> {
    let mut pick = |words: &[&'static str]| words[numbers.below(words.len())];
    Some(match rule {
        Rule::FirstName => pick(&FIRST_NAMES).to_owned(),
        Rule::LastName => pick(&LAST_NAMES).to_owned(),
        Rule::Name => [pick(&FIRST_NAMES), pick(&LAST_NAMES)].join(" "),
        Rule::Address => {
            let (street, kind) = (pick(&STREETS), pick(&["Street", "Road", "Avenue", "Lane"]));
            format!("{} {street} {kind}", 1 + numbers.below(999))
        }
        // With 73 bits, a billion addresses contain a duplicate with a probability below 0.01%.
        Rule::Email => {
            let mut address = pick(&FIRST_NAMES).to_ascii_lowercase() + ".";
            address.extend((0..13).filter_map(|_| char::from_digit(numbers.below(36) as u32, 36)));
            address + "@example.com"
        }
        Rule::Uuid => {
            let digit = |place| match place {
                'x' => char::from_digit(numbers.below(16) as u32, 16),
                'v' => char::from_digit(8 + numbers.below(4) as u32, 16),
                fixed => Some(fixed),
            };
            "xxxxxxxx-xxxx-4xxx-vxxx-xxxxxxxxxxxx".chars().filter_map(digit).collect()
        }
        Rule::Text => {
            let length = str::from_utf8(value).map_or(value.len(), |text| text.chars().count());
            let mut text = String::with_capacity(length + 16);
            while text.len() < length {
                text.push_str(pick(&PROSE));
                text.push(' ');
            }
            text.truncate(text[..length].trim_end().len());
            text
        }
        _ => return None,
    })
}
