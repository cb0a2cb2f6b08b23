//! Reads and writes the record of undos and merges.

use control_plane_catalog::problem::Problem;
use row_history::{
    counterparts::Counterparts,
    ledger::{self, Entry, Ledger, Lineage, Operation, Reversal, Stamp, Storage},
};

use super::connection::{Connection, Failure};

/// What an undo or a merge adds to the ledger.
pub(super) struct Update<'a> {
    pub operation: Operation,
    /// The ledger from which the differences were derived.
    pub entries: &'a [Entry],
    pub reversal: &'a Reversal,
    pub merged_undos: &'a [Entry],
    pub ancestors: &'a Lineage,
    pub counterparts: Option<&'a Counterparts>,
    /// `None` if the change covers all tables.
    pub relations: Option<&'a [String]>,
}

async fn load(connection: &mut Connection) -> Result<(Ledger, Storage), Failure> {
    let storage: Storage = connection.json(&Storage::query()).await?;
    let parsed = storage.comment.as_deref().map(serde_json::from_str::<Ledger>).transpose().map_err(|error| {
        Problem::rule(format!("could not read the record of undos and merges in the comment of ogel_history: {error}"))
    })?;
    let mut ledger = parsed.unwrap_or_default();
    ledger.check_version()?;
    if storage.has_table {
        ledger.entries.extend(connection.json::<Vec<Entry>>(&Storage::table_entries()).await?);
    }
    Ok((ledger, storage))
}

pub(super) async fn read(connection: &mut Connection) -> Result<Ledger, Failure> {
    Ok(load(connection).await?.0)
}

/// R13: the ledger must still have the entries from which the differences were derived.
pub(super) async fn record(connection: &mut Connection, update: Update<'_>) -> Result<(), Failure> {
    let Update { operation, entries, reversal, merged_undos, ancestors, counterparts, relations } = update;
    connection.execute(ledger::LOCK).await?;
    let (mut ledger, storage) = load(connection).await?;
    if ledger.of(operation) != entries {
        let message = "another undo or merge has just committed, so nothing was changed; hint: try again";
        return Err(Problem::rule(message).into());
    }
    ledger.reverse(reversal)?;
    let stamp: Stamp = connection.json(ledger::STAMP).await?;
    ledger.record(operation, (ancestors, counterparts), relations, &stamp);
    ledger.record_merged(merged_undos, &stamp);
    let json = serde_json::to_string(&ledger).map_err(Problem::internal)?;
    connection.execute(&storage.write(&json)?).await.map(drop)
}
