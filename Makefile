# openMosix in user space.  `make` alone lists the targets.
.DELETE_ON_ERROR:
.DEFAULT_GOAL := help
.PHONY: help setup setup-venv setup-lab setup-tests lint check test test-slow browser demo conformance real restarts scorecard corpus faults soak combinations stress fuzz slurm vm-test install uninstall dist dist-check deb deb-check rpm clean

BIN := .venv/bin
PREFIX ?= /usr/local
DESTDIR ?=
PYTEST_ARGS ?=
WORKERS ?= 3
FORMATS ?= deb rpm archive
MOVES ?= 2000
# atheris has no build for Python 3.15.
FUZZ_PYTHON ?= python3.14
MARKED ?= not slow
# A worker takes whole files, in the order of their names: the long tests of e2e/acceptance/ start first.
SIDE_BY_SIDE = -n $(WORKERS) --dist=loadfile --no-loadscope-reorder
PACKAGES := omprotocol omdiscd balancer migrated moscmd openmosixview omlab omsetup
FAST_TESTS := tests/test_architecture.py tests/unit
# Without cached bytecode, pytest and each command that a test starts compile their modules again.
unexport PYTHONDONTWRITEBYTECODE

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 22

setup: ## packages, .venv and CRIU, only what is missing (root)
	@sh setup/setup.sh

setup-venv setup-lab setup-tests:
	@sh setup/setup.sh $(@:setup-%=%)

lint: setup-venv ## format, lint, types, import rules
	$(BIN)/ruff format --check .
	$(BIN)/ruff check .
	$(BIN)/mypy
	$(BIN)/lint-imports

check: lint ## lint, and the fast tests
	$(BIN)/pytest $(FAST_TESTS) $(PYTEST_ARGS)

test: setup-tests ## the tests that this machine allows, WORKERS files at a time; OPENMOSIX_CI=1 insists on all
	@$(BIN)/python -m compileall -q $(PACKAGES)  # the ordinary user of a virtual node cannot store bytecode
	$(BIN)/pytest $(SIDE_BY_SIDE) -m "$(MARKED)" $(PYTEST_ARGS)

test-slow: setup-lab ## the variants and corner cases that the suite leaves out (root, installs)
	@$(BIN)/python -m tests.support.c_libraries
	@$(MAKE) --no-print-directory test MARKED=slow

browser: setup-lab ## every page in Chromium and Firefox, photographed into docs/screenshots (root)
	@sh setup/browser.sh --with-firefox
	$(BIN)/pytest tests/browser/walkthrough.py tests/browser/controls.py tests/browser/large_cluster.py $(PYTEST_ARGS)

faults: setup-lab ## every fault at every step of a move, a recovery and a placed start; about half an hour (root)
	$(BIN)/python -m tests.e2e.fault_matrix
	$(BIN)/python -m tests.e2e.recovery_faults
	$(BIN)/python -m tests.e2e.placed_faults
	$(BIN)/python -m tests.e2e.crashed_build

vm-test: setup ## scenarios on Debian 12 and 13 under qemu; ARGS="-k NAME" selects; takes hours (root, installs)
	@sh setup/vm.sh
	$(BIN)/python -m pytest -p tests.vm.plugin -o python_files='scenario_*.py' -o timeout=0 -o log_level=INFO \
		--log-format='%(asctime)s %(message)s' -vv tests/vm $(ARGS)

slurm: setup-lab ## Debian's Slurm and its clients on three virtual nodes (root, installs)
	@sh setup/slurm.sh
	@$(BIN)/python -m compileall -q $(PACKAGES)
	$(BIN)/pytest -o python_files='scenario_*.py' -o timeout=900 -rP tests/slurm $(PYTEST_ARGS)

soak: setup-lab ## everyday programs under the balancer, random moves and faults; 30 minutes, ARGS="--seed N" (root, installs)
	$(BIN)/python -m tests.soak $(ARGS)

combinations: setup-lab ## drawn parallel jobs under moves, saves and faults; an hour, ARGS="--seed N --minutes M" (root)
	$(if $(findstring --desk,$(ARGS)),@sh setup/desk.sh)
	@$(BIN)/python -m compileall -q $(PACKAGES)
	$(BIN)/python -m tests.soak.combinations $(ARGS)

stress: setup-lab ## programs that make calls and take signals without pause, moved MOVES times; 17 minutes (root)
	OPENMOSIX_STRESS_MOVES=$(MOVES) $(BIN)/pytest -s -o timeout=0 tests/e2e/moves/test_restless_programs.py $(PYTEST_ARGS)

fuzz: setup-venv ## atheris on the parsers, five minutes of CPU time each; ARGS="--seconds N --only NAME" (installs)
	@$(FUZZ_PYTHON) -m venv .fuzz/venv
	@.fuzz/venv/bin/pip install --quiet --disable-pip-version-check --no-deps --only-binary :all: -r requirements.lock
	@.fuzz/venv/bin/pip install --quiet --disable-pip-version-check --only-binary :all: atheris==3.1.0
	.fuzz/venv/bin/python -m tests.fuzz $(ARGS)

demo: setup-lab ## a build and six jobs on three virtual nodes; about three minutes (root)
	$(BIN)/python -m omlab.demo

conformance: setup-lab ## what holds when a process moves; ARGS=--write renews docs/conformance.md; about an hour (root)
	@sh setup/test_packages.sh
	$(BIN)/python -m tests.conformance $(ARGS)

real: setup-lab ## programs of Debian, moved while they work; ARGS=--write renews docs/conformance.md (root, installs)
	$(BIN)/python -m tests.real $(ARGS)

scorecard: setup-lab ## twenty current tools on a second node; ARGS="NAME --resume --untimed" (root, installs)
	@sh setup/desk.sh
	$(BIN)/python -m bench.scorecard $(ARGS)

restarts: setup-lab ## jobs with checkpoints, through a reboot and a power cut; ARGS="--job NAME", --write (root, installs)
	@$(BIN)/python -m compileall -q $(PACKAGES)
	$(BIN)/python -m tests.restarts $(ARGS)

corpus: setup-lab ## Debian's packages, built on three nodes and compared; ARGS="NAME --stress SEED" (root, installs)
	$(BIN)/python -m tests.corpus $(ARGS)

install: setup ## install below PREFIX (default /usr/local), honours DESTDIR
	@sh setup/install.sh install "$(PREFIX)" "$(DESTDIR)"

uninstall: ## remove what `make install` put there
	@sh setup/install.sh uninstall "$(PREFIX)" "$(DESTDIR)"

dist: setup ## a .deb, an .rpm and an archive in dist, each with its own Python and CRIU (on Debian 12; root, installs)
	@sh packaging/bundle/build.sh dist $(FORMATS)

dist-check: setup-lab ## install, use, upgrade and remove the files of `make dist` on virtual nodes with Debian 12 and 13 (root, installs)
	@sh setup/vm.sh
	$(BIN)/pytest -o python_files='scenario_*.py' -o timeout=3600 -v tests/bundle $(PYTEST_ARGS)

deb: setup ## a Debian package for this checkout's Python, in dist (root or fakeroot, dpkg-dev)
	@rm -f dist/openmosix_*.deb  # so that this pattern names the new package alone
	@sh packaging/deb/build.sh dist

deb-check: deb ## install, start, stop and purge that package in a virtual node (root)
	@sh packaging/deb/check.sh dist/*.deb

rpm: setup ## an RPM package for this checkout's Python, in dist (rpmbuild)
	@sh packaging/rpm/build.sh dist

clean: ## remove caches and build results, not .venv, .criu, .vm and .fuzz
	rm -rf build dist *.egg-info .pytest_cache .mypy_cache .ruff_cache .hypothesis .import_linter_cache
	find . -name __pycache__ -type d -not -path './.venv/*' -not -path './.vm/*' -prune -exec rm -rf {} +
