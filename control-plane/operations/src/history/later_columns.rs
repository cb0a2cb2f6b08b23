//! Reads from the history what a rewrite of a table has hidden: the value that `ADD COLUMN` gave to the existing rows,
//! and the columns that were converted.

use control_plane_catalog::problem::Problem;
use futures::try_join;
use ogel_api::storage::history::{CommittedTransaction, TableEvent, TransactionPage, TransactionsRequest};
use ogel_ids::Lsn;
use row_history::{
    catalog::Table,
    conversions::{self, Conversions, Rewrite, Rows},
    later_columns::{LaterValues, cleared},
    output::short_name,
};

use super::{
    MAX_TRANSACTIONS,
    output::Output,
    states::{Request, Session, State},
};

fn rewrites(transaction: &CommittedTransaction) -> bool {
    transaction.tables.iter().any(|table| table.event == Some(TableEvent::Rewritten))
}

async fn rewritten_rows(rewrite: &Rewrite<'_>, [before, after]: [&mut Session; 2]) -> Result<Rows, Problem> {
    if !rewrite.is_ambiguous() || !rewrite.is_logged() {
        return Ok(Rows::Replaced);
    }
    let [old, new] = rewrite.any_xmin();
    let Some(xmin) = after.connection.value(&new).await? else {
        return Ok(if before.connection.has_row(&old).await? { Rows::Replaced } else { Rows::Absent });
    };
    let had_xmin = rewrite.had_xmin(xmin.parse().map_err(Problem::internal)?);
    Ok(if before.connection.has_row(&had_xmin).await? { Rows::Kept } else { Rows::Replaced })
}

/// The transactions that altered a table, oldest first.
pub(super) struct Alterations {
    transactions: Vec<CommittedTransaction>,
    /// Some of the WAL no longer exists, so transactions may be missing.
    pub is_incomplete: bool,
}

impl Request {
    /// Reads all WAL from `since` to `until`, or to now.
    pub(super) async fn alterations(
        &self,
        table: &Table,
        (since, until): (Lsn, Option<Lsn>),
        output: &Output,
    ) -> Result<Alterations, Problem> {
        output.progress(format!("searching the history for migrations of {}", short_name(&table.name))).await;
        let mut request = TransactionsRequest {
            database: self.database.clone(),
            xid: None,
            since: Some(since.to_string()),
            until: until.map(|lsn| lsn.to_string()),
            table: Some(table.path.join(".")),
            min_rows: u64::MAX,
            limit: MAX_TRANSACTIONS,
        };
        let mut found = Alterations { transactions: Vec::new(), is_incomplete: false };
        loop {
            let page: TransactionPage =
                self.parts.storage.scan((self.tenant, self.branch.timeline), "transactions", &request).await?;
            found.is_incomplete |= page.is_incomplete;
            found.transactions.extend(page.transactions.into_iter().filter(|one| one.changes_schema));
            let Some(next) = page.next else { break };
            request.until = Some(next.to_string());
        }
        found.transactions.reverse();
        Ok(found)
    }

    /// `old` and `new` are the table before and after the `alterations`. A column is omitted if the transaction that
    /// added it also rewrote the table, or may be missing.
    pub(super) async fn later_values(
        &self,
        [old, new]: [&Table; 2],
        alterations: &Alterations,
    ) -> Result<LaterValues, Problem> {
        let mut wanted: Vec<i16> = cleared(old, new).iter().map(|column| column.number).collect();
        let mut found = LaterValues::new();
        if alterations.is_incomplete {
            return Ok(found);
        }
        for transaction in &alterations.transactions {
            let State { catalog, .. } = self.state(&self.branch, Some(transaction.lsn.to_string())).await?;
            let is_rewritten = rewrites(transaction);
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

    /// `then` is the table before the `alterations`, and `now` is its successor.
    pub(super) async fn conversions(
        &self,
        [then, now]: [&Table; 2],
        alterations: &Alterations,
        output: &Output,
    ) -> Result<Conversions, Problem> {
        let mut found =
            if alterations.is_incomplete { conversions::suspected(then, now) } else { Conversions::default() };
        for transaction in alterations.transactions.iter().filter(|one| rewrites(one)) {
            let name = short_name(&now.name);
            output.progress(format!("checking how transaction {} rewrote {name}", transaction.xid)).await;
            let [before, after] =
                [transaction.before_lsn, transaction.lsn].map(|lsn| self.state(&self.branch, Some(lsn.to_string())));
            let (mut before, mut after) = try_join!(before, after)?;
            for rewrite in Rewrite::find([then, now], [&before.catalog, &after.catalog]) {
                let rows = rewritten_rows(&rewrite, [&mut before.session, &mut after.session]).await?;
                found.add(rewrite.conversions([then, now], rows));
            }
        }
        Ok(found)
    }
}
