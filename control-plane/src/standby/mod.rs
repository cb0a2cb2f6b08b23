//! Two control planes with one catalog: one is active, and the other takes over when that is gone (H97).
//!
//! Both start as the standby. The one that claims the next term in the object store reads the catalog from there and
//! starts as a lone control plane would. One that is replaced executes its program anew, so nothing of what it knew
//! or had begun survives, and is the standby again.
//!
//! - [`failover`]: the standby's part.
//! - [`leader`]: the part of the one that holds a term.
//! - [`pair`]: what both need.
//! - [`state`]: what this one is at the moment.
//! - [`terms`]: the claims in the object store.
//! - [`witnesses`]: the safekeepers tell who is cut off.
//! - [`rules`]: who may do what, and when.

mod failover;
mod leader;
mod pair;
mod rules;
mod state;
mod terms;
mod witnesses;

use std::{
    os::unix::process::CommandExt, path::PathBuf, process::Command, sync::Arc, sync::atomic::Ordering, time::Duration,
};

use anyhow::{Context, anyhow, ensure};
use axum::{
    Json, Router,
    extract::{self, Request},
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use control_plane_catalog::{Store, copy::Backlog, problem::Problem, secrets::Vault};
use control_plane_core::{config::Config, storage::pending::PendingTimelines};
use futures::FutureExt;
use ogel_api::{
    client::mandate,
    standby::{PlaneRole, PlaneStatus},
};
use ogel_object_store::ObjectStore;
use ogel_service::{
    Shutdown,
    handover::{ROLLOUT_PATH, rollout_route},
    http::{
        Readiness, base_routes,
        described::{Routes, get},
        serve,
    },
    metrics::registry::Registry,
};
use tokio::{
    net::TcpListener,
    task::JoinHandle,
    time::{sleep, timeout},
};

use self::{
    pair::{INTERVAL, Pair, STORE_TIMEOUT},
    state::Phase,
};

/// The paths that are served in every role.
const ALWAYS_SERVED: [&str; 6] = [
    "/healthz",
    ROLLOUT_PATH,
    "/metrics",
    "/v1/status",
    ogel_diagnostics::release::PATH,
    ogel_diagnostics::health::PATH,
];
/// A request waits so long for a control plane that is unsure, which a slow answer may have caused.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a new timeline may be in the catalog and not in its copy. Its maker holds the project's lock for longer.
const LONGEST_UNCOPIED: Duration = Duration::from_secs(10);

/// This control plane as one of two.
#[derive(Clone)]
pub struct Standby {
    pair: Arc<Pair>,
    shutdown: Shutdown,
    /// Noted at the start: the system names it otherwise once an update has replaced the file.
    program: PathBuf,
}

/// What serves the port until this control plane is active.
pub struct StandbyServer {
    leave: Shutdown,
    served: JoinHandle<std::io::Result<()>>,
}

impl Standby {
    /// From here on, the orders of this process wait until it is sure to be the active one.
    pub fn new(config: &Config, other: &str, store: ObjectStore, shutdown: &Shutdown) -> anyhow::Result<Self> {
        let pair = Arc::new(Pair::new(config, other, store)?);
        let asked = pair.clone();
        mandate::require(move || {
            let pair = asked.clone();
            async move { pair.state.until_sure().await }.boxed()
        });
        let program = std::env::current_exe().context("could not determine the path of the control-plane binary")?;
        Ok(Self { pair, shutdown: shutdown.clone(), program })
    }

    /// Answers on the port meanwhile. Returns the port again, for whoever serves it afterwards.
    pub fn answer_meanwhile(&self, listener: TcpListener) -> anyhow::Result<(StandbyServer, TcpListener)> {
        let listener = listener.into_std()?;
        let mut registry = Registry::default();
        self.register(&mut registry);
        let routes = base_routes(Readiness::starting(), Arc::new(registry)).merge(self.status_route());
        let routes = routes.merge(self.rollout_route());
        let (router, leave) = (self.guard(routes.into_router("OgelBase control plane")), self.shutdown.child());
        let served =
            ogel_service::task::spawn(serve(TcpListener::from_std(listener.try_clone()?)?, router, leave.clone()));
        Ok((StandbyServer { leave, served }, TcpListener::from_std(listener)?))
    }

    /// Stands by until this control plane holds a term, and the one before it can act no more. Returns whether that
    /// one has failed, rather than handed over.
    pub async fn until_it_leads(&self, config: &Config) -> anyhow::Result<bool> {
        self.pair.witnesses.check_keys(config).await?;
        let fence = failover::until_claimed(&self.pair).await?;
        tracing::info!(term = self.pair.state.term(), after_s = fence.as_secs(), "this control plane is taking over");
        let this = self.clone();
        // It outlasts the beginning of a shutdown, which still gives orders.
        let held = ogel_service::task::spawn(async move { leader::until_replaced(&this.pair).await });
        let this = self.clone();
        ogel_service::task::spawn(async move { this.step_down(&held.await.unwrap_or_else(|panic| panic.to_string())) });
        sleep(fence).await;
        self.pair.state.until_sure().await;
        Ok(!fence.is_zero())
    }

    /// Refuses a key that opens none of the catalog's passwords. A lone control plane shows no fingerprint.
    pub async fn check_passwords_key(&self, store: &Store) -> anyhow::Result<()> {
        let sealed = store.with_late_copy(|tx| {
            let mut query = tx.prepare("SELECT password FROM role WHERE password IS NOT NULL")?;
            Ok(query.query_map([], |row| row.get(0))?.collect::<Result<Vec<Vec<u8>>, _>>()?)
        });
        let (sealed, file) = (sealed.await.map_err(|problem| anyhow!(problem.message))?, &self.pair.passwords_key_file);
        let vault = Vault::open(file)?;
        ensure!(
            sealed.is_empty() || sealed.iter().any(|sealed| vault.reveal(sealed).is_some()),
            "{} decrypts none of the role passwords; hint: replace it with a copy from the other control plane; if \
             that key is lost, start without OGEL_STANDBY and reset a password",
            file.display()
        );
        Ok(())
    }

    /// Steps down when the store is lost between the making of a timeline and its entry in the catalog's copy. Clients
    /// would commit there, and a successor would remove the timeline as unfinished.
    pub async fn watch_copy(self, pending: Arc<PendingTimelines>) {
        loop {
            sleep(INTERVAL).await;
            if self.pair.state.backlog.age() > LONGEST_UNCOPIED && pending.has_entered_any().await.unwrap_or(true) {
                self.step_down("could not upload a catalog change that adds a timeline to the object store");
            }
        }
    }

    /// Calls this control plane active, once the doorman has answered its last request.
    pub async fn begin_to_serve(&self, standby_server: StandbyServer) -> anyhow::Result<()> {
        standby_server.leave.begin();
        standby_server.served.await??;
        self.pair.state.set_phase(Phase::Serving);
        Ok(())
    }

    /// Returns when this control plane cannot tell whether it is still the active one.
    pub async fn until_cut_off(&self) {
        while self.pair.state.role() != PlaneRole::CutOff {
            sleep(INTERVAL).await;
        }
    }

    pub fn does_other_respond(&self) -> bool {
        self.pair.state.does_other_respond()
    }

    /// Gives the term back, so that the other need not wait.
    pub async fn hand_over(&self) {
        let Pair { state, terms, .. } = &*self.pair;
        state.set_phase(Phase::Ended);
        if !matches!(timeout(STORE_TIMEOUT, terms.end(state.term())).await, Ok(Ok(()))) {
            tracing::warn!(
                "could not release leadership in the object store; the standby will take over after the failover \
                 timeout"
            );
        }
    }

    /// Ends everything that this process does, and starts it again as the standby.
    pub fn step_down(&self, reason: &str) -> ! {
        self.pair.state.set_phase(Phase::Ended);
        if self.shutdown.has_begun() {
            std::process::exit(0);
        }
        tracing::warn!(reason, "this control plane is stepping down, and restarting as the standby");
        let error = Command::new(&self.program).args(std::env::args_os().skip(1)).exec();
        tracing::error!(%error, "could not execute {}; restart the control plane manually", self.program.display());
        std::process::exit(1)
    }

    /// Where the catalog's copy notes that it waits.
    pub fn backlog(&self) -> Backlog {
        self.pair.state.backlog.clone()
    }

    pub fn register(&self, registry: &mut Registry) {
        self.pair.state.register(registry);
    }

    /// `/v1/status`, which the other control plane, hosts and proxies ask.
    pub fn status_route(&self) -> Routes {
        let pair = self.pair.clone();
        let status = move || async move {
            Json(PlaneStatus { version: env!("CARGO_PKG_VERSION").into(), lead: Some(pair.state.lead()) })
        };
        ogel_diagnostics::release::route().at(
            "/v1/status",
            get("Returns the version of the control plane, and whether it is active or the standby.", status),
        )
    }

    fn rollout_route(&self) -> Routes {
        let pair = self.pair.clone();
        rollout_route(move || match pair.state.can_take_over.load(Ordering::Relaxed) {
            true => Ok(()),
            false => Err("it has not reached the object store and a majority of the safekeepers".into()),
        })
    }

    /// Has all requests refused while this control plane is not the active one.
    pub fn guard(&self, router: Router) -> Router {
        router.layer(from_fn_with_state(self.pair.clone(), pass_if_active))
    }
}

async fn pass_if_active(extract::State(pair): extract::State<Arc<Pair>>, request: Request, next: Next) -> Response {
    if ALWAYS_SERVED.contains(&request.uri().path()) {
        return next.run(request).await;
    }
    if pair.state.role() == PlaneRole::CutOff {
        let _it_is_refused_then = timeout(DOUBT_TIMEOUT, pair.state.until_sure()).await;
    }
    let refusal = match pair.state.role() {
        PlaneRole::Active => return next.run(request).await,
        PlaneRole::Standby => {
            format!("this control plane is the standby; hint: send the request to {} or to any proxy", pair.other)
        }
        PlaneRole::TakingOver => "this control plane is taking over; hint: try again in a few seconds".into(),
        PlaneRole::CutOff => format!(
            "this control plane is partitioned from the cluster, and may have been replaced; hint: send the request \
             to {}",
            pair.other
        ),
    };
    Problem::not_now(refusal).into_response()
}
