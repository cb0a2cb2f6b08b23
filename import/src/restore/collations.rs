//! Replaces the collations whose locale the host lacks with those of ICU.

use anyhow::Context;

use super::{Restore, execute::attempt};
use crate::{
    locale::{Locale, ROOT, icu_tag},
    sql::{identifier, literal, statement::Statement},
    wire,
};

const INVALID_PARAMETER_VALUE: &str = "22023";

fn definition(tag: &str) -> String {
    format!("(provider = icu, locale = {})", literal(tag))
}

impl Restore<'_> {
    fn note_collation(&self, name: &str, tag: &str) {
        let reason = "the host lacks the locale of this collation; ICU is used instead, so the sort order can differ";
        self.target.report.note(reason, &format!("{name}: {tag}"));
    }

    /// Creates the built-in collations that a statement uses and that the target lacks, and makes the statement use
    /// them. They go to the schema `public`, because dumps and upgrades would lose them in `pg_catalog`.
    pub(super) fn supply_collations(&mut self, statement: &mut Statement) -> anyhow::Result<()> {
        if !statement.starts_with_any(&["CREATE", "ALTER"]) {
            return Ok(());
        }
        let keyword = if statement.starts_with("CREATE COLLATION") { "FROM" } else { "COLLATE" };
        for index in 1..statement.tokens.len() {
            let is_qualified = statement.has_at(index + 1, ".");
            if !statement.has_at(index - 1, keyword) || is_qualified && statement.value(index) != "pg_catalog" {
                continue;
            }
            let name = statement.value(if is_qualified { index + 2 } else { index });
            let Some(tag) = icu_tag(&name) else { continue };
            let written = format!("{}{}", if is_qualified { "pg_catalog." } else { "" }, identifier(&name));
            let lookup = format!("SELECT WHERE pg_catalog.to_regcollation({}) IS NULL", literal(&written));
            if !name.is_ascii() || !self.session()?.exists(&lookup)? {
                continue;
            }
            let substitute = format!("public.{}", identifier(&name));
            self.create_collation(&substitute, &tag).with_context(|| {
                format!("could not replace the collation {name:?}; hint: install its locale on the host")
            })?;
            statement.replace(index, if is_qualified { "public" } else { &substitute });
        }
        Ok(())
    }

    fn create_collation(&mut self, name: &str, tag: &str) -> anyhow::Result<()> {
        let mut sql = format!("CREATE COLLATION IF NOT EXISTS {name} {}", definition(tag));
        if self.has_set_role {
            let [role] = self.session()?.row("SELECT current_user")?;
            sql = format!("RESET ROLE; {sql}; SET ROLE {}", identifier(&role));
        }
        self.session()?.execute(sql)?;
        self.note_collation(name, tag);
        Ok(())
    }

    /// Runs a `CREATE COLLATION` that names a locale of the operating system. Returns false for any other statement,
    /// and after an error that ICU cannot resolve.
    pub(super) fn define_collation(&mut self, statement: &Statement) -> anyhow::Result<bool> {
        if !statement.starts_with("CREATE COLLATION") {
            return Ok(false);
        }
        let options = Locale::parse(statement);
        let is_libc = statement.find("provider =").is_none_or(|index| statement.value(index + 2) == "libc");
        let (Some(locale), Some(list), true) = (options.collate(), statement.find("("), is_libc) else {
            return Ok(false);
        };
        match attempt(self.session()?, &statement.text) {
            Err(error) if wire::has_code(&error, &[INVALID_PARAMETER_VALUE]) => {}
            outcome => return Ok(outcome.is_ok()),
        }
        let tag = icu_tag(locale).unwrap_or_else(|| ROOT.into());
        let head = &statement.text[..statement.tokens[list].start];
        self.session()?.execute([head, definition(&tag).as_bytes()].concat())?;
        self.note_collation(&statement.qualified_name(statement.subject().unwrap_or(2)), &tag);
        Ok(true)
    }
}
