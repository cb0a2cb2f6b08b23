"""`make bench-scale` runs both workloads on both systems, and reports every interval."""

import json
import subprocess
import sys

import pytest

from harness.cluster import ROOT


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    ["--keys zipfian --network-ms 1 --latency-minutes 0.03", "--workload tpcc --caches both --then warm-up backup"],
)
def test_a_short_run(options: str):
    arguments = f"--json --size-mb 32 --caches small --minutes 0.1 --report-s 2 --clients 4 --bucket-ms 2 {options}"
    command = [sys.executable, "-m", "bench.scale", *arguments.split()]
    report = json.loads(subprocess.check_output(command, cwd=ROOT / "test_runner"))
    [result] = report["rounds"]
    for system in ("ogelbase", "stock"):
        assert 24 < report["load"][system]["size_mb"] < 56
        assert [interval["end_s"] for interval in result[system]["intervals"]] == [2, 4, 6]
        assert all(result[system]["summary"][name] > 0 for name in ("tps", "pages_per_tx", "wal_bytes_per_tx"))
    assert result["ogelbase"]["intervals"][-1]["layers_mb"] > 0
    if "both" in options:
        assert result["ogelbase"]["summary"]["cache_writes_per_tx"] == 0
        assert result["ogelbase with default caches"]["summary"]["cache_writes_per_tx"] > 0
    assert ("fixed_rate" in report) == ("--latency-minutes" in options)
    assert "--then" not in options or report["warm-up"]["downloaded_mb"] > 0 < report["backup"]["restore_s"]
