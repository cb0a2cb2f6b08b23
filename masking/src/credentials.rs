//! Recognizes a password for another server in a definition (M14).

/// How far from its password the other keywords of a connection string can be.
const NEARBY_BYTES: usize = 300;

/// The texts that follow `keyword =`.
fn values<'a>(text: &'a str, keyword: &'a str) -> impl Iterator<Item = (usize, &'a str)> {
    let starts = text.match_indices(keyword).map(|(at, _)| at);
    let words = starts.filter(|at| !text[..*at].ends_with(|last: char| last.is_alphanumeric() || "_.".contains(last)));
    words.filter_map(move |at| Some((at, text[at + keyword.len()..].trim_start().strip_prefix('=')?.trim_start())))
}

fn is_placeholder(value: &str) -> bool {
    ["%s", "%l"].iter().any(|placeholder| value.trim_start_matches('\'').starts_with(placeholder))
}

fn has_url_password(text: &str) -> bool {
    text.split("://").skip(1).any(|rest| {
        let url = rest.split(char::is_whitespace).next().unwrap_or_default();
        let user = url.split('/').next().and_then(|authority| authority.rsplit_once('@')).map(|(user, _)| user);
        let password = user.and_then(|user| user.split_once(':')).map(|(_, password)| password);
        password.into_iter().chain(values(url, "password").map(|(_, value)| value)).any(|one| !is_placeholder(one))
    })
}

/// `password =` alone is not enough, because functions also compare and assign columns of that name.
pub fn has_password(statement: &[u8]) -> bool {
    let text = String::from_utf8_lossy(statement).to_lowercase();
    let keywords = ["host", "hostaddr", "dbname", "service"].into_iter().flat_map(|keyword| values(&text, keyword));
    let others = Vec::from_iter(keywords.map(|(at, _)| at).chain(text.match_indices("user=").map(|(at, _)| at)));
    let is_in_conninfo =
        |at: usize| text.contains("dblink") || others.iter().any(|other| other.abs_diff(at) < NEARBY_BYTES);
    let is_option = text.contains("options (") && text.contains("password '");
    is_option
        || has_url_password(&text)
        || values(&text, "password").any(|(at, value)| !is_placeholder(value) && is_in_conninfo(at))
}

#[cfg(test)]
mod tests {
    use super::has_password;

    #[test]
    fn only_connection_strings_count() {
        for text in [
            "dblink('postgresql://app:s%40cret@db/crm?options=x', 'SELECT 1')",
            "SELECT 'postgres://db/crm?sslmode=require&password=secret'",
            "SELECT 'host=db PASSWORD = ''two words'''",
            "SELECT 'user=app password=' || 'secret'",
            "SELECT dblink_connect('password=secret')",
            "CREATE SERVER s FOREIGN DATA WRAPPER w OPTIONS (\n    password 'secret'\n)",
        ] {
            assert!(has_password(text.as_bytes()), "{text}");
        }
        for text in [
            "UPDATE users SET password = crypt($1, gen_salt('bf')) WHERE name = $2",
            "SELECT format('host=db password=%s', secret), 'https://example.com:8080/a@b'",
            "SELECT dblink('host=db dbname=crm', 'SELECT 1')",
        ] {
            assert!(!has_password(text.as_bytes()), "{text}");
        }
    }
}
