//! What lies between a process of the model and the object store: faults, standstills and its death.

use super::*;

/// Request after which a process is dead; a live one has none.
pub(super) const NEVER: u64 = u64::MAX;

/// A process's way to the object store, as the requests that are left of it.
pub(super) struct Line {
    /// Then the process is dead.
    pub last_request: AtomicU64,
    /// Then its tasks stand still, until this is raised.
    pub standstill: AtomicU64,
}

impl Line {
    pub fn new() -> Arc<Line> {
        Arc::new(Line { last_request: AtomicU64::new(NEVER), standstill: AtomicU64::new(NEVER) })
    }
}

/// Takes one of the requests that are left; `false` when there is none.
fn take_request(left: &AtomicU64) -> bool {
    let one_less = |left: u64| if left == NEVER { Some(NEVER) } else { left.checked_sub(1) };
    left.try_update(Ordering::SeqCst, Ordering::SeqCst, one_less).is_ok()
}

/// How a process sees the object store: shaky if there is a seed, and gone once it is dead.
pub(super) fn faults(seed: Option<u64>, line: Arc<Line>) -> Arc<Faults> {
    let count = AtomicU64::new(0);
    Faults::new(move |_, _| {
        // The test's own thread goes on.
        while tokio::task::try_id().is_some() && !take_request(&line.standstill) {
            tokio::task::block_in_place(|| std::thread::sleep(Duration::from_millis(2)));
        }
        if !take_request(&line.last_request) {
            return Some(Fault::ServerError);
        }
        let mut mixed = seed?.wrapping_add(count.fetch_add(1, Ordering::SeqCst).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        // Rare enough that seven attempts never fail in a row.
        match (mixed ^ mixed >> 31) % 200 {
            0..3 => Some(Fault::SlowDown),
            3..7 => Some(Fault::LostReply),
            7..11 => Some(Fault::ServerError),
            11..14 => Some(Fault::CutBody),
            14..16 => Some(Fault::Delay(Duration::from_millis(1))),
            _ => None,
        }
    })
}
