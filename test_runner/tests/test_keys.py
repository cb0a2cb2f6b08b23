"""Keys that open some projects, or may do little.

Each route of the API's own description is tried with each kind of key.
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Iterator
from typing import Any

import psycopg

from harness.api import Api, read_url
from harness.cluster import Cluster, wait_until
from harness.keys import Key, create_key

RIGHTS = ["read", "branches", "write", "all"]
FOR_SERVICES = {
    "hosts": {"/ogel/v1/hosts"},
    "proxies": {
        "/ogel/v1/logins",
        "/ogel/v1/activity",
        "/ogel/v1/states",
        "/ogel/v1/pauses",
        "/ogel/v1/endpoints/{endpoint}/wake",
    },
}
BRANCH = "/projects/{project}/branches/{branch}"
# All that is open to these rights but for GET. A route that joins them is looked at by somebody first.
CHANGES = {
    "read": {
        "POST /ogel/v1/projects/{project}/masking/check",
        "POST /ogel/v1/projects/{project}/sql",
        "POST /ogel/v1/projects/{project}/sql/split",
        "POST /ogel/v1/sql/{session}/run",
        "POST /ogel/v1/sql/{session}/cancel",
        "DELETE /ogel/v1/sql/{session}",
        f"POST /ogel/v1{BRANCH}/look",
        f"POST /ogel/v1{BRANCH}/diff",
    },
    "branches": {
        "POST /api/v2/projects/{project}/branches",
        "POST /api/v2/projects/{project}/snapshots/{snapshot}/restore",
        "POST /ogel/v1/projects/{project}/deleted/{deleted}/undelete",
        f"PATCH /api/v2{BRANCH}",
        f"DELETE /api/v2{BRANCH}",
        f"DELETE /ogel/v1{BRANCH}",
        f"POST /ogel/v1{BRANCH}/reset",
        f"POST /ogel/v1{BRANCH}/reach",
        f"POST /api/v2{BRANCH}/roles/{{role}}/reveal_password",
        f"POST /ogel/v1{BRANCH}/upgrades",
        "POST /ogel/v1/projects/{project}/upgrades/{upgrade}/cancel",
        *(f"POST /api/v2{BRANCH}/{verb}" for verb in ("restore", "snapshot", "recover")),
    },
}


# A key that is limited to its own branches can read their server log and activity history, which need a higher level.
OWN_DIAGNOSIS = re.compile(r"/server-log|{branch}/activity$")
# It also has the routes of the level `branches`, except these.
NOT_FOR_OWN_BRANCHES = re.compile(
    r"snapshot|upgrades|imports|replicas|consumption|masking/(?!check)|{project}/roles|/(operations|log|usage|troubles|tier|budget)$"
)
AUDITED_READS = ("/reveal_password", "/connection_uri", "/server-log", "/download", "/schema", "/compare_schema")
SESSIONS = re.compile(r"{branch}/sessions(/{backend}/(cancel|terminate))?$")
# All that an on-call key can read besides the sessions. Its server log is a separate grant.
ON_CALL_READS = re.compile(
    r"/api/v2/(auth|projects(/{project}(/branches|/endpoints|/branches/{branch}/endpoints)?)?)"
    r"|/ogel/v1/(overview|health|troubles|replicas)"
    r"|/ogel/v1/projects/{project}/(replicas|states|why|branches(/{branch}/(series|activity|advice))?)"
)


def routes(key: Key) -> Iterator[tuple[str, str, dict[str, Any]]]:
    """Method, path and description of all that asks for a key."""
    for path, item in key.ask("GET", "/v1/openapi.json")["paths"].items():
        if path.startswith(("/api/v2/", "/ogel/v1/")) and path != "/ogel/v1/session":
            yield from ((method.upper(), path, one) for method, one in item.items() if method != "parameters")


def filled(path: str, names: dict[str, str]) -> str:
    return re.sub(r"{(\w+)}", lambda name: names.get(name[1], "none"), path)


def test_each_route_with_each_kind_of_key(cluster: Cluster):
    api = Api(cluster)
    mine, other = api.create("mine"), api.create("theirs")
    cluster.ogel("branch", "create", "dev", "-p", "theirs")
    cluster.ogel("branch", "delete", "dev", "-p", "theirs")
    api.ask("POST", f"/projects/{mine['project']['id']}/branches", {"branch": {"name": "old"}})
    deleted = cluster.ogel("branch", "delete", "old", "-p", "mine")["id"]
    hidden = api.create("hidden")["project"]["id"]
    api.ask("DELETE", f"/projects/{hidden}")
    # No request of the sweep changes anything: what it names is not there or is protected, and no body is understood.
    for made in (mine, other):
        api.ask("PATCH", f"/projects/{made['project']['id']}/branches/main", {"branch": {"protected": True}})
    keys = {
        (right, some): create_key(api, f"{right} {some}", "--right", right, *["-p", "mine"] * some)
        for right in RIGHTS
        for some in (False, True)
    }
    services = {scope: create_key(api, scope, "--for", scope) for scope in FOR_SERVICES}
    own = create_key(api, "own", "--own-branches", "-p", "mine")
    on_call = {
        "on call": create_key(api, "on call", "--on-call", "-p", "mine"),
        "on call, log": create_key(api, "on call, log", "--on-call", "--server-log"),
    }
    expired = create_key(api, "expired", "--expires", "3s")
    audited: Counter[tuple[str | None, str, int]] = Counter()

    def send(name: str, key: Key) -> tuple[int, str]:
        status, text = key.send(method, at, body)
        is_audited = method != "GET" or path.endswith(AUDITED_READS) or SESSIONS.search(path) or name in on_call
        if status == 403 or (name not in FOR_SERVICES and is_audited):
            audited[name, f"{method} {path}", status] += 1
        return status, text

    all_routes, wrong = list(routes(keys["all", False])), []
    assert len(all_routes) >= 90
    for method, path, described in all_routes:
        needs, body = described.get("x-needs"), None if method == "GET" else "no object"
        for made in (mine, other) if "{project}" in path else (mine,):
            at = filled(path, {"project": made["project"]["id"]})
            for (right, some), key in keys.items():
                has_right = RIGHTS.index(right) >= RIGHTS.index(needs) if needs else (right, some) == ("all", False)
                status, text = send(f"{right} {some}", key)
                if status >= 500 or status == 401 or (status != 403) != (has_right and not (some and made is other)):
                    wrong.append(f"{method} {at}, {right}, {some=}: {status} {text[:200]}")
            for scope, key in services.items():
                if (send(scope, key)[0] != 403) != (method == "POST" and path in FOR_SERVICES[scope]):
                    wrong.append(f"{method} {at}, {scope}")
            for name, key in on_call.items():
                is_read = ON_CALL_READS.fullmatch(path) or (name == "on call, log" and "/server-log" in path)
                is_listed = bool(SESSIONS.search(path) or (method == "GET" and is_read))
                if (send(name, key)[0] != 403) != (is_listed and (made is mine or name == "on call, log")):
                    wrong.append(f"{method} {at}, {name}")
            is_open = (needs in RIGHTS[:2] and not NOT_FOR_OWN_BRANCHES.search(path)) or OWN_DIAGNOSIS.search(path)
            if (send("own", own)[0] != 403) != (bool(is_open or SESSIONS.search(path)) and made is mine):
                wrong.append(f"{method} {at}, own branches")
        if re.search("{(branch|endpoint|operation|deleted)}", path):
            ids = {kind: mine[f"{kind}s"][0]["id"] for kind in ("endpoint", "operation")}
            at = filled(path, {"project": mine["project"]["id"], "branch": "main", "deleted": deleted, **ids})
            if send("own", own)[0] != 403:
                wrong.append(f"{method} {at}, another key's branch")
    assert not wrong, "\n".join(wrong)
    wait_until(lambda: expired.send("GET", "/api/v2/auth")[0] == 401, "the key expires")
    for key in (expired, Key(own.root, "unknown")):
        assert {key.send(method, filled(path, {}))[0] for method, path, _ in all_routes} == {401}
    audited.update(
        {("expired", "authenticate", 401): len(all_routes) + 1, (None, "authenticate", 401): len(all_routes)}
    )
    for entry in cluster.ogel("audit", "--limit", "9999")["entries"]:
        assert entry["address"] == "127.0.0.1" and ("{project}" not in entry["action"] or entry["project"]), entry
        if entry["key"] != "local":
            audited[entry["key"], entry["action"], entry["status"]] -= entry["count"]
    assert {request: missing for request, missing in audited.items() if missing} == {}
    for right, expected in CHANGES.items():
        assert {
            f"{method} {path}" for method, path, one in all_routes if method != "GET" and one.get("x-needs") == right
        } == expected

    # All that can be read, of things that are there: no password, and no word of another project.
    project, (endpoint,) = mine["project"]["id"], mine["endpoints"]
    names = {"project": project, "branch": "main", "endpoint": endpoint["id"], "role": "mine", "database": "mine"}
    names |= {"operation": mine["operations"][0]["id"], "id": "org-local-ogel-00000001"}
    query = "database_name=mine&role_name=mine&db_name=mine&base_branch_id=main&include_deleted=true"
    query += "&from=2026-01-01T00:00:00Z&to=2036-01-01T00:00:00Z&granularity=monthly&points=1"
    password, others = mine["roles"][0]["password"], api.catalog("SELECT id FROM project") - {project} | {hidden}
    reads = [f"{filled(path, names)}?{query}" for method, path, _ in all_routes if method == "GET"] + [
        "/api/v2/projects?recoverable=true"
    ]
    seen = {
        kind: "".join(keys[kind].send("GET", path)[1] for path in reads)
        for kind in [("branches", True), ("write", False)]
    }
    diagnosed = "".join(on_call["on call"].send("GET", path)[1] for path in reads)
    assert project in diagnosed
    for secret in (password, *others):
        assert secret not in diagnosed, secret
        assert secret in seen["write", False] and secret not in seen["branches", True], secret


def test_a_key_does_what_its_right_says_and_no_more(cluster: Cluster):
    api, made = Api(cluster), cluster.ogel("project", "create", "shop")
    url, project = made["connection_string"], made["project"]["id"]
    with psycopg.connect(url, autocommit=True) as client:
        client.execute("CREATE TABLE t AS SELECT 1 AS a")
    reader, brancher, writer = (create_key(api, "tried", "--right", right, "-p", "shop,main") for right in RIGHTS[:3])
    v2, own = f"/api/v2/projects/{project}", f"/ogel/v1/projects/{project}"

    session = reader.ask("POST", f"{own}/sql", {})["session"]
    text = reader.send("POST", f"/ogel/v1/sql/{session}/run", {"sql": "SELECT a + 41 FROM t"})[1]
    assert '"42"' in text, text
    write = {"sql": "BEGIN READ WRITE; UPDATE t SET a = 2; COMMIT"}
    assert '"25006"' in reader.send("POST", f"/ogel/v1/sql/{session}/run", write)[1]
    with psycopg.connect(url) as client:
        assert client.execute("SELECT a FROM t").fetchall() == [(1,)]
    writers = writer.ask("POST", f"{own}/sql", {})["session"]
    assert reader.send("POST", f"/ogel/v1/sql/{writers}/run", {"sql": "SELECT 1"})[0] == 403
    assert create_key(api, "tried", "-p", "main").send("POST", f"/ogel/v1/sql/{session}/cancel")[0] == 403
    (main,) = api.catalog("SELECT id FROM project WHERE name = 'main'")
    body: Any
    for path, body in [("sql", {}), ("branches/main/look", {"at": "2036-01-01T00:00:00Z"})]:
        assert "owner is a superuser" in reader.send("POST", f"/ogel/v1/projects/{main}/{path}", body)[1]

    wanted = {"branch": {"name": "ci"}, "endpoints": [{"type": "read_write"}]}
    branch = brancher.ask("POST", f"{v2}/branches", wanted)
    assert read_url(url)[0]["password"] not in json.dumps(branch)
    brancher.ask("POST", f"{own}/branches/ci/reset", {"keep": False})
    writer.ask("POST", f"{own}/branches/main/reset", {"from": "ci", "keep": True})
    writer.ask("POST", f"{v2}/branches", {"branch": {"name": "locked", "protected": True}})
    for key, method, path, body in [
        *(
            (brancher, "POST", f"{own}/branches/{name}/reset", {"from": "ci", "keep": False})
            for name in ("main", "-", "main-before-1")
        ),
        *(
            (brancher, "PATCH", f"{v2}/branches/{name}", {"branch": {"name": "x", "protected": False}})
            for name in ("main", "locked")
        ),
        (brancher, "POST", f"{v2}/branches/main/restore", {"source_branch_id": "ci"}),
        (brancher, "DELETE", f"{own}/branches/main-before-1", None),
        (brancher, "PATCH", f"{v2}/branches/ci", {"branch": {"protected": True}}),
        (brancher, "POST", f"{v2}/branches", {"branch": {"protected": True}}),
        (
            brancher,
            "POST",
            f"{v2}/branches",
            {"endpoints": [{"type": "read_write", "settings": {"pg_settings": {"jit": "off"}}}]},
        ),
        *((writer, "DELETE", f"{root}/branches/ci?hard_delete=true", None) for root in (v2, own)),
        (writer, "DELETE", f"{v2}/snapshots/none?hard_delete=true", None),
        (writer, "POST", "/api/v2/projects", {"project": {}}),
    ]:
        assert key.send(method, path, body)[0] == 403, (method, path)
    brancher.ask("DELETE", f"{v2}/branches/ci")
    brancher.ask("POST", f"{v2}/branches/{branch['branch']['id']}/recover")
    assert reader.send("POST", "/ogel/v1/session", {"key": writer.secret}, **{"x-ogel-console": "1"})[0] == 200
    assert "this route does not exist" in reader.send("GET", f"{v2}/jwks")[1]
    assert ", main)  last used at 20" in cluster.run("key", "list").stdout

    writer.ask("PATCH", f"{v2}/branches/locked", {"branch": {"protected": False}})
    api.ask("DELETE", f"/projects/{project}")
    assert writer.send("POST", f"{own}/deleted/{project}/undelete")[0] == 403
    for body, words in [
        ({"projects": []}, "cannot be empty"),
        ({"projects": ["no"]}, "not found"),
        ({"scope": "hosts", "right": "read"}, "cannot have a permission level"),
    ]:
        assert words in api.refusal("POST", "/api_keys", {"key_name": "bad", **body})


def test_a_key_of_one_project_leaves_the_host_and_the_names_of_others_alone(cluster: Cluster):
    api, wrong = Api(cluster), []
    mine, theirs = api.create("mine"), cluster.ogel("project", "create", "theirs")["connection_string"]
    writer, v2 = create_key(api, "tried", "--right", "write", "-p", "mine"), f"/api/v2/projects/{mine['project']['id']}"
    endpoint = f"{v2}/endpoints/{mine['endpoints'][0]['id']}"
    for name in (
        "SSL_passphrase_command",
        " recovery_end_command ",
        "archive_cleanup_command=x",
        "session_preload_libraries",
        "include_if_exists",
        "jit_provider",
        "plperl.on_init",
    ):
        settings = {"pg_settings": {name: "none"}}
        for path, body in [
            (endpoint, {"endpoint": {"settings": settings}}),
            (v2, {"project": {"default_endpoint_settings": settings}}),
        ]:
            if writer.send("PATCH", path, body)[0] != 403:
                wrong.append(f"it sets {name}")
    writer.ask("PATCH", endpoint, {"endpoint": {"settings": {"pg_settings": {"work_mem": "5MB"}}}})
    writer.ask("PATCH", v2, {"project": {"name": "mine", "default_endpoint_settings": {"pg_settings": {}}}})
    if writer.send("PATCH", v2, {"project": {"name": "main"}})[0] != 403:
        wrong.append("`-p main` means its project")

    writer.ask("POST", f"{v2}/branches/main/databases", {"database": {"name": "theirs", "owner_name": "mine"}})
    try:
        psycopg.connect(theirs, user="theirs").close()
    except psycopg.OperationalError as error:
        wrong.append(f"who names only the database is shut out: {error}")
    assert not wrong, "\n".join(wrong)
