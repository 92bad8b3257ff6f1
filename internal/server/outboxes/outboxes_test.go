package outboxes

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil/promlint"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/store/pgoutbox"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func reporting(status outbox.Status, err error) *Set {
	return &Set{checkers: []checker{{"private-db", func(context.Context) (outbox.Status, error) { return status, err }}}}
}

func TestProblems(t *testing.T) {
	old := outboxdb.Stats{Backlog: 5, OldestAge: stalledAge + time.Second, Rejected: 2}
	for want, set := range map[string]*Set{
		"":                             reporting(outbox.Status{Stats: outboxdb.Stats{Backlog: 5, OldestAge: stalledAge}}, nil),
		"outbox_unavailable 0 status":  reporting(outbox.Status{}, errors.New("refused")),
		"outbox_outdated 0 install":    reporting(outbox.Status{Version: 1}, nil),
		"outbox_unavailable 0 install": reporting(outbox.Status{}, &queue.Error{Kind: queue.KindNotFound}),
		"outbox_stalled 5 status, outbox_rejected 2 rejected": reporting(outbox.Status{Stats: old}, nil),
		"outbox_stopped 5 resume, outbox_rejected 2 rejected": reporting(outbox.Status{Stats: old, Stopped: &outbox.Stopped{Cause: outbox.Copied}}, nil),
	} {
		var problems []string
		for _, p := range set.Problems("") {
			problems = append(problems, fmt.Sprintf("%s %d %s", p.Code, p.Messages, strings.Fields(p.Command)[2]))
		}
		if got := strings.Join(problems, ", "); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestASystemIsHeldUntilTheOutboxesHaveStartedWithIt(t *testing.T) {
	old, next := new(system.System), new(system.System)
	inScope, other := &catalog.Map{Name: "shop.mail", Topic: &record.Topic{}}, &catalog.Map{Name: "other", Topic: &record.Topic{}}
	set := &Set{databases: []*pgoutbox.DB{nil}, prefixes: []string{"shop."}}
	got := []bool{new(Set).Holds(old, inScope), set.Holds(old, inScope), set.Holds(old, other)}
	set.started.Store(&started{sys: old})
	got = append(got, set.Holds(old, inScope), set.Holds(next, inScope))
	if want := []bool{false, true, false, false, true}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPossibleRepeatsAreReportedForADay(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		set := reporting(outbox.Status{Version: pgoutbox.Version, Repeats: outboxdb.Repeats{At: time.Now(), Rows: 7}}, nil)
		if p := set.Problems(""); len(p) != 1 || p[0].Code != "outbox_repeats" || p[0].Messages != 7 || scrape(t, set)["possible_repeats"] != 1 {
			t.Errorf("got %+v and %v", p, scrape(t, set))
		}
		time.Sleep(repeatsLifetime)
		if p := set.Problems(""); len(p) != 0 || scrape(t, set)["possible_repeats"] != 0 {
			t.Errorf("got %+v and %v after a day", p, scrape(t, set))
		}
	})
}

func TestLimitedScopeSeesOnlyThatItsOutboxHasAProblem(t *testing.T) {
	for _, c := range []struct {
		prefixes string
		scope    record.Scope
		want     int
	}{{"", "a.", 1}, {"a. b.", "b.", 1}, {"a.x.", "a.", 1}, {"a.", "b. a.x.", 1}, {"a. b.x.", "b.y. c.", 0}} {
		set := reporting(outbox.Status{Stats: outboxdb.Stats{Rejected: 77, RejectedTopic: "private", RejectedReason: "private"}}, nil)
		set.prefixes = strings.Fields(c.prefixes)
		if got := set.Problems(c.scope); len(got) != c.want || regexp.MustCompile("private|77").MatchString(fmt.Sprint(got)) {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
}

// scrape returns the metrics of a set with one outbox, without the common prefix of their names.
func scrape(t *testing.T, set *Set) map[string]float64 {
	t.Helper()
	registry := prometheus.NewRegistry()
	registry.MustRegister(set)
	families, err := registry.Gather()
	if problems, lintErr := promlint.NewWithMetricFamilies(families).Lint(); err != nil || lintErr != nil || len(problems) > 0 {
		t.Fatal(problems, err, lintErr)
	}
	values := make(map[string]float64)
	for _, f := range families {
		m := f.GetMetric()[0]
		values[strings.TrimPrefix(f.GetName(), "spillway_outbox_")] = m.GetGauge().GetValue() + m.GetCounter().GetValue()
	}
	return values
}

func TestMetricsOfADatabaseThatStopsResponding(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		checks := 0
		set := &Set{checkers: []checker{{"db", func(ctx context.Context) (outbox.Status, error) {
			checks++
			if checks > 1 {
				<-ctx.Done()
			}
			return outbox.Status{Stats: outboxdb.Stats{Backlog: 2, OldestAge: 3 * time.Second, Rejected: 4}, Sent: 5, Duplicates: 1}, ctx.Err()
		}}}}
		for i, want := range []map[string]float64{
			{
				"up": 1, "stopped": 0, "possible_repeats": 0, "backlog_messages": 2, "oldest_message_age_seconds": 3, "rejected_messages": 4,
				"sent_messages_total": 5, "duplicate_messages_total": 1,
			},
			{"up": 0, "sent_messages_total": 5, "duplicate_messages_total": 1},
		} {
			for range 2 {
				if got := scrape(t, set); !maps.Equal(got, want) || checks != i+1 {
					t.Errorf("got %v after %d checks, want %v after %d", got, checks, want, i+1)
				}
			}
			time.Sleep(checkLifetime)
		}
	})
}

func TestNamedMetricsAreExported(t *testing.T) {
	exported := slices.Collect(maps.Keys(scrape(t, reporting(outbox.Status{}, nil))))
	for _, file := range []string{"reference/metrics.md", "alerts.yml"} {
		text, err := os.ReadFile("../../../docs/" + file)
		names := regexp.MustCompile(`spillway_outbox_(\w+)`).FindAllStringSubmatch(string(text), -1)
		if len(names) == 0 {
			t.Fatalf("%s names no metrics: %v", file, err)
		}
		for _, name := range names {
			if !slices.Contains(exported, name[1]) {
				t.Errorf("%s names %s, which is not exported", file, name[0])
			}
		}
	}
}
