//! Feeds the proposer with what happens and carries out what it decides.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use ogel_api::storage::{continuity::RECOVERY_HINT, restore::NO_WRITES};
use ogel_ids::{CandidateId, Lsn, NodeId, Term};
use ogel_pgwire::WireError;
use quorum::{
    AcceptorMessage, Proposer, ProposerAction, ProposerConfig, ProposerEvent, RefusalCode,
    feedback::Holds,
    proposer::{NodeState, NodeStatus},
};
use tokio::sync::{mpsc, watch};

use crate::config::endpoint;

use super::{
    Command, Progress, ReignEnd, ReignSpec, ReignState,
    link::{FromLink, Link, LinkEvent, Patience, pause},
    reserve::Reserve,
    thread_load::ThreadLoad,
    walsender::{Walsender, WalsenderMessage},
};

const TICK: Duration = Duration::from_millis(100);
/// While only heartbeats are due. A host has hundreds of such computes.
const TICK_AT_REST: Duration = Duration::from_secs(1);
/// Between two tries to attach to the walsender.
const ATTACH_RETRY: Duration = Duration::from_millis(20);
/// So many failures in a row are no short gap any more.
const ATTACH_PATIENCE: u32 = 50;
/// The pageserver's progress alone wakes the walsender only when it has grown by this, or with the next tick.
const APPLY_REPORT_BYTES: u64 = 4 << 20;
/// While WAL keeps coming, a commit advance waits so long for an append that carries it along: three messages and as many
/// wake-ups of safekeepers less per commit.
const HOLD: Duration = Duration::from_millis(1);
/// While WAL keeps coming, the safekeeper that commits do not wait for gets it at most so late.
const RESERVE_HOLD: Duration = Duration::from_millis(5);
/// WAL keeps coming when the last but one piece is no older than this.
const BUSY: Duration = Duration::from_millis(10);
/// At the end: for what is queued to go out to a safekeeper.
const LINGER: Duration = Duration::from_millis(200);
/// Most messages taken in before answers go out.
const BATCH: usize = 256;

/// Postgres' stream, or the way to it.
enum Stream {
    /// Not asked for yet, or ended for good.
    None,
    /// Being connected, after so many failures in a row; the result comes through the channel.
    Attaching { socket: PathBuf, failures: u32 },
    /// Attached.
    Attached { walsender: Walsender, socket: PathBuf },
}

struct Driver {
    proposer: Proposer,
    links: BTreeMap<NodeId, Link>,
    stream: Stream,
    attachments: mpsc::UnboundedSender<Result<Walsender, WireError>>,
    state: watch::Sender<ReignState>,
    progress: Progress,
    own_highest_term: Option<Term>,
    started: Instant,
    ticked: Instant,
    /// The term's first commit has happened.
    has_committed: bool,
    /// No more WAL may be taken in.
    back_pressure: bool,
    /// Reported to the walsender.
    reported: (Lsn, Lsn),
    /// An answer is due even if nothing has changed.
    report_due: bool,
    report_at_tick: bool,
    /// When the last two pieces of WAL came.
    wal_came: [Instant; 2],
    reserve: Reserve,
    /// What each safekeeper has said of replicas. A lost connection takes nothing back: only time does.
    holds: Holds<NodeId>,
    /// The walsender has not heard the lowest of them.
    feedback_due: bool,
    load: ThreadLoad,
    /// The safekeepers that do not have the timeline.
    without_timeline: BTreeSet<NodeId>,
}

/// Runs until told to finish, or until the reign has ended by itself and the handle is dropped.
pub(super) async fn run(
    spec: ReignSpec,
    mut commands: mpsc::UnboundedReceiver<Command>,
    state: watch::Sender<ReignState>,
) {
    let (link_events, mut from_links) = mpsc::unbounded_channel();
    let (attachments, mut attached) = mpsc::unbounded_channel();
    let links = spec.safekeepers.iter().map(|safekeeper| {
        let endpoint = endpoint(&safekeeper.address, &spec.token);
        (safekeeper.node_id, Link::start(safekeeper.clone(), endpoint, spec.tenant, spec.timeline, link_events.clone()))
    });
    let mut driver = Driver {
        proposer: Proposer::new(ProposerConfig::new(spec.tenant, spec.timeline, spec.pg_major_version)),
        links: links.collect(),
        stream: Stream::None,
        attachments,
        state,
        load: ThreadLoad::new(spec.progress.stages.stage("proposer")),
        progress: spec.progress,
        own_highest_term: spec.own_highest_term,
        started: Instant::now(),
        ticked: Instant::now(),
        has_committed: false,
        back_pressure: false,
        reported: (Lsn::INVALID, Lsn::INVALID),
        report_due: false,
        report_at_tick: false,
        wal_came: [Instant::now(); 2],
        reserve: Reserve::default(),
        holds: Holds::default(),
        feedback_due: false,
        without_timeline: BTreeSet::new(),
    };
    driver.tick();
    let mut tick = std::pin::pin!(tokio::time::sleep(TICK));
    loop {
        let due = (driver.ticked + if driver.is_at_rest() { TICK_AT_REST } else { TICK }).into();
        if tick.deadline() != due {
            tick.as_mut().reset(due);
        }
        let held_until = driver.held_until();
        tokio::select! {
            Some(event) = from_links.recv() => {
                driver.on_link(event);
                for _ in 0..BATCH {
                    let Ok(event) = from_links.try_recv() else { break };
                    driver.on_link(event);
                }
            }
            message = receive(&mut driver.stream), if !driver.back_pressure => driver.on_walsender(message),
            command = commands.recv() => match command {
                None | Some(Command::Finish) => break,
                Some(command) => driver.on_command(command),
            },
            Some(result) = attached.recv() => driver.on_attached(result),
            () = until(held_until) => driver.release_due(),
            () = &mut tick => driver.tick(),
        }
        driver.pass_feedback_on().await;
        driver.report().await;
        if driver.state.borrow().ended.is_some() {
            return;
        }
    }
    for (_, link) in driver.links {
        link.close(LINGER).await;
    }
}

async fn until(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time.into()).await,
        None => std::future::pending().await,
    }
}

async fn receive(stream: &mut Stream) -> Result<Option<WalsenderMessage>, WireError> {
    match stream {
        Stream::Attached { walsender, .. } => walsender.receive().await,
        _ => std::future::pending().await,
    }
}

impl Driver {
    fn now_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// No WAL has come for a while, all is committed, and Postgres has heard all that there is.
    fn is_at_rest(&self) -> bool {
        self.ticked.saturating_duration_since(self.wal_came[1]) > TICK_AT_REST
            && matches!(self.stream, Stream::Attached { .. })
            && self.proposer.commit_lsn() >= self.proposer.end_lsn()
            && self.apply_lag_to_report() == 0
            && !self.progress.holds_writers()
    }

    fn tick(&mut self) {
        self.step(ProposerEvent::Tick { now_ms: self.now_ms() });
        self.ticked = Instant::now();
        self.note_lowest_xmin();
        self.reserve.choose(&self.proposer);
        self.load.sample();
        self.report_due |= self.progress.set_wal_rate_limit(self.proposer.wal_rate_limit());
        self.progress.set_term(self.proposer.term());
        self.report_due |= std::mem::take(&mut self.report_at_tick) || self.apply_lag_to_report() > 0;
    }

    fn on_link(&mut self, from: FromLink) {
        let Some(link) = self.links.get_mut(&from.node).filter(|link| link.is_current(from.connection)) else { return };
        match from.event {
            LinkEvent::Connected => {
                link.announced = true;
                self.step(ProposerEvent::Connected(from.node));
            }
            LinkEvent::Message(AcceptorMessage::Feedback(word)) => {
                self.holds.hear(from.node, word, self.now_ms());
                self.note_lowest_xmin();
            }
            LinkEvent::Message(message) => {
                match &message {
                    AcceptorMessage::Greeting(_) => self.without_timeline.retain(|node| *node != from.node),
                    AcceptorMessage::Refused(refused) if refused.code == RefusalCode::UnknownTimeline => {
                        self.without_timeline.insert(from.node);
                        if self.without_timeline.len() > self.links.len() / 2 && self.state.borrow().victory.is_none() {
                            let (text, hint) = (&refused.text, RECOVERY_HINT);
                            let reason = format!("most safekeepers do not have the timeline ({text}); hint: {hint}");
                            return self.end(ReignEnd::UnknownTimeline(reason));
                        }
                    }
                    AcceptorMessage::Vote(_) => link.works(),
                    AcceptorMessage::AppendAnswer(answer) => link.progresses(answer.flush_lsn),
                    AcceptorMessage::Refused(refused) if refused.code == RefusalCode::OutOfSpace => {
                        link.waits_for_space()
                    }
                    // Another cluster has taken over: not even reads are right here any more (H98).
                    // Safekeepers up to 0.4 send only the text.
                    AcceptorMessage::Refused(refused)
                        if refused.code == RefusalCode::WritesDisabled || refused.text.starts_with(NO_WRITES) =>
                    {
                        return self.end(ReignEnd::WritesDisabled(refused.text.clone()));
                    }
                    _ => {}
                }
                if let Some(by_term) = self.other_computes_term(&message) {
                    return self.end(ReignEnd::Fenced { by_term });
                }
                let heard = self.progress.last_record_lsn();
                self.step(ProposerEvent::Message(from.node, message));
                if self.progress.last_record_lsn() != heard {
                    self.reserve.feeds_the_pageserver(from.node);
                }
            }
            LinkEvent::Lost(reason) => self.lose(from.node, reason),
        }
    }

    fn note_lowest_xmin(&mut self) {
        let xmin = self.holds.lowest(self.now_ms()).xmin;
        self.feedback_due |=
            self.state.send_if_modified(|state| std::mem::replace(&mut state.replica_xmin, xmin) != xmin);
    }

    /// While this process campaigns again after its Postgres has died, a term that it never asked for is another compute's:
    /// campaigning on would depose that one (H18). The first campaign of a process is a person's or a controller's wish.
    fn other_computes_term(&self, message: &AcceptorMessage) -> Option<Term> {
        let own = self.own_highest_term?.max(self.proposer.term());
        let seen = match message {
            AcceptorMessage::Greeting(greeting) => greeting.term,
            AcceptorMessage::Vote(vote) => vote.term,
            _ => return None,
        };
        (seen > own).then_some(seen)
    }

    fn lose(&mut self, node: NodeId, reason: String) {
        let Some(link) = self.links.get_mut(&node) else { return };
        let announced = link.announced;
        link.reconnect(reason);
        self.call_reserve();
        if announced {
            self.progress.safekeeper_disconnections.inc();
            self.step(ProposerEvent::Disconnected(node));
        }
    }

    fn on_walsender(&mut self, message: Result<Option<WalsenderMessage>, WireError>) {
        let mut message = Some(message);
        for _ in 0..BATCH {
            match message.take() {
                None => return,
                Some(Ok(Some(WalsenderMessage::Wal { begin, wal }))) => {
                    self.wal_came = [self.wal_came[1], Instant::now()];
                    self.load.stage.add_wal(wal.len() as u64);
                    self.step(ProposerEvent::Wal { begin, wal });
                }
                Some(Ok(Some(WalsenderMessage::Keepalive { reply_requested }))) => {
                    // A stopping walsender asks again after each reply, until all of its WAL is committed.
                    match self.proposer.commit_lsn() < self.proposer.end_lsn() {
                        true => self.report_at_tick |= reply_requested,
                        false => self.report_due |= reply_requested,
                    }
                }
                Some(Ok(None)) => return self.detach("PostgreSQL closed the stream"),
                Some(Err(error)) => return self.detach(&error.to_string()),
            }
            if self.back_pressure {
                return;
            }
            let Stream::Attached { walsender, .. } = &mut self.stream else { return };
            message = walsender.receive_buffered().transpose().map(|result| result.map(Some));
        }
    }

    /// The stream has ended: somebody has terminated the walsender, or Postgres stops. Trying again is right in the first
    /// case and harmless in the second.
    fn detach(&mut self, reason: &str) {
        if let Stream::Attached { socket, .. } = std::mem::replace(&mut self.stream, Stream::None) {
            tracing::info!(reason, lsn = %self.proposer.end_lsn(), "the WAL stream from PostgreSQL has ended");
            self.state.send_modify(|state| state.attached = false);
            self.attach(socket, self.proposer.end_lsn(), 1);
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Wal { begin, wal } => self.step(ProposerEvent::Wal { begin, wal }),
            Command::Attach { socket, start } => self.attach(socket, start.max(self.proposer.end_lsn()), 0),
            Command::Nodes(answer) => {
                let _nobody_waits = answer.send(self.nodes());
            }
            Command::Finish => {}
        }
    }

    /// Every configured safekeeper, those included that were never reached.
    fn nodes(&self) -> Vec<NodeStatus> {
        let known = self.proposer.nodes();
        let status = |(&node, link): (&NodeId, &Link)| {
            let known = known.iter().find(|status| status.node == node).cloned();
            let mut status = known.unwrap_or(NodeStatus {
                node,
                state: NodeState::Disconnected,
                flush_lsn: Lsn::INVALID,
                error: None,
            });
            status.error = link.last_error.clone().or(status.error.filter(|_| !link.announced));
            status
        };
        self.links.iter().map(status).collect()
    }

    fn attach(&mut self, socket: PathBuf, start: Lsn, failures: u32) {
        let (results, path) = (self.attachments.clone(), socket.clone());
        self.stream = Stream::Attaching { socket, failures };
        ogel_service::task::spawn(async move {
            pause(if failures == 0 { Duration::ZERO } else { ATTACH_RETRY }).await;
            let _driver_is_gone = results.send(Walsender::attach(Path::new(&path), start).await);
        });
    }

    fn on_attached(&mut self, result: Result<Walsender, WireError>) {
        let Stream::Attaching { socket, failures } = std::mem::replace(&mut self.stream, Stream::None) else { return };
        match result {
            Ok(walsender) => {
                self.progress.walsender_attachments.inc();
                self.stream = Stream::Attached { walsender, socket };
                (self.report_due, self.feedback_due) = (true, true);
                self.state.send_modify(|state| state.attached = true);
            }
            Err(error) => {
                if failures == ATTACH_PATIENCE {
                    tracing::warn!(%error, "could not attach to the WAL stream of PostgreSQL: commits wait until this succeeds");
                }
                self.attach(socket, self.proposer.end_lsn(), failures.saturating_add(1));
            }
        }
    }

    /// One event, all that follows from it, and all that follows from that.
    fn step(&mut self, event: ProposerEvent) {
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for action in self.proposer.handle(event) {
                if let Some(next) = self.carry_out(action) {
                    events.push(next);
                }
            }
        }
        self.progress.set_flush_lsn(self.proposer.end_lsn());
    }

    fn carry_out(&mut self, action: ProposerAction) -> Option<ProposerEvent> {
        match action {
            ProposerAction::Send(node, message) => {
                let patience = match self.wal_came[0].elapsed() < BUSY {
                    true if self.reserve.is(node) => Patience::All(RESERVE_HOLD),
                    true => Patience::Advances(HOLD),
                    false => Patience::None,
                };
                if let Some(link) = self.links.get_mut(&node) {
                    link.send(&message, patience);
                }
            }
            ProposerAction::Disconnect { node, reason } => {
                if let Some(link) = self.links.get_mut(&node) {
                    link.reconnect(reason);
                }
                self.call_reserve();
            }
            ProposerAction::NeedCandidate => return Some(self.draw_candidate()),
            ProposerAction::Elected(victory) => {
                self.progress.elections.inc();
                self.progress.set_elected_after(self.started.elapsed());
                self.progress.set_term(victory.term);
                self.progress.set_commit_lsn(victory.commit_lsn);
                self.state.send_modify(|state| {
                    state.start_committed = victory.commit_lsn >= victory.start_lsn;
                    state.victory = Some(*victory);
                });
            }
            ProposerAction::CommitAdvanced { commit_lsn } => {
                if !std::mem::replace(&mut self.has_committed, true) {
                    self.progress.set_first_commit_after(self.started.elapsed());
                }
                self.progress.set_commit_lsn(commit_lsn);
                // The watch is for the start only: on the path of a commit nobody else is woken.
                self.state.send_if_modified(|state| {
                    let reached = state.victory.as_ref().is_some_and(|victory| commit_lsn >= victory.start_lsn);
                    !std::mem::replace(&mut state.start_committed, reached) && reached
                });
            }
            ProposerAction::PageserverFeedback(feedback) => {
                self.progress.set_pageserver(feedback);
                self.report_due |= self.apply_lag_to_report() >= APPLY_REPORT_BYTES;
            }
            ProposerAction::BackPressure(on) => self.back_pressure = on,
            ProposerAction::Fenced { by_term } => self.end(ReignEnd::Fenced { by_term }),
            ProposerAction::Failed { reason } => self.end(ReignEnd::Failed(reason)),
            ProposerAction::Unusable { node, reason } => {
                if let Some(link) = self.links.get_mut(&node) {
                    link.blame(reason);
                }
            }
        }
        None
    }

    fn held_until(&self) -> Option<Instant> {
        self.links.values().filter_map(Link::held_until).min()
    }

    fn release_due(&mut self) {
        let now = Instant::now();
        self.links.values_mut().for_each(|link| link.release_due(now));
    }

    /// One of the others is lost: commits wait for all that are left.
    fn call_reserve(&mut self) {
        if let Some(link) = self.reserve.call().and_then(|node| self.links.get_mut(&node)) {
            link.release();
        }
    }

    fn draw_candidate(&mut self) -> ProposerEvent {
        let mut bytes = [0; 16];
        // Without randomness two computes could share an id and both win one term (H1): better not to run at all.
        getrandom::fill(&mut bytes).expect("the kernel's random numbers are always there after boot");
        ProposerEvent::NewCandidate(CandidateId::from_bytes(bytes))
    }

    fn end(&mut self, end: ReignEnd) {
        self.state.send_modify(|state| {
            state.ended.get_or_insert(end);
        });
    }

    /// What Postgres may hear of the pageserver's progress.
    fn applied_lsn(&self, commit_lsn: Lsn) -> Lsn {
        match self.progress.holds_writers() {
            true => self.reported.1,
            false => self.progress.last_record_lsn().min(commit_lsn),
        }
    }

    /// In either direction: a pageserver that takes over may be behind the one before (H93).
    fn apply_lag_to_report(&self) -> u64 {
        self.applied_lsn(self.reported.0).0.abs_diff(self.reported.1.0)
    }

    async fn pass_feedback_on(&mut self) {
        if let Stream::Attached { walsender, .. } = &mut self.stream
            && std::mem::take(&mut self.feedback_due)
        {
            let xmin = self.state.borrow().replica_xmin;
            let _the_next_walsender_is_told = walsender.keep_rows(xmin, self.progress.wal_rate_limit()).await;
        }
    }

    /// Tells Postgres at once when the quorum has more.
    async fn report(&mut self) {
        let commit_lsn = self.proposer.commit_lsn();
        let due = self.report_due || commit_lsn > self.reported.0;
        let applied_lsn = self.applied_lsn(commit_lsn);
        let Stream::Attached { walsender, .. } = &mut self.stream else { return };
        if !due {
            return;
        }
        self.report_due = false;
        self.reported = (commit_lsn, applied_lsn);
        if let Err(error) = walsender.report(commit_lsn, applied_lsn, self.progress.wal_rate_limit()).await {
            // Before the connection is given up, take in what it still holds: at a shutdown this is the last WAL.
            tracing::debug!(%error, "could not send a status update to PostgreSQL");
        }
    }
}
