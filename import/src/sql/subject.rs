//! Finds the object that a statement creates, fills or describes.

use super::statement::Statement;

/// The words between the verb of a statement and the name of its object.
const KEYWORDS: &str = "AGGREGATE ALL CLASS COLLATION COLUMN CONFIGURATION CONVERSION DICTIONARY DOMAIN EXISTS FAMILY \
    FOREIGN FUNCTION IF INDEX INTO MATERIALIZED NOT ON ONLY OPERATOR OR PARSER PROCEDURE RECURSIVE REPLACE ROUTINE \
    SEARCH SEQUENCE STATISTICS TABLE TEMPLATE TEXT TYPE UNLOGGED VIEW";
/// Objects whose statements name their table after `ON`.
const TABLE_PARTS: [&str; 4] = ["CONSTRAINT", "POLICY", "RULE", "TRIGGER"];

impl Statement {
    /// The first token of the object's name. For a policy, a trigger, a rule or a new index, the object is its table.
    pub fn subject(&self) -> Option<usize> {
        let after = |word, from| (from..self.tokens.len()).find(|index| self.has_at(*index, word)).map(|at| at + 1);
        let kind = if self.has_at(1, "OR REPLACE") { 3 } else { 1 + usize::from(self.starts_with("COMMENT")) };
        let is_part = TABLE_PARTS.iter().any(|part| self.has_at(kind, part)) && !self.starts_with_any(&["COPY", "SET"]);
        let start = match self {
            _ if self.starts_with("CREATE") && self.has_at(kind, "RULE") => after("TO", kind)?,
            _ if is_part || self.starts_with_any(&["CREATE INDEX", "CREATE UNIQUE INDEX"]) => after("ON", kind)?,
            _ if self.starts_with_any(&["GRANT", "REVOKE", "SECURITY LABEL"]) => after("ON", 1)?,
            _ if self.starts_with("ALTER PUBLICATION") && self.has_at(3, "ADD TABLE") => 5,
            _ if self.starts_with("COPY") => return Some(1),
            _ if self.starts_with_any(&["CREATE", "ALTER", "DROP", "COMMENT", "INSERT", "REFRESH"]) => 1,
            _ => return None,
        };
        let is_keyword =
            |index| KEYWORDS.split(' ').any(|word| self.has_at(index, word)) && !self.has_at(index + 1, ".");
        (start..self.tokens.len()).find(|index| !is_keyword(*index))
    }

    /// The string with the sequence's name, in a call of `setval`.
    pub fn sequence(&self) -> Option<usize> {
        let index = if self.starts_with("SELECT pg_catalog . setval (") { 5 } else { 3 };
        let is_call = self.starts_with("SELECT") && self.has_at(index - 2, "setval (");
        (is_call && self.token(index).ends_with(b"'")).then_some(index)
    }

    /// The schema of the statement's object, if the statement names it. Objects that it only refers to do not count.
    pub fn schema(&self) -> Option<String> {
        if let Some(index) = self.sequence() {
            let name = Self::parse(&self.value(index))?;
            return name.has_at(1, ".").then(|| name.value(0));
        }
        if self.starts_with("SELECT * FROM pg_catalog .") {
            return self.find("'schemaname' ,").map(|index| self.value(index + 2));
        }
        let clause = match self {
            _ if self.starts_with("CREATE EXTENSION") => self.find("SCHEMA").map(|index| index + 1),
            _ if self.starts_with_any(&["ALTER DEFAULT PRIVILEGES", "GRANT", "REVOKE", "ALTER PUBLICATION"]) => {
                self.find("IN SCHEMA").map(|index| index + 2)
            }
            _ => None,
        };
        let subject = self.subject();
        let own = subject.filter(|index| self.has_at(*index, "SCHEMA") && !self.has_at(index + 1, ".")).map(|index| {
            let condition = ["IF NOT EXISTS", "IF EXISTS"].into_iter().find(|words| self.has_at(index + 1, words));
            index + 1 + condition.map_or(0, |words| words.split(' ').count())
        });
        match clause.or(own) {
            // A list can also name schemas that are imported.
            Some(index) => (!self.has_at(index + 1, ",")).then(|| self.value(index)),
            None => subject.filter(|index| self.has_at(index + 1, ".")).map(|index| self.value(index)),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::sql::split::tests::statements;

    #[test]
    fn a_statement_belongs_to_the_schema_of_its_object() {
        let inside = r#"CREATE SCHEMA IF NOT EXISTS "s"; ALTER SCHEMA s OWNER TO a; GRANT ALL ON SCHEMA s TO a;
            CREATE UNLOGGED TABLE IF NOT EXISTS s.t (); ALTER TABLE ONLY s.t ADD a int; COPY s.t (a) FROM stdin;
            INSERT INTO "s"."t" VALUES (1); CREATE UNIQUE INDEX i ON ONLY s.t (a); COMMENT ON COLUMN s.t.a IS '';
            CREATE OR REPLACE TRIGGER g AFTER INSERT ON s.t EXECUTE FUNCTION o.f(); COMMENT ON POLICY p ON s.t IS '';
            CREATE RULE r AS ON INSERT TO s.t DO NOTHING; GRANT SELECT(a) ON TABLE s.t TO a; DROP INDEX s.i;
            SELECT pg_catalog.setval('"s"."q"', 1); ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT ALL ON TABLES TO a;
            CREATE EXTENSION e WITH SCHEMA s; REFRESH MATERIALIZED VIEW s.v; CREATE OPERATOR s.=== ()"#;
        for statement in statements(inside) {
            assert_eq!(statement.schema().as_deref(), Some("s"), "{}", statement.summary());
        }
        let outside = "CREATE TABLE t (a int REFERENCES s.t); CREATE TABLE o.t (a s.d); CREATE VIEW v AS TABLE s.t;
            CREATE TRIGGER g AFTER INSERT ON t EXECUTE FUNCTION s.f(); INSERT INTO t SELECT s.f(); CREATE TABLE s ();
            CREATE POLICY p ON o.t USING (s.f()); GRANT ALL ON SCHEMA s, o TO a; COPY schema (s) FROM stdin";
        for statement in statements(outside) {
            assert_ne!(statement.schema().as_deref(), Some("s"), "{}", statement.summary());
        }
    }
}
