# CONTRIBUTING.md says what each tier of tests needs.

GO ?= go
# `make test` compiles with Go's defaults, so it shares its packages with `go run ./demo` and `go test`. The other tests
# build releases and images, too. They use the flags of a release, so that each package is compiled once.
test-% build: export CGO_ENABLED = 0
test-% build: export GOFLAGS += -trimpath
# The checks spend much of their time in compiler and linker. These are faster with more memory, and without DWARF.
test test-% lint vet-macos mutants-gate: export GOGC ?= 300
test test-% mutants-gate: export GOFLAGS += -ldflags=-w
# The versions of Postgres that test-versions adds to the oldest.
VERSIONS ?= 16 17 18

# .ci/install reads this version. Where the linter isn't installed, go builds it.
LINTER_VERSION = 2.12.2
LINTER ?= $(shell command -v golangci-lint || echo $(GO) run github.com/golangci/golangci-lint/v2/cmd/golangci-lint@v$(LINTER_VERSION))

# The packages whose tests run concurrent code of the relay in their own process, and so get the race detector.
RACE = ./checkpoint ./internal/base/progress ./internal/base/repeat ./internal/relay/... ./replication/... ./sink

# All packages of the product.
PRODUCT = $(filter-out $(shell $(GO) list ./internal/test/... ./internal/tools/... ./demo ./site),$(shell $(GO) list ./...))

# The packages that depend on the version of Postgres.
INTEGRATION = $(E2E) ./checkpoint/... ./decoder ./internal/postgres/... ./internal/test/simulation \
	./migrations ./internal/ops ./internal/outbox/... ./internal/relay/... ./replication

# This suite takes longest, so it starts first.
E2E = ./internal/test/e2e

# .ci/run replaces this command with one that reports times.
GOTEST = $(GO) test
# Go caches test results without knowing the sources of the programs that a test builds, hence -count=1. lint runs vet.
TEST = $(GOTEST) -vet=off -count=1 -timeout 120m
FULL = $(TEST) -tags full
# The tier of test-e2e, test-rest and test-race.
TIER = full
# .ci/run sets PASSED_TESTS to the tests that need not run again, separated by |.
SKIP_PASSED = -skip "^($$PASSED_TESTS)\$$"
# The command after this gets a new folder, in which its tests share the programs and clusters that they build.
WITH_RUN_FOLDER = TEST_RUN_FOLDER=$$(mktemp -d) && export TEST_RUN_FOLDER && trap 'rm -rf "$$TEST_RUN_FOLDER"' EXIT INT TERM &&

# The tests have fixed seeds, so that a failure comes from the change. The long runs explore.
NEW_SEED := $(shell date +%s)000000

.PHONY: test test-ci test-all test-e2e test-race test-rest test-containers test-kubernetes test-examples test-frameworks test-inbox test-orms \
	test-ops test-page test-monitoring test-costs test-release test-upgrade test-versions test-oldest workload drills chaos chaos-nats \
	simulate simulate-short simulate-core simulate-whole simulate-any simulate-servers counts mutants mutants-gate lint vet-macos govulncheck \
	bench bench-quick pauses build release release-check release-publish demo pictures docs

## test: the main job on real servers, as any user. The programs that the tests start are
## compiled first, not by several tests at once
test:
	@$(GO) run ./internal/tools/findpostgres
	$(GO) build ./...
	$(WITH_RUN_FOLDER) $(TEST) $(E2E) ./...

## test-ci: the tests of .ci/run, on the oldest Postgres, as root and after .ci/install
## test-all: every test once, with the same requirements. Two stages run at a time, the longest first
test-ci test-all: export POSTGRES_VERSION ?= 15
test-ci: STAGES = TIER=ci test-e2e test-rest test-race
test-all: STAGES = test-e2e test-rest test-race test-containers
test-all: export SIMULATE_WHOLE ?= 500
test-ci test-all:
	$(GO) build ./...
	CGO_ENABLED=1 $(GO) build -race -o /dev/null .
	$(WITH_RUN_FOLDER) $(MAKE) -j 2 --keep-going --no-print-directory --output-sync $(STAGES)

## test-e2e: all tests of the relay as a process
test-e2e:
	$(TEST) -tags $(TIER) $(SKIP_PASSED) $(E2E)

# NATS runs inside these test processes, with the race detector. With more tests at once, next to test-e2e, it misses its timeouts.
test-race:
	RELAY_RACE=1 CGO_ENABLED=1 $(TEST) -tags $(TIER) -parallel 4 -race $(RACE)

test-rest:
	@$(TEST) -tags $(TIER) $(SKIP_PASSED) $(filter-out $(shell $(GO) list $(E2E) ./internal/test/containers $(RACE)),$(shell $(GO) list ./...))

## workload: random transactions of an application on POSTGRES_VERSION, for WORKLOAD_TIME. WORKLOAD_SEED is the first seed
workload: export WORKLOAD_SEED ?= $(NEW_SEED)
workload: export WORKLOAD_TIME ?= 10m
workload:
	$(GO) test -tags full -count=1 -timeout 0 -v -run '^TestRandomTransactions$$' $(E2E)

## drills: restores of Postgres and NATS by docs/restoring.md, for every pair of faults and settings. DRILLS_SEED repeats a run,
## DRILLS names single drills, and DRILLS_RELEASE a commit to drill instead
drills: export DRILLS_SEED ?= $(NEW_SEED)
drills: export DRILLS ?= pairs
drills:
	$(FULL) -v -parallel 8 ./internal/test/drills

## test-containers: the Docker image and docker-compose.yml as docs/docker.md has them, and under faults, on a Docker
## engine of its own, which root must start
test-containers:
	$(FULL) ./internal/test/containers

## test-kubernetes: the chart and the manifests, as root
test-kubernetes:
	$(FULL) ./internal/test/kubernetes

## test-examples: the examples in all their languages, and the guides for switching
test-examples:
	$(FULL) ./internal/test/examples

## test-frameworks: the code of docs/frameworks.md, with each framework
test-frameworks:
	$(FULL) -run '^TestFrameworks' ./internal/test/examples

## test-inbox: the inbox's SQL and libraries
test-inbox:
	$(FULL) -run Inbox ./internal/test/examples

## test-orms: the inbox in the transactions of each ORM, in all four languages
test-orms:
	$(FULL) -run '^TestORMs' ./internal/test/examples

## test-ops: the operator's commands, the probes and the status page
test-ops:
	$(FULL) ./internal/ops/... ./internal/cli/...

## test-page: the status page, in a browser
test-page:
	$(FULL) -run '^TestPage' ./internal/ops

## test-monitoring: the metrics, alerts and dashboard, with Prometheus
test-monitoring:
	$(FULL) ./internal/test/monitoring

## test-costs: the packages with queries, and the tests of the relay that count pages, round trips, allocations or memory
test-costs:
	$(FULL) ./checkpoint/... ./internal/outbox/... ./internal/postgres/... ./internal/relay/rowread ./migrations
	$(FULL) -run 'CostFollows|Effort|RoundTrips|Allocations|FlatMemory|MemoryLimit|NotHeld|NotKept|KeepsNoEvent|Look(s|ed)Up|Swept|FewMarks|Analyzed' $(E2E)

## test-release: the archives and their reproducible build, the static binary, and the docs as a site
test-release:
	$(FULL) ./internal/tools/release ./internal/test/repo ./site

## test-upgrade: a rolling upgrade and its rollback, under load. Set FROM to the last release or a later commit, since a rollback
## goes back only one release. To test upgrades from older releases, run test-versions
test-upgrade:
	@test -n "$(FROM)" || { echo "set FROM to a commit or tag"; exit 2; }
	UPGRADE_FROM=$(FROM) $(FULL) -v -run '^TestReleasesByTurns$$' $(E2E)

## test-versions: the whole matrix, with RELAY_RACE=1. First test-all, also with the oldest NATS, every earlier release, and the race
## detector in all of PRODUCT. Then the integration tests on each of VERSIONS, except those that call testenv.OneVersion
test-versions: test-oldest $(addprefix test-version-,$(VERSIONS))

test-oldest:
	@OLD_VERSIONS=1 RELAY_RACE=1 $(MAKE) --no-print-directory test-all RACE="$(PRODUCT)"

test-version-%:
	POSTGRES_VERSION=$* POSTGRES_ADDITIONAL=1 RELAY_RACE=1 $(FULL) $(INTEGRATION)

## chaos: the promise under faults, half of the seasons on seasoned databases.
## The first CHAOS_SEED repeats a run, CHAOS_RATE sets rows per second in each half, CHAOS_NATS_VERSION
## (v2.12.0) another nats-server, POSTGRES_VERSION another Postgres, CHAOS_ONLY the
## kinds of faults whose name matches, CHAOS_PLAN='any stream' only that mode's seasons.
## For root, who may mount disks that can be full
chaos chaos-nats: export CHAOS_SEED ?= $(NEW_SEED)
chaos: export CHAOS_EVENTS ?= 1000000
chaos: export CHAOS_FAULTS ?= 300
chaos: export CHAOS_RATE ?= 1000
# Two halves run side by side, with consecutive seeds: a season that follows rows mostly waits for late copies.
chaos:
	$(MAKE) -j 2 --no-print-directory chaos-0 chaos-1
	$(MAKE) --no-print-directory chaos-nats

## chaos-nats: the last part of chaos alone: CHAOS_CUT_OFFS times the relay's NATS server is cut off, and CHAOS_POWER_CUTS times
## all lose power. CHAOS_RELEASE (a commit or tag) or CHAOS_BINARY (an absolute path) tests another relay.
## CHAOS_SEED, CHAOS_NATS_VERSION, CHAOS_ONLY and CHAOS_PLAN apply as above
chaos-nats: export CHAOS_CUT_OFFS ?= 20
chaos-nats: export CHAOS_POWER_CUTS ?= 32
chaos-nats:
	$(GO) test -tags full -count=1 -timeout 0 -v -run '^TestNATSTrials$$' ./internal/test/chaos

chaos-%:
	CHAOS_SEED=$$((CHAOS_SEED + $*)) CHAOS_EVENTS=$$((CHAOS_EVENTS / 2)) CHAOS_FAULTS=$$(((CHAOS_FAULTS + 1) / 2)) \
		$(GO) test -tags full -count=1 -timeout 0 -v -run '^TestChaos$$' ./internal/test/chaos

## simulate: the same promise in a million histories of the relay's core, 50,000 of whole relays, and 200,000 of the
## mode any, in virtual time.
## SIMULATE_SEED repeats a run, SIMULATE sets how many histories it has
simulate simulate-whole simulate-any simulate-servers: export SIMULATE_SEED ?= $(NEW_SEED)
simulate: export SIMULATE ?= 1000000
simulate simulate-whole: export SIMULATE_WHOLE ?= 50000
simulate simulate-any: export SIMULATE_ANY ?= 200000
# One thread each, on two cores: in virtual time few goroutines can run at once, and waking another thread for them
# costs more than it saves. In CI they have all cores, so they run in other orders, too.
simulate: export GOMAXPROCS ?= 1
simulate: export GOGC ?= 800
simulate: export GOMEMLIMIT ?= 3GiB
simulate:
	$(MAKE) -j 2 --no-print-directory simulate-core simulate-any simulate-whole

## simulate-short: a part of that, which ends within ten minutes
simulate-short:
	$(MAKE) --no-print-directory simulate SIMULATE=100000 SIMULATE_WHOLE=5000 SIMULATE_ANY=20000

simulate-core:
	$(GO) test -tags full -count=1 -timeout 0 -v -run '^TestHistories$$' ./internal/test/simulation

# Its histories take longest, so they come in parts, which keep both cores busy until the end. Each part has its own seeds.
WHOLE_PARTS = 0 1 2 3 4 5 6 7 8 9
simulate-whole: $(addprefix simulate-whole-,$(WHOLE_PARTS))

simulate-whole-%:
	each=$$(((SIMULATE_WHOLE - 1) / $(words $(WHOLE_PARTS)) + 1)); SIMULATE_WHOLE=$$each SIMULATE_SEED=$$((SIMULATE_SEED + $* * each)) \
		$(GO) test -tags full -count=1 -timeout 0 -v -run '^TestHistories$$' ./internal/test/simulation/whole

## simulate-any: the histories of the mode any alone
simulate-any:
	$(GO) test -count=1 -timeout 0 -v -run '^TestHistories$$' ./sink/keyed

## simulate-servers: the simulation's models of a stream and of a slot, held against real
## servers: the oldest and the newest nats-server, and POSTGRES_VERSION. SIMULATE_SEED
## repeats a run, SIMULATE_OPERATIONS sets how many operations each server gets
simulate-servers: export OLD_VERSIONS = 1
simulate-servers: export SIMULATE_OPERATIONS ?= 1000
simulate-servers:
	$(GO) test -tags full -count=1 -timeout 0 -v -run '^Test(Stream|Slot)Model$$' ./internal/test/simulation

## counts: which statements of the core are reached rarely by SIMULATE (50,000) histories
counts:
	$(GO) run ./internal/test/simulation/counts

## mutants: whether the simulation finds faults that are put into the core, one at a time,
## in some hours; MUTANTS has flags: MUTANTS="-most 2000 -only tracker"
mutants:
	$(GO) run ./internal/test/simulation/mutants $(MUTANTS)

## mutants-gate: whether .ci/run catches faults that lose, repeat or reorder events
mutants-gate:
	$(GO) run ./internal/test/simulation/mutants -gate $(MUTANTS)

## lint: go vet for Linux, and golangci-lint on new code, tests included
lint:
	GOOS=linux $(GO) vet ./...
	$(LINTER) run ./... ./internal/ops/testdata/recorded
	cd inbox && $(GO) vet ./... && $(LINTER) run ./...
	cd examples && $(GO) vet ./... && $(LINTER) run ./...

## vet-macos: go vet for macOS. It must recompile every dependency. Nothing runs the result, so optimization is off
vet-macos:
	GOOS=darwin $(GO) vet -gcflags='all=-N -l -dwarf=false' ./...

## govulncheck: known vulnerabilities in the code that the relay's binary calls; it asks Go's database. It checks
## the standard library of the Go that builds the releases
govulncheck:
	GOTOOLCHAIN=$$(sed -n 's/^FROM .*golang:\([0-9.]*\).*/go\1/p' Dockerfile) \
		$(GO) run golang.org/x/vuln/cmd/govulncheck@v1.10.0 .

## bench: throughput next to the limits, latency and idling, in over an hour;
## BENCH has more flags: BENCH="-json bench.json -svg bench.svg"
bench:
	$(GO) run ./internal/tools/bench $(BENCH)

## bench-quick: the same, smaller and once
bench-quick:
	$(GO) run ./internal/tools/bench -quick $(BENCH)

## pauses: how long events wait after each fault, with this build and with AGAINST, a commit or tag, in about ten minutes
pauses:
	@test -n "$(AGAINST)" || { echo "set AGAINST to the commit or tag of the last release"; exit 2; }
	earlier=$$(mktemp -d) && trap 'rm -rf "$$earlier"' EXIT && git archive "$$AGAINST" | tar -x -C "$$earlier" && \
		$(GO) -C "$$earlier" build -buildvcs=false -o earlier . && \
		$(GO) run ./internal/tools/bench -only ^pauses -rounds 1 -against "$$earlier/earlier" $(BENCH)

## demo: the main job on a throw-away Postgres and NATS
demo:
	$(GO) run ./demo

## pictures: those of the status page and the demo in docs
pictures:
	STATUS_PICTURES=$(CURDIR)/docs $(GO) test -tags full -count=1 -run '^TestPageTellsWhatIsWrong$$' ./internal/ops
	$(GO) run ./internal/tools/pictures docs/demo.svg $(GO) run ./demo

## docs: the documentation as a site, with search, in dist/docs; `npx vitepress preview` there serves it
docs: SITE ?= dist/docs
docs:
	rm -rf $(SITE) && mkdir -p $(SITE)
	cp -R README.md CHANGELOG.md CONTRIBUTING.md SECURITY.md docs deploy examples inbox site/. $(SITE)
	cd $(SITE) && npm install --no-audit --no-fund --ignore-scripts && npx vitepress build

## build: the relay as a static binary
build:
	$(GO) build -ldflags "-s -w" -o outbox-relay .

## release: the archives, their bills of materials, the chart and the inbox's npm package, in dist. PLATFORMS=linux/amd64 builds only that one.
## With TAG, the checkout must be exactly that tag. CHART_IMAGE is the image, without a tag, that the packaged chart names
RELEASE_TOOL = $(GO) run ./internal/tools/release $(if $(PLATFORMS),-targets "$$PLATFORMS") $(if $(TAG),-tag "$$TAG") \
	$(if $(CHART_IMAGE),-image "$$CHART_IMAGE")
release:
	$(RELEASE_TOOL)

## release-check: builds it twice, the second time in a clone and with nothing cached
release-check: release
	rm -rf dist/check && git clone --quiet . dist/check/clone
	cd dist/check/clone && GOCACHE=$(CURDIR)/dist/check/cache $(RELEASE_TOOL)
	cmp dist/SHA256SUMS dist/check/clone/dist/SHA256SUMS
	rm -rf dist/check

## release-publish: attaches the files of `make release` to a new GitHub release of TAG; needs gh
release-publish:
	gh release create "$${TAG:?set it to the tag of the release}" --verify-tag $(if $(findstring -,$(TAG)),--prerelease) \
		--notes-file dist/NOTES.md dist/*.tar.gz dist/*.tgz dist/*.cdx.json dist/SHA256SUMS
