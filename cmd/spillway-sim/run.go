package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/spillway-mq/spillway/tests/sim"
)

// runner executes one run.
type runner func(sim.Options) *sim.Result

// errViolation makes the program exit with 1. The failure has already been printed.
var errViolation = errors.New("a guarantee was violated")

// config holds the command-line flags.
type config struct {
	opts     sim.Options
	seeds    uint64
	times    string
	mutation string
	history  bool
	shrink   time.Duration
}

const (
	bySeed = "seed"
	// shownLines is the number of lines printed from the end of a shrunk history.
	shownLines = 100
)

// run executes the program and returns its exit code.
func run(args []string, out, errs io.Writer, simulate runner) int {
	var g config
	cmd := &cobra.Command{
		Use:   "spillway-sim",
		Short: "Run the simulator, which tries to break Spillway's guarantees",
		Long: "Run the simulator: the real code on simulated stores, clocks and a network, all controlled by a seed.\n" +
			"The same seed repeats the same run. Exits with 1 if a guarantee was violated, and prints how.",
		Args: cobra.NoArgs, SilenceUsage: true, SilenceErrors: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !cmd.Flags().Changed("seed") {
				g.opts.Seed = uint64(time.Now().UnixMilli())
			}
			return g.runAll(out, func(o sim.Options) *sim.Result { return simulate(o).CheckHistory() })
		},
	}
	f := cmd.Flags()
	f.Uint64Var(&g.opts.Seed, "seed", 0, "`seed` of the first run (default: the current time)")
	f.Uint64Var(&g.seeds, "seeds", 1, "number of runs, with consecutive seeds")
	f.IntVar(&g.opts.Steps, "steps", 0, "scheduler steps before all faults end and everything is drained; 0 = 3000")
	f.BoolVar(&g.opts.Streams, "streams", false, "race renames, links, forks, seals, fences and truncations")
	f.Func("workload", "the `name` of another workload: "+strings.Join(sim.Workloads(), ", "), func(name string) error {
		g.opts.Workload = name
		if name != "" && !slices.Contains(sim.Workloads(), name) {
			return fmt.Errorf("must be one of %q", sim.Workloads())
		}
		return nil
	})
	f.StringSliceVar(&g.opts.Often, "often", nil, "make kinds of faults or calls frequent, or add themes: "+
		"floods (filters, fairness and a key that floods), groups (bursts of produce requests), large-groups (bursts of over 64 producers), "+
		"operators (actions on pending messages, and redrives by ID), compression (compressed batches of several blocks), "+
		"upgrade (copies of a store whose bucket has no token), "+
		"distributions (many processes that compete for a backlog), tenants (the same with keys at their limit), "+
		"rates (rate limits that change during the run), signals (polls that sleep while signals are late or lost), "+
		"reverts (claims that reach no client), long-calls (sends that need several appends), long-claims (leaves, and claims of 12 hours), "+
		"ownership (random owners of segments, and faults between servers), cluster (the same with the real assignment), "+
		"synchronous or asynchronous (the standby of the failover workload)")
	f.StringVar(&g.times, "times", bySeed, "response times of the stores: coarse, published, or seed (the seed chooses)")
	f.StringVar(&g.mutation, "mutation", "", "inject the deliberate fault `name` into the stores; \"list\" lists them")
	f.StringSliceVar(&g.opts.Without, "without", nil, "leave out kinds of faults or calls, as printed for a shrunk run")
	f.BoolVar(&g.history, "history", false, "print the full history of each run")
	f.DurationVar(&g.shrink, "shrink", 20*time.Second, "how long to search for a smaller run with the same failure")
	cmd.SetArgs(args)
	cmd.SetOut(out)
	cmd.SetErr(errs)
	switch err := cmd.Execute(); {
	case errors.Is(err, errViolation):
		return 1
	case err != nil:
		_, _ = fmt.Fprintf(errs, "spillway-sim: %v\n", err)
		return 2
	}
	return 0
}

// validate checks the flag values that cobra cannot, and completes g.opts.
func (g *config) validate() error {
	switch g.times {
	case bySeed:
	case string(sim.TimesCoarse), string(sim.TimesPublished):
		g.opts.Times = sim.Times(g.times)
	default:
		return fmt.Errorf("--times must be coarse, published or seed, not %q", g.times)
	}
	if g.opts.Steps < 0 {
		return fmt.Errorf("--steps must be 0 or more, not %d", g.opts.Steps)
	}
	for _, name := range g.opts.Without {
		if !slices.Contains(sim.Kinds(), name) {
			return fmt.Errorf("--without: unknown kind %q; valid kinds are %s", name, strings.Join(sim.Kinds(), ", "))
		}
	}
	if g.mutation == "" {
		return nil
	}
	for _, m := range sim.Mutations() {
		if m.Name == g.mutation {
			g.opts.Mutation, g.opts.Streams, g.opts.Workload, g.opts.Often = &m, m.Streams, m.Workload, m.Often
			return nil
		}
	}
	return fmt.Errorf("--mutation: unknown mutation %q; --mutation list prints the names", g.mutation)
}

// runAll executes the runs and prints their results.
func (g *config) runAll(out io.Writer, simulate runner) error {
	if g.mutation == "list" {
		for _, m := range sim.Mutations() {
			_, _ = fmt.Fprintln(out, m.Name)
		}
		return nil
	}
	if err := g.validate(); err != nil {
		return err
	}
	failed := uint64(0)
	for i := range g.seeds {
		opts := g.opts
		opts.Seed += i
		res := simulate(opts)
		if g.history {
			_, _ = io.WriteString(out, res.Text())
		}
		if res.Finding != nil {
			failed++
			g.printFailure(out, opts, res, simulate)
			continue
		}
		_, _ = fmt.Fprintf(out, "seed %d, %s times: all guarantees held; %s\n", opts.Seed, res.Times, counts(res))
	}
	if failed > 0 {
		_, _ = fmt.Fprintf(out, "%d of %d runs violated a guarantee\n", failed, g.seeds)
		return errViolation
	}
	return nil
}

// printFailure prints what is needed to understand and reproduce a failure.
func (g *config) printFailure(out io.Writer, opts sim.Options, res *sim.Result, simulate runner) {
	small, shrunk := sim.Shrink(opts, res, simulate, g.shrink)
	if !g.history {
		lines := shrunk.History
		_, _ = fmt.Fprintf(out, "the last lines of a shrunk run (without %q, skipping %d of %d faults):\n%s\n",
			small.Without, len(small.Skip), shrunk.Faults, strings.Join(lines[max(0, len(lines)-shownLines):], "\n"))
	}
	_, _ = fmt.Fprintf(out, "seed %d, %s times: %s\nshrunk: %s\n", opts.Seed, res.Times, res.Finding, shrunk.Finding)
	repeat := fmt.Sprintf("repeat: go run ./cmd/spillway-sim --seed %d --steps %d --times %s", opts.Seed, opts.Steps, res.Times)
	if opts.Workload != "" {
		repeat += " --workload " + opts.Workload
	}
	if opts.Streams {
		repeat += " --streams"
	}
	if len(opts.Often) > 0 {
		repeat += " --often " + strings.Join(opts.Often, ",")
	}
	if opts.Mutation != nil {
		repeat += fmt.Sprintf(" --mutation %q", opts.Mutation.Name)
	}
	_, _ = fmt.Fprintln(out, repeat)
}

// counts formats the event counts of a run, in descending order.
func counts(res *sim.Result) string {
	names := slices.Sorted(maps.Keys(res.Counts))
	slices.SortStableFunc(names, func(a, b string) int { return res.Counts[b] - res.Counts[a] })
	parts := make([]string, len(names))
	for i, name := range names {
		parts[i] = fmt.Sprintf("%s %d", name, res.Counts[name])
	}
	return strings.Join(parts, ", ")
}
