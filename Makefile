# In addition to Go, a C compiler, Node.js with npm, and micromamba, the tests download what they need: Postgres (where the
# machine has none of the version), Kubernetes, Helm and Docker Compose from conda-forge; psql, iproute2, jq, PgBouncer, Chromium, Prometheus,
# Docker and systemd-analyze out of Debian's packages; the command nats as a Go module.

GO ?= go
# Whatever is built without the race detector is built one way, as a release is:
# then the tests, the programs that they start, and lint compile it once.
export CGO_ENABLED = 0
export GOFLAGS := -trimpath $(GOFLAGS)
STATICCHECK ?= honnef.co/go/tools/cmd/staticcheck@v0.8.2
VERSIONS ?= 15 16 17 18

# The packages whose goroutines the race detector watches. What only decides has none, and the others
# start programs and wait for them: there it would watch the tests, and take half the CPU.
RACE = ./checkpoint ./internal/progress ./internal/repeat ./migrations ./ops ./outbox ./replication/... ./sink

# The packages whose tests depend on the version of Postgres.
INTEGRATION = ./checkpoint ./decoder ./internal/test/simulation ./migrations ./ops ./outbox ./replication ./internal/test/e2e ./relay
# Tests of these that take long, or have no relay with the race detector (it is no
# static binary), and whose outcome does not.
SAME = ^(TestHistories|TestSeedRepeatsHistory|TestStreamModel|TestRunsInAContainer|TestPage|TestPageTellsWhatIsWrong|TestPageIsReadOnlyWithoutToken|TestOutagesAreNoStall|TestMigrateShowsProgress|TestRunShowsBackfillAndDraining|TestReplayShowsProgress|TestTrackerAgainstModel|TestGoldenSession.*|TestBackfillKilledAtRandomMoments|TestLinkToNATSCutWithThousandsInFlight|TestTransactionOfAMillionEvents|TestNATSDownUnderLoad|TestWalsenderHearsFromTheRelay|TestSlotIsHeldOnEveryPath|TestWalsenderEndsWhileNATSIsDown|TestIdleRelayLetsAnIdleDatabaseRest|TestBackfillInFlatMemory|TestBackfillOfLargeRowsInFlatMemory|TestRetryOfLargeRowsInFlatMemory|TestLateCopiesLandWhileMatching|TestForeignMessagesUnderLoad|TestForgedHeadersOfForeignMessages|TestForeignMessageConsumedBeforeTheCrash|TestMaxPayloadIsLowered|TestOvertakenAndKilled|TestAllocationsAnEvent|TestReplayKilledAtRandomMoments|TestSlotLostUnderLoad|TestSlowLinkToNATS|TestStopOnASlowLink|TestAdopt.*|TestRestoredStream|TestChangesOnTheWay|TestServerWithoutALeaderIsBehind|TestLateCopyWhileHealing|TestTakeOverBesideOthers|TestOthersAreGoneWhileIdle|TestForeignMessageIsNamed|TestKilledBetweenParkedEventAndItsRecord|TestWhatWasRightBeforeIsWaitedFor)$$

.PHONY: test test-plain test-race test-containers test-upgrade test-versions chaos simulate simulate-servers counts mutants lint bench bench-quick build release release-check demo pictures docs

## test: all tests. The programs that they start are compiled before, not by several
## tests at once
test:
	$(GO) build ./...
	$(MAKE) -j 2 --no-print-directory test-plain test-race

# ./internal/test/e2e takes longest, so it comes first: its tests start the relay, as its users have it, and wait for it.
test-plain:
	$(GO) test -timeout 60m -parallel 6 ./internal/test/e2e $(filter-out outbox-relay/internal/test/containers $(shell $(GO) list ./internal/test/e2e $(RACE)),$(shell $(GO) list ./...))

test-race:
	CGO_ENABLED=1 $(GO) test -race -timeout 30m $(RACE)

## test-containers: the Docker image and docker-compose.yml as docs/deploy.md has them, and under faults, on a Docker
## engine of its own, which root must start
test-containers:
	$(GO) test -count=1 -timeout 60m -v ./internal/test/containers

## test-upgrade: rolls from the release FROM, a commit or tag, to this one and back, under load
test-upgrade:
	@test -n "$(FROM)" || { echo "set FROM to a commit or tag"; exit 2; }
	UPGRADE_FROM=$(FROM) $(GO) test -count=1 -v -run '^TestReleasesByTurns$$' ./internal/test/e2e

## test-versions: the integration tests on each supported version of Postgres, with
## the race detector in the relays that they start. They wait more than they work
test-versions: $(addprefix test-version-,$(VERSIONS))

test-version-%:
	POSTGRES_VERSION=$* RELAY_RACE=1 $(GO) test -count=1 -timeout 30m -parallel 4 -skip '$(SAME)' $(INTEGRATION)

## chaos: the promise under faults, half of the seasons on seasoned databases.
## CHAOS_SEED repeats a run, CHAOS_RATE sets rows per second, CHAOS_NATS_VERSION
## (v2.12.0) another nats-server, POSTGRES_VERSION another Postgres, CHAOS_ONLY the
## kinds of faults whose name matches. For root, who may mount disks that can be full
chaos: export CHAOS_EVENTS ?= 1000000
chaos: export CHAOS_FAULTS ?= 300
chaos:
	$(GO) test -count=1 -timeout 0 -v -run '^TestChaos$$' ./internal/test/chaos

## simulate: the same promise in a million histories of the relay's core, and 50,000 of whole relays, in virtual time.
## SIMULATE_SEED repeats a run, SIMULATE sets how many histories it has
simulate: export SIMULATE ?= 1000000
simulate: export SIMULATE_WHOLE ?= 50000
# One thread each, on two cores: in virtual time few goroutines can run at once, and waking another thread for them
# costs more than it saves. In CI they have all cores, so they run in other orders, too.
simulate: export GOMAXPROCS ?= 1
simulate: export GOGC ?= 800
simulate: export GOMEMLIMIT ?= 3GiB
simulate:
	$(MAKE) -j 2 --no-print-directory simulate-core simulate-whole

simulate-core:
	$(GO) test -count=1 -timeout 0 -v -run '^TestHistories$$' ./internal/test/simulation

simulate-whole:
	$(GO) test -count=1 -timeout 0 -v -run '^TestHistories$$' ./internal/test/simulation/whole

## simulate-servers: the simulation's models of a stream and of a slot, held against real
## servers: the oldest and the newest nats-server, and POSTGRES_VERSION. SIMULATE_SEED
## repeats a run, SIMULATE_OPERATIONS sets how many operations each server gets
simulate-servers: export SIMULATE_OPERATIONS ?= 1000
simulate-servers:
	$(GO) test -count=1 -timeout 0 -v -run '^Test(Stream|Slot)Model$$' ./internal/test/simulation

## counts: which statements of the core are reached rarely by SIMULATE (50,000) histories
counts:
	$(GO) run ./internal/test/simulation/counts

## mutants: whether the simulation finds faults that are put into the core, one at a time,
## in some hours; MUTANTS has flags: MUTANTS="-most 2000 -only tracker"
mutants:
	$(GO) run ./internal/test/simulation/mutants $(MUTANTS)

## lint: go vet, staticcheck, and the language of pages, comments and messages
lint:
	$(GO) vet ./...
	$(GO) run $(STATICCHECK) ./...
	cd examples && $(GO) vet ./... && $(GO) run $(STATICCHECK) ./...

## bench: throughput next to the limits, latency and idling, in about half an hour;
## BENCH has more flags: BENCH="-json bench.json -svg bench.svg"
bench:
	$(GO) run ./internal/tools/bench $(BENCH)

## bench-quick: the same, smaller and once, in some minutes
bench-quick:
	$(GO) run ./internal/tools/bench -quick $(BENCH)

## demo: the main job on a throw-away Postgres and NATS
demo:
	$(GO) run ./demo

## pictures: those of the status page and the demo in docs
pictures:
	STATUS_PICTURES=$(CURDIR)/docs $(GO) test -count=1 -run '^TestPageTellsWhatIsWrong$$' ./ops
	$(GO) run ./internal/tools/pictures docs/demo.svg $(GO) run ./demo

## docs: the documentation as a site, with search, in dist/docs; `npx vitepress preview` there serves it
docs: SITE ?= dist/docs
docs:
	rm -rf $(SITE) && mkdir -p $(SITE)
	cp -R README.md CHANGELOG.md CONTRIBUTING.md docs deploy examples site/. $(SITE)
	cd $(SITE) && npm install --no-audit --no-fund --ignore-scripts && npx vitepress build

## build: the relay as a static binary
build:
	$(GO) build -ldflags "-s -w" -o outbox-relay .

## release: what is published of the commit's tag, in dist
release:
	$(GO) run ./internal/tools/release

## release-check: builds it twice, the second time in a clone and with nothing cached
release-check: release
	rm -rf dist/check && git clone --quiet . dist/check/clone
	cd dist/check/clone && GOCACHE=$(CURDIR)/dist/check/cache $(GO) run ./internal/tools/release
	cmp dist/SHA256SUMS dist/check/clone/dist/SHA256SUMS
	rm -rf dist/check
