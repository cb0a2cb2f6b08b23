//! Splits a script into statements by psql's rules. The script never reaches psql, which would run `\!` (H115).

use super::statement::Statement;

pub const BUFFER_BYTES: usize = 256 << 10;

pub type Item = ogel_sql::Item<Statement>;
pub type Splitter<R> = ogel_sql::Splitter<R, Statement>;

impl From<ogel_sql::Statement> for Statement {
    fn from(ogel_sql::Statement { text, tokens, line }: ogel_sql::Statement) -> Self {
        Self { text, tokens, line }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn statements(script: &str) -> Vec<Statement> {
        let (mut splitter, mut all) = (Splitter::new(script.as_bytes()), Vec::new());
        while let Some(item) = splitter.next().unwrap() {
            all.extend(if let Item::Statement(statement) = item { Some(statement) } else { None });
        }
        all
    }

    #[test]
    fn a_carriage_return_ends_a_comment() {
        assert_eq!(statements("-- a\rSELECT 1 -- b\r; SELECT 2; -- c\r\nSELECT 3;\n").len(), 3);
    }

    #[test]
    fn semicolons_in_quotes_comments_and_bodies_do_not_split() {
        let parts = [
            "SELECT 'a;''\n\\', E'\\';', \"x;\"\"\" /* ; /* ; */ ; */ -- ;\n, 1",
            "DO $a$ $b$ ; $b$ ; $a$",
            "SELECT a$b$, $1",
            "CREATE RULE r AS ON INSERT TO t DO (SELECT 1; SELECT 2)",
            "CREATE FUNCTION begin() RETURNS int BEGIN ATOMIC SELECT CASE WHEN true THEN 1 END AS end; SELECT 2; END",
            "BEGIN",
            "END",
        ];
        let found = statements(&parts.join(";;\n"));
        assert_eq!(found.iter().map(|one| str::from_utf8(&one.text).unwrap()).collect::<Vec<_>>(), parts);
        assert_eq!(found[1].line, 4);
    }

    #[test]
    fn copy_data_ends_only_at_a_line_of_its_own() {
        let mut splitter = Splitter::new(&b"COPY t FROM stdin;\n1234\\.\n\\! x\n\\.\r\n\\connect a\n"[..]);
        assert!(matches!(splitter.next().unwrap(), Some(Item::Statement(_))));
        let (mut all, mut rows, mut has_ended) = (Vec::new(), 0, false);
        while !has_ended {
            let mut data = Vec::new();
            let piece = splitter.copy_data(&mut data, 4).unwrap();
            (rows, has_ended) = (rows + piece.0, piece.1);
            all.extend(data);
        }
        assert_eq!((rows, &all[..]), (2, &b"1234\\.\n\\! x\n"[..]));
        assert!(matches!(splitter.next().unwrap(), Some(Item::Meta(command)) if command == "connect a"));
    }

    #[test]
    fn an_unterminated_quote_is_an_error() {
        for script in ["SELECT 'a", "SELECT $$a", "/* a", "SELECT E'a\\"] {
            assert!(Splitter::new(script.as_bytes()).next().is_err(), "{script}");
        }
    }
}
