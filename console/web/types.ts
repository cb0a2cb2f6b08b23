// The console's names for what the control plane answers. `schemas.ts` is generated from the control plane's own
// description, and has what is named here: after adding a line, run `make console-types`. libs/api explains each field.
import type { components } from "./schemas";

type Schemas = components["schemas"];

/** RFC 3339. */
export type Time = string;
/** An exact decimal, such as "0.0412". */
export type Decimal = string;

// /api/v2

export type Branch = Schemas["Branch"];
export type ConnectionUri = Schemas["ConnectionUri"];
export type Created = Schemas["Created"];
export type Database = Schemas["Database"];
export type Endpoint = Schemas["Endpoint"];
export type EndpointDefaults = Schemas["EndpointDefaults"];
export type ListedKey = Schemas["GET /api/v2/api_keys"][number];
export type NewKey = Schemas["NewKey"];
export type Operation = Schemas["Operation"];
export type Project = Schemas["Project"];
export type Right = Schemas["Right"];
export type Role = Schemas["Role"];
export type Snapshot = Schemas["Snapshot"];

// /ogel/v1

export type ActivityReport = Schemas["ActivityReport"];
export type AddedDestination = Schemas["AddedDestination"];
export type Advice = Schemas["Advice"];
export type AllDeleted = Schemas["AllDeleted"];
export type ApplyReport = Schemas["ApplyReport"];
export type AuditEntry = Schemas["AuditEntry"];
export type AuditLog = Schemas["AuditLog"];
export type Backend = Schemas["Backend"];
export type Backends = Schemas["Backends"];
export type BranchEndpoint = Schemas["EndpointCard"];
export type Budget = Schemas["Budget"];
export type CommittedTransaction = Schemas["CommittedTransaction"];
export type CsvEvent = Schemas["CsvEvent"];
export type CsvLoaded = Schemas["CsvLoaded"];
export type CsvQuestion = Schemas["CsvQuestion"];
export type CsvReport = Schemas["CsvReport"];
export type CsvRequest = Schemas["CsvRequest"];
export type CsvSetting = Schemas["CsvSetting"];
export type Deleted = Schemas["Deleted"];
export type DiffReport = Schemas["DiffReport"];
export type ClusterHealth = Schemas["ClusterHealth"];
export type Destination = Schemas["Destination"];
export type DestinationTest = Schemas["DestinationTest"];
export type Drill = Schemas["Drill"];
export type HistoryLine = Schemas["HistoryLine"];
export type Import = Schemas["Import"];
export type Imports = Schemas["Imports"];
export type KeyPasswords = Schemas["KeyPasswords"];
export type KnownHost = Schemas["KnownHost"];
export type Level = Schemas["Level"];
export type Limits = Schemas["Limits"];
export type LogEntry = Schemas["LogEntry"];
export type LogPage = Schemas["Log"];
export type Loss = Schemas["Mark"];
export type MeasureLine = Schemas["MeasureLine"];
export type Measurement = Schemas["Measurement"];
export type Newer = Schemas["Newer"];
export type OnConflict = Schemas["OnConflict"];
export type Outlook = Schemas["Outlook"];
export type OverviewPage = Schemas["Overview"];
export type OverviewProject = Schemas["ProjectCard"];
export type Masking = Schemas["Masking"];
export type ProjectStorage = Schemas["ProjectStorage"];
export type RedactedStatement = Schemas["RedactedStatement"];
export type Replica = Schemas["Replica"];
export type RowChange = Schemas["RowChange"];
export type Series = Schemas["Series"];
export type SeriesName = keyof Series["values"];
export type ServerLog = Schemas["ServerLog"];
export type Session = Schemas["ConsoleSession"];
export type Slot = Schemas["Slot"];
export type SlotList = Schemas["Slots"];
export type SqlSession = Schemas["SqlSession"];
export type SqlStatements = Schemas["SqlStatements"];
export type StorageMeasurement = Schemas["StorageMeasurement"];
export type StorageUsage = Schemas["StorageUsage"];
export type StoredBranch = Schemas["BranchCard"];
export type TableChanges = Schemas["TableChanges"];
export type TableColumns = Schemas["TableColumns"];
export type Tier = Schemas["GET /ogel/v1/projects/{project}/tier"][number];
export type TransactionPage = Schemas["TransactionPage"];
export type Trouble = Schemas["Trouble"];
export type Undeleted = Schemas["Undeleted"];
export type Upgrade = Schemas["Upgrade"];
export type UpgradeList = Schemas["Upgrades"];
export type Usage = Schemas["Usage"];
export type UsageLine = Schemas["Line"];
export type WaitClass = Schemas["WaitClass"];
export type Wal = Schemas["WalHistory"];
export type Why = Schemas["GET /ogel/v1/projects/{project}/why"][number];
