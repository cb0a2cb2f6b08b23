use std::collections::HashSet;

use serde_json::{Value, json};

use super::*;
use crate::rules::Rules;

fn mask(masker: &mut Masker, rule: &Rule, kind: Kind, value: &str) -> String {
    String::from_utf8(masker.value(rule, kind, value.as_bytes()).expect("the value is valid")).expect("UTF-8")
}

#[test]
fn scrambling_keeps_the_shape_and_never_merges_values() {
    let mut masker = Masker::new(b"key");
    let shape = |text: &str| {
        let class = |one: char| (one.is_uppercase(), one.is_numeric(), one.len_utf8(), one.is_alphanumeric());
        Vec::from_iter(text.chars().map(class))
    };
    let long = "a long and constant text, with Ünïcödé and 漢字";
    for pattern in ["#", "A#", "+49 30 #", &format!("{long} #"), &format!("# {long}")] {
        let values = Vec::from_iter((0..3000).map(|number| pattern.replace('#', &number.to_string())));
        let masked = Vec::from_iter(values.iter().map(|value| mask(&mut masker, &Rule::Scramble, Kind::Text, value)));
        assert_eq!(masked.iter().collect::<HashSet<_>>().len(), values.len());
        assert!(values.iter().zip(&masked).all(|(value, masked)| shape(value) == shape(masked)));
        assert!(values.iter().zip(&masked).filter(|(value, masked)| value == masked).count() < 15);
        assert!(masked.iter().all(|text| !text.contains("constant") && !text.contains("Ünïcödé")));
    }
}

#[test]
fn a_scrambled_integer_fits_its_type() {
    let mut masker = Masker::new(b"key");
    let mut scramble = |number: i64| masker.scramble_number(&number.to_string());
    let all = (i16::MIN..=i16::MAX).map(|number| scramble(number.into()).parse().expect("a smallint"));
    assert_eq!(all.collect::<HashSet<i16>>().len(), 1 << 16);
    for distance in 0..100 {
        assert!(
            [i32::MAX - distance, i32::MIN + distance].iter().all(|n| scramble((*n).into()).parse::<i32>().is_ok())
        );
        assert!(scramble(i64::MIN + i64::from(distance)).parse::<i64>().is_ok());
    }
}

#[test]
fn results_depend_on_the_key_and_have_the_declared_length() {
    let [mut one, mut again, mut other] = [b"one", b"one", b"two"].map(|key| Masker::new(key));
    for rule in [Rule::Email, Rule::Name, Rule::FirstName, Rule::LastName, Rule::Address, Rule::Uuid] {
        let all = |masker: &mut Masker| {
            Vec::from_iter((0..5000).map(|number| mask(masker, &rule, Kind::Text, &number.to_string())))
        };
        let masked = all(&mut one);
        assert!(masked == all(&mut again) && masked != all(&mut other));
        assert_eq!(masked.iter().map(String::len).max(), max_chars(&rule));
    }
}

#[test]
fn json_reveals_only_the_named_paths() {
    let text =
        r#"tables."s.t".mask.c.json = { plan = "keep", "plan.by" = "null", "items.sku" = "keep", at = "shift" }"#;
    let rules = Rules::parse(text, "d").expect("valid rules");
    let document = json!({
        "plan": {"tier": 2, "by": "secret"}, "items": [{"sku": "A1", "secret": [1234567.5, true]}],
        "at": "2020-01-01 secret", "secret": {"plan": "secret"},
    });
    let rule = &rules.databases["d"].tables["s.t"].mask["c"];
    let masked = mask(&mut Masker::new(b"key"), rule, Kind::Json, &document.to_string());
    assert!(["secret", "1234567", "true"].iter().all(|value| !masked.contains(value)), "{masked}");
    let masked: Value = serde_json::from_str(&masked).expect("JSON");
    assert_eq!((&masked["plan"], &masked["items"][0]["sku"]), (&json!({"tier": 2, "by": null}), &json!("A1")));
}

#[test]
fn each_scope_has_its_own_permutation() {
    let mut masker = Masker::new(b"key");
    for numbers in [1..10, 100..1000, 10_000_000..10_000_900] {
        let [one, other] = [1, 2].map(|scope| {
            masker.keyed.scope = scope;
            Vec::from_iter(numbers.clone().map(|number| masker.scramble_number(&number.to_string())))
        });
        assert_eq!(one.iter().collect::<HashSet<_>>().len(), numbers.len());
        assert!(one.iter().zip(&other).filter(|(one, other)| one == other).count() < 6);
    }
}

#[test]
fn a_letter_can_become_any_other_of_its_script() {
    let mut masker = Masker::new(b"key");
    for (letter, script) in [('王', '\u{3400}'..='\u{9fff}'), ('김', '\u{ac00}'..='\u{d7a3}')] {
        for prefix in ["", &"a".repeat(40)] {
            let masked = (0..500)
                .map(|number| mask(&mut masker, &Rule::Scramble, Kind::Text, &format!("{number}{prefix}{letter}")));
            let letters = Vec::from_iter(masked.filter_map(|text| text.chars().last()));
            assert!(letters.iter().all(|one| script.contains(one)));
            assert!(letters.iter().map(|one| u32::from(*one) >> 8).collect::<HashSet<_>>().len() > 40);
        }
    }
}

#[test]
fn a_json_path_also_matches_a_key_with_dots() {
    let text = r#"tables."s.t".mask.c.json = { "user.email" = "null", "card" = "null", "a.b" = "null", "*" = "keep" }"#;
    let rules = Rules::parse(text, "d").expect("valid rules");
    let (rule, mut masker) = (&rules.databases["d"].tables["s.t"].mask["c"], Masker::new(b"key"));
    masker.watch_matches();
    let document = json!({"user.email": "secret", "user.id": 7, "card.number": "secret", "card": "secret"});
    let masked: Value =
        serde_json::from_str(&mask(&mut masker, rule, Kind::Json, &document.to_string())).expect("JSON");
    assert_eq!(masked, json!({"user.email": null, "user.id": 7, "card.number": null, "card": null}));
    assert_eq!(
        Vec::from_iter(masker.matches(rule).into_iter().filter(|(_, has_matched)| !has_matched)),
        [("a.b".into(), false)]
    );
}
