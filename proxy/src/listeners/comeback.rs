//! When a feed makes a connection, and when it gives up. No I/O.

use std::time::Duration;

use ogel_api::proxy::{Awake, EndpointState};

use super::{
    backlog::{RESTARTED, UNHEARD_RUN},
    loss::Loss,
};

/// A connection that has broken is made again within this time, or the compute has gone with it.
const MENDED_WITHIN: Duration = Duration::from_secs(3);
/// The control plane hears a second later that a door sleeps, and connecting to one wakes it.
const DOOR_KNOWN_WITHIN: Duration = Duration::from_secs(3);
/// A compute that is awake is reached within this time. It keeps its first notifications for a minute.
const REACHED_WITHIN: Duration = Duration::from_secs(30);
/// The last words of a compute are read within this time after the next one has started.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(10);

pub const UNREACHABLE: Loss = "the proxy has lost its connection to the database";
pub const REPLACED: Loss = "the branch's data was replaced";
const DELETED: Loss = "the compute was deleted";

/// What a feed does next.
#[derive(Debug)]
pub enum Step<'a> {
    Connect(&'a Awake),
    /// Until the compute's state changes, or a moment has passed.
    Wait,
    GiveUp(Loss),
}

/// Why a feed has no connection. Times count from then.
pub enum Comeback {
    /// It has had none, and has no listeners.
    First,
    /// The one to this place has ended without a word.
    Broken(Awake),
    /// The compute has stopped, and has sent all.
    Stopped {
        /// [`EndpointState::since_us`] of the compute that has stopped, if the control plane had not noticed the stop.
        awake_since: Option<i64>,
        /// The same of the sleep that follows.
        asleep_since: Option<i64>,
        /// When it was first tried in vain.
        tried_at: Option<Duration>,
    },
}

impl Comeback {
    /// After a stop, at which this was known.
    pub fn stopped(state: Option<&EndpointState>) -> Self {
        let since = |is_awake| state.filter(|state| state.place.is_some() == is_awake).map(|state| state.since_us);
        Self::Stopped { awake_since: since(true), asleep_since: since(false), tried_at: None }
    }

    /// For a feed of this timeline. `is_needed`: a client has a server of a newer compute than the feed has heard.
    pub fn next<'a>(
        &'a mut self,
        state: Option<&'a EndpointState>,
        timeline: &str,
        is_needed: bool,
        now: Duration,
    ) -> Step<'a> {
        let place = state.and_then(|state| state.place.as_ref());
        let is_other = place.and_then(|place| place.timeline).is_some_and(|served| served.to_string() != timeline);
        match (self, state) {
            (Self::First, _) => place.filter(|_| !is_other).map_or(Step::Wait, Step::Connect),
            (_, Some(state)) if state.is_gone => Step::GiveUp(DELETED),
            _ if is_other => Step::GiveUp(REPLACED),
            (Self::Broken(_), _) if now > MENDED_WITHIN => Step::GiveUp(UNREACHABLE),
            (Self::Broken(place), _) => Step::Connect(place),
            (Self::Stopped { .. }, None) => Step::Wait,
            (Self::Stopped { awake_since, asleep_since, tried_at }, Some(state)) => {
                let is_old = *awake_since == Some(state.since_us);
                let Some(place) = place else {
                    *tried_at = None;
                    // Otherwise its listeners would learn only at the next wake that they have missed one.
                    let is_same_sleep = *asleep_since.get_or_insert(state.since_us) == state.since_us;
                    return if is_same_sleep { Step::Wait } else { Step::GiveUp(UNHEARD_RUN) };
                };
                if place.is_door && is_old && !is_needed && now < DOOR_KNOWN_WITHIN {
                    return Step::Wait;
                }
                match now - *tried_at.get_or_insert(now) > REACHED_WITHIN {
                    true => Step::GiveUp(UNREACHABLE),
                    false => Step::Connect(place),
                }
            }
        }
    }
}

/// Since when a feed's compute is known to run elsewhere. One whose machine is cut off from all but the proxy lives on,
/// and says that nothing is new.
#[derive(Default)]
pub struct Elsewhere(Option<Duration>);

impl Elsewhere {
    /// Whether a connection to this place is still worth hearing (hazard H74).
    pub fn check(&mut self, place: &Awake, state: Option<&EndpointState>, now: Duration) -> Result<(), Loss> {
        if state.and_then(|state| state.place.as_ref()).is_some_and(|known| known.address != place.address) {
            self.0.get_or_insert(now);
        }
        if self.0.is_some_and(|since| now - since > LAST_WORDS_WITHIN) { Err(RESTARTED) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: &str = "01010101010101010101010101010101";

    fn state(since_us: i64, is_door: Option<bool>) -> EndpointState {
        let timeline = Some(TIMELINE.parse().expect("an id"));
        let place = is_door.map(|is_door| Awake {
            address: "db:1".into(),
            timeline,
            ticket_secret: None,
            last_loss: None,
            is_door,
        });
        EndpointState { since_us, place, ..EndpointState::default() }
    }

    fn step(comeback: &mut Comeback, state: Option<&EndpointState>, at_s: u64) -> &'static str {
        match comeback.next(state, TIMELINE, false, Duration::from_secs(at_s)) {
            Step::Connect(_) => "connect",
            Step::Wait => "wait",
            Step::GiveUp(loss) => loss,
        }
    }

    #[test]
    fn a_sleep_may_last_and_a_wake_is_not_missed() {
        let (asleep, awake) = (state(2, None), state(3, Some(false)));
        let mut comeback = Comeback::stopped(Some(&asleep));
        assert_eq!(step(&mut comeback, Some(&asleep), 1_000_000), "wait");
        assert_eq!(step(&mut comeback, None, 1_000_001), "wait", "the control plane is away");
        assert_eq!(step(&mut comeback, Some(&awake), 2_000_000), "connect");
        assert_eq!(step(&mut comeback, Some(&awake), 2_000_031), UNREACHABLE);
        assert_eq!(step(&mut Comeback::stopped(Some(&asleep)), Some(&state(4, None)), 9), UNHEARD_RUN);
    }

    #[test]
    fn a_door_that_has_fallen_asleep_is_not_woken() {
        let stale = state(1, Some(true));
        let mut comeback = Comeback::stopped(Some(&stale));
        assert_eq!(step(&mut comeback, Some(&stale), 1), "wait");
        assert!(matches!(comeback.next(Some(&stale), TIMELINE, true, Duration::from_secs(1)), Step::Connect(_)));
        assert_eq!(step(&mut comeback, Some(&stale), 4), "connect", "it has restarted");
        assert_eq!(step(&mut Comeback::stopped(Some(&stale)), Some(&state(3, Some(true))), 1), "connect");
    }

    #[test]
    fn a_compute_that_lives_on_beside_the_next_is_given_up() {
        let (here, mut moved) = (state(1, Some(false)), state(3, Some(false)));
        moved.place.as_mut().expect("awake").address = "other:1".into();
        let (place, mut elsewhere) = (here.place.clone().expect("awake"), Elsewhere::default());
        let seen = [(Some(&here), 0), (None, 100), (Some(&moved), 200), (Some(&moved), 205), (None, 211)];
        let checked = seen.map(|(state, at_s)| elsewhere.check(&place, state, Duration::from_secs(at_s)));
        assert_eq!(checked, [Ok(()), Ok(()), Ok(()), Ok(()), Err(RESTARTED)]);
    }

    #[test]
    fn a_broken_connection_is_mended_at_once_or_never() {
        let mut comeback = Comeback::Broken(state(1, Some(false)).place.expect("awake"));
        assert_eq!(step(&mut comeback, None, 0), "connect");
        assert_eq!(step(&mut comeback, None, 4), UNREACHABLE);
    }
}
