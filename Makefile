# `make` alone prints the targets. `make test` and `make test-all` need only Go, bash and git. Scripts in tools/ install
# what the other suites need, at pinned versions.
#
# Write for what macOS ships: make 3.81, bash 3.2 and BSD tools. The checkout's path may contain spaces.

# make 3.81 ignores .SHELLFLAGS.
SHELL := /usr/bin/env bash -euo pipefail
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help

TOOLS := .tools/bin
BIN   := bin
OUT   := out

# Extra flags for every `go test` below: make test TESTFLAGS='-run TestHead -v'
TESTFLAGS ?=
# The seed of fixtures, property tests and fault schedules. It is fixed, so that a failure comes from a change and not from chance.
SEED ?= 1
export SPILLWAY_SEED ?= $(SEED)
export RAPID_SEED ?= $(or $(SEED),1)
export PYTHONHASHSEED ?= 1
# Only these long runs let their tests choose fresh seeds, unless the command line sets SEED.
kill failover soak soak-faults soak-postgres test-aws: SEED =
# Only these check the targets that depend on the machine's speed or on a draw of the Lambda model (tests/support/targets).
test-slow test-postgres test-aws kill failover soak-faults flood: export SPILLWAY_TARGETS ?= exact
# Most tests have a small heap, and with Go's default they spend a fifth of their CPU time collecting it.
test test-extras test-like-macos compat test-drivers sim-fixed smoke-floods smoke-backup flood flood-search stress mutate: export GOGC ?= 400

# A marker in its name says where a test runs (docs/internals/testing.md).
SLOW := _Slow$$
SMOKE := _Smoke$$
# The packages in which every test is slow, and those that need Node.js. All others are quick; tools/checks reads these lines.
SLOW_PACKAGES := /tests/(sim|compat|crash|perf)(/|$$)|/cmd/spillway-sim$$|/aws/cost$$|/docs$$|/(dynamometa|s3blob)$$
NODE_PACKAGES := /infra(/|$$)
# The quick packages that `make test-extras` runs instead of `make test`: the development tools, the test fixtures, and
# the OpenTelemetry adapter, whose SDK nothing else compiles.
EXTRA_PACKAGES := /tools/|/tests/support/|/oteltrace$$
# The packages of `make test-postgres` that run alone, because they hold a rate of messages and limit the time of a recovery.
TIMED_PACKAGES := /tests/crash/
# The packages of `make race` and `make stress`: those whose goroutines share state in a server or a client.
CONCURRENT_PACKAGES := /internal/(server|system|jobs(/compact)?|transport/(rest|sqsapi)|lib/(keylock|notify|tasks))$$|/pkg/client$$
CONCURRENT_PACKAGES := $(CONCURRENT_PACKAGES)|/(produce|consume|catalog|backlog|logread|segment|topics|trigger)$$|/(boltmeta|bucketbackup|fileblob|lease|meter|faketime)$$
# The quick tests that `make race` leaves to `make race-all`. They repeat one path for each fault or for many megabytes, which is slow under the detector.
REPETITIVE := (Each|Every)Step|^TestSnapshotIsDueOnlyIfItShortensARestore$$|^TestTextWithTooManyEscapesIsSentInBase64$$|^TestResponseEndsAtItsEncodedLimit$$
# The packages that `make race-all` leaves out, because the race detector would find nothing: they use one goroutine,
# measure simulated time, or run programs that are built without it.
NEVER_RACE := /tests/(compat|perf/(flood|floodsearch|latency|leader|compactor)|crash/soak|platform)$$|/(cost|lineage)$$|/tools/|/docs$$
# The packages of `make test-like-macos`: those with code for each system, and those that test a data folder through them.
PLATFORM_PACKAGES := /(osfile|boltmeta|fileblob|diskspace|bucketbackup|store/postgres|pkg/local|cli/app|servercmd|backupcmd|cmd/spillway|system/api)$$
# How many packages, and parallel tests of a package, run at once: twice the cores, because many tests wait for disks and processes.
TEST_PARALLEL ?= $(shell echo $$((2 * $$(getconf _NPROCESSORS_ONLN))))

# The deployment profiles of `make test-profiles`.
PROFILES ?= embedded postgresql aws-process lambda
# The duration of each fuzz target, the kills of `make kill`, and the duration and kills of `make soak`.
FUZZTIME ?= 20s
SPILLWAY_KILLS ?= 30
SOAK ?= 4h
SOAK_KILLS ?= 1000
# The rounds of `make failover`, and the duration of `make soak-postgres`.
FAILOVERS ?= 50
SOAK_POSTGRES ?= 1h
# The number of seeds of `make sim`, and the first one.
SIM_SEEDS ?= 1000
SIM_FIRST ?= $(shell date +%s)000
# The commit that `make sim-compare` compares with.
BASE ?= HEAD
# The number of operation sequences of `make model`, and its seed.
MODEL_RUNS ?= 500
MODEL_SEED ?= $(shell date +%s)
# The number of loads of `make flood-search`, the index of the first one, and their seed.
SEARCH_LOADS ?= 40
SEARCH_FIRST ?= 0
SEARCH_SEED ?= $(shell date +%s)
# The rounds of `make stress`, the seed of the first one, and its packages.
STRESS_ROUNDS ?= 20
STRESS_FIRST ?= $(shell date +%s)
STRESS_PACKAGES ?= $(or $(PACKAGE),$(concurrent_packages) ./tests/perf/flood)
# `make mutate`: the size of the sample, a package's folder (default: the code that stores and delivers messages), the comma-separated
# folders whose tests also count, and the comma-separated IDs of the mutants to repeat. SEED selects the sample.
MUTANTS ?= 30
PACKAGE ?=
CALLERS ?=
ONLY ?=
# A pattern for the rows of `make growth`: 'delayed/100000'.
GROWTH ?=
# A pattern for the benchmarks of `make bench`, and how often each runs.
BENCH ?= .
BENCHCOUNT ?= 1
# `make bench-peers` (docs/internals/bench/README.md): the rounds, a factor for the measured time, and
# comma-separated peers and workloads (default: the published ones).
PAIRS ?= 3
SCALE ?= 1
PEERS ?=
WORKLOADS ?=
BENCH_OUT ?= $(OUT)/bench
# Comma-separated cases of `make bench-steady` (default: all). FLOOR=yes measures their floors instead.
CASES ?=
FLOOR ?=
# `make bench-transfers` (docs/internals/bench/transfers.md) takes CASES too, and comma-separated clients and the body's size in MiB.
SDKS ?=
SIZE ?=
# Arguments of `make serve`.
SERVE_ARGS ?=
# AWS (docs/guides/aws.md): the functions' architecture (default: the stack's, or arm64), the deployment's settings
# (-c KEY=VALUE …), more arguments for `cdk deploy` and `cdk destroy`, and whether to run `cdk bootstrap` first.
ARCH ?=
CONTEXT ?=
CDK_ARGS ?=
BOOTSTRAP ?= yes
# The emulator's port in `make local-aws` (default: 4566). Spillway's API uses the next one. Also the port of `make docs-serve`.
PORT ?=
# `make release` (docs/internals/releasing.md): the version (default: from git), and comma-separated artifacts and
# platforms, as in program,aws and linux/amd64 (default: all). There, ARCH defaults to both architectures.
VERSION ?=
ARTIFACTS ?=
PLATFORM ?=
# The folder of a release that `make release-dry-run` tests instead of building one.
RELEASE ?=
# The file or folder that `make static` writes to.
STATIC_OUT ?= $(BIN)/

version = $$(git describe --always --dirty --tags 2>/dev/null || echo devel)
settings = $(if $(ARCH),-c arch=$(ARCH)) -c version=$(version) $(CONTEXT)
go_test = tools/gotest
go_test_quick = TESTS_ARE_SHORT=1 $(go_test) -p $(TEST_PARALLEL) -parallel $(TEST_PARALLEL) -skip '$(SLOW)' $(TESTFLAGS)
go_test_race = CGO_ENABLED=1 GORACE=atexit_sleep_ms=10 $(go_test) -race
# -find keeps go from downloading the dependencies of packages that a target leaves out.
list_tested = go list -find -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...
quick_packages = $$($(list_tested) | grep -vE '$(NODE_PACKAGES)|$(SLOW_PACKAGES)')
slow_packages = $$($(list_tested) | grep -E '$(SLOW_PACKAGES)')
concurrent_packages = $$($(list_tested) | grep -E '$(CONCURRENT_PACKAGES)')
# Turns paths of files in the checkout into their packages.
to_packages = sed -e 's|/[^/]*$$||' -e 's|^|./|' | sort -u
test_files_format = {{range .TestGoFiles}}{{$$.ImportPath}}/{{println .}}{{end}}{{range .XTestGoFiles}}{{$$.ImportPath}}/{{println .}}{{end}}
quick_test_files = $$(go list -find -f '$(test_files_format)' $(quick_packages) | sed "s|^$$(go list -m)/||")
# Naming only these packages saves linking the test binaries of all the others a second time.
packages_with_slow_tests = $$(grep -lE '^func Test.*_Slow\(' $(quick_test_files) | $(to_packages))
# The test files with the build tag postgres. Naming their tests keeps the other tests of their packages from running again.
postgres_files = $$(grep -rlx --include='*_test.go' '//go:build postgres' cmd docs internal pkg tests)
postgres_packages = $$(printf '%s\n' $(postgres_files) | $(to_packages))
postgres_smoke_packages = $$(grep -lE '^func Test.*_Smoke\(' $(postgres_files) | $(to_packages))
postgres_tests = ^($$(sed -nE 's/^func (Test[A-Za-z0-9_]+)\(t .*/\1/p' $(postgres_files) | paste -sd '|' -))$$
go_test_postgres = go test -tags postgres -count=1 -timeout 20m -run "$(postgres_tests)" $(TESTFLAGS)
go_test_kill = go test -count=1 -parallel $(TEST_PARALLEL) -timeout $(or $(KILL_TIMEOUT),15m) -run '^TestKill' $(TESTFLAGS) ./tests/crash/kill
go_test_release = go test -json -count=1 -timeout 30m -run '^TestDryRun' $(TESTFLAGS)
build_release = go run ./tools/release -version '$(VERSION)' -artifacts '$(ARTIFACTS)' -systems '$(PLATFORM)' -arch '$(ARCH)'
# `go test` hides the output of a passing test, and with it the report of a check that could not run. The summary of
# -json shows it. A caller that asks for -json, as .ci/run does, makes its own summary.
summarized = $(if $(filter -json,$(TESTFLAGS)),,| go run ./tools/testsummary)
with_emulator = AWS_EC2_METADATA_DISABLED=true $(if $(AWS_ENDPOINT_URL),,tools/ministack with)
# With fewer garbage collections the linter takes less time. The limit keeps it within the memory of a small machine.
# Each checkout has its own cache: cached findings carry absolute paths, and those of another checkout match no exclusion.
lint = GOGC=400 GOMEMLIMIT=5GiB GOLANGCI_LINT_CACHE="$(CURDIR)/.tools/lint-cache" "$(CURDIR)/$(TOOLS)/golangci-lint" run
# Hidden folders, testdata and installed packages are not ours to format.
go_files = find . \( -name '.?*' -o -name testdata -o -name node_modules -o -name cdk.out \) -prune -o -name '*.go' -print

.PHONY: help
help:
	@awk -F ':.*## ' '/^##@ / { printf "%s%s\n", gap, substr($$0, 5); gap = "\n" } /^[a-z0-9-]+:.*## / { printf "  %-16s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

##@ Every day

.PHONY: build
build: ## compile everything; the programs go to bin/
	@go build ./...
	@mkdir -p $(BIN) && go build -o $(BIN)/ ./cmd/...

.PHONY: test
test: ## run the unit and system tests
	@echo "testing with SEED=$(SPILLWAY_SEED)"
	@$(go_test_quick) $$(echo "$(quick_packages)" | grep -vE '$(EXTRA_PACKAGES)')

.PHONY: test-all
test-all: test test-extras test-slow test-profiles ## also run the tools' tests, the simulator, the crash, compatibility and performance suites, the slow tests and all profiles

.PHONY: check
check: vet fmt-check lint lint-workflows tidy-check generate-check ## run all static checks
	@go test -count=1 ./tools/checks

.PHONY: fmt
fmt: tools-fmt ## format every Go file
	@$(TOOLS)/gofumpt -w $$($(go_files))

.PHONY: serve
serve: build ## run a local server (SERVE_ARGS)
	@exec $(BIN)/spillway serve $(SERVE_ARGS)

.PHONY: demo
demo: build ## run the demonstration against a local server
	@exec $(BIN)/spillway demo

.PHONY: docs
docs: ## build the manual as a site in out/site (VERSION); a broken link fails it; needs Python and npm
	@tools/zensical
	@go build -buildvcs=false -o $(OUT)/site-tools/ ./cmd/spillway ./tools/site
	@$(OUT)/site-tools/site -spillway $(OUT)/site-tools/spillway -ref '$(or $(VERSION),main)' -out $(OUT)
	@echo "site: $(OUT)/site"

.PHONY: docs-serve
docs-serve: docs ## build the site, and serve it on http://127.0.0.1:8000 until Ctrl-C (PORT)
	@exec python3 -m http.server --bind 127.0.0.1 --directory $(OUT)/site $(or $(PORT),8000)

.PHONY: clean
clean: ## remove build output, but keep the installed tools
	@rm -rf $(BIN) $(OUT) build

##@ Single checks

.PHONY: test-extras
test-extras: ## run the project's checks, and the tests of the tools, the test fixtures and the OpenTelemetry adapter
	@$(go_test_quick) $$(echo "$(quick_packages)" | grep -E '$(EXTRA_PACKAGES)')

.PHONY: test-like-macos
test-like-macos: ## on Linux, run the quick tests that depend on the system with the source files, page size and temporary folder of a Mac
	@tools/likemacos env $(go_test_quick) $$($(list_tested) | grep -E '$(PLATFORM_PACKAGES)')

.PHONY: test-profiles
test-profiles: ## run all system tests on each deployment profile (PROFILES)
	@status=0; \
	for profile in $(PROFILES); do \
		echo "testing the profile $$profile"; \
		SPILLWAY_TEST_PROFILE=$$profile $(go_test) -timeout 30m -skip '^TestEachProfile$$' $(TESTFLAGS) ./tests/system/... || status=$$?; \
	done; \
	exit $$status

.PHONY: test-slow
test-slow: ## run the slow packages and the slow tests
	@status=0; \
	$(go_test) -timeout 30m $(TESTFLAGS) $(slow_packages) || status=$$?; \
	$(go_test) -timeout 30m -run '$(SLOW)' $(TESTFLAGS) $(packages_with_slow_tests) || status=$$?; \
	exit $$status

.PHONY: test-drivers
test-drivers: ## run the conformance suites of the DynamoDB and S3 drivers against stand-ins
	@$(go_test) -skip '$(SLOW)' $(TESTFLAGS) ./internal/store/meta/dynamometa ./internal/store/blob/s3blob

.PHONY: test-docs
test-docs: ## run the manual's examples that need only Go, and compare their output with the pages
	@$(go_test) -parallel $(TEST_PARALLEL) -skip '$(SLOW)' $(TESTFLAGS) ./docs

.PHONY: sim-fixed
sim-fixed: ## run every workload of the simulator on fixed seeds, and find the planted faults
	@$(go_test) -skip '$(SLOW)' $(TESTFLAGS) ./tests/sim

.PHONY: smoke-floods
smoke-floods: ## run a few short loads on the model of Lambda
	@$(go_test) -run '$(SMOKE)' $(TESTFLAGS) ./tests/perf/flood

.PHONY: smoke-backup
smoke-backup: ## check what a backup loses, uploads and stores, on a small folder in virtual time
	@$(go_test) -run '$(SMOKE)' $(TESTFLAGS) ./tests/perf/backup

.PHONY: kill-short
kill-short: ## run the kill loop with five kills
	@SPILLWAY_KILLS=5 $(go_test_kill)

.PHONY: race
race: ## run the quick tests of the concurrent packages under the race detector
	@$(go_test_race) -timeout 20m -skip '$(SLOW)|$(REPETITIVE)' $(TESTFLAGS) $(concurrent_packages)

.PHONY: compat
compat: tools-oasdiff need-node ## check the APIs, SDKs, command line, settings, metrics and stored data against their baselines
	@tools/clients compat
	@go test -tags clients -count=1 $(TESTFLAGS) ./tests/compat
	@go test -count=1 $(TESTFLAGS) -run '^TestCompatible' ./cmd/spillway/internal/cli

.PHONY: vet
vet: ## run go vet
	@go vet ./...
	@go vet -tags localstack,release ./localstack-tests/...
	@go vet -tags cfnlint ./infra
	@go vet -tags rie ./functions/contract
	@go vet -tags versitygw,localstacks3,s3endpoint ./internal/store/blob/s3blob ./localstack-tests/s3
	@go vet -tags postgres $(postgres_packages)
	@go vet -tags clients,moreclients,postgres ./tests/external/clients ./tests/external/duckdb ./tests/compat
	@go vet -tags release,packaging,postgres ./tests/external/packaging
	@go vet -tags browser,postgres ./tests/external/console ./tools/site
	@cd bench && go vet -tags peers,postgres ./...

.PHONY: lint
lint: tools-lint ## run golangci-lint
	@$(lint) ./...
	@cd bench && $(lint) --config ../.golangci.yml ./...

.PHONY: lint-workflows
lint-workflows: tools-actionlint ## check the GitHub workflows with actionlint
	@$(TOOLS)/actionlint .github/workflows/*.yml

.PHONY: fmt-check
fmt-check: tools-fmt ## check that every Go file is formatted
	@bad=$$($(TOOLS)/gofumpt -l $$($(go_files))); \
	if [ -n "$$bad" ]; then echo "not formatted (make fmt):"; echo "$$bad"; exit 1; fi

.PHONY: tidy-check
tidy-check: ## check that go.mod and go.sum are tidy, and that no module was altered
	@go mod tidy -diff
	@go mod verify
	@cd bench && go mod tidy -diff && go mod verify

.PHONY: generate-check
generate-check: ## check that generated files are current
	@tools/generatecheck

.PHONY: vuln
vuln: ## run govulncheck, or report it as not run if its database (GOVULNDB) is unreachable
	@go run ./tools/vulncheck

.PHONY: cover
cover: ## write the coverage of all tests to out/coverage.html
	@mkdir -p $(OUT)
	@go test -coverpkg=./... -coverprofile=$(OUT)/coverage.out $(TESTFLAGS) ./...
	@go tool cover -html=$(OUT)/coverage.out -o $(OUT)/coverage.html
	@go tool cover -func=$(OUT)/coverage.out | tail -1

.PHONY: tools
tools: ## install the pinned linters into .tools/bin
	@tools/install

##@ Tests against other software (installed on first use; most need Node.js or Python)

.PHONY: smoke-aws
smoke-aws: need-node ## run one short scenario on a deployment in the emulator
	@$(with_emulator) go test -tags localstack -count=1 -run '$(SMOKE)' $(TESTFLAGS) ./localstack-tests

.PHONY: smoke-postgres
smoke-postgres: ## run the conformance suites and one failover on PostgreSQL, and the alert rules on generated workloads
	@tools/servers postgresql promtool
	@go test -tags postgres -count=1 -p 1 -parallel $(TEST_PARALLEL) -run '$(SMOKE)' $(TESTFLAGS) $(postgres_smoke_packages)

.PHONY: smoke-sdks
smoke-sdks: need-node ## lint and type-check the SDKs, and run their basic scenarios against a server
	@tools/clients smoke
	@go test -tags clients -count=1 -run '$(SMOKE)' $(TESTFLAGS) ./tests/external/clients

.PHONY: smoke-console
smoke-console: console-check ## lint and type-check the web console, and run one scenario in Chromium
	@go test -tags browser -count=1 -run '$(SMOKE)' $(TESTFLAGS) ./tests/external/console

.PHONY: test-aws
test-aws: need-node ## deploy to an AWS emulator and test from outside (AWS_ENDPOINT_URL, or tools/ministack starts one)
	@echo "deploying to an emulator of AWS, and testing it there: about 20 to 40 minutes"
	@tools/clients smoke
	@$(with_emulator) go test -tags localstack -count=1 -timeout 60m -v $(TESTFLAGS) ./localstack-tests/...

.PHONY: test-infra
test-infra: need-node ## test the CDK app, and check its templates with cfn-lint for every region
	@tools/cfnlint
	@go test -tags cfnlint -count=1 $(TESTFLAGS) ./infra/...

.PHONY: test-cdk
test-cdk: need-node ## compile, lint and test the CDK packages for TypeScript and Python, and compare their grants with those of the Go construct
	@tools/cdklibrary build
	@go test -tags clients -count=1 -timeout 20m $(TESTFLAGS) ./tests/external/cdklibrary

.PHONY: test-postgres
test-postgres: ## test on real PostgreSQL, PgBouncer, nginx and S3-compatible servers, and check Compose, Helm and the alert rules (needs micromamba or conda)
	@tools/servers
	@status=0; \
	$(go_test_postgres) -p $(TEST_PARALLEL) $$(grep -v '$(TIMED_PACKAGES)' <<<"$(postgres_packages)") || status=$$?; \
	$(go_test_postgres) -p 1 $$(grep '$(TIMED_PACKAGES)' <<<"$(postgres_packages)") || status=$$?; \
	exit $$status

.PHONY: test-console
test-console: console-check docs ## lint and type-check the web console, and test it and the manual's site in Chromium (needs micromamba or conda)
	@tools/servers postgresql minio
	@go test -tags browser,postgres -count=1 -timeout 15m $(TESTFLAGS) ./tests/external/console ./tools/site

.PHONY: test-s3
test-s3: ## run the S3 driver's conformance suite against versitygw and LocalStack, and a server on LocalStack's S3 (needs Python)
	@tools/versitygw
	@tools/servers localstack
	@go test -tags versitygw,localstacks3 -count=1 -run '^Test(Versitygw|LocalStack)' $(TESTFLAGS) ./internal/store/blob/s3blob ./localstack-tests/s3

.PHONY: test-rie
test-rie: ## run the built functions under AWS's emulator of the Lambda runtime
	@tools/rie
	@go test -tags rie -count=1 -timeout 10m $(TESTFLAGS) ./functions/contract

.PHONY: test-windows
test-windows: ## run the smoke test of the Windows program under Wine; Linux on amd64 only
	@tools/wine $(TESTFLAGS)

.PHONY: test-arm64
test-arm64: ## run the smoke test and test-rie for linux/arm64 under QEMU; Linux only
	@tools/qemu $(TESTFLAGS)

.PHONY: test-clients
test-clients: need-node ## run the SDKs, SQS and SNS clients, and clients generated from docs/openapi.yaml against a server
	@tools/clients
	@tools/servers postgresql minio
	@go test -tags clients,postgres -count=1 -parallel 8 -timeout 30m $(TESTFLAGS) ./tests/external/clients
	@go test -tags clients -count=1 -run '^TestClientCommands$$' $(TESTFLAGS) ./docs

.PHONY: test-sqs-more
test-sqs-more: need-node ## run Spring Cloud AWS, OpenTofu, and the tests of kombu and the Go CDK against a server (needs Java, Maven, and micromamba or conda)
	@tools/clients more
	@go test -tags clients,moreclients -count=1 -timeout 15m -run '^TestMore' $(TESTFLAGS) ./tests/external/clients

.PHONY: test-duckdb
test-duckdb: need-node ## read a topic's Parquet files with DuckDB
	@tools/duckdb
	@go test -tags clients -count=1 $(TESTFLAGS) ./tests/external/duckdb

.PHONY: test-packaging
test-packaging: ## run the container image (in a chroot if there is no engine) and verify the systemd unit; Linux only
	@tools/packaging
	@go test -json -tags packaging -count=1 -timeout 30m $(TESTFLAGS) ./tests/external/packaging $(summarized)

.PHONY: test-bench
test-bench: need-node ## test the bench module, with a short run of Spillway, NATS, the queues on PostgreSQL, the job queues, their features and the transfers
	@tools/peers nats bullmq celery
	@tools/clients smoke
	@tools/servers postgresql minio redis
	@cd bench && go test -tags peers,postgres -count=1 -timeout 10m $(TESTFLAGS) ./...

##@ Long runs and benchmarks

.PHONY: race-all
# The simulator takes longest and uses one core, so it starts first.
race-all: ## run the tests of test-all under the race detector
	@$(go_test_race) -timeout 2h $(TESTFLAGS) ./tests/sim $$($(list_tested) | grep -vE '$(NODE_PACKAGES)|$(NEVER_RACE)')

.PHONY: stress
stress: ## repeat the quick tests of the concurrent packages and the smoke floods on fresh seeds (STRESS_ROUNDS, STRESS_FIRST, STRESS_PACKAGES)
	@SLOW_PACKAGES='$(SLOW_PACKAGES)' tools/stress $(STRESS_ROUNDS) $(STRESS_FIRST) $(STRESS_PACKAGES)

.PHONY: sim
sim: ## run every workload of the simulator on fresh seeds (SIM_SEEDS, SIM_FIRST); a failure prints its seed
	@SPILLWAY_SIM_SEEDS=$(SIM_SEEDS) SPILLWAY_SIM_SEED=$(SIM_FIRST) \
		go test -count=1 -timeout 24h $(TESTFLAGS) -run '^TestSeeds' ./tests/sim

.PHONY: sim-compare
sim-compare: ## check that a refactoring reproduces the simulator's histories of a commit (BASE)
	@tools/simcompare $(BASE)

.PHONY: mutations
mutations: ## find each planted fault with the simulator, print the run and rule, and record the seeds
	@SPILLWAY_SIM_UPDATE=1 go test -count=1 -timeout 1h -v $(TESTFLAGS) -run 'TestMutations$$' ./tests/sim

.PHONY: mutate
mutate: ## run the quick tests against a sample of generated faults, and list the survivors (MUTANTS, SEED, PACKAGE, CALLERS, ONLY)
	@go run ./tools/mutate -count $(MUTANTS) -seed $(SEED) -package '$(PACKAGE)' -callers '$(CALLERS)' -only '$(ONLY)' $(TESTFLAGS)

.PHONY: model
model: ## check random sequences of management operations against a model (MODEL_RUNS, MODEL_SEED)
	@RAPID_CHECKS=$(MODEL_RUNS) RAPID_SEED=$(MODEL_SEED) go test -count=1 -timeout 24h -run '^TestManagementModel' $(TESTFLAGS) ./tests/system/engine

.PHONY: kill
kill: ## kill -9 a server under load and check that nothing is lost (SPILLWAY_KILLS)
	@SPILLWAY_KILLS=$(SPILLWAY_KILLS) $(go_test_kill)

.PHONY: failover
failover: ## kill and freeze servers and fail their PostgreSQL over, and check that nothing is lost (FAILOVERS)
	@tools/servers postgresql
	@SPILLWAY_FAILOVERS=$(FAILOVERS) go test -tags postgres -count=1 -timeout 12h -v $(TESTFLAGS) ./tests/crash/failover

.PHONY: soak-postgres
soak-postgres: ## check that PostgreSQL's tables and throughput stay flat under load with retention (SOAK_POSTGRES, an hour)
	@tools/servers postgresql
	@SPILLWAY_SOAK=$(SOAK_POSTGRES) go test -tags postgres -count=1 -timeout 200h -v $(TESTFLAGS) ./tests/perf/plateau

.PHONY: fuzz
fuzz: ## run each fuzz target (FUZZTIME)
	@FUZZTIME=$(FUZZTIME) TESTFLAGS='$(TESTFLAGS)' tools/fuzz

.PHONY: soak-faults
soak-faults: ## run load under kills, pauses, full disks and clock jumps (SOAK, 4 hours)
	@SPILLWAY_SOAK=$(SOAK) go test -count=1 -timeout 200h -v $(TESTFLAGS) ./tests/crash/soak

.PHONY: soak
soak: ## run soak-faults, then SOAK_KILLS kills, then each fuzz target for ten minutes
	@$(MAKE) soak-faults
	@KILL_TIMEOUT=12h $(MAKE) kill SPILLWAY_KILLS=$(SOAK_KILLS)
	@$(MAKE) fuzz FUZZTIME=10m

.PHONY: flood
flood: ## run every flood on the model of Lambda with three seeds, and write docs/guides/flood.svg
	@SPILLWAY_FLOOD=full go test -count=1 -timeout 2h $(TESTFLAGS) ./tests/perf/flood
	@go run ./tools/flood -partitions 40 -rate 5000 -batch 10 -producers 200 -workers 8 -plot docs/guides/flood.svg

# In simulated time, further processors only add overhead, and make runs differ more from those of tools/flood.
.PHONY: flood-search
flood-search: ## search for collapses with generated loads on the model of Lambda (SEARCH_LOADS, SEARCH_FIRST, SEARCH_SEED)
	@SPILLWAY_SEED=$(SEARCH_SEED) SPILLWAY_SEARCH_FIRST=$(SEARCH_FIRST) SPILLWAY_SEARCH_LOADS=$(SEARCH_LOADS) \
		go test -count=1 -cpu 1 -timeout 2h -v -run '^TestSearch$$' $(TESTFLAGS) ./tests/perf/floodsearch

.PHONY: bench-servers
bench-servers: ## compare one and four servers on PostgreSQL, and write the table of the performance page; takes seven minutes
	@tools/servers postgresql
	@SPILLWAY_SCALEOUT=full go test -tags postgres -count=1 -timeout 30m -v $(TESTFLAGS) -run OnPostgreSQL ./tests/perf/scaleout -update

.PHONY: bench-backup
bench-backup: ## compare a server with and without a backup to a bucket, and count its requests; takes five minutes
	@SPILLWAY_BACKUP=full go test -count=1 -v $(TESTFLAGS) -run Overhead ./tests/perf/backup

.PHONY: bench-protection
bench-protection: ## measure a backup's loss, uploads and size over restarts and idle days; takes two minutes and 8 GB of memory
	@SPILLWAY_BACKUP=full GOGC=30 go test -count=1 -v $(TESTFLAGS) -run 'Protection|IndexMemory' ./tests/perf/backup

.PHONY: bench-restore
bench-restore: ## time the restore of a day of traffic from a bucket; takes two minutes and 8 GB of memory
	@SPILLWAY_BACKUP=full go test -count=1 -v $(TESTFLAGS) -run RestoreOfADay ./tests/perf/backup

.PHONY: sim-servers
sim-servers: ## simulate 1 to 32 servers with and without ownership, and write the table of the performance page
	@SPILLWAY_SCALEOUT=full go test -count=1 -timeout 30m -v $(TESTFLAGS) -run SimulatedServers ./tests/perf/scaleout -update

.PHONY: cost-servers
cost-servers: ## print the simulated store cost of one and of four processes on AWS
	@go test -count=1 -v $(TESTFLAGS) -run FourProcesses ./cmd/spillway/internal/aws/cost

.PHONY: growth
growth: ## print what very large backlogs, producer counts and the like cost (GROWTH); takes an hour
	@SPILLWAY_GROWTH=full go test -count=1 -timeout 6h -v $(TESTFLAGS) -run 'TestGrowth/$(GROWTH)' ./tests/perf/growth

.PHONY: bench
bench: ## run the Go benchmarks (BENCH, BENCHCOUNT)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem -count $(BENCHCOUNT) $(TESTFLAGS) ./...

# $(call bench_run,SERIES) and $(call bench_page,SERIES). Each series keeps its runs in a folder of its own.
bench_run = $(BIN)/bench run --series $(1) --spillway $(BIN)/spillway --tools .tools/peers --servers .tools/servers --out $(BENCH_OUT)-$(1) \
	--commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)' --workloads '$(WORKLOADS)'
bench_page = $(BIN)/bench page --series $(1) $(if $(wildcard $(BENCH_OUT)-$(1)/runs.jsonl),,--kept) --out $(BENCH_OUT)-$(1) \
	--docs docs/internals --scale $(SCALE)

.PHONY: bench-peers
bench-peers: bench-build ## compare batches with NATS and Kafka (PAIRS, SCALE, PEERS, WORKLOADS); takes 30 minutes and resumes if interrupted
	@tools/peers nats kafka || echo "a peer could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,main)

.PHONY: bench-single
bench-single: bench-build ## compare single messages and their latency with NATS (PAIRS, SCALE, PEERS, WORKLOADS); takes 14 minutes
	@tools/peers nats || echo "NATS could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,single)

.PHONY: bench-sqs
bench-sqs: bench-build ## compare with ElasticMQ through an SQS client (PAIRS, SCALE, PEERS, WORKLOADS); takes seven minutes
	@tools/peers elasticmq || echo "ElasticMQ could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,sqs)

.PHONY: bench-postgres
bench-postgres: bench-build ## compare with other queues on PostgreSQL (PAIRS, SCALE, PEERS, WORKLOADS); takes eight minutes
	@tools/servers postgresql
	@$(call bench_run,postgres)

.PHONY: bench-page
bench-page: bench-build ## write the tables of these four comparisons from the last runs, or from the stored medians
	@$(call bench_page,main)
	@$(call bench_page,single)
	@$(call bench_page,sqs)
	@$(call bench_page,postgres)

.PHONY: bench-fleet
bench-fleet: bench-build ## measure 10,000 quiet queues on embedded storage and PostgreSQL (PEERS), and write the table; takes 12 minutes
	@tools/servers postgresql
	@$(BIN)/bench fleet --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-fleet --docs docs/internals \
		--commit "$$(git describe --always --dirty --tags)" --peers '$(PEERS)'

.PHONY: bench-fanout
bench-fanout: bench-build ## measure an SNS topic with 1,000 subscribed queues on embedded storage and PostgreSQL (PEERS)
	@tools/servers postgresql
	@$(BIN)/bench fanout --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-fanout --peers '$(PEERS)'

.PHONY: bench-results
bench-results: bench-build ## compare jobs with and without results on embedded storage and PostgreSQL (PAIRS, SCALE, PEERS); takes two minutes
	@tools/servers postgresql
	@$(BIN)/bench results --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-results --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)'

.PHONY: bench-steady
bench-steady: bench-build ## compare the steady state with the first minute, and write the tables (CASES, FLOOR); takes 20 minutes
	@tools/servers postgresql
	@$(BIN)/bench steady --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-steady --docs docs/internals \
		--commit "$$(git describe --always --dirty --tags)" --cases '$(CASES)' $(if $(FLOOR),--floor)

.PHONY: bench-test-mode
bench-test-mode: bench-build ## compare the start, memory and reset of test mode with moto and ElasticMQ, and write the table; takes a minute
	@tools/peers moto elasticmq
	@$(BIN)/bench suite --spillway $(BIN)/spillway --tools .tools/peers --out $(BENCH_OUT)-test-mode --docs docs/internals \
		--commit "$$(git describe --always --dirty --tags)" --pairs 5 --peers '$(PEERS)'

.PHONY: bench-transfers
bench-transfers: bench-build need-node ## move a large body with each SDK over a link that breaks, and beside boto3 (CASES, SDKS, SIZE, PAIRS); takes 13 minutes
	@tools/clients
	@tools/servers postgresql minio
	@$(BIN)/bench transfers --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-transfers \
		--commit "$$(git describe --always --dirty --tags)" --cases '$(CASES)' --sdks '$(SDKS)' --size $(or $(SIZE),0) --pairs $(PAIRS)

.PHONY: bench-jobs
bench-jobs: bench-build need-node ## compare the SDKs with BullMQ and Celery (PAIRS, SCALE, PEERS), and write the tables; takes six minutes
	@tools/clients compat
	@tools/peers bullmq celery
	@tools/servers postgresql redis
	@$(BIN)/bench jobs --source . --spillway $(BIN)/spillway --tools .tools/peers --servers .tools/servers --out $(BENCH_OUT)-jobs \
		--docs docs/internals --commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)'

.PHONY: bench-features
bench-features: bench-build need-node ## time each feature of jobs through each interface (CASES, PAIRS, SCALE), and write the tables; takes three minutes
	@tools/clients compat
	@tools/servers postgresql
	@$(BIN)/bench features --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-features \
		--docs docs/internals --commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --cases '$(CASES)'

##@ Release and deploy

.PHONY: static
static: ## build bin/spillway as a static binary (GOOS, GOARCH, VERSION)
	@commit=$$(git describe --always --dirty --abbrev=40 --exclude '*' 2>/dev/null || true); \
	cli=$$(go list -m)/cmd/spillway/internal/cli; \
	manual=$$(go list -m)/internal/lib/manual; \
	CGO_ENABLED=0 go build -trimpath -o '$(STATIC_OUT)' \
		-ldflags "-s -w -X $$cli.linkedCommit=$$commit -X $$cli.linkedVersion=$(VERSION) -X $$manual.linkedVersion=$(VERSION)" ./cmd/spillway

.PHONY: functions
functions: ## build the Lambda functions into build/ and print their sizes (ARCH)
	@echo "building the functions, which takes minutes the first time"
	@go run ./tools/functions -arch $(or $(ARCH),arm64)

.PHONY: synth
synth: need-node functions ## write the CloudFormation template to out/cdk (CONTEXT); needs no AWS account
	@echo "writing the template, which takes a minute: Node.js runs the CDK"
	@CDK_OUTDIR="$(CURDIR)/$(OUT)/cdk" go run ./infra $(settings)
	@echo "template: $(OUT)/cdk"

.PHONY: local-aws
local-aws: ## run the serverless stack on a local emulator until Ctrl-C (CONTEXT, PORT); needs no AWS account
	@go build -o $(OUT)/local-aws/ ./tools/localaws
	@exec $(OUT)/local-aws/localaws $(if $(PORT),-port $(PORT)) -c version=$(version) $(CONTEXT)

.PHONY: deploy
deploy: need-node ## deploy to AWS; settings that are not given stay as deployed (ARCH, CONTEXT, CDK_ARGS, BOOTSTRAP=no)
	@go run ./infra/deploy $(if $(filter no,$(BOOTSTRAP)),-bootstrap=false) $(settings) -- $(CDK_ARGS)

.PHONY: destroy
destroy: need-node ## remove the deployment; keeps the data unless CONTEXT='-c data=destroy'
	@go run ./infra/deploy destroy $(if $(filter no,$(BOOTSTRAP)),-bootstrap=false) $(settings) -- $(CDK_ARGS)

.PHONY: release
release: need-node ## build everything that a tag publishes into out/release (VERSION, ARTIFACTS, PLATFORM, ARCH)
	@$(build_release) -out $(OUT)/release

.PHONY: release-dry-run
release-dry-run: export RELEASE_DIR = $(abspath $(or $(RELEASE),$(OUT)/release-dry-run))
release-dry-run: need-node ## build a release, install each artifact outside the checkout and move a message with it (as for release, or RELEASE); Linux only
	@$(if $(RELEASE),,$(build_release) -out "$$RELEASE_DIR")
	@tools/packaging
	@tools/servers helm
	@{ \
		status=0; \
		$(go_test_release) -tags release,packaging,postgres ./tests/external/packaging || status=$$?; \
		$(with_emulator) $(go_test_release) -tags release,localstack ./localstack-tests || status=$$?; \
		exit $$status; \
	} $(summarized)

# Prerequisites of the targets above.

.PHONY: race-build
race-build:
	@CGO_ENABLED=1 go list -race -export -test -deps $(concurrent_packages) >/dev/null

.PHONY: bench-build
bench-build:
	@go build -o $(BIN)/ ./cmd/spillway
	@cd bench && go build -o ../$(BIN)/bench .

.PHONY: console-check
console-check: need-node
	@tools/console check >&2
	@tools/chromium
	@cd tests/external/console && npm run --silent check >&2

.PHONY: need-node
need-node:
	@command -v node >/dev/null || { echo "the CDK runs in Node.js, and there is no node in PATH: install Node.js 26 or newer" >&2; exit 1; }

.PHONY: tools-lint tools-fmt tools-oasdiff tools-actionlint
tools-lint:
	@tools/install golangci-lint
tools-fmt:
	@tools/install gofumpt
tools-oasdiff:
	@tools/install oasdiff
tools-actionlint:
	@tools/install actionlint
