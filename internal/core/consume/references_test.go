package consume_test

import (
	"bytes"
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// urlFixture has the topic "t" with the dead-letter topic "dead", each with the subscription "s". Its callers may be limited to
// one topic, and get bodies above 1 KiB as URLs.
type urlFixture struct {
	*testsys.System
	t    *testing.T
	body []byte
}

func simulateURLs(t *testing.T, deps system.Deps, test func(*urlFixture)) {
	deps.MaxInlineBytes, deps.HiddenScopes = 1<<10, true
	testsys.Simulate(t, deps, func(s *testsys.System) {
		f := &urlFixture{System: s, t: s.T.(*testing.T), body: bytes.Repeat([]byte("body"), 500)}
		s.CreateTopic("dead", topics.Config{})
		s.Subscribe("dead", "s", topics.SubscriptionConfig{})
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
		test(f)
	})
}

// submit stores a batch file with the fixture's body, followed by other bodies.
func (f *urlFixture) submit(codec batch.Codec, others ...string) (object string) {
	enc := batch.NewEncoder(batch.Options{Codec: codec})
	f.Must(enc.Add(&batch.Record{Body: f.body}))
	for _, body := range others {
		f.Must(enc.Add(&batch.Record{Body: []byte(body)}))
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	f.Must(err)
	object, err = f.Produce.PutUpload(f.t.Context(), f.Topic("t"), bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
	f.Must(err)
	f.Must(f.Produce.References(f.t.Context(), produce.ReferencesRequest{Topic: "t", References: []produce.Reference{{Object: object, Batch: true}}}))
	return object
}

// reject moves the next n messages of "t" to "dead".
func (f *urlFixture) reject(n int) {
	for range n {
		errs, err := f.Consume.Release(f.t.Context(), "t", "s", testsys.Receipts(f.Claim("t", "s", 1)), consume.ReleaseOptions{DeadLetter: true})
		f.Must(err)
		f.Must(errs[0])
	}
}

func (f *urlFixture) claimLong(topic string) (consume.Claimed, error) {
	return f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: "s", MaxMessages: 1, Visibility: queue.MaxVisibilityTimeout})
}

// mustClaim returns the next delivery of a topic, and its receipt.
func (f *urlFixture) mustClaim(topic string) (*logview.Delivery, []queue.Receipt) {
	f.t.Helper()
	claimed, err := f.claimLong(topic)
	if err != nil || len(claimed.Deliveries) != 1 {
		f.t.Fatalf("got %d deliveries and %v, want one", len(claimed.Deliveries), err)
	}
	return &claimed.Deliveries[0], testsys.Receipts(claimed)
}

func (f *urlFixture) renew(topic string, receipts []queue.Receipt, visibility time.Duration) (*logview.Delivery, error) {
	results, err := f.Consume.Renew(f.t.Context(), topic, "s", receipts, visibility)
	if err != nil {
		return nil, err
	}
	return results[0].Delivery, results[0].Err
}

// wantIsolated checks that a delivery's URL and index are those of a batch that holds only the fixture's body.
func (f *urlFixture) wantIsolated(d *logview.Delivery) {
	f.t.Helper()
	data, err := f.Objects.Get(f.t.Context(), d.Ref.Object, blob.Span{}, nil)
	f.Must(err)
	r, err := batch.Open(data)
	f.Must(err)
	var rec batch.Record
	if ok := r.Next(&rec); !ok || r.Index().Count() != 1 || !bytes.Equal(rec.Body, f.body) {
		f.t.Errorf("the object has %d records, or not the body: %v", r.Index().Count(), r.Err())
	}
	if !strings.HasSuffix(d.Presigned.URL, d.Ref.Object) || !bytes.Equal(d.Index, data[:d.Ref.Prefix]) {
		f.t.Errorf("the URL %s or the index is not that of %s", d.Presigned.URL, d.Ref.Object)
	}
}

func (f *urlFixture) copies() (n int) {
	for _, key := range f.ObjectKeys() {
		if strings.HasPrefix(key, blob.PrefixBatches) {
			n++
		}
	}
	return n
}

func TestRenewalStoreCalls(t *testing.T) {
	simulateURLs(t, system.Deps{}, func(f *urlFixture) {
		source := f.submit(batch.CodecNone, "neighbor")
		_, receipts := f.mustClaim("t")
		f.WantOps("without a timeout", "get cursor 1, get head 1", func() { f.Must(f.renew("t", receipts, 0)) })
		f.WantOps("with a timeout", "get head 1, settle 1", func() { f.Must(f.renew("t", receipts, time.Minute)) })

		owner := f.Process
		f.Restart(func(d *system.Deps) { d.Router = &fixedRouter{serve: owner.ServeCall} })
		if d, err := f.renew("t", receipts, 0); err != nil || d.Ref.Object != source {
			t.Errorf("at a server that is not the owner: got %+v and %v, want the topic's own object", d, err)
		}
	})
}

// Once it has expired, a record without a body looks like one that the compactor has erased.
func TestExpiredMessageIsRenewedUnlessItsBodyIsGone(t *testing.T) {
	simulateURLs(t, system.Deps{}, func(f *urlFixture) {
		key := []byte("k")
		f.Send("t", produce.Message{Key: key, TTL: time.Minute}, produce.Message{Key: key, TTL: time.Minute, Body: bytes.Repeat(f.body, 5)})
		_, empty := f.mustClaim("t")
		_, intact := f.mustClaim("t")
		f.Advance(2 * time.Minute)
		teststore.WantCode(f.t, teststore.LastError(f.renew("t", empty, 0)), queue.CodeClaimLost)
		f.Must(f.renew("t", intact, 0))
	})
}

func TestCopyIsSharedForAWindowAndOutlastsItsURLs(t *testing.T) {
	for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
		simulateURLs(t, system.Deps{}, func(f *urlFixture) {
			f.submit(codec, "neighbor")
			f.reject(1)
			first, receipts := f.mustClaim("dead")
			f.wantIsolated(first)

			f.Advance(29 * time.Minute)
			f.Restart()
			f.Topic("dead")
			f.WantOps("another process in the same window", "get cursor 1, get head 1, get object 1, head object 1", func() { f.Must(f.renew("dead", receipts, 0)) })
			f.Advance(time.Minute)
			f.Topic("dead")
			want := map[batch.Codec]string{
				batch.CodecNone: "get cursor 1, get head 1, head object 1, open object 1, put drop 1, put object 1",
				batch.CodecZstd: "get cursor 1, get head 1, get object 1, head object 1, put drop 1, put object 1",
			}[codec]
			f.WantOps("the next window", want, func() { f.Must(f.renew("dead", receipts, 0)) })

			for _, step := range []struct {
				wait   time.Duration
				copies int
			}{{59 * time.Minute, 2}, {2 * time.Minute, 1}, {30 * time.Minute, 0}} {
				f.Advance(step.wait)
				f.Must(f.Compact.Run(f.t.Context()))
				if got, found := f.copies(), f.Fsck(); got != step.copies || len(found) > 0 {
					t.Errorf("at %v: got %d copies and the findings %v, want %d and none", f.Now(), got, found, step.copies)
				}
			}
		})
	}
}

func TestMessageThatIsAloneInItsObjectIsNotCopied(t *testing.T) {
	simulateURLs(t, system.Deps{}, func(f *urlFixture) {
		f.submit(batch.CodecNone)
		f.reject(1)
		d, receipts := f.mustClaim("dead")
		f.wantIsolated(d)
		f.WantOps("renewal", "get cursor 1, get head 1, head object 1", func() { f.Must(f.renew("dead", receipts, 0)) })
	})
}

func TestCopyWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateURLs(t, system.Deps{}, func(f *urlFixture) {
			f.submit(batch.CodecNone, "neighbor")
			f.reject(1)
			_, receipts := f.mustClaim("dead")
			f.Advance(30 * time.Minute)
			f.Restart(testsys.WithFaults(plan))
			switch d, err := f.renew("dead", receipts, time.Hour); {
			case err == nil:
				f.wantIsolated(d)
			case !plan.Crashed() && !queue.Retryable(err):
				t.Errorf("got %v, want a retryable error", err)
			}
			f.Restart()
			f.Advance(91 * time.Minute) // too soon for the orphan sweep
			f.Must(f.Compact.Run(f.t.Context()))
			if n := f.copies(); n > 0 {
				t.Errorf("%d copies are left", n)
			}
		})
	})
}

// zeroedStreams streams zeros instead of the stored bytes.
type zeroedStreams struct{ blob.Store }

func (zeroedStreams) Open(_ context.Context, _ string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	return io.NopCloser(bytes.NewReader(make([]byte, span.Len))), blob.Info{}, nil
}

func TestDamagedBodyIsNotCopied(t *testing.T) {
	simulateURLs(t, system.Deps{}, func(f *urlFixture) {
		f.submit(batch.CodecNone, "neighbor")
		f.reject(1)
		_, receipts := f.mustClaim("dead")
		f.Restart(func(d *system.Deps) { d.Blob = zeroedStreams{d.Blob} })
		f.Advance(30 * time.Minute)
		if _, err := f.renew("dead", receipts, 0); !queue.Is(err, queue.KindCorrupt) || f.copies() != 1 {
			t.Errorf("got %v and %d copies, want Corrupt and only the earlier copy", err, f.copies())
		}
	})
}

func TestCopiesOnADiskThatIsShortOfSpace(t *testing.T) {
	const total, nearlyFull = 1000 << 20, 300 << 20
	var free atomic.Int64
	free.Store(total)
	disk := diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { return total, free.Load(), nil }})
	simulateURLs(t, system.Deps{Disk: disk, Profile: system.Embedded()}, func(f *urlFixture) {
		f.submit(batch.CodecNone, "small")
		f.reject(2)
		free.Store(0)
		f.Advance(time.Second)
		if _, err := f.claimLong("dead"); !queue.Is(err, queue.KindFull) {
			t.Errorf("got %v, want Full", err)
		}
		if small, _ := f.mustClaim("dead"); small.Offset != 1 {
			t.Errorf("got offset %d, want the message behind the one that needs a copy", small.Offset)
		}

		free.Store(nearlyFull)
		f.Advance(time.Minute)
		d, _ := f.mustClaim("dead")
		if d.Attempt != 1 {
			t.Errorf("got attempt %d, want 1", d.Attempt)
		}
		reclaimFor := func(d time.Duration) {
			for range d / compact.ReclaimInterval {
				f.Advance(compact.ReclaimInterval)
				f.Must(f.Compact.Reclaim(f.t.Context()))
			}
		}
		reclaimFor(queue.PresignTTL)
		f.wantIsolated(d)
		reclaimFor(5 * time.Minute)
		if n := f.copies(); n > 0 {
			t.Errorf("%d copies are left after their URLs have expired", n)
		}
	})
}

// slowObjects streams 100 KB a second, and counts its streams.
type slowObjects struct {
	blob.Store
	opened *atomic.Int32
}

func (s slowObjects) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	s.opened.Add(1)
	body, info, err := s.Store.Open(ctx, key, span)
	return slowBody{body}, info, err
}

type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 100_000)])
	time.Sleep(time.Duration(n) * time.Second / 100_000)
	return n, err
}

func TestLargeCopyContinuesAfterItsClaim(t *testing.T) {
	simulateURLs(t, system.Deps{}, func(f *urlFixture) {
		f.body = make([]byte, segment.MaxRequestCopyBytes+1)
		f.submit(batch.CodecZstd, "neighbor")
		f.reject(1)
		var opened atomic.Int32
		f.Restart(func(d *system.Deps) { d.Blob = slowObjects{d.Blob, &opened} })
		for range 3 {
			if claimed, err := f.claimLong("dead"); err != nil || len(claimed.Deliveries) > 0 {
				t.Fatalf("got %d deliveries and %v, want neither during the copy", len(claimed.Deliveries), err)
			}
			f.Advance(10 * time.Second)
		}
		_, err := f.LogRead.Message(f.t.Context(), "dead", queue.MessageID{Segment: f.Topic("dead").Open[0].ID})
		teststore.WantCode(t, err, queue.CodeUnavailable)
		f.Advance(2 * time.Minute)
		d, _ := f.mustClaim("dead")
		f.wantIsolated(d)
		if d.Attempt != 1 || opened.Load() != 1 {
			t.Errorf("got attempt %d after %d reads of the body, want 1 and 1", d.Attempt, opened.Load())
		}
	})
}
