//! The standby's part: it watches the other control plane until a term is its own.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use anyhow::{Context, bail, ensure};
use control_plane_catalog::secrets;
use ogel_api::standby::{Lead, PlaneRole, PlaneStatus};
use tokio::time::{sleep, timeout};

use super::{
    pair::{INTERVAL, Pair, STORE_TIMEOUT},
    rules::{Due, FailureDetector, Newest, is_well},
    state::Phase,
    terms::Claim,
};

/// The pause between two looks at the store, which is only looked at while the other control plane is not well.
const LOOK_PAUSE: Duration = Duration::from_millis(250);
/// A control plane that hands over ends its term within this time of closing its port. Logins wait meanwhile.
const HANDOVER_TIME: Duration = Duration::from_millis(1500);
const HANDOVER_PAUSE: Duration = Duration::from_millis(50);

/// Returns when a term is claimed, with the time that has to pass before the first act. Fails when the two control
/// planes do not belong together.
pub async fn until_claimed(pair: &Pair) -> anyhow::Result<Duration> {
    let (state, process) = (&pair.state, secrets::uuid());
    let claim = Claim { holder: state.id.clone(), process };
    let (mut detector, mut said) = (FailureDetector::new(&state.id, pair.takeover, Instant::now()), None);
    let (mut was_silent, mut well_at, mut pause) = (false, None, INTERVAL);
    state.set_term(pair.last_term());
    loop {
        sleep(std::mem::replace(&mut pause, INTERVAL)).await;
        let other = tokio::select! {
            other = pair.ask_other() => other,
            () = until_due(&detector), if was_silent => None,
        };
        was_silent = other.is_none();
        let lead = other.as_ref().and_then(|other| other.lead.as_ref());
        lead.map_or(Ok(()), |lead| check_other(pair, lead))?;
        let is_well = other.as_ref().is_some_and(is_well);
        well_at = is_well.then(Instant::now).or(well_at);
        let expects_handover = was_silent && well_at.is_some_and(|at| at.elapsed() < HANDOVER_TIME);
        let waits_for = if is_well && lead.is_none_or(|lead| lead.term == detector.term() && lead.term == state.term())
        {
            state.can_take_over.store(lead.is_some(), Ordering::Relaxed);
            detector.note_life(Instant::now());
            if lead.is_none() {
                detector.note_lone();
            }
            reason_to_stand_by(pair, other.as_ref())
        } else {
            let looked = look(pair, &mut detector).await;
            state.can_take_over.store(looked.is_ok(), Ordering::Relaxed);
            match looked {
                Ok(term) => {
                    check_store(pair, lead, term)?;
                    pair.name_term(term)?;
                    match detector.due(Instant::now()).filter(|_| !is_well) {
                        Some(due) if take(pair, due, &claim).await? => return Ok(due.fence),
                        _ if expects_handover => pause = HANDOVER_PAUSE,
                        _ => pause += LOOK_PAUSE,
                    }
                    format!(
                        "control plane {} does not appear to be active; taking over unless it sends a heartbeat",
                        pair.other
                    )
                }
                Err(error) => {
                    detector.note_blindness(Instant::now());
                    format!("this control plane could not take over: {error:#}")
                }
            }
        };
        if said.as_ref() != Some(&waits_for) {
            tracing::info!(term = state.term(), "standing by: {waits_for}");
        }
        said = Some(waits_for);
    }
}

/// A repeated request to a lost machine must not delay the failover by its whole timeout.
async fn until_due(detector: &FailureDetector) {
    loop {
        sleep(INTERVAL).await;
        if detector.due(Instant::now()).is_some() {
            return;
        }
    }
}

fn reason_to_stand_by(pair: &Pair, other: Option<&PlaneStatus>) -> String {
    match other.is_some_and(|other| other.lead.is_none()) {
        true => format!(
            "control plane {} runs without OGEL_STANDBY, and would reclaim the catalog at its next start",
            pair.other
        ),
        false => format!("{} is active", pair.other),
    }
}

fn check_other(pair: &Pair, other: &Lead) -> anyhow::Result<()> {
    ensure!(
        other.id != pair.state.id,
        "OGEL_STANDBY (--standby) specifies {}, which is this control plane or uses a copy of its data directory; \
         hint: specify the other control plane, and give each its own data directory",
        pair.other
    );
    ensure!(
        other.role != PlaneRole::Active || other.passwords_key == pair.state.passwords_key,
        "control plane {} has a different passwords.key, so this one could not decrypt role passwords after a \
         failover; hint: replace {} with a copy of that key",
        pair.other,
        pair.passwords_key_file.display()
    );
    Ok(())
}

/// The other has named its term before the store was read, so that has it.
fn check_store(pair: &Pair, other: Option<&Lead>, newest: u64) -> anyhow::Result<()> {
    match other {
        Some(other) if other.role != PlaneRole::Standby && other.term > newest => bail!(
            "control plane {} uses a different catalog; hint: give both control planes the same OGEL_REMOTE and \
             OGEL_CATALOG",
            pair.other
        ),
        _ => Ok(()),
    }
}

/// Passes the store's state to the detector, and returns the newest term. Fails if this control plane cannot lead.
async fn look(pair: &Pair, detector: &mut FailureDetector) -> anyhow::Result<u64> {
    let read = async {
        let newest = newest_term(pair, detector.term()).await?;
        let is_of_a_lone_one = newest.is_none() && pair.terms.has_catalog().await?;
        anyhow::Ok((newest, is_of_a_lone_one))
    };
    let (read, has_witnesses) = tokio::join!(timeout(STORE_TIMEOUT, read), pair.witnesses.are_reached());
    let (newest, is_of_a_lone_one) = read.context("could not reach the object store")??;
    if is_of_a_lone_one {
        detector.note_lone();
    }
    detector.note_newest(newest, Instant::now());
    ensure!(has_witnesses, "could not reach a majority of the safekeepers");
    Ok(detector.term())
}

/// A term of this folder is ended on the way: this process has the folder's lock, so its holder is gone.
async fn newest_term(pair: &Pair, known: u64) -> anyhow::Result<Option<Newest>> {
    let mut newest = pair.terms.newest(known).await?;
    if let Some(own) = newest.as_mut().filter(|newest| newest.holder == pair.state.id && !newest.has_ended) {
        pair.terms.end(own.term).await?;
        own.has_ended = true;
    }
    Ok(newest)
}

/// Returns whether the term is this control plane's now.
async fn take(pair: &Pair, Due { term, .. }: Due, claim: &Claim) -> anyhow::Result<bool> {
    // The holder must hear no confirmation from the moment at which the claim may exist.
    pair.name_term(term)?;
    let asked_at = Instant::now();
    let is_taken = matches!(timeout(STORE_TIMEOUT, pair.terms.claim(term, claim)).await, Ok(Ok(true)));
    if is_taken {
        pair.state.note_sure(asked_at);
        pair.state.set_phase(Phase::TakingOver);
    }
    Ok(is_taken)
}
