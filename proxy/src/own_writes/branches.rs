//! The positions of all branches. They outlast their clients, since a function writes and is gone before the next one reads.

use std::{collections::HashMap, sync::Arc};

use ogel_ids::TimelineId;
use parking_lot::Mutex;

use super::written::Written;

/// So many branches without clients are remembered at least, each with about 500 bytes. One that was forgotten is as after a start of the proxy.
const REMEMBERED: usize = 10_000;

/// The positions of one, shared by its clients.
pub type Branch = Mutex<Written>;

/// By project and timeline: no compute can name another project's.
#[derive(Default)]
pub struct Branches(Mutex<Known>);

#[derive(Default)]
struct Known {
    all: HashMap<(String, TimelineId), Arc<Branch>>,
    /// How many were left when some were forgotten last.
    kept: usize,
}

impl Branches {
    /// Those of one branch.
    pub fn of(&self, project: &str, timeline: TimelineId) -> Arc<Branch> {
        let mut known = self.0.lock();
        if known.all.len() >= known.kept + REMEMBERED {
            known.forget_oldest();
        }
        known.all.entry((project.to_owned(), timeline)).or_insert_with(|| Arc::new(Mutex::new(Written::new()))).clone()
    }
}

impl Known {
    fn forget_oldest(&mut self) {
        let unused = self.all.iter().filter(|(_, branch)| Arc::strong_count(branch) == 1);
        let mut unused: Vec<_> = unused.map(|(name, branch)| (branch.lock().told_at, name.clone())).collect();
        unused.sort_unstable_by_key(|(told_at, _)| *told_at);
        for (_, name) in &unused[..unused.len().saturating_sub(REMEMBERED)] {
            self.all.remove(name);
        }
        self.kept = self.all.len();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn branches_with_clients_and_the_last_that_wrote_are_remembered() {
        let (branches, timeline) = (Branches::default(), TimelineId::from_bytes([1; 16]));
        let used = branches.of("used", timeline);
        branches.of("written", timeline).lock().told_at = Some(Instant::now());
        (0..5 * REMEMBERED).for_each(|project| drop(branches.of(&project.to_string(), timeline)));
        assert!(branches.0.lock().all.len() <= 2 * REMEMBERED + 1);
        assert!(Arc::ptr_eq(&used, &branches.of("used", timeline)));
        assert!(branches.of("written", timeline).lock().told_at.is_some());
    }
}
