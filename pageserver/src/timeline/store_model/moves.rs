//! The model's other owners: the tenant moves between three pageservers, on order or because one is lost.
//!
//! A former owner lives on. It may be paused, or stand still between any two of its requests to the object store and go
//! on minutes or months later. As long as it answers, every page must be right, and it must neither advertise nor
//! delete what its successors need.

use ogel_ids::Term;

use super::*;
use crate::remote::{
    NewestClaim,
    standing::{PAUSE_LIMIT, PREDECESSOR_READS},
};

const NODES: u64 = 3;
const MONTH_S: u64 = 30 * 86_400;

#[derive(Debug, Clone)]
pub(super) enum Move {
    /// The owner's uploads rest, until a step needs them.
    Pause,
    /// The owner flushes and merges, and stands still after so many requests. Then another claims.
    Lose { requests: u64, successor: Successor },
    /// Another claims, whatever the owner does.
    Claim(Successor),
    /// A new compute is elected.
    Elect,
    /// Former owners take the WAL that has come, and are read.
    ReadFormer,
    /// Former owners go on where they stood, and work as if they were the owner.
    Return,
    /// The oldest former owner is let go.
    LetGo,
    /// So many seconds pass.
    Wait(u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Successor {
    /// So many numbers behind the owner's.
    ahead: u64,
    has_lost_disk: bool,
    /// Its first process dies after so many requests.
    dies_after: Option<u64>,
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let successor = || {
        let parts = (1..NODES, prop::bool::weighted(0.2), prop::option::weighted(0.2, 0..45_u64));
        parts.prop_map(|(ahead, has_lost_disk, dies_after)| Successor { ahead, has_lost_disk, dies_after })
    };
    let moves = prop_oneof![
        4 => Just(Move::Pause),
        2 => (0..12_u64, successor()).prop_map(|(requests, successor)| Move::Lose { requests, successor }),
        4 => successor().prop_map(Move::Claim),
        2 => Just(Move::Elect),
        4 => Just(Move::ReadFormer),
        2 => Just(Move::Return),
        1 => Just(Move::LetGo),
        2 => prop_oneof![3 => 0..400_u64, 1 => 0..3 * MONTH_S].prop_map(Move::Wait),
    ];
    prop_oneof![10 => super::step(), 3 => moves.prop_map(Step::Move), 1 => Just(Step::CompactFully)]
}

/// The pageservers beside the owner.
pub(super) struct Others {
    formers: Vec<Former>,
    /// By node: its folder's id, and where its last life has left its files.
    disks: BTreeMap<NodeId, (FolderId, PathBuf)>,
    /// Since the world began.
    now: Duration,
}

impl Others {
    pub(super) fn new() -> Self {
        Self { formers: Vec::new(), disks: BTreeMap::new(), now: Duration::ZERO }
    }
}

/// A process whose tenant another has claimed.
struct Former {
    node_id: NodeId,
    timelines: Vec<Arc<Timeline>>,
    tenant: Arc<TenantStore>,
    line: Arc<Line>,
    runtime: tokio::runtime::Runtime,
    lost_at: Duration,
    /// How far its successor found each timeline in the store.
    handed_over: Vec<Lsn>,
}

impl Drop for Former {
    fn drop(&mut self) {
        self.line.last_request.store(0, Ordering::SeqCst);
        self.line.standstill.store(NEVER, Ordering::SeqCst);
    }
}

impl Former {
    fn stands_still(&self) -> bool {
        self.line.standstill.load(Ordering::SeqCst) != NEVER
    }
}

impl Step {
    /// Whether it waits until an edit is durable.
    pub(super) fn needs_uploads(&self) -> bool {
        use Step::{Branch, Die, Evict, Lease, Release, Trim, Upgrade, Usurp};
        matches!(self, Branch(_) | Upgrade(..) | Lease(_) | Release | Die(_) | Evict | Trim | Usurp(_))
    }
}

impl World {
    pub(super) fn run_move(&mut self, step: &Move, number: usize) {
        match *step {
            Move::Pause => self.tenant.pause(),
            Move::Lose { requests, successor } => {
                self.stand_still(number, requests);
                self.hand_over(successor);
            }
            Move::Claim(successor) => self.hand_over(successor),
            Move::Elect => {
                let (timeline, terms) = (&self.timelines[number], &mut self.models[number].terms);
                terms.push(TermStart { term: Term(terms.len() as u64 + 1), lsn: timeline.last_record_lsn() });
                timeline.learn_terms(terms.clone()).unwrap();
            }
            Move::ReadFormer => self.others.formers.iter().for_each(|former| self.check_former(former)),
            Move::Return => self.others.formers.iter().for_each(|former| self.let_return(former)),
            Move::LetGo => drop(self.others.formers.drain(..self.others.formers.len().min(1))),
            Move::Wait(seconds) => self.wait(Duration::from_secs(seconds)),
        }
    }

    /// Reads the former owners once more, and ends them and any pause.
    pub(super) fn end_moves(&mut self) {
        self.tenant.resume();
        self.others.formers.iter().for_each(|former| self.check_former(former));
        self.others.formers.clear();
    }

    fn stand_still(&self, number: usize, requests: u64) {
        let timeline = &self.timelines[number];
        self.tenant.resume();
        self.line.standstill.store(requests, Ordering::SeqCst);
        timeline.flush_all().unwrap();
        timeline.move_cutoff(between(timeline.cutoff(), timeline.disk_consistent_lsn(), 50)).unwrap();
        timeline.compact_fully(&|| false).unwrap();
        while self.line.standstill.load(Ordering::SeqCst) > 0 && timeline.store().status().queued > 0 {
            std::thread::yield_now();
        }
    }

    fn hand_over(&mut self, successor: Successor) {
        let node_id = NodeId((self.owner.node_id.0 - 1 + successor.ahead) % NODES + 1);
        self.others.formers.retain(|former| former.node_id != node_id); // it closes the tenant before it claims
        self.others.disks.insert(self.owner.node_id, (self.owner.folder_id, self.life_folder()));
        self.lives += 1;
        let disk = self.others.disks.remove(&node_id).filter(|_| !successor.has_lost_disk);
        let folder_id = disk.as_ref().map_or(FolderId::from_bytes([self.lives as u8 + 1; 16]), |(id, _)| *id);
        if let Some((_, files)) = disk {
            std::fs::rename(files, self.life_folder()).unwrap();
        }
        let mut former = Former {
            node_id: std::mem::replace(&mut self.owner, Claimant { node_id, folder_id }).node_id,
            timelines: std::mem::take(&mut self.timelines),
            tenant: self.tenant.clone(),
            line: self.line.clone(),
            runtime: std::mem::replace(&mut self.runtime, runtime()),
            lost_at: self.others.now,
            handed_over: Vec::new(),
        };
        let order = Insistence::After(self.tenant.generation);
        if let Some(requests) = successor.dies_after {
            self.claim_and_die(order, requests);
        }
        former.handed_over = self.begin_life(order);
        self.others.formers.push(former);
    }

    fn claim_and_die(&self, order: Insistence, requests: u64) {
        let line = Line::new();
        line.last_request.store(requests, Ordering::SeqCst);
        let seen = self.remote.with_faults_for_tests(faults(None, line));
        let _it_dies = runtime().block_on(async {
            let tenant = TenantStore::attach(&seen, TENANT, self.owner, order).await?;
            TimelineStore::open(&tenant, timeline_id(0)).await.map(drop)
        });
    }

    /// Time passes for every process that does not stand still.
    fn wait(&mut self, time: Duration) {
        self.others.now += time;
        self.tenant.pass(time);
        if self.tenant.is_in_doubt() {
            assert_eq!(self.runtime.block_on(self.tenant.settle_doubt(false)), None, "the owner gives the tenant up");
        }
        assert!(time < PAUSE_LIMIT || !self.tenant.standing().is_paused(), "its uploads rest for ever");
        self.others.formers.retain(|former| {
            if former.stands_still() {
                return true;
            }
            let was_paused = former.tenant.standing().is_paused();
            former.tenant.pass(time);
            let closes =
                former.tenant.is_in_doubt() && former.runtime.block_on(former.tenant.settle_doubt(true)).is_some();
            assert!(!(closes && was_paused), "computes that were not told lose their pageserver");
            !closes
        });
    }

    /// The former owner goes on: it uploads, gives up history, merges and trims, as far as it is let.
    fn let_return(&self, former: &Former) {
        former.line.standstill.store(NEVER, Ordering::SeqCst);
        let segments = || (0..self.timelines.len()).map(|number| self.segments(number)).collect::<Vec<_>>();
        let before = segments();
        for timeline in &former.timelines {
            let _fenced =
                timeline.flush_all().and_then(|end| timeline.move_cutoff(between(timeline.cutoff(), end, 200)));
            let _fenced = timeline.compact_fully(&|| false);
            if !former.tenant.standing().is_paused() {
                let _fenced = former.runtime.block_on(timeline.store().drained().durable());
                let _fenced = former.runtime.block_on(timeline.trim_wal(Duration::ZERO));
            }
        }
        assert_eq!(segments(), before, "a former owner has deleted WAL");
        let newest = self.runtime.block_on(NewestClaim::find(&self.remote, TENANT)).unwrap();
        assert!(newest.is(&self.tenant));
        self.check_former(former);
    }

    fn check_former(&self, former: &Former) {
        let is_spared = self.others.now - former.lost_at < PREDECESSOR_READS;
        for (number, timeline) in former.timelines.iter().enumerate() {
            let advertised = timeline.remote_consistent_lsn();
            assert!(
                advertised <= former.handed_over[number],
                "safekeepers drop WAL up to {advertised}, which is needed"
            );
            let has_caught_up = self.catch_up(timeline, number).is_ok();
            assert!(has_caught_up || !former.tenant.standing().is_paused(), "a paused owner stands still");
            let (head, terms) = (timeline.last_record_lsn(), &self.models[number].terms);
            for next in terms.iter().filter(|next| next.lsn < head) {
                assert_eq!(timeline.fence(Term(next.term.0 - 1)), Some(next.lsn), "a deposed compute reads too far");
            }
            let there = self.keys(&Item::Layer.of_timeline(TENANT, timeline.id));
            for layer in timeline.stored_layers().iter().filter(|layer| layer.file.evict() || !layer.file.is_local()) {
                let is_there = there.contains(&timeline.store().layer_key(layer.desc.name));
                assert!(is_there || !is_spared, "{} is deleted while a former owner reads it", layer.desc.name);
            }
            for at in (timeline.cutoff().0..=head.0).step_by(8).map(Lsn) {
                if let Err(error) = self.compare_pages(timeline, number, at) {
                    assert!(!is_spared && error.is_missing_layer() && error.is_passing(), "{error}");
                }
            }
        }
    }
}
