# Every command of the project is one target. `make` alone lists the common ones, and `make help-all` all of them.
SHELL := /bin/bash
CARGO ?= cargo
# Below `make -j2`, Cargo would inherit that job limit, or warn that it cannot reach make's job server.
WITHOUT_JOBSERVER = env -u MAKEFLAGS -u MFLAGS
# For commands that compile the whole workspace.
LIMITED_CARGO = $(WITHOUT_JOBSERVER) pgxn/limit-memory $(CARGO)
TARGET := $(if $(CARGO_TARGET_DIR),$(CARGO_TARGET_DIR),target)
# The Cargo profile. Tests and lints share `checked`, which has assertions; tests of images and packages use `release`.
# The name PROFILE is taken by PostgreSQL's makefiles.
SHIPPED_GOALS = $(filter up package bench% $(addprefix test-,apps compose extensions kubernetes package railway upgrade),$(MAKECMDGOALS))
CHECKED_GOALS = $(filter-out $(SHIPPED_GOALS),$(filter test% chaos mutate-diagnosis mutate-layers mutate-masking mutate-replica verify lint fix docs-reference console-types,$(MAKECMDGOALS)))

# One run of make has one profile, so goals that need both run one after the other. Otherwise the rest of this file applies.
ifneq ($(and $(SHIPPED_GOALS),$(CHECKED_GOALS)),)
.PHONY: $(MAKECMDGOALS)
.NOTPARALLEL:
$(MAKECMDGOALS):
	@$(MAKE) --no-print-directory $@
else

OGEL_PROFILE ?= $(if $(CHECKED_GOALS),checked,release)
export OGEL_PROFILE
RELEASE := $(TARGET)/$(OGEL_PROFILE)
OGEL := $(RELEASE)/ogel
OGEL_ARGS ?=
CLUSTER_DIR = $(patsubst --dir=%,%,$(filter --dir=%,$(subst --dir ,--dir=,$(OGEL_ARGS))))
# The major versions of PostgreSQL that are built, newest first. Tests and benchmarks run on one of them, and only that one is also built as stock.
PG_MAJORS ?= $(shell $(if $(filter up,$(MAKECMDGOALS)),ogel/majors-for-up $(RELEASE) $(CLUSTER_DIR),pgxn/pg majors))
export PG_MAJORS := $(PG_MAJORS)
PG_MAJOR := $(or $(OGEL_PG_MAJOR),$(firstword $(PG_MAJORS)))
EACH_MAJOR = set -e; for major in $(sort $(PG_MAJOR) $(PG_MAJORS)); do export OGEL_PG_MAJOR=$$major;
export OGEL_PG_MAJOR := $(PG_MAJOR)
# Few tests run the other major versions, so those are compiled with less optimization.
export OGEL_PG_TEST_ONLY := $(if $(filter checked,$(OGEL_PROFILE)),$(filter-out $(PG_MAJOR),$(PG_MAJORS)))
PYTHON = $(shell test_runner/venv path)
MODULE = PYTHONPATH=test_runner $(PYTHON) -m
TWIN = $(MODULE) twin $(if $(FILE_CACHE)$(KEPT_CACHES),--file-cache $(or $(FILE_CACHE),64MB))
# See `build-rust` for `--examples`.
BUILD_CRATE = $(CARGO) build --profile $(OGEL_PROFILE) --bins $(if $(filter checked,$(OGEL_PROFILE)),--examples) -p
RECORD_COSTS = --config 'target."cfg(unix)".runner = ["python3", "-P", "$(CURDIR)/test_runner/harness/costs.py"]'
PYTEST_ARGS ?=
SEED ?=
N ?= 2000
FUZZ_SECONDS ?= 60

.DEFAULT_GOAL := help

# Every target with a plain name is a command.
.PHONY: build-rust build-tests $(shell sed -nE 's/^([a-z-]+):.*/\1/p' Makefile)

# say-how-long MINUTES: on one core.
say-how-long = [ -e $(OGEL) ] || echo "ogel: the programs are compiled once: about $$(($(1) / $$(pgxn/limit-memory --jobs) + 1)) minutes on this machine" >&2

# switch VARIABLE,FLAG: the flag if the variable is 1.
switch = $(if $(filter-out 0 1,$($(1))),$(error $(1) must be 0 or 1),$(if $(filter 1,$($(1))),$(2)))

# list-targets: formats the section headings and target descriptions on its standard input.
list-targets = sed -nE 's/^\#\#@ /\n/p; s/^([a-z-]+):.*\#\# /  \1\t/p' | expand -t 25

# npm writes this file last. Without Node.js it stays missing, and what needs the packages says so.
CONSOLE_PACKAGES := console/node_modules/.package-lock.json
$(CONSOLE_PACKAGES): console/package-lock.json
	@if command -v npm >/dev/null; then cd console && npm ci --no-audit --no-fund --loglevel=error >/dev/null; fi

##@ Common

help: ## List the common targets
	@awk '/^##@/ { sections++ } sections == 1' Makefile | $(list-targets)

help-all: ## List all targets, with the extended tests and benchmarks
	@cat Makefile | $(list-targets)

up: check-system reachable say-what-comes build ## Build and start a local cluster, and print its connection string
	@$(OGEL) $(OGEL_ARGS) up

down: ## Stop the local cluster, and keep its data
	@$(OGEL) $(OGEL_ARGS) down

# PostgreSQL and the services compile in parallel, because each has long stretches on one core.
build: prepare ## Build PostgreSQL, the extension and the services
	@OGEL_PG_PROGRESS=lines pgxn/side-by-side $(MAKE) ext build-rust

# The Rust tests leave about one core idle, which checks the controller.
test: announce-test tools prepare ## Run the lints and tests that CI runs
	@$(MAKE) --no-print-directory -j2 OGEL_PROFILE=$(OGEL_PROFILE) postgres-all-and-ext lint build-tests venvs console-check
	@test_runner/deny --if-built
	@$(MAKE) --no-print-directory -j2 OGEL_PROFILE=$(OGEL_PROFILE) test-rust lint-kubernetes
	@$(MAKE) --no-print-directory OGEL_PROFILE=$(OGEL_PROFILE) test-cluster

test-one: postgres-all ext build-rust ## Run one cluster test or file (TEST=test_runner/tests/FILE.py::NAME)
	$(PYTHON) -m pytest '$(TEST)' $(PYTEST_ARGS)
ifneq ($(filter test-one,$(MAKECMDGOALS)),)
$(if $(TEST),,$(error no test specified; use TEST=test_runner/tests/FILE.py::NAME))
endif

qualify: ## Run the suites that CI omits on the last commit, and record their results (BUDGET=minutes, MINUTES=15, REQUIRED=1, ONLY="twin,fuzz", COMMIT=, LIST=1, BUILD=1, JSON=1)
	@PYTHONPATH=test_runner exec python3 -m qualify $(if $(BUDGET),--budget '$(BUDGET)') $(if $(MINUTES),--minutes '$(MINUTES)') $(if $(ONLY),--only '$(ONLY)') \
		$(if $(COMMIT),--commit '$(COMMIT)') $(call switch,REQUIRED,--required) $(call switch,LIST,--list) $(call switch,BUILD,--build) $(call switch,JSON,--json)

verify: lint lint-kubernetes console-check ## Check formatting, lints, licenses and security advisories
	test_runner/deny

fix: $(CONSOLE_PACKAGES) ## Format the code, and apply automatic lint fixes
	$$(test_runner/venv path lint) test_runner/lint.py --fix
	$(LIMITED_CARGO) clippy --profile $(OGEL_PROFILE) --workspace --all-targets --fix --allow-dirty
	$(CARGO) fmt --all

##@ Packages, console and manual

package: ## Build a tarball and a Debian package in target/package
	@OGEL_PG_PROFILE=1 $(MAKE) --no-print-directory OGEL_PROFILE=release build
	@OGEL_PG_PROFILE=1 OGEL_PROFILE=release package/build

postgres-newer: ## Fail if a newer minor release of PostgreSQL is available
	@status=0; for major in $(PG_MAJORS); do OGEL_PG_MAJOR=$$major pgxn/pg newer || status=$$?; done; exit $$status

console: $(CONSOLE_PACKAGES) ## Type-check the console, and bundle it into console/dist; needs Node.js
	cd console && npm run build

console-types: postgres ext build-rust $(CONSOLE_PACKAGES) ## Generate the console's types from the OpenAPI description, and bundle the console
	OGEL_WRITE_CONSOLE_TYPES=1 $(PYTHON) -m pytest -q test_runner/tests/test_descriptions.py -k console
	cd console && npm run build

console-check: $(CONSOLE_PACKAGES) ## Check that console/dist matches its sources
	@if command -v npm >/dev/null; then cd console && npm run build -- --check; \
	else echo "console: not compared with its sources, because Node.js is not here" >&2; fi

docs: ## Build the manual as a searchable site in target/book; needs mdBook
	@command -v mdbook >/dev/null || { echo "could not build the manual: mdbook is not installed" >&2; exit 1; }
	mdbook build --dest-dir $(abspath $(TARGET))/book

docs-reference: postgres ext build-rust ## Regenerate the manual's references for commands, configuration and metrics
	OGEL_WRITE_REFERENCE=1 $(PYTHON) -m pytest -q test_runner/tests/test_reference.py test_runner/tests/test_metrics.py -k "is_current or names_every_metric"

##@ Tests

# PostgreSQL is there, so a test that goes without it has failed. Cargo's last lines name only the crate of a failed test: so the test is named again.
# `--tests` omits rustdoc, which would analyze every crate again and find no examples.
test-rust: postgres-all ## The Rust tests
	set -o pipefail; OGEL_TEST_REQUIRE_POSTGRES=1 $(LIMITED_CARGO) test --profile $(OGEL_PROFILE) --workspace --tests --no-fail-fast $(RECORD_COSTS) 2>&1 | tee $(RELEASE)/test-rust.log \
		|| { grep -a -A3 '^thread .* panicked at' $(RELEASE)/test-rust.log; grep -a '^test .* FAILED$$' $(RELEASE)/test-rust.log; exit 1; }

# They wait more than they compute: several run side by side.
test-cluster: postgres-all ext build-rust ## The cluster tests that CI runs (WORKERS=4, PYTEST_ARGS=)
	$(PYTHON) -m pytest test_runner -m "not heavy and not slow" -n $(or $(WORKERS),4) --dist worksteal $(PYTEST_ARGS)

test-slow: postgres-all ext build-rust ## The tests that are marked slow, which CI omits (WORKERS=4)
	$(LIMITED_CARGO) test --profile $(OGEL_PROFILE) --workspace --test flips -- --ignored
	$(PYTHON) -m pytest test_runner -m "slow and not heavy" -n $(or $(WORKERS),4) --dist worksteal $(PYTEST_ARGS)

# The heavy tests in these files have their own targets.
OWN_TARGETS = apps compose cron debian_extensions export extension_suites listening kubernetes machines major_upgrade many_listeners older_program own_writes \
	package publishing railway_deploy random_import random_masking random_undo restore row_history_faults row_history_random upgrade upgrade_operation
test-heavy: postgres-all ext build-rust ## The long cluster tests that no other target runs; needs Docker
	$(PYTHON) -m pytest test_runner -m "heavy and not chaos" $(OWN_TARGETS:%=--ignore=test_runner/tests/test_%.py) $(PYTEST_ARGS)

test-package: package ## The packages, on a minimal Debian system without a network or compiler; needs root and debootstrap
	$(PYTHON) -m pytest test_runner/tests/test_package.py -m heavy -s $(PYTEST_ARGS)

test-upgrade: postgres ext build-rust ## Rolling upgrades from earlier releases under pgbench; needs Docker, and builds those releases once
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_upgrade.py -m heavy -s $(PYTEST_ARGS)

test-major-upgrade: postgres-all ext build-rust ## Upgrades from PostgreSQL 17 to 18, with a crash at each step
	OGEL_PG_MAJOR=17 $(PYTHON) -m pytest test_runner/tests/test_major_upgrade.py test_runner/tests/test_upgrade_operation.py -m heavy -s $(PYTEST_ARGS)

# Part of `test` and `verify`. The controller is a separate workspace.
lint-kubernetes:
	cd kubernetes/controller && $(WITHOUT_JOBSERVER) $(CARGO) fmt --check && $(WITHOUT_JOBSERVER) $(CARGO) clippy --locked --target-dir $(abspath $(TARGET))/kubernetes -- -D warnings

test-chart: ## Render the Helm chart with typical and with invalid values; needs Helm
	OGEL_TEST_REQUIRE_HELM=1 $(PYTHON) -m pytest test_runner/tests/test_chart.py $(PYTEST_ARGS)

test-kubernetes: build ## The Helm chart on three nodes, under load; needs root, Docker, micromamba and cgroup v1
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_kubernetes.py -m heavy -s -vv $(PYTEST_ARGS)

test-machines: postgres-all ext build-rust ## The three-server deployment in network namespaces, with partitions and replaced servers; needs root
	$(PYTHON) -m pytest test_runner/tests/test_machines.py -m heavy -s $(PYTEST_ARGS)

test-older-program: postgres ext build-rust ## The conversion of clusters that 0.3 has written; builds that release once
	$(PYTHON) -m pytest test_runner/tests/test_older_program.py -m heavy -s $(PYTEST_ARGS)

test-listeners: postgres ext build-rust ## LISTEN and job queues across suspensions, and 10,000 listeners (SLEEPS=100, LISTENERS=)
	$(PYTHON) -m pytest test_runner/tests/test_listening.py test_runner/tests/test_many_listeners.py -m heavy -s $(PYTEST_ARGS)

test-restore: postgres ext build-rust ## Backup, restore, restore tests and pruning
	$(PYTHON) -m pytest test_runner/tests/test_restore.py $(PYTEST_ARGS)

test-extensions: package ## All extensions of Debian 13, and the suites of pgvector and PostGIS; needs Docker
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_debian_extensions.py test_runner/tests/test_cron.py test_runner/tests/test_extension_suites.py -m heavy -s $(PYTEST_ARGS)

test-apps: package ## Real applications are installed, used, suspended and branched; needs Docker
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_apps.py -m heavy $(PYTEST_ARGS)

test-row-history: postgres-all ext build-rust ## Random diffs, undos and merges, compared with full copies; crashes during an undo (N=25, SEED=)
	N=$(if $(filter file,$(origin N)),25,$(N)) $(PYTHON) -m pytest test_runner/tests/test_row_history_random.py test_runner/tests/test_row_history_faults.py -m heavy -s $(PYTEST_ARGS)

test-random-undo: postgres ext build-rust ## Undos and merges with random schemas, migrations and writers, compared with stock PostgreSQL (N=200, SEED=)
	N=$(if $(filter file,$(origin N)),200,$(N)) SEED=$(SEED) $(PYTHON) -m pytest test_runner/tests/test_random_undo.py -m heavy -s $(PYTEST_ARGS)

test-random-masking: postgres ext build-rust ## Refreshes of masked projects after random writes, migrations, resets and kills, compared with full copies (N=200, FIRST=, SEED=, ROUNDS=2)
	N=$(if $(filter file,$(origin N)),200,$(N)) SEED=$(SEED) $(PYTHON) -m pytest test_runner/tests/test_random_masking.py -m heavy $(PYTEST_ARGS)

test-export: postgres-all ext build-rust ## Exports at random points in time, checked on stock PostgreSQL (MOMENTS=10)
	$(PYTHON) -m pytest test_runner/tests/test_export.py -m heavy -s $(PYTEST_ARGS)

test-import: postgres-all ext build-rust ## All import tests; OGEL_IMPORT_SOURCE_BIN=DIR uses another PostgreSQL as the source (SEED=)
	$(PYTHON) -m pytest test_runner/tests/test_import.py test_runner/tests/test_import_cutover.py test_runner/tests/test_import_job_files.py \
		$(if $(OGEL_IMPORT_SOURCE_BIN),,test_runner/tests/test_import_job_servers.py) $(PYTEST_ARGS)

test-random-import: postgres-all ext build-rust ## Live imports of random schemas, with migrations and writers, compared with their source: N=200 seeds from FIRST=1, or one SEED=
	N=$(if $(filter file,$(origin N)),200,$(N)) SEED=$(SEED) $(PYTHON) -m pytest test_runner/tests/test_random_import.py -m heavy -s $(PYTEST_ARGS)

test-changes: postgres-all ext build-rust ## Logical replication consumers across suspensions, crashes and a move (SLEEPS=100, SEED=); needs Java 17
	$(PYTHON) -m pytest test_runner/tests/test_publishing.py -m heavy -s $(PYTEST_ARGS)

test-random: postgres-all ext build-rust ## Random user operations and faults, compared with a model: N=200 seeds from FIRST=1, or one SEED= (STEPS=, OPERATIONS=, DEPLOYMENT=, WORKERS=)
	$(MODULE) scenarios $(SEED:%=--seed %) $(if $(filter file,$(origin N)),,--seeds $(N)) $(FIRST:%=--first %) $(STEPS:%=--steps %) \
		$(WORKERS:%=--workers %) $(DEPLOYMENT:%=--deployment %) $(if $(OPERATIONS),--operations $(OPERATIONS))

test-years: postgres-all ext build-rust ## Two simulated years of resets, jobs, backups and rotations (SEED=, DAYS=730, GAP=8, WITHOUT=)
	$(MODULE) years $(SEED:%=--seed %) $(DAYS:%=--days %) $(GAP:%=--gap %) $(if $(WITHOUT),--without $(WITHOUT))

test-compose: postgres ext build-rust ## The images and docker-compose.yml, with killed and re-created containers; needs Docker
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_compose.py -s $(PYTEST_ARGS)

test-railway: postgres ext build-rust ## The Railway guide, with the real image and a mock platform; needs Docker
	OGEL_TEST_REQUIRE_ENGINE=1 $(PYTHON) -m pytest test_runner/tests/test_railway_deploy.py -m heavy -s $(PYTEST_ARGS)

test-console: console-check build ## The console in Chromium, with recorded responses
	cd console && npm test

test-own-writes: postgres ext build-rust ## Read-your-writes consistency on a replica, through the proxy (N=20000, SEED=)
	N=$(if $(filter file,$(origin N)),20000,$(N)) $(PYTHON) -m pytest test_runner/tests/test_own_writes.py -m heavy -s $(PYTEST_ARGS)

chaos: postgres-all ext build-rust ## Killed, frozen and wiped processes under load (KEPT_CACHES=1 adds suspensions and restarts)
	$(PYTHON) -m pytest test_runner -m chaos $(PYTEST_ARGS)

moves: postgres ext build-rust ## Moves between pageservers under load, and a crash at each step (MOVES=100, SEED=)
	$(MODULE) suites.moves $(if $(MOVES),--moves $(MOVES)) $(if $(SEED),--seed $(SEED))

mutate-layers: ## Disable each rule of the layer store in turn, and require a test to fail; RULES="S1 S9" selects
	$(MODULE) suites.mutate_layers $(RULES)

mutate-masking: postgres ext build-rust ## Disable each rule of masked projects in turn, and require a test to fail; RULES="M1 M9" selects
	$(MODULE) suites.mutate_masking $(RULES)

mutate-diagnosis: postgres ext build-rust ## Disable each rule of the diagnosis in turn, and require a test to fail; RULES="G3 G6" selects
	$(MODULE) suites.mutate_diagnosis $(RULES)

mutate-replica: postgres ext build-rust ## Disable each rule of a replica in turn, and require a test to fail; RULES="H59 H62" selects
	$(MODULE) suites.mutate_replica $(RULES)

##@ Comparisons with stock PostgreSQL

regress: postgres-all ext build-rust ## PostgreSQL's regression suites on a compute, with normal and minimal caches; SUITES="core contrib/bloom" selects
	$(MODULE) suites.regress $(SUITES)
	$(MODULE) suites.regress --caches small $(or $(SUITES),core)
	$(MODULE) suites.regress --caches tiny $(SUITES)

regress-proxy: postgres-all ext build-rust ## The regression suites with and without the proxy; SUITES="core isolation" selects
	$(MODULE) suites.regress --proxy $(or $(SUITES),core isolation plpgsql)

regress-drivers: postgres-all ext build-rust ## The suites of asyncpg, pg8000, tokio-postgres and libpq, with and without the proxy; SUITES="asyncpg" selects
	$(MODULE) suites.regress_drivers $(SUITES)

# The lists of what is left out and of what differs are those of 17.
tap: postgres ext build-rust ## PostgreSQL 17's TAP tests on a compute, and again with minimal caches and crashes; SUITES="bin/scripts recovery/013" selects
	OGEL_PG_MAJOR=17 $(MODULE) suites.tap $(SUITES)
	OGEL_PG_MAJOR=17 $(MODULE) suites.tap --kill --caches tiny $(or $(SUITES),contrib modules recovery subscription)

twin: postgres-all ext build-rust ## Random workloads with crashes, compared with stock PostgreSQL: N=200 seeds from FIRST=1, or one SEED= (STATEMENTS=, FILE_CACHE=8MB, KEPT_CACHES=1)
	$(TWIN) $(if $(SEED),--seed $(SEED),--first $(or $(FIRST),1) --seeds $(if $(filter file,$(origin N)),200,$(N))) $(if $(STATEMENTS),--statements $(STATEMENTS))

twin-proxy: postgres ext build-rust ## Random driver sessions, directly and through a proxy that keeps changing their server (N=500, FIRST=, SEED=, STATEMENTS=)
	$(TWIN) --proxy $(if $(SEED),--seed $(SEED),--first $(or $(FIRST),1) --seeds $(if $(filter file,$(origin N)),500,$(N))) $(if $(STATEMENTS),--statements $(STATEMENTS))

twin-upgrade: postgres-all ext build-rust ## Random workloads across an upgrade from 17 to 18, compared with stock pg_upgrade (N=30, FIRST=, SEED=, STATEMENTS=)
	$(TWIN) --upgrade $(if $(SEED),--seed $(SEED),--first $(or $(FIRST),1) --seeds $(if $(filter file,$(origin N)),30,$(N))) $(if $(STATEMENTS),--statements $(STATEMENTS))

twin-replica: postgres-all ext build-rust ## Random workloads on a replica, compared with a stock standby (BUFFERS="16MB 1GB", N=50, FIRST=, SEED=, STATEMENTS=)
	for buffers in $(or $(BUFFERS),16MB 1GB); do $(TWIN) --replica $$buffers $(if $(SEED),--seed $(SEED),--first $(or $(FIRST),1) --seeds $(if $(filter file,$(origin N)),50,$(N))) $(if $(STATEMENTS),--statements $(STATEMENTS)) || exit 1; done

restless: postgres-all ext build-rust ## Random workloads with page evictions, cancellations and branching (N=200, FIRST=, SEED=, STATEMENTS=)
	$(TWIN) --restless $(if $(SEED),--seed $(SEED),--first $(or $(FIRST),1) --seeds $(if $(filter file,$(origin N)),200,$(N))) $(if $(STATEMENTS),--statements $(STATEMENTS))

pagecheck: postgres-all ext build-rust ## Compare every page of the pageserver with stock PostgreSQL's, at six LSNs (KEPT_CACHES=1 adds suspensions and restarts)
	$(BUILD_CRATE) walcheck
	$(MODULE) suites.pagecheck

walcheck: postgres-all ## Compare redo with PostgreSQL's full-page images, on stock and patched WAL
	$(CARGO) build --release -p walcheck
	$(MODULE) suites.walcheck

##@ Simulation, models and fuzzing

sim: ## Simulate the consensus protocol: N=2000 runs from FIRST=0, or one SEED=
	$(BUILD_CRATE) quorum-sim -q
	$(RELEASE)/quorum-sim $(if $(SEED),--seed $(SEED),--from $(or $(FIRST),0) --runs $(N))

sim-tiers: ## Compare suspension policies on 1,000 simulated databases (SEEDS=1,2,3, SIM_ARGS=--help)
	$(CARGO) run --release -q -p fleet-sim -- $(if $(SEEDS),--seeds $(SEEDS)) $(SIM_ARGS)

model: ## Check a model of the consensus protocol exhaustively
	$(CARGO) run --release -q -p quorum-model -- --terms 3

STORE_MODEL = $(CARGO) test --release -p pageserver --lib store_model
storemodel: ## Compare the layer store with a simple model, on random histories: CASES=10000, or 100 for one SEED= or for each of N=100 seeds from FIRST=
ifeq ($(SEED)$(FIRST),)
	PROPTEST_CASES=$(or $(CASES),10000) $(STORE_MODEL)
else
	set -e; for seed in $(or $(SEED),$$(seq $(FIRST) $$(($(FIRST) + $(if $(filter file,$(origin N)),100,$(N)) - 1)))); do \
		echo "seed $$seed"; PROPTEST_RNG_SEED=$$seed PROPTEST_CASES=$(or $(CASES),100) $(STORE_MODEL); done
endif

fuzz: ## Fuzz the WAL decoder and redo (FUZZ_SECONDS=60 for each target)
	@wal-decoder/fuzz/run $(FUZZ_SECONDS)

##@ Benchmarks

# Like is compared with like: our PostgreSQL and stock are optimised alike, and neither is compiled by a profile.
bench%: export OGEL_PG_PROFILE = 0

bench: bench-decoder bench-coldstart bench-commit bench-election ## The decoder, cold start, commit and election benchmarks

bench-decoder: ## WAL decoding and redo, as ratios to a memcpy; OGEL_BENCH_WAL names other WAL than the sample
	$(CARGO) bench -p wal-decoder

bench-redo: postgres-all ## WAL decoding, compared with stock PostgreSQL's crash recovery
	$(CARGO) bench -p wal-decoder --no-run
	$(MODULE) bench.redo

bench-pageserver: postgres-all ## Page reads compared with an echo server, and ingest compared with stock PostgreSQL's crash recovery
	$(CARGO) bench -p pageserver --bench speed --no-run
	$(MODULE) bench.pageserver $(BENCH_ARGS)

bench-catalog: postgres-all ext build-rust ## The control plane with 10,000 projects: start, memory, time of each request
	$(MODULE) bench.catalog

bench-undo: postgres ext build-rust ## Pages and latency of a small diff in a large table; time and memory of an undo (UNDO_ARGS="--table-mb 10240 --rows 5000000")
	$(MODULE) bench.undo $(UNDO_ARGS)

bench-branch: postgres ext build-rust ## Branch creation, on a small and on a larger database
	$(MODULE) bench.branch

bench-resets: postgres ext build-rust ## Wake and read time after many resets whose history has expired (RESETS=1000)
	$(MODULE) bench.resets $(if $(RESETS),--resets $(RESETS))

bench-upgrade: ext build-rust ## The pause of an upgrade from PostgreSQL 17 to 18, with 100 tables of 1, 10 and 50 GB (GB=1,10,50)
	$(MODULE) bench.upgrade $(if $(GB),--gb $(GB)) $(BENCH_ARGS)

bench-export: postgres-all ext build-rust ## ogel export, compared with pg_basebackup
	$(MODULE) bench.export

bench-import: postgres-all ext build-rust ## ogel import of a 5 GB server, compared with pg_dump | pg_restore and pgcopydb
	$(MODULE) bench.import_server $(BENCH_ARGS)

bench-reads: postgres-all ext build-rust ## Blocking waits and pages fetched by single statements on cold caches, with 1 ms to the pageserver; options as for bench-scale
	$(MODULE) bench.scale --statements --caches small --network-ms 1 $(BENCH_ARGS)

bench-election: postgres-all ext build-rust ## Time from an election to the first commit, compared with disk and loopback latency
	$(MODULE) bench.election

bench-density: ## 10,000 idle tenants attached: time to start, resident memory per tenant (OGEL_BENCH_TENANTS)
	$(CARGO) bench -p pageserver-cli --bench density

bench-manifest: ## Bytes and time per manifest edit, and the time to load a manifest, at 10 GB and at 10 TB
	$(CARGO) test --release -q -p pageserver --lib manifest_cost -- --ignored --nocapture

bench-layers: ## Uploads, store size and reads of a large database, with scaled-down limits (GB=100, SCALE=256, RETAINED_PERCENT=250)
	$(CARGO) test --release -q -p pageserver --lib layers_in_steady_state -- --ignored --nocapture

bench-history: ## Store size, layers, memory and read cost over a simulated day of WAL, as CSV and PNG in target/
	OGEL_BENCH_OUT=$(abspath $(TARGET))/history.csv $(CARGO) test --release -q -p pageserver --lib a_day_of_history -- --ignored --nocapture
	$(MODULE) bench.plot_history $(TARGET)/history.csv $(TARGET)/history.png

bench-proxy: postgres-all ext build-rust ## The proxy compared with PgBouncer; memory of idle clients; wake latency
bench-proxy-release: postgres ext build-rust ## The proxy's CPU time per query, compared with 0.3, which is built once
bench-local: postgres ext build-rust ## Direct ports compared with PostgreSQL's own socket; `ogel up` compared with 0.3, which is built once
bench-small-databases: postgres ext build-rust ## Commits, cold start, branch creation and idle memory, compared with 0.3, which is built once
bench-compaction-schemes: postgres ext build-rust ## Writes, store size and cold reads of a small project, with and without levels
bench-encryption: postgres ext build-rust ## CPU time of ingest and uncached page reads, with and without encryption at rest
bench-tls: postgres ext build-rust ## Commits and cold scans, with and without TLS between services
bench-masking: postgres ext build-rust ## The first copy and refreshes of a masked 5 GB project, compared with pg_dump | pg_restore
bench-diagnosis: postgres ext build-rust ## CPU time, memory and size of the activity history, with 100 active sessions
bench-failover: postgres ext build-rust ## Failover time of a killed or frozen pageserver with 200 active projects (BENCH_ARGS="--projects 1")
bench-tenants: postgres-all ext build-rust ## Errors, latency, memory and cost of 1,000 projects over 30 minutes
bench-footprint: postgres ext build-rust ## Memory and CPU use of each idle service, and object store requests under light writes (BENCH_ARGS=--help)
bench-wake: postgres-all ext build-rust ## Warm-up time after a suspension, with and without the list of hot pages
bench-replica: postgres-all ext build-rust ## A replica's start time, its lag compared with a stock standby, and its cost to the primary
bench-coldstart: postgres-all ext build-rust ## Cold start of a compute, phase by phase; BENCH_ARGS="--wal-mb 15" is the worst case
bench-commit: postgres-all ext build-rust ## Commit latency, compared with stock synchronous replication
bench-compute: postgres-all ext build-rust ## Bulk load, cached reads, index build and cold scan, compared with stock PostgreSQL (BENCH_ARGS="--scale 10")
bench-project: postgres-all ext build-rust ## TPC-H, access paths and sysbench on a default project, compared with stock: on a new branch, warm, and after a wake (BENCH_ARGS=--help)
bench-project-release: postgres ext build-rust ## Wakes, branches, commits, small caches and 20 projects in one cache budget, compared with 0.4, which is built once
bench-scale: postgres-all ext build-rust ## Sustained random writes or a TPC-C-like workload on a large database, compared with stock; BENCH_ARGS=--help lists the options
bench-ingest: postgres ## Synthetic random WAL at a fixed rate into a pageserver with default limits; BENCH_ARGS=--help lists the options
bench-instructions: postgres-all ext build-rust ## Instructions per statement, compared with stock PostgreSQL; needs valgrind (BENCH_ARGS="--functions 20")
bench-ddl: postgres-all ext build-rust ## CPU time of DDL statements, compared with stock PostgreSQL (BENCH_ARGS="--tables 100000")
bench-archive: postgres-all ext build-rust ## The rate at which the WAL archive drains a backlog into a distant object store (BENCH_ARGS=--help)
bench-backup: postgres-all ext build-rust ## Rates of backup, restore, scrub and export with a distant object store (BENCH_ARGS=--help)
bench-misses: postgres-all ext build-rust ## CPU time per page miss, in the compute and the pageserver (BENCH_ARGS=--help)
bench-updates: postgres-all ext build-rust ## The pageserver's CPU time and uploads per MB of WAL from random updates (BENCH_ARGS=--help)
bench-wal-stream: postgres-all ext build-rust ## The highest WAL rate of the proposer and the safekeepers (BENCH_ARGS=--help)
bench-restart: postgres-all ext build-rust ## Throughput and fetched pages after a compute restart (BENCH_ARGS=--help)
bench-sparse: postgres-all ext build-rust ## Operations on a sparse database of up to 1 TB, with a check of its rows (BENCH_ARGS=--help)
bench-endurance: postgres-all ext build-rust ## Random writes and bulk bursts during backups, a restart, a move and a failover (BENCH_ARGS=--help)
$(addprefix bench-,archive backup misses updates wal-stream restart sparse endurance proxy proxy-release local small-databases compaction-schemes encryption tls masking diagnosis failover footprint tenants wake replica coldstart commit compute project project-release scale ingest instructions ddl): bench-%:
	$(MODULE) bench.$(subst -,_,$*) $(BENCH_ARGS)

# Steps of the targets above.

check-system:
	@$(WITHOUT_JOBSERVER) pgxn/check-system $(RELEASE) $(CARGO)

tools:
	@test_runner/install-tools

# On one core, the builds take 76 minutes and the tests 64. The tests use at most four cores.
announce-test:
	@cores=$$(nproc); tests=$$((64 / (cores < 4 ? cores : 4))); \
	if [ -e $(OGEL) ]; then echo "test: about $$tests minutes on this machine, plus the time to compile your changes" >&2; \
	else echo "test: the first run takes about $$((tests + 76 / $$(pgxn/limit-memory --jobs))) minutes on this machine, $$tests of them for the tests" >&2; fi

# Installs the packages that PostgreSQL needs. They include the linker, so this precedes Cargo too.
prepare: check-system
	@$(EACH_MAJOR) pgxn/pg prepare; done

say-what-comes:
	@$(EACH_MAJOR) pgxn/pg estimate patched; done
	@$(call say-how-long,34)

reachable:
	@ogel/check-folder $(CLUSTER_DIR)

postgres:
	@$(EACH_MAJOR) pgxn/pg template >/dev/null; pgxn/pg manifest $(RELEASE)/pg-install-$$major.json ext/$$major; done
	@pgxn/pg manifest $(RELEASE)/pg-install.json

postgres-all: postgres
	@pgxn/pg build stock
	@pgxn/pg manifest $(RELEASE)/pg-install-$(PG_MAJOR).json ext/$(PG_MAJOR)
	@pgxn/pg manifest $(RELEASE)/pg-install.json

# A release build omits the checkers; the targets that run them build them.
# `--examples` makes Cargo enable the features that tests need, so binaries and tests share their compiled dependencies.
build-rust build-tests: check-system
	@$(LIMITED_CARGO) build --profile $(OGEL_PROFILE) --workspace --bins $(if $(filter build-tests,$@),--lib --tests) \
		$(if $(filter checked,$(OGEL_PROFILE)),--examples,--exclude fleet-sim --exclude quorum-sim --exclude quorum-model --exclude walcheck)

build-store-model:
	@$(STORE_MODEL) --no-run

# pg-install.json and ext/ogel.so are for programs that know of one version only.
ext: postgres
	@$(EACH_MAJOR) $(MAKE) --no-print-directory -s -C compute-ext PG_CONFIG=$$(pgxn/pg prefix patched)/bin/pg_config OUT=$(abspath $(RELEASE))/ext/$$major; done
	@ln -sfn $(PG_MAJOR)/ogel.so $(RELEASE)/ext/ogel.so

# One after the other: both build the patched PostgreSQL.
postgres-all-and-ext: postgres-all
	@$(MAKE) --no-print-directory ext

# Made beside the build, so that no test waits for pip.
venvs:
	@for name in tests ministack; do test_runner/venv path $$name >/dev/null || exit 1; done

lint: $(CONSOLE_PACKAGES)
	$$(test_runner/venv path lint) test_runner/lint.py
	$(WITHOUT_JOBSERVER) $(CARGO) fmt --all --check
	$(LIMITED_CARGO) clippy --profile $(OGEL_PROFILE) --workspace --all-targets -- -D warnings

endif
