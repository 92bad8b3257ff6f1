package completion_test

import (
	"encoding/json"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture has the topics jobs, dead, results and done. The subscription "work" of jobs announces its end in done.
type fixture struct {
	*testsys.System
	t    *testing.T
	sent int
}

type setup struct {
	deps  system.Deps
	topic topics.Config
	sub   topics.SubscriptionConfig
}

// simulate runs a test in simulated time, on the profile that testsys.Profile selects unless s has one.
func simulate(t *testing.T, s setup, test func(f *fixture)) {
	if s.deps.Profile == (system.Profile{}) {
		s.deps.Profile = testsys.Profile(t)
	}
	testsys.Simulate(t, s.deps, func(sys *testsys.System) {
		f := &fixture{System: sys, t: sys.T.(*testing.T)}
		f.CreateTopic("jobs", s.topic)
		for _, name := range []string{"dead", "results", "done"} {
			f.CreateTopic(name, topics.Config{})
		}
		s.sub.CompletionTopic, s.sub.DeadLetterTopic, s.sub.MaxDeliveries = "done", "dead", max(s.sub.MaxDeliveries, 1)
		f.Subscribe("jobs", "work", s.sub)
		test(f)
	})
}

func eachProfile(t *testing.T, s setup, test func(f *fixture)) {
	testsys.EachProfile(t, func(t *testing.T) { simulate(t, s, test) })
}

// send sends n jobs that are like template, with distinct keys unless it has one.
func (f *fixture) send(n int, template produce.Message) {
	f.t.Helper()
	messages := make([]produce.Message, n)
	for i := range messages {
		f.sent++
		messages[i] = template
		if template.Key == nil {
			messages[i].Key = fmt.Append(nil, f.sent)
		}
	}
	f.Send("jobs", messages...)
}

// claim claims exactly n jobs, and returns a receipt for each.
func (f *fixture) claim(n int) (receipts []queue.Receipt) {
	f.t.Helper()
	for len(receipts) < n {
		claimed := singleReceipts(f.Claim("jobs", "work", n-len(receipts)))
		if len(claimed) == 0 {
			f.t.Fatalf("claimed %d jobs, want %d", len(receipts), n)
		}
		receipts = append(receipts, claimed...)
	}
	return receipts
}

func singleReceipts(claimed consume.Claimed) (receipts []queue.Receipt) {
	for _, r := range testsys.Receipts(claimed) {
		for off := r.Lo; off < r.Hi; off++ {
			receipts = append(receipts, queue.Receipt{Segment: r.Segment, Claim: r.Claim, Lo: off, Hi: off + 1})
		}
	}
	return receipts
}

func (f *fixture) ack(receipts ...queue.Receipt) {
	f.t.Helper()
	f.Ack("jobs", "work", receipts...)
}

// fail releases jobs, which dead-letters those in their last delivery.
func (f *fixture) fail(receipts ...queue.Receipt) {
	f.t.Helper()
	f.mustAll(f.Consume.Release(f.t.Context(), "jobs", "work", receipts, consume.ReleaseOptions{}))
}

func (f *fixture) mustAll(errs []error, err error) {
	f.t.Helper()
	for _, err := range append(errs, err) {
		f.Must(err)
	}
}

// seal seals the jobs without attempting the announcement.
func (f *fixture) seal() {
	f.t.Helper()
	f.Must(f.Delay.Seal(f.t.Context(), "jobs", false))
}

func (f *fixture) sub() *record.Subscription { return f.Topic("jobs").Subscriptions["work"] }

// lead runs the leader once a minute for the given time.
func (f *fixture) lead(d time.Duration) {
	f.t.Helper()
	for ; d > 0; d -= time.Minute {
		f.Advance(time.Minute)
		f.Must(f.Maintenance.Run(f.t.Context(), maintenance.Options{CheckInterval: time.Minute}))
	}
}

func (f *fixture) wantTotals(want record.Totals) {
	f.t.Helper()
	m := f.Topic("jobs")
	st, err := f.Backlog.Status(f.t.Context(), "jobs", "work")
	f.Must(err)
	round, err := f.Completion.Round(f.t.Context(), m, m.Subscriptions["work"], &st)
	f.Must(err)
	if round.Totals != want {
		f.t.Errorf("got the totals %+v, want %+v", round.Totals, want)
	}
}

// announcements reads the completion topic.
func (f *fixture) announcements() (all []wire.Completion) {
	f.t.Helper()
	page, err := f.LogRead.Records(f.t.Context(), logread.RecordsRequest{Topic: "done", Segment: f.Topic("done").Segments[0].ID, Limit: 100})
	f.Must(err)
	for _, d := range page.Deliveries {
		messages, err := batch.Open(d.Data)
		f.Must(err)
		for range d.Count {
			var rec batch.Record
			var c wire.Completion
			if !messages.Next(&rec) {
				f.t.Fatal(messages.Err())
			}
			f.Must(json.Unmarshal(rec.Body, &c))
			if contentType, _ := rec.Headers.Get(queue.HeaderContentType); contentType != "application/json" {
				f.t.Errorf("got the content type %q", contentType)
			}
			all = append(all, c)
		}
	}
	return all
}

// wantAnnounced checks that the completion topic has exactly one announcement for each round, with the given totals.
func (f *fixture) wantAnnounced(rounds ...record.Totals) {
	f.t.Helper()
	got := f.announcements()
	if len(got) != len(rounds) {
		f.t.Fatalf("got the announcements %+v, want %d", got, len(rounds))
	}
	for i, totals := range rounds {
		want := wire.Completion{
			Topic: "jobs", Subscription: "work", Round: uint64(i + 1), Jobs: totals.Sum(), Totals: wire.Totals(totals), AnnouncedAt: got[i].AnnouncedAt,
		}
		if got[i] != want || got[i].AnnouncedAt == 0 {
			f.t.Errorf("got the announcement %+v, want %+v", got[i], want)
		}
	}
}

// wantEnd checks that a claim finds the end.
func (f *fixture) wantEnd() {
	f.t.Helper()
	claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: "jobs", Subscription: "work", Wait: 5 * time.Second})
	if err != nil || !claimed.End {
		f.t.Fatalf("got %+v and %v, want the end", claimed, err)
	}
}

func (f *fixture) counters(round queue.SubscriptionID) []*record.JobCounter {
	f.t.Helper()
	counters, err := record.FetchJobCounters(f.t.Context(), f.Records, round)
	f.Must(err)
	return counters
}
