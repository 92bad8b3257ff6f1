package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stress is readers that must not notice what compactors do. Page caches, URLs and grace periods keep their proportions, and
// time goes a few thousand times faster.
type stress struct {
	*rig
	topic string
	// lasts is how long it goes on, by the rig's clock, if nothing fails. grace is the compactors'.
	lasts, grace time.Duration
	// claims, downloads and reads are what readers did, errors what they saw.
	claims, downloads, reads, errors atomic.Int64
	first                            atomic.Pointer[string]
}

func (s *stress) failed(what string, err error) {
	text := fmt.Sprintf("%s: %v", what, err)
	s.first.CompareAndSwap(nil, &text)
	s.errors.Add(1)
}

// run produces, reads and compacts at once. A topic with a retention can join: what it drops is no error.
func (s *stress) run() {
	s.t.Helper()
	ctx, stop := context.WithCancel(s.t.Context())
	defer stop()
	var wg sync.WaitGroup
	loop := func(f func(i int)) {
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				f(i)
				time.Sleep(time.Millisecond)
			}
		})
	}
	loop(func(i int) { s.fill(s.topic, 20, 20*i) })
	compactor := s.tuned(s.meta, s.blob, compact.Tuning{TargetBytes: s.target, MaxRefs: 150, Grace: s.grace})
	loop(func(int) {
		s.note(s.topic)
		if _, err := compactor.Run(s.t.Context()); err != nil {
			s.failed("compact", err)
		}
	})
	for n := range 3 {
		reader := s.system(s.meta, s.blob, s.clock)
		sub := fmt.Sprint("sub", n)
		if _, _, err := reader.Topics.CreateSubscription(ctx, s.topic, sub, topics.SubscriptionConfig{}, topics.Start{}); err != nil {
			s.t.Fatal(err)
		}
		from := queue.Offset(0)
		loop(func(int) {
			got, err := reader.Consume.Records(s.t.Context(), consume.RecordsRequest{Topic: s.topic, Segment: s.segment(s.topic), Offset: from, Limit: 1000})
			if err != nil {
				s.failed("read", err)
			}
			if from = got.Next; len(got.Deliveries) == 0 || rand.IntN(4) == 0 {
				from = 0
			}
			s.reads.Add(1)
		})
		loop(func(i int) { s.claim(reader.Consume, sub, i%2 == 0) })
	}
	done := make(chan struct{})
	for until := s.now.Load() + s.lasts.Milliseconds(); ; {
		if (s.now.Load() >= until || s.errors.Load() > 0) && ctx.Err() == nil {
			stop()
			go func() { wg.Wait(); close(done) }()
		}
		select {
		case <-done:
			return
		case <-time.After(time.Millisecond):
			s.pass(5 * time.Second)
		}
	}
}

// claim takes messages, and downloads some of what it gets URLs for at any time before they expire.
func (s *stress) claim(from *consume.Service, sub string, byReference bool) {
	got, err := from.Claim(s.t.Context(), consume.ClaimRequest{Topic: s.topic, Subscription: sub, MaxMessages: 50, ByReference: byReference, Visibility: queue.MaxVisibilityTimeout})
	if err != nil {
		s.failed("claim", err)
		return
	}
	s.claims.Add(1)
	wait := time.Duration(rand.IntN(int(queue.PresignTTL/time.Minute)-1)) * time.Minute
	for end := s.now.Load() + wait.Milliseconds(); s.now.Load() < end; {
		time.Sleep(time.Millisecond)
	}
	for i := range got.Deliveries {
		d := &got.Deliveries[i]
		if d.Presigned == nil || queue.MillisOf(s.clock()) >= d.PresignedExpires {
			continue
		}
		if _, err := s.blob.Get(s.t.Context(), strings.TrimPrefix(d.Presigned.URL, "/"), blob.Span{Pos: d.Ref.Pos, Len: d.Ref.Len}, nil); err != nil {
			s.failed("download", err)
		}
		s.downloads.Add(1)
	}
}

// TestStressNoGrace: the readers of TestStress do see errors if bytes go without the grace period. Most do so within the first hours.
func TestStressNoGrace(t *testing.T) {
	for range 12 {
		r := newRig(t)
		r.create("one", keeping(topics.Retention{}))
		s := &stress{rig: r, topic: "one", lasts: 3 * time.Hour, grace: time.Second}
		if s.run(); s.errors.Load() > 0 {
			return
		}
	}
	t.Error("nobody notices that there is no grace period")
}

// TestStress: readers, claims and downloads see no error through compactions and retention.
func TestStress(t *testing.T) {
	for _, age := range []time.Duration{0, time.Hour} {
		t.Run(fmt.Sprint("retention ", age), func(t *testing.T) {
			r := newRig(t)
			r.create("one", keeping(topics.Retention{Age: age}))
			s := &stress{rig: r, topic: "one", lasts: 150 * time.Minute, grace: queue.GracePeriod}
			s.run()
			t.Logf("%d reads, %d claims, %d downloads, %d errors", s.reads.Load(), s.claims.Load(), s.downloads.Load(), s.errors.Load())
			if first := s.first.Load(); first != nil {
				t.Errorf("%d errors, the first: %s", s.errors.Load(), *first)
			}
			if s.downloads.Load() < 100 || s.reads.Load() < 100 {
				t.Error("the readers did too little")
			}
			if age > 0 {
				if kept := r.retained("one"); kept.Dropped[record.DropAge].Messages < 100 {
					t.Errorf("the retention did too little: %+v", kept)
				}
				r.settle()
				r.audit()
				return
			}
			want := r.read("one")
			r.settle()
			r.same("one", r.read("one"), want)
			r.audit()
		})
	}
}

// latePut is an object store whose next put waits for what happens meanwhile.
type latePut struct {
	blob.Store
	once  sync.Once
	while func()
}

func (s *latePut) Put(ctx context.Context, key string, r io.Reader, terms blob.Expected) (blob.Info, error) {
	data, err := io.ReadAll(r)
	if err != nil {
		return blob.Info{}, err
	}
	s.once.Do(s.while)
	return s.Store.Put(ctx, key, bytes.NewReader(data), terms)
}

// TestLatePut: a compactor stalls before it puts its object, until others have done its work and removed all that it left. Its
// put brings nothing back, and does not stay.
func TestLatePut(t *testing.T) {
	r := newRig(t)
	r.create("one", topics.Config{})
	r.fill("one", 200, 0)
	r.rollAll("one")
	want := r.read("one")
	r.pass(queue.CompactAge + time.Minute)
	r.note("one")
	met := false
	other := r.compactor(r.meta, r.blob)
	slow := &latePut{Store: r.blob, while: func() {
		met = true
		for range 6 {
			if _, err := other.Run(t.Context()); err != nil {
				t.Error(err)
			}
			r.pass(queue.GracePeriod)
		}
		for _, item := range r.query(record.WorkPK(0)) {
			if item.Record.Kind() == meta.KindGarbage {
				t.Errorf("the others have left %+v", item.Record)
			}
		}
	}}
	if got, err := r.compactor(r.meta, slow).Run(t.Context()); err != nil || got.Objects != 0 || !met {
		t.Errorf("the late compactor: %+v, %v", got, err)
	}
	r.same("after the late put", r.read("one"), want)
	r.settle()
	r.same("later", r.read("one"), want)
	r.audit()
}
