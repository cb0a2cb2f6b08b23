-- The tenants that have the option of a secondary pageserver. A row outlives the deletion of its project, which can be
-- undone.
CREATE TABLE secondary (
    tenant TEXT PRIMARY KEY,
    pageserver INTEGER -- null while no pageserver is available
) STRICT, WITHOUT ROWID;
