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
