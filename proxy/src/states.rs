//! Follows whether computes are awake, for tasks that keep something while they sleep. That wakes none, and is no use of any.
//!
//! One request to the control plane covers all of them. It is answered when one has changed, and then made again.

use std::{collections::HashMap, time::Duration};

use ogel_api::proxy::{EndpointState, KnownStates};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::directory::{Directory, Missing};

/// Before a control plane that does not answer is asked again.
const AWAY_PAUSE: Duration = Duration::from_millis(200);
/// Before one is asked again that refuses: an older one does not know the request.
const REFUSED_PAUSE: Duration = Duration::from_secs(5);

/// The state of a compute, as it changes. None: not known, at first and while the control plane is away or too old to tell.
///
/// It is what the control plane has in its catalog, a moment late. Connecting to a door (`place.is_door`) that has just fallen asleep wakes it.
pub type Followed = watch::Receiver<Option<EndpointState>>;

/// The computes that are followed, by endpoint.
#[derive(Default)]
pub struct States {
    all: Mutex<HashMap<String, watch::Sender<Option<EndpointState>>>>,
    added: Notify,
}

impl States {
    /// Follows a compute as long as somebody has what is returned.
    pub fn follow(&self, endpoint: &str) -> Followed {
        let mut all = self.all.lock();
        let sender = all.entry(endpoint.to_owned()).or_insert_with(|| {
            self.added.notify_one();
            watch::Sender::new(None)
        });
        sender.subscribe()
    }

    /// Asks the control plane, for ever.
    pub async fn ask(&self, directory: &Directory) {
        loop {
            let known = self.known();
            if known.endpoints.is_empty() {
                self.added.notified().await;
                continue;
            }
            let answer = tokio::select! {
                biased;
                answer = directory.states(&known) => answer,
                () = self.added.notified() => continue,
            };
            match answer {
                Ok(changed) => {
                    let all = self.all.lock();
                    for (endpoint, state) in changed.endpoints {
                        all.get(&endpoint)
                            .into_iter()
                            .for_each(|sender| drop(sender.send_replace(Some(state.clone()))));
                    }
                }
                Err(missing) => {
                    for sender in self.all.lock().values() {
                        sender.send_if_modified(|state| state.take().is_some());
                    }
                    sleep(if matches!(missing, Missing::NotNow(_)) { AWAY_PAUSE } else { REFUSED_PAUSE }).await;
                }
            }
        }
    }

    /// Forgets those that nobody follows any more.
    fn known(&self) -> KnownStates {
        let mut all = self.all.lock();
        all.retain(|_, sender| sender.receiver_count() > 0);
        let tag = |state: &Option<EndpointState>| state.as_ref().map(|state| state.tag.clone()).unwrap_or_default();
        KnownStates { endpoints: all.iter().map(|(id, sender)| (id.clone(), tag(&sender.borrow()))).collect() }
    }
}
