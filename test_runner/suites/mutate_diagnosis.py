"""Disables each rule of the diagnosis in turn, and requires a test to fail (`make mutate-diagnosis`)."""

from __future__ import annotations

import sys

from suites.cluster_mutations import run
from suites.mutation import Mutation, choose

SUPERVISOR, HOST = "compute/http/src", "compute/host/src"
NOTIFICATIONS = "control-plane/operations/src/notifications"
ROLE_SESSION = "compute/migrate/src/upgrade/care/role_session.rs"
INCIDENT, DESTINATION, COPY = "g5_an_incident", "g6_a_failing_destination", "g8_indexes"
ROUTES = "each_route_with_each_kind"
TESTED = ["advice", "connection_leak", "diagnosis", "keys", "notifications", "on_call", "outages", "server_log"]
FILES = [f"test_runner/tests/test_{name}.py" for name in TESTED]
READ_CATALOG = """let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let read = async {
        crate::sql::connect(shown.socket.as_deref()).await.ok()?.simple_query("TABLE pg_authid").await.ok()
    };
    drop(runtime.map(|runtime| runtime.block_on(read)));"""

MUTATIONS = [
    Mutation(
        "G1",
        "the sampler reads a catalog",
        f"{SUPERVISOR}/activity/sampler.rs",
        "= [[sample(directory, recorder)]] else",
        f"{READ_CATALOG} $",
        "g1_logins",
    ),
    Mutation(
        "G2", "a stop loses a minute", f"{SUPERVISOR}/activity/mod.rs", "batch.minutes.is_empty()", "true", INCIDENT
    ),
    Mutation(
        "G3",
        "the history keeps comments",
        f"{SUPERVISOR}/activity/statements.rs",
        'redact::statement(&if is_cut == "t" { text + "…" } else { text })',
        "text",
        INCIDENT,
    ),
    Mutation(
        "G3",
        "the log keeps passwords",
        f"{HOST}/server_log/parse.rs",
        "texts.iter().all(|text| password_start(text).is_none())",
        "true",
        "g3_the_log",
    ),
    Mutation(
        "G3",
        "a masked copy is recorded",
        f"{HOST}/launch.rs",
        "|setting| [[is_unrecorded(setting)]]",
        "false",
        "g3_the_copy",
    ),
    Mutation(
        "G4",
        "a log outlives its purge",
        "control-plane/core/src/hosts/log_purge.rs",
        "for id in [[unknown]] {",
        "Vec::new()",
        "g4_a_purge",
    ),
    Mutation(
        "G4",
        "a destination outlives its purge",
        "control-plane/catalog/src/deleted.rs",
        '"DELETE FROM destination WHERE project = ?"',
        '"DELETE FROM destination WHERE project = ? AND false"',
        "its_own_destinations",
    ),
    Mutation(
        "G5",
        "names control the terminal",
        "ogel/src/commands/diagnose.rs",
        r'text.replace(is_unsafe, "\u{fffd}")',
        "text.to_owned()",
        INCIDENT,
    ),
    Mutation("G6", "redirects pass", f"{NOTIFICATIONS}/http.rs", "Policy::none()", "Policy::default()", DESTINATION),
    Mutation(
        "G6",
        "errors contain the URL",
        f"{NOTIFICATIONS}/http.rs",
        "describe(&error.without_url())",
        "error.to_string()",
        DESTINATION,
    ),
    Mutation(
        "G6",
        "any key manages destinations",
        "control-plane/src/api/gate.rs",
        'access::check(needs.ok_or_else(closed)?, "perform this operation")?',
        "()",
        DESTINATION,
    ),
    Mutation(
        "G6",
        "a restored cluster sends",
        "control-plane/src/restore.rs",
        "notifications::disable_all(&tx)?",
        "1_usize",
        "g6_a_restored",
    ),
    Mutation("G8", "foreign tables work", ROLE_SESSION, '(REPLAY, [["on"]])', '"off"', COPY),
    Mutation("G8", "statements commit", ROLE_SESSION, '[["ROLLBACK"]]).await.map(', '"COMMIT"', COPY),
    Mutation(
        "G8",
        "a superuser runs a tenant's code",
        ROLE_SESSION,
        "lesser_owner(socket, database, role).await.map_err(refused).map_err(Failure::Compute)?",
        "None",
        COPY,
    ),
    Mutation(
        "G8",
        "the disk is not limited",
        f"{HOST}/advice/measure/limits.rs",
        "written + bytes > f64::from(self.disk_mb) * 1_048_576.0",
        "false",
        "g8_a_measurement",
    ),
    Mutation(
        "G10",
        "an on-call key opens every route",
        "control-plane/src/api/gate.rs",
        "on_call::allows(&key, method, route)",
        "true",
        ROUTES,
    ),
    Mutation("G10", "the log needs no grant", "control-plane/src/api/on_call.rs", "key.server_log", "true", ROUTES),
    Mutation(
        "G10",
        "sessions show literals",
        f"{SUPERVISOR}/sessions/mod.rs",
        "redact::statement(&decode(&hex))",
        "decode(&hex)",
        "ends_a_lock_queue",
    ),
    Mutation(
        "G10",
        "internal sessions count as clients",
        f"{SUPERVISOR}/sessions/mod.rs",
        'is_client.as_deref() != Some("t")',
        "false",
        "only_the_listed_transaction",
    ),
    Mutation(
        "G11",
        "the diagnosis has no reserve",
        "control-plane/operations/src/sql/reserved.rs",
        "connected.ok()",
        "None",
        "g11_diagnosis",
    ),
    Mutation(
        "G11",
        "the supervisor has no reserve",
        "compute/src/postgres/session.rs",
        'options.parameter("replication", "database")',
        "options",
        "g11_the_supervisor",
    ),
    Mutation(
        "G11",
        "a superuser queues",
        "proxy/src/identity.rs",
        "if [[is_superuser_session]] {",
        "false",
        "g11_a_superuser",
    ),
]

if __name__ == "__main__":
    sys.exit(run(choose(MUTATIONS, __doc__), FILES))
