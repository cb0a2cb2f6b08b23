"""A client that loses its server all the time does not notice; and whatever it noticed would be seen."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from twin.changes import PROCESS, Conversation, Side, fails, process_of, shown, two_ways
from twin.talk import Step, Visit, life
from twin.wire import SYNC, Client, bind, describe, execute, parse, turn


@pytest.fixture(scope="module")
def sides() -> Iterator[tuple[Side, Side]]:
    with two_ways() as sides:
        yield sides


@pytest.mark.parametrize("seed", [3, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 6, 8))])
def test_answers_are_those_of_a_server_of_ones_own(sides: tuple[Side, Side], seed: int) -> None:
    start, steps = life(seed, 60)
    difference = fails(sides, start, steps)
    assert difference is None, shown(sides, start, steps, difference or "")


@pytest.mark.slow
def test_a_difference_is_seen_and_shown_alone(sides: tuple[Side, Side]) -> None:
    start, steps = life(11, 20)
    steps.insert(0, Step(PROCESS))
    difference = fails(sides, start, steps)
    assert difference and "pg_backend_pid" in difference
    assert shown(sides, start, steps, difference).endswith(f"said:\n  {PROCESS}")


def test_visits_take_the_server(sides: tuple[Side, Side]) -> None:
    conversation = Conversation(sides, "")
    pooled: Client = conversation.clients[1]
    processes = [process_of(pooled)]
    for is_stranger in (False, True):
        conversation.receive(Visit("SET work_mem = '1MB'", is_stranger))
        processes.append(process_of(pooled))
    conversation.hold([])
    assert processes[0] == processes[1] != processes[2], "a visitor leaves it as it found it, a stranger has it ended"


@pytest.mark.parametrize(
    ("sql", "is_refused"), [("DEALLOCATE ALL", True), ("DO $$BEGIN EXECUTE 'DEALLOCATE ALL'; END$$", False)]
)
def test_a_pipeline_that_deallocates_a_statement_cannot_use_it(
    sides: tuple[Side, Side], sql: str, is_refused: bool
) -> None:
    """The proxy does not recognize a deallocation inside a `DO` block, as the manual states."""
    conversation = Conversation(sides, "")
    conversation.compare(turn(parse("a", "SELECT 1"), SYNC))
    conversation.receive(Visit("SELECT 1", True))
    use = [bind("", "a", ()), describe("P", ""), execute("")]
    pipeline = turn(parse("", sql), bind("", "", ()), execute(""), *use, SYNC)
    refused = [any("C26000" in answer for answer in client.say(pipeline)) for client in conversation.clients]
    conversation.leave()
    assert refused == [True, is_refused]
