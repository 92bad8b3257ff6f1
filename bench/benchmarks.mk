# The benchmarks of `make bench NAME=NAME`. docs/internals/benchmarks.md summarizes them, and bench/results has the details.

include tools/common.mk

export SPILLWAY_SEED ?= 1
export PYTHONHASHSEED ?= 1

# A pattern for the rows of `growth`: 'delayed/100000'.
GROWTH ?=
# A pattern for the benchmarks of `go`, and how often each runs.
BENCH ?= .
BENCHCOUNT ?= 1
# `peers` (bench/results/batches.md): the rounds, a factor for the measured time, and
# comma-separated peers and workloads (default: the published ones).
PAIRS ?= 3
SCALE ?= 1
PEERS ?=
WORKLOADS ?=
BENCH_OUT ?= $(OUT)/bench
# Comma-separated cases of `steady` (default: all). FLOOR=yes measures their floors instead.
CASES ?=
FLOOR ?=
# `transfers` (bench/results/transfers.md) takes CASES too, and comma-separated clients and the body's size in MiB.
SDKS ?=
SIZE ?=
# Further flags of `tenants` and `tenants-grid` (bench/results/tenants.md): '--tenants 5000 --spread zipf'.
FLAGS ?=

# $(call bench_run,SERIES) and $(call bench_page,SERIES). Each series keeps its runs in a folder of its own.
bench_run = $(BIN)/bench run --series $(1) --spillway $(BIN)/spillway --tools .tools/peers --servers .tools/servers --out $(BENCH_OUT)-$(1) \
	--commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)' --workloads '$(WORKLOADS)'
bench_page = $(BIN)/bench page --series $(1) $(if $(wildcard $(BENCH_OUT)-$(1)/runs.jsonl),,--kept) --out $(BENCH_OUT)-$(1) \
	--source . --scale $(SCALE)
# $(call bench_tenants,COMMAND)
bench_tenants = $(BIN)/bench $(1) --source . --spillway $(BIN)/spillway --tools .tools/peers --servers .tools/servers --out $(BENCH_OUT)-$(1) \
	--commit "$$(git describe --always --dirty --tags)" --peers '$(PEERS)' --workloads '$(WORKLOADS)'

##@ Comparisons with other systems

.PHONY: jobs
jobs: programs need-node ## compare the SDKs with BullMQ and Celery (PAIRS, SCALE, PEERS), and write the tables; takes six minutes
	@tools/clients runtime
	@tools/peers bullmq celery
	@tools/servers postgresql redis
	@$(BIN)/bench jobs --source . --spillway $(BIN)/spillway --tools .tools/peers --servers .tools/servers --out $(BENCH_OUT)-jobs \
		--commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)'

.PHONY: tenants
tenants: programs need-node ## compare tenants' limits with pg-boss and DBOS (PAIRS, SCALE, PEERS, WORKLOADS, FLAGS); takes 25 minutes
	@tools/clients runtime
	@tools/peers pg-boss dbos
	@tools/servers postgresql
	@$(call bench_tenants,tenants) --pairs $(PAIRS) --scale $(SCALE) $(FLAGS)

.PHONY: peers
peers: programs ## compare batches with NATS and Kafka (PAIRS, SCALE, PEERS, WORKLOADS); takes 30 minutes and resumes if interrupted
	@tools/peers nats kafka || echo "a peer could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,main)

.PHONY: single
single: programs ## compare single messages and their latency with NATS (PAIRS, SCALE, PEERS, WORKLOADS); takes 14 minutes
	@tools/peers nats || echo "NATS could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,single)

.PHONY: sqs
sqs: programs ## compare with ElasticMQ through an SQS client (PAIRS, SCALE, PEERS, WORKLOADS); takes seven minutes
	@tools/peers elasticmq || echo "ElasticMQ could not be installed: its results will say 'not run'" >&2
	@$(call bench_run,sqs)

.PHONY: postgres
postgres: programs ## compare with other queues on PostgreSQL (PAIRS, SCALE, PEERS, WORKLOADS); takes eight minutes
	@tools/servers postgresql
	@$(call bench_run,postgres)

.PHONY: page
page: programs ## write the tables of these five comparisons from the last runs, or from the stored medians
	@$(BIN)/bench jobs --kept --source .
	@$(call bench_page,main)
	@$(call bench_page,single)
	@$(call bench_page,sqs)
	@$(call bench_page,postgres)

.PHONY: test-mode
test-mode: programs ## compare the start, memory and reset of test mode with moto and ElasticMQ, and write the table; takes a minute
	@tools/peers moto elasticmq
	@$(BIN)/bench suite --spillway $(BIN)/spillway --tools .tools/peers --out $(BENCH_OUT)-test-mode --source . \
		--commit "$$(git describe --always --dirty --tags)" --pairs 5 --peers '$(PEERS)'

.PHONY: transfers
transfers: programs need-node ## move a large body with each SDK over a link that breaks, and beside boto3 (CASES, SDKS, SIZE, PAIRS); takes 13 minutes
	@tools/clients
	@tools/servers postgresql minio
	@$(BIN)/bench transfers --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-transfers \
		--commit "$$(git describe --always --dirty --tags)" --cases '$(CASES)' --sdks '$(SDKS)' --size $(or $(SIZE),0) --pairs $(PAIRS)

##@ Spillway alone

.PHONY: features
features: programs need-node ## time each feature of jobs through each interface (CASES, PAIRS, SCALE), and write the tables; takes three minutes
	@tools/clients runtime
	@tools/servers postgresql
	@$(BIN)/bench features --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-features \
		--commit "$$(git describe --always --dirty --tags)" --pairs $(PAIRS) --scale $(SCALE) --cases '$(CASES)'

.PHONY: tenants-grid
tenants-grid: programs need-node ## run 160 loads with and without a limit for each tenant (PEERS, WORKLOADS, FLAGS); takes 45 minutes
	@tools/clients runtime
	@tools/servers postgresql
	@$(call bench_tenants,tenants-grid) $(FLAGS)

.PHONY: results
results: programs ## compare jobs with and without results on embedded storage and PostgreSQL (PAIRS, SCALE, PEERS); takes two minutes
	@tools/servers postgresql
	@$(BIN)/bench results --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-results --pairs $(PAIRS) --scale $(SCALE) --peers '$(PEERS)'

.PHONY: steady
steady: programs ## compare the steady state with the first minute, and write the tables (CASES, FLOOR); takes 20 minutes
	@tools/servers postgresql
	@$(BIN)/bench steady --source . --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-steady \
		--commit "$$(git describe --always --dirty --tags)" --cases '$(CASES)' $(if $(FLOOR),--floor)

.PHONY: fleet
fleet: programs ## measure 10,000 quiet queues on embedded storage and PostgreSQL (PEERS), and write the table; takes 12 minutes
	@tools/servers postgresql
	@$(BIN)/bench fleet --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-fleet --source . \
		--commit "$$(git describe --always --dirty --tags)" --peers '$(PEERS)'

.PHONY: fanout
fanout: programs ## measure an SNS topic with 1,000 subscribed queues on embedded storage and PostgreSQL (PEERS)
	@tools/servers postgresql
	@$(BIN)/bench fanout --spillway $(BIN)/spillway --servers .tools/servers --out $(BENCH_OUT)-fanout --peers '$(PEERS)'

.PHONY: servers
servers: ## compare one and four servers on PostgreSQL, and write the table; takes seven minutes
	@tools/servers postgresql
	@SPILLWAY_SCALEOUT=full go test -tags postgres -count=1 -timeout 30m -v $(TESTFLAGS) -run OnPostgreSQL ./tests/perf/scaleout -update

.PHONY: simulated-servers
simulated-servers: ## simulate 1 to 32 servers with and without ownership, and write the table
	@SPILLWAY_SCALEOUT=full go test -count=1 -timeout 30m -v $(TESTFLAGS) -run SimulatedServers ./tests/perf/scaleout -update

.PHONY: cost-servers
cost-servers: ## print the simulated store cost of one and of four processes on AWS
	@go test -count=1 -v $(TESTFLAGS) -run FourProcesses ./cmd/spillway/internal/aws/cost

.PHONY: backup
backup: ## compare a server with and without a backup to a bucket, and count its requests; takes five minutes
	@SPILLWAY_BACKUP=full go test -count=1 -v $(TESTFLAGS) -run Overhead ./tests/perf/backup

.PHONY: protection
protection: ## measure a backup's loss, uploads and size over restarts and idle days; takes two minutes and 8 GB of memory
	@SPILLWAY_BACKUP=full GOGC=30 go test -count=1 -v $(TESTFLAGS) -run 'Protection|IndexMemory' ./tests/perf/backup

.PHONY: restore
restore: ## time the restore of a day of traffic from a bucket; takes two minutes and 8 GB of memory
	@SPILLWAY_BACKUP=full go test -count=1 -v $(TESTFLAGS) -run RestoreOfADay ./tests/perf/backup

.PHONY: growth
growth: ## print what very large backlogs, producer counts and the like cost (GROWTH); takes an hour
	@SPILLWAY_GROWTH=full go test -count=1 -timeout 6h -v $(TESTFLAGS) -run 'TestGrowth/$(GROWTH)' ./tests/perf/growth

.PHONY: go
go: ## run the Go benchmarks (BENCH, BENCHCOUNT)
	@go test -run '^$$' -bench '$(BENCH)' -benchmem -count $(BENCHCOUNT) $(TESTFLAGS) ./...

.PHONY: programs
programs:
	@go build -o $(BIN)/ ./cmd/spillway
	@cd bench && go build -o ../$(BIN)/bench .
