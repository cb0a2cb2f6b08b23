"""The mutation suites stay in step with the sources and the documented invariants."""

from __future__ import annotations

import re

from harness.cluster import ROOT
from suites import mutate_diagnosis, mutate_masking, mutate_replica
from suites.layer_mutations import MUTATIONS
from suites.mutate_layers import SWITCH
from suites.mutation import with_switches


def test_every_invariant_has_a_mutation_that_applies() -> None:
    documented = re.findall(r"^\| (S\d+) \|", (ROOT / "docs/layer-store.md").read_text(), re.M)
    assert set(documented) == {one.hazard for one in MUTATIONS}
    switches = sum(source.count(SWITCH) for source in with_switches(MUTATIONS, SWITCH).values())
    assert switches == len({one.name for one in MUTATIONS}) == len(MUTATIONS)


def test_every_masking_rule_has_a_mutation_that_applies() -> None:
    mutations = mutate_masking.MUTATIONS
    assert {one.hazard for one in mutations} == {f"M{number}" for number in range(1, 16) if number != 11}
    assert sum(source.count(SWITCH) for source in with_switches(mutations, SWITCH).values()) == len(mutations)


def test_every_rule_of_the_diagnosis_has_a_mutation_that_applies() -> None:
    mutations = mutate_diagnosis.MUTATIONS
    assert {one.hazard for one in mutations} == {f"G{number}" for number in range(1, 12) if number not in (7, 9)}
    assert sum(source.count(SWITCH) for source in with_switches(mutations, SWITCH).values()) == len(mutations)


def test_every_mutation_of_the_replica_applies() -> None:
    mutations = mutate_replica.SERVICE_MUTATIONS
    assert sum(source.count(SWITCH) for source in with_switches(mutations, SWITCH).values()) == len(mutations)
    sources = {one: ROOT / "compute-ext" / one.file for one in mutate_replica.EXTENSION_MUTATIONS}
    assert [one.name for one, source in sources.items() if source.read_text().count(one.rule) != 1] == []
