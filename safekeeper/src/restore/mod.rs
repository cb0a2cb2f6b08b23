//! The safekeepers' part of `ogel restore`, and of the copies that it begins with.
//!
//! ```text
//! mod.rs       `safekeeper restore`: folders of new safekeepers, with all timelines at rest
//! log_end.rs   where a timeline's archived WAL ends
//! tails.rs     the last commits go into the object store on request
//! ```
//!
//! All WAL in an object store was committed, so no election is needed: the new members begin alike, as those of an idle timeline are, with a control
//! file that names the tail in the store.

mod log_end;
pub mod tails;

use std::{fs, path::PathBuf};

use anyhow::{Context, ensure};
use clap::Parser;
use ogel_ids::{Generation, NodeId, ObjectStoreId, Term};
use ogel_object_store::{ObjectStore, RemoteArgs, StoreError, StoreMetrics};
use ogel_service::durable_file;
use ogel_storage_api::restore::{Plan, PlannedTimeline};
use quorum::{AcceptorState, ArchivedTail, HistoryEntry, Member, Membership, TermHistory, TimelineIdentity};
use serde_json::json;

use crate::{
    disk::control_file,
    node_folder::{self, NodeFolder},
};
use log_end::Log;

/// Internal step of `ogel restore`: create the data directories of new safekeepers, and print the timelines whose WAL
/// had to be padded or is unusable
#[derive(Debug, Parser)]
#[command(name = "safekeeper restore", version)]
pub struct RestoreCommand {
    /// The new store.
    #[command(flatten)]
    remote: RemoteArgs,
    /// Identity of the new object store, in which the end of each timeline's WAL is rewritten
    #[arg(long, value_name = "ID")]
    into: ObjectStoreId,
    /// File with the output of `pageserver store restore`
    #[arg(long, value_name = "FILE")]
    plan: PathBuf,
    /// Data directories to create, for safekeeper 1, 2 and so on
    #[arg(required = true, value_name = "DIR")]
    folders: Vec<PathBuf>,
}

impl RestoreCommand {
    /// Does it. After a failure the store must be given its objects again, and the folders be deleted.
    pub async fn run(self) -> anyhow::Result<()> {
        let plan = fs::read(&self.plan).with_context(|| format!("could not read {}", self.plan.display()))?;
        let plan: Plan = serde_json::from_slice(&plan)
            .context("could not parse the restore plan; it may come from another release")?;
        ensure!(self.remote.remote.is_some(), "--remote is missing: specify file:///directory or a bucket's URL");
        let store = ObjectStore::open(&self.remote, ".".as_ref(), StoreMetrics::default())?;
        ensure!(
            store.identity().await? == Some(self.into),
            "the object store {} does not have the identity {}",
            store.url(),
            self.into
        );
        let (mut folders, mut members) = (Vec::new(), Vec::new());
        for (path, node_id) in self.folders.iter().zip((1..).map(NodeId)) {
            ensure!(!node_folder::is_data_folder(path), "{} is a safekeeper's directory already", path.display());
            let folder = NodeFolder::open(path, node_id)?;
            members.push(Member { node_id, store_uuid: folder.store_uuid() });
            folders.push(folder);
        }
        let membership = Membership::new(Generation(1), members, None)?;
        let (mut filled, mut failed) = (Vec::new(), Vec::new());
        for planned in &plan.timelines {
            let (tenant, timeline) = (planned.tenant, planned.timeline);
            let term = Term(planned.term_history.last().map_or(0, |last| last.term.0) + 1);
            let end = match Log::new(&store, planned).end(term).await {
                // An outage must not cause a timeline to be left out.
                Err(error) if error.downcast_ref().is_none_or(StoreError::is_object_lost) => {
                    failed.push((timeline, format!("{error:#}")));
                    continue;
                }
                end => end.with_context(|| format!("timeline {tenant}/{timeline}"))?,
            };
            let state = at_rest(planned, end.tail, membership.clone())?;
            for folder in &folders {
                let path = folder.timeline_path(tenant, timeline);
                let made = durable_file::create_folders(&path).and_then(|()| control_file::write(&path, &state));
                made.with_context(|| format!("could not write {}", path.display()))?;
            }
            filled.extend(
                end.filled_from
                    .map(|from| json!({ "tenant": tenant, "timeline": timeline, "from": from, "to": end.tail.end })),
            );
        }
        println!("{}", json!({ "filled": filled, "failed": failed }));
        Ok(())
    }
}

/// As if a compute had been elected at the end of the log, and had written nothing. Its term is higher than all that the pageserver knows: that
/// forgets terms which began in WAL that is lost, and fences nobody by them.
fn at_rest(planned: &PlannedTimeline, tail: ArchivedTail, membership: Membership) -> anyhow::Result<AcceptorState> {
    let identity = TimelineIdentity {
        tenant: planned.tenant,
        timeline: planned.timeline,
        system_identifier: planned.system_identifier,
        pg_version_num: planned.pg_version_num,
        wal_segment_size_bytes: planned.wal_segment_size,
        start_lsn: planned.start_lsn,
    };
    let new = AcceptorState::new(identity, membership);
    let known = planned.term_history.iter().map(|start| HistoryEntry { term: start.term, start: start.lsn });
    let known = known.filter(|entry| entry.term > Term(0));
    let history = TermHistory::from_entries(new.history.entries().iter().copied().chain(known).collect())?;
    Ok(AcceptorState {
        term: tail.term,
        history: history.continued(tail.term, tail.end)?,
        commit_lsn: tail.end,
        backup_lsn: tail.end.segment_start(planned.wal_segment_size.into()).max(planned.start_lsn),
        remote_consistent_lsn: planned.pages_lsn.min(tail.end),
        archived_tail: Some(tail),
        ..new
    })
}
