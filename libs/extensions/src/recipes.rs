//! The reviewed extensions: project owners may create them, and each has a pinned source release.

use std::collections::BTreeMap;

use ogel_api::postgres::PgMajor;

/// A source archive.
#[derive(Debug)]
pub struct Release {
    /// The only version of PostgreSQL that it builds for, if so.
    pub only_for: Option<PgMajor>,
    /// Its path in Debian's pool.
    pub pool: &'static str,
    /// Where its authors publish the same file, if they do.
    pub url: Option<&'static str>,
    /// Its SHA-256.
    pub checksum: &'static str,
}

/// An extension that is known by name.
#[derive(Debug)]
pub struct Recipe {
    /// Its usual name.
    pub name: &'static str,
    /// The names for `CREATE EXTENSION`, the main one first.
    pub extensions: &'static [&'static str],
    /// The name of the binary package, after `postgresql-MAJOR-`.
    pub package: &'static str,
    /// The distribution's source package.
    pub source_package: &'static str,
    /// Newest first. Mirrors can lack the newest.
    pub releases: &'static [Release],
    /// Earlier versions let an owner gain privileges, or corrupt indexes.
    pub min_version: &'static [u32],
    /// The Debian packages that it is built with.
    pub packages: &'static [&'static str],
    /// Arguments of its `configure`. `PG_CONFIG` stands for that program.
    pub configure: &'static [&'static str],
    /// Arguments of `make`.
    pub make: &'static [&'static str],
    /// The library that PostgreSQL has to load at startup.
    pub preload: Option<&'static str>,
}

const fn plain(name: &'static str) -> Recipe {
    let (package, source_package) = (name, name);
    Recipe {
        name,
        extensions: &[],
        package,
        source_package,
        releases: &[],
        min_version: &[],
        packages: &[],
        configure: &[],
        make: &[],
        preload: None,
    }
}

/// Extensions that earlier releases trusted, and of which no version is reviewed now. address_standardizer has
/// CVE-2026-73514 up to and including 3.7.0.
pub const WITHDRAWN: [&str; 1] = ["address_standardizer"];

/// All of them.
pub const RECIPES: [Recipe; 6] = [
    Recipe {
        extensions: &["vector"],
        // CVE-2026-103484
        min_version: &[0, 8, 7],
        // The bundle can be used on another CPU.
        make: &["OPTFLAGS="],
        releases: &[
            Release {
                only_for: None,
                pool: "p/pgvector/pgvector_0.8.7.orig.tar.gz",
                url: Some("https://github.com/pgvector/pgvector/archive/refs/tags/v0.8.7.tar.gz"),
                checksum: "b028949dce65a39818cf2bccd64c0a2abc68262a2079f598b161de9c82c9510e",
            },
            Release {
                only_for: None,
                pool: "p/pgvector/pgvector_0.8.6.orig.tar.gz",
                url: Some("https://github.com/pgvector/pgvector/archive/refs/tags/v0.8.6.tar.gz"),
                checksum: "25c9b78cfdaa43c66788d7490246ac24e4fe1c86f19c4b60c089b723f84a4a0d",
            },
        ],
        ..plain("pgvector")
    },
    Recipe {
        extensions: &["postgis", "postgis_raster", "postgis_sfcgal", "postgis_topology"],
        // CVE-2026-73515
        min_version: &[3, 7, 0],
        package: "postgis-3",
        packages: &["g++", "perl", "libgeos-dev", "libproj-dev", "libjson-c-dev", "libxml2-dev"],
        configure: &["--with-pgconfig=PG_CONFIG", "--without-raster", "--without-protobuf"],
        releases: &[Release {
            only_for: None,
            pool: "p/postgis/postgis_3.6.4+dfsg.orig.tar.xz",
            url: None,
            checksum: "fb68cdc54bae26fc0618a75d0f45f0cb05f7dddadf8ef7a15290b8066c9485a6",
        }],
        ..plain("postgis")
    },
    Recipe {
        extensions: &["pg_cron"],
        package: "cron",
        source_package: "pg-cron",
        preload: Some("pg_cron"),
        releases: &[Release {
            only_for: None,
            pool: "p/pg-cron/pg-cron_1.6.7.orig.tar.gz",
            url: Some("https://github.com/citusdata/pg_cron/archive/refs/tags/v1.6.7.tar.gz"),
            checksum: "d950bc29155f31017567e23a31d268ff672e98276c0e9d062512fb7870351f03",
        }],
        ..plain("pg_cron")
    },
    Recipe {
        extensions: &["hypopg"],
        releases: &[Release {
            only_for: None,
            pool: "h/hypopg/hypopg_1.4.2.orig.tar.gz",
            url: Some("https://github.com/HypoPG/hypopg/archive/refs/tags/1.4.2.tar.gz"),
            checksum: "30596ca3d71b33af53326cdf27ed9fc794dc6db33864c531fde1e48c1bf7de7d",
        }],
        ..plain("hypopg")
    },
    Recipe {
        extensions: &["pgaudit"],
        preload: Some("pgaudit"),
        releases: &[
            Release {
                only_for: Some(PgMajor::V18),
                pool: "p/pgaudit-18/pgaudit-18_18.0.orig.tar.gz",
                url: Some("https://github.com/pgaudit/pgaudit/archive/refs/tags/18.0.tar.gz"),
                checksum: "988e8afeda320ebe0a3e632ef6b6bce5d3a08346c2e100a173a585c9521d1fa5",
            },
            Release {
                only_for: Some(PgMajor::V17),
                pool: "p/pgaudit-17/pgaudit-17_17.1.orig.tar.gz",
                url: Some("https://github.com/pgaudit/pgaudit/archive/refs/tags/17.1.tar.gz"),
                checksum: "9c5f37504d393486cc75d2ced83f75f5899be64fa85f689d6babb833b4361e6c",
            },
        ],
        ..plain("pgaudit")
    },
    Recipe {
        extensions: &["pg_partman"],
        package: "partman",
        source_package: "pg-partman",
        min_version: &[5, 5],
        releases: &[Release {
            only_for: None,
            pool: "p/pg-partman/pg-partman_5.5.0.orig.tar.gz",
            url: Some("https://github.com/pgpartman/pg_partman/archive/refs/tags/v5.5.0.tar.gz"),
            checksum: "c68287705dcb17aaaecfcb50e5057392eb91d150f9719d02d3a38e23437778a3",
        }],
        ..plain("pg_partman")
    },
];

impl Recipe {
    /// Whether the main extension among these is older than [`Recipe::min_version`].
    pub fn is_outdated(&self, versions: &BTreeMap<String, String>) -> bool {
        versions.get(self.extensions[0]).is_some_and(|version| self.lacks_fixes(version))
    }

    /// Whether a version is older than [`Recipe::min_version`]. A prerelease of that version is older.
    pub fn lacks_fixes(&self, version: &str) -> bool {
        version.split('.').map_while(|part| part.parse().ok()).collect::<Vec<u32>>()[..] < *self.min_version
    }

    /// [`Recipe::min_version`] as it is written.
    pub fn min_version_text(&self) -> String {
        self.min_version.iter().map(u32::to_string).collect::<Vec<_>>().join(".")
    }
}

/// Finds a recipe by its own name, or by that of its main extension or its package.
pub fn named(name: &str) -> Option<&'static Recipe> {
    let wanted = name.to_ascii_lowercase().replace('-', "_");
    RECIPES.iter().find(|recipe| {
        [recipe.name, recipe.extensions[0], &recipe.package.replace('-', "_")].contains(&wanted.as_str())
    })
}

/// Finds a recipe by a name for `CREATE EXTENSION`.
pub fn providing(extension: &str) -> Option<&'static Recipe> {
    RECIPES.iter().find(|recipe| recipe.extensions.contains(&extension))
}
