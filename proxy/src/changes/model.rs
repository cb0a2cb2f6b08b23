//! A [`Feed`] between a model of PostgreSQL's WAL sender and a consumer, through random lives.
//!
//! Whatever happens, the consumer has each message once and in order or was told of an error, the slot never passes what it has, and a server is let go
//! only when it has sent all.

use std::{collections::BTreeSet, time::Duration};

use bytes::{BufMut, BytesMut};
use ogel_ids::Lsn;
use ogel_pgwire::put_message;
use proptest::prelude::*;

use super::{
    feed::{Break, Feed},
    frames::{Frames, LONGEST_WHOLE, Piece},
    messages::{Feedback, Sent, put_keepalive},
};
use crate::conversation::Defaults;

const START: &[u8] = b"START_REPLICATION SLOT s LOGICAL 0/0 (streaming 'on', publication_names 'p')\0";
const PATIENCE: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(100);
/// Record number `n` ends at `(n + 1) * RECORD_BYTES`.
const RECORD_BYTES: u64 = 16;

#[derive(Debug, Clone, Copy)]
enum Record {
    /// Of a start, a stop, or a table that is not published.
    Silent,
    Commit {
        is_long: bool,
    },
    /// Part of a transaction that is sent before its end, and that end.
    Part(u32),
    End(u32),
}

#[derive(Debug, Clone)]
enum Step {
    Write(Record),
    /// The server reads so many records.
    Decode(u8),
    /// So many bytes reach the proxy.
    Carry(usize),
    /// The consumer confirms what it has, and so much more.
    Confirm {
        beyond: u64,
        wants_reply: bool,
    },
    /// Meanwhile the consumer confirms all the time, or never.
    Sleep {
        confirms: bool,
    },
    Stop,
    /// With the slot as it was saved last.
    Kill,
    Wake,
    /// Somebody else reads the slot to its end.
    Steal,
}

fn step() -> impl Strategy<Value = Step> {
    let record = prop_oneof![
        3 => Just(Record::Silent),
        6 => prop::bool::weighted(0.05).prop_map(|is_long| Record::Commit { is_long }),
        1 => (0..2_u32).prop_map(Record::Part),
        3 => (0..2_u32).prop_map(Record::End),
    ];
    prop_oneof![
        20 => record.prop_map(Step::Write),
        15 => (1..6_u8).prop_map(Step::Decode),
        20 => prop_oneof![1..80_usize, Just(usize::MAX)].prop_map(Step::Carry),
        8 => (prop_oneof![4 => Just(0), 1 => 1..500_u64], any::<bool>())
            .prop_map(|(beyond, wants_reply)| Step::Confirm { beyond, wants_reply }),
        8 => any::<bool>().prop_map(|confirms| Step::Sleep { confirms }),
        2 => Just(Step::Stop),
        2 => Just(Step::Kill),
        12 => Just(Step::Wake),
        1 => Just(Step::Steal),
    ]
}

/// A WAL sender.
#[derive(Default)]
struct Sender {
    /// Records that it has read. It begins with the first, as from a slot's `restart_lsn`.
    read: usize,
    skips_before: u64,
    sent: u64,
    feedback: Feedback,
    is_woken: bool,
    wire: BytesMut,
}

struct World {
    feed: Feed,
    wal: Vec<Record>,
    open: BTreeSet<u32>,
    slot: u64,
    saved_slot: u64,
    sender: Option<Sender>,
    to_server: Frames,
    to_consumer: Frames,
    /// The consumer's messages, each as its first bytes, and the highest position that it was told.
    got: Vec<Vec<u8>>,
    position: u64,
    now: Duration,
    is_stolen: bool,
}

fn end_of(record: usize) -> u64 {
    (record as u64 + 1) * RECORD_BYTES
}

/// What a record has the plugin write: positions, outputs, and how much is added to each.
fn output(wal: &[Record], at: usize) -> Vec<(u64, Vec<u8>, usize)> {
    let (end, number) = (end_of(at), at.to_be_bytes());
    let named = |kind: &[u8]| [kind, &number].concat();
    match wal[at] {
        Record::Silent => Vec::new(),
        Record::Commit { is_long } => {
            let row = (end - RECORD_BYTES, named(b"I"), if is_long { 2 * LONGEST_WHOLE } else { 0 });
            vec![(end - RECORD_BYTES, named(b"B"), 0), row, (end, named(b"C"), 0)]
        }
        Record::Part(xid) => vec![(end - RECORD_BYTES, [&b"S"[..], &xid.to_be_bytes(), &[0; 4]].concat(), 0)],
        Record::End(xid) => vec![(end, [&b"c"[..], &xid.to_be_bytes(), &[0; 4]].concat(), 0)],
    }
}

impl World {
    fn new() -> Self {
        let mut world = Self {
            feed: Feed::new(true, Defaults::default()),
            wal: vec![Record::Silent],
            open: BTreeSet::new(),
            slot: RECORD_BYTES,
            saved_slot: RECORD_BYTES,
            sender: Some(Sender::default()),
            to_server: Frames::default(),
            to_consumer: Frames::default(),
            got: Vec::new(),
            position: 0,
            now: Duration::ZERO,
            is_stolen: false,
        };
        let mut query = BytesMut::new();
        put_message(&mut query, b'Q', |body| body.put_slice(START));
        world.feed.consumer_says(&query, world.now).expect("a query");
        world.hand_on();
        world.carry(usize::MAX).expect("it begins");
        world
    }

    /// All that the WAL has for the consumer before a position.
    fn expected(&self, before: u64) -> Vec<Vec<u8>> {
        let records = (0..self.wal.len()).filter(|at| end_of(*at) <= before);
        records.flat_map(|at| output(&self.wal, at)).map(|(_, bytes, _)| bytes).collect()
    }

    /// What the feed has written reaches both ends.
    fn hand_on(&mut self) {
        self.to_consumer.push(&self.feed.out.consumer.split());
        while let Some(piece) = self.to_consumer.take().expect("messages") {
            let Piece::Head(head) = piece else { continue };
            match Sent::parse(&head.body).filter(|_| head.tag == b'd') {
                Some(Sent::Change { position, output }) => {
                    self.got.push(output[..9].to_vec());
                    self.position = self.position.max(position.0);
                }
                Some(Sent::Keepalive { position, .. }) => self.position = self.position.max(position.0),
                None => assert_eq!(head.tag, b'W'),
            }
        }
        self.to_server.push(&self.feed.out.server.split());
        while let Some(Piece::Head(head)) = self.to_server.take().expect("messages") {
            let sender = self.sender.as_mut().expect("only a server is spoken to");
            if head.tag == b'Q' {
                let position = str::from_utf8(&head.body).expect("text").split(' ').nth(4).expect("a position");
                sender.skips_before = position.parse::<Lsn>().expect("a position").0.max(self.slot);
                sender.sent = self.slot;
                put_message(&mut sender.wire, b'W', |body| body.put_slice(&[0; 3]));
                put_keepalive(&mut sender.wire, Lsn(self.slot), false, self.now);
            } else if let Some((feedback, wants_reply)) = Feedback::parse(&head.body) {
                assert!(!wants_reply, "the answer could come within a transaction");
                (sender.feedback, sender.is_woken) = (feedback, true);
                self.slot = self.slot.max(feedback.flushed.0);
            }
        }
        assert!(self.expected(u64::MAX).starts_with(&self.got), "each once, and in order");
        assert!(self.got.len() >= self.expected(self.position).len(), "it was told of a position that it has not");
        assert!(self.is_stolen || self.got.len() >= self.expected(self.slot).len(), "the slot is ahead of it");
    }

    fn decode(&mut self, records: usize) {
        let Some(sender) = &mut self.sender else { return };
        for at in (sender.read..self.wal.len()).take(records) {
            for (position, bytes, more) in
                output(&self.wal, at).into_iter().filter(|_| end_of(at) > sender.skips_before)
            {
                put_message(&mut sender.wire, b'd', |body| {
                    body.put_u8(b'w');
                    [position, position, 0].iter().for_each(|number| body.put_u64(*number));
                    body.put_slice(&bytes);
                    body.put_bytes(0, more);
                });
            }
            (sender.read, sender.sent, sender.is_woken) = (at + 1, end_of(at), true);
        }
    }

    /// A sender that has read all says so, unless it has that confirmed.
    fn wait_for_wal(&mut self) {
        let Some(sender) = self.sender.as_mut().filter(|sender| sender.read == self.wal.len()) else { return };
        if std::mem::take(&mut sender.is_woken) && sender.feedback.flushed.max(sender.feedback.written).0 < sender.sent
        {
            put_keepalive(&mut sender.wire, Lsn(sender.sent), false, self.now);
        }
    }

    fn carry(&mut self, most: usize) -> Result<(), Break> {
        let Some(sender) = &mut self.sender else { return Ok(()) };
        let bytes = sender.wire.split_to(most.min(sender.wire.len()));
        let taken = self.feed.server_says(&bytes, self.now);
        self.hand_on();
        taken
    }

    /// The database wants to sleep for a while, in which its sender reads a record at each tick. True if it can.
    fn sleep(&mut self, confirms: bool) -> Result<bool, Break> {
        for _ in 0..self.wal.len() + 20 {
            self.now += TICK;
            let goes = self.feed.wind_down(PATIENCE, self.now);
            self.hand_on();
            if goes {
                assert_eq!(self.got, self.expected(u64::MAX), "a backlog keeps it awake");
                assert!(self.open.is_empty(), "so does a transaction that is half sent");
                (self.sender, self.saved_slot) = (None, self.slot);
                self.wal.push(Record::Silent);
                return Ok(true);
            }
            if confirms {
                self.take(&Step::Confirm { beyond: 0, wants_reply: false })?;
            }
            self.decode(1);
            self.wait_for_wal();
            self.carry(usize::MAX)?;
        }
        self.feed.stay();
        Ok(false)
    }

    /// As PostgreSQL stops: all is sent, and has to be acknowledged.
    fn stop(&mut self) -> Result<(), Break> {
        let ends: Vec<_> = std::mem::take(&mut self.open).into_iter().map(Record::End).collect();
        self.wal.extend(ends.into_iter().chain([Record::Silent]));
        self.decode(usize::MAX);
        let sender = self.sender.as_mut().expect("it runs");
        put_keepalive(&mut sender.wire, Lsn(sender.sent), true, self.now);
        self.carry(usize::MAX)?;
        let sender = self.sender.as_mut().expect("it runs");
        assert_eq!(sender.feedback, Feedback { written: Lsn(sender.sent), ..Feedback::default() }, "it may end");
        put_message(&mut sender.wire, b'C', |body| body.put_slice(b"COPY 0\0"));
        assert_eq!(self.carry(usize::MAX), Err(Break::Stops));
        self.feed.server_ends(self.now).expect("a stop breaks no stream");
        self.sender = None;
        Ok(())
    }

    fn take(&mut self, step: &Step) -> Result<(), Break> {
        let runs = self.sender.is_some();
        match *step {
            Step::Write(Record::Part(xid)) if runs => {
                self.open.insert(xid);
                self.wal.push(Record::Part(xid));
            }
            Step::Write(Record::End(xid)) if !self.open.remove(&xid) => {}
            Step::Write(record) if runs || !matches!(record, Record::Part(_)) => self.wal.push(record),
            Step::Decode(records) => self.decode(records.into()),
            Step::Carry(most) => {
                self.wait_for_wal();
                self.carry(most)?;
            }
            Step::Confirm { beyond, wants_reply } => {
                let (position, mut bytes) = (Lsn(self.position + beyond), BytesMut::new());
                Feedback { written: position, flushed: position, applied: position }.put(&mut bytes, self.now);
                *bytes.last_mut().expect("the wish for a reply") = wants_reply.into();
                self.feed.consumer_says(&bytes, self.now)?;
                assert!(
                    !wants_reply || self.feed.is_within_message() || !self.feed.out.consumer.is_empty(),
                    "an answer"
                );
                assert!(!self.feed.needs_server(), "feedback wakes nothing");
            }
            Step::Sleep { confirms } if runs => {
                assert!(self.sleep(confirms)? || !self.open.is_empty(), "nothing else keeps it awake")
            }
            Step::Stop if runs => self.stop()?,
            Step::Kill if runs => {
                let is_half_sent =
                    self.got.iter().filter(|got| b"Sc".contains(&got[0])).fold(BTreeSet::new(), |mut open, got| {
                        let _changed = if got[0] == b'S' { open.insert(got[4]) } else { open.remove(&got[4]) };
                        open
                    });
                (self.sender, self.slot) = (None, self.saved_slot);
                self.feed.server_ends(self.now)?;
                assert!(is_half_sent.is_empty(), "nobody would end that transaction");
                let ends: Vec<_> = std::mem::take(&mut self.open).into_iter().map(Record::End).collect();
                self.wal.extend(ends);
            }
            Step::Wake if !runs => {
                self.wal.push(Record::Silent);
                self.sender = Some(Sender::default());
                self.feed.meet(&Defaults::default(), self.now)?;
            }
            Step::Steal if !runs => {
                (self.slot, self.is_stolen) = (end_of(self.wal.len() - 1), true);
                self.saved_slot = self.slot;
            }
            _ => {}
        }
        self.hand_on();
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn each_change_comes_once_and_in_order_or_an_error_does(steps in prop::collection::vec(step(), 0..80)) {
        let mut world = World::new();
        let last = [Step::Wake, Step::Write(Record::End(0)), Step::Write(Record::End(1)), Step::Sleep { confirms: true }];
        let failed = steps.iter().chain(&last).find(|step| world.take(step).is_err());
        match failed {
            None => prop_assert_eq!(&world.got, &world.expected(u64::MAX)),
            Some(step) => prop_assert!(world.is_stolen || matches!(step, Step::Kill), "{step:?} ends no stream"),
        }
    }
}

#[test]
fn a_confirmation_during_sleep_reaches_the_slot_when_its_consumer_leaves() {
    let mut world = World::new();
    let confirm = Step::Confirm { beyond: 0, wants_reply: false };
    for step in [Step::Write(Record::Commit { is_long: false }), Step::Sleep { confirms: false }, confirm] {
        world.take(&step).expect("all is well");
    }
    assert_eq!(world.slot, RECORD_BYTES);
    world.feed.consumer_ends();
    assert!(world.feed.needs_server() && !world.feed.is_over());
    for step in [Step::Wake, Step::Carry(usize::MAX)] {
        world.take(&step).expect("all is well");
    }
    assert!(world.feed.is_over() && world.slot == 2 * RECORD_BYTES);
}
