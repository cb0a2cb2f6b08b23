"""Every service describes its HTTP interface (OpenAPI), and answers as it says."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Callable
from typing import Any

import pytest
from jsonschema import Draft202012Validator
from openapi_spec_validator import OpenAPIV31SpecValidator

from harness.api import Api
from harness.cluster import ROOT, Cluster

GENERATOR = ROOT / "console/generator"


@pytest.fixture(scope="module")
def cluster(module_cluster: Cluster) -> Cluster:
    return module_cluster.up()


def compared(description: dict[str, Any], ask: Callable[[str], Any], names: dict[str, str]) -> tuple[int, list[str]]:
    """Asks for all that can be read without a query; returns how much that was, and what is not as described."""
    OpenAPIV31SpecValidator(description).validate()
    count, wrong = 0, []
    for path, item in description["paths"].items():
        reads = item.get("get", {})
        answer = reads.get("responses", {}).get("200", {}).get("content", {}).get("application/json")
        needs_more = any(one["required"] for one in reads.get("parameters", []))
        # A move exists only in a cluster with two hosts.
        needs_more |= path.endswith("/endpoints/{endpoint}/move")
        if answer is None or needs_more or not set(re.findall(r"{(\w+)}", path)) <= names.keys():
            continue
        schema = {**answer["schema"], "components": description["components"]}
        filled = path.replace("/api_keys/{id}", "/api_keys/1").format(**names)
        errors = Draft202012Validator(schema).iter_errors(ask(filled))
        wrong += [f"{path}: {error.message} at {error.json_path}" for error in errors]
        count += 1
    return count, wrong


def test_services_answer_as_they_describe_themselves(cluster: Cluster):
    api, config = Api(cluster), cluster.config()
    made = api.create("shop")
    (endpoint,) = made["endpoints"]
    names = {
        "tenant": config["tenant"],
        "timeline": config["branches"][0]["timeline"],
        "project": made["project"]["id"],
        "branch": endpoint["branch_id"],
        "endpoint": endpoint["id"],
        "role": made["roles"][0]["name"],
        "database": made["databases"][0]["name"],
        "operation": made["operations"][0]["id"],
    }
    ids = {"host": endpoint["id"], "control-plane": "org-local-ogel-00000001"}
    found, wrong = {}, []
    for node in cluster.ogel("status")["nodes"]:
        name, port = node["name"], node["http_port"]

        def ask(path: str, port: int = port) -> Any:
            return (
                api.ask("GET", path.removeprefix("/api/v2"))
                if path.startswith(("/api/", "/ogel/"))
                else api.node(port, path)
            )

        found[name], errors = compared(ask("/v1/openapi.json"), ask, names | {"id": ids.get(name, "")})
        wrong += [f"{name}: {error}" for error in errors]
    assert not wrong, "\n".join(wrong)
    assert found.pop("control-plane") >= 25
    assert found.pop("pageserver") >= 9
    assert found.pop("proxy") >= 1
    assert min(found.values()) >= 3, found


@pytest.mark.skipif(not (GENERATOR / "node_modules").exists(), reason="not there: `npm ci` in console/")
def test_the_console_has_the_types_that_are_described(cluster: Cluster):
    """So a field that is renamed in Rust stops the console from compiling. `make console-types` writes them."""
    description = Api(cluster).node(cluster.config()["platform"]["control_plane_port"], "/v1/openapi.json")
    command = ["node", "generate.mjs", *([] if os.environ.get("OGEL_WRITE_CONSOLE_TYPES") else ["--check"])]
    done = subprocess.run(command, cwd=GENERATOR, input=json.dumps(description), capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
