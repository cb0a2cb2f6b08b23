"""The command line of `make test-random`."""

from __future__ import annotations

import argparse
import sys
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from harness.cluster import RELEASE
from harness.journal import seed_passed
from scenarios import __doc__ as description
from scenarios.deployments import DEPLOYMENTS
from scenarios.registry import OPERATIONS
from scenarios.runner import STEPS, run


def run_seed(args: argparse.Namespace, seed: int) -> Counter[str] | None:
    """Prints the outcome. If the seed fails, keeps its log and returns None."""
    path, started = RELEASE.parent / f"random-{seed}.log", time.monotonic()
    with path.open("w", buffering=1) as file:

        def log(line: str) -> None:
            for output in [file] if args.seed is None else [file, sys.stdout]:
                print(f"{time.monotonic() - started:6.1f} {line}", file=output, flush=True)

        try:
            counts = run(seed, args.steps, args.operations, args.deployment, log)
        except Exception as error:
            traceback.print_exc(file=file)
            replay = f"make test-random SEED={seed} STEPS={args.steps}"
            replay += f' OPERATIONS="{" ".join(args.operations)}"' if args.operations else ""
            replay += f" DEPLOYMENT={args.deployment}" if args.deployment else ""
            print(f"seed {seed} FAILED: {type(error).__name__}: {error}\n  log: {path}\n  replay: {replay}", flush=True)
            return None
    path.unlink()
    print(f"seed {seed} passed in {time.monotonic() - started:.1f} s", flush=True)
    seed_passed(seed)
    return counts


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scenarios", description=description)
    add = parser.add_argument
    add("--seed", type=int, help="run only this seed, and print each step")
    add("--seeds", type=positive, default=200, help="number of seeds [default: %(default)s]")
    add("--first", type=int, default=1, help="first seed [default: %(default)s]")
    add("--steps", type=positive, default=STEPS, help="operations per seed [default: %(default)s]")
    add("--workers", type=positive, default=2, help="seeds that run concurrently [default: %(default)s]")
    add("--deployment", choices=DEPLOYMENTS, help="[default: chosen by the seed]")
    add("--operations", nargs="+", default=[], choices=sorted(OPERATIONS), metavar="NAME", help="any of: %(choices)s")
    args = parser.parse_args()
    seeds = range(args.first, args.first + args.seeds) if args.seed is None else [args.seed]
    with ThreadPoolExecutor(args.workers) as pool:
        passed = [counts for counts in pool.map(partial(run_seed, args), seeds) if counts]
    total: Counter[str] = sum(passed, Counter())
    print("operations:", ", ".join(f"{name} {total[name]}" for name in sorted(args.operations or OPERATIONS)))
    print(f"{len(passed)} of {len(seeds)} seeds passed")
    return int(len(passed) < len(seeds))


if __name__ == "__main__":
    sys.exit(main())
