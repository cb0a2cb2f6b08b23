//! Which host runs which compute: hosts that answer, hosts that are silent, and where the next compute goes. Times are
//! counted from any fixed moment.

use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

/// A host that is silent for so long is lost: its computes are started elsewhere. Those that run there all the same are
/// fenced by that (H18).
pub const LOST_AFTER: Duration = Duration::from_secs(6);
/// A host that is silent right after a control plane failover has probably failed together with that control plane.
const LOST_AFTER_FAILOVER: Duration = Duration::from_secs(3);
/// A host with less free memory than this is about to have a process ended by the kernel: computes that nobody uses
/// sleep earlier there.
const LOW_BYTES: u64 = 256 << 20;
/// A host that is silent for so long is taken for gone: containers come and go with their addresses.
const GONE_AFTER: Duration = Duration::from_secs(600);
/// A host lists a cache only when its compute has stopped, which can take this long.
const LONGEST_SUSPENSION: Duration = Duration::from_secs(30);
/// Longer than any poll takes.
const STOPS_KEPT_FOR: Duration = Duration::from_secs(60);
/// What a new compute is reckoned to take until its host's own figures show it.
const NEW_COMPUTE_BYTES: u64 = 192 << 20;
/// As [`LOW_BYTES`], for a host with a limit on its processes and threads. It leaves room for a full pool of backends.
const LOW_PROCESSES: u64 = 128;
/// An idle compute has about half as many.
const NEW_COMPUTE_PROCESSES: u64 = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Answers,
    SilentSince(Duration),
}

/// What a host does, for whoever asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Health {
    Answers,
    /// The host does not answer at the moment; its computes are left alone.
    Silent,
    /// The host has been silent for so long that its computes run elsewhere.
    Lost,
}

#[derive(Debug)]
struct Host {
    state: State,
    lost_after: Duration,
    available_bytes: u64,
    /// `None` if it has no limit.
    available_processes: Option<u64>,
    /// The host has said what it runs, since we began to ask.
    has_told: bool,
    /// It is shutting down, and gets no further computes.
    is_leaving: bool,
    /// The major versions of PostgreSQL that the host has; none before it has said so.
    pg_versions: Vec<u32>,
    /// Its distribution and CPU architecture, such as `debian-12-x86_64`; none before it has reported them.
    platform: Option<String>,
}

impl Host {
    fn architecture(&self) -> Option<&str> {
        self.platform.as_ref()?.rsplit('-').next()
    }

    /// Whether it can run data of this CPU architecture, as far as is known.
    fn may_be(&self, architecture: Option<&str>) -> bool {
        self.architecture().zip(architecture).is_none_or(|(own, wanted)| own == wanted)
    }

    fn accepts(&self) -> bool {
        self.state == State::Answers && !self.is_leaving
    }

    fn has_room(&self) -> bool {
        self.accepts() && self.capacity() >= LOW_BYTES + NEW_COMPUTE_BYTES
    }

    /// Its free memory, or the memory of the computes that its limit on processes still allows, if that is less.
    fn capacity(&self) -> u64 {
        let in_bytes = |processes: u64| match processes.checked_sub(LOW_PROCESSES) {
            Some(spare) => spare.saturating_mul(NEW_COMPUTE_BYTES / NEW_COMPUTE_PROCESSES).saturating_add(LOW_BYTES),
            None => processes * (LOW_BYTES / LOW_PROCESSES),
        };
        self.available_bytes.min(self.available_processes.map_or(u64::MAX, in_bytes))
    }

    /// A host that has not said what it has may have anything: its own refusal says more than ours.
    fn may_have(&self, pg_version: u32) -> bool {
        self.pg_versions.is_empty() || self.pg_versions.contains(&pg_version)
    }
}

#[derive(Debug)]
struct Place {
    host: String,
    since: Duration,
}

/// All hosts and what they run.
#[derive(Debug, Default)]
pub struct Placement {
    hosts: BTreeMap<String, Host>,
    places: HashMap<String, Place>,
    /// Where the file caches of suspended computes are.
    caches: HashMap<String, Place>,
    /// When computes were stopped recently. A response to an earlier poll still lists them.
    stops: HashMap<String, Duration>,
}

impl Placement {
    /// There is a host at this address. Nothing is known of it until it answers.
    pub fn add(&mut self, host: &str, now: Duration) {
        let unknown = Host {
            state: State::SilentSince(now),
            lost_after: LOST_AFTER,
            available_bytes: 0,
            available_processes: None,
            has_told: false,
            is_leaving: false,
            pg_versions: Vec::new(),
            platform: None,
        };
        self.hosts.entry(host.to_owned()).or_insert(unknown);
    }

    /// The previous control plane has failed. This shortens the wait for the first response of each known host.
    pub fn note_failover(&mut self) {
        self.hosts.values_mut().for_each(|host| host.lost_after = LOST_AFTER_FAILOVER);
    }

    /// The host is not one of ours any more.
    pub fn remove(&mut self, host: &str) {
        self.hosts.remove(host);
        self.places.retain(|_, place| place.host != host);
    }

    /// A host says what it ran when it was asked. Returns those computes that run elsewhere by now, and must be stopped
    /// there.
    pub fn note_answer<'a>(
        &mut self,
        host: &str,
        available_bytes: u64,
        computes: &[&'a str],
        asked_at: Duration,
    ) -> Vec<&'a str> {
        // What was started since then is missing in the answer.
        self.places
            .retain(|id, place| place.host != host || place.since >= asked_at || computes.contains(&id.as_str()));
        let mut strays = Vec::new();
        self.stops.retain(|_, at| *at + STOPS_KEPT_FOR > asked_at);
        for &id in computes {
            match self.place(id) {
                _ if self.stops.get(id).is_some_and(|at| *at > asked_at) => {}
                Some(place) if place == host => {}
                Some(place) if self.health(place, asked_at) != Some(Health::Lost) => strays.push(id),
                _ => {
                    self.places.insert(id.to_owned(), Place { host: host.to_owned(), since: asked_at });
                }
            }
        }
        let pg_versions = self.pg_versions(host).to_vec();
        let platform = self.hosts.get(host).and_then(|host| host.platform.clone());
        self.hosts.insert(
            host.to_owned(),
            Host {
                state: State::Answers,
                lost_after: LOST_AFTER,
                available_bytes,
                available_processes: None,
                has_told: true,
                is_leaving: false,
                pg_versions,
                platform,
            },
        );
        strays
    }

    /// The host's last answer has reported how many more processes and threads it can start.
    pub fn note_available_processes(&mut self, host: &str, available: Option<u64>) {
        self.hosts.get_mut(host).into_iter().for_each(|host| host.available_processes = available);
    }

    /// The host's last answer has said that it is shutting down.
    pub fn note_leaving(&mut self, host: &str) {
        self.hosts.get_mut(host).into_iter().for_each(|host| host.is_leaving = true);
    }

    /// Whether another host can run all that this one can. `None` unless this one answers.
    pub fn has_successor(&self, host: &str) -> Option<bool> {
        let own = self.hosts.get(host).filter(|own| own.state == State::Answers)?;
        let has_versions = |other: &Host| own.pg_versions.iter().all(|version| other.may_have(*version));
        let fits = |other: &Host| other.accepts() && other.may_be(own.architecture()) && has_versions(other);
        Some(self.hosts.iter().any(|(address, other)| address != host && fits(other)))
    }

    /// Whether a compute's host is shutting down, and has a successor.
    pub fn should_move(&self, compute: &str) -> bool {
        let leaving = self.place(compute).filter(|host| self.hosts.get(*host).is_some_and(|host| host.is_leaving));
        leaving.and_then(|host| self.has_successor(host)) == Some(true)
    }

    /// Where a compute runs, if that host answers.
    pub fn responsive_place(&self, compute: &str) -> Option<&str> {
        self.place(compute).filter(|host| self.hosts.get(*host).is_some_and(|host| host.state == State::Answers))
    }

    /// A host says which major versions of PostgreSQL it has.
    pub fn note_pg_versions(&mut self, host: &str, pg_versions: Vec<u32>) {
        if let Some(host) = self.hosts.get_mut(host) {
            host.pg_versions = pg_versions;
        }
    }

    /// A host reports its distribution and CPU architecture.
    pub fn note_platform(&mut self, host: &str, platform: Option<String>) {
        if let Some(host) = self.hosts.get_mut(host) {
            host.platform = platform;
        }
    }

    /// The CPU architecture of a host, if it has reported it.
    pub fn architecture(&self, host: &str) -> Option<&str> {
        self.hosts.get(host)?.architecture()
    }

    /// The CPU architecture that all hosts have reported, if it is the same.
    pub fn common_architecture(&self) -> Option<&str> {
        let first = self.hosts.values().next()?.architecture()?;
        self.hosts.values().all(|host| host.architecture() == Some(first)).then_some(first)
    }

    /// What a host has said last; none before it has.
    pub fn pg_versions(&self, host: &str) -> &[u32] {
        self.hosts.get(host).map_or(&[], |host| &host.pg_versions)
    }

    /// Whether there are hosts, and each has said that it lacks this version.
    pub fn is_lacked_by_all(&self, pg_version: u32) -> bool {
        !self.hosts.is_empty() && !self.hosts.values().any(|host| host.may_have(pg_version))
    }

    /// A host has answered, whatever it was asked.
    pub fn note_heard(&mut self, host: &str) {
        if let Some(host) = self.hosts.get_mut(host) {
            host.state = State::Answers;
        }
    }

    /// Whether a host is silent for so long that its computes run elsewhere.
    pub fn is_lost(&self, host: &str, now: Duration) -> bool {
        self.health(host, now) == Some(Health::Lost)
    }

    /// `None` unless the host is silent, and not lost yet.
    pub fn time_until_lost(&self, host: &str, now: Duration) -> Option<Duration> {
        let host = self.hosts.get(host)?;
        let State::SilentSince(since) = host.state else { return None };
        (since + host.lost_after).checked_sub(now)
    }

    /// A host was asked and has not answered.
    pub fn note_silent(&mut self, host: &str, now: Duration) {
        if let Some(host) = self.hosts.get_mut(host).filter(|host| host.state == State::Answers) {
            host.state = State::SilentSince(now);
        }
    }

    /// Whether a compute's host has hardly any memory or processes left.
    pub fn is_short(&self, compute: &str) -> bool {
        let host = self.place(compute).and_then(|host| self.hosts.get(host));
        host.is_some_and(|host| host.state == State::Answers && host.capacity() < LOW_BYTES)
    }

    /// Hosts that will hardly come back.
    pub fn gone(&self, now: Duration) -> Vec<String> {
        let patience = |host: &Host| if host.is_leaving { LOST_AFTER } else { GONE_AFTER };
        let is_gone = |host: &Host| matches!(host.state, State::SilentSince(since) if now.saturating_sub(since) >= patience(host));
        self.hosts.iter().filter(|(_, host)| is_gone(host)).map(|(address, _)| address.clone()).collect()
    }

    /// The address and the health of each host.
    pub fn hosts(&self, now: Duration) -> Vec<(String, Health)> {
        self.hosts.keys().filter_map(|host| Some((host.clone(), self.health(host, now)?))).collect()
    }

    /// `None` if the host is not registered.
    pub fn health(&self, host: &str, now: Duration) -> Option<Health> {
        let host = self.hosts.get(host)?;
        Some(match host.state {
            State::Answers => Health::Answers,
            State::SilentSince(since) if now.saturating_sub(since) < host.lost_after => Health::Silent,
            State::SilentSince(_) => Health::Lost,
        })
    }

    /// Where a compute runs, or did when its host answered last.
    pub fn place(&self, compute: &str) -> Option<&str> {
        self.places.get(compute).map(|place| place.host.as_str())
    }

    /// How many computes a host runs.
    pub fn count(&self, host: &str) -> usize {
        self.places.values().filter(|place| place.host == host).count()
    }

    /// The host for a compute that is wanted now: its own unless that is lost, else the one that keeps its cache unless
    /// that lacks memory, else the one with the most free memory.
    pub fn choose(&self, compute: &str, now: Duration) -> Option<String> {
        self.choose_among(compute, now, |_| true)
    }

    /// As [`Placement::choose`], among the hosts that have this major version of PostgreSQL.
    pub fn choose_with(&self, compute: &str, pg_version: u32, now: Duration) -> Option<String> {
        self.choose_among(compute, now, |host| host.may_have(pg_version))
    }

    /// As [`Placement::choose_with`], among the hosts of this CPU architecture. A compute that is not running goes to
    /// one of the platforms for which `missing` is least.
    pub fn choose_for_project<M: Ord>(
        &self,
        compute: &str,
        (pg_version, architecture): (u32, Option<&str>),
        missing: impl Fn(&str) -> M,
        now: Duration,
    ) -> Option<String> {
        let fits = |host: &Host| host.may_have(pg_version) && host.may_be(architecture);
        let own = self.place(compute).filter(|place| !self.is_lost(place, now)).and_then(|place| self.hosts.get(place));
        let candidates = self.hosts.values().filter(|host| host.accepts() && fits(host));
        let least = candidates.filter_map(|host| host.platform.as_deref().map(&missing)).min();
        let least = least.filter(|_| !own.is_some_and(fits));
        // A host of an earlier release may have any architecture.
        let is_best = |host: &Host, least: &M| {
            host.platform.as_deref().map_or(architecture.is_none(), |platform| missing(platform) <= *least)
        };
        self.choose_among(compute, now, |host| fits(host) && least.as_ref().is_none_or(|least| is_best(host, least)))
    }

    /// The host for a major upgrade: that of the branch, unless it is leaving and another one has both versions.
    pub fn choose_for_upgrade<'a>(&'a self, own: &'a str, pg_versions: [u32; 2]) -> &'a str {
        let fits = |host: &Host| host.accepts() && pg_versions.iter().all(|version| host.may_have(*version));
        let suitable = self.hosts.iter().filter(|(_, host)| fits(host) && host.may_be(self.architecture(own)));
        let best = suitable.max_by_key(|(address, host)| (*address == own, host.capacity()));
        best.map_or(own, |(address, _)| address)
    }

    /// The hosts to which a compute on `from` can move, those with the most free memory first.
    pub fn move_targets(&self, from: &str, pg_version: u32) -> Vec<String> {
        let fits = |host: &Host| host.has_room() && host.may_have(pg_version) && host.may_be(self.architecture(from));
        let mut targets: Vec<_> = self.hosts.iter().filter(|(address, host)| *address != from && fits(host)).collect();
        targets.sort_by_key(|(_, host)| std::cmp::Reverse(host.capacity()));
        targets.into_iter().map(|(address, _)| address.clone()).collect()
    }

    fn choose_among(&self, compute: &str, now: Duration, fits: impl Fn(&Host) -> bool) -> Option<String> {
        let is_fit = |address: &&str| self.hosts.get(*address).is_none_or(&fits);
        let own = self.place(compute).filter(|place| self.health(place, now) != Some(Health::Lost)).filter(is_fit);
        let answering = self.hosts.iter().filter(|(_, host)| host.accepts() && fits(host));
        let roomiest = || answering.max_by_key(|(_, host)| host.capacity()).map(|(address, _)| address.as_str());
        // A single host is asked whatever is known of it: its own answer says more than ours.
        let only = || self.hosts.keys().next().filter(|_| self.hosts.len() == 1).map(String::as_str).filter(is_fit);
        let cached = self.caches.get(compute).map(|place| place.host.as_str()).filter(is_fit);
        let cached = cached.filter(|address| self.hosts.get(*address).is_some_and(Host::has_room));
        own.or(cached).or_else(roomiest).or_else(only).map(str::to_owned)
    }

    /// Whether a compute that is not seen may be started without having been asked for: not while the host that may
    /// still run it is only silent.
    pub fn is_surely_down(&self, compute: &str, now: Duration) -> bool {
        let is_silent = |host: &str| self.health(host, now) == Some(Health::Silent);
        match self.place(compute) {
            Some(place) => !is_silent(place),
            None => !self.hosts.keys().any(|host| is_silent(host)),
        }
    }

    /// The host on which a compute may run that nobody can stop now, because the host does not answer. One that was not
    /// seen yet may run on any such host that has never told what it runs; one that shall run, on any such host.
    pub fn unreachable(&self, compute: &str, shall_run: bool, now: Duration) -> Option<&str> {
        let is_away = |host: &&str| self.health(host, now).is_some_and(|health| health != Health::Answers);
        let may_run_it = self.hosts.iter().filter(|(_, host)| shall_run || !host.has_told);
        match self.place(compute) {
            Some(place) => Some(place).filter(is_away),
            None => may_run_it.map(|(address, _)| address.as_str()).find(is_away),
        }
    }

    /// A host has started a compute.
    pub fn note_started(&mut self, compute: &str, host: &str, now: Duration) {
        let before = self.places.insert(compute.to_owned(), Place { host: host.to_owned(), since: now });
        if let Some(taken) = self.hosts.get_mut(host).filter(|_| before.is_none_or(|place| place.host != host)) {
            taken.available_bytes = taken.available_bytes.saturating_sub(NEW_COMPUTE_BYTES);
            taken.available_processes =
                taken.available_processes.map(|left| left.saturating_sub(NEW_COMPUTE_PROCESSES));
        }
    }

    /// A compute is being suspended, so its host will have its cache.
    pub fn note_suspending(&mut self, compute: &str, now: Duration) {
        if let Some(host) = self.place(compute).map(str::to_owned) {
            self.note_cache(compute, &host, now);
        }
    }

    /// A host has the cache of a compute, or is about to have it.
    pub fn note_cache(&mut self, compute: &str, host: &str, now: Duration) {
        self.caches.insert(compute.to_owned(), Place { host: host.to_owned(), since: now });
    }

    /// The hosts have listed their kept caches, as pairs of compute and host.
    pub fn note_caches(&mut self, caches: Vec<(String, String)>, asked_at: Duration) {
        self.caches.retain(|_, place| place.since + LONGEST_SUSPENSION >= asked_at);
        for (compute, host) in caches {
            self.caches.entry(compute).or_insert(Place { host, since: asked_at });
        }
    }

    /// A compute was stopped, unless its host does not answer: then it may still run there.
    pub fn note_stopped(&mut self, compute: &str, now: Duration) {
        if self.unreachable(compute, false, now).is_none() {
            self.places.remove(compute);
            self.stops.insert(compute.to_owned(), now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_compute_returns_to_its_cache_unless_that_host_lacks_memory() {
        let (mut placement, now) = (Placement::default(), Duration::ZERO);
        placement.note_answer("small", 1 << 30, &["ep"], now);
        placement.note_answer("large", 9 << 30, &[], now);
        placement.note_suspending("ep", now);
        placement.note_stopped("ep", now);
        placement.note_caches(Vec::new(), now);
        assert_eq!(placement.choose("ep", now).as_deref(), Some("small"));
        let now = 2 * LONGEST_SUSPENSION;
        placement.note_caches(vec![("other".into(), "small".into())], now);
        assert_eq!(["ep", "other"].map(|id| placement.choose(id, now).expect("a host")), ["large", "small"]);
        placement.note_answer("small", LOW_BYTES, &[], now);
        assert_eq!(placement.choose("other", now).as_deref(), Some("large"));
    }

    #[test]
    fn after_a_failover_only_a_host_that_never_responds_is_lost_early() {
        let (mut placement, hosts) = (Placement::default(), ["failed", "slow"]);
        hosts.iter().for_each(|host| placement.add(host, Duration::ZERO));
        placement.note_failover();
        placement.note_answer("slow", GB, &[], Duration::ZERO);
        placement.note_silent("slow", Duration::ZERO);
        let lost_at = |seconds| hosts.map(|host| placement.is_lost(host, Duration::from_secs(seconds)));
        assert_eq!([2, 3, 6].map(lost_at), [[false, false], [true, false], [true, true]]);
    }

    const GB: u64 = 1 << 30;

    fn two_hosts(now: Duration) -> Placement {
        let mut all = Placement::default();
        for (host, free) in [("a", 2 * GB), ("b", 3 * GB)] {
            all.add(host, now);
            all.note_answer(host, free, &[], now);
        }
        all
    }

    #[test]
    fn computes_go_where_memory_is_free_and_stay_there() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        let mut counts = BTreeMap::new();
        for number in 0..20 {
            let id = format!("ep-{number}");
            let host = all.choose(&id, now).unwrap();
            all.note_started(&id, &host, now);
            assert_eq!(all.choose(&id, now).as_ref(), Some(&host), "it stays where it is");
            *counts.entry(host).or_insert(0) += 1;
        }
        assert!(!all.is_short("ep-0"));
        all.note_answer("a", LOW_BYTES - 1, &["ep-0"], now);
        assert!(all.is_short("ep-0") || all.place("ep-0") != Some("a"));
        // All are reckoned with before a host says how much is left.
        assert_eq!(counts, [("a".to_owned(), 7), ("b".to_owned(), 13)].into());
    }

    #[test]
    fn a_host_near_its_limit_on_processes_is_avoided_and_short() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        all.note_started("ep", "b", now);
        all.note_available_processes("b", Some(1000));
        assert_eq!((all.choose("new", now).as_deref(), all.is_short("ep")), (Some("b"), false));
        all.note_available_processes("b", Some(LOW_PROCESSES + NEW_COMPUTE_PROCESSES - 1));
        assert_eq!((all.choose("new", now).as_deref(), all.is_short("ep")), (Some("a"), false));
        assert!(all.move_targets("a", 18).is_empty());
        all.note_started("other", "b", now);
        assert!(all.is_short("ep"));
    }

    #[test]
    fn a_compute_goes_only_where_its_version_is() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        all.note_pg_versions("a", vec![17, 18]);
        assert_eq!(all.choose_with("ep", 18, now).as_deref(), Some("b"), "it has not said what it has");
        all.note_pg_versions("b", vec![17]);
        all.note_answer("b", 3 * GB, &["ep"], now);
        assert_eq!(all.choose_with("ep", 17, now).as_deref(), Some("b"));
        assert_eq!(all.choose_with("ep", 18, now).as_deref(), Some("a"), "its branch was upgraded");
        all.note_silent("a", now);
        assert!(all.choose_with("ep", 18, now).is_none() && !all.is_lacked_by_all(18));
        all.remove("a");
        assert!(all.choose_with("ep", 18, now).is_none() && all.is_lacked_by_all(18));
    }

    #[test]
    fn a_project_stays_on_its_architecture() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        let choose = |all: &Placement, architecture| all.choose_for_project("ep", (18, architecture), |_| 0, now);
        all.note_platform("a", Some("debian-12-x86_64".into()));
        assert_eq!([choose(&all, None), choose(&all, Some("x86_64"))], [Some("b".into()), Some("a".into())]);
        all.note_platform("b", Some("debian-12-aarch64".into()));
        all.note_answer("a", 2 * GB, &["ep"], now);
        assert_eq!((all.has_successor("a"), all.common_architecture()), (Some(false), None));
        all.note_leaving("a");
        assert_eq!(all.choose_for_upgrade("a", [17, 18]), "a");
        all.remove("a");
        assert_eq!([choose(&all, Some("x86_64")), choose(&all, Some("aarch64"))], [None, Some("b".into())]);
        assert_eq!(all.common_architecture(), Some("aarch64"));
    }

    #[test]
    fn a_new_compute_goes_where_its_extensions_are() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        all.note_platform("a", Some("debian-12-x86_64".into()));
        all.note_platform("b", Some("debian-12-aarch64".into()));
        let choose = |all: &Placement, id| all.choose_for_project(id, (18, None), |one| one.ends_with("aarch64"), now);
        all.note_started("running", "b", now);
        assert_eq!([choose(&all, "new"), choose(&all, "running")], [Some("a".into()), Some("b".into())]);
        all.note_silent("a", now);
        assert_eq!(choose(&all, "new").as_deref(), Some("b"));
    }

    #[test]
    fn computes_of_a_lost_host_go_elsewhere_and_not_before() {
        let now = Duration::from_secs(100);
        let mut all = two_hosts(now);
        all.note_answer("b", GB, &["ep"], now);
        all.note_silent("b", now);
        let soon = now + LOST_AFTER / 2;
        all.note_silent("b", soon);
        assert!(!all.is_surely_down("ep", soon) && all.choose("ep", soon).as_deref() == Some("b"));
        assert!(!all.is_surely_down("another", soon), "it may run on the silent host");
        let later = now + LOST_AFTER;
        assert!(all.is_surely_down("ep", later));
        assert_eq!(all.choose("ep", later).as_deref(), Some("a"));
        all.note_started("ep", "a", later);
        assert!(all.is_lost("b", later) && !all.is_lost("a", later));
        assert_eq!(all.unreachable("ep", true, later), None, "the new one has fenced it");
        all.note_heard("b");
        assert!(!all.is_lost("b", later));
        all.note_silent("b", soon);
        // The lost host comes back and still runs the compute.
        assert_eq!(all.note_answer("b", GB, &["ep"], later), ["ep"]);
        assert_eq!(all.place("ep"), Some("a"));
        // An answer from before the start does not undo it.
        all.note_answer("a", GB, &[], soon);
        assert_eq!(all.place("ep"), Some("a"));
        all.note_answer("a", GB, &[], later + LOST_AFTER);
        assert_eq!(all.place("ep"), None);
    }

    #[test]
    fn what_a_restarted_control_plane_finds_running_is_left_there() {
        let now = Duration::from_secs(100);
        let mut all = Placement::default();
        all.add("a", now);
        assert_eq!(all.choose("ep", now).as_deref(), Some("a"), "the only host is asked at once");
        all.add("b", now);
        assert!(!all.is_surely_down("ep", now), "nobody has answered yet");
        let may_run_it =
            |all: &Placement| [true, false].map(|shall_run| all.unreachable("ep", shall_run, now).is_some());
        assert_eq!(may_run_it(&all), [true, true], "somebody may have put it to sleep while its host was silent");
        assert!(all.note_answer("a", GB, &["ep"], now).is_empty());
        assert_eq!(all.choose("ep", now).as_deref(), Some("a"));
        all.note_silent("a", now);
        all.note_stopped("ep", now + LOST_AFTER);
        assert_eq!(all.unreachable("ep", false, now + LOST_AFTER), Some("a"), "nobody has stopped it");
        all.note_heard("a");
        all.note_stopped("ep", now);
        all.note_answer("b", GB, &[], now);
        assert!(all.is_surely_down("ep", now) && all.place("ep").is_none());
        all.note_silent("b", now);
        assert_eq!(may_run_it(&all), [true, false], "it has said that it does not run it");
        assert!(all.gone(now + GONE_AFTER / 2).is_empty());
        assert_eq!(all.gone(now + GONE_AFTER), ["b"], "the one that answers stays");
    }

    #[test]
    fn a_poll_that_overlaps_a_move_does_not_undo_it() {
        let (mut placement, at) = (Placement::default(), Duration::from_secs);
        placement.note_answer("new", 0, &[], at(0));
        placement.note_answer("old", 0, &["ep"], at(0));
        placement.note_stopped("ep", at(2));
        placement.note_answer("old", 0, &["ep"], at(1));
        placement.note_leaving("old");
        assert_eq!(placement.choose("ep", at(3)).as_deref(), Some("new"));
        assert!(placement.note_answer("new", 0, &["ep"], at(3)).is_empty(), "the starting compute is no duplicate");
        assert_eq!(placement.note_answer("old", 0, &["ep"], at(3)), ["ep"]);
    }
}
