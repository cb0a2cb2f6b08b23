//! Requests of one compute, answered in order.
//!
//! Requests that have arrived together are answered together: pages that consecutive requests ask for at the same LSN
//! are one read of the layers, and all answers go out by one flush. What is in memory is read on the network thread;
//! what is not, on the [`ReadPool`] or on the stream's [`OwnThread`].

use std::time::Instant;

use bytes::{BufMut, Bytes, BytesMut};
use ogel_ids::{Lsn, Term};
use ogel_pgwire::{Connection, FrontendMessage, MessageReader, MessageWriter, ServerMessage, WireError, sqlstate};
use wal_decoder::{
    key::{PAGE_SIZE, RelFork},
    redo::PageRef,
};

use super::{
    ReadPool,
    command::Dialect,
    own_thread::OwnThread,
    protocol::{Answer, ErrorCode, RequestBody, RequestError, RequestHeader, open_seal, put_error, put_seal},
    rare_event::when_signaled,
    read_pool::SMALL_PAGES,
};
use crate::{
    layer::{Io, PAGES_SIDE_BY_SIDE, bring_pages_near},
    metrics::{CacheLevel, CacheMetrics},
    pageserver::Pageserver,
    timeline::{Hit, InUse, PageBatch, PageId, PageMaker, ReadError, Timeline, WaitError},
};

/// Answers are sent when this much has been collected, even if more requests wait: the client works on them meanwhile,
/// and what is collected stays in the processor's cache until it is sent.
const MAX_ANSWER_BYTES: usize = 256 << 10;
/// Of an answer, beside its pages; by estimate.
const ANSWER_HEAD_BYTES: usize = 64;
/// So many cached pages are worth a write of their own; fewer are copied, and go out with other answers.
const MIN_UNCOPIED_PAGES: usize = 16;
/// So many stay in the processor's cache until the system has copied them.
const PAGES_PER_WRITE: usize = 2 * PAGES_SIDE_BY_SIDE;
/// Requests taken up together.
const MAX_REQUESTS: usize = 256;
/// Pages read together; one request may ask for 128.
const MAX_PAGES: usize = 256;

/// Answers until the client ends the copy, the tenant is closed here or the server stops.
pub async fn run(
    connection: &mut Connection,
    pageserver: &Pageserver,
    pool: &ReadPool,
    timeline: InUse,
    (term, dialect): (Term, Dialect),
) -> Result<(), WireError> {
    let (reader, writer) = connection.split();
    writer.copy_both_response();
    writer.flush().await?;
    let memory = pageserver.metrics().cache(CacheLevel::Pages, timeline.tenant);
    let thread = OwnThread::default();
    let source = Source { pageserver, pool, thread: &thread, timeline: &timeline, term, memory };
    thread.run(pool, serve(reader, PageStream { source, writer, dialect })).await
}

async fn serve(reader: &mut MessageReader, mut stream: PageStream<'_>) -> Result<(), WireError> {
    let (pageserver, timeline, dialect) = (stream.source.pageserver, stream.source.timeline, stream.dialect);
    let mut ending = std::pin::pin!(when_signaled(async {
        tokio::select! {
            () = pageserver.shutdown.wait() => false,
            () = timeline.store().tenant().until_closed() => true,
        }
    }));
    loop {
        let mut next = tokio::select! {
            biased;
            is_moved = &mut ending => {
                if !is_moved {
                    return Ok(());
                }
                let code = sqlstate::OBJECT_NOT_IN_PREREQUISITE_STATE;
                stream.writer.error(&ServerMessage::fatal(code, WaitError::Moved.to_string()));
                return stream.writer.flush().await.and(Err(WireError::Closed));
            }
            frame = reader.read_frame() => frame?,
        };
        if next.is_none() {
            return Ok(());
        }
        let mut asked = Vec::new();
        let mut ended = None;
        while let Some(frame) = next {
            match FrontendMessage::try_from(frame)? {
                FrontendMessage::CopyData(mut request) => {
                    // Asking again is the client's: a request for other blocks than it named would get it wrong pages.
                    if dialect.checksums && !open_seal(&mut request) {
                        return Err(WireError::Malformed("request checksum mismatch"));
                    }
                    asked.push(Asked::read(request)?);
                }
                other => {
                    ended = Some(other);
                    break;
                }
            }
            next = if asked.len() < MAX_REQUESTS { reader.buffered_frame()? } else { None };
        }
        stream.answer_all(&asked).await?;
        match ended {
            None => stream.writer.flush().await?,
            Some(FrontendMessage::CopyDone | FrontendMessage::CopyFail(_)) => {
                stream.writer.copy_done();
                stream.writer.command_complete("COPY");
                stream.writer.ready_for_query();
                return stream.writer.flush().await;
            }
            Some(FrontendMessage::Terminate) => return stream.writer.flush().await,
            Some(_) => return Err(WireError::Malformed("a page stream accepts only CopyData messages")),
        }
    }
}

/// A request, or why it cannot be understood.
struct Asked {
    header: RequestHeader,
    body: Result<RequestBody, RequestError>,
}

impl Asked {
    fn read(mut request: Bytes) -> Result<Self, WireError> {
        let header =
            RequestHeader::take(&mut request).map_err(|_| WireError::Malformed("the request has no header"))?;
        Ok(Self { header, body: RequestBody::parse(header.tag, request) })
    }

    fn pages(&self) -> Option<(RelFork, &[u32])> {
        match &self.body {
            Ok(RequestBody::Pages(rel, blocks)) => Some((*rel, blocks)),
            _ => None,
        }
    }
}

/// Where answers come from.
struct Source<'a> {
    pageserver: &'a Pageserver,
    pool: &'a ReadPool,
    thread: &'a OwnThread,
    timeline: &'a InUse,
    term: Term,
    memory: CacheMetrics,
}

struct PageStream<'a> {
    source: Source<'a>,
    writer: &'a mut MessageWriter,
    dialect: Dialect,
}

/// An error answer.
type Refusal = (ErrorCode, String);

impl Source<'_> {
    /// Where to read: after what the client knows of, not after what it may see.
    async fn position(&self, asked: &Asked) -> Result<Lsn, Refusal> {
        let (header, timeline) = (&asked.header, self.timeline);
        timeline
            .wait_for(header.not_modified_since, self.term, self.pageserver.wait_lsn_timeout, &self.pageserver.shutdown)
            .await
            .map_err(|error| {
                let code = match error {
                    WaitError::Fenced { .. } => ErrorCode::Fenced,
                    WaitError::TimedOut { .. } => ErrorCode::WaitTimedOut,
                    WaitError::ShuttingDown | WaitError::Moved => ErrorCode::ShuttingDown,
                };
                (code, error.to_string())
            })?;
        // The position first, the terms after it: WAL of a new term is ingested only after the term is known.
        let newest = timeline.last_record_lsn();
        let fence = timeline.fence(self.term).unwrap_or(Lsn::MAX);
        let lsn = header.request_lsn.min(newest).min(fence);
        if lsn < timeline.start_lsn {
            let text = format!("history before {} is not retained, but {lsn} was requested", timeline.start_lsn);
            return Err((ErrorCode::BelowCutoff, text));
        }
        Ok(lsn)
    }

    /// A successor may have deleted a layer that is missing (H89). The client asks again while that is found out.
    fn refusal(&self, error: &ReadError) -> Refusal {
        if error.is_missing_layer() {
            self.timeline.store().tenant().note_missing_layer();
        }
        refusal(error)
    }

    async fn gather(&self, asked: &[Asked], lsn: Lsn) -> Result<PageBatch, ReadError> {
        let pages = asked
            .iter()
            .filter_map(Asked::pages)
            .flat_map(|(rel, blocks)| blocks.iter().map(move |block| PageId::Relation(PageRef { rel, block: *block })));
        let pages: Vec<PageId> = pages.collect();
        self.pageserver.metrics().batch_pages.observe(pages.len() as f64);
        let (began, is_small) = (Instant::now(), pages.len() <= SMALL_PAGES);
        let io = if is_small && self.thread.is_active() { Io::LocalOnly } else { Io::MemoryOnly };
        let note_read = |has_waited: bool| {
            if is_small && io == Io::MemoryOnly {
                self.thread.note_read(has_waited);
            }
        };
        let mut batch = match self.timeline.locate_pages(&pages, lsn, io) {
            Err(error) if error.would_block() => {
                note_read(true);
                let timeline = self.timeline.clone();
                return self.pool.run(pages.len(), move || timeline.gather_pages(&pages, lsn, Io::MayBlock)).await;
            }
            located => located?,
        };
        match self.timeline.fetch_pages(&mut batch, io) {
            Err(error) if error.would_block() => {
                note_read(true);
                let timeline = self.timeline.clone();
                let fetch = move || timeline.fetch_pages(&mut batch, Io::MayBlock).map(|()| batch);
                self.pool.run(pages.len(), fetch).await
            }
            other => {
                note_read(false);
                if io == Io::MemoryOnly {
                    self.memory.seconds.observe(began.elapsed().as_secs_f64());
                }
                other.map(|()| batch)
            }
        }
    }
}

impl PageStream<'_> {
    async fn answer_all(&mut self, mut asked: &[Asked]) -> Result<(), WireError> {
        while let Some(first) = asked.first() {
            if first.header.not_modified_since > self.source.timeline.last_record_lsn() {
                self.writer.flush().await?; // earlier answers do not wait with this one
            }
            let position = self.source.position(first).await;
            let mut count = 1;
            match (&first.body, position) {
                (Err(error), _) => {
                    let refusal = (ErrorCode::BadRequest, error.to_string());
                    self.refuse(first, Lsn::INVALID, &refusal);
                }
                (_, Err(refusal)) => self.refuse(first, Lsn::INVALID, &refusal),
                (Ok(RequestBody::Pages(..)), Ok(lsn)) => {
                    count = read_together(asked, lsn);
                    self.answer_pages(&asked[..count], lsn).await?;
                }
                (Ok(body), Ok(lsn)) => self.answer_other(first, body, lsn).await,
            }
            asked = &asked[count..];
            if self.writer.pending_bytes() >= MAX_ANSWER_BYTES {
                self.writer.flush().await?;
            }
        }
        Ok(())
    }

    /// Writes one answer, with its checksum if the client understands that.
    fn put(&mut self, answer: impl FnOnce(&mut BytesMut)) {
        let Dialect { checksums, optional_checksums, .. } = self.dialect;
        self.writer.copy_data(|out| {
            let start = out.len();
            answer(out);
            if checksums && optional_checksums {
                out.extend_from_slice(&0u32.to_be_bytes());
            } else if checksums {
                put_seal(start, out);
            }
        });
    }

    fn refuse(&mut self, asked: &Asked, lsn: Lsn, (code, text): &Refusal) {
        // Computes routinely ask for the size of a fork to learn whether it exists.
        if *code != ErrorCode::NoSuchRelation {
            self.source.pageserver.metrics().request_errors.inc();
        }
        self.put(|out| put_error(asked.header.id, lsn, *code, text, out));
    }

    /// Answers requests for pages by one read; when that fails, each by its own, so that a damaged page is one
    /// request's only.
    async fn answer_pages(&mut self, asked: &[Asked], lsn: Lsn) -> Result<(), WireError> {
        let timeline = self.source.timeline;
        match self.source.gather(asked, lsn).await {
            Ok(batch) => self.put_pages(asked, lsn, timeline.make_pages(batch)).await?,
            Err(error) if asked.len() == 1 => self.refuse(&asked[0], lsn, &self.source.refusal(&error)),
            Err(_) => {
                for alone in asked.chunks(1) {
                    match self.source.gather(alone, lsn).await {
                        Ok(batch) => self.put_pages(alone, lsn, timeline.make_pages(batch)).await?,
                        Err(error) => self.refuse(&alone[0], lsn, &self.source.refusal(&error)),
                    }
                }
            }
        }
        Ok(())
    }

    async fn put_pages(&mut self, asked: &[Asked], lsn: Lsn, mut pages: PageMaker<'_>) -> Result<(), WireError> {
        for asked in asked {
            let count = asked.pages().map(|(_, blocks)| blocks.len()).filter(|count| *count >= MIN_UNCOPIED_PAGES);
            match count.and_then(|count| pages.take_kept(count)) {
                Some(kept) => self.send_kept(asked, lsn, &kept).await?,
                None => self.put_answer(asked, lsn, &mut pages),
            }
            if self.writer.pending_bytes() >= MAX_ANSWER_BYTES {
                self.writer.flush().await?;
            }
        }
        Ok(())
    }

    /// The system takes the pages from where the page cache has them. Their checksum is sent even if it is optional,
    /// because it also covers their time in the cache.
    async fn send_kept(&mut self, asked: &Asked, lsn: Lsn, pages: &[Hit]) -> Result<(), WireError> {
        const UNPACKED: [u8; 2] = (PAGE_SIZE as u16).to_be_bytes();
        let mut head = BytesMut::with_capacity(ANSWER_HEAD_BYTES);
        Answer::Pages(pages.len() as u16).put(asked.header.id, lsn, &mut head);
        let mut checksum = crc32c::crc32c(&head);
        let mut pieces: Vec<&[u8]> = Vec::with_capacity(pages.len() + 1);
        for page in pages {
            if self.dialect.packed {
                checksum = crc32c::crc32c_append(checksum, &UNPACKED);
            }
            pieces.push(if self.dialect.packed { page.with_length() } else { page.bytes() });
            checksum = page.checksum_behind(checksum);
        }
        let seal = checksum.to_be_bytes();
        pieces.extend(self.dialect.checksums.then_some(&seal[..]));
        self.source.pageserver.metrics().pages_served.inc_by(pages.len() as u64);
        self.writer.send_copy_pieces(&head, &pieces, PAGES_PER_WRITE, bring_pages_near).await
    }

    fn put_answer(&mut self, asked: &Asked, lsn: Lsn, pages: &mut PageMaker<'_>) {
        let Some((_, blocks)) = asked.pages() else { unreachable!("only requests for pages are read together") };
        let (id, metrics, dialect) = (asked.header.id, self.source.pageserver.metrics(), self.dialect);
        self.put(|out| {
            let start = out.len();
            out.reserve(blocks.len() * (PAGE_SIZE + 2) + ANSWER_HEAD_BYTES);
            Answer::Pages(blocks.len() as u16).put(id, lsn, out);
            match put_pages(blocks.len(), pages, dialect, out) {
                Ok(()) => _ = metrics.pages_served.inc_by(blocks.len() as u64),
                Err(error) => {
                    metrics.request_errors.inc();
                    out.truncate(start);
                    let (code, text) = refusal(&error);
                    put_error(id, lsn, code, &text, out);
                }
            }
        });
    }

    async fn answer_other(&mut self, asked: &Asked, body: &RequestBody, lsn: Lsn) {
        let found = match find(self.source.timeline, body, lsn, Io::MemoryOnly) {
            Err(error) if error.would_block() => {
                let (timeline, body) = (self.source.timeline.clone(), body.clone());
                self.source.pool.run(1, move || find(&timeline, &body, lsn, Io::MayBlock)).await
            }
            other => other,
        };
        match found {
            Ok(Found::Answer(answer, rest)) => self.put(|out| {
                answer.put(asked.header.id, lsn, out);
                out.extend_from_slice(&rest);
            }),
            Ok(Found::NoSuchRelation(text)) => self.refuse(asked, lsn, &(ErrorCode::NoSuchRelation, text)),
            Err(error) => self.refuse(asked, lsn, &self.source.refusal(&error)),
        }
    }
}

/// How many of the requests ask for pages that can be read together at `lsn`, where the first one is read.
fn read_together(asked: &[Asked], lsn: Lsn) -> usize {
    let request_lsn = asked[0].header.request_lsn;
    let mut pages = 0;
    let together = asked.iter().take_while(|asked| {
        let header = &asked.header;
        pages += asked.pages().map_or(MAX_PAGES + 1, |(_, blocks)| blocks.len());
        pages <= MAX_PAGES && header.request_lsn == request_lsn && header.not_modified_since <= lsn
    });
    together.count().max(1)
}

/// Writes the next pages of the batch; the first failure counts, but all are taken, so that the next request finds its
/// own.
fn put_pages(count: usize, pages: &mut PageMaker<'_>, dialect: Dialect, out: &mut BytesMut) -> Result<(), ReadError> {
    let Dialect { packed, visible_marks, .. } = dialect;
    let mut outcome = Ok(());
    for _ in 0..count {
        let start = out.len();
        if packed {
            out.put_u16(0);
        }
        let made = pages.next_onto(out, packed, visible_marks);
        if packed {
            let length = (out.len() - start - 2) as u16;
            out[start..start + 2].copy_from_slice(&length.to_be_bytes());
        }
        outcome = outcome.and(made);
    }
    outcome
}

fn refusal(error: &ReadError) -> Refusal {
    let code = match error {
        // The disk may answer next time: the client shall try again.
        error if error.is_passing() => ErrorCode::WaitTimedOut,
        ReadError::BelowCutoff { .. } | ReadError::Discarded { .. } => ErrorCode::BelowCutoff,
        _ => ErrorCode::Damaged,
    };
    (code, error.to_string())
}

/// What answers a request that is not for pages.
enum Found {
    /// The answer and what follows it.
    Answer(Answer, Vec<u8>),
    NoSuchRelation(String),
}

fn find(timeline: &Timeline, body: &RequestBody, lsn: Lsn, io: Io) -> Result<Found, ReadError> {
    let answer = |answer| Ok(Found::Answer(answer, Vec::new()));
    match body {
        RequestBody::Exists(rel) => answer(Answer::Exists(timeline.rel_size(*rel, lsn, io)?.is_some())),
        RequestBody::BlockCount(rel) => match timeline.rel_size(*rel, lsn, io)? {
            Some(blocks) => answer(Answer::BlockCount(blocks)),
            None => {
                let (name, fork) = (rel.rel, rel.fork);
                let text = format!("relation {}/{}/{} has no {fork:?} fork at {lsn}", name.spc, name.db, name.rel);
                Ok(Found::NoSuchRelation(text))
            }
        },
        RequestBody::DatabaseSize { spc, db } => {
            answer(Answer::DatabaseSize(timeline.database_size(*spc, *db, lsn, io)?))
        }
        RequestBody::SlruSegment(kind, segment) => match timeline.slru_segment(*kind, *segment, lsn, io)? {
            Some(content) => Ok(Found::Answer(Answer::SlruSegment((content.len() / PAGE_SIZE) as u32), content)),
            None => {
                let text = format!("segment {segment:04X} of {} does not exist at {lsn}", kind.directory());
                Ok(Found::NoSuchRelation(text))
            }
        },
        RequestBody::Pages(..) => unreachable!("pages are read together"),
    }
}
