//! Chooses substitutes for the locales that the host lacks. Pure.

use crate::sql::{literal, statement::Statement};

pub const OPTIONS: [&str; 8] =
    ["encoding", "locale_provider", "locale", "lc_collate", "lc_ctype", "icu_locale", "icu_rules", "builtin_locale"];
/// The beginnings of the English locale names of Windows. The first match applies.
const WINDOWS_NAMES: &str = "afrikaans=af,albanian=sq,arabic=ar,armenian=hy,azer=az,basque=eu,belarusian=be,bosnian=bs,\
    bulgarian=bg,catalan=ca,chinese (traditional)=zh-Hant,chinese_taiwan=zh-Hant,chinese=zh,croatian=hr,czech=cs,\
    danish=da,dutch=nl,english=en,estonian=et,faroese=fo,filipino=fil,finnish=fi,french_canada=fr-CA,french=fr,\
    galician=gl,georgian=ka,german=de,greek=el,hebrew=he,hindi=hi,hungarian=hu,icelandic=is,indonesian=id,irish=ga,\
    italian=it,japanese=ja,kazakh=kk,korean=ko,latvian=lv,lithuanian=lt,macedonian=mk,malay_=ms,maltese=mt,\
    mongolian=mn,norwegian=no,persian=fa,polish=pl,portuguese=pt,romanian=ro,russian=ru,serbian (latin)=sr-Latn,\
    serbian=sr,slovak=sk,slovenian=sl,spanish=es,swedish=sv,thai=th,turkish=tr,ukrainian=uk,urdu=ur,uzbek=uz,\
    vietnamese=vi,welsh=cy";
/// ICU's language-neutral order.
pub const ROOT: &str = "und";

/// The ICU language tag for a locale name of Unix or Windows. Returns none for `C`, and for an unknown form.
pub fn icu_tag(name: &str) -> Option<String> {
    let lowercase = name.to_lowercase();
    let mut windows = WINDOWS_NAMES.split(',').filter_map(|entry| entry.split_once('='));
    if let Some((_, tag)) = windows.find(|(start, _)| lowercase.starts_with(start)) {
        return Some(tag.to_owned());
    }
    let tag = name.split(['.', '@']).next()?.trim_end_matches("-x-icu").replace('_', "-");
    let language = tag.split('-').next()?;
    let is_language = (2..=3).contains(&language.len()) && language.bytes().all(|byte| byte.is_ascii_lowercase());
    // The region of a Unix name is in upper case, unlike the second word of a collation such as `ucs_basic`.
    let has_region = name.split_once('_').is_none_or(|(_, rest)| rest.starts_with(char::is_uppercase));
    if !is_language || !has_region {
        return None;
    }
    Some(if name.ends_with("@latin") { format!("{language}-Latn") } else { tag })
}

/// The options of `CREATE DATABASE` or `CREATE COLLATION` that determine the encoding and the sort order.
#[derive(Debug, Clone, Default)]
pub struct Locale(Vec<(&'static str, String)>);

impl Locale {
    pub fn parse(statement: &Statement) -> Self {
        let value = |index: usize| statement.value(index + if statement.has_at(index + 1, "=") { 2 } else { 1 });
        let option = |name| Some((name, value((3..statement.tokens.len()).find(|at| statement.has_at(*at, name))?)));
        Self(OPTIONS.into_iter().filter_map(option).collect())
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(option, _)| *option == name).map(|(_, value)| value.as_str())
    }

    /// The operating system's locale for the sort order.
    pub fn collate(&self) -> Option<&str> {
        self.get("lc_collate").or(self.get("locale"))
    }

    pub fn sql(&self) -> String {
        self.0.iter().map(|(name, value)| format!(" {name} {}", literal(value))).collect()
    }

    /// Keeps the encoding, and replaces all other options.
    fn with(&self, options: &[(&'static str, &str)]) -> Self {
        let encoding = ("encoding", self.get("encoding").unwrap_or("UTF8"));
        Self([encoding].iter().chain(options).map(|(name, value)| (*name, (*value).to_owned())).collect())
    }

    /// The same sort order, without a language of the operating system. `C.UTF-8` is tried first, because text search
    /// and trigrams recognize no letter outside ASCII if `LC_CTYPE` is `C`.
    fn portable(&self, order: &[(&'static str, &str)]) -> [Self; 2] {
        ["C.UTF-8", "C"].map(|ctype| self.with(&[order, &[("lc_collate", "C"), ("lc_ctype", ctype)]].concat()))
    }

    fn icu(&self, tag: &str) -> [Self; 2] {
        self.portable(&[("locale_provider", "icu"), ("icu_locale", tag)])
    }

    /// The locale itself, followed by substitutes for a host that does not have it.
    pub fn candidates(&self) -> Vec<Self> {
        let mut all = vec![self.clone()];
        let Some(collate) = self.collate() else { return all };
        let provider = self.get("locale_provider");
        // Before version 15, dumps name no provider, and that of the target's template is not libc.
        all[0].0.extend(provider.is_none().then(|| ("locale_provider", "libc".into())));
        match provider {
            Some("icu") => {
                let mut order = vec![("locale_provider", "icu")];
                order.push(("icu_locale", self.get("icu_locale").unwrap_or(collate)));
                order.extend(self.get("icu_rules").map(|rules| ("icu_rules", rules)));
                all.extend(self.portable(&order).into_iter().chain(self.icu(ROOT)));
            }
            Some("builtin") => {
                let name = self.get("builtin_locale").unwrap_or(collate);
                all.extend(self.portable(&[("locale_provider", "builtin"), ("builtin_locale", name)]));
            }
            _ if matches!(collate.split('.').next(), Some("C" | "POSIX")) => {}
            _ => all.extend(icu_tag(collate).iter().flat_map(|tag| self.icu(tag)).chain(self.icu(ROOT))),
        }
        all.extend(self.portable(&[("locale_provider", "libc")]));
        all
    }

    /// The candidates for a locale that the user has chosen. None of them sorts by another language.
    pub fn candidates_named(&self, name: &str) -> Vec<Self> {
        let tag = icu_tag(name);
        let native =
            (tag.as_deref() != Some(name)).then(|| self.with(&[("locale_provider", "libc"), ("locale", name)]));
        native.into_iter().chain(tag.iter().flat_map(|tag| self.icu(tag))).collect()
    }

    /// Describes the effects of using this locale as a substitute.
    pub fn effects(&self) -> String {
        let order = match self.get("icu_locale") {
            Some(tag) => format!("ICU {tag}"),
            None => format!("the locale {}", self.get("builtin_locale").unwrap_or("C")),
        };
        let search = if self.get("lc_ctype") == Some("C") { ", and text search recognizes only ASCII" } else { "" };
        format!("{order} is used instead, so the sort order can differ{search}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn locale_names_of_unix_and_windows_become_language_tags() {
        for (name, tag) in [
            ("en_US.UTF-8", "en-US"),
            ("de_DE@euro", "de-DE"),
            ("sr_RS.utf8@latin", "sr-Latn"),
            ("sv-SE-x-icu", "sv-SE"),
            ("Swedish_Sweden.1252", "sv"),
            ("Norwegian (Bokmål)_Norway.1252", "no"),
            ("Chinese (Traditional)_Taiwan.950", "zh-Hant"),
        ] {
            assert_eq!(icu_tag(name).as_deref(), Some(tag));
        }
        for name in ["C", "C.UTF-8", "POSIX", "default", "ucs_basic", "pg_c_utf8", "Unknown_Land.1252", ""] {
            assert_eq!(icu_tag(name), None, "{name}");
        }
    }
}
