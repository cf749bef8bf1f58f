# The commands for building and testing Chancery. `make help-all` lists them; CONTRIBUTING.md and
# tests/README.md explain them. Single suites, drills, benchmarks and checks are not defined here, but in the
# tasks.sh of their own directories.
#
# Development builds select the whole workspace, or some crates together with chancery-features. Cargo then
# resolves one set of features, and compiles each third-party crate once. Those features include test code,
# so release builds select a single package.

SHELL := /bin/sh
.DEFAULT_GOAL := help
# All targets are phony.
.PHONY: $(shell sed -n 's/^\([a-z][a-z0-9 -]*\):.*/\1/p' Makefile)

export CARGO_TARGET_DIR ?= $(CURDIR)/target
# One C++ compiler process takes up to 1.2 GiB, so the job count is limited by cores and by memory.
export CARGO_BUILD_JOBS ?= $(shell awk -v cores="$$(nproc)" '/^MemTotal:/ { \
	jobs = int($$2 / 1048576 / 1.2); if (jobs < 1) jobs = 1; print jobs < cores ? jobs : cores }' /proc/meminfo)
TARGET := $(abspath $(CARGO_TARGET_DIR))
# These directories are beside the target directory, so that `cargo clean` does not delete them.
export CHANCERY_RELEASED ?= $(TARGET)-released
export CHANCERY_TOOLS := $(TARGET)-tools
export PATH := $(PATH):$(CHANCERY_TOOLS)/bin
# Python packages are installed without bytecode. Each module is compiled once, when it is first imported.
export PYTHONPYCACHEPREFIX := $(TARGET)/pycache
unexport PYTHONDONTWRITEBYTECODE

# The binary that the suites test: the optimized development build, or CHANCERY_BIN, which Cargo then does not build.
TESTED := $(abspath $(or $(CHANCERY_BIN),$(TARGET)/optimized/debug/chancery))
# Tells the tests that the binary is up to date, so that they do not each run Cargo.
WITH_BINARY := CHANCERY_BIN="$(TESTED)"
RUN_STEPS := tests/harness/tiers/steps.py
RUN_TASK := tests/harness/tiers/task.sh
RUST_TESTS := tests/harness/tiers/rust.py
REPORT_SKIPS := tests/harness/scripts/report-skips.sh

# The same commit as in tests/harness/rust/released.rs.
export LATEST_RELEASE := 41b1f43f

# Set these on the command line. Environment variables of the same names must not deselect tests.
NAME =
TEST =
CRATE =
BASE =
PAGES =

EVERYDAY := setup build demo fix check-changed check test test-crate test-all suite drill handbook clients reference \
	stubs bench package release-check help-all
# $(call describe,TARGETS,WIDTH) prints the description of each of these targets, or else of every target.
describe = awk -F ':.*\#\# ' -v names='$(1)' '/^[a-z0-9-]+:.*\#\# / { text[$$1] = $$2; all = all " " $$1 } \
	END { count = split(names ? names : all, name, " "); \
		for (i = 1; i <= count; i++) printf "  make %-$(2)s %s\n", name[i], text[name[i]] }' Makefile

help: ## List the everyday commands
	@$(call describe,$(EVERYDAY),14)
	@printf '\ntests/README.md says which command runs each suite.\n'

help-all: ## Also list the other commands, and each suite, drill, benchmark, check and set-up
	@$(call describe,,19)
	@for kind in suite drill bench check setup; do echo; $(RUN_TASK) --list $$kind; done

setup: ## Install the compilers and test tools (or print how), and compile RocksDB; NAME=… installs a suite's tools
	@$(if $(NAME),$(RUN_TASK) "setup-$(NAME)",make --no-print-directory rocksdb install-test-tools && cargo fetch --locked --quiet)

compilers:
	@deploy/setup.sh

rocksdb: compilers
	@deploy/rocksdb.sh

rocksdb-optimized: compilers ## Compile RocksDB with optimization, before `cargo build --release`
	@deploy/rocksdb.sh --optimized

build: rocksdb ## Build the binaries, without optimization
	@cargo build --workspace --bin chancery --bin demo

demo: build ## Kill a leader under load, then run an isolated agent and stop it
	@"$$CARGO_TARGET_DIR/debug/demo" $(ARGS)

# The three tiers are check-changed, ci and test-all. Their steps are in the notation of steps.py, cheapest
# first. Cargo locks the target directory, so compilation overlaps only with steps that do not call Cargo.
# Suites that run in parallel share no port and no directory.
check-changed: rocksdb ## Check and test what uncommitted work or the last commit can affect; BASE=… compares with a commit
	@tests/harness/tiers/changed.py $(BASE)

CHECKS := compilers check-format check-links check-budgets check-simulator-patch check-workflows check-scripts \
	check-protos check-package-libraries check-dependencies beside:check-packages,check-suites rocksdb check-clippy check-sdk-samples check-docs

check: ## Check formatting, lints, types, protos, licences and API documentation; NAME=… runs one check
	@$(if $(NAME),$(RUN_TASK) "check-$(NAME)",$(RUN_STEPS) $(CHECKS))

test: ## Test the crates, the client packages and the docs' commands, then run real clusters
	@$(RUN_STEPS) install-test-tools test-harness rocksdb build-tests keep-going test-unit test-docs binary \
		beside:handbook beside:suite-go,suite-typescript,suite-java suite-python wait test-e2e

# The gate, which .ci/run runs.
ci:
	@$(RUN_STEPS) check check-simulator test test-upgrade

test-all: ## Run the steps of the gate (.ci/run), and add third-party clients, load, faults and simulation
	@$(RUN_STEPS) ci full-rust full-clients full-rest

# What test-all adds, in parts that can run on different machines.
full-rust:
	@$(RUN_STEPS) beside:install-test-tools,setup-interop,setup-console demo binary released build-tests suite-loom wait \
		test-extended test-load bench-guard bench-counts

full-clients:
	@$(RUN_STEPS) \
		beside:install-test-tools,setup-interop,setup-oauth,setup-differential,setup-github,setup-agents,setup-isolation,setup-approvals \
		binary released wait suite-oauth suite-examples suite-libraries drill-oauth suite-differential-quick \
		suite-github-quick suite-providers-quick suite-approvals suite-tenants \
		beside:suite-agents-quick suite-daily-quick suite-isolation

full-rest:
	@$(RUN_STEPS) beside:install-test-tools,setup-conformance binary released wait suite-sim-smoke drill-export-quick \
		drill-pools-quick suite-go-extended suite-conformance test-scale test-ifma

# There are three stages, so that two cores are enough: drills with tight deadlines, one at a time; suites that
# mostly wait, and that fail if they get too little CPU time; and suites that keep the cores busy.
# With CI=true, a skipped check is a failure.
release-check: rocksdb ## Run the drills, and the suites that are too slow for `make test-all` (needs root)
	@CI=true PACKAGES="$(QUICK_PACKAGES)" ROUNDS="$(or $(ROUNDS),5)" $(RUN_STEPS) \
		beside:install-test-tools,setup-deploy,setup-interop,setup-github,setup-agents,setup-all-agents,setup-console \
		binary released wait \
		suite-deploy-check idle:suite-upstream drill-attacks drill-nemesis drill-powercut drill-replace \
		drill-records drill-approvals drill-pools drill-procedures drill-surroundings wait \
		beside:drill-kubernetes beside:drill-people,drill-refresh-kills,drill-keycloak beside:suite-differential \
		drill-expiry drill-go suite-accounts suite-providers suite-logins wait \
		beside:suite-agents-isolated,suite-llama beside:suite-daily,suite-story \
		suite-github suite-operations suite-agents package-quick package-test drill-isolation-kills

suite: ## Run one suite: NAME=github; without NAME, list the suites
	@$(RUN_TASK) $(if $(NAME),"suite-$(NAME)",--list suite)

drill: ## Run one drill: NAME=replace; without NAME, list the drills
	@$(RUN_TASK) $(if $(NAME),"drill-$(NAME)",--list drill)

bench: ## Compare each operation with its baseline (30 minutes); PART=… selects one, and NAME=… another benchmark
	@$(RUN_TASK) "bench-$(or $(NAME),baselines)"

# Steps and prerequisites name a task as KIND-NAME, such as suite-github.
suite-%:
	@$(RUN_TASK) $@
drill-%:
	@$(RUN_TASK) $@
bench-%:
	@$(RUN_TASK) $@
check-%:
	@$(RUN_TASK) $@
setup-%:
	@$(RUN_TASK) $@

SELECTED = $(if $(CRATE),--crate $(CRATE)) $(if $(TEST),--test $(TEST))
# The programs that the tests of a crate start.
NEEDS_internals := binary
NEEDS_workload := binary
NEEDS_tests := binary sdk-examples install-test-tools

# Doctests are selected by their names: --doc would compile chancery-features, and with it every crate.
test-crate: rocksdb $(NEEDS_$(CRATE)) ## Test one crate: CRATE=authority; TEST=text selects tests by name
	@$(if $(CRATE),,$(error name a crate: make test-crate CRATE=authority))
	@$(if $(NEEDS_$(CRATE)),$(WITH_BINARY)) $(RUST_TESTS) crate $(SELECTED)
	@[ -n "$(TEST)" ] || cargo test --quiet -p chancery-$(CRATE) -p chancery-features -- '(line'

test-unit: rocksdb ## Run the Rust tests that start no node; TEST=text selects tests by name, here and below
	@$(RUST_TESTS) unit $(SELECTED)

test-e2e: rocksdb binary install-test-tools ## Run the Rust tests that start real processes
	@$(WITH_BINARY) $(RUST_TESTS) e2e $(SELECTED)

test-upgrade: rocksdb binary released install-test-tools ## Upgrade a running cluster from the latest release
	@$(WITH_BINARY) $(RUST_TESTS) upgrade $(SELECTED)

test-extended: rocksdb binary released setup-interop setup-console ## Run the Rust tests that need the latest release, a third-party program or Chromium
	@$(WITH_BINARY) $(RUST_TESTS) extended $(SELECTED)

test-load: rocksdb binary install-test-tools ## Run the Rust tests under load and faults
	@$(WITH_BINARY) $(RUST_TESTS) load $(SELECTED)

test-scale: rocksdb binary ## Start a node with a million agents, and record a million mints (writes a gigabyte)
	@$(WITH_BINARY) $(RUST_TESTS) scale --config .cargo/optimized.toml --crate consensus tests $(SELECTED)

# Selects the suite only where it applies, because a skip would fail `.ci/run test-all`.
test-ifma:
	@if grep -qsw avx512ifma /proc/cpuinfo; then $(RUN_TASK) suite-ifma; \
	else echo "suite-ifma does not apply: the processor has no AVX-512 IFMA"; fi

test-docs: rocksdb
	@$(RUST_TESTS) docs

test-harness:
	@$(REPORT_SKIPS) harness python3 -m unittest discover --start-directory tests/harness/tiers

build-tests: rocksdb
	@cargo test --no-run --workspace

binary: $(if $(CHANCERY_BIN),,rocksdb) ## Build the optimized binary that tests start, as target/optimized/debug/chancery
	@$(if $(CHANCERY_BIN),true,tests/harness/scripts/optimized.sh build --workspace --bin chancery)

sdk-examples:
	@cargo build --workspace --examples

released: ## Build the latest release's binary, for the upgrade tests
	@tests/releases/build.sh "$$CHANCERY_RELEASED" $(LATEST_RELEASE)

install-test-tools:
	@tests/harness/scripts/need.sh curl:curl ip:iproute2 nft:nftables openssl:openssl sysctl:procps xz:xz-utils
	@tests/harness/scripts/tool.sh cargo-nextest || true

package: compilers ## Build a .deb, a tarball, an image and an apt repository in target/package; PGO=0 skips profile-guided optimization
	@binary=$$(deploy/package/binary.sh) && deploy/package/build.sh "$$binary" "$$CARGO_TARGET_DIR/package"
	@deploy/package/clients.sh "$$CARGO_TARGET_DIR/package/clients"

QUICK_PACKAGES := $(TARGET)/package-quick

package-quick: binary ## Build the same packages from the binary of `make binary`, for tests, in target/package-quick
	@rm -rf "$(QUICK_PACKAGES)"
	@deploy/package/build.sh "$(TESTED)" "$(QUICK_PACKAGES)" --fast
	@deploy/package/clients.sh "$(QUICK_PACKAGES)/clients"

package-test: ## Install and test each package in a fresh Debian without a compiler (needs root): PACKAGES=target/package
	@deploy/package/test.sh "$(or $(PACKAGES),$(TARGET)/package)"

handbook: binary ## Run the docs' commands on real nodes; REWRITE=1 updates their output
	@REWRITE= $(REPORT_SKIPS) handbook python3 tests/repository/handbook/test_handbook.py
	@if go/usable.sh; then go -C go build ./examples/... || exit; omit='^#'; \
	else tests/harness/scripts/skip.sh "the README's commands: they need Go 1.27" || exit; omit='^#|,README.md$$'; fi && \
	python3 tests/repository/handbook "$(TESTED)" $(or $(PAGES),$$(grep -Ev "$$omit" tests/repository/handbook/pages.txt))

reference: binary ## Regenerate docs/reference from the code
	@REWRITE=1 $(WITH_BINARY) $(RUST_TESTS) crate --test reference_is_current

prices: ## Regenerate the bundled model prices from the genai-prices package in tests/clients/gateway
	@tests/clients/gateway/install.sh "$(TARGET)/interop/gateway"
	@"$(TARGET)/interop/gateway/python/bin/python" -B tests/clients/gateway/price_snapshot.py

stubs: ## Regenerate the Go and Python gRPC stubs from proto/
	@tests/repository/protos/generate.sh "$(TARGET)/protos"

clients: check-packages suite-go suite-python suite-typescript suite-java ## Lint, type-check and test the Go, Python, TypeScript and Java packages

outdated: ## Report advisories and newer versions of crates and Go modules (needs the network)
	@tests/repository/dependencies.sh

fix: rocksdb ## Format the code, and apply lint suggestions
	@tests/harness/scripts/lint.sh --fix
	@cargo fmt --all
	@cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all
