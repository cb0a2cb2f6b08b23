//! What people see of the pageservers, and what they ask of them.

use std::collections::BTreeSet;

use control_plane_catalog::{
    Project,
    pageservers::{awake_projects, tenants},
    problem::Problem,
};
use fleet::pageservers::{ledger::Ledger, moves, roster::Member};
use jiff::Timestamp;
use ogel_api::{
    pageservers::{self as api, Move, MoveReason, Pageserver, PageserverState, Served},
    storage::ownership::Node,
};
use ogel_ids::{NodeId, TenantId};

use super::{Pageservers, State, discovery::ANSWER_TIMEOUT, moves::described};

/// How many moves that have ended a list has.
const LISTED_MOVES: usize = 20;
/// The number of a lone pageserver that does not tell its own.
const FIRST: NodeId = NodeId(1);

fn member(ledger: &Ledger, number: NodeId) -> Result<&Member, Problem> {
    ledger.roster.get(number).ok_or_else(|| {
        let all: Vec<String> = ledger.roster.members().map(|(number, _)| number.to_string()).collect();
        let missing = Problem::not_found("pageserver", &number.to_string());
        Problem { message: format!("{}; hint: specify one of {}", missing.message, all.join(", ")), ..missing }
    })
}

/// What somebody should know about a pageserver. One that was drained may be away.
fn trouble(number: NodeId, member: &Member, projects: u64) -> Option<String> {
    let trouble = match member.state() {
        PageserverState::Well if member.is_full() => {
            "is almost out of disk space for its active layers; hint: enlarge its disk, or add a pageserver".into()
        }
        PageserverState::Well | PageserverState::Twin => return None,
        _ if member.listing.is_draining && projects == 0 => return None,
        PageserverState::Silent => {
            "is not responding to the control plane; its projects have not been moved yet".into()
        }
        PageserverState::Lost => format!(
            "has failed, so its projects move to other pageservers; hint: restart it, or if it is permanently lost, \
             run `ogel pageserver drain {number}` and `ogel pageserver forget {number}`"
        ),
    };
    Some(format!("pageserver {number} {trouble}"))
}

impl State {
    fn moves(&self) -> impl Iterator<Item = Move> {
        let began_at = |tenant: &TenantId| self.began_at.get(tenant).copied().unwrap_or_else(Timestamp::now);
        let mut under_way: Vec<Move> =
            self.ledger.moves().iter().map(|(tenant, one)| described(*tenant, one, began_at(tenant))).collect();
        under_way.sort_by_key(|one| std::cmp::Reverse(one.began_at));
        under_way.into_iter().chain(self.ended.iter().cloned())
    }
}

impl Pageservers {
    /// Every pageserver of a cluster that has several, and their twins.
    pub(super) fn described(&self) -> Vec<Pageserver> {
        let awake: BTreeSet<TenantId> = self.hosts.readers().into_iter().map(|reader| reader.tenant).collect();
        let state = self.state.lock();
        let mut all = Vec::new();
        for (number, member) in state.ledger.roster.members() {
            let own: Vec<TenantId> =
                state.ledger.placed().filter(|(_, on, _)| *on == number).map(|(tenant, ..)| tenant).collect();
            let first = Pageserver {
                number,
                address: member.listing.address.clone(),
                state: member.state(),
                is_draining: member.listing.is_draining,
                is_filling: member.listing.is_filling,
                projects: own.len() as u64,
                awake_projects: own.iter().filter(|tenant| awake.contains(tenant)).count() as u64,
                disk_bytes: member.disk.capacity_bytes,
                needed_bytes: member.disk.used_bytes,
                silent_s: member.silent_for(self.now()).map(|silent_for| silent_for.as_secs()),
                trouble: trouble(number, member, own.len() as u64),
            };
            all.push(first);
            // One that answers at the member's own address has an empty disk, and is about to get the number.
            let twins = state.ledger.roster.twins().iter().filter(|twin| twin.node.node_id == number);
            all.extend(twins.filter(|twin| twin.address != member.listing.address).map(|twin| {
                let trouble = format!(
                    "the pageservers at {} and {} both have the number {number}, so the second is not used; hint: \
                     give it another OGEL_NODE_ID and an empty data directory",
                    member.listing.address, twin.address
                );
                Pageserver {
                    state: PageserverState::Twin,
                    trouble: Some(trouble),
                    ..idle(&twin.address, Some(&twin.node))
                }
            }));
        }
        all
    }

    /// The only pageserver, which is asked for this.
    async fn lone(&self) -> Pageserver {
        let address = &self.settings.addresses[0];
        let node = self.http.within(ANSWER_TIMEOUT).get::<Node>(address, "/v1/node").await.ok();
        let mut lone = idle(address, node.as_ref());
        // An older one does not say who it is.
        if node.is_none() && !self.http.ready(address).await {
            (lone.state, lone.trouble) =
                (PageserverState::Silent, Some("the pageserver is not responding; hint: see its log".into()));
        }
        lone
    }

    pub async fn list(&self) -> Result<api::Pageservers, Problem> {
        let (names, secondaries) = (self.store.with_late_copy(tenants).await?, self.secondaries().await?);
        if !self.is_several() {
            let awake_projects = self.store.with_late_copy(awake_projects).await?;
            let lone = Pageserver { projects: names.len() as u64, awake_projects, ..self.lone().await };
            return Ok(api::Pageservers { pageservers: vec![lone], moves: Vec::new(), secondaries });
        }
        let pageservers = self.described();
        let state = self.state.lock();
        let moves = state.moves().take(state.ledger.moves().len() + LISTED_MOVES);
        let moves = moves.map(|one| Move { project: names.get(&one.tenant).cloned().flatten(), ..one }).collect();
        Ok(api::Pageservers { pageservers, moves, secondaries })
    }

    fn check_several(&self) -> Result<(), Problem> {
        match self.is_several() {
            true => Ok(()),
            false => Err(Problem::rule(
                "cannot move projects: the cluster has only one pageserver; hint: start another, and add it to the \
                 control plane's OGEL_PAGESERVER_HTTP",
            )),
        }
    }

    /// Changes the roster, once the claims of all projects were read. Returns the pageserver as it is then, or as it
    /// was last.
    async fn change(
        &self,
        number: NodeId,
        change: impl FnOnce(&mut Ledger) -> Result<(), Problem>,
    ) -> Result<Pageserver, Problem> {
        self.check_several()?;
        // A project whose claim cannot be read now is taken over when it is next used. The job logs why.
        let _it_is_not_counted = self.scan_tenants().await;
        let find = || self.described().into_iter().find(|one| one.number == number);
        let before = find();
        change(&mut self.state.lock().ledger)?;
        let after = find().or(before).ok_or_else(|| Problem::not_found("pageserver", &number.to_string()))?;
        self.news.notify_one();
        self.save(true).await?;
        Ok(after)
    }

    pub async fn drain(&self, number: NodeId) -> Result<Pageserver, Problem> {
        let drain = |ledger: &mut Ledger| {
            member(ledger, number)?;
            let takes = |(other, one): (NodeId, &Member)| other != number && one.is_well() && !one.listing.is_draining;
            if !ledger.roster.members().any(takes) {
                return Err(Problem::rule(format!(
                    "cannot drain pageserver {number}: no other pageserver can accept its projects; hint: start \
                     another, or return a drained one to service with `ogel pageserver fill`"
                )));
            }
            ledger.roster.drain(number);
            Ok(())
        };
        self.change(number, drain).await
    }

    pub async fn fill(&self, number: NodeId) -> Result<Pageserver, Problem> {
        let fill = |ledger: &mut Ledger| {
            member(ledger, number)?;
            ledger.roster.fill(number);
            Ok(())
        };
        self.change(number, fill).await
    }

    pub async fn forget(&self, number: NodeId) -> Result<Pageserver, Problem> {
        let forget = |ledger: &mut Ledger| {
            let state = member(ledger, number)?.state();
            let is_moving = ledger.moves().values().any(|one| one.from == number || one.to == number);
            if is_moving || ledger.placed().any(|(_, on, _)| on == number) {
                return Err(Problem::rule(format!(
                    "pageserver {number} still has projects; hint: move them with `ogel pageserver drain {number}`, \
                     which also works for a failed pageserver"
                )));
            }
            if state == PageserverState::Well {
                return Err(Problem::rule(format!(
                    "cannot unregister pageserver {number} while it is running; hint: stop it first"
                )));
            }
            ledger.roster.forget(number);
            Ok(())
        };
        self.change(number, forget).await
    }

    /// Who serves a project. A sleeping project of a lost pageserver stays where it is.
    pub async fn served(&self, project: &Project) -> Result<Served, Problem> {
        let (project_id, tenant) = (project.id.clone(), project.tenant);
        let secondary = self.secondary_of(tenant, &project.id, &project.name);
        if !self.is_several() {
            return Ok(Served { project_id, pageserver: self.lone().await.number, last_move: None, secondary });
        }
        if self.state.lock().ledger.believed(tenant).is_none() {
            self.settle(tenant).await?;
        }
        let state = self.state.lock();
        let pageserver = state
            .ledger
            .believed(tenant)
            .ok_or_else(|| Problem::not_now("the project's pageserver is not known yet; hint: try again"))?;
        let last_move = state.moves().find(|one| one.tenant == tenant);
        let last_move = last_move.map(|one| Move { project: Some(project.name.clone()), ..one });
        Ok(Served { project_id, pageserver, last_move, secondary })
    }

    /// Begins to move a project, unless it is there or on its way there. It stays there until a drain or a loss.
    pub async fn begin_move(&self, project: &Project, to: NodeId) -> Result<Served, Problem> {
        self.check_several()?;
        let tenant = project.tenant;
        member(&self.state.lock().ledger, to)?;
        self.settle(tenant).await?;
        {
            let mut state = self.state.lock();
            let from = state
                .ledger
                .believed(tenant)
                .ok_or_else(|| Problem::not_now("the project's pageserver is not known yet; hint: try again"))?;
            let target = member(&state.ledger, to)?;
            match state.ledger.moves().get(&tenant) {
                Some(under_way) if under_way.to == to => {}
                Some(under_way) => {
                    let (name, other) = (&project.name, under_way.to);
                    return Err(Problem::rule(format!(
                        "{name} is already moving to pageserver {other}; hint: try again when that move has finished"
                    )));
                }
                None if from == to => state.ledger.pin(tenant),
                None if !target.is_well() => {
                    return Err(Problem::not_now(format!(
                        "could not move the project: pageserver {to} is not responding"
                    )));
                }
                None if target.listing.is_draining => {
                    let next = format!("return it to service with `ogel pageserver fill {to}`");
                    return Err(Problem::rule(format!(
                        "pageserver {to} is drained, and accepts no projects; hint: {next}"
                    )));
                }
                None => {
                    state.ledger.begin(tenant, moves::Move::new(from, to, MoveReason::Asked, self.now()));
                    state.began_at.insert(tenant, Timestamp::now());
                }
            }
        }
        let served = self.served(project).await?;
        self.save(true).await?;
        self.news.notify_one();
        Ok(served)
    }
}

/// A pageserver that answers, and has no project.
fn idle(address: &str, node: Option<&Node>) -> Pageserver {
    let disk = node.map(|node| node.disk).unwrap_or_default();
    Pageserver {
        number: node.map_or(FIRST, |node| node.node_id),
        address: address.to_owned(),
        state: PageserverState::Well,
        is_draining: false,
        is_filling: false,
        projects: 0,
        awake_projects: 0,
        disk_bytes: disk.capacity_bytes,
        needed_bytes: disk.used_bytes,
        silent_s: None,
        trouble: None,
    }
}
