"""Runs the suites that CI omits on one commit, and records their results.

The required set runs first, then the suites that passed least recently. Suites, tests and seeds that have passed on
the same sources are not repeated, so the command continues after an interruption.

Exit status: 0 if no suite failed and the required set, or each named suite, has passed; 1 if a suite failed; 2 for
invalid arguments; 3 if the run ended too early.
"""
