# What people and the CI type. Every target makes its own set-up in .tools; nothing outside this
# directory is touched, except that bench and scale install etcd, wrk and h2load from
# Debian's packages where they are missing and may be installed.
# Another Python than the first one found: make test PYTHON=/path/to/python3

SHELL := /bin/sh
.DEFAULT_GOAL := help
.NOTPARALLEL:
.PHONY: demo test verify fix docs test-all bench release help test-rest test-plain test-wheel test-lowest test-newest test-python quick acceptance rehearsal kubernetes compose pictures pins simulate simulate-sample simulate-slice simulate-rejoins simulate-images simulate-operator failure-points self-healing coordination-campaign crash-points fuzz etcd-failure-points storage-campaign damage-campaign spec traces mutants mutation scale soak compiled compiled-quick compiled-test clean
unexport PYTHONPATH PYTHONHOME VIRTUAL_ENV
# Tests start hundreds of Pythons: without its bytecode each of them compiles the source again.
unexport PYTHONDONTWRITEBYTECODE

VENV := .tools
BIN := $(VENV)/bin
# Stamps. An environment works only with the Python and in the place that it was made for.
MADE := $(VENV)/made-$(firstword $(shell echo '$(CURDIR) $(PYTHON)' | cksum))
# make empties its directory only if this file is in it. README's .venv belongs to the user.
OURS := $(VENV)/belongs-to-make
ONLY_IF_OURS = [ ! -e $(VENV) ] || [ -f $(OURS) ] || [ -z "$$(ls -A $(VENV))" ] \
	|| { echo "error: make did not create $(VENV); move it elsewhere" >&2; exit 1; }
PROGRAMS := $(VENV)/programs-installed
TOOLS := $(VENV)/tools-installed
SITE_TOOLS := $(VENV)/site-tools-installed
PYTHONS := $(or $(PYTHON),python3 python3.15)
INSTALL = $(BIN)/python -m pip install --quiet --no-input --disable-pip-version-check
HOURS ?= 1
MINUTES ?= 5
# A soak is an hour long unless MINUTES says otherwise.
SOAK_MINUTES := $(if $(filter file,$(origin MINUTES)),60,$(MINUTES))
REJOINS ?= 50
COMMANDS ?= 10000
FIRST ?= new
FIRST_SEED := $(if $(filter new,$(FIRST)),$(shell date +%s),$(FIRST))
SEED ?= 1
JOBS ?= 2
WORKERS ?= 3
MIXED ?= 0
SEEDS ?= 300
TLS := none
N ?= 10000000
# Where programs under test keep what would be in a home directory, and what tests would leave in
# /tmp.
SANDBOX = $(CURDIR)/.demo/$@
IN_SANDBOX = rm -rf $(SANDBOX) && mkdir -p $(SANDBOX)/tmp $(SANDBOX)/home && env HOME=$(SANDBOX)/home TMPDIR=$(SANDBOX)/tmp \
	XDG_CONFIG_HOME=$(SANDBOX)/config XDG_STATE_HOME=$(SANDBOX)/state XDG_CACHE_HOME=$(SANDBOX)/cache XDG_DATA_HOME=$(SANDBOX)/data \
	RAFTCTL_CONFIG=$(SANDBOX)/config.toml RAFTCTL_STATE=$(SANDBOX)/state/raftctl RAFTCTL_DEV_DIR=$(SANDBOX)/dev
# TESTS holds further options for pytest. Each target leaves the duration of every test in build/junit.
PYTEST = -m pytest -q --durations 5 --junitxml $(CURDIR)/build/junit/$@.xml $(TESTS)
TEST = $(BIN)/python $(PYTEST) -n $(WORKERS) --dist worksteal
TEST_PLAIN = $(TEST) --ignore tests/acceptance
# In the copy, so that nothing of the plain source can be imported by mistake.
PYTHON_COMPILED = env --chdir=.compiled PYTHONPATH=$(CURDIR)/.compiled $(CURDIR)/$(BIN)/python
TEST_COMPILED = $(PYTHON_COMPILED) $(PYTEST) -p no:cacheprovider
# BUILD=compiled runs acceptance, simulate and the slices of the simulator on the compiled
# build, in its copy of this clone.
BUILD := plain
PYTHON_OF_BUILD = $(if $(filter compiled,$(BUILD)),$(PYTHON_COMPILED),$(BIN)/python)
NEEDED_BY_BUILD := $(filter compiled,$(BUILD))
# The packages with compiled modules, and simulated clusters, which run the core most.
COMPILED_PACKAGES := $(addprefix tests/,api core kv lifecycle management runtime server service storage transport simulation)

$(MADE):
	@$(ONLY_IF_OURS)
	@for python in $(PYTHONS); do \
		"$$python" -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null || continue; \
		mkdir -p $(VENV) && touch $(OURS) && find $(VENV) -mindepth 1 ! -path $(OURS) -delete || exit; \
		exec "$$python" -m venv $(VENV); \
	done; \
	echo "error: no Python 3.15 or later with the module venv among: $(PYTHONS)" >&2; \
	echo "hint: install one (uv python install 3.15), or name it: make PYTHON=/path/to/python3" >&2; exit 1
	@touch $@

$(PROGRAMS): $(MADE) pyproject.toml
	$(INSTALL) --editable .
	@touch $@

$(TOOLS): $(MADE) pyproject.toml constraints.txt
	$(INSTALL) --constraint constraints.txt pip
	$(INSTALL) --constraint constraints.txt --editable . --group dev --group release
	@touch $(PROGRAMS) $@

$(SITE_TOOLS): $(TOOLS)
	$(INSTALL) --constraint constraints.txt --group docs
	@touch $@

demo: $(PROGRAMS) ## A tour on three real nodes, which it then removes
	@$(BIN)/python scripts/demo.py

test: $(TOOLS) ## The quick tests, and the main commands on real nodes
	@$(IN_SANDBOX) $(TEST) --tier quick --ignore tests/repo
	@rm -rf $(SANDBOX)

verify: $(SITE_TOOLS) ## Check style, types, layers, the docs and the repository
	$(BIN)/ruff check --quiet
	$(BIN)/ruff format --check --quiet || { echo "hint: make fix formats the code" >&2; exit 1; }
	$(BIN)/mypy --no-error-summary -p raft_engine -p raftctl
	$(BIN)/lint-imports --no-logo
	$(BIN)/python -m scripts.generate --check
	$(BIN)/python scripts/site_sources.py
	$(BIN)/zensical build --clean --strict
	@$(IN_SANDBOX) $(BIN)/python $(PYTEST) -n 2 --tier quick tests/repo
	@rm -rf $(SANDBOX)

fix: $(TOOLS) ## Format the code, and write the generated files again
	$(BIN)/ruff check --fix
	$(BIN)/ruff format
	$(BIN)/python -m scripts.generate

docs: $(SITE_TOOLS) ## Serve the manual at http://127.0.0.1:8000/
	@$(BIN)/python scripts/site_sources.py
	@$(BIN)/zensical serve

test-all: test test-rest ## The tests that CI runs for each change

# ROWS="puts reads" measures some rows, TLS=peers or TLS=all the cost of TLS, and BESIDE=COMMIT that commit too.
# A run without options is published, and needs a quiet machine. PUBLISH=0 only measures, and PUBLISH=1 publishes ROWS.
PUBLISH_0 := --no-publish
PUBLISH_1 := --publish
BENCH_OPTIONS = --tls $(TLS) --beside "$(BESIDE)" --sizes "$(SIZES)" --systems "$(SYSTEMS)" \
	$(if $(PUBLISH),$(or $(PUBLISH_$(PUBLISH)),$(error PUBLISH takes 0 or 1))) $(ROWS)
bench: $(TOOLS) ## Measure every claim of speed beside its peers
	@$(BIN)/python benchmarks/run.py --list $(BENCH_OPTIONS) >/dev/null
	@sh benchmarks/install.sh
	@.bench/venv/bin/python benchmarks/run.py $(BENCH_OPTIONS)
	@$(BIN)/python -m scripts.generate

release: $(TOOLS) ## Build and try the sdist and the wheels; uploads nothing
	@$(BIN)/python scripts/release.py $(WHEELS_FOR)

help: ## List these targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { if (++count == 9) print "\nFurther targets:"; line = sprintf("make %-19s", $$1); \
		words = split($$2, word, " "); for (i = 1; i <= words; i++) { \
			if (length(line word[i]) > 79) { print line; line = sprintf("%24s", "") } line = line " " word[i] } print line }' Makefile

test-rest: $(TOOLS) ## What test-all adds to test: the slow tests, slices of the simulators, the wheel, and a sample of the full tier
	@sh scripts/install_etcd.sh
	@sh scripts/campaigns.sh

test-plain: $(TOOLS) ## The tests that start no cluster of processes; TESTS="--tier slow" for one tier
	@$(IN_SANDBOX) $(TEST_PLAIN) -m "$(MARKS)"
	@rm -rf $(SANDBOX)

test-wheel: $(TOOLS) ## Build the plain wheel from the sdist, install it elsewhere, and run the main commands with it
	@$(BIN)/python -m scripts.try_wheel

test-lowest: $(TOOLS) ## The demo and a slice of the tests, with each dependency at the lowest version that is allowed
	@$(IN_SANDBOX) UV_CACHE_DIR=$(CURDIR)/$(VENV)/uv-cache sh scripts/test_slice.sh $(BIN)/python lowest
	@rm -rf $(SANDBOX)

test-newest: $(TOOLS) ## The same slice with the newest release of each dependency, even beyond its upper bound
	@$(IN_SANDBOX) UV_CACHE_DIR=$(CURDIR)/$(VENV)/uv-cache sh scripts/test_slice.sh $(BIN)/python newest
	@rm -rf $(SANDBOX)

test-python: $(TOOLS) ## The same slice with the pinned versions on another interpreter: OTHER=python3.16
	@$(IN_SANDBOX) UV_CACHE_DIR=$(CURDIR)/$(VENV)/uv-cache sh scripts/test_slice.sh $(or $(OTHER),$(error name the interpreter: OTHER=python3.16)) pinned
	@rm -rf $(SANDBOX)

quick: $(TOOLS) ## The quick tests, without real nodes
	@$(IN_SANDBOX) $(TEST_PLAIN) --tier quick --ignore tests/repo
	@rm -rf $(SANDBOX)

acceptance: $(TOOLS) $(NEEDED_BY_BUILD) ## Three real processes, killed, cut off and filled up; BUILD=compiled: on the compiled build
	@$(IN_SANDBOX) $(PYTHON_OF_BUILD) $(PYTEST) -p no:cacheprovider -n 4 --dist loadfile --no-loadscope-reorder -m "$(MARKS)" tests/acceptance
	@rm -rf $(SANDBOX)

rehearsal: $(TOOLS) ## A production cluster on hosts with real systemd and sshd, operated under load; needs root and micromamba; EVENTS="…" for some; PACKAGE=WHEEL
	@$(BIN)/python -m tests.rehearsal $(if $(PACKAGE),--package "$(PACKAGE)") $(EVENTS)

kubernetes: $(TOOLS) ## The guide for Kubernetes on real kubelets, beside a writer; needs root and micromamba; EVENTS="…" for some
	@tests/rehearsal/kubernetes/lab.sh run $(EVENTS)

compose: $(TOOLS) ## The Compose cluster on Docker Engine, used from its host and from containers; needs root and micromamba
	@REHEARSAL_NAME=raftctl-kubernetes $(BIN)/python -m tests.rehearsal.compose

pictures: $(TOOLS) ## Take the pictures of docs/images again, from a local cluster and the benchmarks' results; needs Chromium
	@$(BIN)/python -m scripts.pictures
	@$(BIN)/python -m scripts.generate

pins: $(TOOLS) ## Write constraints.txt again after a change of dependencies; UPGRADE=1 takes the newest versions
	$(BIN)/uv pip compile --quiet --universal --python-version 3.15 --no-annotate --custom-compile-command "make pins" \
		$(if $(UPGRADE),--upgrade) --group dev --group docs --group mutation --group release --output-file constraints.txt pyproject.toml

simulate: $(TOOLS) $(NEEDED_BY_BUILD) ## Simulated clusters under faults, new seeds for HOURS=1 hours; stops at the first seed that fails
	@$(PYTHON_OF_BUILD) -m tests.simulation.simulate --seeds $(FIRST_SEED)..$(FIRST_SEED) --hours $(HOURS) --jobs 2 --profile mixed

simulate-sample: $(TOOLS) $(NEEDED_BY_BUILD) ## What each change must pass: the first 20 clusters of simulate-slice
	@$(PYTHON_OF_BUILD) -m tests.simulation.simulate --seeds 1..20 --seconds 57 --jobs 2 --profile mixed --twice 2

simulate-slice: $(TOOLS) $(NEEDED_BY_BUILD) ## SEEDS=300 clusters, every kind and pair of faults, 20 seeds run twice
	@$(PYTHON_OF_BUILD) -m tests.simulation.simulate --seeds 1..$(SEEDS) --seconds 57 --jobs 2 --profile mixed --every-kind --virtual-hours $$(($(SEEDS) / 50)) --twice 20

simulate-rejoins: $(TOOLS) $(NEEDED_BY_BUILD) ## Nodes wiped, lost and put back under all other faults, until REJOINS=50 of them are whole again
	@$(PYTHON_OF_BUILD) -m tests.simulation.simulate --rejoins $(REJOINS) --seconds 40 --jobs 2

simulate-images: $(TOOLS) $(NEEDED_BY_BUILD) ## Images of disks put back under all other faults: each is noticed, and nothing else is taken for one
	@$(PYTHON_OF_BUILD) -m tests.simulation.simulate --seeds 1..100 --seconds 30 --jobs 2 --profile images

simulate-operator: $(TOOLS) ## The real raftctl on simulated clusters under faults: COMMANDS=10000 commands on new seeds, or from FIRST=1 on; JOBS=2
	@$(BIN)/python -m tests.operator --commands $(COMMANDS) --first $(FIRST) --jobs $(JOBS)

failure-points: $(TOOLS) ## Every runbook on real processes with every fault at every place; ALL=1 for every combination; EVERY=10 for a sample
	@$(IN_SANDBOX) $(BIN)/python -m tests.acceptance.failure_points --seed $(SEED) --every $(or $(EVERY),1) $(if $(ALL),--all)
	@rm -rf $(SANDBOX)

self-healing: $(TOOLS) ## Real nodes get one fault after the other for MINUTES=5 minutes, and only doctor --fix acts; prints how long it takes
	@$(IN_SANDBOX) $(BIN)/python -m tests.acceptance.self_healing --seed $(SEED) --minutes $(MINUTES)
	@rm -rf $(SANDBOX)

coordination-campaign: $(TOOLS) ## Watchers, expiring keys and locks on real nodes under every fault: ROUNDS=3 rounds from SEED=1 on; PLANT=hides_a_gap adds a bug
	@$(IN_SANDBOX) $(BIN)/python -m tests.campaigns.coordination --seed $(SEED) --rounds $(or $(ROUNDS),3) $(if $(PLANT),--plant $(PLANT))
	@rm -rf $(SANDBOX)

crash-points: $(TOOLS) ## The stores in every crash, each recovery cut and failed too; MIXED=200 further scripts, ONLY=wipe for some
	@$(BIN)/python -m tests.campaigns.crash_campaign --jobs 2 --mixed $(MIXED) --only "$(ONLY)" $(if $(HALF),--half $(HALF))

fuzz: $(TOOLS) ## N=10000000 inputs for the decoders of everything that comes from a disk, a peer or a client
	@$(BIN)/python -m tests.campaigns.fuzz_campaign --first $(FIRST_SEED) --inputs $(N) --jobs 2

etcd-failure-points: $(TOOLS) ## etcd's runbooks broken at each call, step and request, on real etcd: every point once, or CASES=100 cases; JOBS=2
	@sh scripts/install_etcd.sh
	@$(BIN)/python -m tests.acceptance.etcd_failure_points --seed $(SEED) --jobs $(JOBS) $(if $(CASES),--cases $(CASES))

storage-campaign: $(TOOLS) ## Three real processes killed, their disks failing and full, every acknowledged write checked, for MINUTES=5 minutes
	@$(IN_SANDBOX) $(BIN)/python scripts/storage_campaign.py --minutes $(MINUTES) --directory $(SANDBOX)/nodes
	@rm -rf $(SANDBOX)

damage-campaign: $(TOOLS) ## Each kind of file damaged under real nodes, every answer and the printed repair checked: ROUNDS=200, FIRST=1, ONLY="old page", WITHOUT=1
	@$(IN_SANDBOX) $(BIN)/python -m tests.campaigns.damage --rounds $(or $(ROUNDS),200) --first $(FIRST) --jobs $(JOBS) --directory $(SANDBOX) --only "$(ONLY)" $(if $(WITHOUT),--without $(WITHOUT))
	@rm -rf $(SANDBOX)

spec: $(TOOLS) ## The TLA+ models of the core and of the rejoin, with and without each of their guards; needs Java; DEEP=1: all rows; CHANGED=1: changed ones
	@$(BIN)/python scripts/tlc.py $(if $(DEEP),--all) $(if $(CHANGED),--changed)

traces: $(TOOLS) ## Runs of the simulator are behaviours of the specification, altered ones and runs with known bugs are not; needs Java
	@$(BIN)/python tests/simulation/traces.py

mutants: $(TOOLS) ## How many seeds the simulator needs to find each of the known bugs: measures what the table lacks; AFRESH=1 all of it
	@$(BIN)/python tests/simulation/mutants.py --table --jobs 2 $(if $(AFRESH),--afresh)

mutation: $(TOOLS) ## Small bugs, one at a time, in the triggers, the rules of plans, the runner, locks and queues: a test must fail for each; PARTS="locks" for some
	$(INSTALL) --constraint constraints.txt --group mutation
	@$(IN_SANDBOX) $(BIN)/python -m tests.campaigns.mutation --jobs $(JOBS) $(PARTS)
	@rm -rf $(SANDBOX)

scale: $(TOOLS) ## How rate, latency, memory and start-up go with nodes, clients, values, log, keys and clusters; CURVES="nodes log" for some; KEYS=10000000 for more keys
	@sh benchmarks/install.sh
	@.bench/venv/bin/python benchmarks/scale.py $(if $(KEYS),--keys-max $(KEYS)) $(CURVES)

soak: $(TOOLS) ## Three real nodes under mixed load with faults for MINUTES=60 minutes: nothing is lost, and no memory, file or disk grows
	@$(BIN)/python benchmarks/soak.py --minutes $(SOAK_MINUTES) $(if $(filter-out file,$(origin SEED)),--seed $(SEED))

compiled: $(TOOLS) ## A copy of this clone in .compiled/ with the hot modules compiled by mypyc; needs a C compiler
	@$(BIN)/python scripts/compile.py

compiled-quick: compiled ## The compiled build: tests of the packages with compiled modules, and simulated clusters
	@$(IN_SANDBOX) $(TEST_COMPILED) -n 4 --dist worksteal --tier quick --tier slow $(COMPILED_PACKAGES)
	@rm -rf $(SANDBOX)

compiled-test: compiled-quick ## The same, then real processes: every trigger, and nodes that are killed
	@$(IN_SANDBOX) $(TEST_COMPILED) tests/acceptance/test_triggers.py tests/acceptance/test_crashes.py
	@rm -rf $(SANDBOX)

clean: ## Remove .tools and everything that was made here
	@$(ONLY_IF_OURS)
	rm -rf $(VENV) .demo .bench .compiled .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache build dist *.egg-info
	find raft_engine raftctl tests scripts examples -name __pycache__ -type d -prune -exec rm -rf {} +
