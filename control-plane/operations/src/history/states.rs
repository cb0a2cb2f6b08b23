//! Opens the states that a request compares, and the branch that it changes. All SQL logs in as the requested role
//! (R9).

use std::sync::Arc;

use control_plane_catalog::{
    Branch,
    caller::{self, CALLER},
    find,
    imports::StoredImport,
    problem::Problem,
};
use control_plane_core::computes::temporary::TemporaryCompute;
use ogel_api::{
    history::ApplyRequest,
    proxy::Use,
    storage::history::{CommittedTransaction, TransactionPage, TransactionsRequest},
};
use ogel_ids::TenantId;
use ogel_pgwire::{Address, Client, Endpoint, scram::Verifier};
use row_history::catalog::Catalog;

use super::{
    RowHistory,
    connection::{APPLICATION, Connection, configure},
};
use crate::sql::{TargetRequest, login_failure, login_options};

/// A diff, undo or merge on one database.
pub struct Request {
    pub(super) parts: Arc<RowHistory>,
    pub(super) tenant: TenantId,
    pub(super) branch: Branch,
    pub(super) database: String,
    pub(super) role: Option<String>,
    pub(super) tables: Vec<String>,
    pub(super) exclude_tables: Vec<String>,
    pub(super) is_full: bool,
}

/// A session on a temporary compute.
pub(super) struct Session {
    pub connection: Connection,
    pub role: String,
    pub look: TemporaryCompute,
}

/// A point in a branch's history.
pub(super) struct State {
    pub session: Session,
    pub catalog: Catalog,
}

/// The branch that an undo or merge changes.
pub(super) enum Target {
    /// A temporary copy, so that a preview takes no locks on the branch.
    Preview(Box<Session>),
    /// It connects for each use, because the compute may be suspended while the states are compared.
    Branch { branch: Box<Branch>, password: Option<String>, connection: Option<Box<Connection>> },
}

impl Request {
    /// Whether the request selects no particular tables.
    pub(super) fn is_whole(&self) -> bool {
        self.tables.is_empty() && self.exclude_tables.is_empty()
    }

    async fn session(&self, branch: &Branch, at: Option<String>) -> Result<Session, Problem> {
        let (point_in_time, of) = (self.parts.point_in_time.clone(), branch.clone());
        // The start runs to its end even if the request is cancelled, and the compute is then removed.
        let started =
            ogel_service::task::spawn(CALLER.scope(caller::key(), async move { point_in_time.look_at(&of, at).await }));
        let look = started.await.map_err(Problem::internal)??;
        self.parts.hosts.prepare_comparison(&look.compute, &self.database).await?;
        let role = match &self.role {
            Some(role) => role.clone(),
            None => {
                let catalog = self.parts.hosts.catalog(&look.compute).await?;
                let database = catalog.databases.iter().find(|database| database.name == self.database);
                let owner = &database.ok_or_else(|| Problem::not_found("database at that time", &self.database))?.owner;
                self.parts.point_in_time.maintainer(&branch.project, &catalog, owner).await?
            }
        };
        let (password, verifier) = self.parts.point_in_time.allow_login(&branch.project, &look, &role).await?;
        let keys = verifier.parse::<Verifier>().ok().and_then(|verifier| verifier.keys_of(&password));
        let keys = keys.ok_or_else(|| Problem::internal("could not derive SCRAM keys from a generated password"))?;
        let server = Endpoint::with_keys(Address::Tcp(look.address.clone()), keys);
        let client = Client::connect(&configure(login_options(server, &self.database, &role))).await;
        Ok(Session { connection: Connection::open(client.map_err(login_failure)?).await?, role, look })
    }

    /// `at` is a time or an LSN; `None` means now.
    pub(super) async fn state(&self, branch: &Branch, at: Option<String>) -> Result<State, Problem> {
        let mut session = self.session(branch, at).await?;
        let catalog = session.connection.json(&Catalog::query()).await?;
        Ok(State { session, catalog })
    }

    pub(super) async fn target(&self, branch: &Branch, request: &ApplyRequest) -> Result<Target, Problem> {
        if request.dry_run {
            return Ok(Target::Preview(Box::new(self.session(branch, None).await?)));
        }
        let changed = branch.clone();
        self.parts.store.with(move |tx| StoredImport::check_not_target(tx, &changed)).await?;
        Ok(Target::Branch { branch: Box::new(branch.clone()), password: request.password.clone(), connection: None })
    }

    pub(super) async fn connect<'a>(&self, target: &'a mut Target) -> Result<&'a mut Connection, Problem> {
        let (branch, password, connection) = match target {
            Target::Preview(session) => return Ok(&mut session.connection),
            Target::Branch { branch, password, connection } => (branch, password.clone(), connection),
        };
        let (database, role) = (Some(self.database.clone()), self.role.clone());
        let wanted = TargetRequest { branch: Some(branch.id.clone()), database, role, password, at: None };
        let found = self.parts.targets.find(&branch.project, wanted).await?;
        let client = self.parts.targets.connect(&found, configure).await?;
        self.parts.activity.note_use([Use {
            endpoint: found.endpoint,
            application: APPLICATION.to_owned(),
            statements: 1,
        }]);
        let (project, id) = (branch.project.clone(), branch.id.clone());
        if self.parts.store.with(move |tx| find::branch(tx, &project, &id)).await?.timeline != branch.timeline {
            return Err(Problem::rule(format!(
                "branch {} was reset or upgraded in the meantime, so nothing was changed; hint: try again",
                branch.name
            )));
        }
        Ok(connection.insert(Box::new(Connection::open(client).await?)))
    }

    pub(super) async fn find_transaction(&self, branch: &Branch, xid: u64) -> Result<TransactionPage, Problem> {
        let request = TransactionsRequest { database: self.database.clone(), xid: Some(xid), ..Default::default() };
        self.parts.storage.scan((self.tenant, branch.timeline), "transactions", &request).await
    }

    pub(super) async fn transaction(&self, xid: u64) -> Result<CommittedTransaction, Problem> {
        let mut page = self.find_transaction(&self.branch, xid).await?;
        let mut transaction = page.transactions.pop().ok_or_else(|| {
            Problem::rule(format!(
                "transaction {xid} did not commit on {0} within its retained history; hint: `ogel history -b {0}` lists \
                 the transactions",
                self.branch.name
            ))
        })?;
        // Its earlier records are lost, so they may have changed anything.
        transaction.changes_catalog |= page.is_incomplete;
        Ok(transaction)
    }
}
