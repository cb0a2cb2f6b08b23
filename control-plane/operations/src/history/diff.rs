//! The differences between two states, of one transaction, or of a merge.

use control_plane_catalog::{find, problem::Problem};
use futures::try_join;
use ogel_api::history::{ApplyRequest, DiffReport, DiffRequest, HistoryLine};
use row_history::pairing::Purpose;

use super::{
    compare::{Compare, Differences},
    output::Output,
    schema_diff,
    states::{Request, State},
};

impl Request {
    async fn compare_states(
        &self,
        request: &DiffRequest,
        output: &Output,
    ) -> Result<(State, State, Differences), Problem> {
        let DiffRequest { from, from_at, at, xid, .. } = request.clone();
        let (from, from_at, at) = match xid {
            Some(_) if from.is_some() || from_at.is_some() || at.is_some() => {
                return Err(Problem::bad_request("xid cannot be combined with from, from_at or at"));
            }
            Some(xid) => {
                let transaction = self.transaction(xid).await?;
                (self.branch.clone(), Some(transaction.before_lsn.to_string()), Some(transaction.lsn.to_string()))
            }
            None if from.is_none() && from_at.is_none() => match self.start_before_refresh().await? {
                Some(start) => (self.branch.clone(), Some(start.to_string()), at),
                None => {
                    let preview = ApplyRequest { dry_run: true, ..ApplyRequest::default() };
                    let merge = self.compare_for_merge(at, &preview, output).await?;
                    return Ok((merge.base, merge.tip, merge.differences));
                }
            },
            None => {
                let (project, id) = (self.branch.project.clone(), from.unwrap_or_else(|| self.branch.id.clone()));
                (self.parts.store.with(move |tx| find::meant(tx, &project, &id)).await?, from_at, at)
            }
        };
        let (mut old, mut new) = try_join!(self.state(&from, from_at), self.state(&self.branch, at))?;
        let mut differences = Differences::default();
        let compare = Compare { old: &mut old, new: &mut new, purpose: Purpose::Diff, includes: &|_| true };
        self.compare(compare, &mut differences, output).await?;
        Ok((old, new, differences))
    }

    pub async fn diff(self, request: DiffRequest, output: Output) -> Result<HistoryLine, Problem> {
        output.progress("starting temporary computes".to_owned()).await;
        let (mut old, mut new, differences) = self.compare_states(&request, &output).await?;
        let mut schema = String::new();
        if differences.may_differ_in_schema && self.is_whole() {
            output.progress("comparing the schemas".to_owned()).await;
            let [before, after] = self.schemas([&mut old, &mut new], [None, None]).await?;
            schema = schema_diff::unified(("old", &before.common), ("new", &after.common));
        }
        let (from_lsn, lsn) = (old.session.look.lsn, new.session.look.lsn);
        drop(old);
        let Differences { tables, not_compared, large_objects_changed, .. } = differences;
        if request.rows {
            for (comparison, _) in &tables {
                output.line(&HistoryLine::Table(comparison.header())).await;
                new.session.connection.send_lines(&comparison.row_lines(request.max_rows), &output).await?;
            }
        }
        let tables = tables.into_iter().map(|(_, counts)| counts).collect();
        Ok(HistoryLine::Diff(DiffReport { from_lsn, lsn, tables, schema, not_compared, large_objects_changed }))
    }
}
