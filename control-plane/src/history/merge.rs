//! Applies to the parent what a branch has changed since it was created, or since its last merge.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use futures::try_join;
use ogel_api::history::{ApplyRequest, HistoryLine};
use ogel_ids::{Lsn, TimelineId};
use row_history::{
    catalog::Table,
    ledger::{Entry, MergeBases, Operation, lost_base},
    pairing::Purpose,
    schema::SchemaChange,
};

use super::{
    apply::{Change, large_objects},
    compare::{Compare, Differences},
    output::Output,
    states::{Request, State, Target, ledger_entries},
};
use crate::{databases::rows::past, problem::Problem, store::Branch};

pub(super) struct Merge {
    /// The base of the tables that were not merged separately.
    pub base: State,
    pub tip: State,
    pub differences: Differences,
    parent: Branch,
    target: Target,
    operation: Operation,
    entries: Vec<Entry>,
}

impl Request {
    async fn lineage(&self, branch: &Branch) -> Result<Vec<(TimelineId, Lsn)>, Problem> {
        let (mut timeline, mut end) = (branch.timeline, Lsn::MAX);
        let mut lineage = vec![(timeline, end)];
        while let Some(ancestor) = self.parts.storage.state(self.tenant, timeline).await?.ancestor {
            (timeline, end) = (ancestor.timeline, end.min(ancestor.lsn));
            lineage.push((timeline, end));
        }
        Ok(lineage)
    }

    async fn base(&self, lsn: Lsn) -> Result<State, Problem> {
        self.state(&self.branch, Some(lsn.to_string())).await.map_err(|problem| {
            let is_expired = problem.status == StatusCode::UNPROCESSABLE_ENTITY
                && problem.message.contains("before the retained history");
            if is_expired { lost_base().into() } else { problem }
        })
    }

    pub(super) async fn compare_for_merge(
        &self,
        at: Option<String>,
        request: &ApplyRequest,
        output: &Output,
    ) -> Result<Merge, Problem> {
        let branch = self.branch.clone();
        let parent = self.parts.store.with(move |tx| past::parent(tx, &branch)).await?.ok_or_else(|| {
            Problem::rule(format!(
                "branch {} has no parent; hint: name a child branch; `ogel diff BRANCH@TIME` compares a branch with its \
                 own past",
                self.branch.name
            ))
        })?;
        let (mut tip, mut target) = try_join!(self.state(&self.branch, at), self.target(&parent, request))?;
        let lsn = tip.session.look.lsn;
        let operation = Operation::Merge { timeline: self.branch.timeline, lsn };
        let entries = ledger_entries(self.connect(&mut target).await?, operation).await?;
        let bases = MergeBases::find(&self.lineage(&self.branch).await?, &self.lineage(&parent).await?, &entries)?;

        let (mut differences, mut default) = (Differences::default(), self.base(bases.default.min(lsn)).await?);
        for base in bases.tables.values().copied().chain([bases.default]).collect::<BTreeSet<_>>() {
            let mut own = if base == bases.default { None } else { Some(self.base(base.min(lsn)).await?) };
            let includes = |table: &Table| bases.of(&table.name) == base;
            let old = own.as_mut().unwrap_or(&mut default);
            let compare = Compare { old, new: &mut tip, purpose: Purpose::Merge, includes: &includes };
            self.compare(compare, &mut differences, output).await?;
        }
        Ok(Merge { base: default, tip, differences, parent, target, operation, entries })
    }

    pub async fn merge(self, request: ApplyRequest, output: Output) -> Result<HistoryLine, Problem> {
        if request.xid.is_some() {
            return Err(Problem::bad_request("a merge takes no xid"));
        }
        output.progress("starting temporary computes".to_owned()).await;
        let at = request.source_lsn.map(|lsn| lsn.to_string());
        let Merge { mut base, mut tip, differences, parent, mut target, operation, entries } =
            self.compare_for_merge(at, &request, &output).await?;
        if differences.large_objects_changed {
            return Err(large_objects());
        }
        let mut differs_in_schema = false;
        if differences.may_differ_in_schema {
            let [before, after] = self.schemas([&mut base, &mut tip], [None, None]).await?;
            differs_in_schema = before.common != after.common;
        }
        drop(base);
        let (source_name, target_name) = (&self.branch.name, &parent.name);
        let change =
            Change { operation, entries, differences, schema: SchemaChange::default(), source_name, target_name };
        let mut report = self.apply(&change, (&mut tip, &mut target), &request, &output).await?;
        if differs_in_schema {
            report.warnings.push(format!(
                "{source_name} has also changed its schema, which a merge does not apply; run that migration on \
                 {target_name} if you have not"
            ));
        }
        Ok(HistoryLine::Apply(report))
    }
}
