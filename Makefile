# The commands for building and testing Chancery. `make help-all` lists them; CONTRIBUTING.md and
# tests/README.md explain them.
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

# $(BUILD_OPTIMIZED) --bin NAME builds $(OPTIMIZED)/NAME.
BUILD_OPTIMIZED := tests/harness/scripts/optimized.sh build --workspace
OPTIMIZED := $(TARGET)/optimized/debug
# The binary that the suites test: the optimized development build, or CHANCERY_BIN, which Cargo then does not build.
TESTED := $(abspath $(or $(CHANCERY_BIN),$(OPTIMIZED)/chancery))
# Tells the tests that the binary is up to date, so that they do not each run Cargo.
WITH_BINARY := CHANCERY_BIN="$(TESTED)"
IN_NAMESPACES := $(WITH_BINARY) tests/harness/scripts/namespace.sh
RUN_STEPS := tests/harness/tiers/steps.py
RUST_TESTS := tests/harness/tiers/rust.py

EVERYDAY := setup build demo fix check-changed check test test-crate test-all handbook clients reference stubs bench package \
	release-check help-all
# $(call describe,TARGETS,WIDTH) prints the description of each of these targets, or else of every target.
describe = awk -F ':.*\#\# ' -v names='$(1)' '/^[a-z0-9-]+:.*\#\# / { text[$$1] = $$2; all = all " " $$1 } \
	END { count = split(names ? names : all, name, " "); \
		for (i = 1; i <= count; i++) printf "  make %-$(2)s %s\n", name[i], text[name[i]] }' Makefile

help: ## List the everyday commands
	@$(call describe,$(EVERYDAY),14)
	@printf '\ntests/README.md says which command runs each suite.\n'

help-all: ## Also list single suites, drills and benchmarks
	@$(call describe,,19)

setup: rocksdb install-test-tools ## Install the compilers and test tools (or print how), and compile RocksDB
	@cargo fetch --locked --quiet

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

check: ## Check formatting, lints, types, protos, licences and API documentation
	@$(RUN_STEPS) compilers check-format check-links check-simulator-patch check-workflows check-scripts check-protos \
		check-dependencies beside:check-packages,check-suites rocksdb check-clippy check-docs

test: ## Test the crates, the client packages and the docs' commands, then run real clusters
	@$(RUN_STEPS) install-test-tools test-harness rocksdb build-tests keep-going test-unit test-docs binary \
		beside:handbook beside:go,typescript,java python wait test-e2e

# The gate, which .ci/run runs.
ci:
	@$(RUN_STEPS) check check-simulator test test-upgrade

test-all: ## Run the steps of the gate (.ci/run), and add older releases, third-party clients, load, faults and simulation
	@$(RUN_STEPS) ci full-rust full-clients full-rest

# What test-all adds, in parts that can run on different machines.
full-rust:
	@$(RUN_STEPS) beside:install-test-tools,interop-tools,install-console demo binary released build-tests loom wait \
		test-extended test-load bench-guard bench-counts

full-clients:
	@$(RUN_STEPS) beside:install-test-tools,interop-tools,install-oauth,install-differential,install-github,install-agents,install-isolation,install-approvals \
		binary released wait oauth-clients examples libraries drill-oauth differential-quick github-quick providers-quick approvals tenants \
		beside:agents-quick daily-quick isolation

full-rest:
	@POOLS=quick $(RUN_STEPS) beside:install-test-tools,install-conformance binary released wait sim-smoke export-quick \
		drill-pools go-extended conformance test-scale

# There are three stages, so that two cores are enough: drills with tight deadlines, one at a time; suites that
# mostly wait, and that fail if they get too little CPU time; and suites that keep the cores busy.
# With CI=true, a skipped check is a failure.
release-check: rocksdb ## Run the drills, and the suites that are too slow for `make test-all` (needs root)
	@CI=true PACKAGES="$(QUICK_PACKAGES)" ROUNDS="$(or $(ROUNDS),5)" $(RUN_STEPS) \
		beside:install-test-tools,install-deploy,interop-tools,install-github,install-agents,install-console \
		binary released wait \
		idle:upstream,check-sdk-rust deploy-check attacks nemesis powercut drill-replace drill-records drill-approvals \
		drill-pools drill-surroundings wait \
		beside:kubernetes beside:drill-people,drill-refresh-kills,drill-keycloak beside:differential \
		drill-expiry drill-go accounts providers logins wait \
		beside:agents-isolated,llama beside:daily,story \
		github operations agents package-quick package-test drill-isolation-kills

# Set these on the command line. Environment variables of the same names must not deselect tests.
TEST =
CRATE =
BASE =
PAGES =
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

test-e2e: binary install-test-tools ## Run the Rust tests that start real processes
	@$(WITH_BINARY) $(RUST_TESTS) e2e $(SELECTED)

test-upgrade: binary released-latest install-test-tools ## Upgrade a running cluster from the latest release
	@$(WITH_BINARY) $(RUST_TESTS) upgrade $(SELECTED)

test-extended: binary released interop-tools install-console ## Run the Rust tests that need an older release, a third-party program or Chromium
	@$(WITH_BINARY) $(RUST_TESTS) extended $(SELECTED)

test-load: binary install-test-tools ## Run the Rust tests under load and faults
	@$(WITH_BINARY) $(RUST_TESTS) load $(SELECTED)

test-scale: binary ## Start a node with a million agents, and record a million mints (writes a gigabyte)
	@$(WITH_BINARY) $(RUST_TESTS) scale --config .cargo/optimized.toml --crate consensus tests $(SELECTED)

test-docs: rocksdb
	@$(RUST_TESTS) docs

test-harness:
	@python3 -m unittest discover --start-directory tests/harness/tiers

build-tests: rocksdb
	@cargo test --no-run --workspace

binary: $(if $(CHANCERY_BIN),,rocksdb) ## Build the optimized binary that tests start, as target/optimized/debug/chancery
	@$(if $(CHANCERY_BIN),true,$(BUILD_OPTIMIZED) --bin chancery)

sdk-examples:
	@cargo build --workspace --examples

# Oldest first, as in tests/harness/rust/released.rs.
RELEASES := 9d3fb3d def14724 b7da7d17 158392b8 eabbfc65 5d12a0da

released: ## Build the binaries of earlier releases, for the upgrade tests
	@tests/releases/build.sh "$$CHANCERY_RELEASED" $(RELEASES)

released-latest:
	@tests/releases/build.sh "$$CHANCERY_RELEASED" $(lastword $(RELEASES))

install-test-tools:
	@tests/harness/scripts/need.sh curl:curl ip:iproute2 nft:nftables openssl:openssl sysctl:procps
	@tests/harness/scripts/tool.sh cargo-nextest || true

install-oauth:
	@tests/clients/oauth/install.sh "$(TARGET)/clients/oauth"

install-approvals:
	@tests/clients/approvals/install.sh "$(TARGET)/approvals"

install-conformance:
	@tests/clients/conformance/install.sh "$(TARGET)/conformance"

install-github:
	@tests/clients/github/install.sh "$(TARGET)/github"

install-differential:
	@tests/clients/differential/install.sh "$(TARGET)/differential"

install-agents:
	@tests/clients/agents/install.sh "$(TARGET)-agents" quick

install-console:
	@tests/harness/scripts/need.sh chromium:chromium chromedriver:chromium-driver

package: rocksdb-optimized ## Build a .deb, a tarball, an image and an apt repository in target/package
	@binary=$$(deploy/package/binary.sh) && deploy/package/build.sh "$$binary" "$$CARGO_TARGET_DIR/package"
	@deploy/package/clients.sh "$$CARGO_TARGET_DIR/package/clients"

QUICK_PACKAGES := $(TARGET)/package-quick

package-quick: binary ## Build the same packages from the binary of `make binary`, for tests, in target/package-quick
	@rm -rf "$(QUICK_PACKAGES)"
	@deploy/package/build.sh "$(TESTED)" "$(QUICK_PACKAGES)" --fast
	@deploy/package/clients.sh "$(QUICK_PACKAGES)/clients"

package-test: ## Install and test each package in a fresh Debian without a compiler (needs root): PACKAGES=target/package
	@deploy/package/test.sh "$(or $(PACKAGES),$(TARGET)/package)"

install-deploy:
	@deploy/check/tools.sh "$(TARGET)/deploy"

deploy-files: binary install-deploy ## Validate the deployment and monitoring files, and test them on real nodes
	@deploy/check/check.sh "$(TARGET)/deploy" "$(TESTED)"

deploy-check: deploy-files ## Run `make deploy-files`, then test faults, alerts and overload on three hosts (needs root)
	@deploy/check/three-hosts.sh "$(TESTED)"
	@deploy/check/night.sh "$(TESTED)" "$(TARGET)/deploy"
	@deploy/check/overload.sh "$(TESTED)"

kubernetes: binary released ## Run the Kubernetes docs in a real one-machine cluster (needs root); CHANCERY_BIN=… tests another binary
	@$(WITH_BINARY) tests/drills/kubernetes/run.sh "$(TARGET)-kubernetes"

drill-expiry: binary install-test-tools ## Step the clocks past day 400 with only the packaged renewal, and check that agents still work (needs root)
	@deploy/check/expiry.sh "$(TESTED)"

drill-oauth: binary released-latest interop-tools install-oauth ## Upgrade, change and crash a cluster during three key releases, behind HAProxy and nginx
	@cargo build --workspace --bin drill-oauth
	@for balancer in haproxy nginx; do \
		PATH="$$PATH:/usr/sbin" $(WITH_BINARY) "$(TARGET)/debug/drill-oauth" $$balancer "$(TARGET)/clients/oauth/spring-introspection/target/ledger.jar" || exit; \
	done

# POOLS=quick is one round with six replicas. PART=startup measures how soon a replica mints, with 100,000 agents.
drill-pools: binary ## Grow a pool to 30 replicas and back three times behind HAProxy, and kill a third: POOLS=quick; PART=startup
	@$(WITH_BINARY) tests/drills/pools/run.sh "$(TARGET)/pools" $(or $(PART),churn) $(if $(filter quick,$(POOLS)),1 6)

drill-records: rocksdb ## Kill gateways and nodes during 10,000 writes, and check that each has a record
	@$(BUILD_OPTIMIZED) --bin chancery --bin drill-records
	@"$(OPTIMIZED)/drill-records"

bench-records: rocksdb binary ## Measure the latency of recording in advance, and the size of a record on a node
	@$(BUILD_OPTIMIZED) --bin drill-records
	@$(WITH_BINARY) "$(OPTIMIZED)/drill-records" benchmark

drill-approvals: binary ## Kill gateways and leaders during 1,000 calls that are approved once, and check that none is sent twice
	@APPROVED_CALLS=1000 $(WITH_BINARY) cargo test --workspace --test e2e approvals::kills -- --include-ignored --nocapture

drill-replace: rocksdb ## Replace every node, restart every gateway and rotate all keys and certificates under load
	@$(BUILD_OPTIMIZED) --bin chancery --bin drill-replace
	@"$(OPTIMIZED)/drill-replace"

drill-surroundings: binary ## Replace the root CA, silence DNS, move nodes and pause services under four SDKs; then run 2,000 verifiers
	@tests/clients/surroundings/install.sh "$(TARGET)/surroundings"
	@cargo build --workspace --bin drill-program
	@ln -sf "$(TARGET)/debug/drill-program" "$(TARGET)/surroundings/rust"
	@for part in $(or $(PART),changes replicas); do TIMEOUT=90 $(IN_NAMESPACES) surroundings $$part || exit; done

drill-export: rocksdb binary ## Export 10 million calls while the exporter and nodes are killed, query them with DuckDB and ClickHouse, and measure the exporter
	@$(BUILD_OPTIMIZED) --bin drill-export
	@$(WITH_BINARY) tests/drills/export/run.sh "$$CARGO_TARGET_DIR" "$(or $(RECORDS),10000000)" duckdb chdb

export-quick: rocksdb
	@$(BUILD_OPTIMIZED) --bin chancery --bin drill-export
	@tests/drills/export/run.sh "$$CARGO_TARGET_DIR" 20000 duckdb

attacks: rocksdb ## Run known attacks against a local three-node cluster, and check that each one fails
	@$(BUILD_OPTIMIZED) --bin chancery --bin attacks
	@"$(OPTIMIZED)/attacks"

soak: rocksdb ## Run three nodes for an hour under mixed load, then with abusive clients (see docs/internals/testing.md)
	@$(BUILD_OPTIMIZED) --bin chancery --bin soak
	@CHANCERY_SOAK_OUT="$${CHANCERY_SOAK_OUT:-$$CARGO_TARGET_DIR/soak}" "$(OPTIMIZED)/soak"

nemesis: rocksdb ## Inject faults into real nodes and check the guarantees: ROUNDS=100; FROM=n continues at round n
	@$(BUILD_OPTIMIZED) --bin chancery --bin nemesis
	@CHANCERY_NEMESIS_OUT="$${CHANCERY_NEMESIS_OUT:-$$CARGO_TARGET_DIR/nemesis}" \
		ROUNDS="$(or $(ROUNDS),100)" FROM="$(or $(FROM),0)" "$(OPTIMIZED)/nemesis"

powercut: rocksdb ## Simulate power failures on real nodes: ROUNDS=100; FROM=n continues at round n
	@$(BUILD_OPTIMIZED) --bin chancery --bin powercut
	@CHANCERY_POWERCUT_OUT="$${CHANCERY_POWERCUT_OUT:-$$CARGO_TARGET_DIR/powercut}" \
		ROUNDS="$(or $(ROUNDS),100)" FROM="$(or $(FROM),0)" "$(OPTIMIZED)/powercut"

# Benchmarks use a release build. BINARY=… measures another chancery binary, such as a packaged one.
MEASURED := $(if $(BINARY),CHANCERY_MEASURED="$(abspath $(BINARY))") "$$CARGO_TARGET_DIR/release"
# Like the packages, benchmarks use AWS-LC's default entropy source, which .cargo/config.toml turns off.
RELEASE_CARGO := AWS_LC_SYS_NO_JITTER_ENTROPY=0 cargo
BUILD_BENCH := $(RELEASE_CARGO) build --release -p chancery-benches

measured: rocksdb-optimized
	@$(if $(BINARY),true,$(RELEASE_CARGO) build --release -p chancery-cli)

# PART is calls, https, signatures, verifier, reporting, packages, restart, connections, gateway, models, budgets,
# conversation, cluster, overload, balancer, idle, agents or 'call-log [CALLS]'.
bench: measured $(if $(filter-out restart,$(firstword $(PART))),,released) ## Compare each operation with its baseline (30 minutes); PART=… selects one
	@$(BUILD_BENCH) --bin bench-report
	@$(MEASURED)/bench-report "$$CARGO_TARGET_DIR/bench" $(PART)

bench-growth: measured ## Measure how the cost of a mint, a check and a write grows with the cluster (an hour)
	@$(BUILD_BENCH) --bin bench-growth
	@$(MEASURED)/bench-growth "$$CARGO_TARGET_DIR/bench"

bench-scale: measured ## Measure the capacity of 1, 3, 5 and 9 nodes (15 minutes, needs root); PART=hour measures latency, and PART=heap memory
	@$(BUILD_BENCH) --bin bench-scale
	@$(MEASURED)/bench-scale "$$CARGO_TARGET_DIR/bench" $(PART)

bench-counts: binary ## Check that the work for a call does not grow with 3, 9 and 25 nodes (5 minutes)
	@$(BUILD_OPTIMIZED) --bin bench-scale
	@$(WITH_BINARY) "$(OPTIMIZED)/bench-scale" "$$CARGO_TARGET_DIR/bench" counts

bench-peers: measured ## Compare Chancery with a minimal server, and with SPIRE, Vault, Keycloak, nginx, etcd and Redis if installed: PART=tokens, oauth, fleet, streams, sdk, writes or checks
	@$(BUILD_BENCH) --bin bench-minimal --bin bench-peers
	@$(MEASURED)/bench-peers "$$CARGO_TARGET_DIR/bench" $(PART)

bench-layers: measured ## Count the instructions, allocations and copies of whole requests by layer (needs valgrind): PART=mints, checks, writes or forwarded
	@tests/harness/scripts/need.sh valgrind:valgrind
	@$(BUILD_BENCH) --bin bench-minimal --bin bench-layers
	@$(MEASURED)/bench-layers $(PART)

bench-steps: measured ## Benchmark each step of a mint, a check and a write; STEPS=text selects steps by name
	@$(RELEASE_CARGO) bench -p chancery-benches --bench micro -- "$(STEPS)"

bench-guard: rocksdb ## Check the work of hot paths and whole requests against their budgets (needs valgrind); RECORD=1 resets those of requests
	@if tests/harness/scripts/need.sh valgrind:valgrind; then \
		$(BUILD_OPTIMIZED) --bin chancery --bin bench-guard && "$(OPTIMIZED)/bench-guard" $(if $(filter 1,$(RECORD)),--record); \
	else tests/harness/scripts/skip.sh "bench-guard: valgrind is not installed"; fi

revoke-report: $(if $(BINARY),rocksdb,measured) ## Measure how long a revoked token is still accepted, and write docs/reference/revocation-latency.md
	@$(BUILD_OPTIMIZED) --bin revoke-report
	@CHANCERY_MEASURED="$(abspath $(or $(BINARY),$(TARGET)/release/chancery))" "$(OPTIMIZED)/revoke-report" --docs docs/reference

handbook: binary ## Run the docs' commands on real nodes; REWRITE=1 updates their output
	@REWRITE= python3 tests/repository/handbook/test_handbook.py
	@if go/usable.sh; then go -C go build ./examples/... || exit; omit='^#'; \
	else tests/harness/scripts/skip.sh "the README's commands: they need Go 1.25" || exit; omit='^#|,README.md$$'; fi && \
	python3 tests/repository/handbook "$(TESTED)" $(or $(PAGES),$$(grep -Ev "$$omit" tests/repository/handbook/pages.txt))

reference: binary ## Regenerate docs/reference from the code
	@REWRITE=1 $(WITH_BINARY) $(RUST_TESTS) crate --test reference_is_current

prices: ## Regenerate the bundled model prices from the genai-prices package in tests/clients/gateway
	@tests/clients/gateway/install.sh "$(TARGET)/interop/gateway"
	@"$(TARGET)/interop/gateway/python/bin/python" -B tests/clients/gateway/price_snapshot.py

UPSTREAM_PYTHON = NODE_PATH="$(TARGET)/upstream/js/node_modules" "$(TARGET)/upstream/python/bin/python" -B
upstream: ## List what the newest vendor SDKs and schemas have that our tables lack: ARGS='openai github'
	@tests/clients/upstream/install.sh "$(TARGET)/upstream"
	@$(UPSTREAM_PYTHON) tests/clients/upstream/drift.py $(ARGS)
	@$(if $(ARGS),,$(UPSTREAM_PYTHON) tests/clients/upstream/test_drift.py)

stubs: ## Regenerate the Go and Python gRPC stubs from proto/
	@tests/repository/protos/generate.sh "$(TARGET)/protos"

clients: check-packages go python typescript java ## Lint, type-check and test the Go, Python, TypeScript and Java packages

go python typescript java: binary
	@$(WITH_BINARY) $@/check.sh "$(TARGET)/clients/$@"

go-extended: binary released
	@$(BUILD_OPTIMIZED) --example verdicts
	@$(WITH_BINARY) CHANCERY_VERDICTS="$(OPTIMIZED)/examples/verdicts" go/check.sh "$(TARGET)/clients/go" --differential
	@$(WITH_BINARY) go/check.sh "$(TARGET)/clients/go" --grpcurl
	@for release in "$$CHANCERY_RELEASED"/*/chancery; do \
		[ ! -e "$$release" ] || CHANCERY_BIN="$$release" go/check.sh "$(TARGET)/clients/go" 'TestExamples|TestRevokedTokenIsRefused' || exit; \
	done

drill-go: binary ## Run a Go client and Go services through a leader kill, partitions and the replacement of all nodes
	@$(WITH_BINARY) go/check.sh "$(TARGET)/clients/go" --drill

long-run: binary ## Check that Python and TypeScript programs keep renewing five-minute tokens: HOURS=2
	@$(WITH_BINARY) HOURS="$(or $(HOURS),2)" python/check.sh "$(TARGET)/clients/python" long_run
	@$(WITH_BINARY) HOURS="$(or $(HOURS),2)" typescript/check.sh "$(TARGET)/clients/typescript" long-run

interop-tools: ## Install the third-party programs that `make test-extended` needs
	@tests/harness/scripts/need.sh tinyproxy:tinyproxy-bin
	@tests/clients/interop/tools.sh "$(TARGET)/interop"
	@crates/workload/tests/spiffe_and_envoy/tools.sh "$(TARGET)/interop/workload"
	@tests/clients/gateway/install.sh "$(TARGET)/interop/gateway"

interop: rocksdb ## Test third-party programs and all examples against real nodes
	@$(RUN_STEPS) test-interop clients oauth-clients examples conformance console

test-interop: binary interop-tools
	@$(WITH_BINARY) $(RUST_TESTS) extended --test interop::

oauth-clients: binary install-oauth ## Test the OAuth clients of docs/reference/compatible-clients.md against a node
	@$(WITH_BINARY) tests/clients/oauth/run.sh "$(TARGET)/clients/oauth"

examples: binary interop-tools install-oauth ## Run the examples, including those for nginx and Envoy, against a node
	@PATH="$$PATH:/usr/sbin:$(TARGET)/interop/nginx/usr/sbin:$(TARGET)/interop/workload/python/bin" \
		$(WITH_BINARY) tests/clients/examples/run.sh "$(TARGET)/clients/oauth"

libraries: binary released-latest ## Run the conformance suite against the five languages' packages and the examples: ARGS='python -k killed' or ARGS=--faults
	@$(WITH_BINARY) tests/clients/libraries/run.sh $(ARGS)
	@for language in $(if $(ARGS),,typescript java); do \
		CHANCERY_BIN="$$CHANCERY_RELEASED/5d12a0da/chancery" $$language/check.sh "$(TARGET)/clients/$$language" released || exit; \
	done

conformance: binary install-conformance ## Run the MCP, FAPI 2.0, JOSE cookbook and OCSF checks of docs/reference/compatible-clients.md
	@$(WITH_BINARY) tests/clients/conformance/run.sh "$(TARGET)/conformance"

differential: binary install-differential ## Compare real clients' results with and without the gateway: ARGS='--seed 7 --only ranges'
	@$(IN_NAMESPACES) differential --silence 300 $(ARGS)

operations: binary $(if $(ARGS),,github) ## Test operation rules with real SDKs and MinIO, after `make github`: ARGS='-k slack' or ARGS=providers
	@tests/clients/operations/install.sh "$(TARGET)/operations"
	@$(IN_NAMESPACES) operations $(ARGS)
	@$(if $(ARGS),,$(IN_NAMESPACES) operations providers && $(IN_NAMESPACES) operations routes)

accounts: binary interop-tools ## Test OAuth accounts with the official MCP SDKs: ARGS='-k storm'
	@$(IN_NAMESPACES) accounts scenarios $(ARGS)

# People got accounts in 0.11.0, so their upgrade starts from 0.10.1.
approvals: binary released install-approvals ## Test late approvals with real SDKs and tracers, and people across an upgrade: ARGS='test_retries -k stripe'
	@export RELEASED_BIN="$$CHANCERY_RELEASED/eabbfc65/chancery"; \
	$(IN_NAMESPACES) approvals $(or $(ARGS),test_retries && $(IN_NAMESPACES) approvals test_upgrade)

tenants: binary released interop-tools ## Test tenants, onward delegation, custom claims and cloud tokens with A2A, Keycloak, MinIO, Vault and release 0.11.0: ARGS=test_chain
	@tests/clients/tenants/install.sh "$(TARGET)/tenants"
	@RELEASED_BIN="$$CHANCERY_RELEASED/5d12a0da/chancery" $(IN_NAMESPACES) tenants $(or $(ARGS),test_chain test_claims test_clouds test_released)

providers: providers-quick ## Test sign-ins and `connection test` at mocks of hosted providers, and an account at Keycloak
	@$(IN_NAMESPACES) accounts test_keycloak

providers-quick: binary interop-tools
	@$(IN_NAMESPACES) accounts test_providers
	@$(IN_NAMESPACES) accounts test_first_call

drill-refresh-kills: binary interop-tools ## Kill a gateway at each step of refreshing an OAuth account
	@$(IN_NAMESPACES) accounts kills

drill-keycloak: binary interop-tools ## Share an account at Keycloak among 100 callers, with leader kills and gateway restarts: DRILL_SECONDS=600
	@$(IN_NAMESPACES) accounts keycloak

drill-people: binary interop-tools ## Offboard three of five people at Keycloak while their agents run; DRILL_SECONDS=600 is the grace period
	@$(IN_NAMESPACES) accounts people

logins: binary interop-tools ## Test people's logins and runs at Keycloak, and at mocks of Dex, Entra ID, Okta, Auth0 and Google: ARGS='-k okta'
	@$(IN_NAMESPACES) accounts test_logins $(ARGS)

github: binary install-github ## Test rules on GitHub operations with gh, git and Gitea, including a 1 GiB push: ARGS='-k lfs'
	@PUSH_MIB=1024 $(IN_NAMESPACES) github $(ARGS)
	@$(if $(ARGS),,$(IN_NAMESPACES) github test_presets && $(IN_NAMESPACES) github test_approvals && $(IN_NAMESPACES) github test_mcp_server)

story: binary install-github install-agents install-console ## Test the run summary, the console and `review --propose` with Codex, gh and git: ARGS='-k proposal'; PICTURES=docs regenerates three screenshots
	@$(IN_NAMESPACES) story $(ARGS)

github-quick: binary install-github
	@$(IN_NAMESPACES) github -k test_ids -k gh_reads -k git_pushes -k public_clones -k linked_issues
	@$(IN_NAMESPACES) github test_presets
	@$(IN_NAMESPACES) github test_approvals -k gh_merges -k git_pushes

differential-quick: binary install-differential
	@$(IN_NAMESPACES) differential --seed 1 --rounds 1

agents: binary ## Run real agents with the recipes of docs/guides/agent-recipes.md: ARGS='codex-openai --only stop'
	@tests/clients/agents/install.sh "$(TARGET)-agents" all
	@tests/harness/scripts/lint.sh agents
	@$(IN_NAMESPACES) agents $(ARGS)
	@$(if $(ARGS),,$(IN_NAMESPACES) agents test_claude && $(IN_NAMESPACES) agents test_tools && $(IN_NAMESPACES) agents test_sdk_budgets)

agents-isolated: binary ## Run the same agents under --isolate, as root and as an ordinary user
	@tests/clients/agents/install.sh "$(TARGET)-agents" all
	@$(IN_NAMESPACES) agents test_network test_codex
	@for user in '' 54321; do \
		AS_USER=$$user $(IN_NAMESPACES) agents $(ARGS) --isolate || exit; \
	done

agents-quick: binary install-agents
	@$(IN_NAMESPACES) agents codex-openai vercel-ai-sdk-anthropic
	@$(IN_NAMESPACES) agents test_network test_codex.Codex.test_readme
	@$(IN_NAMESPACES) agents test_claude -k five_dollars
	@$(IN_NAMESPACES) agents test_sdk_budgets -k endless

daily: binary install-github ## Test `chancery run` with real coding agents, on the first and the second day: ARGS='test_days -k codex'
	@tests/harness/scripts/need.sh cc:gcc tmux:tmux
	@tests/clients/agents/install.sh "$(TARGET)-agents" all
	@$(IN_NAMESPACES) daily $(or $(ARGS),test_days test_settings test_safeguards test_week test_budget test_subscriptions test_refusals test_travel)

daily-quick: binary install-github install-agents
	@$(IN_NAMESPACES) daily test_days -k claude

install-isolation:
	@tests/clients/isolation/install.sh "$(TARGET)/isolation"

isolation: binary released install-isolation ## Try each way out of `agent run --isolate`, and check that ordinary work succeeds inside
	@RELEASED_BIN="$$CHANCERY_RELEASED/5d12a0da/chancery" $(WITH_BINARY) tests/clients/isolation/run.sh

drill-isolation-kills: binary ## Kill isolated runs at random moments, and check that the next start cleans up: KILLS=100 SEED=1
	@KILLS="$(or $(KILLS),100)" $(WITH_BINARY) tests/clients/isolation/run.sh test_killed_runs

bench-operations: binary ## Measure what operation rules add to a gateway's CPU time
	@tests/clients/operations/install.sh "$(TARGET)/operations"
	@$(IN_NAMESPACES) operations benchmark

bench-isolation: binary released-latest ## Measure what isolation adds to the start of a run and to a request
	@RELEASED_BIN="$$CHANCERY_RELEASED/$(lastword $(RELEASES))/chancery" $(WITH_BINARY) tests/clients/isolation/run.sh benchmark

console: binary install-console ## Test the web console in Chromium; PICTURES=docs/operations regenerates the screenshots
	@CHANCERY_PICTURES="$(and $(PICTURES),$(CURDIR)/$(PICTURES))" $(WITH_BINARY) $(RUST_TESTS) extended --test console::

llama: binary ## Check that budgets are charged what a real llama.cpp server reports (downloads a 270 MB model)
	@tests/clients/llama/install.sh "$(TARGET)-llama"
	@tests/harness/scripts/lint.sh llama
	@$(IN_NAMESPACES) llama

loom: ## Check the order in which revocations are published, under every thread interleaving
	@RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/crates/base/revocation/tests/loom-rustc.sh" \
		cargo test --config .cargo/optimized.toml -p chancery-revocation -p chancery-features --test revocation publication_loom

# The simulator is built from a copy of the sources that has deliberate bugs: see docs/internals/simulation.md.
# $(call on_simulator,COMMAND) runs that command of Cargo on the copy.
on_simulator = tests/verification/mutation/source.sh copy "$(TARGET)/simulation-source" && \
	CARGO_TARGET_DIR="$(TARGET)" RUSTC_WRAPPER="$(CURDIR)/tests/verification/simulation/rustc.sh" \
	RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/tests/verification/simulation/rustc.sh" \
	cargo $(1) --manifest-path "$(TARGET)/simulation-source/Cargo.toml" -p chancery-simulation
# Without optimization, the simulator reuses the third-party crates that the tests and Clippy compiled.
SMOKE := -p chancery-features --bin chancery-simulation --config tests/verification/simulation/smoke.toml
SIMULATOR := "$(TARGET)/simulation/chancery-simulation"
SEED ?= 1
HOURS ?= 1

simulation: rocksdb-optimized
	@$(call on_simulator,build) --quiet --profile simulation

sim: simulation ## Replay one simulated cluster: SEED=…, ARGS="--trace --mutation …"
	@$(SIMULATOR) run --seed $(SEED) $(ARGS)

sim-soak: simulation ## Simulate clusters under faults on all cores: HOURS=…
	@$(SIMULATOR) soak --hours $(HOURS) $(ARGS)

sim-hunt: simulation ## Inject each deliberate bug, and search for a simulation seed that exposes it: ARGS=names
	@$(SIMULATOR) hunt $(ARGS)

check-simulator: rocksdb
	@$(call on_simulator,check) $(SMOKE)

build-sim-smoke: rocksdb
	@$(call on_simulator,build) $(SMOKE)

# In seed 67, the log of a node with a slow disk passes the snapshot that the node is receiving.
sim-smoke: build-sim-smoke ## Run the simulator's scenarios and a few seeds, without optimization
	@"$(TARGET)/debug/chancery-simulation" scenarios
	@"$(TARGET)/debug/chancery-simulation" run --seed 67
	@"$(TARGET)/debug/chancery-simulation" run --seed 1 --joins 30 --nodes 12
	@"$(TARGET)/debug/chancery-simulation" same --seconds 6 1 2 3
	@"$(TARGET)/debug/chancery-simulation" soak --seeds 8 --seconds 15 --hours 0.1

check-format:
	@cargo fmt --all --check

check-links:
	@python3 tests/repository/handbook --links

check-suites: ## Lint and type-check the tests that are not written in Rust
	@tests/harness/scripts/lint.sh

check-simulator-patch:
	@tests/verification/mutation/source.sh copy "$(TARGET)/simulation-source"

check-scripts:
	@deploy/check-scripts.sh

check-workflows:
	@if tests/harness/scripts/tool.sh actionlint; then actionlint .github/workflows/*.yml; \
	else tests/harness/scripts/skip.sh "GitHub workflows: actionlint is not installed"; fi

check-sdk-rust: ## Compile the Rust SDK with the oldest Rust that it supports
	@tests/releases/rust-sdk/oldest-rust.sh

check-protos:
	@tests/repository/protos/check.sh "$(TARGET)/protos"

check-dependencies:
	@if tests/harness/scripts/tool.sh cargo-deny; then cargo deny check licenses bans sources; \
	else tests/harness/scripts/skip.sh "licences, bans and sources: cargo-deny is missing (cargo install --locked cargo-deny)"; fi

check-packages:
	@go/check.sh "$(TARGET)/clients/go" --lint
	@python/check.sh "$(TARGET)/clients/python" --lint
	@typescript/check.sh "$(TARGET)/clients/typescript" --lint

check-clippy: rocksdb
	@cargo clippy --workspace --all-targets -- -D warnings

check-docs: rocksdb
	@RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

deny: ## Check dependencies for licences, bans, sources and security advisories (needs the network)
	@tests/harness/scripts/tool.sh cargo-deny || { echo "cargo install --locked cargo-deny" >&2; exit 1; }
	@cargo deny check

outdated: ## Report advisories and newer versions of crates and Go modules (needs the network)
	@tests/repository/dependencies.sh

mutants: rocksdb ## Run mutation tests on the code that validates tokens and commands: ARGS="-p chancery-revocation"
	@cargo mutants --version >/dev/null 2>&1 || { echo "cargo install --locked cargo-mutants" >&2; exit 1; }
	@cargo mutants --output "$$CARGO_TARGET_DIR" $(ARGS)

fix: rocksdb ## Format the code, and apply lint suggestions
	@tests/harness/scripts/lint.sh --fix
	@cargo fmt --all
	@cargo clippy --workspace --all-targets --fix --allow-dirty --allow-staged
	@cargo fmt --all
