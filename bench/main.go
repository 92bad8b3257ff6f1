// Command bench runs the same workloads against Spillway and other queues, side by side on one machine. It writes the summaries
// to docs/internals/benchmarks.md. The folder bench/results has the detailed results, the methods and the stored medians.
//
//	bench run        execute the runs in rotation, resuming after an interruption
//	bench page       write the tables from the runs (batches.md)
//	bench fleet      run the workload with thousands of quiet queues, and write its table (fleet.md)
//	bench fanout     run the workload with a thousand SNS subscribers, and print its table (sns.md)
//	bench results    compare jobs with and without results, and print the table
//	bench steady     compare the steady state with the first minute, and write the tables (steady.md)
//	bench suite      measure the start, memory and reset of emulators, and write the table (test-mode.md)
//	bench transfers  move a large body with each SDK, and print the tables (transfers.md)
//	bench jobs       compare the SDKs with BullMQ and Celery, and write the tables (jobs.md)
//	bench tenants    compare the limit for each tenant with pg-boss and DBOS, and write the tables (tenants.md)
//	bench features   time each feature of jobs through each interface, and write the tables (job-features.md)
//	bench list       list the peers and workloads
//
// bench tenants-grid runs many shapes of load with and without that limit, and writes their table (tenants.md).
//
// With --series single, postgres or sqs, run and page cover single messages, the queues on PostgreSQL, or the servers for SQS
// clients (single.md, postgres.md and sqs.md).
//
// It is a separate module so that other systems' clients do not become dependencies of Spillway.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/spillway-mq/spillway/bench/internal/command"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := 0
	if err := command.Run(ctx, os.Args[1:], os.Stdout, os.Stderr); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		code = 1
	}
	stop()
	os.Exit(code)
}
