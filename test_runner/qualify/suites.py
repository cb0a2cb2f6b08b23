"""The list of suites. The nightly workflow runs the same list."""

from __future__ import annotations

from dataclasses import dataclass

DOCKER = ("debootstrap", "docker-compose", "docker.io", "iptables")
PHP = ("php-cli", "php-intl", "php-mbstring", "php-pgsql", "php-xml")
SCALE_1 = "OGEL_COMPACTION_SCALE=1"  # the default limits; scaled-down ones give even small databases levels
PG_17 = "OGEL_PG_MAJOR=17"


@dataclass(frozen=True)
class Suite:
    # A make target, followed by its variables.
    name: str
    # The Cargo profile.
    profile: str = "checked"
    # Further variables of the make target.
    options: tuple[str, ...] = ()
    is_required: bool = False
    # A random suite takes FIRST and N. It has passed after `seeds` seeds; the required set has `required_seeds`.
    seeds: int = 0
    required_seeds: int = 0
    # Whether it can continue in the middle: a random suite, or pytest with tests that do not depend on each other.
    resumes: bool = True
    # False if it needs neither PostgreSQL nor the services, or builds them with other options.
    needs_build: bool = True
    # The make targets that run before the suite's time starts.
    build_targets: tuple[str, ...] = ("postgres-all", "ext", "build-rust")
    # Debian packages, in addition to those that .ci/run installs.
    packages: tuple[str, ...] = ()
    needs_helm: bool = False
    # Its tests drive a browser, and its make target does not install the packages for that.
    needs_console: bool = False
    # Hosted runners cannot run it.
    needs_own_runner: bool = False

    @property
    def target(self) -> str:
        return self.name.split()[0]

    @property
    def is_variant(self) -> bool:
        """Whether it repeats a suite of the required set with other variables."""
        return self.name != self.target and not self.required_seeds

    @property
    def variables(self) -> list[str]:
        return [*self.name.split()[1:], *self.options, f"OGEL_PROFILE={self.profile}"]


def whole(name: str, profile: str = "release", packages: tuple[str, ...] = (), needs_build: bool = True) -> Suite:
    """A suite that starts again after an interruption."""
    return Suite(name, profile, resumes=False, packages=packages, needs_build=needs_build)


SUITES = [
    Suite("test-chart", is_required=True, needs_build=False, needs_helm=True),
    Suite("test-slow", is_required=True, packages=("iptables", "locales", "pgbadger"), needs_console=True),
    Suite("regress SUITES=core", is_required=True, resumes=False),
    Suite("twin", seeds=200, required_seeds=3),
    Suite("twin-proxy", seeds=500, required_seeds=5),
    Suite("twin-replica BUFFERS=16MB", seeds=50, required_seeds=2),
    Suite("twin-upgrade", seeds=30, required_seeds=2),
    Suite("restless", seeds=200, required_seeds=2),
    Suite("test-random", seeds=200, required_seeds=4),
    Suite("test-random-import", seeds=200, required_seeds=3),
    Suite("test-random-masking", seeds=200, required_seeds=3),
    Suite("test-random-undo", seeds=200, required_seeds=5),
    Suite("test-row-history", seeds=25, required_seeds=1),
    Suite("sim", seeds=2000, required_seeds=100),
    Suite("test-heavy", packages=DOCKER, needs_console=True),
    Suite("test-import", packages=("locales",), needs_console=True),
    Suite("test-restore"),
    Suite("test-export"),
    Suite("test-changes", packages=("openjdk-17-jdk-headless",)),
    Suite("test-listeners"),
    Suite("test-own-writes"),
    Suite("test-older-program"),
    Suite(f"test-major-upgrade {PG_17}"),
    Suite("chaos", packages=("iptables",)),
    Suite(f"chaos {SCALE_1}", packages=("iptables",)),
    Suite("test"),
    Suite(f"test {PG_17}"),
    whole("test-years", "checked"),
    whole("test-machines", "checked", ("iptables", "sudo", "systemd")),
    whole("test-console", "checked"),
    Suite(f"test-random {SCALE_1}", seeds=200),
    Suite(f"twin {SCALE_1}", "release", seeds=200),
    Suite(f"twin {PG_17}", "release", seeds=200),
    Suite("twin-replica BUFFERS=1GB", "release", seeds=50),
    whole("moves"),
    whole("regress"),
    whole(f"regress {SCALE_1}"),
    whole(f"regress {PG_17}"),
    whole("regress-proxy"),
    whole("regress-drivers"),
    whole(f"tap {PG_17}", packages=("libipc-run-perl",)),
    whole("pagecheck"),
    whole(f"pagecheck {SCALE_1}"),
    whole("walcheck"),
    whole(f"walcheck {PG_17}"),
    Suite("storemodel", "release", seeds=100, build_targets=("build-store-model",)),
    whole("sim-tiers", needs_build=False),
    whole("model", needs_build=False),
    Suite("fuzz", "release", options=("FUZZ_SECONDS=300",), resumes=False, packages=("g++",), needs_build=False),
    whole("test-compose", packages=DOCKER),
    whole("test-railway", packages=DOCKER),
    whole("test-upgrade", packages=DOCKER),
    Suite("test-kubernetes", "release", resumes=False, packages=DOCKER, needs_own_runner=True),
    whole("test-package", packages=("debootstrap", "sudo", "systemd"), needs_build=False),
    Suite("test-extensions", "release", packages=DOCKER, needs_build=False),
    Suite("test-apps", "release", packages=DOCKER + PHP, needs_build=False),
    # These rewrite sources, after which the next suite compiles them again.
    whole("mutate-layers", "checked", needs_build=False),
    whole("mutate-masking", "checked"),
    whole("mutate-diagnosis", "checked"),
    whole("mutate-replica", "checked"),
]
