package command

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/jobqueues"
	"github.com/spillway-mq/spillway/bench/internal/machine"
	"github.com/spillway-mq/spillway/bench/internal/page"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/result"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

const (
	jobsMedians = resultsDir + "jobs-medians.jsonl"
	jobsMachine = resultsDir + "jobs-machine.json"
	// minJobsRounds is the fewest rounds behind a published figure.
	minJobsRounds = 3
)

// runJobs compares the SDKs with BullMQ and Celery, and prints the results. After a full run, it also stores the medians and
// writes the tables in the documents.
func (o *options) runJobs(ctx context.Context) error {
	if o.kept {
		return o.writeJobsTables()
	}
	p, err := o.measureJobs(ctx)
	if err != nil {
		return err
	}
	_, _ = fmt.Fprint(o.stdout, "\n", p.JobsResults())
	if o.peers != "" || o.scale != 1 || o.pairs < minJobsRounds {
		return nil
	}
	if err := result.SaveRows(filepath.Join(o.source, jobsMedians), p.Rows); err != nil {
		return err
	}
	if err := writeJSON(filepath.Join(o.source, jobsMachine), p.Machine); err != nil {
		return err
	}
	return o.writeJobsTables()
}

// prepareDrivers makes the paths absolute, describes the machine, and creates a folder for drivers, which the caller must remove.
func (o *options) prepareDrivers() (m machine.Machine, dir string, err error) {
	for _, path := range []*string{&o.spillway, &o.tools, &o.servers, &o.out, &o.source} {
		if *path, err = filepath.Abs(*path); err != nil {
			return m, "", err
		}
	}
	if err := os.MkdirAll(o.out, 0o750); err != nil {
		return m, "", err
	}
	if m, err = machine.Describe(o.out, o.commit, time.Now()); err != nil {
		return m, "", err
	}
	dir, err = os.MkdirTemp(o.out, "drivers-")
	return m, dir, err
}

func (o *options) measureJobs(ctx context.Context) (*page.Page, error) {
	systems, err := choose(o.peers, jobqueues.Systems(), func(s *jobqueues.System) string { return s.Name }, func(*jobqueues.System) bool { return false })
	if err != nil {
		return nil, err
	}
	m, dir, err := o.prepareDrivers()
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	drivers, err := jobqueues.BuildDrivers(ctx, sdkworker.Checkout(o.source), o.tools, dir)
	if err != nil {
		return nil, err
	}
	var runs []result.Run
	for round := range o.pairs {
		for _, s := range inRound(systems, round) {
			measured, err := o.runJobQueue(ctx, drivers, &s, round)
			if err != nil {
				return nil, err
			}
			runs = append(runs, measured...)
		}
	}
	return &page.Page{Machine: m, Rows: jobqueues.Medians(runs, o.scale)}, nil
}

// inRound returns the systems in the order of a round. Every other round is reversed. Unlike a rotation, that keeps the systems of a
// pair close in time.
func inRound[T any](systems []T, round int) []T {
	systems = slices.Clone(systems)
	if round%2 == 1 {
		slices.Reverse(systems)
	}
	return systems
}

func (o *options) runJobQueue(ctx context.Context, drivers *driver.Programs, system *jobqueues.System, round int) ([]result.Run, error) {
	dir, err := os.MkdirTemp(o.out, system.Name+"-")
	if err != nil {
		return nil, err
	}
	runs, err := jobqueues.Run(ctx, drivers, system, peer.StartOptions{Spillway: o.spillway, Servers: o.servers, Dir: dir}, o.scale)
	if err != nil {
		return nil, fmt.Errorf("%s, whose logs are in %s: %w", system.Name, dir, err)
	}
	line := fmt.Sprintf("round %d, %-20s", round+1, system.Name)
	for i := range runs {
		r := &runs[i]
		r.Round = round
		line += fmt.Sprintf("  %s %.0f/s", r.Workload, r.Out)
	}
	_, _ = fmt.Fprintln(o.stdout, line)
	return runs, os.RemoveAll(dir)
}

// jobsSections renders the stored medians.
func jobsSections(repository string) (_ []section, err error) {
	p := &page.Page{}
	if p.Machine, err = readJSON[machine.Machine](filepath.Join(repository, jobsMachine)); err != nil {
		return nil, err
	}
	if p.Rows, err = result.LoadRows(filepath.Join(repository, jobsMedians)); err != nil {
		return nil, err
	}
	return []section{
		{resultsDir + "jobs.md", "results", p.JobsResults()}, {summaryPage, "job queues", p.JobsSummary()}, {readmeFile, "speed of jobs", p.JobsHeadline()},
	}, nil
}

func (o *options) writeJobsTables() error {
	sections, err := jobsSections(o.source)
	if err != nil {
		return err
	}
	return o.writeSections(sections)
}

func (o *options) writeSections(sections []section) error {
	for _, part := range sections {
		if err := replaceSection(filepath.Join(o.source, part.page), part.name, part.text); err != nil {
			return err
		}
	}
	return nil
}
