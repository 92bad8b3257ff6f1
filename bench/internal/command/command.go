// Package command implements the command line of bench.
package command

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spillway-mq/spillway/bench/internal/fleet"
	"github.com/spillway-mq/spillway/bench/internal/jobfeatures"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/rounds"
	"github.com/spillway-mq/spillway/bench/internal/systems"
	"github.com/spillway-mq/spillway/bench/internal/systems/spillway"
	"github.com/spillway-mq/spillway/bench/internal/workload"
)

// The files of the output directory.
const (
	runsFile    = "runs.jsonl"
	machineFile = "machine.json"
)

// Paths in the repository.
const (
	// resultsDir has the detailed results and the stored medians.
	resultsDir  = "bench/results/"
	summaryPage = "docs/internals/benchmarks.md"
	readmeFile  = "README.md"
)

type options struct {
	spillway, tools, servers, out, dir, peers, workloads, peer, workload, commit string
	source, cases                                                                string
	transfers                                                                    transferOptions
	pairs                                                                        int
	scale                                                                        float64
	series                                                                       series
	fleet                                                                        fleet.Options
	fanOut                                                                       fleet.FanOutOptions
	steady                                                                       steadyOptions
	tenants                                                                      tenantOptions
	kept                                                                         bool
	stdout, stderr                                                               io.Writer
}

// Run executes the subcommand that args specify.
func Run(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	o := options{stdout: stdout, stderr: stderr}
	flags := flag.NewFlagSet("bench", flag.ContinueOnError)
	flags.SetOutput(stderr)
	flags.StringVar(&o.spillway, "spillway", "../bin/spillway", "the `program` under test")
	flags.StringVar(&o.tools, "tools", "../.tools/peers", "`folder` where tools/peers has installed the peers")
	flags.StringVar(&o.servers, "servers", "../.tools/servers", "`folder` where tools/servers has installed PostgreSQL, MinIO and Redis")
	seriesName := flags.String("series", mainSeries, "main, single, sqs or postgres: selects the default peers and workloads, and the tables to write")
	flags.StringVar(&o.out, "out", "../out/bench", "`folder` for runs, data and logs, on the disk that is to be measured")
	flags.StringVar(&o.peers, "peers", "", "`names` of peers, with commas; the published ones unless given")
	flags.StringVar(&o.workloads, "workloads", "", "`names` of workloads, with commas; the published ones unless given")
	flags.StringVar(&o.commit, "commit", "unknown", "what Spillway was built from, for the page")
	flags.IntVar(&o.pairs, "pairs", 3, "how often each peer runs each workload")
	flags.Float64Var(&o.scale, "scale", 1, "multiplies the measured time, and below 1 also the warm-up")
	flags.BoolVar(&o.kept, "kept", false, "write the tables from the medians in bench/results, not from runs")
	flags.StringVar(&o.peer, "peer", "", "the peer of one run")
	flags.StringVar(&o.workload, "workload", "", "the workload of one run")
	flags.StringVar(&o.dir, "dir", "", "an empty `folder` for the data of one run")
	flags.StringVar(&o.source, "source", "..", "the `folder` of the repository, whose pages get the tables, and from which the accelerated server or the workers are built")
	flags.StringVar(&o.cases, "cases", "", "steady, transfers, features: `names` of cases, with commas; the command's page in bench/results lists them")
	addTransferFlags(flags, &o.transfers)
	addFanOutFlags(flags, &o.fanOut)
	addSteadyFlags(flags, &o.steady)
	if len(args) == 0 {
		return errors.New("specify a command: run, page, fleet, fanout, results, steady, suite, transfers, jobs, tenants, tenants-grid, features or list")
	}
	// Both sets have --rate and --workers.
	if args[0] == tenantsCommand || args[0] == gridCommand {
		addTenantFlags(flags, &o.tenants)
	} else {
		addFleetFlags(flags, &o.fleet)
	}
	if err := flags.Parse(args[1:]); err != nil {
		return err
	}
	if o.pairs < 1 || o.scale <= 0 || flags.NArg() > 0 {
		return errors.New("--pairs must be 1 or more, --scale above 0, and nothing may follow the flags")
	}
	var err error
	if o.series, err = chooseSeries(*seriesName); err != nil {
		return err
	}
	switch args[0] {
	case "run":
		return o.run(ctx)
	case "fleet":
		return o.runFleet(ctx)
	case "fanout":
		return o.runFanOut(ctx)
	case "results":
		return o.runResults(ctx)
	case "steady":
		return o.runSteady(ctx)
	case "suite":
		return o.runEmulators(ctx)
	case "transfers":
		return o.runTransfers(ctx)
	case "jobs":
		return o.runJobs(ctx)
	case tenantsCommand:
		return o.runTenants(ctx)
	case gridCommand:
		return o.runGrid(ctx)
	case "features":
		return o.runFeatures(ctx)
	case jobfeatures.CallerCommand:
		return jobfeatures.ServeCaller(ctx, o.peer, o.spillway, os.Stdin, o.stdout)
	case "one":
		return o.runOne(ctx)
	case spillway.FloorCommand, spillway.StoresFloorCommand:
		return spillway.ServeFloor(ctx, args[0], o.dir)
	case "page":
		return o.page()
	case "list":
		return o.list()
	default:
		return fmt.Errorf("no command %q", args[0])
	}
}

// choose returns the elements of all whose names appear in the comma-separated list. An empty list selects every
// element except the extra ones.
func choose[T any](list string, all []T, name func(*T) string, isExtra func(*T) bool) ([]T, error) {
	if list == "" {
		return slices.DeleteFunc(slices.Clone(all), func(t T) bool { return isExtra(&t) }), nil
	}
	var chosen []T
	for word := range strings.SplitSeq(list, ",") {
		at := slices.IndexFunc(all, func(t T) bool { return name(&t) == word })
		if at < 0 {
			names := make([]string, len(all))
			for i := range all {
				names[i] = name(&all[i])
			}
			return nil, fmt.Errorf("there is no %q: choose from %s", word, strings.Join(names, ", "))
		}
		chosen = append(chosen, all[at])
	}
	return chosen, nil
}

func (o *options) run(ctx context.Context) error {
	comparisons, err := o.series.comparisons(o.peers, o.workloads)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(o.out, 0o750); err != nil {
		return err
	}
	if err := o.recordMachine(); err != nil {
		return err
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	plan := rounds.Plan{
		Comparisons: comparisons, Pairs: o.pairs, Scale: o.scale, File: filepath.Join(o.out, runsFile),
		Program: program, Args: []string{"one", "--spillway", o.spillway, "--tools", o.tools, "--servers", o.servers}, Scratch: o.out,
		Report: func(line string) { _, _ = fmt.Fprintln(o.stdout, line) },
	}
	return plan.Run(ctx)
}

// runOne executes a single run and prints its result.
func (o *options) runOne(ctx context.Context) error {
	peers, err := choosePeers(o.peer)
	if err != nil {
		return err
	}
	workloads, err := chooseWorkloads(o.workload)
	if err != nil {
		return err
	}
	if len(peers) != 1 || len(workloads) != 1 || o.dir == "" {
		return errors.New("one run has one --peer, one --workload and a --dir")
	}
	for _, path := range []*string{&o.spillway, &o.tools, &o.servers, &o.dir} {
		if *path, err = filepath.Abs(*path); err != nil {
			return err
		}
	}
	// The disk may still be busy with the writes and deletions of the previous run.
	syscall.Sync()
	r := workload.Run(ctx, workload.Options{
		Peer: peers[0], Workload: workloads[0], Scale: o.scale,
		Start: peer.StartOptions{Spillway: o.spillway, Tools: o.tools, Servers: o.servers, Dir: o.dir},
	})
	return json.NewEncoder(o.stdout).Encode(&r)
}

func (o *options) list() error {
	for _, p := range systems.All() {
		if _, err := fmt.Fprintf(o.stdout, "%-22s %s: %s\n", p.Name, p.Title, p.Durability); err != nil {
			return err
		}
	}
	for _, w := range workload.All() {
		if _, err := fmt.Fprintf(o.stdout, "%-22s %s\n", w.Name, w.Title); err != nil {
			return err
		}
	}
	return nil
}
