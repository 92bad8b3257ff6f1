package compact_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// stress runs readers that must not notice the compactor. Time passes a few thousand times faster than usual, so page
// caches, URLs and grace periods keep their proportions.
type stress struct {
	*fixture
	topic string
	rng   *rand.Rand
	// lasts is the duration of the test by the fixture's clock, unless something fails. grace is the compactor's grace
	// period.
	lasts, grace time.Duration
	// claims, downloads and reads count what the readers did, and errors counts their failures.
	claims, downloads, reads, errors atomic.Int64
	first                            atomic.Pointer[string]
}

func (s *stress) failed(what string, err error) {
	text := fmt.Sprintf("%s: %v", what, err)
	s.first.CompareAndSwap(nil, &text)
	s.errors.Add(1)
}

// run produces, reads and compacts concurrently. Messages that a retention drops are not errors.
func (s *stress) run() {
	s.T.Helper()
	ctx, stop := context.WithCancel(s.T.Context())
	defer stop()
	var wg sync.WaitGroup
	loop := func(step func(i int)) {
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				step(i)
				time.Sleep(time.Millisecond)
			}
		})
	}
	loop(func(i int) { s.fill(s.topic, 20, 20*i) })
	compactor := s.tunedCompactor(s.Records, s.Objects, compact.Tuning{TargetBytes: s.targetBytes, MaxRefs: 150, Grace: s.grace})
	loop(func(int) {
		s.scheduleMerge(s.topic)
		if _, err := compactor.Run(s.T.Context()); err != nil {
			s.failed("compact", err)
		}
	})
	for n := range 3 {
		reader := s.NewProcess()
		sub := fmt.Sprint("sub", n)
		reader.Subscribe(s.topic, sub, topics.SubscriptionConfig{})
		from := queue.Offset(0)
		loop(func(int) {
			got, err := reader.LogRead.Records(s.T.Context(), logread.RecordsRequest{
				Topic: s.topic, Segment: s.firstSegment(s.topic), Offset: from, Limit: 1000,
			})
			if err != nil {
				s.failed("read", err)
			}
			from = got.Next
			if len(got.Deliveries) == 0 || s.rng.IntN(4) == 0 {
				from = 0
			}
			s.reads.Add(1)
		})
		loop(func(i int) { s.claim(reader.Consume, sub, i%2 == 0) })
	}
	done := make(chan struct{})
	for until := int64(s.Millis()) + s.lasts.Milliseconds(); ; {
		if (int64(s.Millis()) >= until || s.errors.Load() > 0) && ctx.Err() == nil {
			stop()
			go func() { wg.Wait(); close(done) }()
		}
		select {
		case <-done:
			return
		case <-time.After(time.Millisecond):
			s.advanceBetweenRequests(5 * time.Second)
		}
	}
}

// claim claims messages, waits for a random time, and downloads those whose URLs are still valid.
func (s *stress) claim(from *consume.Service, sub string, byReference bool) {
	got, err := from.Claim(s.T.Context(), consume.ClaimRequest{
		Topic: s.topic, Subscription: sub, MaxMessages: 50, ByReference: byReference, Visibility: queue.MaxVisibilityTimeout,
	})
	if err != nil {
		s.failed("claim", err)
		return
	}
	s.claims.Add(1)
	wait := time.Duration(s.rng.IntN(int(queue.PresignTTL/time.Minute)-1)) * time.Minute
	for end := int64(s.Millis()) + wait.Milliseconds(); int64(s.Millis()) < end; {
		time.Sleep(time.Millisecond)
	}
	for i := range got.Deliveries {
		d := &got.Deliveries[i]
		if d.Presigned == nil || s.Millis() >= d.PresignedExpires {
			continue
		}
		if _, err := s.Objects.Get(s.T.Context(), strings.TrimPrefix(d.Presigned.URL, "/"), blob.Span{Pos: d.Ref.Pos, Len: d.Ref.Len}, nil); err != nil {
			s.failed("download", err)
		}
		s.downloads.Add(1)
	}
}

// The readers of TestStress_Slow do see errors if bytes are deleted without a grace period, usually within the first hours.
func TestStressFailsWithoutGracePeriod_Slow(t *testing.T) {
	for range 12 {
		f := newFixture(t)
		f.CreateTopic("one", withRetention(topics.Retention{}))
		s := &stress{fixture: f, topic: "one", rng: seed.Rand(t), lasts: 3 * time.Hour, grace: time.Second}
		s.run()
		if s.errors.Load() > 0 {
			return
		}
	}
	t.Error("no reader saw an error without a grace period")
}

// Reads, claims and downloads see no error during merges and retention.
func TestStress_Slow(t *testing.T) {
	for _, age := range []time.Duration{0, 190 * time.Minute} { // a topic with a shorter age would not be merged
		t.Run(fmt.Sprint("retention ", age), func(t *testing.T) {
			f := newFixture(t)
			f.CreateTopic("one", withRetention(topics.Retention{Age: age}))
			s := &stress{fixture: f, topic: "one", rng: seed.Rand(t), lasts: max(age, time.Hour) + 90*time.Minute, grace: queue.GracePeriod}
			s.run()
			t.Logf("%d reads, %d claims, %d downloads, %d errors", s.reads.Load(), s.claims.Load(), s.downloads.Load(), s.errors.Load())
			if first := s.first.Load(); first != nil {
				t.Errorf("%d errors, the first: %s", s.errors.Load(), *first)
			}
			if s.downloads.Load() < 100 || s.reads.Load() < 100 {
				t.Error("the readers did too little")
			}
			if age > 0 {
				if kept := f.retained("one"); kept.Dropped[record.DropAge].Messages < 100 {
					t.Errorf("the retention did too little: %+v", kept)
				}
				f.Advance(age) // until the last messages have aged out
				f.collectAll()
				f.Audit()
				return
			}
			want := f.read("one")
			f.collectAll()
			f.wantMessages("one", f.read("one"), want)
			f.Audit()
		})
	}
}

// Producers, readers, dead letters and compactors run concurrently, for the race detector and for arbitrary
// interleavings.
func TestConcurrentCompactionLosesNothing(t *testing.T) {
	f := newConcurrentFixture(t)
	f.targetBytes = 20_000
	f.CreateTopic("one", topics.Config{MinSegments: 2})
	f.CreateTopic("dead", topics.Config{})
	sub := topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}
	f.Subscribe("one", "sub", sub)
	f.fill("one", 300, 0)
	f.Advance(queue.CompactAge + time.Minute)
	before := f.read("one")
	f.scheduleMerge("one")
	var wg sync.WaitGroup
	for i := range 2 {
		wg.Go(func() { f.fill("one", 100, 1000*(i+1)) })
		wg.Go(func() { f.holdClock(func() { f.deadLetter(f.NewProcess(), "one", 150) }) })
		wg.Go(func() {
			s := f.compactor(f.Records, f.Objects)
			for range 5 {
				f.scheduleMerge("one")
				if _, err := s.Run(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
		wg.Go(func() {
			for range 3 {
				f.readWith(f.NewProcess(), "one")
			}
		})
	}
	wg.Wait()
	after := f.read("one")
	for id, m := range before {
		if after[id] != m {
			t.Fatalf("%s is %+v, was %+v", id, after[id], m)
		}
	}
	dead := f.read("dead")
	if len(dead) == 0 {
		t.Error("no dead letter")
	}
	f.collectAll()
	f.wantMessages("one", f.read("one"), after)
	f.wantMessages("dead", f.read("dead"), dead)
	f.Audit()
}

// Each run mixes requests of all sizes, delayed messages that are edited, cancelled or expire, dead letters, acks,
// compactions and passing time. Nothing is lost, and in the end nothing is left over.
func TestRandomWorkloadLosesNothing_Slow(t *testing.T) {
	for run := range 12 {
		t.Run(fmt.Sprint("run ", run), runRandomWorkload)
	}
}

func runRandomWorkload(t *testing.T) {
	f, rng := newFixture(t), seed.Rand(t)
	f.targetBytes = 10_000
	f.CreateTopic("one", topics.Config{MinSegments: 3})
	f.CreateTopic("late", topics.Config{MinSegments: 2, DefaultDelay: time.Minute, MaxDelay: time.Hour})
	f.CreateTopic("dead", topics.Config{})
	for _, topic := range []string{"one", "late"} {
		sub := topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: "dead"}
		f.Subscribe(topic, "sub", sub)
	}
	known := make(map[string]map[queue.MessageID]readMessage)
	check := func() {
		t.Helper()
		for _, topic := range []string{"one", "late", "dead"} {
			now := f.read(topic)
			for id, was := range known[topic] {
				if is, ok := now[id]; (!ok || is != was) && (was.expires == 0 || was.expires > f.Millis()) {
					t.Fatalf("%s %s is %+v (%t), was %+v", topic, id, is, ok, was)
				}
			}
			known[topic] = now
		}
	}
	report := compact.Report{}
	defer func() {
		if report.Refs == 0 {
			t.Errorf("the run merged nothing: %+v", report)
		}
	}()
	for step := range 70 {
		switch rng.IntN(8) {
		case 0, 1:
			f.fill("one", 10+rng.IntN(30), step*100)
		case 2, 3:
			f.sendDelayed(rng, step)
		case 4:
			f.consumeRandomly(rng, []string{"one", "late"}[rng.IntN(2)])
		case 5:
			f.Advance(time.Duration(rng.IntN(30)) * time.Minute)
		case 6:
			for _, topic := range []string{"one", "late", "dead"} {
				f.scheduleMerge(topic)
			}
			got := f.run()
			report.Refs, report.Deleted = report.Refs+got.Refs, report.Deleted+got.Deleted
			if rng.IntN(3) == 0 {
				f.Advance(7 * time.Hour)
				f.sweep()
			}
		case 7:
			check()
		}
	}
	check()
	f.Advance(2 * time.Hour)
	for _, topic := range []string{"one", "late", "dead"} {
		f.scheduleMerge(topic)
	}
	f.Must(delaytest.PromoteAll(t.Context(), f.Delay))
	f.collectAll()
	check()
	f.Audit()
}

// sendDelayed sends delayed messages, and edits or cancels some of them.
func (f *fixture) sendDelayed(rng *rand.Rand, step int) {
	f.T.Helper()
	var msgs []produce.Message
	for i := range 1 + rng.IntN(12) {
		msg := produce.Message{Key: fmt.Appendf(nil, "k%d", i), Body: fmt.Appendf(nil, "late %d/%d", step, i)}
		if rng.IntN(2) == 0 {
			msg.Body = append(msg.Body, make([]byte, 3000)...)
		}
		msg.Delay, msg.HasDelay = time.Duration(rng.IntN(3))*10*time.Minute, true
		if rng.IntN(4) == 0 {
			msg.TTL = 5 * time.Minute // some expire before they are due
		}
		msgs = append(msgs, msg)
	}
	got, err := f.Produce.Produce(f.T.Context(), produce.Request{Topic: "late", Messages: msgs})
	f.Must(err)
	for _, run := range got.Runs {
		for i := range run.Count {
			if run.Delayed == nil {
				continue
			}
			id := *run.Delayed
			id.Index += uint32(i)
			switch rng.IntN(4) {
			case 0:
				f.editDelayed(rng, id)
			case 1:
				f.Must(f.Delay.Cancel(f.T.Context(), "late", id, ""))
			}
		}
	}
}

func (f *fixture) editDelayed(rng *rand.Rand, id queue.DelayedID) {
	f.T.Helper()
	body, wait := []byte("edited"), time.Duration(rng.IntN(40))*time.Minute
	e := delay.Edit{Delay: &wait}
	switch rng.IntN(3) {
	case 0:
		e.Delay = nil
		e.Body = &body
	case 1:
		body = make([]byte, 10_000)
		e.Body = &body
	}
	before, _ := f.Delay.Get(f.T.Context(), "late", id) // the edit fails likewise
	due := before.Created.Add(wait)
	movesTime := e.Delay != nil && before.Created != 0 && due != before.Visible
	refused := movesTime && (before.Expires != 0 && before.Expires <= due || wait > 0 && due < f.Millis())
	_, err := f.Delay.Edit(f.T.Context(), "late", id, e)
	if refused != queue.Is(err, queue.KindInvalid) || err != nil && !refused && queue.CodeOf(err) != queue.CodeAlreadyPromoted {
		f.T.Fatalf("got %v, want a refusal: %t", err, refused)
	}
}

// consumeRandomly claims some messages, acks some of them and dead-letters others.
func (f *fixture) consumeRandomly(rng *rand.Rand, topic string) {
	f.T.Helper()
	claimed, err := f.Consume.Claim(f.T.Context(), consume.ClaimRequest{Topic: topic, Subscription: "sub", MaxMessages: 1 + rng.IntN(40)})
	f.Must(err)
	for _, d := range claimed.Deliveries {
		receipt := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)}}
		var errs []error
		switch rng.IntN(3) {
		case 0:
			errs, err = f.Consume.Ack(f.T.Context(), topic, "sub", receipt)
		case 1:
			errs, err = f.Consume.Release(f.T.Context(), topic, "sub", receipt, consume.ReleaseOptions{DeadLetter: true})
		}
		for _, e := range append(errs, err) {
			if e != nil {
				f.T.Fatal(e)
			}
		}
	}
}
