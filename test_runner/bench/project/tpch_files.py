"""Writes the TPC-H schema, data and queries: `tpch_files.py DIRECTORY SCALE`, in the environment `venv path tpch`."""

import sys
from importlib import import_module
from pathlib import Path


def main(directory: Path, scale: float) -> None:
    (extension,) = Path(import_module("duckdb_extension_tpch").__path__[0]).rglob("tpch.duckdb_extension")
    database = import_module("duckdb").connect()
    database.load_extension(str(extension))
    database.execute(f"CALL dbgen(sf = {scale})")
    for table, definition in database.execute("SELECT table_name, sql FROM duckdb_tables()").fetchall():
        (directory / f"{table}.sql").write_text(definition)
        database.table(table).write_csv(str(directory / f"{table}.csv"), header=False)
    for number, query in database.execute("FROM tpch_queries()").fetchall():
        (directory / f"q{number}.sql").write_text(query)


if __name__ == "__main__":
    main(Path(sys.argv[1]), float(sys.argv[2]))
