//! What the names of tables and columns suggest.

use crate::{rules::Rule, schema::Table};

const MIGRATION_TABLES: &str = "__diesel_schema_migrations __drizzle_migrations __efmigrationshistory \
    _prisma_migrations _sqlx_migrations alembic_version ar_internal_metadata atlas_schema_revisions databasechangelog \
    databasechangeloglock django_migrations doctrine_migration_versions flyway_schema_history goose_db_version \
    gorp_migrations knex_migrations knex_migrations_lock kysely_migration kysely_migration_lock migrations \
    mikro_orm_migrations pgmigrations phinxlog refinery_schema_history schema_migrations schema_version \
    seaql_migrations sequelizemeta typeorm_metadata updatelog";
/// Frameworks fill these tables with the names of their models and permissions.
const METADATA_TABLES: &str = "auth_permission content_models django_content_type slot_roles";
/// The last words of the columns that a table of migrations has.
const FRAMEWORK_WORDS: &str = "app applied at batch checksum codename contexts count created date dateexecuted \
    description dirty error exectype filename hash id installed key label labels locked md5sum migration model name \
    num on orderexecuted rank script steps success tag time timestamp tstamp type value version";
const DISPOSABLE_WORDS: &str = "cache objectcache session sessions";
const CODE_WORDS: &str = "action category currency direction encoding flag flags format kind lang language level \
    locale method mime mode model namespace order position priority provider resolution role severity stage state \
    status theme timezone type unit version visibility";
const FLAG_WORDS: &str = "active authenticated deleted disabled enabled hidden readonly verified";
/// Tables with a row for each attribute of something.
const ATTRIBUTE_TABLES: &str = "attribute change config custom meta option preference prop property setting system";
const SENSITIVE_WORDS: &str = "abuse addiction allergy blood citizenship criminal diagnosis disability disabled \
    disease ethnic ethnicity faith gender health hiv immigration marital medical nationality orientation patient \
    political pregnancy pregnant race religion religious sex sexual smoker union veteran";
/// `document_type` and `document_id` can be the kind and the number of a passport.
const IDENTIFIER_WORDS: &str = "card contact doc document government identification identity insurance legal licence \
    license national passport personal phone social tax taxpayer";
const SECRET_WORDS: &str = "key secret session token";
const PERSON_ROLES: &str = "actor admin approver assignee author by creator editor manager member owner recipient \
    reporter reviewer sender user";
const PERSON_TABLES: &str = "account actor employee member people person profile staff user";

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|listed| listed == word)
}

/// Splits `snake_case` and `camelCase`.
pub fn words(name: &str) -> Vec<String> {
    let (mut text, mut follows_lowercase) = (String::new(), false);
    for letter in name.chars() {
        text.extend((follows_lowercase && letter.is_uppercase()).then_some('_'));
        text.extend(letter.to_lowercase());
        follows_lowercase = letter.is_lowercase();
    }
    text.split(['_', ' ', '-']).filter(|word| !word.is_empty()).map(str::to_owned).collect()
}

fn short_name(table: &Table) -> &str {
    table.name.split_once('.').map_or(&table.name, |(_, name)| name)
}

fn ends_with_any(name: &str, list: &str) -> bool {
    words(name).last().is_some_and(|word| is_in(list, word))
}

fn is_plural_of(plural: &str, word: &str) -> bool {
    plural.strip_prefix(word).is_some_and(|end| ["", "s", "es"].contains(&end))
        || word.strip_suffix('y').is_some_and(|stem| plural.strip_prefix(stem) == Some("ies"))
        || (plural, word) == ("people", "person")
}

fn is_table_of(table: &Table, list: &str) -> bool {
    words(short_name(table)).last().is_some_and(|last| list.split(' ').any(|word| is_plural_of(last, word)))
}

/// Why a framework needs the table as it is.
pub fn framework_table(table: &Table) -> Option<&'static str> {
    let name = short_name(table).to_lowercase();
    // An application can have its own table of this name.
    let is_foreign =
        name == "migrations" && !table.columns.iter().all(|column| ends_with_any(&column.name, FRAMEWORK_WORDS));
    let lists = [(MIGRATION_TABLES, "the applied migrations"), (METADATA_TABLES, "a framework's own definitions")];
    lists.into_iter().find(|(list, _)| is_in(list, &name) && !is_foreign).map(|(_, content)| content)
}

pub fn is_disposable(table: &Table) -> bool {
    let name = short_name(table);
    let has_payload = table.columns.iter().any(|column| ends_with_any(&column.name, "data payload sess value"));
    ends_with_any(name, DISPOSABLE_WORDS) && has_payload
}

pub fn holds_secrets(table: &Table) -> bool {
    is_table_of(table, SECRET_WORDS)
}

/// Whether the words before `id` suggest a number that identifies a person outside the database.
pub fn is_personal_identifier(stem: &[String]) -> bool {
    stem.last().is_some_and(|word| is_in(IDENTIFIER_WORDS, word))
}

pub fn is_code(column: &str) -> bool {
    ends_with_any(column, CODE_WORDS)
}

pub fn is_flag(column: &str) -> bool {
    words(column).iter().any(|word| is_in("can has is", word)) || ends_with_any(column, FLAG_WORDS)
}

/// Whether a column says which attribute the value beside it is, as `meta_key` does for `meta_value`.
pub fn is_attribute(table: &Table, column: &str) -> bool {
    let mut stem = words(column);
    let is_name = stem.pop().is_some_and(|last| is_in("field key name property propname", &last));
    let has_value = table.columns.iter().any(|one| {
        let other = words(&one.name);
        other.starts_with(&stem) && is_in("newvalue value", &other[stem.len()..].concat())
    });
    is_name && has_value && is_table_of(table, ATTRIBUTE_TABLES)
}

pub fn is_sensitive(name: &str) -> bool {
    let is_listed = |word: &String| SENSITIVE_WORDS.split(' ').any(|listed| is_plural_of(word, listed));
    words(&name.replace(['.', '"'], "_")).iter().any(is_listed)
}

pub fn is_birth_date(column: &str) -> bool {
    words(column).iter().any(|word| word.starts_with("birth") || is_in("born dob dateofbirth", word))
}

/// Whether the name or the default of a date says that it is the time at which its row was inserted.
pub fn is_creation_time(column: &str, default: Option<&str>) -> bool {
    let has_word = |list| words(column).iter().any(|word| is_in(list, word));
    let default = default.unwrap_or_default().to_lowercase();
    let is_clock = ["now()", "current_", "localtimestamp", "_timestamp()"].iter().any(|call| default.contains(call));
    has_word("create created createdat creation ctime inserted")
        || is_clock && !has_word("changed edited last modified updated updatedat")
}

pub fn is_password(column: &str) -> bool {
    words(column).iter().any(|word| is_in("passwd password pwd pwhash", word))
}

/// The words before `id`, if the name ends with that.
pub fn reference_stem(column: &str) -> Option<Vec<String>> {
    let mut words = words(column);
    words.pop_if(|last| is_in("fk id ids uuid", last)).filter(|_| !words.is_empty()).map(|_| words)
}

/// Such as `user_name` and `actor_name`.
fn is_login(words: &[String]) -> bool {
    words.len() == 2 && is_in(PERSON_TABLES, &words[0]) && words[1] == "name"
}

/// How well the name of a column suggests that it references a key. Zero means not at all.
pub fn reference_score((table, column): (&Table, &str), (parent, key): (&Table, &str), is_primary: bool) -> usize {
    let (own, key_words, table_words) = (words(column), words(key), words(short_name(parent)));
    // Where columns have the prefix of their table, `rev_comment_id` references `comment_id`.
    let ends_with_key = key_words.len() > 1 && own.ends_with(&key_words);
    if own != key_words && is_login(&own) && is_login(&key_words) {
        return 1;
    }
    let stem = match own.strip_suffix(&key_words[..]) {
        Some([]) if is_in("code id key name number slug title token uuid value", &key.to_lowercase()) => return 0,
        Some([]) => return 2,
        Some(stem) => stem.to_vec(),
        None if is_primary => reference_stem(column).unwrap_or(own),
        None => return 0,
    };
    let (Some(last), Some(table_last)) = (stem.last(), table_words.last()) else { return 0 };
    if is_plural_of(table_last, last) {
        return 3
            + stem.iter().rev().zip(table_words.iter().rev()).skip(1).take_while(|(one, other)| one == other).count()
            + usize::from(table_words.len() <= stem.len());
    }
    if ends_with_key {
        return 2;
    }
    let is_parent = last == "parent" && parent.oid == table.oid;
    usize::from(is_parent || is_in(PERSON_ROLES, last) && is_table_of(parent, PERSON_TABLES))
}

pub fn rule(column: &str) -> Option<Rule> {
    let name = column.to_lowercase().replace('_', "");
    let patterns = [
        ("email emailaddress mail", Rule::Email),
        ("username filename hostname ipaddress macaddress", Rule::Scramble),
        ("firstname givenname", Rule::FirstName),
        ("lastname surname familyname", Rule::LastName),
        ("name author", Rule::Name),
        ("address street", Rule::Address),
        ("bio body comment content description message note notes subject summary text title", Rule::Text),
    ];
    patterns.into_iter().find(|(ends, _)| ends.split(' ').any(|end| name.ends_with(end))).map(|(_, rule)| rule)
}
