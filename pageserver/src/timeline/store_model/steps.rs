//! What can happen in a history of the model, and how often each is drawn.

use super::*;

#[derive(Debug, Clone)]
pub(super) enum Operation {
    Image { page: u32, seed: u8 },
    Delta { page: u32, index: u16, value: u32 },
    Init { page: u32 },
    ErasePages { first: u32, count: u32 },
    Size { rel: u32, blocks: u32 },
    EraseSizes { first: u32, count: u32 },
    Slot { name: u8, restart_lsn: Option<Lsn> },
}

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// What one record does.
    Record(Vec<Operation>),
    /// A record that touches many keys.
    Wide(u32),
    Flush,
    Freeze,
    Compact,
    CompactFully,
    /// A merge that is told to stop after so many keys.
    Interrupted(usize),
    /// The partition of this page gets a local image.
    LocalImage(u32),
    /// One compaction job.
    Job,
    /// A compaction during which, after so many keys, a flush and other jobs run.
    Concurrent(usize),
    /// This layer is replaced by a copy, which is encrypted if the world has a key.
    Reencrypt(u8),
    /// The cutoff moves on by this share of what it can.
    Cutoff(u8),
    Branch(u8),
    /// A branch whose first layer has what these operations do, and whose WAL begins in a later segment.
    Upgrade(u8, Vec<Operation>),
    Lease(u8),
    Release,
    /// Everything in memory is lost, and ingested again.
    Crash,
    /// A flush and merges of which so many requests reach the object store before the process dies.
    Die(u64),
    /// Local files go; the object store has them.
    Evict,
    /// The other timelines' turn.
    Switch(u8),
    /// A replication slot is made, moved on by this share, or dropped.
    Slot(u8, u8),
    /// Finished WAL goes to the store.
    Archive,
    /// WAL that nobody needs goes from there.
    Trim,
    /// Another process takes over, while this one gives up history, or not, and trims.
    Usurp(bool),
    /// The tenant changes its pageserver, or something follows from that.
    Move(moves::Move),
}

pub(super) fn operation() -> impl Strategy<Value = Operation> {
    let page = || prop_oneof![4 => 0..6_u32, 1 => 0..PAGES];
    prop_oneof![
        2 => (page(), any::<u8>()).prop_map(|(page, seed)| Operation::Image { page, seed }),
        10 => (page(), 0..4_u16, any::<u32>()).prop_map(|(page, index, value)| Operation::Delta { page, index, value }),
        1 => page().prop_map(|page| Operation::Init { page }),
        1 => (0..PAGES, 1..40_u32).prop_map(|(first, count)| Operation::ErasePages { first, count }),
        2 => (0..RELATIONS, 0..100_u32).prop_map(|(rel, blocks)| Operation::Size { rel, blocks }),
        1 => (0..RELATIONS, 1..4_u32).prop_map(|(first, count)| Operation::EraseSizes { first, count }),
    ]
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        40 => prop::collection::vec(operation(), 1..4).prop_map(Step::Record),
        2 => any::<u32>().prop_map(Step::Wide),
        8 => Just(Step::Flush),
        1 => Just(Step::Freeze),
        3 => Just(Step::Compact),
        1 => Just(Step::CompactFully),
        1 => (0..30_usize).prop_map(Step::Interrupted),
        2 => (0..6_u32).prop_map(Step::LocalImage),
        3 => Just(Step::Job),
        3 => any::<u8>().prop_map(Step::Reencrypt),
        2 => (0..150_usize).prop_map(Step::Concurrent),
        3 => any::<u8>().prop_map(Step::Cutoff),
        2 => any::<u8>().prop_map(Step::Branch),
        1 => (any::<u8>(), prop::collection::vec(operation(), 0..30)).prop_map(|(share, new)| Step::Upgrade(share, new)),
        1 => any::<u8>().prop_map(Step::Lease),
        1 => Just(Step::Release),
        2 => Just(Step::Crash),
        1 => (0..20_u64).prop_map(Step::Die),
        2 => (0..2_u8, any::<u8>()).prop_map(|(name, share)| Step::Slot(name, share)),
        3 => Just(Step::Archive),
        4 => Just(Step::Trim),
        1 => any::<bool>().prop_map(Step::Usurp),
        2 => Just(Step::Evict),
        4 => any::<u8>().prop_map(Step::Switch),
    ]
}
