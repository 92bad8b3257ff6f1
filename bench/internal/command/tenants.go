package command

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/page"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/bench/internal/tenants"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

const (
	tenantsPage    = resultsDir + "tenants.md"
	tenantsMedians = resultsDir + "tenants-medians.jsonl"
	tenantsMachine = resultsDir + "tenants-machine.json"
)

// runTenants compares the limit for each tenant with those of pg-boss and DBOS, and prints the results. After a full run without a
// failure, it also stores the medians and writes the tables.
func (o *options) runTenants(ctx context.Context) error {
	if o.kept {
		return o.writeTenantsTables()
	}
	loads, err := choose(o.workloads, tenants.Loads(), func(l *tenants.Load) string { return l.Name }, func(*tenants.Load) bool { return false })
	if err != nil {
		return err
	}
	for i := range loads {
		loads[i] = loads[i].Scaled(o.scale)
		o.tenants.adjust(&loads[i])
	}
	systems, err := o.tenants.systems(o.peers, loads)
	if err != nil {
		return err
	}
	m, dir, err := o.prepareDrivers()
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	programs, err := tenants.BuildDrivers(ctx, sdkworker.Checkout(o.source), o.tools, dir, systems)
	if err != nil {
		return err
	}
	runs, failures := o.measureTenants(ctx, programs, systems, loads)
	p := &page.Page{Machine: m, Rows: tenants.Medians(systems, runs, o.scale)}
	if len(runs) > 1 {
		_, _ = fmt.Fprint(o.stdout, "\n", p.TenantsTables(systems))
	}
	if failures != nil || o.peers != "" || o.workloads != "" || o.scale != 1 || o.pairs < minJobsRounds || !o.tenants.arePublished() {
		return failures
	}
	if err := result.SaveRows(filepath.Join(o.source, tenantsMedians), p.Rows); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(o.source, tenantsMachine), p.Machine); err != nil {
		return err
	}
	return o.writeTenantsTables()
}

// measureTenants returns all runs, and the errors of those that failed.
func (o *options) measureTenants(ctx context.Context, programs *driver.Programs, systems []tenants.System, loads []tenants.Load) ([]result.Run, error) {
	var runs []result.Run
	var failures error
	for _, l := range loads {
		for round := range o.pairs {
			for _, s := range inRound(systems, round) {
				f, err := o.runTenantLoad(ctx, programs, &s, l)
				if ctx.Err() != nil {
					return runs, ctx.Err()
				}
				r, line := f.Result(), f.String()
				if err != nil {
					r = result.Run{Status: result.Line(result.Failed, err)}
					line, failures = r.Status, errors.Join(failures, err)
				}
				r.Workload, r.Peer, r.Round, r.Scale = l.Name, s.Name, round, o.scale
				runs = append(runs, r)
				_, _ = fmt.Fprintf(o.stdout, "%-11s round %d, %-29s %s\n", l.Name, round+1, s.Name, line)
			}
		}
	}
	return runs, failures
}

// runTenantLoad makes one run in a new folder, which it keeps only after a failure.
func (o *options) runTenantLoad(ctx context.Context, programs *driver.Programs, s *tenants.System, l tenants.Load) (tenants.Figures, error) {
	dir, err := os.MkdirTemp(o.out, s.Name+"-")
	if err != nil {
		return tenants.Figures{}, err
	}
	f, err := tenants.Run(ctx, programs, s, l, peer.StartOptions{Spillway: o.spillway, Servers: o.servers, Dir: dir})
	if err != nil {
		return f, fmt.Errorf("%w (%s on %s, whose logs are in %s)", err, l.Name, s.Name, dir)
	}
	return f, os.RemoveAll(dir)
}

// tenantsSections renders the stored medians.
func tenantsSections(repository string) (_ []section, err error) {
	p := &page.Page{}
	if p.Machine, err = readJSON[machine.Machine](filepath.Join(repository, tenantsMachine)); err != nil {
		return nil, err
	}
	if p.Rows, err = result.LoadRows(filepath.Join(repository, tenantsMedians)); err != nil {
		return nil, err
	}
	return []section{{tenantsPage, "results", p.TenantsResults(tenants.Systems())}}, nil
}

func (o *options) writeTenantsTables() error {
	sections, err := tenantsSections(o.source)
	if err != nil {
		return err
	}
	return o.writeSections(sections)
}
