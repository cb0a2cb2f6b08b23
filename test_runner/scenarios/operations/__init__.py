"""The operations, by subject. Importing a module registers its operations."""

from scenarios.operations import access, backups, branches, copies, crashes, data, faults, rollbacks, suspensions

__all__ = ["access", "backups", "branches", "copies", "crashes", "data", "faults", "rollbacks", "suspensions"]
