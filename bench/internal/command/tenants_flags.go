package command

import (
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/tenants"
)

// The commands that take the flags of this file.
const (
	tenantsCommand = "tenants"
	gridCommand    = "tenants-grid"
)

type tenantOptions struct {
	// changes are the flags that replace a part of every load.
	changes []func(*tenants.Load)
	against string
	folder  bool
	tuning  tenants.Tuning
}

func addTenantFlags(flags *flag.FlagSet, o *tenantOptions) {
	add := func(name, usage string, parse func(string) (func(*tenants.Load), error)) {
		flags.Func(name, usage, func(text string) error {
			change, err := parse(text)
			o.changes = append(o.changes, change)
			return err
		})
	}
	number := func(name, usage string, set func(*tenants.Load, int)) { add(name, usage, setter(strconv.Atoi, set)) }
	parseFloat := func(text string) (float64, error) { return strconv.ParseFloat(text, 64) }
	number("tenants", "the `number` of tenants", func(l *tenants.Load, n int) { l.Tenants = n })
	number("jobs", "the `number` of jobs in the tenants' backlog", func(l *tenants.Load, n int) { l.Jobs = n })
	number("flood", "the `number` of jobs in the backlog of one further tenant", func(l *tenants.Load, n int) { l.FloodJobs = n })
	number("workers", "the `number` of worker processes", func(l *tenants.Load, n int) { l.Workers = n })
	number("handlers", "the `number` of handlers in each worker", func(l *tenants.Load, n int) { l.Handlers = n })
	number("limit", "the `number` of a tenant's jobs that may run at once; 0 for no limit", func(l *tenants.Load, n int) { l.Limit = n })
	number("seed", "the `number` that selects the tenants, order and times of the jobs", func(l *tenants.Load, n int) { l.Seed = uint64(n) })
	add("work", "the `time` of a handler, such as 50ms", setter(time.ParseDuration, func(l *tenants.Load, d time.Duration) { l.Work = d }))
	add("rate", "steady submits of this `number` of jobs a second until the cap, instead of the backlog",
		setter(parseFloat, func(l *tenants.Load, rate float64) { l.Rate = rate }))
	add("seconds", "the cap: the most `seconds` that a run measures",
		setter(parseFloat, func(l *tenants.Load, seconds float64) { l.Cap = time.Duration(seconds * float64(time.Second)) }))
	add("spread", "the `way` to spread the jobs over the tenants: even, mixed or zipf", func(text string) (func(*tenants.Load), error) {
		return func(l *tenants.Load) { l.Spread = text }, nil
	})
	flags.BoolFunc("ordered", "run each tenant's jobs in order, instead of with a limit", func(text string) error {
		ordered, err := strconv.ParseBool(text)
		o.changes = append(o.changes, func(l *tenants.Load) { l.Ordered = ordered })
		return err
	})
	flags.Func("store", "Spillway's `store`: postgres (the default) or folder", func(text string) error {
		if text != "postgres" && text != "folder" {
			return errors.New("choose postgres or folder")
		}
		o.folder = text == "folder"
		return nil
	})
	flags.StringVar(&o.against, "against", "", "a second `program` of Spillway, which also runs in each round")
	flags.IntVar(&o.tuning.Loops, "loops", 0, "the fetch loops of pg-boss, instead of the best known number")
	flags.IntVar(&o.tuning.Partitions, "partitions", 0, "the partitions of DBOS for each tenant, instead of the best known number")
}

// setter returns a function that parses a flag's text into a change of a load.
func setter[T any](parse func(string) (T, error), set func(*tenants.Load, T)) func(string) (func(*tenants.Load), error) {
	return func(text string) (func(*tenants.Load), error) {
		value, err := parse(text)
		return func(l *tenants.Load) { set(l, value) }, err
	}
}

func (o *tenantOptions) adjust(l *tenants.Load) {
	for _, change := range o.changes {
		change(l)
	}
}

// arePublished reports whether the flags leave the loads and systems as they are published.
func (o *tenantOptions) arePublished() bool {
	return o.changes == nil && o.against == "" && !o.folder && o.tuning == tenants.Tuning{}
}

// systems returns the named systems as the flags configure them, and checks that they can run the loads.
func (o *tenantOptions) systems(names string, loads []tenants.Load) (systems []tenants.System, err error) {
	chosen, err := choose(names, tenants.Systems(), func(s *tenants.System) string { return s.Name }, func(*tenants.System) bool { return false })
	if err != nil {
		return nil, err
	}
	for _, s := range chosen {
		s.Tuning, s.Folder = o.tuning, s.Folder || o.folder && s.IsSpillway()
		for _, l := range loads {
			if err := s.Accepts(l); err != nil {
				return nil, fmt.Errorf("%s: %w", l.Name, err)
			}
		}
		systems = append(systems, s)
		if o.against != "" && s.IsSpillway() {
			s.Name, s.Base = s.Name+"-other", s.Name
			if s.Spillway, err = filepath.Abs(o.against); err != nil {
				return nil, err
			}
			systems = append(systems, s)
		}
	}
	return systems, nil
}
