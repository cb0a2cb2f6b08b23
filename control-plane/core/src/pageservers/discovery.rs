//! Finds the pageservers at the addresses of the settings, and asks hosts and safekeepers about those that are silent.
//! No other address is ever asked: one that only the catalog has may be another cluster's.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::Duration,
};

use control_plane_catalog::{pageservers::awake_projects, problem::Problem};
use fleet::pageservers::roster::{Heard, Round, Witness};
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use ogel_api::storage::ownership::Node;
use tokio::{net::lookup_host, time::timeout};

use super::Pageservers;

/// A name that takes longer to look up keeps the addresses that it had.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// A pageserver that takes longer to say who it is counts as silent.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);

/// The addresses of each name that has meant more than one machine. Such a name is not used itself any more, so that
/// computes are not told to and fro while one of the machines restarts.
#[derive(Default)]
pub struct SharedNames(BTreeMap<String, Vec<SocketAddr>>);

impl SharedNames {
    /// The addresses to ask, and whether every name was found.
    async fn look_up(&mut self, settings: &[String]) -> (BTreeSet<String>, bool) {
        let found = join_all(settings.iter().map(|name| timeout(LOOKUP_TIMEOUT, lookup_host(name.as_str())))).await;
        let mut is_whole = true;
        for (name, found) in settings.iter().zip(found) {
            match found {
                Ok(Ok(addresses)) => self.note(name, addresses.collect()),
                Ok(Err(_)) | Err(_) => is_whole = false,
            }
        }
        (self.addresses(settings), is_whole)
    }

    /// One machine has one address of each family.
    fn note(&mut self, name: &str, found: BTreeSet<SocketAddr>) {
        let of_v4 = found.iter().filter(|address| address.is_ipv4()).count();
        if of_v4 > 1 || found.len() - of_v4 > 1 || self.0.contains_key(name) {
            self.0.insert(name.to_owned(), found.into_iter().collect());
        }
    }

    fn addresses(&self, settings: &[String]) -> BTreeSet<String> {
        let of = |name: &String| match self.0.get(name) {
            Some(addresses) => addresses.iter().map(SocketAddr::to_string).collect(),
            None => vec![name.clone()],
        };
        settings.iter().flat_map(of).collect()
    }
}

/// Computes reach a pageserver where it says, else at the host at which the control plane does.
fn page_address(address: &str, node: &Node) -> String {
    let asked = address.rsplit_once(':').map_or(address, |(host, _)| host);
    match node.advertised_host.as_deref().unwrap_or(asked) {
        host if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{}", node.pg_port),
        host => format!("{host}:{}", node.pg_port),
    }
}

impl Pageservers {
    /// Asks each address who is there. A lone pageserver is asked nothing.
    pub async fn discover(&self, names: &mut SharedNames) {
        let (addresses, is_whole) = names.look_up(&self.settings.addresses).await;
        if !self.is_several() && addresses.len() == 1 {
            return;
        }
        let (http, asked_at) = (self.http.within(ANSWER_TIMEOUT), self.now());
        let http = &http;
        let answers = join_all(addresses.iter().map(|address| async move {
            let advice = self.state.lock().ledger.should_hand_over(address).map(|waits| format!("?hand_over={waits}"));
            http.get::<Node>(address, &format!("/v1/node{}", advice.unwrap_or_default())).await
        }))
        .await;
        let heard = addresses.iter().zip(answers).filter_map(|(address, answer)| {
            let node =
                answer.inspect_err(|error| tracing::debug!(address, %error, "could not reach a pageserver")).ok()?;
            Some(Heard { address: address.clone(), page_address: page_address(address, &node), node })
        });
        let heard: Vec<Heard> = heard.collect();
        if !self.is_several() && heard.iter().all(|one| one.node.folder_id == heard[0].node.folder_id) {
            return;
        }
        let round = Round { asked_at, named: is_whole.then_some(addresses), heard };
        let mut state = self.state.lock();
        let before = state.ledger.roster.clone();
        state.ledger.note_round(&round);
        for (number, member) in state.ledger.roster.members() {
            let (old, address) = (before.get(number), &member.listing.address);
            if old.is_none_or(|old| old.is_well() != member.is_well() || old.listing != member.listing) {
                tracing::info!(pageserver = %number, address, state = %member.state(), "pageserver state changed");
                self.new_listing.notify_one();
            }
        }
        self.is_several.send_if_modified(|is_several| !std::mem::replace(is_several, true));
    }

    /// Finds out whether the pageservers that have been silent for long are lost (H96).
    pub async fn judge_the_silent(&self) -> Result<(), Problem> {
        let asked_at = self.now();
        let suspects: Vec<Option<String>> = {
            let state = self.state.lock();
            state.ledger.roster.suspects(asked_at).map(|(_, one)| one.page_address().map(str::to_owned)).collect()
        };
        if suspects.is_empty() {
            return Ok(());
        }
        let addresses = suspects.into_iter().flatten().collect();
        let (has_quorum, reached) = tokio::join!(self.has_quorum(), self.hosts.reached(addresses));
        let has_awake_computes = reached.is_some() || self.store.with_late_copy(awake_projects).await? > 0;
        let witness = Witness { has_quorum, reached, has_awake_computes };
        let lost = self.state.lock().ledger.roster.note_witness(&witness, asked_at);
        for number in &lost {
            tracing::warn!(pageserver = %number, "pageserver failed; moving its projects to other pageservers");
            self.news.notify_one();
        }
        let why = match (lost.is_empty(), witness.has_quorum, witness.reached) {
            (false, ..) => return Ok(()),
            (true, false, _) => "a majority of the safekeepers is also unreachable",
            (true, true, None) => "no compute host has confirmed the failure",
            (true, true, Some(_)) => "a compute host can still reach it",
        };
        Err(Problem::not_now(format!("a pageserver is not responding, but {why}")))
    }

    async fn has_quorum(&self) -> bool {
        let all = &self.settings.safekeepers;
        let mut answers: FuturesUnordered<_> = all.iter().map(|address| self.http.ready(address)).collect();
        let mut ready = 0;
        while let Some(is_ready) = answers.next().await {
            ready += usize::from(is_ready);
            if 2 * ready > all.len() {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_used_until_it_has_meant_two_machines() {
        let (mut names, settings) = (SharedNames::default(), ["pageserver:1".to_owned()]);
        let mut after = |found: &[&str]| {
            names.note(&settings[0], found.iter().map(|address| address.parse().expect("an address")).collect());
            names.addresses(&settings).into_iter().collect::<Vec<_>>()
        };
        assert_eq!(after(&["192.0.2.1:1", "[2001:db8::1]:1"]), ["pageserver:1"]);
        assert_eq!(after(&["192.0.2.1:1", "192.0.2.2:1"]), ["192.0.2.1:1", "192.0.2.2:1"]);
        assert_eq!(after(&["192.0.2.2:1"]), ["192.0.2.2:1"]);
    }
}
