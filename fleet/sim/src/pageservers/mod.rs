//! Months of a cluster whose pageservers are killed, freeze, fill up, return with empty disks or at other addresses and
//! get twins, while its control plane is cut off, restarts and forgets. `fleet::pageservers` makes every decision.
//!
//! Time passes in half seconds while something is wrong, and in hours between. What must hold:
//!
//! - No pageserver is told to let go of a tenant that a compute reads from it (H92).
//! - No pageserver is taken for lost that has been serving all the time (H96).
//! - A killed pageserver's computes have pages again within six seconds, if nothing else is wrong.
//! - No tenant leaves a full pageserver twice in an hour.
//! - Once all is mended, every compute reads from the folder that the newest claim names (H94), nothing rests or is
//!   open twice, drained pageservers are empty, and nothing moves any more.
//!
//! `machines` has the store, pageservers and hosts, `plane` does what the control plane's shell does, and `life` has
//! what happens to them.

mod life;
mod machines;
mod plane;

pub use life::{Tally, live};

/// A rule that the simulated control plane can do without, to show that the checks notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// A move ends when hosts report the new address, not when they were told (H92).
    HostsReport,
    /// A number is bound to a folder (H94).
    FolderCounts,
    /// A pageserver is lost only when hosts do not reach it (H96).
    HostsWitness,
    /// A pageserver is lost only when a majority of the safekeepers answers (H96).
    QuorumWitness,
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAYS: u64 = 90;

    /// `SEED=n` replays one life, and `N=n` lives so many.
    fn seeds() -> std::ops::Range<u64> {
        let number = |name| std::env::var(name).ok().and_then(|text| text.parse::<u64>().ok());
        number("SEED").map_or(0..number("N").unwrap_or(2), |seed| seed..seed + 1)
    }

    #[test]
    fn computes_find_their_pages_through_months_of_faults() {
        for seed in seeds() {
            let tally = live(seed, DAYS, None).unwrap_or_else(|broken| panic!("SEED={seed}: {broken}"));
            println!("SEED={seed}: {tally:?}");
            assert!(tally.losses > 0 && tally.moves > 0, "SEED={seed}: nothing has happened");
        }
    }

    #[test]
    fn each_rule_is_missed_when_it_is_taken_out() {
        let expected = [
            (Rule::HostsReport, "H92"),
            (Rule::FolderCounts, "H94"),
            (Rule::HostsWitness, "H96"),
            (Rule::QuorumWitness, "H96"),
        ];
        for (rule, hazard) in expected {
            let broken = live(0, DAYS, Some(rule)).expect_err("the rule is not missed");
            assert!(broken.contains(hazard), "without {rule:?}: {broken}");
        }
    }
}
