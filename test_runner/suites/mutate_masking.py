"""Disables each rule of masked projects in turn, and requires a test to fail (`make mutate-masking`)."""

from __future__ import annotations

import sys

from suites.cluster_mutations import run
from suites.mutation import Mutation, choose

CORE = "masking/src"
JOB = "import/src/mask"
PLANE = "control-plane/operations/src/masked"
MARKERS, UPDATE, CHANGES = "no_marker_reaches", "an_update_equals", "changed_columns_and_rules"
PAIRS, CONFINED = "no_pair_of_columns", "neither_marks"
FILES = ["test_runner/tests/test_masking.py", "test_runner/tests/test_masking_job.py"]

MUTATIONS = [
    Mutation(
        "M1", "a new column passes", f"{CORE}/plan.rs", "!one.rules.contains_key(&column.number)", "false", CHANGES
    ),
    Mutation(
        "M1", "a replaced column passes", f"{CORE}/review.rs", "if ([[is_replaced]] || is_unmasked)", "false", CHANGES
    ),
    Mutation("M1", "JSON is kept", f"{CORE}/transform/json.rs", "&Rule::Scramble", "&Rule::Keep", MARKERS),
    Mutation(
        "M2", "the key is fixed", f"{JOB}/sessions.rs", "self.order.key.as_bytes()", '"".as_bytes()', "its_own_key"
    ),
    Mutation("M3", "rules do not propagate", f"{CORE}/plan.rs", "if [[is_stored]] &&", "false", UPDATE),
    Mutation(
        "M3", "unique keys pass", f"{CORE}/constraints.rs", "columns.iter().any(merges)", "false", "check_refuses"
    ),
    Mutation(
        "M4",
        "statistics are dumped",
        f"{JOB}/definitions.rs",
        "[&SCHEMA_ONLY, arguments].concat()",
        '[&["--no-data", "--statistics", "--section=data"], &SCHEMA_ONLY[1..], arguments].concat()',
        MARKERS,
    ),
    Mutation("M4", "views are stale", f"{JOB}/derived.rs", "refresh_views(&mut pipe.to, plan)", "Ok(())", MARKERS),
    Mutation(
        "M5", "settings are copied", f"{JOB}/definitions.rs", "!self.plan.settings.contains(&name)", "false", MARKERS
    ),
    Mutation("M5", "large objects are copied", f"{JOB}/full.rs", "database.copies_large_objects", "true", MARKERS),
    Mutation("M6", "any key reads errors", f"{PLANE}/mod.rs", "!reads_source", "false", MARKERS),
    Mutation("M7", "any key changes rules", f"{PLANE}/mod.rs", "if [[wanted.rules.is_some()]] ||", "false", MARKERS),
    Mutation(
        "M8",
        "stricter rules pass",
        f"{CORE}/review.rs",
        "&& [[before.rule != now.rule]] && now.rule != keep",
        "false",
        CHANGES,
    ),
    Mutation("M9", "writes survive", f"{PLANE}/refresh.rs", "Some(baseline.target.1.to_string())", "None", UPDATE),
    Mutation("M9", "migrations pass", f"{JOB}/mod.rs", "definitions != record.definitions", "false", "cannot_follow"),
    Mutation(
        "M10",
        "the reader is a superuser",
        "compute/host/src/masking_source.rs",
        'statements.join("; ")',
        '$.replace("BYPASSRLS", "SUPERUSER")',
        "as_a_superuser",
    ),
    Mutation(
        "M3",
        "indexes are not tried",
        f"{JOB}/check.rs",
        "in [[&plan.table.indexes]] {",
        "const { &Vec::new() }",
        "tries_indexes",
    ),
    Mutation("M7", "any key approves", f"{PLANE}/mod.rs", "!wanted.approve.is_empty()", "false", MARKERS),
    Mutation(
        "M8",
        "an upgrade is silent",
        f"{JOB}/mod.rs",
        "earlier.functions < transform::VERSION",
        "false",
        "masked_weakly",
    ),
    Mutation("M12", "columns share a mapping", f"{CORE}/select.rs", "treatment.mapping.is_empty()", "true", PAIRS),
    Mutation(
        "M12", "paths share a mapping", f"{CORE}/transform/keyed.rs", "if [[self.scope == 0]] { 0 }", "true", PAIRS
    ),
    Mutation(
        "M12", "letters keep their block", f"{CORE}/transform/scramble.rs", "range.contains(&point)", "false", PAIRS
    ),
    Mutation("M13", "given rules approve all", f"{CORE}/review.rs", "now != written(rules)", "true", "approve_only"),
    Mutation("M13", "definitions may change", f"{CORE}/review.rs", "hash(&found)", "hash(&0)", "a_redefined"),
    Mutation("M13", "a refresh marks", f"{PLANE}/refresh.rs", "stored.refresh.number > 1", "false", CONFINED),
    Mutation(
        "M14",
        "passwords are copied",
        f"{JOB}/definitions.rs",
        "has_password(&statement.text)",
        "false",
        "a_password_in",
    ),
    Mutation(
        "M14",
        "the target can connect",
        f"{PLANE}/refresh.rs",
        '"off"), [[ISOLATED]], MINIMAL_PREWARM',
        '(ISOLATED.0, "off")',
        CONFINED,
    ),
    Mutation(
        "M15",
        "conditions need no approval",
        f"{CORE}/review.rs",
        "!now.kept.is_subset(&before.kept)",
        "false",
        "conditions_follow",
    ),
    Mutation("M15", "references dangle", f"{CORE}/conditions.rs", "&& [[!has_array]]", "false", "conditions_follow"),
    Mutation("M15", "children are stale", f"{JOB}/dependents.rs", "Ok([[has_moved]] ||", "false", "enter_or_leave"),
]

if __name__ == "__main__":
    sys.exit(run(choose(MUTATIONS, __doc__), FILES))
