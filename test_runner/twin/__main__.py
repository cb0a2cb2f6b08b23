"""`make twin`: N seeds, or one (SEED=n)."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import nullcontext
from functools import partial
from pathlib import Path

from harness.cluster import RELEASE
from harness.journal import seed_passed
from harness.levels import DEEP_TREE
from twin import __doc__ as essay
from twin.changes import run_changes
from twin.followed import BUFFERS, FollowedLife, followers
from twin.pair import Difference
from twin.restless import RestlessLife
from twin.schedule import Counts, Life
from twin.servers import OURS, Ours, Stock, both
from twin.upgraded import OLD, UpgradedLife

STATEMENTS = 250
# Of a conversation through the proxy. A longer one finds no more, but takes longer.
TURNS = 60


def report(seed: int, counts: Counts, seconds: float) -> str:
    return (
        f"seed {seed}: {counts.statements} statements, {counts.errors} errors, {counts.waits} waits, "
        f"{counts.kills} kills, {counts.restarts} restarts, {counts.pageserver_kills} of the pageserver, "
        f"{seconds:.1f} s"
    )


def run(
    seeds: list[int], statements: int, sabotage: str | None = None, restless: bool = False, buffers: str | None = None
) -> list[str]:
    """Returns what went wrong, one text for each seed that failed.

    `buffers`: of a replica that follows our server, beside a standby of stock's.
    """
    failures = []
    sqlstates: Counter[str] = Counter()
    target = f"twin-replica BUFFERS={buffers}" if buffers else "restless" if restless else "twin"
    with (
        both(limits=DEEP_TREE) as (ours, stock),
        followers(ours, stock, buffers) if buffers else nullcontext() as following,
    ):
        kind = partial(FollowedLife, following) if following else RestlessLife if restless else Life
        for seed in seeds:
            if failure := live(kind(ours, stock, seed, statements, transcript_of(seed), sabotage), target, sqlstates):
                failures.append(failure)
                clean_up(ours, stock)
        print("errors on both:", dict(sqlstates.most_common()))
        return failures


def run_upgraded(seeds: list[int], statements: int) -> list[str]:
    """As `run`, with new servers for each seed."""
    failures = []
    sqlstates: Counter[str] = Counter()
    for seed in seeds:
        with both(OLD, DEEP_TREE) as (ours, stock):
            life = UpgradedLife(ours, stock, seed, statements, transcript_of(seed))
            if failure := live(life, "twin-upgrade", sqlstates):
                failures.append(failure)
    print("errors on both:", dict(sqlstates.most_common()))
    return failures


def transcript_of(seed: int) -> Path:
    return RELEASE.parent / f"twin-{seed}.sql"


def live(life: Life, target: str, sqlstates: Counter[str]) -> str | None:
    """Prints how it went, and returns what went wrong. `target`: of make, which repeats it."""
    started, seed = time.monotonic(), life.seed
    try:
        counts = life.live()
    except Difference as difference:
        again = f"make {target} SEED={seed} STATEMENTS={life.length}"
        if (size := OURS["ogel.file_cache_size"]) != "0":
            again += f" FILE_CACHE={size}"
        failure = f"seed {seed}: {difference}\nstatements: {transcript_of(seed)}\nagain: {again}"
        print(failure, flush=True)
        return failure
    sqlstates.update(counts.sqlstates)
    transcript_of(seed).unlink()
    print(report(seed, counts, time.monotonic() - started), flush=True)
    seed_passed(seed)
    return None


def clean_up(*servers: Ours | Stock) -> None:
    """The next seed starts on servers where nothing is open.

    Prepared transactions of the failed one stay in its database.
    """
    for server in servers:
        server.stop("kill")
        server.start()


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="twin", description=essay, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seed", type=int, help="this one only")
    parser.add_argument("--seeds", type=int, default=10, help="how many, from --first on [default: %(default)s]")
    parser.add_argument("--first", type=int, default=1)
    parser.add_argument("--statements", type=int, help=f"of each seed [default: {STATEMENTS}; with --proxy {TURNS}]")
    parser.add_argument(
        "--restless",
        action="store_true",
        help="our pages leave memory at any moment, statements are cancelled, branches are made",
    )
    parser.add_argument(
        "--proxy",
        action="store_true",
        help="directly and through the proxy, where the client loses its server all the time",
    )
    parser.add_argument(
        "--replica",
        choices=BUFFERS,
        help="a replica with these buffers follows our server, and a standby follows stock",
    )
    parser.add_argument(
        "--upgrade", action="store_true", help="both begin on the oldest PostgreSQL, and are upgraded on the way"
    )
    parser.add_argument("--file-cache", default="0", metavar="SIZE", help="our primary's file cache [default: none]")
    args = parser.parse_args()
    OURS.update(dict.fromkeys(("ogel.file_cache_size", "ogel.file_cache_max_size"), args.file_cache))
    seeds = [args.seed] if args.seed is not None else list(range(args.first, args.first + args.seeds))
    if args.proxy:
        failures = run_changes(seeds, args.statements or TURNS)
    elif args.upgrade:
        failures = run_upgraded(seeds, args.statements or STATEMENTS)
    else:
        failures = run(seeds, args.statements or STATEMENTS, restless=args.restless, buffers=args.replica)
    print(f"{len(seeds) - len(failures)} of {len(seeds)} seeds are the same on both")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
