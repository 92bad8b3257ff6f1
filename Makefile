# Everything a developer runs. `make` alone prints the targets.
# `make test` needs only Go; `make test-infra` and `make test-duckdb` need Node.js, too, and `make test-aws` and
# `make test-clients` Python besides. What needs more is installed by tools/, pinned.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
MAKEFLAGS += --no-print-directory
.DEFAULT_GOAL := help

TOOLS := $(CURDIR)/.tools/bin
BIN   := bin
OUT   := out

# Extra flags for each `go test` below: make test TESTFLAGS='-run TestHead -v'
TESTFLAGS ?=
# The seed of the random choices in `make test` and `make race`: fixed, so that they fail for a change, not for a draw.
SEED ?= 1
test race: export RAPID_SEED ?= $(SEED)
test race: export SPILLWAY_SEED ?= $(SEED)
# Packages whose path matches run a Node.js process; they have a target of their own.
NODE_PACKAGES ?= /infra(/|$$)
# Packages that the race detector would only slow: one goroutine works in all but flood and soak; the flood's
# simulated time counts how fast goroutines get their turn, and the soak and the docs run programs built without the detector.
RACELESS ?= /tests/(compat|perf/flood|perf/latency|system/management|crash/soak|system/streams)$$|/(cost|lineage)$$|/tools/|/docs$$
# Tests that only repeat, many times over, what their neighbours show the race detector.
RACELESS_TESTS ?= Mutations$$|AtEachFault$$|FaultAtEveryStep$$|^Test(CrashHolds|RemovalCrashes|LatestCrash|LatestModel)$$
# How long each fuzz target runs, how many kills one run of the kill loop makes, and in a soak; how long the soak's
# load runs.
FUZZTIME ?= 20s
SPILLWAY_KILLS ?= 30
SOAK ?= 4h
SOAK_KILLS ?= 1000
# How many runs the simulator makes, and the first one's seed.
SIM_SEEDS ?= 1000
SIM_FIRST ?= $(shell date +%s)000
# How many sequences of operations `make model` runs, and its seed.
MODEL_RUNS ?= 500
MODEL_SEED ?= $(shell date +%s)
# Which rows of the growth table, as a pattern: 'delayed/100000'.
GROWTH ?=
# Benchmarks: which, and how often each.
BENCH ?= .
BENCHCOUNT ?= 1
# The benchmarks beside other systems (docs/internals/bench/README.md): how often each runs each workload, what times and counts are
# multiplied by, and which ones, by name with commas; all unless given.
PAIRS ?= 3
SCALE ?= 1
PEERS ?=
WORKLOADS ?=
BENCH_OUT ?= $(OUT)/bench
# Arguments of the local server.
SERVE_ARGS ?=
# AWS (docs/guides/aws.md): what to build the functions for (arm64 unless a stack has another), the deployment's settings
# (-c KEY=VALUE …), more arguments of `cdk deploy` and `cdk destroy`, and whether to run `cdk bootstrap` first.
ARCH ?=
CONTEXT ?=
CDK_ARGS ?=
BOOTSTRAP ?= yes
# The CDK's bridge from Go warns about a Node.js that is past its end of life.
export JSII_SILENCE_WARNING_END_OF_LIFE_NODE_VERSION ?= 20

.PHONY: help
help: ## print this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  %-14s %s\n", $$1, $$2 }' $(MAKEFILE_LIST)

.PHONY: build
build: ## compile everything; programs go to bin/
	@go build ./...
	@if [ -d cmd ]; then mkdir -p $(BIN) && go build -o $(BIN)/ ./cmd/...; fi

.PHONY: static
static: ## build bin/spillway so that it needs no other file (GOOS, GOARCH)
	@commit=$$(git describe --always --dirty --abbrev=40 --exclude '*' 2>/dev/null || true); \
	CGO_ENABLED=0 go build -trimpath -o $(BIN)/ \
		-ldflags "-s -w -X $$(go list -m)/cmd/spillway/internal/cli.linkedCommit=$$commit" ./cmd/spillway

.PHONY: test
test: ## run every test that needs only Go
	@go test $(TESTFLAGS) $$(go list ./... | grep -vE '$(NODE_PACKAGES)')

.PHONY: test-infra
test-infra: need-node ## run the tests of the CDK app
	@go test $(TESTFLAGS) ./infra/...

.PHONY: test-s3
test-s3: ## run the S3 driver's conformance suite against versitygw, installed by tools/versitygw
	@tools/versitygw
	@SPILLWAY_S3_STRICT=1 go test $(TESTFLAGS) ./internal/store/blob/s3blob/...

.PHONY: test-rie
test-rie: ## hold the built functions against Lambda's Runtime API, emulated by aws-lambda-rie (tools/rie installs it)
	@tools/rie
	@go test -tags rie -count=1 -timeout 10m $(TESTFLAGS) ./functions/contract

.PHONY: test-clients
test-clients: need-node ## run the SDKs of sdk/, clients of SQS, and clients generated from docs/openapi.yaml against a server
	@tools/clients
	@go test -tags clients -count=1 -parallel 8 -timeout 10m $(TESTFLAGS) ./tests/external/clients

.PHONY: test-sqs-more
test-sqs-more: need-node ## run Spring Cloud AWS and kombu's own tests against a server; needs Java with Maven
	@tools/clients more
	@go test -tags clients,moreclients -count=1 -run TestMore $(TESTFLAGS) ./tests/external/clients

.PHONY: test-duckdb
test-duckdb: need-node ## read the Parquet files of a topic with DuckDB, installed by tools/duckdb
	@tools/duckdb
	@go test -tags clients -count=1 $(TESTFLAGS) ./tests/external/duckdb

.PHONY: test-packaging
test-packaging: ## run the container image, in a chroot if there is no engine, and verify the systemd unit; on Linux
	@tools/packaging
	@go test -tags packaging -count=1 -timeout 30m $(TESTFLAGS) ./tests/external/packaging

.PHONY: test-aws
test-aws: need-node ## deploy to an emulator of AWS and test it from outside; to AWS_ENDPOINT_URL, or one started by tools/ministack
	@echo "deploying to an emulator of AWS, and testing it there: 6 to 15 minutes"
	@run=(); if [ -z "$${AWS_ENDPOINT_URL:-}" ]; then run=(tools/ministack with); fi; \
	"$${run[@]}" go test -tags localstack -count=1 -timeout 30m -v $(TESTFLAGS) ./localstack-tests/...

.PHONY: race
race: ## the same tests under the race detector, but for those of RACELESS and RACELESS_TESTS
	@GORACE=atexit_sleep_ms=10 go test -race -skip '$(RACELESS_TESTS)' $(TESTFLAGS) $$(go list ./... | grep -vE '$(NODE_PACKAGES)|$(RACELESS)')

.PHONY: check
check: vet fmt-check lint tidy-check generate-check ## all static checks
	@go test -count=1 ./tools/checks

.PHONY: vet
vet: ## go vet
	@go vet ./...
	@go vet -tags localstack ./localstack-tests/...
	@go vet -tags rie ./functions/contract
	@go vet -tags clients,moreclients ./tests/external/clients ./tests/external/duckdb
	@go vet -tags packaging ./tests/external/packaging
	@cd bench && go vet -tags peers ./...

.PHONY: lint
lint: tools-lint ## golangci-lint, with the rules of .golangci.yml
	@$(TOOLS)/golangci-lint run ./...
	@cd bench && $(TOOLS)/golangci-lint run --config ../.golangci.yml ./...

.PHONY: fmt
fmt: tools-fmt ## format every Go file
	@$(TOOLS)/gofumpt -w $$($(go_files))

.PHONY: fmt-check
fmt-check: tools-fmt ## fail if a Go file is not formatted
	@bad=$$($(TOOLS)/gofumpt -l $$($(go_files))); \
	if [ -n "$$bad" ]; then echo "not formatted (make fmt):"; echo "$$bad"; exit 1; fi

# Folders that Go itself skips, and testdata, are not ours to format.
go_files = find . \( -name '.?*' -o -name testdata -o -name node_modules -o -name cdk.out \) -prune -o -name '*.go' -print

.PHONY: tidy-check
tidy-check: ## fail if go.mod or go.sum is not tidy, or a module was altered
	@go mod tidy -diff
	@go mod verify
	@cd bench && go mod tidy -diff && go mod verify

.PHONY: generate-check
generate-check: ## fail if a generated file is not what its generator writes now
	@tools/generatecheck

.PHONY: vuln
vuln: ## govulncheck; says so where its database cannot be reached
	@go run ./tools/vulncheck

.PHONY: compat
compat: tools-oasdiff ## fail if what programs and scripts use of the API, in Go and HTTP, or of the command line has changed
	@go test -count=1 $(TESTFLAGS) -run 'GoAPI|Compatible|Exceptions' ./tests/compat ./cmd/spillway/internal/cli
	@tests/compat/openapi

.PHONY: fuzz
fuzz: ## run each fuzz target for FUZZTIME (20s)
	@FUZZTIME=$(FUZZTIME) TESTFLAGS='$(TESTFLAGS)' tools/fuzz

.PHONY: bench
bench: ## run the benchmarks (BENCH, BENCHCOUNT)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem -count $(BENCHCOUNT) $(TESTFLAGS) ./...

.PHONY: bench-build
bench-build:
	@go build -o $(BIN)/ ./cmd/spillway
	@cd bench && go build -o ../$(BIN)/bench .

.PHONY: bench-peers
bench-peers: bench-build ## 40 to 50 minutes: Spillway beside other systems (PAIRS, SCALE, PEERS, WORKLOADS); goes on where it was cut off
	@tools/peers || echo "not all peers could be installed; their rows will say so" >&2
	@$(BIN)/bench run --spillway $(BIN)/spillway --tools .tools/peers --out $(BENCH_OUT) --commit "$$(git describe --always --dirty --tags)" \
		--pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)' --workloads '$(WORKLOADS)'

.PHONY: bench-page
bench-page: bench-build ## write the tables of docs/internals/performance.md and docs/internals/bench from the runs of SCALE; without runs, from the kept medians
	@$(BIN)/bench page $(if $(wildcard $(BENCH_OUT)/runs.jsonl),,--kept) --out $(BENCH_OUT) --docs docs/internals --scale $(SCALE)

.PHONY: test-bench
test-bench: ## the bench module's tests, with a small run of Spillway and NATS, installed by tools/peers
	@tools/peers nats
	@cd bench && go test -tags peers -count=1 -timeout 10m $(TESTFLAGS) ./...

.PHONY: cover
cover: ## coverage of all tests over all packages, as out/coverage.html
	@mkdir -p $(OUT)
	@go test -coverpkg=./... -coverprofile=$(OUT)/coverage.out $(TESTFLAGS) ./...
	@go tool cover -html=$(OUT)/coverage.out -o $(OUT)/coverage.html
	@go tool cover -func=$(OUT)/coverage.out | tail -1

.PHONY: kill
kill: ## the durability loops: kill -9 the server SPILLWAY_KILLS (30) times each, lose nothing
	@SPILLWAY_KILLS=$(SPILLWAY_KILLS) go test -count=1 -timeout $(or $(KILL_TIMEOUT),15m) -run '^TestKill(Loop|Mix)$$' $(TESTFLAGS) ./tests/crash/kill

.PHONY: sim
sim: ## simulate SIM_SEEDS (1000) runs from SIM_FIRST (the clock's time) on, as many histories and as many of streams; a failure prints its seed
	@SPILLWAY_SIM_SEEDS=$(SIM_SEEDS) SPILLWAY_HISTORY_SEEDS=$(SIM_SEEDS) SPILLWAY_SIM_SEED=$(SIM_FIRST) \
		go test -count=1 -timeout 24h $(TESTFLAGS) -run 'Test(Seeds|Histories|Streams|Redrives|Floods|Triggers)$$' ./tests/sim

.PHONY: model
model: ## minutes: MODEL_RUNS (500) random sequences of management operations against a model; a failure prints its seed
	@RAPID_CHECKS=$(MODEL_RUNS) RAPID_SEED=$(MODEL_SEED) go test -count=1 -timeout 24h $(TESTFLAGS) ./tests/system/management

.PHONY: mutations
mutations: ## print the table of deliberate faults, and the run and rule by which the simulator finds each
	@go test -count=1 -v $(TESTFLAGS) -run 'TestMutations$$' ./tests/sim

.PHONY: flood
flood: ## minutes: a thousandfold load in simulated time; prints the curve and writes docs/internals/plots/flood.svg
	@SPILLWAY_FLOOD=full SPILLWAY_FLOOD_PLOT=$(CURDIR)/docs/internals/plots/flood.svg \
		go test -count=1 -timeout 30m -v $(TESTFLAGS) ./tests/perf/flood

.PHONY: growth
growth: ## an hour: much of everything (in flight, failed, delayed, behind one key, …); prints a table of what it costs. GROWTH: which rows
	@SPILLWAY_GROWTH=full go test -count=1 -timeout 6h -v $(TESTFLAGS) -run 'TestGrowth/$(GROWTH)' ./tests/perf/growth

.PHONY: soak
soak: ## hours: SOAK (4h) of load under every fault, then SOAK_KILLS (1000) kills, then every fuzz target for ten minutes
	@$(MAKE) soak-faults
	@KILL_TIMEOUT=12h $(MAKE) kill SPILLWAY_KILLS=$(SOAK_KILLS)
	@$(MAKE) fuzz FUZZTIME=10m

.PHONY: soak-faults
soak-faults: ## SOAK (4h) of load under kills, stops, full disks and clock jumps; prints a line a minute
	@SPILLWAY_SOAK=$(SOAK) go test -count=1 -timeout 200h -v $(TESTFLAGS) ./tests/crash/soak

.PHONY: serve
serve: build ## run the local server (SERVE_ARGS)
	@exec $(BIN)/spillway serve $(SERVE_ARGS)

.PHONY: demo
demo: build ## run the demonstration against a local server
	@exec $(BIN)/spillway demo

.PHONY: functions
functions: ## build the Lambda functions for ARCH (arm64) into build/, and say what they weigh
	@echo "building the functions, which takes minutes the first time"
	@go run ./tools/functions -arch $(or $(ARCH),arm64)

version = $$(git describe --always --dirty --tags 2>/dev/null || echo devel)
settings = $(if $(ARCH),-c arch=$(ARCH)) -c version=$(version) $(CONTEXT)

.PHONY: release
release: need-node ## build what is published, into out/release: the program for each system, and what `spillway deploy` deploys
	@go run ./tools/release -version "$(version)" -out $(OUT)/release

.PHONY: synth
synth: need-node functions ## write the CloudFormation template to out/cdk (CONTEXT); needs no AWS account
	@echo "writing the template, which takes a minute: Node.js runs the CDK"
	@CDK_OUTDIR=$(CURDIR)/$(OUT)/cdk go run ./infra $(settings)
	@echo "template: $(OUT)/cdk"

.PHONY: deploy
deploy: need-node ## deploy to AWS; settings that are not given stay as deployed (ARCH, CONTEXT, CDK_ARGS, BOOTSTRAP=no)
	@go run ./infra/deploy $(if $(filter no,$(BOOTSTRAP)),-bootstrap=false) $(settings) -- $(CDK_ARGS)

.PHONY: destroy
destroy: need-node ## remove the deployment; keeps the data unless CONTEXT='-c data=destroy'
	@go run ./infra/deploy destroy $(if $(filter no,$(BOOTSTRAP)),-bootstrap=false) $(settings) -- $(CDK_ARGS)

.PHONY: need-node
need-node:
	@command -v node >/dev/null || { echo "the CDK runs in Node.js, and there is no node in PATH: install Node.js 20 or newer" >&2; exit 1; }

.PHONY: clean
clean: ## remove build output; the tools stay
	@rm -rf $(BIN) $(OUT) build

.PHONY: tools
tools: ## install the pinned tools into .tools/bin
	@tools/install

.PHONY: tools-lint tools-fmt tools-oasdiff
tools-lint:
	@tools/install golangci-lint
tools-fmt:
	@tools/install gofumpt
tools-oasdiff:
	@tools/install oasdiff
