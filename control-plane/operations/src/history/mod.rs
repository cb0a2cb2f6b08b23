//! Row history: lists transactions, compares states, and applies the differences as an undo or a merge.
//!
//! The crate `row-history` has the SQL and the decisions. Row data stays in the temporary tables of the computes, and
//! is only relayed here (R18).
//!
//! - `connection`: runs SQL, and relays `COPY`.
//! - `states`: opens the temporary computes and the target branch.
//! - `compare`: leaves the differences between two states on the second.
//! - `apply`: writes them to the target in one transaction. `ledger`, `locks` and `restored` are parts of it.
//! - `later_columns`: reads from the history what `ADD COLUMN` gave to existing rows.
//! - `identity`: checks that a transaction ID still denotes the same transaction.
//! - `diff`, `undo`, `merge`: the requests.

mod apply;
mod compare;
mod connection;
mod diff;
mod identity;
mod later_columns;
mod ledger;
mod locks;
mod merge;
mod output;
mod restored;
pub mod schema_diff;
mod states;
#[cfg(test)]
mod tests;
mod undo;

use std::sync::Arc;

pub use self::output::Output;
pub use self::states::Request;
use control_plane_catalog::{Branch, Store, find, problem::Problem};
use control_plane_core::{
    branches::point_in_time::PointInTime, computes::suspend::activity::Activity, hosts::Hosts, storage::Storage,
};
use ogel_api::{
    history::{HistoryScope, TransactionsQuery},
    storage::history::{TransactionPage, TransactionsRequest},
};

use crate::sql::SqlTargets;

const DEFAULT_TRANSACTIONS: usize = 50;
const MAX_TRANSACTIONS: usize = 1000;

pub struct RowHistory {
    pub store: Store,
    pub storage: Arc<Storage>,
    pub hosts: Arc<Hosts>,
    pub activity: Arc<Activity>,
    pub point_in_time: Arc<PointInTime>,
    pub targets: Arc<SqlTargets>,
}

impl RowHistory {
    /// Resolves the branch and the database of a request that runs SQL.
    pub async fn request(
        self: &Arc<Self>,
        project: &str,
        branch: &str,
        scope: HistoryScope,
    ) -> Result<Request, Problem> {
        let request = self.resolve(project, branch, scope).await?;
        self.point_in_time.superusers.check_sql(project).await?;
        Ok(request)
    }

    async fn resolve(self: &Arc<Self>, project: &str, branch: &str, scope: HistoryScope) -> Result<Request, Problem> {
        self.point_in_time.superusers.check_marked(project, "use row history").await?;
        let mut names = scope.database.iter().chain(&scope.role).chain(&scope.tables).chain(&scope.exclude_tables);
        if names.any(|name| name.is_empty() || name.contains('\0')) {
            return Err(Problem::bad_request("a name cannot be empty or contain a NUL character"));
        }
        let (project, branch, named) = (project.to_owned(), branch.to_owned(), scope.database.clone());
        let found = self.store.with(move |tx| {
            let tenant = find::project(tx, &project)?.tenant;
            let branch = find::meant(tx, &project, &branch)?;
            let database = named.or(find::first_database(tx, &branch.id)?.map(|database| database.name));
            let missing = || Problem::rule(format!("branch {} has no database; hint: create one first", branch.name));
            let database = database.ok_or_else(missing)?;
            Ok((tenant, database, branch))
        });
        let (tenant, database, branch) = found.await?;
        let HistoryScope { role, tables, exclude_tables, full, .. } = scope;
        Ok(Request { parts: self.clone(), tenant, branch, database, role, tables, exclude_tables, is_full: full })
    }

    /// Needs no compute.
    pub async fn transactions(
        self: &Arc<Self>,
        project: &str,
        branch: &str,
        query: TransactionsQuery,
    ) -> Result<TransactionPage, Problem> {
        let TransactionsQuery { database, since, until, table, min_rows, limit } = query;
        let limit = limit.unwrap_or(DEFAULT_TRANSACTIONS);
        if !(1..=MAX_TRANSACTIONS).contains(&limit) {
            return Err(Problem::bad_request(format!("limit must be between 1 and {MAX_TRANSACTIONS}")));
        }
        let scope = HistoryScope { database, ..HistoryScope::default() };
        let Request { tenant, branch: Branch { timeline, .. }, database, .. } =
            self.resolve(project, branch, scope).await?;
        let min_rows = min_rows.unwrap_or(0);
        let request = TransactionsRequest { database, xid: None, since, until, table, min_rows, limit };
        self.storage.scan((tenant, timeline), "transactions", &request).await
    }
}
