//! Compares two states, and leaves the pairs of old and new rows in temporary tables of the new one.

use control_plane_catalog::problem::Problem;
use futures::try_join;
use ogel_api::{
    history::{SchemaEntries, SchemaEntriesRequest, TableChanges},
    postgres::PgMajor,
    storage::history::{BlockChanges, ChangesRequest, ChangesResponse},
};
use row_history::{
    catalog::{Catalog, DATABASE_SIZE, EnumLabel, Selection, Table, renamed_labels},
    compare::{CLEAR_WORK_TABLES, CREATE_WORK_TABLES, Comparison, NEW, OLD, OLD_ROWS, THEIR_VERSIONS},
    output::short_name,
    pairing::{Pairing, Purpose},
};

use super::{
    connection::{Connection, Failure},
    output::Output,
    states::{Request, State},
};

/// The differences between one new state and one or more old states.
#[derive(Default)]
pub struct Differences {
    /// The tables whose rows differ.
    pub tables: Vec<(Comparison, TableChanges)>,
    /// The tables that were considered, each as in the old and the new state.
    pub considered: Vec<[Option<Table>; 2]>,
    pub not_compared: Vec<String>,
    pub may_differ_in_schema: bool,
    pub large_objects_changed: bool,
    pub renamed_labels: Vec<EnumLabel>,
    used_numbers: usize,
}

pub struct Compare<'a> {
    pub old: &'a mut State,
    pub new: &'a mut State,
    pub purpose: Purpose,
    /// Narrows the tables that the request names.
    pub includes: &'a (dyn Fn(&Table) -> bool + Sync),
}

async fn compare_table(
    old: &mut Connection,
    new: &mut Connection,
    table: &Comparison,
) -> Result<TableChanges, Failure> {
    let prepare = |side| format!("{CLEAR_WORK_TABLES}; {}", table.list_versions(side).unwrap_or_default());
    let (prepare_old, prepare_new) = (prepare(OLD), prepare(NEW));
    try_join!(old.execute(&prepare_old), new.execute(&prepare_new))?;
    if let Some(versions) = table.shareable_versions() {
        old.copy_to(&versions, new, THEIR_VERSIONS).await?;
        new.copy_to(&versions, old, THEIR_VERSIONS).await?;
    }
    if let Some(rows) = table.rows(OLD) {
        old.copy_to(&rows, new, OLD_ROWS).await?;
    }
    Ok(TableChanges { table: table.table.name.clone(), ..new.json(&table.pair_rows()).await? })
}

impl Differences {
    /// Adds what the catalogs show, and returns the tables whose rows may differ.
    pub(super) fn pair_tables(
        &mut self,
        purpose: Purpose,
        [old, new]: [&Catalog; 2],
        changes: Option<&BlockChanges>,
        selection: &Selection,
        includes: &dyn Fn(&Table) -> bool,
    ) -> Vec<Comparison> {
        let mut pairing = Pairing::new(purpose, [old, new], changes, selection);
        pairing.pairs.retain(|(old, new)| new.or(*old).is_some_and(includes));
        self.considered.extend(pairing.pairs.iter().map(|(old, new)| [old.cloned(), new.cloned()]));
        self.not_compared.extend(pairing.not_compared());
        self.may_differ_in_schema |= new.may_differ_in_schema(old, changes);
        self.renamed_labels.extend(renamed_labels(&new.enum_labels, &old.enum_labels, purpose != Purpose::Diff));
        let comparisons = pairing.comparisons(self.used_numbers);
        self.used_numbers += comparisons.len();
        comparisons
    }

    /// Adds the tables whose rows differ.
    pub(super) async fn compare_rows(
        &mut self,
        comparisons: Vec<Comparison>,
        [old, new]: [&mut Connection; 2],
        output: &Output,
    ) -> Result<(), Problem> {
        if !comparisons.is_empty() {
            try_join!(old.execute(CREATE_WORK_TABLES), new.execute(CREATE_WORK_TABLES))?;
        }
        for comparison in comparisons {
            output.progress(format!("comparing {}", short_name(&comparison.table.name))).await;
            let counts = compare_table(old, new, &comparison).await?;
            if counts.inserted + counts.updated + counts.deleted > 0 {
                self.tables.push((comparison, counts));
            }
        }
        Ok(())
    }

    /// The OIDs of the tables in which rows are inserted or updated.
    pub(super) fn receiving_tables(&self) -> Vec<u32> {
        let receiving = self.tables.iter().filter(|(_, counts)| counts.inserted + counts.updated > 0);
        receiving.map(|(comparison, _)| comparison.table.oid).collect()
    }
}

impl Request {
    /// Returns `None` if entire tables must be compared.
    async fn changed_blocks(&self, old: &mut State, new: &mut State) -> Result<Option<BlockChanges>, Problem> {
        if self.is_full || old.catalog.database != new.catalog.database {
            return Ok(None);
        }
        let (one, other) = (&old.session.look, &new.session.look);
        let (other_timeline, database) = (other.timeline(), new.catalog.database);
        let request = ChangesRequest { lsn: one.lsn, other_timeline, other_lsn: other.lsn, database };
        let response: ChangesResponse =
            self.parts.storage.scan((self.tenant, one.timeline()), "changes", &request).await?;
        match response.changes {
            Some(changes) => Ok((!changes.is_database_replaced).then_some(changes)),
            None => Err(Problem::rule(format!(
                "the WAL between these points in time is not complete; hint: --full compares entire tables (up to {})",
                new.session.connection.value(DATABASE_SIZE).await?.unwrap_or_default()
            ))),
        }
    }

    /// Adds to `differences`.
    pub(super) async fn compare(
        &self,
        Compare { old, new, purpose, includes }: Compare<'_>,
        differences: &mut Differences,
        output: &Output,
    ) -> Result<(), Problem> {
        let selection = Selection::resolve(&self.tables, &self.exclude_tables, [&old.catalog, &new.catalog])
            .map_err(Problem::rule)?;
        output.progress("reading the WAL".to_owned()).await;
        let changes = self.changed_blocks(old, new).await?;
        let (changes, catalogs) = (changes.as_ref(), [&old.catalog, &new.catalog]);
        differences.large_objects_changed |=
            self.tables.is_empty() && new.catalog.differs_in_large_objects(&old.catalog, changes);
        let comparisons = differences.pair_tables(purpose, catalogs, changes, &selection, includes);
        differences.compare_rows(comparisons, [&mut old.session.connection, &mut new.session.connection], output).await
    }

    /// Dumps both schemas with the same `pg_dump` (R8). With `others`, each is divided by the entries of the other.
    pub(super) async fn schemas(
        &self,
        states: [&mut State; 2],
        others: [Option<Vec<String>>; 2],
    ) -> Result<[SchemaEntries; 2], Problem> {
        let pg_version = PgMajor(states[0].catalog.major_version.max(states[1].catalog.major_version));
        let request = |state: &State, other| {
            let (database, role) = (self.database.clone(), state.session.role.clone());
            (state.session.look.compute.clone(), SchemaEntriesRequest { database, role, pg_version, other })
        };
        let ([first, second], [for_first, for_second]) = (states, others);
        let (first, second) = (request(first, for_first), request(second, for_second));
        let dumps = try_join!(
            self.parts.hosts.schema_entries(&first.0, &first.1),
            self.parts.hosts.schema_entries(&second.0, &second.1)
        );
        dumps.map(Into::into)
    }
}
