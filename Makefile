# The entry point for developers and CI. `make` lists the targets.

SHELL := /bin/bash
.DEFAULT_GOAL := help
.PHONY: help setup build docs rustdoc picture dist release test-dist check advisories bench bench-micro test servers-test test-all test-chart test-librdkafka test-nats test-versions versions-test test-rollback test-debezium test-targets test-libraries simulate chaos demo up down

# CI must use the committed Cargo.lock unchanged; a developer's build may update it.
LOCKED := $(if $(CI),--locked)
# On an offline machine, the pinned compiler may be installed under another name. Use that name instead of downloading it.
TOOLCHAIN := $(shell tools/setup.sh toolchain)
ifneq ($(TOOLCHAIN),)
export RUSTUP_TOOLCHAIN := $(TOOLCHAIN)
endif

# The build for the tests also runs the lints.
LINTED := env RUSTC_WORKSPACE_WRAPPER="$(CURDIR)/tools/lint.sh"
# Always build the whole workspace. A single package can have different features, and librdkafka would be compiled again.
TEST := $(LINTED) cargo test --workspace $(LOCKED)
# The server tests run under nextest, which prints the time of each. Its profiles are in .config/nextest.toml.
TIMED := $(LINTED) PATH="$$PATH:$(CURDIR)/target/tools/nextest/bin" cargo nextest run --workspace $(LOCKED) --test main
TARGET_FOLDER := $$(cargo metadata --format-version 1 --no-deps $(LOCKED) | sed 's/.*"target_directory":"\([^"]*\)".*/\1/')
DENY := PATH="$$PATH:$(CURDIR)/target/tools/deny/bin" cargo deny --log-level error $(LOCKED) check

# The demo and all tests share one build, so they need one setting. Data for incremental builds would make the first build longer.
export CARGO_INCREMENTAL ?= 0

# A fixed seed gives property tests the same cases in each run, so they never fail by chance. Set another seed to try other cases.
export PROPTEST_RNG_SEED ?= 1

help: ## list the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "%-16s%s\n", $$1, $$2 }' $(MAKEFILE_LIST)

setup: ## check for the tools to build and test, and name the missing packages
	@tools/setup.sh

build: ## build the release binary
	@tools/setup.sh rust build
	cargo build --release $(LOCKED)

docs: ## build the manual as a site into target/site, and check its links
	tools/docs.sh

# `--examples` enables the features of the tests' build, so that the C libraries are not compiled again.
rustdoc: ## build the documentation of the code into target/doc, and fail on a warning
	@tools/setup.sh rust build
	RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --document-private-items --lib --bin tailpost-bench --examples $(LOCKED)

picture: ## make the manual's picture of the status page from a run of five minutes
	@tools/setup.sh rust build
	cargo build $(LOCKED)
	tools/servers.sh with pg kafka -- tools/status-page-picture.sh target/debug/tailpost

ARCHITECTURES ?=

dist: ## build static binaries, packages, the image and SBOMs into target/dist; ARCHITECTURES=x86_64 builds only one
	tools/dist.sh $(ARCHITECTURES)

release: test-dist ## run test-dist, and add the Helm chart to the tested files and their checksums
	tools/test-chart.sh
	target/chart-tools/bin/helm package deploy/helm/tailpost --destination target/dist
	cd target/dist && sha256sum tailpost-*.tgz >>SHA256SUMS

test-dist: dist ## install the packages in a private Debian, and run a pipeline under its systemd; needs root
	tools/servers.sh with pg kafka -- tools/test-dist.sh

check: ## check format, lints and licences, and run the tests that need no server
	@tools/setup.sh rust build deny nextest linters
	cargo fmt --all --check
	tools/lint-scripts.sh
	$(LINTED) cargo build --workspace --all-targets $(LOCKED)
	$(TEST) --lib --bins
	$(TIMED) --profile without-servers
	$(DENY) bans licenses sources

advisories: ## look for known vulnerabilities of the dependencies; needs the network
	@tools/setup.sh rust deny
	$(DENY) advisories

# `with` always stops the servers that it started, and starts no server whose address is given: see tools/servers.sh.
test: ## run check, then test each guarantee and main path on real servers, then run the demo
	@tools/setup.sh rust build servers chromium deny nextest linters
	@tools/servers.sh fetch pg pg17 pg18 mysql mariadb mongodb kafka registry nats rabbitmq redis valkey sqs sns
	@tools/confluent-python.sh
	@$(MAKE) --no-print-directory check
	tools/servers.sh with pg mysql mariadb mongodb kafka registry -- $(MAKE) --no-print-directory servers-test

# Tests spend most of their time waiting for servers, so run more tests at once than there are cores.
TEST_THREADS ?= 9

servers-test:
	@tools/setup.sh chromium conda nextest
	$(TIMED) --test-threads $(TEST_THREADS) --profile servers
	TAILPOST_TEST_PRODUCER=librdkafka $(TIMED) --test-threads $(TEST_THREADS) --profile producer
	@set -e; for db in postgres mysql mongodb; do $(MAKE) --no-print-directory demo DB=$$db; done
	tools/compose-test.sh small "$(TARGET_FOLDER)/debug/tailpost"

test-chart: ## validate the Helm chart and its alerts, and run the manual's commands in its pods; TAILPOST=PATH skips the build
	$(if $(TAILPOST),,tools/setup.sh rust build && $(BUILD_TAILPOST))
	tools/test-chart.sh $(TAILPOST_PATH)

test-librdkafka: ## run the Kafka tests with `producer: librdkafka`
	@tools/setup.sh rust build nextest
	TAILPOST_TEST_PRODUCER=librdkafka tools/servers.sh with pg mysql mariadb kafka registry -- $(TIMED) --test-threads 4 --run-ignored all --profile librdkafka

test-nats: ## run the tests with NATS on a current server; builds it with Go
	@tools/setup.sh rust build nextest
	export NATS_VERSION=2.14.10; tools/servers.sh bin nats && tools/servers.sh with pg mysql mariadb mongodb kafka registry -- \
	  $(TIMED) --test-threads $(TEST_THREADS) --run-ignored all --profile nats

test-all: test docs rustdoc test-chart test-librdkafka test-nats ## run test, then the corner cases, the other databases, and the long tests
	tools/compose-test.sh large "$(TARGET_FOLDER)/debug/tailpost"
	TAILPOST_SIM_SEEDS=2000 $(TEST) --lib -- simulation::seeds simulation::several_sinks
	tools/servers.sh bin pubsub || without=pubsub_emulator::; \
	tools/servers.sh with pg mysql mariadb mongodb kafka registry -- \
	  $(TIMED) --test-threads 6 --run-ignored only --profile all -- $${without:+--skip $$without} && \
	{ [ -z "$$without" ] || echo "Left out: the tests $$without, which need Google's package google-cloud-cli-pubsub-emulator."; }

SEEDS ?= 1000000
FROM ?= 0

simulate: ## simulate a pipeline with every kind of fault: SEEDS runs, starting at seed FROM
	@tools/setup.sh rust build
	TAILPOST_SIM_SEEDS=$(SEEDS) TAILPOST_SIM_FROM=$(FROM) TAILPOST_SIM_THREADS=$$(nproc) \
	  cargo test --package tailpost-relay $(LOCKED) --profile simulate --lib -- simulation::seeds simulation::several_sinks --nocapture

VERSIONS ?= pg15 pg16 pg17 pg18 mysql mysql80 mariadb106 mariadb mariadb114 mariadb11 mongodb7 mongodb

test-versions: ## run a subset of the tests on every database version that can be downloaded
	@tools/setup.sh rust build nextest
	tools/servers.sh with pg mysql mariadb mongodb kafka registry -- $(MAKE) --no-print-directory versions-test

versions-test:
	set -e; for version in $(VERSIONS); do echo "--- $$version"; tools/servers.sh bin $$version; \
	case $$version in \
	pg*) TAILPOST_TEST_PG_KIND=$$version env -u TAILPOST_TEST_PG_URL tools/servers.sh with $$version -- \
	  $(TIMED) --run-ignored all --profile postgres;; \
	mysql*) TAILPOST_TEST_MYSQL_KIND=$$version env -u TAILPOST_TEST_MYSQL_URL tools/servers.sh with $$version -- \
	  $(TIMED) --run-ignored all --profile mysql;; \
	mariadb*) TAILPOST_TEST_MARIADB_KIND=$$version env -u TAILPOST_TEST_MARIADB_URL tools/servers.sh with $$version -- \
	  $(TIMED) --run-ignored all --profile mariadb;; \
	mongodb*) TAILPOST_TEST_MONGODB_KIND=$$version env -u TAILPOST_TEST_MONGODB_URL tools/servers.sh with $$version -- \
	  $(TIMED) --test-threads 4 --run-ignored all --profile mongodb;; \
	esac; done

# The binary of the last release, with the feature `failpoints`. By default, `test-rollback` builds it from the repository's history.
RELEASED ?=
RELEASED_COMMIT := ff998b1

test-rollback: ## upgrade a pipeline of the last release under load, and roll it back; RELEASED=PATH skips the build
	@tools/setup.sh rust build nextest
	$(if $(RELEASED),,mkdir -p target/released && git archive $(RELEASED_COMMIT) | tar -xC target/released && \
	  cd target/released && cargo build --bin tailpost --features failpoints --target-dir target --locked)
	TAILPOST_TEST_RELEASED=$(abspath $(or $(RELEASED),target/released/target/debug/tailpost)) tools/servers.sh with pg mysql mariadb kafka -- \
	  $(TIMED) --no-capture --run-ignored all --profile rollback

test-debezium: ## test the migration from a Debezium connector under load; downloads Kafka Connect and Debezium, about 100 MB
	@tools/setup.sh rust build kafka nextest
	TAILPOST_TEST_DEBEZIUM=$$(tools/servers/debezium.sh) tools/servers.sh with pg mysql mongodb kafka registry -- \
	  $(TIMED) --no-capture --run-ignored all --profile debezium

test-targets: ## test the HTTP sink with Apache Solr and RDF4J's server; downloads both, about 140 MB
	@tools/setup.sh rust build kafka nextest
	eval "$$(tools/servers/targets.sh)" && tools/servers.sh with pg mysql kafka -- \
	  $(TIMED) --test-threads 1 --run-ignored all --profile targets

test-libraries: ## test the layouts with the real Java libraries; downloads them and Spring Boot
	@tools/setup.sh rust build kafka nextest
	tools/servers.sh with pg mysql mariadb kafka -- $(TIMED) --test-threads 2 --run-ignored all --profile libraries

DB ?= postgres
# The binary for `demo` and `test-chart`. By default, they build the binary of the tests, so that `check` and `test` do not compile it again.
# `--examples` builds nothing more, but enables the features of the tests' dependencies.
TAILPOST ?=
BUILD_TAILPOST := $(LINTED) cargo build --workspace --bin tailpost --examples $(LOCKED)
TAILPOST_PATH := $(or $(TAILPOST),"$(TARGET_FOLDER)/debug/tailpost")

demo: ## run the demo on a private PostgreSQL; DB=mysql, mariadb or mongodb selects another database
	@set -e; bin=$$(tools/setup.sh demo "$(DB)"); \
	[ -z "$$bin" ] || export TAILPOST_{PG,MYSQL,MARIADB,MONGODB}_BIN="$$bin"; \
	$(if $(TAILPOST),,$(BUILD_TAILPOST);) \
	$(TAILPOST_PATH) demo --db $(DB)

# Instruction counts, unlike times, can be compared from day to day. Run with KEEP=keep before a change, to save the baseline.
KEEP ?=

bench-micro: ## time single steps, and compare instruction counts with the baseline; KEEP=keep updates the baseline
	@tools/setup.sh rust build valgrind
	cargo bench --profile published --bench micro $(LOCKED)
	LOCKED=$(LOCKED) benches/micro/instructions.sh $(KEEP)

# The chaos tests start their own servers. The same seed gives the same faults. RUN is at_least_once, two_instances,
# exactly_once or people; by default all four run, one after another. SEEDS=200 gives people a number of seeds instead of MINUTES.
SEED ?= $(shell od -An -N3 -tu4 /dev/urandom | tr -d ' ')
MINUTES ?= 5
RUN ?=
# CLUSTER=1 runs three brokers that are 5 ms away, with 240 replicated partitions. PRODUCER=librdkafka chooses that producer.
# RELEASED=PATH starts with that binary, and upgrades under load.
CLUSTER ?=
# PRODUCER=librdkafka tests that Kafka producer.
PRODUCER ?=

chaos: ## inject random faults on real servers, then count the delivered events: SEED=n MINUTES=m
	TAILPOST_CHAOS_SEED=$(SEED) TAILPOST_CHAOS_MINUTES=$(MINUTES) TAILPOST_CHAOS_CLUSTER=$(CLUSTER) TAILPOST_TEST_PRODUCER=$(PRODUCER) \
	TAILPOST_TEST_RELEASED=$(abspath $(RELEASED)) $(if $(filter file,$(origin SEEDS)),,TAILPOST_CHAOS_SEEDS=$(SEEDS)) \
	$(TEST) --test main -- --nocapture --test-threads 1 --include-ignored chaos::$(RUN)

# The benchmark starts fresh servers in a separate folder, with settings for measuring, even if other servers are running.
PAIRS ?=
ONLY ?=
QUICK ?=
# PEERS=1 also measures Debezium, and downloads about 150 MB for it.
PEERS ?=
# BESIDE=old,older also runs these binaries of tailpost in the rows with a network, replicas or a comparison, and prints the ratios.
BESIDE ?=
# The binary to measure. By default, `bench` builds one with the profile `published`.
BINARY ?=
# The folder whose performance.json takes the measured rows. With `benches`, they replace the published figures.
RESULTS ?= $(if $(ONLY)$(QUICK)$(filter 1 2 3 4,$(PAIRS)),$$target/bench,benches)
BENCH_SERVERS ?= $(or $(TMPDIR),/tmp)/tailpost-bench-$(shell id -u)
BENCH_PG := -c max_replication_slots=300 -c max_wal_senders=300 -c max_connections=500 -c max_wal_size=8GB
BENCH_KAFKA := log.segment.delete.delay.ms=1000 auto.create.topics.enable=false broker.session.timeout.ms=30000

bench: ## run the benchmarks and write docs/performance.md and the README's table (PAIRS=5); ONLY=postgres-tcp,mysql or QUICK=1 writes to target/bench, unless RESULTS=benches
	@tools/setup.sh rust build
	$(if $(BINARY),,cargo build --profile published $(LOCKED))
	cargo build --release --package tailpost-bench $(LOCKED)
	@set -e; target=$(TARGET_FOLDER); \
	export TAILPOST="$(or $(BINARY),$$target/published/tailpost)" RESULTS="$(RESULTS)"; \
	export PAIRS="$(PAIRS)" ONLY="$(ONLY)" QUICK="$(QUICK)" BESIDE="$(BESIDE)" TAILPOST_SERVERS="$(BENCH_SERVERS)"; \
	$(if $(PEERS),DEBEZIUM=$$(tools/servers/debezium.sh sql); DEBEZIUM_MONGODB=$$(tools/servers/debezium.sh); export DEBEZIUM DEBEZIUM_MONGODB;) \
	export KAFKA_JIT=full KAFKA_HEAP=1g KAFKA_PROXIED=1 KAFKA_OPTS="$(BENCH_KAFKA)" MYSQL_OPTS=--innodb-buffer-pool-size=512M; \
	for version in 14 15 16 17 18 19; do export "PG$${version}_OPTS=$(BENCH_PG)"; done; \
	tools/servers.sh with pg mysql mariadb kafka -- "$$target/release/tailpost-bench"

up: ## start private servers: PostgreSQL, MySQL, MariaDB, MongoDB, Kafka and a schema registry
	@tools/servers.sh up pg mysql mariadb mongodb kafka registry
	@echo 'eval "$$(tools/servers.sh env)" sets TAILPOST_TEST_... to their addresses'

down: ## stop all private servers and keep their data
	@tools/servers.sh down
