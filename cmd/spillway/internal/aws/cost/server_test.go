package cost_test

import (
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/cost"
)

const interval = 100 * time.Millisecond

// singleMessages is a server's workload of plain single messages of 1 KB.
func singleMessages(rate float64, commitInterval time.Duration) cost.Workload {
	w := workload(1, 1000)
	w.Rate, w.Server, w.CommitInterval = rate, true, commitInterval
	return w
}

func serverBill(t *testing.T, w cost.Workload) *cost.ServerBill {
	t.Helper()
	if err := w.Check(); err != nil {
		t.Fatal(err)
	}
	b, err := estimator.OfServer(t.Context(), w)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// sum adds up the lines whose names contain one of the given texts.
func sum(s cost.Section, texts ...string) (total float64) {
	for _, line := range s.Lines {
		for _, text := range texts {
			if strings.Contains(line.Name, text) {
				total += line.PerMillion
			}
		}
	}
	return total
}

// The limit holds both for the model and for the requests that are metered with real timers and long polls.
func TestServerCostsAtMost15CentsPerMillion(t *testing.T) {
	t.Parallel()
	b := serverBill(t, singleMessages(1000, interval))
	actual := compareWithRealPacing(t, b)
	others := b.Requests.PerMillion - sum(b.Requests, "produce and consume")
	if worst := max(b.Requests.PerMillion, actual.PerMillion+others); worst > 0.15 {
		t.Errorf("store requests cost $%.3f a million, want at most $0.15: %+v\n%s", worst, b.Requests, actual.Usage.Meter)
	}
}

func TestFourProcessesCostAtMostHalfMoreThanOne_Slow(t *testing.T) {
	t.Parallel()
	const period = 7 * time.Second
	w := singleMessages(1000, interval)
	one := cost.RunProcesses(t, w, true, period).PerMillion
	w.Processes = 4
	owned := cost.RunProcesses(t, w, true, period)
	competing := cost.RunProcesses(t, w, false, period).PerMillion
	t.Logf("dollars per million: %.3f on one process; on four, %.3f with ownership and %.3f without", one, owned.PerMillion, competing)
	if owned.PerMillion > 1.5*one {
		t.Errorf("four processes cost %.2f times as much as one, want at most 1.5\n%s", owned.PerMillion/one, owned.Usage.Meter)
	}
	if competing < 3*one {
		t.Error("the processes do not compete without ownership, so the load is not spread over them")
	}
	b := serverBill(t, w)
	model := sum(b.Requests, "produce and consume", "idle long polls", "heartbeats")
	if !b.Owned || math.Abs(model-owned.PerMillion) > 0.1*owned.PerMillion {
		t.Errorf("the model has $%.3f and Owned = %t, want owners and a cost within 10%%", model, b.Owned)
	}
}

func TestServerModelMatchesRealPacing(t *testing.T) {
	for _, w := range []cost.Workload{singleMessages(10, interval), singleMessages(100, interval), singleMessages(100, 0)} {
		t.Run(fmt.Sprintf("%g a second, interval %s", w.Rate, w.CommitInterval), func(t *testing.T) {
			t.Parallel()
			compareWithRealPacing(t, serverBill(t, w))
		})
	}
}

func compareWithRealPacing(t *testing.T, b *cost.ServerBill) cost.RealRun {
	t.Helper()
	actual := cost.RunWithRealPacing(t, b.Workload, b.Usage.Messages)
	within := func(what string, model, measured float64) {
		t.Helper()
		t.Logf("%s: %.4g in the model, %.4g with real pacing", what, model, measured)
		if math.Abs(model-measured) > 0.05*measured {
			t.Errorf("%s: the model is off by more than 5%%\nmodel:\n%s\nreal pacing:\n%s", what, b.Usage.Server.Meter, actual.Usage.Meter)
		}
	}
	within("commits", float64(b.Usage.Server.Meter.Ops("append")), float64(actual.Usage.Meter.Ops("append")))
	within("dollars per million", sum(b.Requests, "produce and consume", "idle long polls"), actual.PerMillion)
	if actual.AskedToScale {
		t.Error("a producer asked for more segments, each of which would add its own commits")
	}
	return actual
}

// A message after a quiet time is committed at once, so the interval changes nothing at a low rate.
func TestQuietServerCommitsEachMessage(t *testing.T) {
	w := singleMessages(0.001, interval)
	w.Size = 100_000 // for a short run
	b := serverBill(t, w)
	near(t, "messages per commit", b.CommitMessages, 1)
	near(t, "S3 puts", sum(b.Requests, "S3 puts"), 5)
	near(t, "the smallest task", b.Process.Monthly, 730*(0.25*0.03238+0.5*0.00356))
	if got := sum(b.Requests, "background tasks") * w.Rate * secondsPerMonth / 1e6; got < 0.05 || got > 0.5 {
		t.Errorf("the background tasks cost $%.3f a month, want two lease renewals and a few reads per minute", got)
	}
}

func TestServerWorkloads_Slow(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*cost.Workload)
		// perCommit is about the number of messages per head update.
		perCommit float64
	}{
		"batches":          {func(w *cost.Workload) { w.Batch, w.Rate = 10, 1000 }, 100},
		"subscriptions":    {func(w *cost.Workload) { w.Groups = 3 }, 10},
		"no subscriptions": {func(w *cost.Workload) { w.Groups = 0 }, 10},
		"segments":         {func(w *cost.Workload) { w.Batch, w.Rate, w.Segments, w.Keyed = 4, 400, 2, true }, 20},
		"SQS":              {func(w *cost.Workload) { w.API, w.Keep = cost.SQS, cost.QueueKeep }, 10},
		"by reference":     {func(w *cost.Workload) { w.Size, w.Rate = 2_000_000, 10 }, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := singleMessages(100, interval)
			w.Size = 10_000 // for a short run
			c.change(&w)
			b := serverBill(t, w)
			if math.Abs(b.CommitMessages-c.perCommit) > 0.15*c.perCommit {
				t.Errorf("%.1f messages per commit, want about %g", b.CommitMessages, c.perCommit)
			}
			again, err := new(cost.Estimator).OfServer(t.Context(), w)
			if err != nil {
				t.Fatal(err)
			}
			if !reflect.DeepEqual(again.Requests, b.Requests) {
				t.Errorf("a second run costs %+v, the first %+v", again.Requests, b.Requests)
			}
		})
	}
}
