//go:build postgres

package plateau

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/tests/support/servers"
)

const (
	// warmUpRounds covers the week for which the compactor keeps its tombstones, and the retention before that.
	warmUpRounds = int(9 * 24 * time.Hour / roundTime)
	// minPhaseRounds is the minimum length of each of the two phases that are compared.
	minPhaseRounds = 16
	// maxGrowth is the factor by which a measurement may grow from one phase to the next. Growth in proportion to the
	// load would give at least 1.36. slack is added for tables that are nearly empty.
	maxGrowth            = 1.15
	slackRows, slackSize = 20, 256 << 10
	// minThroughput is the share of the first phase's throughput that the second must reach.
	minThroughput = 0.8
	// minDuration lets each phase of a long run average over several runs of autovacuum, which are a minute apart.
	minDuration = 15 * time.Minute
)

// TestPlateau runs a warm-up and then two phases, and compares the phases' average table sizes.
//
// With SPILLWAY_SOAK, a duration, each of the three parts lasts a third of it, and the test also compares the throughput
// and the pages that PostgreSQL accesses for each message. The latter does not depend on how busy the machine is. Without
// SPILLWAY_SOAK the test takes seconds, which is too short for autovacuum, so it runs VACUUM itself.
func TestPlateau(t *testing.T) {
	duration, err := time.ParseDuration(cmp.Or(os.Getenv("SPILLWAY_SOAK"), "0"))
	if err != nil {
		t.Fatalf("SPILLWAY_SOAK: %v", err)
	}
	if duration != 0 && duration < minDuration {
		t.Fatalf("SPILLWAY_SOAK must be at least %v, because table sizes rise and fall with autovacuum", minDuration)
	}
	url := servers.Postgres(t, "shared_buffers=128MB").URL()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close(t.Context()) }()
	s := &soak{deployment: newDeployment(t, url), conn: conn, duration: duration}

	s.run("warm-up", warmUpRounds)
	first, second := s.run("first phase", minPhaseRounds), s.run("second phase", minPhaseRounds)

	for name := range second.tables {
		before, after := first.average(name), second.average(name)
		if after.rows > before.rows*maxGrowth+slackRows || after.bytes > before.bytes*maxGrowth+slackSize {
			t.Errorf("the table %s grew from %v to %v", name, before, after)
		}
	}
	for _, name := range []string{"records", "objects", "chunks"} {
		if second.average(name).rows == 0 {
			t.Errorf("the load did not use the table %s", name)
		}
	}
	if duration > 0 && second.throughput() < first.throughput()*minThroughput {
		t.Errorf("the throughput fell from %.0f to %.0f messages/s", first.throughput(), second.throughput())
	}
	if duration > 0 && second.pagesPerMessage() > first.pagesPerMessage()*maxGrowth {
		t.Errorf("the page accesses for each message rose from %.1f to %.1f", first.pagesPerMessage(), second.pagesPerMessage())
	}
	s.fsck()
}

type soak struct {
	*deployment
	conn *pgx.Conn
	// duration is the length of a long run, or 0.
	duration time.Duration
	// pages is the number of page accesses up to the previous sample.
	pages int64
}

// run runs one part of the test. It logs the averages of every minute, and of the whole part.
func (s *soak) run(name string, minRounds int) *period {
	// A sample covers sampleRounds rounds. A long run has larger rounds, so that the load outweighs the waits between rounds.
	const sampleRounds = 4
	units := 1
	if s.duration > 0 {
		units = 16
	}
	whole, minute := newPeriod(), newPeriod()
	for rounds := 0; rounds < minRounds || whole.elapsed < s.duration/3; rounds += sampleRounds {
		start, messages := time.Now(), 0
		for range sampleRounds {
			messages += s.round(units)
		}
		elapsed, pages, tables := time.Since(start), s.measurePages(), s.measureTables()
		whole.add(messages, pages, elapsed, tables)
		minute.add(messages, pages, elapsed, tables)
		if minute.elapsed >= time.Minute {
			s.t.Logf("%s, day %d: %v", name, time.Duration(s.shift.Load())/(24*time.Hour), minute)
			minute = newPeriod()
		}
		if s.duration == 0 {
			if _, err := s.conn.Exec(s.t.Context(), `VACUUM spillway.records, spillway.objects, spillway.chunks`); err != nil {
				s.t.Fatal(err)
			}
		}
	}
	s.t.Logf("%s in total, %v: %v", name, whole.elapsed.Round(time.Second), whole)
	return whole
}

// measurePages returns the number of pages that PostgreSQL has accessed since the previous call, in memory or on disk.
func (s *soak) measurePages() int64 {
	const query = `SELECT blks_hit + blks_read FROM pg_stat_database WHERE datname = current_database()`
	before := s.pages
	if err := s.conn.QueryRow(s.t.Context(), query).Scan(&s.pages); err != nil {
		s.t.Fatal(err)
	}
	return s.pages - before
}

// tableSize is the number of live rows, and the bytes on disk including indexes and dead rows.
type tableSize struct{ rows, bytes float64 }

func (s tableSize) String() string { return fmt.Sprintf("%.0f rows in %.1f MB", s.rows, s.bytes/1e6) }

func (s *soak) measureTables() map[string]tableSize {
	rows, _ := s.conn.Query(s.t.Context(), `SELECT tablename FROM pg_tables WHERE schemaname = 'spillway'`) // rows has the error
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		s.t.Fatal(err)
	}
	sizes := make(map[string]tableSize)
	for _, name := range names {
		var size tableSize
		query := fmt.Sprintf(`SELECT count(*), pg_total_relation_size('spillway.%[1]s') FROM spillway.%[1]s`, name)
		if err := s.conn.QueryRow(s.t.Context(), query).Scan(&size.rows, &size.bytes); err != nil {
			s.t.Fatal(err)
		}
		sizes[name] = size
	}
	return sizes
}

// period holds the sums of consecutive samples.
type period struct {
	samples, messages int
	pages             int64
	elapsed           time.Duration
	tables            map[string]tableSize
}

func newPeriod() *period { return &period{tables: make(map[string]tableSize)} }

func (p *period) add(messages int, pages int64, elapsed time.Duration, tables map[string]tableSize) {
	p.samples++
	p.messages += messages
	p.pages += pages
	p.elapsed += elapsed
	for name, size := range tables {
		p.tables[name] = tableSize{p.tables[name].rows + size.rows, p.tables[name].bytes + size.bytes}
	}
}

func (p *period) throughput() float64 { return float64(p.messages) / p.elapsed.Seconds() }

func (p *period) pagesPerMessage() float64 { return float64(p.pages) / float64(p.messages) }

func (p *period) average(table string) tableSize {
	return tableSize{p.tables[table].rows / float64(p.samples), p.tables[table].bytes / float64(p.samples)}
}

func (p *period) String() string {
	parts := []string{fmt.Sprintf("%.0f messages/s, %.1f pages each", p.throughput(), p.pagesPerMessage())}
	for _, name := range slices.Sorted(maps.Keys(p.tables)) {
		parts = append(parts, fmt.Sprintf("%s %v", name, p.average(name)))
	}
	return strings.Join(parts, "; ")
}
