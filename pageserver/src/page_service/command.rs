//! Simple queries of the page service.

use std::ops::Range;

use ogel_ids::{Lsn, TenantId, Term, TimelineId};
use ogel_storage_api::upgrade::Import;
use wal_decoder::key::{Fork, Rel, RelFork};

use crate::{
    branch::point::Point,
    timeline::{EXPORT_LEASE, REPLICA_LEASE},
};

/// Newest version of the page stream. All else is version 1 only.
pub const PROTOCOL_VERSION: u32 = 3;

/// How a page stream is spoken, which its version says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Dialect {
    /// Every request and answer ends with a checksum: since version 2.
    pub checksums: bool,
    /// Pages come with their length, and may be packed: since version 3.
    pub packed: bool,
    /// The client can mark a compressed page all-visible. Set by a startup option, which older servers ignore.
    pub visible_marks: bool,
    /// The client relies on TLS to detect corruption, so an answer may have a checksum of zero. Also a startup option.
    pub optional_checksums: bool,
}

/// What a client may ask for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// `pagestream 3 TENANT TIMELINE TERM|follow`
    PageStream {
        /// Of its version.
        dialect: Dialect,
        /// Owner.
        tenant: TenantId,
        /// Whose pages.
        timeline: TimelineId,
        /// The compute's.
        term: Term,
    },
    /// `basebackup 1 TENANT TIMELINE LSN TERM`
    Basebackup {
        /// Owner.
        tenant: TenantId,
        /// Whose state.
        timeline: TimelineId,
        /// Where.
        lsn: Lsn,
        /// The compute's.
        term: Term,
    },
    /// `export… 1 TENANT TIMELINE …`
    Export {
        /// Owner.
        tenant: TenantId,
        /// Whose data.
        timeline: TimelineId,
        /// What is to be done.
        step: ExportStep,
    },
    /// `follow… 1 TENANT TIMELINE LEASE …`
    Follow {
        /// Owner.
        tenant: TenantId,
        /// Whose replica.
        timeline: TimelineId,
        /// Id of its lease.
        lease: String,
        /// What is to be done.
        step: FollowStep,
    },
    /// `upgrade 1 TENANT ANCESTOR LSN TIMELINE`
    Upgrade(Import),
}

/// The commands of a replica's supervisor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowStep {
    /// `follow 1 TENANT TIMELINE LEASE`
    Begin,
    /// `follow_lease 1 TENANT TIMELINE LEASE LSN`
    KeepFrom(Lsn),
    /// `follow_lease 1 TENANT TIMELINE LEASE end`
    End,
}

/// The commands of an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportStep {
    /// `export 1 TENANT TIMELINE LEASE head|LSN|TIME`
    Begin {
        /// Id of the lease to be taken.
        lease: String,
        /// The moment.
        point: Point,
    },
    /// `export_pages 1 TENANT TIMELINE LSN RUN…`
    Pages {
        /// Of the leased moment.
        lsn: Lsn,
        /// Sent in this order.
        runs: Vec<Run>,
    },
    /// `export_lease 1 TENANT TIMELINE LEASE SECONDS`
    Lease {
        /// Its id.
        lease: String,
        /// From now on; 0 gives it back.
        seconds: u64,
    },
}

/// Blocks of one fork: `TABLESPACE/DATABASE/RELATION/FORK/FIRST/END`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Run {
    /// Whose.
    pub rel: RelFork,
    /// Not empty.
    pub blocks: Range<u32>,
}

const NAMES: [&str; 8] =
    ["pagestream", "basebackup", "export", "export_pages", "export_lease", "follow", "follow_lease", "upgrade"];

/// A query that is not understood.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// Another protocol version.
    #[error(
        "protocol version {0:?} is not supported, only 1 to {PROTOCOL_VERSION}: use a client of the same release as \
         this server"
    )]
    Version(String),
    /// Not a command.
    #[error(
        "command not understood: expected \"pagestream 3 TENANT TIMELINE TERM\" or \"basebackup 1 TENANT TIMELINE LSN TERM\""
    )]
    Syntax,
    /// A field that cannot be read.
    #[error("{0}")]
    Field(String),
}

impl std::str::FromStr for Command {
    type Err = CommandError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let words: Vec<&str> = text.trim().trim_end_matches(';').split_whitespace().collect();
        let (name, version, fields) = match &words[..] {
            [name, version, fields @ ..] if NAMES.contains(name) => (*name, version, fields),
            _ => return Err(CommandError::Syntax),
        };
        let newest = if name == "pagestream" { PROTOCOL_VERSION } else { 1 };
        let Some(version) = version.parse().ok().filter(|version| (1..=newest).contains(version)) else {
            return Err(CommandError::Version(version.chars().take(20).collect()));
        };
        match (name, fields) {
            ("pagestream", [tenant, timeline, term]) => Ok(Self::PageStream {
                dialect: Dialect { checksums: version >= 2, packed: version >= 3, ..Dialect::default() },
                tenant: field(tenant)?,
                timeline: field(timeline)?,
                // No later term fences a replica: it asks for no more than it has replayed.
                term: if *term == "follow" { Term(u64::MAX) } else { self::term(term)? },
            }),
            ("basebackup", [tenant, timeline, lsn, term]) => Ok(Self::Basebackup {
                tenant: field(tenant)?,
                timeline: field(timeline)?,
                lsn: field(lsn)?,
                term: self::term(term)?,
            }),
            ("follow" | "follow_lease", [tenant, timeline, id, rest @ ..]) => {
                let (lease, step) = (lease(REPLICA_LEASE, id)?, follow_step(name, rest)?);
                Ok(Self::Follow { tenant: field(tenant)?, timeline: field(timeline)?, lease, step })
            }
            ("upgrade", [tenant, ancestor, lsn, timeline]) => Ok(Self::Upgrade(Import {
                tenant: field(tenant)?,
                ancestor: field(ancestor)?,
                lsn: field(lsn)?,
                timeline: field(timeline)?,
            })),
            (_, [tenant, timeline, rest @ ..]) => {
                let step = export_step(name, rest)?;
                Ok(Self::Export { tenant: field(tenant)?, timeline: field(timeline)?, step })
            }
            _ => Err(CommandError::Syntax),
        }
    }
}

fn follow_step(name: &str, fields: &[&str]) -> Result<FollowStep, CommandError> {
    match (name, fields) {
        ("follow", []) => Ok(FollowStep::Begin),
        ("follow_lease", ["end"]) => Ok(FollowStep::End),
        ("follow_lease", [lsn]) => Ok(FollowStep::KeepFrom(field(lsn)?)),
        _ => Err(CommandError::Syntax),
    }
}

fn export_step(name: &str, fields: &[&str]) -> Result<ExportStep, CommandError> {
    match (name, fields) {
        ("export", [id, moment]) => {
            let point = match *moment {
                "head" => Point::Head,
                lsn if lsn.contains('/') => Point::Lsn(field(lsn)?),
                time => Point::Time(field(time)?),
            };
            Ok(ExportStep::Begin { lease: lease(EXPORT_LEASE, id)?, point })
        }
        ("export_pages", [lsn, runs @ ..]) => Ok(ExportStep::Pages {
            lsn: field(lsn)?,
            runs: runs.iter().map(|text| run(text)).collect::<Result<_, _>>()?,
        }),
        ("export_lease", [id, seconds]) => {
            Ok(ExportStep::Lease { lease: lease(EXPORT_LEASE, id)?, seconds: field(seconds)? })
        }
        _ => Err(CommandError::Syntax),
    }
}

/// With a prefix, so that a client cannot give back a lease of another kind.
fn lease(prefix: &str, text: &str) -> Result<String, CommandError> {
    let is_good = text.len() <= 64 && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let bad = || CommandError::Field("a lease name must consist of at most 64 letters and digits".to_owned());
    is_good.then(|| format!("{prefix}{text}")).ok_or_else(bad)
}

fn run(text: &str) -> Result<Run, CommandError> {
    let read = || {
        let numbers: Vec<u32> = text.split('/').map(|number| number.parse().ok()).collect::<Option<_>>()?;
        let [spc, db, rel, fork, first, end] = numbers[..] else { return None };
        let fork = Fork::from_number(fork.try_into().ok()?)?;
        (rel != 0 && first < end).then_some(Run { rel: Rel { spc, db, rel }.fork(fork), blocks: first..end })
    };
    read().ok_or_else(|| {
        CommandError::Field("a block range must have the form TABLESPACE/DATABASE/RELATION/FORK/FIRST/END".to_owned())
    })
}

fn field<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, CommandError> {
    text.parse().map_err(|error: T::Err| CommandError::Field(error.to_string()))
}

fn term(text: &str) -> Result<Term, CommandError> {
    text.parse().map_err(|_| CommandError::Field("the term is not a decimal number".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_of_an_export_are_read() {
        let id = "0123456789abcdef0123456789abcdef";
        let step = |name: &str, rest: &str| match format!("{name} 1 {id} {id} {rest}").parse() {
            Ok(Command::Export { step, .. }) => Some(step),
            _ => None,
        };
        let begin = |point| Some(ExportStep::Begin { lease: "export-a1".into(), point });
        assert_eq!(step("export", "a1 head"), begin(Point::Head));
        assert_eq!(step("export", "a1 0/28"), begin(Point::Lsn(Lsn(0x28))));
        let time = "2026-11-21T10:59:00Z";
        assert_eq!(step("export", &format!("a1 {time}")), begin(Point::Time(time.parse().expect("a time"))));
        let runs = vec![Run { rel: Rel { spc: 1663, db: 5, rel: 9 }.fork(Fork::VisibilityMap), blocks: 3..7 }];
        assert_eq!(step("export_pages", "0/28 1663/5/9/2/3/7"), Some(ExportStep::Pages { lsn: Lsn(0x28), runs }));
        for run in ["1663/5/9/2/7/7", "1663/5/9/4/3/7", "1663/5/0/0/3/7", "1663/5/9/2/3", "1663/5/9/2/3/4294967296"] {
            assert_eq!(step("export_pages", &format!("0/28 {run}")), None, "{run}");
        }
        for (name, rest) in [("export", "a/b head"), ("export", "a1 soon"), ("export_lease", "a1 -1"), ("export", "")] {
            assert_eq!(step(name, rest), None, "{name} {rest}");
        }
    }

    #[test]
    fn the_commands_of_a_replica_are_read() {
        let id = "0123456789abcdef0123456789abcdef";
        let step = |name: &str, rest: &str| match format!("{name} 1 {id} {id} {rest}").parse() {
            Ok(Command::Follow { lease, step, .. }) if lease == "replica-a1" => Some(step),
            _ => None,
        };
        assert_eq!(step("follow", "a1"), Some(FollowStep::Begin));
        assert_eq!(step("follow_lease", "a1 0/28"), Some(FollowStep::KeepFrom(Lsn(0x28))));
        assert_eq!(step("follow_lease", "a1 end"), Some(FollowStep::End));
        for (name, rest) in [("follow", "a1 end"), ("follow", ""), ("follow_lease", "a1"), ("follow_lease", "a1 x")] {
            assert_eq!(step(name, rest), None, "{name} {rest}");
        }
        let pages = format!("pagestream 3 {id} {id} follow").parse();
        assert!(matches!(pages, Ok(Command::PageStream { term: Term(u64::MAX), .. })));
    }

    #[test]
    fn commands_are_read_and_mistakes_named() {
        let id = "0123456789abcdef0123456789abcdef";
        for (version, checksums, packed) in [(1, false, false), (2, true, false), (3, true, true)] {
            let command = format!("pagestream {version} {id} {id} 7").parse();
            let expected = Dialect { checksums, packed, ..Dialect::default() };
            assert!(matches!(command, Ok(Command::PageStream { term: Term(7), dialect, .. }) if dialect == expected));
        }
        assert!(matches!(
            format!(" basebackup 1 {id} {id} 0/1000028 7;").parse(),
            Ok(Command::Basebackup { lsn: Lsn(0x1000028), .. })
        ));
        assert_eq!("pagestream 4 x y 1".parse::<Command>(), Err(CommandError::Version("4".into())));
        assert_eq!("basebackup 2 x y 0/1 1".parse::<Command>(), Err(CommandError::Version("2".into())));
        for text in ["", "select 1", "pagestream", "pagestream 1", "basebackup 1 a b c"] {
            assert_eq!(text.parse::<Command>(), Err(CommandError::Syntax), "{text}");
        }
        for text in [format!("pagestream 1 {id} xx 7"), format!("pagestream 1 {id} {id} x")] {
            assert!(matches!(text.parse::<Command>(), Err(CommandError::Field(_))), "{text}");
        }
    }
}
