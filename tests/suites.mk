# The suites of `make test SUITE=NAME`. docs/internals/testing.md says which to run after a change.

include tools/common.mk

# The seed of fixtures, property tests and fault schedules. It is fixed, so that a failure comes from a change and not from chance.
SEED ?= 1
export SPILLWAY_SEED ?= $(SEED)
export RAPID_SEED ?= $(or $(SEED),1)
export PYTHONHASHSEED ?= 1
# Only these long runs let their tests choose fresh seeds, unless the command line sets SEED.
kill failover soak soak-faults soak-postgres aws: SEED =
# Only these check the targets that depend on the machine's speed or on a draw of the Lambda model (tests/support/targets).
slow postgres clients aws kill failover soak-faults flood: export SPILLWAY_TARGETS ?= exact
# Most tests have a small heap, and with Go's default they spend a fifth of their CPU time collecting it.
quick unit extras profiles like-macos compat drivers sim-fixed smoke-floods smoke-backup flood flood-search stress mutate: export GOGC ?= 400

# A marker in its name says where a test runs (docs/internals/testing.md).
SLOW := _Slow$$
SMOKE := _Smoke$$
# The packages in which every test is slow, and those that need Node.js. All others are quick; tools/checks reads these lines.
SLOW_PACKAGES := /tests/(sim|compat|crash|perf)(/|$$)|/cmd/spillway-sim$$|/aws/cost$$|/docs$$|/(dynamometa|s3blob)$$
NODE_PACKAGES := /infra(/|$$)
# Three suites share the quick packages. `quick` tests the product through its interfaces, which takes few test binaries.
# `extras` has the development tools, the test fixtures, and the OpenTelemetry adapter, whose SDK nothing else compiles.
# `unit` has the rest.
PRODUCT_PACKAGES := /tests/(system/|platform$$)|/cmd/spillway$$|/pkg/local$$
EXTRA_PACKAGES := /tools/|/tests/support/|/oteltrace$$
# The packages of `postgres` that run alone, because they hold a rate of messages and limit the time of a recovery.
TIMED_PACKAGES := /tests/crash/
# The packages of `race` and `stress`: those whose goroutines share state in a server or a client.
CONCURRENT_PACKAGES := /internal/(server|system|background(/compact)?|transport/(rest|sqsapi)|lib/(keylock|notify|tasks))$$|/pkg/client$$
CONCURRENT_PACKAGES := $(CONCURRENT_PACKAGES)|/(produce|consume|catalog|backlog|logread|segment|topics|trigger)$$|/(boltmeta|bucketbackup|fileblob|lease|meter|faketime)$$
# The quick tests that `race` leaves to `unit` and `race-all`. They repeat one path for each fault, layout or megabyte, which
# takes eight times as long under the detector.
REPETITIVE := (Each|Every)Step|AfterAFault$$|DespiteFailures$$|(Are|Is)(Not)?Freed|^TestFailingMessages|^TestDeliveryRules$$
REPETITIVE := $(REPETITIVE)|^Test(SettledMessagesAreClaimableWhenPromised|WorkStaysDueWhenTimeRunsOut|KeyKeepsItsOrderAcrossRetries)$$
REPETITIVE := $(REPETITIVE)|^Test(SnapshotIsDueOnlyIfItShortensARestore|TextWithTooManyEscapesIsSentInBase64|ResponseEndsAtItsEncodedLimit)$$
# If set, `unit` leaves out the tests that `race` runs, as the gate does.
WITH_RACE ?=
# The tests of the suites `sdk-go`, `sdk-python` and `sdk-typescript`, which `clients` and `compat` leave out.
SDK_TESTS := ^Test(Go|Python|TypeScript)SDK$$
# The packages that `race-all` leaves out, because the race detector would find nothing: they use one goroutine,
# measure simulated time, or run programs that are built without it.
NEVER_RACE := /tests/(compat|perf/(flood|floodsearch|latency|leader|compactor)|crash/soak|platform)$$|/(cost|lineage)$$|/tools/|/docs$$
# The packages of `like-macos`: those with code for each system, and those that test a data folder through them.
PLATFORM_PACKAGES := /(osfile|boltmeta|fileblob|diskspace|bucketbackup|store/postgres|pkg/local|cli/app|servercmd|backupcmd|cmd/spillway|system/api)$$
# How many packages, and parallel tests of a package, run at once: twice the cores, because many tests wait for disks and processes.
TEST_PARALLEL ?= $(shell echo $$((2 * $$(getconf _NPROCESSORS_ONLN))))

# The deployment profiles of `profiles`. `quick` and `slow` run on the fourth, embedded.
PROFILES ?= postgresql aws-process lambda
# The duration of each fuzz target, the kills of `kill`, and the duration and kills of `soak`.
FUZZTIME ?= 20s
SPILLWAY_KILLS ?= 30
SOAK ?= 4h
SOAK_KILLS ?= 1000
# The rounds of `failover`, and the duration of `soak-postgres`.
FAILOVERS ?= 50
SOAK_POSTGRES ?= 1h
# The number of seeds of `sim`, and the first one.
SIM_SEEDS ?= 1000
SIM_FIRST ?= $(shell date +%s)000
# The commit that `sim-compare` compares with.
BASE ?= HEAD
# The number of operation sequences of `model`, and its seed.
MODEL_RUNS ?= 500
MODEL_SEED ?= $(shell date +%s)
# The number of loads of `flood-search`, the index of the first one, and their seed.
SEARCH_LOADS ?= 40
SEARCH_FIRST ?= 0
SEARCH_SEED ?= $(shell date +%s)
# The rounds of `stress`, the seed of the first one, and its packages.
STRESS_ROUNDS ?= 20
STRESS_FIRST ?= $(shell date +%s)
STRESS_PACKAGES ?= $(or $(PACKAGE),$(concurrent_packages) ./tests/perf/flood)
# `mutate`: the size of the sample, a package's folder (default: the code that stores and delivers messages), the comma-separated
# folders whose tests also count, and the comma-separated IDs of the mutants to repeat. SEED selects the sample.
MUTANTS ?= 30
PACKAGE ?=
CALLERS ?=
ONLY ?=
# The folder of a release that `release-dry-run` tests instead of building one.
RELEASE ?=

go_test = tools/gotest
go_test_quick = TESTS_ARE_SHORT=1 $(go_test) -timeout 30m -p $(TEST_PARALLEL) -parallel $(TEST_PARALLEL) -skip '$(SLOW)' $(TESTFLAGS)
go_test_race = CGO_ENABLED=1 GORACE=atexit_sleep_ms=10 $(go_test) -race
# -find keeps go from downloading the dependencies of packages that a target leaves out.
list_tested = go list -find -f '{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}' ./...
quick_packages = $$($(list_tested) | grep -vE '$(NODE_PACKAGES)|$(SLOW_PACKAGES)')
unit_packages = $$(echo "$(quick_packages)" | grep -vE '$(PRODUCT_PACKAGES)|$(EXTRA_PACKAGES)')
slow_packages = $$($(list_tested) | grep -E '$(SLOW_PACKAGES)')
concurrent_packages = $$($(list_tested) | grep -E '$(CONCURRENT_PACKAGES)')
test_files_format = {{range .TestGoFiles}}{{$$.ImportPath}}/{{println .}}{{end}}{{range .XTestGoFiles}}{{$$.ImportPath}}/{{println .}}{{end}}
# $(call packages_with,PATTERN,PACKAGES) selects the packages with a test whose name matches. That saves linking all the others.
packages_with = $$(go list -find -f '$(test_files_format)' $(2) | sed "s|^$$(go list -m)/||" | \
	xargs awk -F '[ (]' '/^func Test/ && $$2 ~ /$(1)/ { print FILENAME }' | $(to_packages))
packages_with_slow_tests = $(call packages_with,$(SLOW),$(quick_packages))
packages_with_repetitive_tests = $(call packages_with,$(REPETITIVE),$(concurrent_packages))
postgres_smoke_packages = $$(grep -lE '^func Test.*_Smoke\(' $(postgres_files) | $(to_packages))
# Naming these tests keeps the other tests of their packages from running again.
postgres_tests = ^($$(sed -nE 's/^func (Test[A-Za-z0-9_]+)\(t .*/\1/p' $(postgres_files) | paste -sd '|' -))$$
go_test_postgres = go test -tags postgres -count=1 -timeout 20m -run "$(postgres_tests)" $(TESTFLAGS)
# The scenarios mostly wait.
go_test_sdk = go test -tags clients -count=1 -parallel 8 -timeout 30m
go_test_kill = go test -count=1 -parallel $(TEST_PARALLEL) -timeout $(or $(KILL_TIMEOUT),15m) -run '^TestKill' $(TESTFLAGS) ./tests/crash/kill
go_test_release = go test -json -count=1 -timeout 30m -run '^TestDryRun' $(TESTFLAGS)
# `go test` hides the output of a passing test, and with it the report of a check that could not run. The summary of
# -json shows it. A caller that asks for -json, as .ci/run does, makes its own summary.
summarized = $(if $(filter -json,$(TESTFLAGS)),,| go run ./tools/testsummary)
with_emulator = AWS_EC2_METADATA_DISABLED=true $(if $(AWS_ENDPOINT_URL),,tools/ministack with)

##@ Suites that need only Go

.PHONY: quick
quick: ## test the product through its APIs and its command line (the default)
	@echo "testing with SEED=$(SPILLWAY_SEED)"
	@$(go_test_quick) $$(echo "$(quick_packages)" | grep -E '$(PRODUCT_PACKAGES)')

.PHONY: unit
unit: ## run the unit tests
ifeq ($(WITH_RACE),)
	@$(go_test_quick) $(unit_packages)
else
	@status=0; \
	$(go_test_quick) $$(echo "$(unit_packages)" | grep -vE '$(CONCURRENT_PACKAGES)') || status=$$?; \
	$(go_test_quick) -run '$(REPETITIVE)' $(packages_with_repetitive_tests) || status=$$?; \
	exit $$status
endif

.PHONY: extras
extras: ## run the project's checks, and the tests of the tools, the test fixtures and the OpenTelemetry adapter
	@$(go_test_quick) $$(echo "$(quick_packages)" | grep -E '$(EXTRA_PACKAGES)')

.PHONY: slow
slow: ## run the slow packages and the slow tests
	@status=0; \
	$(go_test) -timeout 90m $(TESTFLAGS) $(slow_packages) || status=$$?; \
	$(go_test) -timeout 90m -run '$(SLOW)' $(TESTFLAGS) $(packages_with_slow_tests) || status=$$?; \
	exit $$status

.PHONY: profiles
profiles: ## run all system tests on the other deployment profiles (PROFILES)
	@status=0; \
	for profile in $(PROFILES); do \
		echo "testing the profile $$profile"; \
		SPILLWAY_TEST_PROFILE=$$profile $(go_test) -timeout 90m -skip '^TestEachProfile$$' $(TESTFLAGS) ./tests/system/... || status=$$?; \
	done; \
	exit $$status

.PHONY: drivers
drivers: ## run the conformance suites of the DynamoDB and S3 drivers against stand-ins
	@$(go_test) -skip '$(SLOW)' $(TESTFLAGS) ./internal/store/meta/dynamometa ./internal/store/blob/s3blob

.PHONY: manual
manual: ## run the manual's examples that need only Go, and compare their output with the pages
	@$(go_test) -parallel $(TEST_PARALLEL) -skip '$(SLOW)' $(TESTFLAGS) ./docs

.PHONY: sim-fixed
sim-fixed: ## run every workload of the simulator on fixed seeds, and find the planted faults
	@$(go_test) -timeout 30m -skip '$(SLOW)' $(TESTFLAGS) ./tests/sim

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

.PHONY: like-macos
like-macos: ## on Linux, run the quick tests that depend on the system with the source files, page size and temporary folder of a Mac
	@tools/likemacos env $(go_test_quick) $$($(list_tested) | grep -E '$(PLATFORM_PACKAGES)')

.PHONY: cover
cover: ## write the coverage of all tests to out/coverage.html
	@mkdir -p $(OUT)
	@go test -coverpkg=./... -coverprofile=$(OUT)/coverage.out $(TESTFLAGS) ./...
	@go tool cover -html=$(OUT)/coverage.out -o $(OUT)/coverage.html
	@go tool cover -func=$(OUT)/coverage.out | tail -1

##@ Suites that install other software on first use; most need Node.js or Python

.PHONY: compat
compat: ## check the APIs, command line, settings, metrics and stored data against their baselines
	@tools/install oasdiff
	@go test -tags clients -count=1 -timeout 30m -skip '$(SDK_TESTS)' $(TESTFLAGS) ./tests/compat
	@go test -count=1 $(TESTFLAGS) -run '^TestCompatible' ./cmd/spillway/internal/cli

.PHONY: smoke-aws
smoke-aws: need-node ## run one short scenario on a deployment in the emulator
	@$(with_emulator) go test -tags localstack -count=1 -run '$(SMOKE)' $(TESTFLAGS) ./localstack-tests

.PHONY: smoke-postgres
smoke-postgres: ## run the conformance suites and one failover on PostgreSQL, and the alert rules on generated workloads
	@tools/servers postgresql promtool
	@go test -tags postgres -count=1 -p 1 -parallel $(TEST_PARALLEL) -run '$(SMOKE)' $(TESTFLAGS) $(postgres_smoke_packages)

.PHONY: sdk-go
sdk-go: ## run the SDKs' scenarios with the Go SDK and the command line
	@$(go_test_sdk) -run '^TestGoSDK$$' $(TESTFLAGS) ./tests/external/clients

.PHONY: sdk-python
sdk-python: need-node ## lint and type-check the Python SDK, compare it with its baseline, and run its tests and scenarios
	@tools/clients sdks
	@$(go_test_sdk) -run '^TestPythonSDK$$' $(TESTFLAGS) ./tests/external/clients ./tests/compat

.PHONY: sdk-typescript
sdk-typescript: need-node ## do the same for the TypeScript SDK
	@tools/clients sdks
	@$(go_test_sdk) -run '^TestTypeScriptSDK$$' $(TESTFLAGS) ./tests/external/clients ./tests/compat

.PHONY: aws
aws: need-node ## deploy to an AWS emulator and test from outside (AWS_ENDPOINT_URL, or tools/ministack starts one)
	@echo "deploying to an emulator of AWS, and testing it there: about 20 to 40 minutes"
	@tools/clients sdks
	@$(with_emulator) go test -tags localstack -count=1 -timeout 60m -v $(TESTFLAGS) ./localstack-tests/...

.PHONY: infra
infra: need-node ## test the CDK app, and check its templates with cfn-lint for every region
	@tools/cfnlint
	@go test -tags cfnlint -count=1 -timeout 30m $(TESTFLAGS) ./infra/...

.PHONY: cdk
cdk: need-node ## compile, lint and test the CDK packages for TypeScript and Python, and compare their grants with those of the Go construct
	@tools/cdklibrary build
	@go test -tags clients -count=1 -timeout 20m $(TESTFLAGS) ./tests/external/cdklibrary

.PHONY: postgres
postgres: ## test on real PostgreSQL, PgBouncer, nginx and S3-compatible servers, and check Compose, Helm and the alert rules (needs micromamba or conda)
	@tools/servers
	@status=0; \
	$(go_test_postgres) -p $(TEST_PARALLEL) $$(grep -v '$(TIMED_PACKAGES)' <<<"$(postgres_packages)") || status=$$?; \
	$(go_test_postgres) -p 1 $$(grep '$(TIMED_PACKAGES)' <<<"$(postgres_packages)") || status=$$?; \
	exit $$status

.PHONY: console
console: need-node ## lint and type-check the web console, and test it in Chromium (needs micromamba or conda)
	@tools/console check >&2
	@tools/chromium
	@cd tests/external/console && npm run --silent check >&2
	@tools/servers postgresql minio
	@go test -tags browser,postgres -count=1 -timeout 30m -skip '^TestSite' $(TESTFLAGS) ./tests/external/console

.PHONY: site
site: need-node ## build the manual's site, and test it in Chromium (needs Python)
	@tools/chromium
	@$(MAKE) docs
	@go test -tags browser -count=1 -run '^Test(Site|Zensical)' $(TESTFLAGS) ./tests/external/console ./tools/site

.PHONY: s3
s3: ## run the S3 driver's conformance suite against versitygw and LocalStack, and a server on LocalStack's S3 (needs Python)
	@tools/versitygw
	@tools/servers localstack
	@go test -tags versitygw,localstacks3 -count=1 -run '^Test(Versitygw|LocalStack)' $(TESTFLAGS) ./internal/store/blob/s3blob ./localstack-tests/s3

.PHONY: rie
rie: ## run the built functions under AWS's emulator of the Lambda runtime
	@tools/rie
	@go test -tags rie -count=1 -timeout 10m $(TESTFLAGS) ./functions/contract

.PHONY: windows
windows: ## run the smoke test of the Windows program under Wine; Linux on amd64 only
	@tools/wine $(TESTFLAGS)

.PHONY: arm64
arm64: ## run the smoke test and the suite rie for linux/arm64 under QEMU; Linux only
	@tools/qemu $(TESTFLAGS)

.PHONY: clients
clients: need-node ## run the installed SDKs, the examples, SQS and SNS clients, and clients generated from docs/openapi.yaml against a server
	@tools/clients
	@tools/servers postgresql minio
	@go test -tags clients,postgres -count=1 -parallel 8 -timeout 30m -skip '$(SDK_TESTS)' $(TESTFLAGS) ./tests/external/clients
	@go test -tags clients -count=1 -run '^TestClientCommands$$' $(TESTFLAGS) ./docs

.PHONY: sqs-more
sqs-more: need-node ## run Spring Cloud AWS, OpenTofu, and the tests of kombu and the Go CDK against a server (needs Java, Maven, and micromamba or conda)
	@tools/clients more
	@go test -tags clients,moreclients -count=1 -timeout 15m -run '^TestMore' $(TESTFLAGS) ./tests/external/clients

.PHONY: duckdb
duckdb: need-node ## read a topic's Parquet files with DuckDB
	@tools/duckdb
	@go test -tags clients -count=1 $(TESTFLAGS) ./tests/external/duckdb

.PHONY: packaging
packaging: ## run the container image (in a chroot if there is no engine) and verify the systemd unit; Linux only
	@tools/packaging
	@go test -json -tags packaging -count=1 -timeout 30m $(TESTFLAGS) ./tests/external/packaging $(summarized)

.PHONY: bench
bench: need-node ## test the bench module, with a short run of Spillway, NATS, the queues on PostgreSQL, the job queues, their features and the transfers
	@tools/peers nats bullmq celery pg-boss dbos
	@tools/clients sdks
	@tools/servers postgresql minio redis
	@cd bench && go test -tags peers,postgres -count=1 -timeout 10m $(TESTFLAGS) ./...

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

##@ Long runs

.PHONY: race-all
# The simulator takes longest and uses one core, so it starts first.
race-all: ## run the tests of `make test-all` under the race detector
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
	@$(MAKE) test SUITE=soak-faults
	@KILL_TIMEOUT=12h $(MAKE) test SUITE=kill SPILLWAY_KILLS=$(SOAK_KILLS)
	@$(MAKE) test SUITE=fuzz FUZZTIME=10m

.PHONY: flood
flood: ## run every flood on the model of Lambda with three seeds, and write docs/guides/flood.svg
	@SPILLWAY_FLOOD=full go test -count=1 -timeout 2h $(TESTFLAGS) ./tests/perf/flood
	@go run ./tools/flood -partitions 40 -rate 5000 -batch 10 -producers 200 -workers 8 -plot docs/guides/flood.svg

.PHONY: flood-search
flood-search: ## search for collapses with generated loads on the model of Lambda (SEARCH_LOADS, SEARCH_FIRST, SEARCH_SEED)
	@SPILLWAY_SEED=$(SEARCH_SEED) SPILLWAY_SEARCH_FIRST=$(SEARCH_FIRST) SPILLWAY_SEARCH_LOADS=$(SEARCH_LOADS) \
		go test -count=1 -cpu 1 -timeout 2h -v -run '^TestSearch$$' $(TESTFLAGS) ./tests/perf/floodsearch

# Prerequisites of the suites above.

.PHONY: race-build
race-build:
	@CGO_ENABLED=1 go list -race -export -test -deps $(concurrent_packages) >/dev/null
