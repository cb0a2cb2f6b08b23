//! Incremental backup of the unfinished WAL segment.
//!
//! Safekeepers store that segment from its first byte each time. A backup adds only the WAL since the previous one:
//!
//! ```text
//! tails/SEGMENT-TERM-END.zst          a tail, as in the first store
//! tails/SEGMENT-TERM-START-END.zst    an increment: the WAL from START to END, in the same format
//! ```
//!
//! A new increment absorbs its predecessors until the previous part is at least twice as long. So a segment of 16 MiB
//! has at most 21 parts. A restore joins them into one tail; no first store ever contains an increment.
//!
//! Encrypted tails are copied whole, because the backup service has no key.

use std::collections::BTreeSet;

use ogel_object_store::{
    ObjectStore,
    item::{Item, wal::hex_number},
};
use wal_decoder::packed;

use super::{
    carrier::Carrier,
    inventory::Objects,
    survey::SurveyError,
    verify::{Content, Expected, Extras, decompress_wal},
};

/// A compressed tail or an increment.
#[derive(Clone, Copy)]
struct Part<'a> {
    key: &'a str,
    size_bytes: u64,
    /// The key up to the end of SEGMENT.
    segment: &'a str,
    term: &'a str,
    /// `None` for a tail.
    start: Option<u64>,
    end: u64,
}

fn tails(objects: &Objects) -> Objects {
    objects
        .iter()
        .filter(|(key, _)| Item::of(key) == Some(Item::Tail))
        .map(|(key, size)| (key.clone(), *size))
        .collect()
}

fn parts(objects: &Objects) -> Vec<Part<'_>> {
    let tails = objects.iter().filter(|(key, _)| Item::of(key) == Some(Item::Tail));
    let parsed = tails.filter_map(|(key, size)| {
        let (segment, term, start, end) = match key.strip_suffix(".zst")?.split('-').collect::<Vec<_>>()[..] {
            [segment, term, end] => (segment, term, None, end),
            [segment, term, start, end] => (segment, term, Some(hex_number(start)?), end),
            _ => return None,
        };
        Some(Part { key, size_bytes: *size, segment, term, start, end: hex_number(end)? })
    });
    parsed.collect()
}

/// The parts that reach furthest from the start of a segment without a gap, in order.
fn chain<'a>(parts: &[Part<'a>], segment: &str) -> Vec<Part<'a>> {
    let after = |end: Option<u64>| {
        let adjoining =
            parts.iter().filter(|part| part.segment == segment && part.start <= end && Some(part.end) > end);
        adjoining.max_by_key(|part| part.end).copied()
    };
    std::iter::successors(after(None), |part| after(Some(part.end))).collect()
}

/// Replaces each tail in `objects` by parts of the previous backup and a new increment, where that saves space.
pub async fn substitute(carrier: &Carrier, before: &Objects, objects: &mut Objects) -> Result<(), SurveyError> {
    let (mut stored, listed) = (parts(before), tails(objects));
    stored.retain(|part| !carrier.is_corrupt(part.key));
    for tail in parts(&listed).into_iter().filter(|part| !before.contains_key(part.key)) {
        let mut chain = chain(&stored, tail.segment);
        if chain.last().is_some_and(|last| last.end < tail.end) {
            objects.extend(extend(carrier, &mut chain, tail).await?);
        }
        if !chain.is_empty() {
            objects.remove(tail.key);
            objects.extend(chain.iter().map(|part| (part.key.to_owned(), part.size_bytes)));
        }
    }
    Ok(())
}

/// Stores the increment that continues `chain` to the end of `tail`, and removes the parts that it absorbs. Leaves the
/// chain empty if the tail is to be copied as it is.
async fn extend(
    carrier: &Carrier,
    chain: &mut Vec<Part<'_>>,
    tail: Part<'_>,
) -> Result<Option<(String, u64)>, SurveyError> {
    let expected = Expected { key: tail.key, size_bytes: tail.size_bytes, crc32c: None };
    let Content::Intact(body) = expected.read(&carrier.from, Extras { in_memory: true, ..Extras::NONE }).await?.0
    else {
        chain.clear();
        return Ok(None);
    };
    let failed = |error: String| {
        SurveyError::Damaged(format!("could not split {} for an incremental backup: {error}", tail.key))
    };
    let object = body.source.read(0..tail.size_bytes).await?;
    let wal = decompress_wal(&object).map_err(|error| failed(error.to_string()))?;
    let segment_start = tail.end.saturating_sub(wal.len() as u64);
    let length = |part: &Part<'_>| part.end.saturating_sub(part.start.unwrap_or(0).max(segment_start));
    while chain.pop_if(|last| length(last) < 2 * (tail.end - last.end)).is_some() {}
    let Some(start) = chain.last().map(|last| last.end) else { return Ok(None) };
    let increment =
        packed::pack(&wal[(start - segment_start) as usize..]).map_err(|error| failed(error.to_string()))?;
    let key = format!("{}-{}-{start:016X}-{:016X}.zst", tail.segment, tail.term, tail.end);
    let size_bytes = increment.len() as u64;
    carrier.store(&key, increment.into()).await?;
    Ok(Some((key, size_bytes)))
}

/// Writes a tail for each chain of increments in a restored store, and enters it into `objects` in their place.
pub async fn join(store: &ObjectStore, objects: &mut Objects) -> anyhow::Result<()> {
    let listed = tails(objects);
    let parts = parts(&listed);
    let segments: BTreeSet<&str> = parts.iter().filter(|part| part.start.is_some()).map(|part| part.segment).collect();
    for segment in segments {
        for part in parts.iter().filter(|part| part.segment == segment) {
            objects.remove(part.key);
        }
        let chain = chain(&parts, segment);
        let Some(last) = chain.last() else { continue };
        let (mut wal, mut end) = (Vec::new(), 0);
        for part in &chain {
            let overlap = part.start.map_or(0, |start| end - start);
            wal.truncate(wal.len().saturating_sub(overlap as usize));
            wal.extend_from_slice(&decompress_wal(&store.get(part.key, part.size_bytes).await?)?);
            end = part.end;
        }
        let (key, tail) = (format!("{segment}-{}-{end:016X}.zst", last.term), packed::pack(&wal)?);
        objects.insert(key.clone(), tail.len() as u64);
        store.delete(&key).await?;
        store.put_new(&key, tail).await?;
    }
    Ok(())
}
