//! Finds the active one among control planes that stand by for each other.
//!
//! Each is asked again and again, in a task of its own: one whose packets are dropped holds up no other. A lone control
//! plane is asked nothing.

use std::{sync::Arc, time::Duration};

use ogel_pgwire::first_of_staggered;
use ogel_service::{auth::TokenSource, http::ApiError};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::http::Http;
use crate::standby::PlaneStatus;

const INTERVAL: Duration = Duration::from_millis(250);
/// A control plane that takes longer to say whether it is active counts as away.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// A request waits so long for an active control plane, as in the first moment of a process.
const PATIENCE: Duration = Duration::from_millis(500);

/// For each address the term in which it is active, if it is.
type Terms = Vec<Option<u64>>;

/// The control planes of `OGEL_CONTROL_PLANE`. Clones share what is known.
#[derive(Debug, Clone)]
pub struct ControlPlanes {
    addresses: Arc<[String]>,
    terms: watch::Receiver<Terms>,
}

/// The position of the one that is active. Of two that say so, the one of the older term has been replaced.
fn active(terms: &[Option<u64>]) -> Option<usize> {
    terms.iter().enumerate().filter_map(|(position, term)| Some(((*term)?, position))).max().map(|(_, at)| at)
}

impl ControlPlanes {
    /// Follows these addresses as long as a clone lives. Several need a runtime.
    pub fn follow(addresses: &[String]) -> anyhow::Result<Self> {
        anyhow::ensure!(
            !addresses.is_empty(),
            "no control plane is configured: set OGEL_CONTROL_PLANE (--control-plane)"
        );
        let is_lone = addresses.len() == 1;
        let (sender, terms) = watch::channel(vec![is_lone.then_some(0); addresses.len()]);
        if !is_lone {
            let http = Http::new(&TokenSource::None)?;
            for (position, address) in addresses.iter().enumerate() {
                tokio::spawn(keep_asking(http.within(ANSWER_TIMEOUT), address.clone(), position, sender.clone()));
            }
        }
        Ok(Self { addresses: addresses.into(), terms })
    }

    /// Whether there is no other that could take over.
    pub fn is_lone(&self) -> bool {
        self.addresses.len() == 1
    }

    /// The address of the one that is active at this moment.
    pub fn active(&self) -> Option<&str> {
        active(&self.terms.borrow()).map(|position| self.addresses[position].as_str())
    }

    /// Returns when the active one is not at this address any more, or none is.
    pub async fn until_other_than(&self, address: Option<&str>) {
        let is_other = |terms: &Terms| active(terms).map(|position| self.addresses[position].as_str()) != address;
        let is_over = self.terms.clone().wait_for(is_other).await.is_err();
        if is_over {
            // A lone control plane stays the active one.
            std::future::pending::<()>().await;
        }
    }

    /// Makes a request to the address of the active one, and gives it up when that one is not active any more.
    pub async fn ask<T, F: Future<Output = Result<T, ApiError>>>(
        &self,
        request: impl FnOnce(String) -> F,
    ) -> Result<T, ApiError> {
        let _none_is_active = timeout(PATIENCE, self.until_other_than(None)).await;
        let away =
            |what: String| ApiError::unavailable(what, "try again when the control plane failover has completed");
        let Some(address) = self.active() else {
            return Err(away(format!("none of the control planes {} is active", self.addresses.join(", "))));
        };
        tokio::select! {
            answer = request(address.to_owned()) => answer,
            () = self.until_other_than(Some(address)) => {
                Err(away(format!("the control plane {address} is no longer active")))
            }
        }
    }
}

async fn keep_asking(http: Http, address: String, position: usize, terms: watch::Sender<Terms>) {
    let mut has_answered = false;
    while !terms.is_closed() {
        let ask = || http.get::<PlaneStatus>(&address, "/v1/status");
        let status = if has_answered { ask().await } else { first_of_staggered(ask).await };
        has_answered = status.is_ok();
        let term = status.ok().and_then(|status| status.active_term());
        terms.send_if_modified(|terms| std::mem::replace(&mut terms[position], term) != term);
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_that_call_themselves_active_the_later_one_is() {
        assert_eq!(active(&[Some(4), Some(3)]), Some(0));
        assert_eq!(active(&[Some(4), Some(5)]), Some(1));
        assert_eq!(active(&[None, Some(0)]), Some(1));
        assert_eq!(active(&[None, None]), None);
    }
}
