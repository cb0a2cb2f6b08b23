//! Parses the statements that define roles. The supervisor runs statements that are rebuilt from these values, and
//! never the original text (H115).

use super::{literal, statement::Statement};

const ATTRIBUTES: [&str; 5] = ["INHERIT", "CREATEROLE", "CREATEDB", "LOGIN", "BYPASSRLS"];
const SUPERUSER_ATTRIBUTES: [&str; 2] = ["SUPERUSER", "REPLICATION"];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct RoleDefinition {
    pub name: String,
    /// Clauses of `ALTER ROLE`, made of fixed keywords and quoted values.
    pub clauses: Vec<String>,
    /// Attributes that only a superuser can grant.
    pub dropped: Vec<&'static str>,
    pub has_md5_password: bool,
}

impl RoleDefinition {
    /// Returns none for another statement, or for one with a clause that `pg_dumpall` does not write.
    pub fn parse(statement: &Statement) -> Option<Self> {
        let is_role = statement.starts_with_any(&["CREATE ROLE", "CREATE USER", "ALTER ROLE", "ALTER USER"]);
        let mut role = is_role.then(|| Self { name: statement.value(2), ..Self::default() })?;
        if statement.starts_with("CREATE USER") {
            role.clauses
                .extend((!statement.contains("LOGIN") && !statement.contains("NOLOGIN")).then(|| "LOGIN".into()));
        }
        let mut index = 3;
        while index < statement.tokens.len() {
            index += role.add_clause(statement, index)?;
        }
        Some(role)
    }

    /// Returns the number of tokens in the clause.
    fn add_clause(&mut self, statement: &Statement, index: usize) -> Option<usize> {
        let word = String::from_utf8_lossy(statement.token(index)).to_ascii_uppercase();
        let positive = word.strip_prefix("NO").unwrap_or(&word);
        let string = |index| statement.token(index).ends_with(b"'").then(|| statement.value(index));
        let (clause, length) = match word.as_str() {
            "WITH" | "ENCRYPTED" => return Some(1),
            _ if SUPERUSER_ATTRIBUTES.contains(&positive) => {
                self.dropped.extend(SUPERUSER_ATTRIBUTES.iter().find(|attribute| **attribute == word));
                return Some(1);
            }
            _ if ATTRIBUTES.contains(&positive) => (word, 1),
            "PASSWORD" => {
                let password = string(index + 1)?;
                self.has_md5_password = password.len() == 35 && password.starts_with("md5");
                if self.has_md5_password {
                    return Some(2);
                }
                (format!("PASSWORD {}", literal(&password)), 2)
            }
            "VALID" => (format!("VALID UNTIL {}", literal(&string(index + 2)?)), 3),
            "CONNECTION" => (format!("CONNECTION LIMIT {}", statement.value(index + 2).parse::<u32>().ok()?), 3),
            _ => return None,
        };
        self.clauses.push(clause);
        Some(length)
    }
}

#[derive(Debug, PartialEq, Eq)]
pub struct Membership {
    pub role: String,
    pub member: String,
    /// The options of `GRANT`, made of fixed keywords.
    pub options: Vec<&'static str>,
}

impl Membership {
    pub fn parse(statement: &Statement) -> Option<Self> {
        if !statement.starts_with("GRANT") || !statement.has_at(2, "TO") || statement.has_at(4, ",") {
            return None;
        }
        let all = ["ADMIN OPTION", "INHERIT TRUE", "INHERIT FALSE", "SET FALSE"];
        let options = all.into_iter().filter(|option| statement.contains(option)).collect();
        Some(Self { role: statement.value(1), member: statement.value(3), options })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sql::split::tests::statements;

    #[test]
    fn superuser_attributes_are_dropped() {
        let text =
            "ALTER ROLE \"A\" WITH SUPERUSER NOINHERIT LOGIN NOREPLICATION CONNECTION LIMIT 3 PASSWORD 'x'' SUPERUSER'";
        let role = RoleDefinition::parse(&statements(text)[0]).unwrap();
        assert_eq!(role.clauses, ["NOINHERIT", "LOGIN", "CONNECTION LIMIT 3", "PASSWORD 'x'' SUPERUSER'"]);
        assert_eq!((role.name.as_str(), role.dropped), ("A", vec!["SUPERUSER"]));
    }

    #[test]
    fn other_clauses_are_not_passed_to_the_supervisor() {
        for statement in statements("ALTER ROLE a SET x = 1; CREATE ROLE a IN ROLE postgres; ALTER ROLE a RENAME TO b")
        {
            assert_eq!(RoleDefinition::parse(&statement), None);
        }
    }
}
