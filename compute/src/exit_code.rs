//! What this process' exit code means to whoever restarts it.

/// Stopped as asked.
pub const STOPPED: i32 = 0;
/// Failed; starting again may help.
pub const FAILED: i32 = 1;
/// The settings cannot be used; starting again with the same will not help.
pub const BAD_CONFIGURATION: i32 = 2;
/// A newer compute of the branch has taken over. Starting this one again would depose that one in turn (hazard H18):
/// only a person or a controller that knows which one is wanted may do it.
pub const FENCED: i32 = 41;
/// The storage lacks WAL of the branch. Starting again helps only after that is repaired.
pub const REFUSED: i32 = 42;

/// How the last line of one that has failed begins, before the reason.
pub const LAST_WORDS: &str = "error: compute has failed: ";

/// The codes for `--help`.
pub const HELP: &str = "Exit codes:
   0  stopped on request
   1  failed; the last log line gives the cause, and a restart may succeed
   2  invalid configuration
  41  fenced: a newer compute of this branch has taken over; do not restart this one automatically
  42  refused: the safekeepers lack the branch or some of its WAL; a restart fails until that is repaired

Environment variables are named in square brackets; a TOML file given by --config has the flags' names as keys.";

/// An empty file in the data directory: the quorum has the shutdown checkpoint, and all unlogged rows.
pub const CLEAN_STOP_FILE: &str = "clean-stop";
