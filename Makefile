# hafen: what a developer types. `make help` lists it.
SHELL := /bin/bash
CARGO ?= cargo
# e2e/deps.sh installs Rust and cargo's tools into these directories if they are missing.
export PATH := $(PATH):$(or $(CARGO_HOME),$(HOME)/.cargo)/bin:$(CURDIR)/target/nextest-lab/bin:$(CURDIR)/target/deny-lab/bin:$(CURDIR)/target/book-lab/bin
# Property tests get the same cases in every run, so that a failure can be repeated. Set another seed to try new ones.
export PROPTEST_RNG_SEED ?= 1

.PHONY: help deps build build-release dist verify fix debian-13 agents book distro-test ansible-test test test-full long-test test-changed test-all pack-test demo db-test db-agent-test db-vm-test recipe-test guest-test pair-test cut-over-test balancer-test upgrade-test drbd-test storage-test vm-test watchdog-test fuzz chaos bench bench-growth bench-plan conformance conformance-random sim crossing mutants advisories clean
help: ## list the targets
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/:.*## /\t/' | expand -t 20

deps: deps-test deps-verify ## install all that `test`, `test-full` and `verify` need (apt when root; never starts a service)

deps-%:
	@./e2e/deps.sh $*

build: deps-build ## build the program and the tools (debug)
	$(CARGO) build --locked --workspace

# For emulated machines, in which a debug build stalls for seconds.
build-release: deps-build
	$(CARGO) build --locked --release

dist: deps-build ## build what is to be installed (release, slow): target/dist/hafen
	$(CARGO) build --locked --profile dist --package hafen --bin hafen

verify: deps-verify book ## check format, lints, shell scripts, documentation and licences, also with the feature `mutants`; changes no source file
	$(CARGO) fmt --all --check
	./e2e/shellcheck.sh
	$(CARGO) clippy --locked --workspace --all-targets --features mutants -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc --locked --workspace --lib --no-deps --document-private-items --quiet
	$(CARGO) deny --locked check licenses sources bans

advisories: deps-verify ## look the dependencies up in RustSec's database (needs the internet)
	$(CARGO) deny --locked check advisories

fix: ## may write: format, lints, schemas and the tables of the manual
	$(CARGO) clippy --fix --allow-dirty --allow-staged --workspace --all-targets
	$(CARGO) fmt --all
	UPDATE_EXPECT=1 $(CARGO) test --quiet --workspace --lib schema

ON_DEBIAN_13 = --config 'target."cfg(unix)".runner = ["$(CURDIR)/e2e/distro.sh", "run"]'

debian-13: deps-distro
	@./e2e/distro.sh install

agents: deps-test debian-13 ## write the snapshots of the agents' metadata in src/manifest (as root, on Debian 12)
	$(CARGO) test --quiet --workspace --lib write_the_snapshot_of_agents -- --ignored
	$(CARGO) $(ON_DEBIAN_13) test --quiet --workspace --lib write_the_snapshot_of_agents -- --ignored

book: deps-book ## build the manual in target/book; `make test` checks its links
	mdbook build docs

test: ## the quick tests and a few on real clusters, or all whose names contain ONLY=WORD; those with real clusters need root
	@$(if $(ONLY),:,echo "On two cores the first run builds for about 10 minutes, or 4 after the demo, and the tests take about 5." >&2)
	@./e2e/deps.sh $(if $(ONLY),test,quick-test)
	@./e2e/test.sh $(or $(ONLY),--quick)

test-full: deps-test ## the tests that `make test` leaves out, except the long suites (half an hour)
	@./e2e/test.sh --rest

long-test: deps-test ## the longest tests of the console, guests, network managers and the model of leases, and the largest property tests (as root, ten minutes)
	@./e2e/test.sh --long

test-changed: ## the short forms of the long suites that test what has changed since BASE=origin/main (as root, minutes each)
	@./e2e/test-all.sh --changed $(or $(BASE),origin/main)

test-all: ## every long suite, or SUITES="db-test chaos"; SHORT=1 runs their short forms; continues an interrupted run (as root, hours)
	@./e2e/test-all.sh $(if $(SHORT),--short) $(SUITES)

pack-test: deps-build ## a node catches up on more git objects than one answer can hold (a minute)
	$(CARGO) test --locked --workspace --lib a_node_gets_past_the_longest_answer -- --ignored

demo: ## three nodes, one push, one power cut; without root too
	@./e2e/tools/demo/run.sh

db-test: deps-databases ## a client writes to each database during each fault, and through MINUTES=30 of random ones (ONLY=postgresql; as root, three hours)
	$(CARGO) test --locked --workspace --test cluster databases::$(ONLY) -- --ignored --skip services:: --skip on_debian_13 --nocapture --test-threads=1

db-vm-test: deps-databases build-release ## power cuts of synchronous databases in virtual machines, which lose their page cache (DB=postgresql, ROUNDS=4; as root, an hour)
	@for recipe in $(or $(DB),postgresql mariadb-replicated); do ./e2e/vm/databases.sh $$recipe || exit; done

db-agent-test: deps-databases ## ten power cuts each for Debian's agents of PostgreSQL (also PAF), MariaDB, Galera and Redis, and MariaDB on shared storage (DB=redis, ROUNDS=10; as root, minutes)
	$(CARGO) test --locked --workspace --test cluster $(if $(DB),databases::replicated_$(DB),services::) -- --ignored --skip services::recipes:: --nocapture --test-threads=1

recipe-test: deps-recipes ## each recipe of `hafen new service` with Debian's service, through a power cut (ONLY=redis; as root, minutes)
	$(CARGO) test --locked --workspace --test cluster services::recipes::$(ONLY) -- --ignored --nocapture --test-threads=1

DISTRO_TESTS = services::recipes:: databases::mariadb:: databases::faults::galera databases::faults::random_postgresql_with_three_nodes \
  databases::faults::random_mariadb_with_three_nodes databases::replicas::a_logical_slot databases::manual::on_debian_13 \
  balancer::planned:: balancer::failures::power_cuts balancer::failures::a_reload \
  lifecycle::rpm:: services::containers:: routine_of_network_manager guest::drbd_config::

distro-test: debian-13 ## the recipes, a Balancer, the rpm, NetworkManager, Podman and DRBD 9's parser on Debian 13 (ONLY=redis; as root, an hour)
	$(CARGO) $(ON_DEBIAN_13) test --locked --workspace --lib --test cluster -- --include-ignored --nocapture --test-threads=1 $(or $(ONLY),$(DISTRO_TESTS))

ansible-test: deps-ansible $(if $(DEB),,deb) ## the role installs the package on three nodes, which survive a power cut (DEB=FILE; as root, minutes)
	DEB=$$(realpath $(or $(DEB),target/debian/*.deb)) $(CARGO) test --locked --workspace --test cluster lifecycle::ansible:: -- --ignored --nocapture

guest-test: deps-guests ## guests of libvirt: Debian from the browser to a restored backup, cut live moves, a timed drain (ONLY=faults; as root, half an hour)
	./e2e/harness/guests/cloud-image.sh target/cloud-image/debian-12.qcow2
	$(CARGO) test --locked --workspace --test cluster guests::$(ONLY) -- --ignored --nocapture --test-threads=1
	$(if $(ONLY),,$(CARGO) test --locked --workspace --bench benchmarks guests:: -- --nocapture --test-threads=1)

pair-test: deps-test ## the slow tests of a pair: twenty power cuts, a crash at each step of a tie, and more (as root, a quarter of an hour)
	$(CARGO) test --locked --workspace --test cluster pair::$(ONLY) -- --ignored --nocapture --test-threads=1

cut-over-test: deps-pacemaker ## take running services from a real Pacemaker, and give them back (as root, five minutes)
	$(CARGO) test --locked --workspace --test cluster lifecycle::cut_over:: -- --ignored --nocapture --test-threads=1

balancer-test: deps-balancers ## the slow tests of Balancers: updates, moves and power cuts under load, and ACME (ONLY=planned; as root, 45 minutes)
	$(CARGO) test --locked --workspace --test cluster balancer::$(ONLY) -- --ignored --nocapture --test-threads=1

PREVIOUS_RELEASE = cf31b3a 6fec0e7

upgrade-test: deps-test ## build the last two releases, and upgrade a cluster of each under load (PREVIOUS_RELEASE=cf31b3a; as root, ten minutes)
	@for release in $(PREVIOUS_RELEASE); do $(MAKE) upgrade-test-from-$$release || exit; done

# No check refuses manifests that cf31b3a has accepted, so the test for that case needs an older release.
upgrade-test-from-cf31b3a: SKIP = --skip a_deployed_revision_that_a_new_check_refuses
# 6fec0e7 has no stateless services, and no built-in databases.
upgrade-test-from-6fec0e7: SKIP = --skip addresses_are_taken_over --skip databases_keep_running

upgrade-test-from-%:
	rm -rf target/previous-release/source
	mkdir -p target/previous-release/source
	set -o pipefail; git archive $* | tar -x --touch -C target/previous-release/source
	$(CARGO) build --locked --manifest-path target/previous-release/source/Cargo.toml --target-dir target/previous-release --bin hafen
	$(CARGO) test --locked --workspace --test cluster lifecycle::previous_release:: -- --ignored --nocapture $(SKIP)

# CASES=image,install selects cases of a suite in virtual machines.
COMMA = ,
CASE_LIST = $(subst $(COMMA), ,$(CASES))

drbd-test: build-release ## DRBD in virtual machines, with a witness and as a pair: power cuts, moves and cut links (ROUNDS=10; as root, one to two hours)
	@./e2e/vm/drbd.sh $(CASE_LIST)
	@$(if $(CASES),:,PAIR=1 ./e2e/vm/drbd.sh)
	@$(if $(CASES),:,./e2e/vm/drbd-agent.sh)

storage-test: deps-storage build-release ## volumes, NFS, OCFS2, Ceph and Xen in virtual machines (ONLY=nfs, ROUNDS=10; as root, two hours)
	$(if $(ONLY),,./e2e/test.sh volume reservation mounts:: sbd_ cases_produce every_code_has)
	@for suite in $(or $(ONLY),nfs ocfs2 scsi ceph xen drbd); do ./e2e/vm/storage/$$suite.sh $(CASE_LIST) || exit; done

vm-test: deb ## the package on three Debian machines with systemd, DRBD and MariaDB (as root, minutes; apt installs qemu)
	@./e2e/vm/systemd.sh

watchdog-test: build-release ## takeover from a virtual machine whose only fencing is its watchdog (CASES=frozen; as root, a quarter of an hour; apt installs qemu)
	@./e2e/vm/watchdog.sh $(CASE_LIST)
	@$(if $(CASES),:,WATCHDOG=softdog ./e2e/vm/watchdog.sh frozen)
	@$(if $(CASES),:,WATCHDOG=ipmi_watchdog ./e2e/vm/watchdog.sh frozen)
	@$(if $(CASES),:,PAIR=1 ./e2e/vm/watchdog.sh link cut frozen fenced hangs)

fuzz: ## feed the parsers what nobody would write: SECONDS=180 for each target (not part of test)
	@./fuzz/run.sh $(or $(SECONDS),180)

chaos: deps-test build ## play commits, commands and lasting faults on real clusters for MINUTES=15, while clients watch (SEED=, NODES=2, 3 or 5, CASE=; as root)
	./target/debug/chaos --minutes $(or $(MINUTES),15) $(if $(SEED),--seed $(SEED)) $(if $(NODES),--nodes $(NODES)) $(if $(CASE),--case '$(CASE)')

bench: deps-bench ## measure outages, cold start, pushes and the cost at rest (ONLY=balancer; dist build, as root)
	$(CARGO) test --locked --profile dist --bench benchmarks $(ONLY) -- --nocapture --test-threads=1

bench-growth: ## measure how the time of commands grows with the number of resources (dist build)
	$(CARGO) build --locked --profile dist --bin hafen --example plan_bench
	./target/dist/examples/plan_bench growth

bench-plan: ## measure the planner over many sizes, beside crm_simulate where that is installed (dist build)
	$(CARGO) build --locked --profile dist --bin hafen --example plan_bench
	./target/dist/examples/plan_bench

conformance: ## plan imported clusters directly and by way of their manifests: CTS=DIR holds the cases (not part of test)
	@test -d "$(CTS)/cases" || { echo "make conformance CTS=DIR: DIR/cases holds CIBs" >&2; exit 64; }
	$(CARGO) build --locked --bin hafen --example conformance
	@if test -f "$(CTS)/score.py"; then \
	  python3 "$(CTS)/score.py" --cases "$(CTS)/cases" --tool 'target/debug/hafen plan --cib {xml} --now {now} -o transition'; fi
	./target/debug/examples/conformance "$(CTS)"

conformance-random: ## plan random clusters beside crm_simulate: SEEDS=500 FROM=1 KIND=all or core; CIBs of differences in target/conformance-random
	$(CARGO) build --locked --example conformance_random
	./target/debug/examples/conformance_random $(or $(SEEDS),500) $(or $(FROM),1) $(or $(KIND),all)

sim: deps-build ## simulate clusters under faults: SEEDS=1000 new ones, or FROM=1; prints the faults that the first broken promise needs
	$(CARGO) run --locked --profile sim --package hafen-sim -- run --seeds $(or $(SEEDS),1000) --from $(or $(FROM),$(shell shuf -i 1-1000000000000 -n 1))

crossing: deps-build ## try each action of an operator beside each lasting fault, and PAIRS=1000 of the sequences of two (SEED=1, CASE=; PAIRS=all takes an hour)
	$(CARGO) run --locked --profile sim --package hafen-sim -- cross \
	  $(if $(CASE),--case '$(CASE)',--pairs $(subst all,1000000000,$(or $(PAIRS),1000)) --seed $(or $(SEED),1))

mutants: deps-build ## plant every known fault in the code, and check that the simulator or a test finds it within SEEDS=10000
	$(CARGO) test --locked --lib --features hafen-sim/mutants --target-dir target/mutants \
	  --package hafen-heartbeat --package hafen-log --package hafen-manifest --package hafen-plan \
	  --package hafen-reconcile --package hafen-sim --package hafen-state planted_
	$(CARGO) run --locked --profile sim --package hafen-sim --features mutants --target-dir target/mutants -- mutants $(if $(SEEDS),--seeds $(SEEDS))

clean: ## remove what was built
	$(CARGO) clean

include dist/install.mk
