//! A disk that fills up. Postgres ends all sessions when it cannot write its WAL, whoever has taken the space, so it
//! is kept from getting there: first it gives back what it can do without, then its writers wait for space.

/// For what is written while writers wait: by those whose work lets WAL go, or ends the server.
const FOR_OTHERS_BYTES: u64 = 64 << 20;

/// How much of the disk is free, in the steps at which Postgres has to behave otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum DiskSpace {
    /// As much as is needed.
    #[default]
    Enough,
    /// The file cache and old WAL are given up.
    Scarce,
    /// Writers wait.
    Out,
}

/// The free bytes below which disk space is scarce, and below which it is out.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    out_bytes: u64,
    file_cache_bytes: u64,
}

impl Limits {
    /// A statement that runs already may write `max_apply_lag_mb` more before it waits.
    pub fn new(max_apply_lag_mb: u64, file_cache_mb: u64) -> Self {
        Self { out_bytes: FOR_OTHERS_BYTES + (max_apply_lag_mb << 20), file_cache_bytes: file_cache_mb << 20 }
    }

    pub fn scarce_bytes(self) -> u64 {
        2 * self.out_bytes
    }
}

impl DiskSpace {
    /// Going back takes more than came of giving up, or it would swing.
    pub fn next(self, free_bytes: u64, limits: Limits) -> Self {
        let (out, scarce) = (limits.out_bytes, limits.scarce_bytes());
        let more = |was: bool, bytes: u64| if was { bytes } else { 0 };
        if free_bytes < out + more(self == Self::Out, out / 4) {
            Self::Out
        } else if free_bytes < scarce + more(self != Self::Enough, scarce / 4 + limits.file_cache_bytes) {
            Self::Scarce
        } else {
            Self::Enough
        }
    }

    /// What `postgresql.conf` says then, behind everything else.
    pub fn settings(self) -> &'static str {
        match self {
            Self::Enough => "",
            // A checkpoint lets go of WAL that the quorum has.
            Self::Scarce => {
                "ogel.file_cache_size = 0\nmax_wal_size = '64MB'\nmin_wal_size = '32MB'\ncheckpoint_timeout = '30s'\n"
            }
            Self::Out => {
                "ogel.file_cache_size = 0\nmax_wal_size = '64MB'\nmin_wal_size = '32MB'\ncheckpoint_timeout = '30s'\nogel.max_apply_lag = '1MB'\n"
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_does_not_swing() {
        let limits = Limits::new(36, 50);
        let mut space = DiskSpace::Enough;
        let mut seen = Vec::new();
        for free_mb in [500, 200, 199, 249, 299, 300, 99, 124, 125, 299, 50, 1000] {
            space = space.next(free_mb << 20, limits);
            seen.push((free_mb, space));
        }
        let (enough, scarce, out) = (DiskSpace::Enough, DiskSpace::Scarce, DiskSpace::Out);
        let expected = [enough, enough, scarce, scarce, scarce, enough, out, out, scarce, scarce, out, enough];
        assert_eq!(seen.iter().map(|(_, space)| *space).collect::<Vec<_>>(), expected, "{seen:?}");
    }
}
