package fleet

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// fakeDatabase also holds the monitor's log.
type fakeDatabase struct {
	mu       sync.Mutex
	status   postgres.Status
	err      error
	readings int
	log      bytes.Buffer
}

func (d *fakeDatabase) Inspect(context.Context) (postgres.Status, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.readings++
	return d.status, d.err
}

func (d *fakeDatabase) Ready() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.err
}

func (d *fakeDatabase) Stats() postgres.Stats {
	return postgres.Stats{
		Commits: 2, Restarts: 3, Failures: 4, Connections: 6, InUse: 5, MaxConnections: 7,
		AllowedConnections: 21, Refusals: 22, DiskFull: 23, CannotConnect: true, ClockOffset: -24 * time.Second,
	}
}

// change lets the monitor take two readings of a new state, and returns what it has logged since the last change.
func (d *fakeDatabase) change(status postgres.Status, err error) string {
	d.mu.Lock()
	d.status, d.err = status, err
	d.mu.Unlock()
	time.Sleep(2 * inspectInterval)
	synctest.Wait()
	defer d.log.Reset()
	return d.log.String()
}

func TestMonitorWarnsOnceWheneverReplicationIsNotSynchronous(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		db := new(fakeDatabase)
		defer startMonitor(t.Context(), db, slog.New(slog.NewTextHandler(&db.log, nil))).close()
		const warning = `level=WARN msg="PostgreSQL has no synchronous standby`
		for i, step := range []struct {
			standbys string
			err      error
			want     string
		}{
			{want: warning},
			{err: errors.New("outage")},
			{},
			{standbys: "*", want: `level=INFO msg="PostgreSQL now has a synchronous standby`},
			{err: errors.New("outage")},
			{want: warning},
		} {
			got := db.change(postgres.Status{SynchronousStandbyNames: step.standbys}, step.err)
			if !strings.Contains(got, step.want) || strings.Count(got, "\n") != min(len(step.want), 1) {
				t.Errorf("step %d: got the log %q, want %q", i, got, step.want)
			}
		}
	})
}

func TestMonitorExportsTheLastReading(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		db := &fakeDatabase{status: postgres.Status{SynchronousStandbyNames: "*", Standbys: 8, Bytes: 10}}
		db.status.VacuumHolders = []postgres.VacuumHolder{{Age: 9 * time.Second, HasAge: true}}
		m := startMonitor(t.Context(), db, slog.New(slog.DiscardHandler))
		defer m.close()
		registry := prometheus.NewRegistry()
		registry.MustRegister(m)
		check := func(want map[string]float64) {
			t.Helper()
			families, err := registry.Gather()
			if err != nil || len(families) != len(want) {
				t.Fatalf("got %d metrics, %v, want %d", len(families), err, len(want))
			}
			for _, f := range families {
				got := f.GetMetric()[0].GetGauge().GetValue() + f.GetMetric()[0].GetCounter().GetValue()
				if value, ok := want[strings.TrimPrefix(f.GetName(), "spillway_postgres_")]; !ok || got != value {
					t.Errorf("%s is %v, want %v", f.GetName(), got, value)
				}
			}
		}
		want := map[string]float64{
			"up": 1, "commits_total": 2, "restarts_total": 3, "failures_total": 4,
			"pool_connections_in_use": 5, "pool_connections": 6, "pool_max_connections": 7,
			"pool_allowed_connections": 21, "refused_connections_total": 22, "disk_full_failures_total": 23,
			"can_connect": 0, "clock_offset_seconds": -24,
			"synchronous_replication": 1, "standbys": 8, "oldest_snapshot_age_seconds": 9, "database_bytes": 10,
		}
		check(want)
		if db.readings != 1 {
			t.Errorf("got %d readings, want only the one at the start", db.readings)
		}
		db.change(postgres.Status{}, errors.New("outage"))
		for _, name := range []string{"synchronous_replication", "standbys", "oldest_snapshot_age_seconds", "database_bytes"} {
			delete(want, name)
		}
		want["up"] = 0
		check(want)
	})
}

// The manual names only metrics that exist, and they follow Prometheus conventions.
func TestNamedMetricsAreExported(t *testing.T) {
	db := &fakeDatabase{status: postgres.Status{VacuumHolders: []postgres.VacuumHolder{{Age: time.Hour, HasAge: true}}}}
	m := startMonitor(t.Context(), db, slog.New(slog.DiscardHandler))
	defer m.close()
	registry := prometheus.NewRegistry()
	registry.MustRegister(withBucket{m, new(bucketMonitor)})
	families, err := registry.Gather()
	if problems, lintErr := promlint.NewWithMetricFamilies(families).Lint(); err != nil || lintErr != nil || len(problems) > 0 {
		t.Fatal(problems, err, lintErr)
	}
	exported := make(map[string]bool)
	for _, f := range families {
		exported[f.GetName()] = true
	}
	for _, file := range []string{"reference/metrics.md", "alerts.yml", "grafana.json"} {
		text, err := os.ReadFile("../../../docs/" + file)
		names := regexp.MustCompile(`spillway_(postgres|bucket)_\w*[a-z]\b`).FindAllString(string(text), -1)
		if len(names) == 0 {
			t.Fatalf("%s names no metrics: %v", file, err)
		}
		for _, name := range names {
			if !exported[name] {
				t.Errorf("%s names %s, which is not exported", file, name)
			}
		}
	}
}
