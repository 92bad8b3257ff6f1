package lossreport_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/monitor/lossreport"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// deployment is three servers on a database with a bucket.
type deployment struct {
	t        *testing.T
	ids      *queue.IDs
	records  *memmeta.Store
	objects  *memblob.Store
	timeline uint32
	servers  [3]struct {
		*system.System
		reporter *lossreport.Reporter
		journal  *lossreport.Journal
	}
}

func deploy(t *testing.T, names ...string) *deployment {
	t.Helper()
	d := &deployment{t: t, ids: seed.IDs(t)}
	d.objects = memblob.New(t, time.Now, memblob.Options{IDs: d.ids})
	for i := range d.servers {
		d.servers[i].reporter = lossreport.New(d.ids, time.Now, slog.New(slog.DiscardHandler))
	}
	d.promote(memmeta.New(t))
	for _, name := range names {
		d.create(name)
	}
	return d
}

func (d *deployment) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *deployment) promote(standby *memmeta.Store) {
	d.records = standby
	d.timeline++
	id := primary.ID{Timeline: d.timeline, Started: int64(d.timeline)}
	for i := range d.servers {
		s := &d.servers[i]
		s.journal = s.reporter.NewJournal(id)
		s.System = system.New(system.Deps{
			Meta: meta.Observe(standby, s.journal.Listener()), Blob: d.objects, IDs: d.ids, Primary: id, Acknowledged: s.journal.Acknowledged,
		})
	}
}

func (d *deployment) create(name string) {
	d.t.Helper()
	config := topics.Defaults()
	config.Delays = record.DelaysAllowed
	_, _, err := d.servers[0].Topics.Create(d.t.Context(), name, config)
	d.must(err)
}

func (d *deployment) send(server int, topic string, messages ...produce.Message) produce.Run {
	d.t.Helper()
	result, err := d.servers[server].Produce.Produce(d.t.Context(), produce.Request{Topic: topic, Messages: messages})
	d.must(err)
	d.must(result.Runs[0].Err)
	return result.Runs[0]
}

// check lets each server compare its journals for some seconds.
func (d *deployment) check(records meta.Store) {
	for _, s := range d.servers {
		ctx, cancel := context.WithTimeout(d.t.Context(), 5*time.Second)
		s.reporter.Run(ctx, s.journal, lossreport.Stores{Meta: records, Blob: d.objects})
		cancel()
	}
}

func (d *deployment) wantLosses(server int, scope record.Scope, want string) {
	d.t.Helper()
	var got []string
	for _, loss := range d.servers[server].reporter.Losses(d.t.Context(), d.records, scope) {
		got = append(got, fmt.Sprint(loss.Topic, "=", loss.Messages))
	}
	if strings.Join(got, " ") != want {
		d.t.Errorf("server %d: got the losses %q, want %q", server, got, want)
	}
}

func (d *deployment) problems() []wire.Problem {
	return d.servers[2].reporter.Problems(d.t.Context(), d.records, "")
}

var plain = produce.Message{Body: []byte("x")}

func TestEveryServerReportsTheLostIDsAndTimes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t, "orders", "intact")
		d.send(0, "intact", plain)
		for i := range 100 {
			d.send(i%2, "orders", plain)
			time.Sleep(time.Second)
		}
		standby := d.records.Clone()
		first := d.send(0, "orders", plain, plain)
		time.Sleep(3 * time.Second)
		d.send(1, "orders", plain)
		last := d.send(0, "orders", plain)
		d.create("new")
		d.send(1, "new", plain)

		d.promote(standby)
		d.send(2, "orders", slices.Repeat([]produce.Message{plain}, 10)...) // takes all the lost IDs
		d.check(d.records)
		for server := range d.servers {
			d.wantLosses(server, "", "orders=4 new=1")
		}
		d.wantLosses(2, record.NewScope([]string{"ne"}), "new=1")
		// Server 1 knows only that the loss began after its previous message.
		want := fmt.Sprintf("between %s and %s: %s to %s.", first.Created.Add(-time.Second), last.Created, first.ID, last.ID)
		if p := d.problems()[0]; !strings.HasSuffix(p.Cause, want) || p.Severity != wire.SeverityError {
			t.Errorf("got %+v, want an error that ends with %q", p, want)
		}
		time.Sleep(2 * time.Hour)
		if p := d.problems()[0]; p.Severity != wire.SeverityWarning {
			t.Errorf("got %+v after two hours, want a warning", p)
		}
		time.Sleep(22 * time.Hour)
		d.wantLosses(0, "", "")
	})
}

func TestLostDelayedMessagesAreToldFromFinishedOnes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t, "jobs", "large", "orders")
		delayed := func(size int, delay time.Duration) produce.Message {
			return produce.Message{Body: make([]byte, size), Delay: delay, HasDelay: true}
		}
		d.send(0, "jobs", delayed(1, 10*time.Minute))
		d.send(0, "jobs", delayed(1, time.Second))
		d.send(0, "large", delayed(20_000, time.Second))
		d.must(d.servers[0].Delay.Cancel(t.Context(), "jobs", *d.send(0, "jobs", delayed(1, 10*time.Minute)).Delayed, ""))
		time.Sleep(time.Minute)
		if promoted, _, err := delaytest.PromoteAll(t.Context(), d.servers[0].Delay); promoted != 2 {
			t.Fatalf("promoted %d messages, want 2: %v", promoted, err)
		}
		standby := d.records.Clone()
		lost := d.send(0, "jobs", delayed(1, 10*time.Minute), delayed(1, 10*time.Minute))
		d.send(0, "orders", plain)
		time.Sleep(time.Minute)
		d.send(0, "large", delayed(20_000, 10*time.Minute)) // its body survives in the bucket

		d.promote(standby)
		d.check(d.records)
		d.wantLosses(2, "", "jobs=2 large=1 orders=1")
		if p := d.problems()[0]; !strings.Contains(p.Cause, lost.Delayed.String()) {
			t.Errorf("got %q, want the ID %s", p.Cause, lost.Delayed)
		}
	})
}

func TestTwoFailoversLoseTheSameIDAndTheFirstReport(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t, "orders")
		var lost produce.Run
		for _, standby := range []*memmeta.Store{d.records.Clone(), d.records.Clone()} {
			lost = d.send(0, "orders", plain)
			d.promote(standby)
			d.check(d.records)
		}
		d.wantLosses(2, "", "orders=2")
		if p, want := d.problems()[0], fmt.Sprintf(": %s.", lost.ID); !strings.HasSuffix(p.Cause, want) || !strings.Contains(p.Action, "spillway takeover") {
			t.Errorf("got %+v, want a cause that ends with %q, and the advice to take over", p, want)
		}
	})
}

func TestDeletedTopicsAndDamagedHeadsAreNoLoss(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t, "deleted", "damaged", "orders")
		deleted := d.send(0, "deleted", plain)
		time.Sleep(queue.GracePeriod)
		_, err := d.records.Apply(t.Context(), meta.Delete{Key: record.HeadKey(deleted.ID.Segment), If: meta.Any()})
		d.must(err)
		damaged := d.send(0, "damaged", plain)
		standby := d.records.Clone()
		standby.Damage(record.HeadKey(damaged.ID.Segment))
		d.send(0, "orders", plain)
		d.promote(standby)
		d.check(d.records)
		d.wantLosses(2, "", "orders=1")
	})
}

func TestManyTopicsAreSummarized(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t)
		standby := d.records.Clone()
		for i := range 250 {
			name := fmt.Sprint("topic-", i)
			d.create(name)
			d.send(0, name, plain)
		}
		d.promote(standby)
		d.check(d.records)
		if problems := d.problems(); len(problems) != 51 || problems[50].Messages != 200 {
			t.Errorf("got %d problems, want 50 and one for the other 200 messages", len(problems))
		}
	})
}

func TestReportSurvivesAFaultAtEachCall(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		faketime.Test(t, func(t *testing.T) {
			d := deploy(t, "orders")
			standby := d.records.Clone()
			d.send(0, "orders", plain)
			d.send(0, "orders", produce.Message{Body: []byte("x"), Delay: time.Minute, HasDelay: true})
			d.promote(standby)
			d.check(fault.Meta(d.records, plan))
			d.wantLosses(2, "", "orders=2")
		})
	}, fault.FailBefore, fault.FailAfter)
}

// After two failovers in a row, the run of the newest primary may start first. The one before it must still stop in time.
func TestWaitingRunEndsWithItsContext(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := deploy(t)
		d.promote(d.records)
		replaced := d.servers[0].journal
		d.promote(d.records)
		s := d.servers[0]
		stores := lossreport.Stores{Meta: d.records, Blob: d.objects}
		go s.reporter.Run(t.Context(), s.journal, stores)
		time.Sleep(time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		s.reporter.Run(ctx, replaced, stores)
		if took := time.Since(start); took != time.Second {
			t.Errorf("the run returned after %v, want 1s", took)
		}
	})
}
