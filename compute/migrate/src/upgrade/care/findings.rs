//! What refuses an upgrade and what needs care, found while the old compute serves. `pg_upgrade` has the last word:
//! these are the cases that users meet, so that nobody is kept waiting for a refusal.

use std::{
    fs,
    path::{Component, Path, PathBuf},
};

use compute::postgres::{session, slot_file::SLOT_NAME};
use compute_http::sql::{connect, refused};
use ogel_api::upgrade::{ExtensionToUpdate, Finding, Findings};
use ogel_pgwire::{Client, WireError};
use ogel_service::http::ApiError;

use super::{indexes, lagging_slots, open_databases};
use crate::upgrade::{Postgres, server::rows};

/// More of one kind tell nothing new.
const MAX_OF_A_KIND: usize = 100;

/// A known case. Its query gives the database, if it is not the session's, and the object; `{}` stands for the object.
struct Case {
    kind: &'static str,
    is_refusal: bool,
    query: &'static str,
    message: &'static str,
}

const OF_THE_SERVER: [Case; 7] = [
    Case {
        kind: "prepared_transaction",
        is_refusal: true,
        query: "SELECT database, quote_literal(gid) FROM pg_prepared_xacts",
        message: "The prepared transaction {} is open, and cannot be upgraded. End it with COMMIT PREPARED or ROLLBACK \
             PREPARED.",
    },
    Case {
        kind: "lost_slot",
        is_refusal: true,
        query: "SELECT database, slot_name FROM pg_replication_slots
                WHERE slot_type = 'logical' AND NOT temporary AND invalidation_reason IS NOT NULL",
        message: "The logical replication slot {} is invalidated, and cannot be upgraded. Drop it.",
    },
    Case {
        kind: "invalid_database",
        is_refusal: true,
        query: "SELECT NULL, quote_ident(datname) FROM pg_database WHERE datconnlimit = -2",
        message: "Dropping the database {} was interrupted. Run DROP DATABASE again.",
    },
    Case {
        kind: "physical_slot",
        is_refusal: false,
        query: "SELECT NULL, slot_name FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary",
        message: "The physical replication slot {} is not kept. A standby cannot replicate across major versions, so \
             recreate it after the upgrade.",
    },
    Case {
        kind: "replication_origin",
        is_refusal: false,
        query: "SELECT NULL, roname FROM pg_replication_origin WHERE roname !~ '^pg_'",
        message: "The replication origin {} belongs to no subscription and is not kept. Note its position, and create \
                  it again afterwards.",
    },
    Case {
        kind: "md5_password",
        is_refusal: false,
        query: "SELECT NULL, quote_ident(rolname) FROM pg_authid WHERE rolpassword LIKE 'md5%'",
        message: "The role {} has an MD5 password, which is deprecated in PostgreSQL 18. Set its password again.",
    },
    Case {
        kind: "closed_database",
        is_refusal: false,
        query: "SELECT NULL, quote_ident(datname) FROM pg_database WHERE NOT datallowconn AND datname <> 'template0'",
        message: "The database {} does not accept connections. It is upgraded, but its indexes are not rebuilt and its \
             extensions are not updated.",
    },
];

const OF_A_DATABASE: [Case; 4] = [
    Case {
        kind: "subscription_syncs",
        is_refusal: true,
        query: "SELECT NULL, srrelid::regclass::text FROM pg_subscription_rel WHERE srsubstate NOT IN ('i', 'r')",
        message: "A subscription is still copying the table {}. Wait until the copy has finished.",
    },
    Case {
        kind: "oid_column",
        is_refusal: true,
        query: "SELECT NULL, format('%s.%I', attrelid::regclass, attname) FROM pg_attribute
                JOIN pg_class AS class ON class.oid = attrelid JOIN pg_type AS type ON type.oid = atttypid
                WHERE attrelid >= 16384 AND relkind IN ('r', 'm') AND relpersistence <> 't' AND NOT attisdropped
                AND ARRAY[atttypid, typelem, typbasetype] && '{regcollation, regconfig, regdictionary, regnamespace,
                    regoper, regoperator, regproc, regprocedure}'::regtype[]::oid[]",
        message: "The column {} contains OIDs that an upgrade changes. Change its type to text.",
    },
    // 18.6 cannot store the attribute versions of 17.12, while stored composite values keep theirs (pgxn/README.md).
    Case {
        kind: "versioned_composite",
        is_refusal: false,
        query: "WITH RECURSIVE part(inner_type, outer_type) AS MATERIALIZED (
                    SELECT greatest(typelem, typbasetype), oid FROM pg_type
                    UNION ALL SELECT rngsubtype, unnest(ARRAY[rngtypid, rngmultitypid]) FROM pg_range
                    UNION ALL SELECT atttypid, reltype FROM pg_attribute JOIN pg_class ON oid = attrelid
                              WHERE atttypid >= 16384 AND reltype <> 0),
                versioned(type) AS (
                    SELECT reltype FROM pg_attribute JOIN pg_class ON oid = attrelid
                    WHERE reltype >= 16384 AND attoptions::text LIKE '%pg_attver=%'
                    UNION SELECT outer_type FROM part JOIN versioned ON inner_type = type)
                SELECT NULL, format('%s.%I', attrelid::regclass, attname) FROM pg_attribute
                JOIN pg_class ON oid = attrelid JOIN versioned ON type = atttypid
                WHERE relkind IN ('r', 'm', 'i') AND relpersistence = 'p'",
        message: "The column {} stores composite values whose type version PostgreSQL 18.6 does not keep. 18.6 reads \
                  them, but later minor releases can reject them. After the upgrade, rewrite the values through text \
                  (ALTER TABLE t ALTER c TYPE x USING c::text::x), or rebuild the index or materialized view.",
    },
    Case {
        kind: "invalid_index",
        is_refusal: false,
        query: "SELECT NULL, indexrelid::regclass::text FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
                WHERE relkind = 'i' AND NOT (indisvalid AND indisready)",
        message: "The index {} is invalid, and the upgrade omits it. Create it again afterwards.",
    },
];

/// The settings that name libraries: name, list, and whose it is. This session has blanked those that a login loads.
const PRELOADED: &str = "SELECT 'shared_preload_libraries', current_setting('shared_preload_libraries'), 'the compute'
    UNION SELECT lower(name), setting, 'the compute' FROM pg_file_settings
          WHERE name ~* '^(session|local)_preload_libraries$'
    UNION SELECT split_part(entry, '=', 1), substr(entry, strpos(entry, '=') + 1),
                 coalesce('the role ' || nullif(setrole, 0)::regrole, 'all roles')
                 || coalesce(' in ' || (SELECT quote_ident(datname) FROM pg_database WHERE oid = setdatabase), '')
          FROM pg_db_role_setting, unnest(setconfig) AS entry WHERE entry ~ '^(session|local)_preload_libraries='";

/// For an upgrade to `new` of the compute with this socket.
pub async fn find(socket: &Path, new: &Postgres) -> Result<Findings, ApiError> {
    let mut found = Findings::default();
    for database in open_databases(socket).await? {
        let Some(mut client) = session::connect_to(socket, &database).await.map_err(refused)? else { continue };
        ask(&mut client, &OF_A_DATABASE, Some(&database), &mut found).await.map_err(refused)?;
        look_at_extensions(&mut client, &database, new, &mut found).await.map_err(refused)?;
        found.indexes.extend(indexes::to_rebuild(&mut client, &database).await.map_err(refused)?);
    }
    // Last, so that little time passes between the look at the slots and the stop.
    let mut client = connect(Some(socket)).await?;
    look_at_libraries(&mut client, new, &mut found).await.map_err(refused)?;
    ask(&mut client, &OF_THE_SERVER, None, &mut found).await.map_err(refused)?;
    lagging_slots::find(&mut client, &mut found).await.map_err(|error| {
        ApiError::unavailable(format!("could not check the replication slots: {error:#}"), "try again")
    })?;
    found.warnings.retain(|warning| warning.kind != "physical_slot" || warning.object != SLOT_NAME);
    Ok(found)
}

async fn ask(client: &mut Client, cases: &[Case], here: Option<&str>, found: &mut Findings) -> Result<(), WireError> {
    for case in cases {
        for [database, object] in rows(client, &format!("{} ORDER BY 2 LIMIT {MAX_OF_A_KIND}", case.query)).await? {
            let database = Some(database).filter(|name| !name.is_empty()).or(here.map(str::to_owned));
            let message = case.message.replace("{}", &object);
            let list = if case.is_refusal { &mut found.refusals } else { &mut found.warnings };
            list.push(Finding { kind: case.kind.into(), database, object, message });
        }
    }
    Ok(())
}

async fn look_at_extensions(
    client: &mut Client,
    database: &str,
    new: &Postgres,
    found: &mut Findings,
) -> Result<(), WireError> {
    for [name, from] in rows(client, "SELECT extname, extversion FROM pg_extension ORDER BY extname").await? {
        let folders = ["share/extension", "share/postgresql/extension"].map(|folder| new.prefix.join(folder));
        let control = folders.iter().find_map(|folder| fs::read(folder.join(format!("{name}.control"))).ok());
        let Some(control) = control else {
            let message = format!(
                "PostgreSQL {} lacks the extension {name} on this host. Install it for that version, or drop it.",
                new.major
            );
            let (kind, database) = ("missing_extension".into(), Some(database.to_owned()));
            found.refusals.push(Finding { kind, database, object: name, message });
            continue;
        };
        if let Some(to) = default_version(&String::from_utf8_lossy(&control)).filter(|to| *to != from) {
            found.extensions.push(ExtensionToUpdate { database: database.to_owned(), name, from, to });
        }
    }
    Ok(())
}

async fn look_at_libraries(client: &mut Client, new: &Postgres, found: &mut Findings) -> Result<(), WireError> {
    let folders = new.library_folders();
    for [setting, list, whose] in rows(client, PRELOADED).await? {
        // Each role may set this one for itself, and must not keep all others from their upgrade.
        let is_plugin = setting == "local_preload_libraries";
        let names = list.split(',').map(|name| name.trim().trim_matches('"').trim_start_matches("$libdir/"));
        for name in names.filter(|name| !name.is_empty()).take(MAX_OF_A_KIND) {
            let path = if is_plugin { format!("plugins/{}", name.trim_start_matches("plugins/")) } else { name.into() };
            if has_library(&folders, &path) {
                continue;
            }
            let message = format!(
                "PostgreSQL {} lacks the library {name} on this host. Install it for that version, or remove it from \
                 {setting} of {whose}.",
                new.major
            );
            let list = if is_plugin { &mut found.warnings } else { &mut found.refusals };
            list.push(Finding { kind: "missing_library".into(), database: None, object: name.into(), message });
        }
    }
    Ok(())
}

/// Only below these folders: a library elsewhere is the old version's, and the host's other files are nobody's concern.
fn has_library(folders: &[PathBuf], name: &str) -> bool {
    let is_below = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    let has_it = |folder: &PathBuf| [name, &format!("{name}.so")].iter().any(|file| folder.join(file).is_file());
    is_below && folders.iter().any(has_it)
}

/// From the text of an extension's control file.
fn default_version(control: &str) -> Option<String> {
    let value = control.lines().find_map(|line| line.trim_start().strip_prefix("default_version"))?;
    let value = value.split('#').next()?.trim().trim_start_matches('=').trim();
    Some(value.trim_matches('\'').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_library_is_looked_for_in_the_new_version_only() {
        let folders = [Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        assert!(has_library(&folders, "lib.rs"));
        assert!(!has_library(&folders, "../Cargo.toml"));
        assert!(!has_library(&folders, concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml")));
    }

    #[test]
    fn a_control_file_names_its_version() {
        assert_eq!(default_version("# default_version = '0'\ndefault_version = '1.6' # new\n").as_deref(), Some("1.6"));
        assert_eq!(default_version("default_version=2\n").as_deref(), Some("2"));
        assert_eq!(default_version("comment = 'none'"), None);
    }
}
