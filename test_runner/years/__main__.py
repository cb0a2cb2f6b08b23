"""The command line of `make test-years`."""

from __future__ import annotations

import argparse
import json
import random
import signal
import time
from collections import Counter

from harness.cluster import RELEASE
from harness.simulated_clock import DAY
from scenarios.__main__ import positive
from years import __doc__ as description
from years import resources
from years.events import EVENTS
from years.history import DAILY, History
from years.site import Site


def run_day(history: History, without: list[str]) -> tuple[resources.Sample, list[str]]:
    """Returns the day's measurements and events."""
    site, logged = history.site, resources.log_bytes(history.site)
    sample = {"main wake CPU ms": history.run_job(), "staging wake CPU ms": history.wake("staging", history.staging)}
    for step in DAILY:
        if step.__name__ not in without:
            step(history)
    sample["daily logs kB"] = (resources.log_bytes(site) - logged) / 1024
    resources.check_no_crash(site.cluster.dir / "logs")
    sample |= resources.measure(site)
    # All events are drawn, so that leaving one out does not change when the others happen.
    drawn = [event for event, probability in EVENTS.items() if history.calendar.random() < probability]
    return sample, [event.__name__ for event in drawn if event.__name__ not in without and event(history)]


def run(site: Site, args: argparse.Namespace, samples: dict[int, resources.Sample]) -> None:
    history, began = History(site, args.seed), time.monotonic()
    counts: Counter[str] = Counter()
    history.set_up()
    while history.day <= args.days:
        samples[history.day], events = run_day(history, args.without)
        counts.update(events)
        print(f"{time.monotonic() - began:6.0f} s  day {history.day}", *events, flush=True)
        # A compute that is still running when time passes would get maintenance that a real one does not get.
        site.await_suspension("shop")
        for _ in range(history.calendar.randint(1, args.gap)):
            history.update_counters()
            site.advance(DAY)
            history.day += 1
    print(f"{len(samples)} days with clients;", ", ".join(f"{one.__name__} {counts[one.__name__]}" for one in EVENTS))
    if not history.is_drop_verified:
        print("not verified in this run: that a dropped table is freed")
    if args.days < resources.LEAST_DAYS:
        print(f"not verified, because that takes {resources.LEAST_DAYS} days: that resource usage levels off")
    else:
        growing = resources.growing(samples)
        assert not growing, "resource usage does not level off:\n  " + "\n  ".join(growing)


def main() -> None:
    parser = argparse.ArgumentParser(prog="years", description=description)
    add, events = parser.add_argument, [event.__name__ for event in (*DAILY, *EVENTS)]
    add("--seed", type=int, default=random.randrange(1 << 31), help="[default: random]")
    add("--days", type=positive, default=730, help="simulated days [default: %(default)s]")
    add("--gap", type=int, choices=range(1, 9), default=8, help="most days between two days with clients [default: 8]")
    add("--without", nargs="+", default=[], choices=events, metavar="EVENT", help="any of: %(choices)s")
    args = parser.parse_args()
    without = f' WITHOUT="{" ".join(args.without)}"' if args.without else ""
    print(f"make test-years SEED={args.seed} DAYS={args.days} GAP={args.gap}{without}", flush=True)
    # The cluster's daemon would outlive this process.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    site, report = Site(), RELEASE.parent / f"years-{args.seed}"
    samples: dict[int, resources.Sample] = {}
    try:
        run(site, args, samples)
        print(f"seed {args.seed} passed")
    finally:
        report.with_suffix(".json").write_text(json.dumps(samples, indent=1))
        report.with_suffix(".log").write_text(site.cluster.logs_tail(200))
        print(f"measurements and logs: {report}.json, {report}.log")
        site.remove()


if __name__ == "__main__":
    main()
