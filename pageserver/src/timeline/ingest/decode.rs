//! WAL bytes into the open layer.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use ogel_ids::Lsn;
use wal_decoder::{
    interpret::{InterpretError, Interpreter},
    pg::rmgr,
    stream::{Record, StreamDecoder, StreamError},
};

use super::effects::{EffectWriter, SizeCache, Taken};
use crate::{
    keyspace::Key,
    layer::memory::WriteBatch,
    timeline::{Head, ReadError, Timeline},
    wal_budget::{RecordReader, WalBudget},
};

/// Values collected before the batch is put into the open layer and `last_record_lsn` advances.
const MAX_BATCH_BYTES: usize = 512 << 10;
/// WAL between two ticks, from which on memory is kept for what follows.
const BURST_BYTES: u64 = 8 << 20;

/// Why WAL cannot be ingested.
#[derive(Debug, thiserror::Error)]
pub enum IngestError {
    /// The bytes are not WAL.
    #[error("could not decode WAL: {0}")]
    Stream(#[from] StreamError),
    /// A record cannot be understood.
    #[error("could not ingest the record at {lsn}: {error}")]
    Record {
        /// Its start.
        lsn: Lsn,
        /// Why.
        error: InterpretError,
    },
    /// What is stored cannot be read.
    #[error("could not read the data needed to ingest the record at {lsn}: {error}")]
    Read {
        /// Its start.
        lsn: Lsn,
        /// Why.
        error: ReadError,
    },
    /// The safekeeper left WAL out.
    #[error("the safekeeper sent WAL at {got}, expected {expected}")]
    Gap {
        /// Next in order.
        expected: Lsn,
        /// Came.
        got: Lsn,
    },
}

impl IngestError {
    /// Neither time nor another safekeeper's copy of the WAL changes the result: ingest ends.
    pub fn is_final(&self) -> bool {
        match self {
            IngestError::Record { .. } | IngestError::Read { .. } => !self.is_passing(),
            IngestError::Stream(error) => error.is_other_version(),
            IngestError::Gap { .. } => false,
        }
    }

    /// What is stored cannot be read now. [`Decoder::decode`] goes on from there when it is called again, and nobody else can: the record has begun.
    pub fn is_passing(&self) -> bool {
        matches!(self, IngestError::Read { error, .. } if error.is_passing())
    }
}

impl Timeline {
    /// The budget that all timelines share for large pieces of WAL.
    pub fn wal_budget(&self) -> &WalBudget {
        &self.environment.wal_budget
    }
}

/// Decodes one timeline's WAL from a record boundary on.
pub struct Decoder {
    timeline: Arc<Timeline>,
    stream: StreamDecoder,
    records: RecordReader,
    interpreter: Interpreter,
    batch: WriteBatch,
    sizes: SizeCache,
    fed_until: Lsn,
    /// Behind the last whole record.
    head: Head,
    /// `fed_until` at the last tick.
    fed_at_tick: Lsn,
    /// A record that waits for something to be read, and how far it was taken.
    waiting: Option<(Record, Taken)>,
    last_record_at: Instant,
}

impl Decoder {
    /// Goes on behind the timeline's newest record, which ends at `start`.
    pub fn new(timeline: Arc<Timeline>, start: Lsn) -> Result<Self, IngestError> {
        let (version, state) = (timeline.pg_version, timeline.head().state);
        let stream = StreamDecoder::new(version, start, timeline.wal_segment_size, Some(timeline.system_identifier))?
            .with_prev(state.prev_record_lsn);
        Ok(Self {
            batch: WriteBatch::within(&timeline.environment.spare_room),
            records: timeline.wal_budget().reader(Interpreter::needs_payload),
            timeline,
            stream,
            interpreter: Interpreter::new(version, state.checkpoint.clone()),
            sizes: SizeCache::default(),
            fed_until: start,
            head: Head { lsn: start, state },
            fed_at_tick: start,
            waiting: None,
            last_record_at: Instant::now(),
        })
    }

    /// Takes WAL that begins at `start`.
    pub fn feed(&mut self, start: Lsn, data: Bytes) -> Result<(), IngestError> {
        if start != self.fed_until {
            return Err(IngestError::Gap { expected: self.fed_until, got: start });
        }
        self.fed_until = Lsn(start.0.saturating_add(data.len() as u64));
        self.stream.feed(data);
        Ok(())
    }

    /// How long ago the last record came.
    pub fn idle_for(&self) -> Duration {
        self.last_record_at.elapsed()
    }

    /// To be called about each second. Gives back the memory of a burst that is over.
    pub fn tick(&mut self) {
        let fed_bytes = self.fed_until.bytes_since(std::mem::replace(&mut self.fed_at_tick, self.fed_until));
        // The batch knows what a record that waits has put already.
        if fed_bytes < BURST_BYTES && self.waiting.is_none() {
            self.batch = WriteBatch::within(&self.timeline.environment.spare_room);
        }
    }

    /// If [`Decoder::decode`] has stopped at a large record, waits for its memory and returns true.
    pub async fn wait_for_memory(&mut self) -> bool {
        self.records.wait_for_memory().await
    }

    /// Whether an incomplete record holds a part of the budget.
    pub fn has_reservation(&self) -> bool {
        self.records.has_reservation()
    }

    /// Ingests all complete records, up to the first one for which there is no memory.
    pub fn decode(&mut self) -> Result<(), IngestError> {
        if self.fed_until.bytes_since(self.fed_at_tick) >= BURST_BYTES {
            self.timeline.pin_layers().open.prepare_slab(&self.batch);
        }
        while self.decode_batch()? {}
        Ok(())
    }

    /// Ingests some whole records and lets readers see them; `false` when there are no more. After an error, what came before the
    /// record in question is ingested.
    fn decode_batch(&mut self) -> Result<bool, IngestError> {
        let before = self.head.lsn;
        let mut writer = EffectWriter::new(&self.timeline, &mut self.batch, &mut self.sizes);
        let outcome = loop {
            let (record, taken) = match self.waiting.take() {
                Some(waiting) => waiting,
                None => match self.records.next_record(&mut self.stream) {
                    Ok(Some(record)) => (record, Taken::default()),
                    Ok(None) => break Ok(false),
                    Err(error) => break Err(error.into()),
                },
            };
            writer.resume_record(record.end, taken);
            if let Err(error) = ingest_record(&mut self.interpreter, &mut self.head, &mut writer, &record) {
                if error.is_passing() {
                    self.interpreter.state = self.head.state.checkpoint.clone();
                    self.waiting = Some((record, writer.taken()));
                }
                break Err(error);
            }
            if writer.pending_bytes() >= MAX_BATCH_BYTES {
                break Ok(true);
            }
        };
        // The versions of a record that failed half-way lie above `last_record_lsn`, where nobody reads: it is completed, or ingest ends here.
        writer.finish();
        if outcome.is_ok() {
            self.timeline.end_long_chains(&mut self.batch, self.head.lsn);
        }
        if self.head.lsn != before {
            self.last_record_at = Instant::now();
            self.timeline.advance(self.head.clone());
        }
        outcome
    }
}

/// Moves `head` behind the record. An error leaves it as it was.
fn ingest_record(
    interpreter: &mut Interpreter,
    head: &mut Head,
    writer: &mut EffectWriter<'_>,
    record: &Record,
) -> Result<(), IngestError> {
    interpreter.interpret(record, writer).map_err(|error| IngestError::Record { lsn: record.start, error })?;
    let news = writer.end_record().map_err(|error| IngestError::Read { lsn: record.start, error })?;
    let is = |kind| record.rmid() == rmgr::XLOG && record.info() & 0xf0 == kind;
    head.lsn = record.end;
    let state = &mut head.state;
    state.prev_record_lsn = record.start;
    state.clean_shutdown = is(rmgr::xlog::CHECKPOINT_SHUTDOWN);
    if let Some(time) = news.committed_at {
        state.note_commit(record.end, time);
    }
    state.is_undated = news.committed_at.is_none();
    state.logical_size_bytes = Some(writer.logical_size_bytes());
    state.checkpoint = interpreter.state.clone();
    if state.clean_shutdown || !state.is_undated || is(rmgr::xlog::CHECKPOINT_ONLINE) {
        writer.put_image(Key::checkpoint(), &state.encode());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        layer::{VersionKind, memory::MemoryLayer},
        timeline::{CompactionLimits, FreezeLimits, store_model::World},
    };

    #[test]
    fn the_memory_of_a_written_layer_stays_for_as_long_as_the_burst() {
        let freeze =
            FreezeLimits { size_bytes: 1 << 26, wal_bytes: 1 << 28, age: Duration::MAX, all_open_bytes: 1 << 29 };
        let world = World::in_memory(freeze, CompactionLimits::default(), 16 << 20);
        let timeline = world.timelines[0].clone();
        let start = Lsn(timeline.wal_segment_size.into());
        let mut decoder = Decoder::new(timeline, start).unwrap();
        let layer = MemoryLayer::new(start);
        for _ in 0..64 {
            decoder.batch.put(Key::checkpoint(), start, VersionKind::Image, &vec![0; MAX_BATCH_BYTES]);
            layer.apply(&mut decoder.batch);
        }
        drop(layer);
        decoder.feed(start, vec![0; BURST_BYTES as usize].into()).unwrap();
        decoder.tick();
        assert!(decoder.batch.has_spare_slabs());
        decoder.tick();
        assert!(!decoder.batch.has_spare_slabs());
    }
}
