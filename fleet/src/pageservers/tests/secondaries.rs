use std::collections::BTreeMap;

use ogel_api::{
    pageservers::SecondaryState,
    storage::ownership::{SecondaryReport, Warmth},
};
use ogel_ids::TimelineId;

use super::*;
use crate::pageservers::secondaries::Request;

const THREE: NodeId = NodeId(3);
const MAIN: TimelineId = TimelineId::from_bytes([7; 16]);

fn server(number: u8) -> Heard {
    heard(number.into(), number, &number.to_string(), &[])
}

fn report(lag_s: u64, warmth: Warmth) -> SecondaryReport {
    SecondaryReport { tenant: tenant(0), timelines: vec![MAIN], has_caught_up: true, lag_s, warmth }
}

fn following(number: u8, report: SecondaryReport) -> Heard {
    let mut heard = server(number);
    heard.node.secondaries = Some(vec![report]);
    heard
}

fn plan(ledger: &mut Ledger, seconds: u64) -> Vec<(NodeId, Request)> {
    let requests = ledger.plan_secondaries(&BTreeMap::from([(tenant(0), vec![MAIN])]), at(seconds));
    requests.into_iter().map(|(number, _, request)| (number, request)).collect()
}

fn follow(number: NodeId) -> (NodeId, Request) {
    (number, Request::Follow(vec![MAIN]))
}

/// Pageserver 1 owns the tenant, and 3 is its secondary. Without the option, 2 would get it.
fn three() -> Ledger {
    let mut ledger = two(1);
    hear(&mut ledger, 0, &[server(1), server(2), following(3, report(0, Warmth::default()))]);
    ledger.enable_secondary(tenant(0), None);
    assert_eq!(plan(&mut ledger, 0), [], "one that follows already is preferred");
    ledger
}

#[test]
fn a_failover_goes_to_the_secondary_and_another_is_chosen() {
    let mut ledger = three();
    hear(&mut ledger, 1, &[server(2), server(3)]);
    ledger.roster.note_witness(&witness(true, Some(&[]), true), at(4));
    assert_eq!(ledger.decide(tenant(0)), Verdict::Claim { on: THREE, after: Generation(1) });
    hear(&mut ledger, 5, &[heard(1, 9, "1", &[]), server(2), server(3)]);
    assert_eq!(ledger.decide(tenant(0)), Verdict::Claim { on: THREE, after: Generation(1) }, "1 has an empty disk");
    hear(&mut ledger, 6, &[server(2), server(3)]);
    ledger.roster.note_witness(&witness(true, Some(&[]), true), at(9));
    ledger.note_claim(tenant(0), claim(3, 2), at(9));
    assert_eq!(plan(&mut ledger, 9), [follow(TWO)]);
}

#[test]
fn a_handover_swaps_the_owner_and_the_secondary() {
    let (mut ledger, mut leaving) = (three(), server(1));
    leaving.node.is_leaving = true;
    hear(&mut ledger, 1, &[leaving, server(2), server(3)]);
    assert_eq!(ledger.plan(&BTreeSet::new(), at(60), at(1)), Some(tenant(0)));
    assert_eq!(ledger.moves()[&tenant(0)].to, THREE);
    ledger.note_claim(tenant(0), claim(3, 2), at(2));
    assert_eq!(plan(&mut ledger, 2), [follow(ONE)]);
    hear(&mut ledger, 3, &[server(2), server(3)]);
    assert_eq!(plan(&mut ledger, 200), [], "it may be restarting");
    assert_eq!(plan(&mut ledger, 400), [follow(TWO)]);
}

#[test]
fn a_fill_leaves_a_tenant_on_its_warm_pageservers() {
    let mut ledger = three();
    ledger.note_claim(tenant(1), claim(1, 1), at(0));
    ledger.pin(tenant(1));
    let planned_for = |number| {
        ledger.roster.fill(number);
        ledger.plan(&BTreeSet::new(), at(60), at(1))
    };
    assert_eq!([TWO, THREE].map(planned_for), [None, Some(tenant(0))]);
}

#[test]
fn files_are_evicted_with_the_project_or_the_option_but_not_for_a_drain() {
    let mut ledger = three();
    let deleted = ledger.clone().plan_secondaries(&BTreeMap::new(), at(1));
    assert_eq!(deleted, [(THREE, tenant(0), Request::Stop { evict: true })]);
    ledger.roster.drain(THREE);
    assert_eq!(plan(&mut ledger, 1), [follow(TWO), (THREE, Request::Stop { evict: false })]);
    ledger.disable_secondary(tenant(0));
    assert_eq!(plan(&mut ledger, 2), [(THREE, Request::Stop { evict: true })]);
}

#[test]
fn the_state_follows_the_report_and_an_earlier_release_is_not_chosen() {
    let (mut ledger, mut earlier) = (three(), [server(2), server(3)]);
    earlier.iter_mut().for_each(|heard| heard.node.secondaries = None);
    let mut state_with = |third: &Heard| {
        hear(&mut ledger, 1, &[server(1), earlier[0].clone(), third.clone()]);
        plan(&mut ledger, 1);
        ledger.secondary_condition(tenant(0)).map(|condition| (condition.on, condition.state))
    };
    let failing = || Warmth { error: Some("timeout".into()), ..Warmth::default() };
    for (report, state) in [
        (report(60, Warmth::default()), SecondaryState::Warm),
        (report(61, Warmth::default()), SecondaryState::Behind),
        (report(2, failing()), SecondaryState::Warm),
        (report(16, failing()), SecondaryState::Behind),
        (report(0, Warmth { skipped_bytes: 1, ..Warmth::default() }), SecondaryState::Behind),
        (SecondaryReport { has_caught_up: false, ..report(99, Warmth::default()) }, SecondaryState::Warming),
    ] {
        assert_eq!(state_with(&following(3, report.clone())), Some((Some(THREE), state)), "{report:?}");
    }
    assert_eq!(state_with(&earlier[1]), Some((None, SecondaryState::Unavailable)));
}
