//! Single rules. `fleet/sim` has them work together.

use std::{collections::BTreeSet, time::Duration};

use ogel_api::{
    pageservers::{MoveReason, MoveStep, PageserverState},
    storage::ownership::{Disk, Node, OpenTenant, Owner},
};
use ogel_ids::{FolderId, Generation, NodeId, TenantId};

use super::{
    ledger::{Ledger, Verdict},
    moves::{Move, Order, Outcome},
    roster::{Heard, Round, Witness},
};

mod secondaries;

const ONE: NodeId = NodeId(1);
const TWO: NodeId = NodeId(2);

fn at(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

fn tenant(number: u8) -> TenantId {
    TenantId::from_bytes([number; 16])
}

/// A pageserver with a disk of 100 bytes, and its open tenants with their bytes.
fn heard(number: u64, folder: u8, address: &str, open: &[(u8, u64)]) -> Heard {
    let opened = |&(number, disk_bytes)| OpenTenant {
        tenant: tenant(number),
        generation: Generation(1),
        is_paused: false,
        disk_bytes,
    };
    let node = Node {
        node_id: NodeId(number),
        folder_id: FolderId::from_bytes([folder; 16]),
        version: String::new(),
        advertised_host: None,
        pg_port: 1,
        is_stopping: false,
        is_leaving: false,
        disk: Disk { used_bytes: open.iter().map(|(_, bytes)| bytes).sum(), capacity_bytes: 100 },
        connections: 0,
        pages_served: 0,
        secondaries: Some(Vec::new()),
        tenants: open.iter().map(opened).collect(),
    };
    Heard { address: address.into(), page_address: address.into(), node }
}

fn hear(ledger: &mut Ledger, seconds: u64, heard: &[Heard]) {
    ledger.note_round(&Round { asked_at: at(seconds), named: None, heard: heard.to_vec() });
}

fn claim(number: u8, generation: u32) -> Owner {
    let (node_id, folder_id) = (Some(NodeId(number.into())), Some(FolderId::from_bytes([number; 16])));
    Owner { generation: Generation(generation), node_id, folder_id }
}

/// Pageserver 1 at `a` has these tenants, and 2 at `b` has none.
fn two(tenants: u8) -> Ledger {
    let mut ledger = Ledger::default();
    hear(&mut ledger, 0, &[heard(1, 1, "a", &[]), heard(2, 2, "b", &[])]);
    (0..tenants).for_each(|number| ledger.note_claim(tenant(number), claim(1, 1), at(0)));
    ledger
}

fn witness(has_quorum: bool, reached: Option<&[&str]>, has_awake_computes: bool) -> Witness {
    let reached = reached.map(|all| all.iter().map(|address| (*address).to_owned()).collect());
    Witness { has_quorum, reached, has_awake_computes }
}

#[test]
fn a_pageserver_is_lost_only_when_others_miss_it_too() {
    let is_lost = |seconds, witness: Witness| {
        let mut ledger = two(1);
        hear(&mut ledger, 1, &[heard(2, 2, "b", &[])]);
        ledger.roster.note_witness(&witness, at(seconds)) == [ONE]
    };
    assert!(is_lost(4, witness(true, Some(&[]), true)), "one of two");
    assert!(!is_lost(3, witness(true, Some(&[]), true)), "it may be restarting");
    assert!(!is_lost(9, witness(true, Some(&["a"]), true)), "its computes get pages");
    assert!(!is_lost(9, witness(false, Some(&[]), true)), "this machine is cut off, with its host and pageserver");
    assert!(!is_lost(9, witness(true, None, true)), "computes could not be told");
    assert!(is_lost(9, witness(true, None, false)), "the hosts are stopped while all databases sleep");
}

#[test]
fn a_takeover_begins_with_the_silence_and_ends_though_the_pageserver_stays_away() {
    let mut ledger = two(1);
    assert!(!ledger.roster.is_in_takeover(at(1)));
    hear(&mut ledger, 1, &[heard(2, 2, "b", &[])]);
    assert_eq!([1, 20, 21].map(|seconds| ledger.roster.is_in_takeover(at(seconds))), [true, true, false]);
}

#[test]
fn the_tenants_of_a_lost_one_are_spread_before_any_claim_is_answered() {
    let mut ledger = two(6);
    hear(&mut ledger, 1, &[heard(2, 2, "b", &[]), heard(3, 3, "c", &[])]);
    ledger.roster.note_witness(&witness(true, Some(&[]), true), at(4));
    let to_two = (0..6).filter(|n| ledger.decide(tenant(*n)) == Verdict::Claim { on: TWO, after: Generation(1) });
    assert_eq!(to_two.count(), 3);
}

#[test]
fn a_number_passes_to_another_folder_only_when_its_own_is_lost() {
    let (mut ledger, twin) = (two(1), heard(1, 9, "c", &[]));
    hear(&mut ledger, 1, &[twin.clone(), heard(1, 1, "a", &[])]);
    hear(&mut ledger, 2, std::slice::from_ref(&twin));
    assert_eq!(ledger.roster.twins().len(), 1);
    assert_eq!(ledger.roster.get(ONE).expect("known").state(), PageserverState::Silent);
    ledger.roster.note_witness(&witness(true, Some(&[]), true), at(5));
    hear(&mut ledger, 6, &[twin]);
    assert_eq!(ledger.decide(tenant(0)), Verdict::Claim { on: ONE, after: Generation(1) });
}

#[test]
fn hosts_do_not_vouch_for_a_pageserver_whose_address_another_has() {
    let mut ledger = two(1);
    hear(&mut ledger, 1, &[heard(2, 2, "a", &[])]);
    assert_eq!(ledger.roster.note_witness(&witness(true, Some(&["a"]), true), at(4)), [ONE]);
}

#[test]
fn the_catalog_counts_only_when_the_claims_agree() {
    let mut ledger = two(0);
    ledger.enter(tenant(0), ONE, true, at(0));
    assert_eq!(ledger.decide(tenant(0)), Verdict::Look(ONE));
    ledger.note_claim(tenant(0), claim(2, 5), at(0));
    assert_eq!(ledger.decide(tenant(0)), Verdict::Serves(TWO));
}

#[test]
fn a_move_pauses_nobody_who_is_in_use_and_ends_on_reports() {
    let (mut ledger, tenant) = (two(1), tenant(0));
    ledger.begin(tenant, Move::new(ONE, TWO, MoveReason::Asked, at(0)));
    let after = |ledger: &mut Ledger, outcome| {
        ledger.note_outcome(tenant, outcome, at(1));
        ledger.next_order(tenant, at(1))
    };
    assert_eq!(
        after(&mut ledger, Outcome::Warmed { missing_bytes: 1 << 30, fetched_bytes: 0, is_in_use: false }),
        Order::Warm
    );
    assert_eq!(
        after(&mut ledger, Outcome::Warmed { missing_bytes: 0, fetched_bytes: 0, is_in_use: true }),
        Order::Warm
    );
    assert_eq!(
        after(&mut ledger, Outcome::Warmed { missing_bytes: 0, fetched_bytes: 0, is_in_use: false }),
        Order::Pause
    );
    assert_eq!(after(&mut ledger, Outcome::Paused(Generation(3))), Order::Claim(Generation(3)));
    assert_eq!(after(&mut ledger, Outcome::Failed("no answer".into())), Order::Settle);
    assert!(!ledger.is_changing_hands(tenant));
    ledger.note_claim(tenant, claim(2, 4), at(1));
    assert_eq!(after(&mut ledger, Outcome::Nothing), Order::CatchUp);
    assert_eq!(after(&mut ledger, Outcome::CaughtUp), Order::Tell);
    assert_eq!(after(&mut ledger, Outcome::Failed("a host is silent".into())), Order::Tell);
    assert_eq!(ledger.next_order(tenant, at(9999)), Order::Tell, "the old one serves until then");
    assert_eq!(after(&mut ledger, Outcome::Reported), Order::LetGo);
    assert_eq!(after(&mut ledger, Outcome::HasLetGo), Order::End);
    assert_eq!(ledger.end(tenant, at(1)).expect("it was under way").step, MoveStep::Done);
}

/// When a move leaves the step `warm`, and for which step. `progress` gives the missing and fetched MiB at a time.
fn end_of_warming(progress: impl Fn(u64) -> (u64, u64)) -> (u64, Order) {
    let (mut ledger, tenant) = (two(1), tenant(0));
    ledger.begin(tenant, Move::new(ONE, TWO, MoveReason::Asked, at(0)));
    let mut orders = (0..100_000).step_by(2).map(|seconds| {
        let (missing, fetched) = progress(seconds);
        let outcome = Outcome::Warmed { missing_bytes: missing << 20, fetched_bytes: fetched << 20, is_in_use: false };
        ledger.note_outcome(tenant, outcome, at(seconds));
        (seconds, ledger.next_order(tenant, at(seconds)))
    });
    orders.find(|(_, order)| *order != Order::Warm).expect("it ends")
}

#[test]
fn a_move_under_writes_waits_only_while_its_target_gets_warmer() {
    let terabyte = |seconds: u64| (1_000_000 - 100 * seconds.min(10_000), 400 * seconds);
    assert_eq!(end_of_warming(terabyte), (10_000, Order::Pause));
    let outpaced = |seconds: u64| (5000.max(17_000_u64.saturating_sub(100 * seconds)), 320 * seconds);
    assert_eq!(end_of_warming(outpaced), (180, Order::Pause));
    let stalled = |seconds: u64| (5000 + seconds, 320 * seconds.min(10));
    assert_eq!(end_of_warming(stalled), (72, Order::End));
}

#[test]
fn a_fill_counts_what_is_under_way_and_leaves_what_was_moved_by_hand() {
    let mut ledger = two(6);
    (0..2).for_each(|number| ledger.pin(tenant(number)));
    ledger.roster.fill(TWO);
    let planned: Vec<TenantId> = std::iter::from_fn(|| ledger.plan(&BTreeSet::new(), at(60), at(1))).collect();
    assert!(planned.len() == 3 && planned.iter().all(|planned| *planned > tenant(1)), "{planned:?}");
}

#[test]
fn a_full_pageserver_gives_one_tenant_away_that_fits() {
    let plan = |other: &[(u8, u64)], seconds| {
        let mut ledger = two(3);
        hear(&mut ledger, 1, &[heard(1, 1, "a", &[(0, 50), (1, 30), (2, 10)]), heard(2, 2, "b", other)]);
        std::iter::from_fn(|| ledger.plan(&BTreeSet::new(), at(60), at(seconds))).collect::<Vec<_>>()
    };
    assert_eq!(plan(&[], 30), [], "a peak passes");
    assert_eq!(plan(&[], 61), [tenant(0)]);
    assert_eq!(plan(&[(9, 40)], 61), [tenant(1)], "the largest would fill the other");
    assert_eq!(plan(&[(9, 70)], 61), []);
}

#[test]
fn a_pageserver_without_the_store_is_not_believed_and_asked_last() {
    let mut ledger = two(0);
    ledger.enter(tenant(0), TWO, false, at(0));
    assert!(!ledger.is_credible(tenant(0), &Owner::default()) && ledger.is_credible(tenant(1), &Owner::default()));
    ledger.note_failure(tenant(0), TWO, at(0));
    assert_eq!(ledger.decide(tenant(0)), Verdict::Look(ONE));
    hear(&mut ledger, 31, &[heard(1, 1, "a", &[]), heard(2, 2, "b", &[])]);
    assert_eq!(ledger.decide(tenant(0)), Verdict::Look(TWO));
}
