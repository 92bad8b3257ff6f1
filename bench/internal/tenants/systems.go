package tenants

import (
	"context"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/spillway-mq/spillway/bench/internal/driver"
	"github.com/spillway-mq/spillway/bench/internal/peer"
	"github.com/spillway-mq/spillway/bench/internal/systems/postgres"
	"github.com/spillway-mq/spillway/bench/internal/systems/spillway"
	"github.com/spillway-mq/spillway/tests/support/sdkworker"
)

// System is a job queue in one configuration.
type System struct {
	Name string
	// Base names the system that this one is compared with, if any.
	Base     string
	Settings string
	// Spillway is the path of a second build, which replaces the program under test.
	Spillway string
	// Folder selects a data folder instead of PostgreSQL. Unlimited removes the load's limit and order.
	Folder, Unlimited bool
	// Tuning replaces the best known settings of pg-boss and DBOS.
	Tuning Tuning

	product string
	// driver is a file in the folder drivers. rival is the folder of tools/peers with its packages, unless it is Spillway.
	driver, rival string
}

// Tuning has the settings whose best value depends on the load. A zero selects the best known value.
type Tuning struct {
	// Loops is the number of pg-boss's fetch loops, which share a worker's handlers.
	Loops int
	// Partitions is the number of DBOS's partitions for each tenant, which share its limit.
	Partitions int
}

// Systems returns the published systems. Those that are compared are close together.
func Systems() []System {
	typescript := System{
		Name: "spillway-typescript", product: "Spillway, TypeScript", driver: "with_spillway.ts",
		Settings: "`max_in_flight_per_key`; the worker's `concurrency`",
	}
	python := System{
		Name: "spillway-python", product: "Spillway, Python", driver: "with_spillway.py",
		Settings: "`max_in_flight_per_key`; the worker's `concurrency`, with threads",
	}
	pgBoss := System{
		Name: "pg-boss", Base: typescript.Name, product: "pg-boss", driver: "with_pg_boss.ts", rival: "pg-boss",
		Settings: "`groupConcurrency`; LISTEN/NOTIFY; `burstWhenBatchFull`; polling at the minimum of 0.5 s; 16 connections; " +
			"one fetch loop for a backlog, and four for steady submits; a batch's jobs run concurrently",
	}
	dbos := System{
		Name: "dbos", Base: python.Name, product: "DBOS", driver: "with_dbos.py", rival: "dbos",
		Settings: "two partitions for each tenant with a `partition_concurrency` of 1; `worker_concurrency`, with threads; " +
			"polling every 10 ms; 20 connections without pre-ping; a workflow without steps",
	}
	unlimited := func(s System) System {
		s.Name, s.Base, s.Settings, s.Unlimited = s.Name+"-unlimited", s.Name, "", true
		return s
	}
	onFolder := func(s System) System {
		s.Name, s.Base, s.Settings, s.Folder = s.Name+"-folder", s.Name, "", true
		return s
	}
	return []System{onFolder(typescript), unlimited(typescript), typescript, pgBoss, dbos, python, unlimited(python), onFolder(python)}
}

// IsSpillway distinguishes Spillway's configurations from its rivals.
func (s *System) IsSpillway() bool { return s.rival == "" }

// Title labels the system's row in a table.
func (s *System) Title() string {
	title := s.product
	if s.Folder {
		title += ", on a data folder"
	}
	if s.Unlimited {
		title += ", without a limit"
	}
	if s.Spillway != "" {
		title += ", the other build"
	}
	return title
}

// Accepts reports a load that the system cannot run.
func (s *System) Accepts(l Load) error {
	if l.Ordered && !s.IsSpillway() {
		return fmt.Errorf("the driver of %s has no ordered mode: choose Spillway with --peers", s.Name)
	}
	if n := s.Tuning.Partitions; n < 0 || n > 0 && l.Limit%n != 0 {
		return fmt.Errorf("--partitions must divide the limit of %d", l.Limit)
	}
	if n := s.Tuning.Loops; n < 0 || n > l.Handlers {
		return fmt.Errorf("--loops must be between 1 and the %d handlers", l.Handlers)
	}
	return l.Validate()
}

// tuned completes the tuning for a load.
func (s *System) tuned(l Load) Tuning {
	t := s.Tuning
	if t.Loops == 0 {
		// One loop drains fastest, but makes a new job wait for the whole of the running batch.
		t.Loops = 1
		if l.Rate > 0 {
			t.Loops = min(4, l.Handlers)
		}
	}
	if t.Partitions == 0 {
		// DBOS claims from many partitions in one transaction only if each has a limit of one.
		t.Partitions = max(l.Limit, 1)
	}
	return t
}

// start starts an empty server. The rivals have only a database, with the same settings as Spillway's.
func (s *System) start(ctx context.Context, o peer.StartOptions) (*peer.FleetServer, error) {
	if !s.IsSpillway() {
		return postgres.FleetPeer(s.Name, func(_ context.Context, _ peer.StartOptions, url string) (*peer.FleetServer, error) {
			return &peer.FleetServer{URL: url, Stop: func() {}}, nil
		}).Start(ctx, o)
	}
	if s.Spillway != "" {
		o.Spillway = s.Spillway
	}
	onFolder, onPostgres := spillway.FleetPeers()[0], spillway.FleetPeers()[1]
	if s.Folder {
		return onFolder.Start(ctx, o)
	}
	return onPostgres.Start(ctx, o)
}

// BuildDrivers prepares in dir the drivers of the given systems, so that only those need to be installed. tools is the folder of tools/peers.
func BuildDrivers(ctx context.Context, checkout sdkworker.Checkout, tools, dir string, systems []System) (*driver.Programs, error) {
	programs := driver.NewPrograms(checkout, "bench/internal/tenants/drivers", dir)
	programs.UsePython("with_dbos.py", filepath.Join(tools, "dbos"))
	var typescript []string
	for _, s := range systems {
		if filepath.Ext(s.driver) == ".ts" && !slices.Contains(typescript, s.driver) {
			typescript = append(typescript, s.driver)
		}
	}
	if typescript == nil {
		return programs, nil
	}
	err := programs.BuildTypeScript(ctx, filepath.Join(tools, "pg-boss"), append(typescript, "driver.ts")...)
	return programs, err
}
