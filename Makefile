# What is typed here. `make` lists it.
#
# All of it builds the whole workspace's selection of packages, and so one set of
# features: RocksDB is then compiled once, whatever was asked for first.

SHELL := /bin/sh
.DEFAULT_GOAL := help
.PHONY: help setup build demo three-nodes test test-fast bench bench-growth bench-peers bench-steps bench-guard soak nemesis powercut revoke-report check deny mutants fix loom
.PHONY: handbook interop interop-tools console clients oauth-clients examples conformance long-run attacks deploy-check package package-test simulation sim sim-soak sim-hunt sim-smoke

export CARGO_TARGET_DIR ?= $(CURDIR)/target
# One C++ compiler process takes up to 1.2 GiB: cores, or memory, whichever ends first.
export CARGO_BUILD_JOBS ?= $(shell awk -v cores="$$(nproc)" '/^MemTotal:/ { \
	jobs = int($$2 / 1048576 / 1.2); if (jobs < 1) jobs = 1; print jobs < cores ? jobs : cores }' /proc/meminfo)

CARGO := deploy/cargo-build.sh
BINARIES := --bin chancery --bin demo

help: ## This list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-12s %s\n", $$1, $$2 }' Makefile

setup: ## Check Rust; install a C++ compiler and libclang, or say how
	@deploy/setup.sh

build: setup ## Build the binaries
	@$(CARGO) build --workspace $(BINARIES)

demo: build ## Three nodes: mint, kill the leader under load, mint on, revoke, see it refused
	@"$$CARGO_TARGET_DIR/debug/demo" $(ARGS)

three-nodes: build ## Three nodes on loopback to try things with, until Ctrl-C
	@deploy/three-nodes.sh "$$CARGO_TARGET_DIR/debug/chancery"

test: setup interop-tools ## Every test: models, real clusters under faults, interop (25 minutes on two cores, once built)
	@$(CARGO) build --workspace $(BINARIES)
	@released=$$(tests/released/build.sh 9d3fb3d) && \
		CHANCERY_RELEASED="$$released" $(CARGO) test --workspace
	@$(MAKE) --no-print-directory handbook
	@$(MAKE) --no-print-directory interop
	@$(MAKE) --no-print-directory loom
	@$(MAKE) --no-print-directory sim-smoke

test-fast: setup ## Each crate's own tests, and which crate uses which (2 minutes)
	@$(CARGO) test --workspace --lib --bins
	@$(CARGO) test --workspace --test arrows

package: setup ## A .deb, a tarball, an image and a repository for apt, in target/package
	@binary=$$(deploy/package/binary.sh) && deploy/package/build.sh "$$binary" "$$CARGO_TARGET_DIR/package"
	@deploy/package/clients.sh "$$CARGO_TARGET_DIR/package/clients"

package-test: ## Install each in a fresh Debian without a compiler, and use it there (as root)
	@deploy/package/test.sh "$$CARGO_TARGET_DIR/package"

deploy-check: ## What operators deploy and watch with, by the tools that read it, and on real nodes (three hosts as root)
	@$(CARGO) build --workspace --bin chancery
	@deploy/check/tools.sh "$$CARGO_TARGET_DIR/deploy"
	@deploy/check/check.sh "$$CARGO_TARGET_DIR/deploy" "$$CARGO_TARGET_DIR/debug/chancery"

attacks: setup ## Everything that must not succeed, on a cluster of three nodes
	@$(CARGO) build --workspace --bin chancery --bin attacks
	@"$$CARGO_TARGET_DIR/debug/attacks"

soak: setup ## Three nodes for an hour under everything at once, then under abuse (CONTRIBUTING.md)
	@$(CARGO) build --workspace --bin chancery --bin soak
	@CHANCERY_SOAK_OUT="$${CHANCERY_SOAK_OUT:-$$CARGO_TARGET_DIR/soak}" "$$CARGO_TARGET_DIR/debug/soak"

nemesis: setup ## ROUNDS=100 rounds of faults on real processes, judged; FROM= goes on (CONTRIBUTING.md)
	@$(CARGO) build --workspace --bin chancery --bin nemesis
	@CHANCERY_NEMESIS_OUT="$${CHANCERY_NEMESIS_OUT:-$$CARGO_TARGET_DIR/nemesis}" \
		ROUNDS="$(or $(ROUNDS),100)" FROM="$(or $(FROM),0)" "$$CARGO_TARGET_DIR/debug/nemesis"

powercut: setup ## ROUNDS=100 cuts of the power of real processes; FROM= goes on
	@$(CARGO) build --workspace --bin chancery --bin powercut
	@CHANCERY_POWERCUT_OUT="$${CHANCERY_POWERCUT_OUT:-$$CARGO_TARGET_DIR/powercut}" \
		ROUNDS="$(or $(ROUNDS),100)" FROM="$(or $(FROM),0)" "$$CARGO_TARGET_DIR/debug/powercut"

# Measured builds are optimised in full. BINARY=… measures another chancery, such as a package's.
MEASURED := $(if $(BINARY),CHANCERY_MEASURED="$(abspath $(BINARY))") "$$CARGO_TARGET_DIR/release"
bench: setup ## What everything costs beside what it cannot do without: docs/benchmarks.md (15 minutes); PART=calls, https, signatures, verifier, cluster, idle or agents
	@$(CARGO) build --release --workspace --bin chancery --bin bench-report
	@$(MEASURED)/bench-report "$$CARGO_TARGET_DIR/bench" $(PART)

bench-growth: setup ## What a mint, a check and a write cost as the cluster grows (an hour)
	@$(CARGO) build --release --workspace --bin chancery --bin bench-growth
	@$(MEASURED)/bench-growth "$$CARGO_TARGET_DIR/bench"

bench-peers: setup ## etcd, Redis, SPIRE and OpenBao beside it, where they are installed
	@$(CARGO) build --release --workspace --bin chancery --bin bench-peers
	@$(MEASURED)/bench-peers "$$CARGO_TARGET_DIR/bench"

bench-steps: setup ## Each step of a mint, a check and a write by itself; STEPS=judge those of that name
	@$(CARGO) build --release --workspace --bin chancery
	@$(CARGO) bench --workspace --bench micro -- "$(STEPS)"

bench-guard: setup ## Instructions of the hot paths, held against benches/budgets.toml (needs valgrind)
	@if command -v valgrind >/dev/null 2>&1; then \
		$(CARGO) build --workspace --bin bench-guard && "$$CARGO_TARGET_DIR/debug/bench-guard"; \
	else echo "valgrind is not installed: no instructions were counted"; fi

revoke-report: setup ## Measure and plot how long a revoked token is still accepted: docs/revocation-report.md
	@$(CARGO) build --workspace --bin chancery --bin revoke-report
	@"$$CARGO_TARGET_DIR/debug/revoke-report" --docs docs

handbook: ## What the pages for operators show, typed on real nodes (a minute); REWRITE=1 corrects the pages
	@$(CARGO) build --workspace --bin chancery
	@python3 tests/handbook/test_handbook.py
	@python3 tests/handbook "$$CARGO_TARGET_DIR/debug/chancery" docs/operating.md docs/agents.md docs/growing.md

interop-tools: ## Install clients that share no code with Chancery beside the build, for the tests
	@tests/interop/tools.sh "$$CARGO_TARGET_DIR/interop"
	@crates/workload/tests/spiffe_and_envoy/tools.sh "$$CARGO_TARGET_DIR/interop/workload"

interop: clients oauth-clients examples conformance console ## Programs of other people and all examples, against real nodes

clients: ## Lint, types and tests of the packages for Python and TypeScript
	@$(CARGO) build --workspace --bin chancery
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" python/check.sh "$$CARGO_TARGET_DIR/clients/python"
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" typescript/check.sh "$$CARGO_TARGET_DIR/clients/typescript"

long-run: ## Programs in Python and TypeScript on tokens of five minutes, for HOURS=2
	@$(CARGO) build --workspace --bin chancery
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" HOURS="$(or $(HOURS),2)" \
		python/check.sh "$$CARGO_TARGET_DIR/clients/python" long_run
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" HOURS="$(or $(HOURS),2)" \
		typescript/check.sh "$$CARGO_TARGET_DIR/clients/typescript" long-run

oauth-clients: ## Lint of programs with OAuth clients of other people, and these against a node: docs/clients.md
	@$(CARGO) build --workspace --bin chancery
	@tests/interop/clients/install.sh "$$CARGO_TARGET_DIR/clients/oauth"
	@tests/interop/clients/lint.sh "$$CARGO_TARGET_DIR/clients/oauth"
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" tests/interop/clients/run.sh "$$CARGO_TARGET_DIR/clients/oauth"

examples: interop-tools ## The examples, nginx's and Envoy's too, against a node
	@$(CARGO) build --workspace --bin chancery
	@tests/interop/clients/install.sh "$$CARGO_TARGET_DIR/clients/oauth"
	@PATH="$$PATH:/usr/sbin:$$CARGO_TARGET_DIR/interop/nginx/usr/sbin:$$CARGO_TARGET_DIR/interop/workload/python/bin" \
		CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" \
		tests/interop/examples/run.sh "$$CARGO_TARGET_DIR/clients/oauth"

conformance: ## MCP's conformance suite, FAPI 2.0, the JOSE cookbook and OCSF, against a node: docs/conformance.md
	@$(CARGO) build --workspace --bin chancery
	@tests/interop/conformance/install.sh "$$CARGO_TARGET_DIR/conformance"
	@CHANCERY_BIN="$$CARGO_TARGET_DIR/debug/chancery" tests/interop/conformance/run.sh "$$CARGO_TARGET_DIR/conformance"

console: ## The console's pages in Chromium: PICTURES=docs replaces those of docs/console.md
	@$(CARGO) build --workspace --bin chancery
	@tests/interop/console/install.sh "$$CARGO_TARGET_DIR/interop/console"
	@CHANCERY_PICTURES="$(and $(PICTURES),$(CURDIR)/$(PICTURES))" \
		$(CARGO) test --workspace --test console -- --ignored --nocapture --test-threads 1

loom: ## The order of publication, under every interleaving
	@CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/loom" RUSTFLAGS="--cfg loom" \
		cargo test -p chancery-revocation --test publication_loom

# A build of its own, without RocksDB and with deliberate mistakes: docs/simulation.md.
SIMULATION := CARGO_TARGET_DIR="$$CARGO_TARGET_DIR/simulation" RUSTFLAGS="--cfg simulation --cfg tokio_unstable"
SIMULATOR := "$$CARGO_TARGET_DIR/simulation/simulation/chancery-simulation"
SEED ?= 1
HOURS ?= 1

simulation: setup
	@tests/mutation/source.sh copy "$$CARGO_TARGET_DIR/simulation/source"
	@$(SIMULATION) cargo build --quiet --profile simulation -p chancery-simulation \
		--manifest-path "$$CARGO_TARGET_DIR/simulation/source/Cargo.toml"

sim: simulation ## Replay one simulated cluster: SEED=…, ARGS="--trace --mutation …"
	@$(SIMULATOR) run --seed $(SEED) $(ARGS)

sim-soak: simulation ## Simulate clusters under faults on all cores: HOURS=…
	@$(SIMULATOR) soak --hours $(HOURS) $(ARGS)

sim-hunt: simulation ## Let simulated clusters make each known mistake until it is noticed: ARGS=names
	@$(SIMULATOR) hunt $(ARGS)

sim-smoke: simulation
	@$(SIMULATOR) same --seconds 6 1 2 3
	@$(SIMULATOR) soak --seeds 8 --seconds 15 --hours 0.01

check: setup ## Format, lints, arrows, documentation; changes nothing
	@cargo fmt --all --check
	@deploy/check-scripts.sh
	@$(CARGO) clippy --workspace --all-targets -- -D warnings
	@$(CARGO) test --workspace --test arrows
	@RUSTDOCFLAGS="-D warnings" $(CARGO) doc --workspace --no-deps

deny: ## Licences, sources, bans and advisories of what is in the tree (needs cargo-deny and the network)
	@cargo deny --version >/dev/null 2>&1 || { echo "cargo install --locked cargo-deny" >&2; exit 1; }
	@cargo deny check

mutants: setup ## Change the judging code line by line: does a test notice? ARGS="-p chancery-revocation"
	@cargo mutants --version >/dev/null 2>&1 || { echo "cargo install --locked cargo-mutants" >&2; exit 1; }
	@cargo mutants --output "$$CARGO_TARGET_DIR" $(ARGS)

fix: ## Format, and apply what the lints suggest
	@cargo fmt --all
	@$(CARGO) clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all
