//! The shell around a [`Feed`]: sockets, the clock, and what the control plane says of the database.

use std::{
    future::poll_fn,
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::{Buf, BytesMut};
use ogel_api::proxy::{Awake, EndpointState};
use ogel_ids::TimelineId;
use ogel_pgwire::WireError;
use ogel_util::Backoff;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf},
    time::{Instant, sleep_until, timeout},
};

use super::{
    absence::Absence,
    feed::{Break, Feed, cannot_go_on},
};
use crate::{
    activity::Mark,
    cancel::Key as CancelKey,
    login::Failure,
    notices::not_now,
    server::{Refusal, Server},
    session::Session,
    states::Followed,
};

const READ_BYTES: usize = 32 << 10;
/// The pause between two steps of letting go, and between two tries at a server.
const STEP: Duration = Duration::from_millis(100);
/// Tries at a database that is said to run and does not answer become so rare.
const LONGEST_PAUSE: Duration = Duration::from_secs(2);
/// How long a database waits for a consumer to confirm, unless it waits less for its clients.
const CONFIRM_PATIENCE: Duration = Duration::from_secs(30);
/// A slot may be held for so long by the process of a connection that has ended.
const IN_USE_PATIENCE: Duration = Duration::from_secs(30);
/// The time for last words to the consumer or to the server.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The time for passing on the last confirmation of a consumer that has gone.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The time from 1970 to 2000, where PostgreSQL's clock begins.
const POSTGRES_EPOCH: Duration = Duration::from_secs(946_684_800);

/// What has happened on the sockets.
enum Event {
    Consumer(usize),
    Server(usize),
    /// Bytes have left, so there may be room for more.
    Written,
}

/// Keeps one connection for replication.
pub struct Keeper<'s, 'a> {
    session: &'s mut Session<'a>,
    feed: Feed,
    server: Option<Server>,
    timeline: Option<TimelineId>,
    cancel_key: CancelKey<'a>,
    mark: Arc<Mark>,
    followed: Followed,
    /// What the control plane has said last, also when it is away now.
    state: Option<EndpointState>,
    absence: Absence,
    /// The next try at a server, and the pause before it.
    next_try: (Instant, Duration),
    in_use_since: Option<Instant>,
    /// The time of day at an instant: a clock that is set must not disturb the waits.
    began: (Instant, Duration),
    /// Bytes for the consumer may be held by its encryption.
    is_unflushed: bool,
}

impl<'s, 'a> Keeper<'s, 'a> {
    /// A keeper for a consumer that has been greeted by this `server`.
    pub fn new(session: &'s mut Session<'a>, server: Server, cancel_key: CancelKey<'a>) -> Self {
        let (proxy, identity) = (session.proxy, &session.identity);
        let since_2000 = SystemTime::now().duration_since(UNIX_EPOCH + POSTGRES_EPOCH).unwrap_or_default();
        Self {
            feed: Feed::new(server.welcome.reports, server.welcome.defaults.clone()),
            timeline: server.timeline,
            server: Some(server),
            cancel_key,
            mark: proxy.activity.join(&identity.target.endpoint, &identity.key.parameters),
            followed: proxy.states.follow(&identity.target.endpoint),
            state: None,
            absence: Absence::default(),
            next_try: (Instant::now(), STEP),
            in_use_since: None,
            began: (Instant::now(), since_2000),
            is_unflushed: false,
            session,
        }
    }

    /// Serves the consumer to its end.
    pub async fn run(mut self) -> Result<(), Failure> {
        let mut served = self.serve(Feed::has_left).await;
        if served.is_ok()
            && timeout(SETTLE_TIMEOUT, self.serve(Feed::is_over)).await.is_ok_and(|settled| settled.is_err())
        {
            tracing::info!(
                "could not forward a consumer's last confirmation to its replication slot, which will resend those \
                 changes"
            );
        }
        self.feed.say_goodbye();
        self.close_server().await;
        self.session.proxy.metrics.kept_streams.dec();
        if !self.feed.has_left() {
            // Whole transactions that are on their way come before the error, and nothing can come within a message.
            let written = timeout(CLOSE_TIMEOUT, self.session.stream.write_all_buf(&mut self.feed.out.consumer)).await;
            if self.feed.is_within_message() || !matches!(written, Ok(Ok(()))) {
                served = Err(WireError::Closed.into());
            }
        }
        served
    }

    fn now(&self) -> Duration {
        self.began.1 + self.began.0.elapsed()
    }

    async fn serve(&mut self, is_done: fn(&Feed) -> bool) -> Result<(), Failure> {
        let (mut buffer, mut next_step) = (vec![0; READ_BYTES], Instant::now());
        while !is_done(&self.feed) {
            let is_sleepy = self.take_state()?;
            if Instant::now() >= next_step || self.feed.needs_server() {
                next_step = Instant::now() + STEP;
                Box::pin(self.step(is_sleepy)).await?;
            }
            let is_awake = self.state.as_ref().is_some_and(|state| state.place.is_some());
            let has_steps = if self.server.is_some() {
                is_sleepy
            } else {
                self.feed.needs_server() || is_awake && self.feed.is_streaming()
            };
            let mut followed = self.followed.clone();
            let timeout_at = self.feed.timeout_at().map(|at| self.began.0 + at.saturating_sub(self.began.1));
            tokio::select! {
                // A reply that has arrived is read before the timeout is enforced.
                biased;
                event = poll_fn(|cx| self.poll(cx, &mut buffer)) => self.take(event, &buffer).await?,
                _ = followed.changed() => next_step = Instant::now(),
                () = sleep_until(next_step), if has_steps => {}
                () = sleep_until(timeout_at.unwrap_or(next_step)), if timeout_at.is_some() => {}
            }
            let enforced = self.feed.enforce_timeout(self.now());
            self.go_on(enforced).await?;
        }
        Ok(())
    }

    /// Takes what the control plane has said last. Tells whether the database wants to sleep.
    fn take_state(&mut self) -> Result<bool, Failure> {
        let Some(state) = self.followed.borrow_and_update().clone() else { return Ok(false) };
        if state.is_gone && self.server.is_none() {
            return Err(cannot_go_on("its database was deleted").into());
        }
        if self.state.as_ref().is_none_or(|known| known.tag != state.tag) {
            (self.absence, self.next_try) = (Absence::default(), (Instant::now(), STEP));
            self.feed.stay();
        }
        Ok(self.state.insert(state).is_sleepy)
    }

    /// Lets the server go, or gets one, if it is time for that.
    async fn step(&mut self, is_sleepy: bool) -> Result<(), Failure> {
        let (now, changed_at) = (self.now(), self.feed.changed_at().unwrap_or_default());
        if self.server.is_some() {
            let idle_after = self.session.identity.target.idle_after_s.map(Duration::from_secs);
            let patience = idle_after.unwrap_or(CONFIRM_PATIENCE).min(CONFIRM_PATIENCE);
            if is_sleepy && self.absence.may_begin(changed_at, now) && self.feed.wind_down(patience, now) {
                self.absence.begin(changed_at, now);
                self.close_server().await;
                self.session.proxy.released.note(&self.session.identity.target.endpoint);
            }
            return Ok(());
        }
        if Instant::now() < self.next_try.0 {
            return Ok(());
        }
        let server = if self.feed.needs_server() {
            let Session { proxy, identity, .. } = &*self.session;
            Some(identity.server(proxy, &proxy.pools.of_one(), None, true, None).await?)
        } else {
            let place = self.state.as_ref().and_then(|state| state.place.clone());
            let is_due = self.feed.is_streaming() && (!is_sleepy || self.absence.is_over(now));
            let Some(place) = place.filter(|_| is_due) else { return Ok(()) };
            self.come_back(&place).await?
        };
        let Some(server) = server else {
            self.pause();
            return Ok(());
        };
        self.check_timeline(server.timeline)?;
        self.cancel_key.leads_to(&server.address, server.welcome.key.clone());
        self.session.proxy.metrics.kept_streams.dec();
        let met = self.feed.meet(&self.server.insert(server).welcome.defaults.clone(), now);
        self.go_on(met).await
    }

    /// Logs in at a database that somebody else has woken. It takes no ticket: a role that may not log in any more gets
    /// no more changes.
    async fn come_back(&mut self, place: &Awake) -> Result<Option<Server>, Failure> {
        self.check_timeline(place.timeline)?;
        let again = self.session.identity.server_again(self.session.proxy, place, None);
        // A host that hangs takes connections and says nothing, until its computes run elsewhere.
        let (mut followed, address) = (self.followed.clone(), Some(&place.address));
        let moved = followed.wait_for(|state| {
            state.as_ref().is_some_and(|state| state.place.as_ref().map(|place| &place.address) != address)
        });
        tokio::select! {
            again = again => match again {
                Ok(server) => Ok(Some(server)),
                Err(Refusal::NotNow(_)) => Ok(None),
                Err(Refusal::Refused(message)) => Err(message.into()),
            },
            _ = moved => Ok(None),
        }
    }

    /// Positions of another history mean nothing, and a slot of the same name may be there.
    fn check_timeline(&self, timeline: Option<TimelineId>) -> Result<(), Failure> {
        match timeline.is_some() && timeline == self.timeline {
            true => Ok(()),
            false => Err(cannot_go_on("its branch was upgraded, reset or restored").into()),
        }
    }

    fn pause(&mut self) {
        let pause = self.next_try.1;
        self.next_try = (Instant::now() + pause, Backoff { min: STEP, max: LONGEST_PAUSE }.after(pause));
    }

    async fn take(&mut self, event: Event, buffer: &[u8]) -> Result<(), Failure> {
        let now = self.now();
        let taken = match event {
            Event::Written => Ok(()),
            Event::Consumer(0) => {
                self.feed.consumer_ends();
                Ok(())
            }
            Event::Consumer(count) => self.feed.consumer_says(&buffer[..count], now),
            Event::Server(0) => Err(Break::Stops),
            Event::Server(count) => self.feed.server_says(&buffer[..count], now),
        };
        self.go_on(taken).await
    }

    /// Deals with what the feed has made of something.
    async fn go_on(&mut self, taken: Result<(), Break>) -> Result<(), Failure> {
        (0..self.feed.take_commands()).for_each(|_| self.mark.speaks());
        match taken {
            Ok(()) => {
                self.in_use_since.take_if(|_| self.feed.is_joined());
                return Ok(());
            }
            Err(Break::Fatal(message)) => return Err(message.into()),
            Err(Break::InUse(message)) => {
                if self.in_use_since.get_or_insert_with(Instant::now).elapsed() > IN_USE_PATIENCE {
                    return Err(message.into());
                }
            }
            Err(Break::Stops) => {}
        }
        if let Err(Break::Fatal(message) | Break::InUse(message)) = self.feed.server_ends(self.now()) {
            return Err(message.into());
        }
        self.close_server().await;
        self.pause();
        // Nobody would tell when it is back.
        match self.state {
            Some(_) => Ok(()),
            None => Err(not_now("lost the connection to the database".into()).into()),
        }
    }

    /// Writes the last bytes to the server, and waits until it has read them and let go of its slot.
    async fn close_server(&mut self) {
        let Some(mut server) = self.server.take() else { return };
        self.session.proxy.metrics.kept_streams.inc();
        let ends = async {
            server.stream.write_all_buf(&mut self.feed.out.server).await?;
            server.stream.shutdown().await?;
            while server.stream.read(&mut [0; 1024]).await? > 0 {}
            io::Result::Ok(())
        };
        let _it_is_over_either_way = timeout(CLOSE_TIMEOUT, ends).await;
        self.cancel_key.leads_nowhere().await;
    }

    /// Writes what can be written, and reads from one end. An end that fails has ended.
    fn poll(&mut self, cx: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Event> {
        let (consumer, out) = (&mut self.session.stream, &mut self.feed.out);
        let waiting = (out.consumer.len(), out.server.len());
        if let Some(server) = &mut self.server
            && write(cx, &mut server.stream, &mut out.server).is_err()
        {
            out.server.clear(); // its last words are still to be read
        }
        let mut written = write(cx, consumer, &mut out.consumer);
        self.mark.hears((waiting.0 - out.consumer.len()) as u64);
        self.is_unflushed |= waiting.0 > out.consumer.len();
        if self.is_unflushed
            && let Poll::Ready(flushed) = Pin::new(&mut *consumer).poll_flush(cx)
        {
            (self.is_unflushed, written) = (false, written.and(flushed));
        }
        if written.is_err() {
            out.consumer.clear(); // likewise, and then it is seen to have ended
        }
        let has_written = waiting != (out.consumer.len(), out.server.len());
        if self.feed.has_left() {
            self.feed.out.consumer.clear();
        }
        if self.feed.has_room_for_consumer()
            && let Poll::Ready(count) = read(cx, consumer, buffer)
        {
            return Poll::Ready(Event::Consumer(count));
        }
        if let Some(server) = self.server.as_mut().filter(|_| self.feed.has_room_for_server())
            && let Poll::Ready(count) = read(cx, &mut server.stream, buffer)
        {
            return Poll::Ready(Event::Server(count));
        }
        if has_written { Poll::Ready(Event::Written) } else { Poll::Pending }
    }
}

/// Writes as much as the socket takes without waiting.
fn write(cx: &mut Context<'_>, socket: &mut (impl AsyncWrite + Unpin), bytes: &mut BytesMut) -> io::Result<()> {
    while !bytes.is_empty() {
        match Pin::new(&mut *socket).poll_write(cx, bytes)? {
            Poll::Ready(0) => return Err(io::ErrorKind::WriteZero.into()),
            Poll::Ready(count) => bytes.advance(count),
            Poll::Pending => break,
        }
    }
    Ok(())
}

/// Reads from a socket, and returns how many bytes came: 0 at the end of the connection, also when that is an error.
fn read(cx: &mut Context<'_>, socket: &mut (impl AsyncRead + Unpin), buffer: &mut [u8]) -> Poll<usize> {
    let mut buffer = ReadBuf::new(buffer);
    Pin::new(socket).poll_read(cx, &mut buffer).map(|read| read.map_or(0, |()| buffer.filled().len()))
}
