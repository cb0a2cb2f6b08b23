//! Lets owners of databases, who are no superusers, create an extension.
//!
//! PostgreSQL runs the scripts of a trusted extension with a superuser's rights, and asks of their authors that nothing in them can be captured by what stands in
//! the schema: not all have written them so. Therefore each begins with a look at what its owner has made there (`guard.sql`).

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use crate::{
    files::{extension_name, provided},
    recipes,
};

const GUARD: &str = include_str!("guard.sql");

/// Leaves only the reviewed extensions of a package trusted. Others may rely on table privileges that owners bypass.
pub fn review(staged: &Path, files: &[PathBuf]) -> io::Result<()> {
    let controls = files.iter().filter(|file| file.extension().is_some_and(|end| end == "control"));
    for path in controls.map(|file| staged.join(file)).filter(|path| !path.is_symlink()) {
        fs::write(&path, [&fs::read(&path)?[..], b"\ntrusted = false\n"].concat())?;
    }
    let versions = provided(staged, files);
    trust(staged, files, |name| recipes::providing(name).is_some_and(|recipe| !recipe.is_outdated(&versions)))
}

/// Marks the extensions among these files, which lie below `staged`, as trusted, and guards their scripts.
pub fn trust(staged: &Path, files: &[PathBuf], is_meant: impl Fn(&str) -> bool) -> io::Result<()> {
    for control in files {
        let Some(name) = extension_name(control).filter(|name| is_meant(name)) else { continue };
        let path = staged.join(control);
        let text = fs::read_to_string(&path)?;
        fs::write(&path, format!("{}\ntrusted = true\n", text.trim_end()))?;
        let of_it = |file: &&PathBuf| {
            let file = file.file_name().and_then(|file| file.to_str()).unwrap_or_default();
            file.strip_prefix(name).is_some_and(|rest| rest.starts_with("--") && rest.ends_with(".sql"))
        };
        for script in files.iter().filter(of_it) {
            let path = staged.join(script);
            // Others lead to the same script.
            if path.is_symlink() {
                continue;
            }
            let script = fs::read(&path)?;
            fs::write(&path, [guard(&String::from_utf8_lossy(&script)).as_bytes(), &script].concat())?;
        }
    }
    Ok(())
}

/// What stands before a script.
fn guard(script: &str) -> String {
    let names: Vec<String> = called(script).into_iter().map(|name| format!("\"{name}\"")).collect();
    let symbols: BTreeSet<&str> = script.split(|c: char| !"+-*/<>=~!@#%^&|`?".contains(c)).collect();
    // Key words such as LIKE and BETWEEN also call operators.
    let operators = symbols.into_iter().chain(["<>", "<=", ">=", "!~~*", "!~*"]).collect::<Vec<_>>().join(" ");
    GUARD.replace("OPERATORS", &operators).replace("CALLED", &names.join(","))
}

/// Names with an opening parenthesis behind them, as they are written and in small letters: all that a script can call, and some more.
fn called(script: &str) -> BTreeSet<String> {
    let (mut names, mut word, mut goes_on, mut rest) = (BTreeSet::new(), String::new(), false, script);
    while let Some(next) = rest.chars().next() {
        let comment = match rest {
            _ if rest.starts_with("--") => rest.find(['\n', '\r']).unwrap_or(rest.len()),
            _ if rest.starts_with("/*") => rest.find("*/").map_or(rest.len(), |end| end + 2),
            _ => 0,
        };
        rest = &rest[comment.max(next.len_utf8())..];
        let is_word = comment == 0 && (next.is_alphanumeric() || next == '_');
        match next {
            _ if is_word => {
                if !goes_on {
                    word.clear();
                }
                word.push(next);
            }
            _ if comment > 0 || next.is_whitespace() || next == '"' => {}
            '(' if !word.is_empty() => names.extend([word.to_lowercase(), std::mem::take(&mut word)]),
            _ => word.clear(),
        }
        goes_on = is_word;
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_script_calls_is_found() {
        let script =
            "-- not(this)\nCREATE FUNCTION Shout(text) RETURNS int AS $$ SELECT length ($1) $$; /* nor(that) */
            SELECT pg_catalog.upper('x'), a + b, \"Own\"(1), ä(2), 3 * (4), now\n(), now /* well */ ();";
        let found: Vec<String> = called(script).into_iter().collect();
        assert_eq!(found, ["Own", "Shout", "length", "now", "own", "shout", "upper", "ä"]);
        assert!(called("-- a\rSELECT abs(1)").contains("abs"));
        assert!(guard("SELECT now(), abs(1)").contains(r#"'{"abs","now"}'"#));
    }
}
