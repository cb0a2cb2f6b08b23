//! Reads from the history what a rewrite of a table has hidden: the value that `ADD COLUMN` gave to the existing rows,
//! and the columns that were converted.

use control_plane_catalog::problem::Problem;
use futures::try_join;
use ogel_api::storage::history::{CommittedTransaction, TableEvent, TransactionPage, TransactionsRequest};
use ogel_ids::Lsn;
use row_history::{
    catalog::Table,
    conversions::{self, Conversions, Rewrite},
    later_columns::{LaterValues, cleared},
};

use super::{
    MAX_TRANSACTIONS,
    states::{Request, State},
};

fn rewrites(transaction: &CommittedTransaction) -> bool {
    transaction.tables.iter().any(|table| table.event == Some(TableEvent::Rewritten))
}

impl Request {
    /// The transactions that altered a table, oldest first. Empty if some may be missing.
    async fn alterations(
        &self,
        table: &Table,
        since: Lsn,
        until: Option<Lsn>,
    ) -> Result<Vec<CommittedTransaction>, Problem> {
        let mut request = TransactionsRequest {
            database: self.database.clone(),
            xid: None,
            since: Some(since.to_string()),
            until: until.map(|lsn| lsn.to_string()),
            table: Some(table.path.join(".")),
            min_rows: u64::MAX,
            limit: MAX_TRANSACTIONS,
        };
        let mut found = Vec::new();
        loop {
            let page: TransactionPage =
                self.parts.storage.scan((self.tenant, self.branch.timeline), "transactions", &request).await?;
            if page.is_incomplete {
                return Ok(Vec::new());
            }
            found.extend(page.transactions.into_iter().filter(|one| one.changes_schema));
            let Some(next) = page.next else { break };
            request.until = Some(next.to_string());
        }
        found.reverse();
        Ok(found)
    }

    /// `old` is the table at `since`, and `new` is the same table at `until`, or now. A column is omitted if the
    /// transaction that added it also rewrote the table.
    pub(super) async fn later_values(
        &self,
        [old, new]: [&Table; 2],
        since: Lsn,
        until: Option<Lsn>,
    ) -> Result<LaterValues, Problem> {
        let mut wanted: Vec<i16> = cleared(old, new).iter().map(|column| column.number).collect();
        let mut found = LaterValues::new();
        if wanted.is_empty() {
            return Ok(found);
        }
        for transaction in self.alterations(new, since, until).await? {
            let State { catalog, .. } = self.state(&self.branch, Some(transaction.lsn.to_string())).await?;
            let is_rewritten = rewrites(&transaction);
            for column in catalog.table(new.oid).iter().flat_map(|table| &table.columns) {
                if wanted.contains(&column.number) && (column.missing.is_some() || !is_rewritten) {
                    found.insert((new.oid, column.number), column.clone());
                }
                wanted.retain(|number| *number != column.number);
            }
            if wanted.is_empty() {
                break;
            }
        }
        Ok(found)
    }

    /// `then` is the table at `since`, and `now` is its successor.
    pub(super) async fn conversions(&self, [then, now]: [&Table; 2], since: Lsn) -> Result<Conversions, Problem> {
        let mut found = Conversions::new();
        if !conversions::are_possible(then, now) {
            return Ok(found);
        }
        for transaction in self.alterations(now, since, None).await?.into_iter().filter(rewrites) {
            let [before, after] =
                [transaction.before_lsn, transaction.lsn].map(|lsn| self.state(&self.branch, Some(lsn.to_string())));
            let (mut before, mut after) = try_join!(before, after)?;
            for rewrite in Rewrite::find([then, now], [&before.catalog, &after.catalog]) {
                let mut rows_differ = false;
                if let Some([old, new]) = rewrite.row_hashes() {
                    let (old, new) =
                        try_join!(before.session.connection.value(&old), after.session.connection.value(&new))?;
                    rows_differ = old != new;
                }
                found.extend(rewrite.conversions([then, now], rows_differ));
            }
        }
        Ok(found)
    }
}
