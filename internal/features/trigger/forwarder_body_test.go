package trigger_test

import (
	"bytes"
	"context"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/core/segment"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// smallResponses makes largeBody too large to deliver inline.
var (
	smallResponses = setup{configure: func(d *system.Deps) { d.MaxInlineBytes = 1 << 10 }}
	largeBody      = bytes.Repeat([]byte("large"), 400)
)

// uploadBatch submits a batch file to "t".
func (f *fixture) uploadBatch(codec batch.Codec, bodies ...[]byte) {
	enc := batch.NewEncoder(batch.Options{Codec: codec})
	for _, body := range bodies {
		f.Must(enc.Add(&batch.Record{Key: []byte("k"), Slot: queue.SlotOf([]byte("k")), Body: body}))
	}
	data, err := enc.Finish(nil, f.IDs.Nonce())
	f.Must(err)
	object, err := f.Produce.PutUpload(f.ctx, f.Topic("t"), bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
	f.Must(err)
	f.Must(f.Produce.References(f.ctx, produce.ReferencesRequest{Topic: "t", References: []produce.Reference{{Object: object, Batch: true}}}))
}

// storedBodies returns what the refs of the uploads in "to" point to, without acknowledging them.
func (f *fixture) storedBodies() (bodies [][]byte, refs []*record.Ref) {
	claimed, err := f.Consume.Claim(f.ctx, consume.ClaimRequest{Topic: "to", Subscription: "s", ByReference: true, StayVisible: true})
	f.Must(err)
	for _, d := range claimed.Deliveries {
		body, err := f.Objects.Get(f.ctx, d.Ref.Object, blob.Span{}, nil)
		f.Must(err)
		bodies, refs = append(bodies, body), append(refs, d.Ref)
	}
	return bodies, refs
}

func (f *fixture) wantOneLargeBody() {
	f.t.Helper()
	bodies, _ := f.storedBodies()
	f.want("one intact body", len(bodies) == 1 && bytes.Equal(bodies[0], largeBody), true)
}

func (f *fixture) sourceHead() *record.Head {
	head, err := f.Consume.Log.Head(f.ctx, f.Topic("t").Open[0].ID)
	f.Must(err)
	return head
}

// collect runs the compactor and both sweeps for long enough to delete everything that has no owner.
func (f *fixture) collect() {
	for range 4 {
		time.Sleep(13 * time.Hour)
		f.Must(f.Compact.CollectAll(f.ctx))
	}
}

func TestSharedUploadLastsAsLongAsEitherTopicHasIt(t *testing.T) {
	for name, to := range destinations {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, smallResponses, to, func(f *fixture) {
				f.setEventCopies(0)
				f.upload(nil, largeBody)
				time.Sleep(90 * 24 * time.Hour)
				f.collect()
				f.setEventCopies(1)
				f.runMinutes(2)
				f.want("requests to the object store", strings.Contains(teststore.Ops(f.dispatchers.Snapshot()), "object"), false)
				f.want("objects", len(f.ObjectKeys()), 1)
				f.want("findings", f.Fsck(), "[]")

				f.Must(f.Topics.Delete(f.ctx, "t"))
				f.collect()
				f.wantOneLargeBody()
				f.want("findings without the source", f.Fsck(), "[]")
				f.Must(f.Topics.Delete(f.ctx, "to"))
				f.collect()
				f.want("objects in the end", f.ObjectKeys(), "[]")
				f.Audit()
			})
		})
	}
}

func TestSmallUploadIsSharedUnlessItsKeyComesFromItsBody(t *testing.T) {
	for name, c := range map[string]struct {
		to   topics.Config
		want record.RefKind
	}{
		"shared":            {topics.Config{}, record.RefPayload},
		"key from the body": {topics.Config{PartitionKey: "$.id"}, record.RefBatch},
	} {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, setup{}, c.to, func(f *fixture) {
				f.upload(nil, []byte(`{"id":"a"}`))
				f.runMinutes(1)
				head, err := f.Consume.Log.Head(f.ctx, f.Topic("to").Open[0].ID)
				f.Must(err)
				f.want("kind of the ref", head.Tail[0].Kind, c.want)
				f.want("objects", len(f.ObjectKeys()), 1)
				f.want("bodies", f.receiveText("to"), `{"id":"a"}`)
			})
		})
	}
}

func TestSharedUploadIsForwardedOnceWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateForward(t, smallResponses, topics.Config{}, func(f *fixture) {
			f.injectFaults(plan)
			f.upload(nil, largeBody)
			f.locked(func() { f.wrap = nil })
			time.Sleep(45 * sec)
			f.runMinutes(3)
			plan.Heal()
			f.wantOneLargeBody()
			f.Must(f.Topics.Delete(f.ctx, "t"))
			f.Must(f.Topics.Delete(f.ctx, "to"))
			for range 4 { // too soon for a sweep to release a reference without a ref
				time.Sleep(2 * queue.GracePeriod)
				f.Must(f.Compact.Run(f.ctx))
			}
			f.want("objects in the end", f.ObjectKeys(), "[]")
		})
	})
}

func TestSharedUploadKeepsItsChecksumOrNone(t *testing.T) {
	for _, known := range []bool{true, false} {
		simulateForward(t, smallResponses, topics.Config{}, func(f *fixture) {
			f.setEventCopies(0)
			f.upload(nil, largeBody)
			head := *f.sourceHead()
			source := head.Tail[0]
			if !known {
				source.CRC, source.HasCRC = 0, false
			}
			head.Tail = []record.Ref{source}
			f.PutRecord(&head)
			f.setEventCopies(1)
			f.runMinutes(2)
			_, refs := f.storedBodies()
			f.want("object and checksum", []any{refs[0].Object, refs[0].CRC, refs[0].HasCRC}, []any{source.Object, source.CRC, known})
		})
	}
}

// beforeSharing calls a function before each transaction that adds an object reference.
type beforeSharing struct {
	meta.Store
	call func()
}

func (s beforeSharing) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindObjectReference {
			s.call()
		}
	}
	return s.Store.Transact(ctx, ops)
}

func TestSourceOfASharedUploadChangesBeforeTheCommit(t *testing.T) {
	for name, c := range map[string]struct {
		change                  func(*fixture)
		transactions, forwarded int
	}{
		"rolled": {func(f *fixture) { f.Must(f.Consume.Log.Roll(f.ctx, f.sourceHead())) }, 2, 1},
		"dropped": {func(f *fixture) {
			head := *f.sourceHead()
			garbage := record.PutGarbage(f.Millis(), f.IDs, head.Tail[0].Owned())
			head.Start, head.TailFirst, head.Tail = head.Next, head.Next, nil
			f.PutRecord(&head)
			f.PutRecord(garbage.Record)
		}, 1, 0},
	} {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, smallResponses, topics.Config{}, func(f *fixture) {
				transactions := 0
				interfere := func() {
					transactions++
					if transactions == 1 {
						c.change(f)
					}
				}
				f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return beforeSharing{s, interfere} } })
				f.upload(nil, largeBody)
				f.runMinutes(2)
				f.collect()
				bodies, _ := f.storedBodies()
				f.want("transactions, messages and objects", []int{transactions, len(bodies), len(f.ObjectKeys())}, []int{c.transactions, c.forwarded, c.forwarded})
			})
		})
	}
}

func TestUploadIsNotSharedWithTheHeadThatHoldsIt(t *testing.T) {
	simulateForward(t, smallResponses, topics.Config{}, func(f *fixture) {
		f.upload(nil, largeBody)
		source := segment.TailOf(f.sourceHead())[0]
		f.want("shared with another topic and its own", []bool{produce.CanShare(f.Topic("to"), source), produce.CanShare(f.Topic("t"), source)}, "[true false]")
	})
}

// slowObjects streams 100 KB a second.
type slowObjects struct{ blob.Store }

func (s slowObjects) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	body, info, err := s.Store.Open(ctx, key, span)
	return slowBody{body}, info, err
}

type slowBody struct{ io.ReadCloser }

func (b slowBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p[:min(len(p), 100_000)])
	time.Sleep(time.Duration(n) * sec / 100_000)
	return n, err
}

func TestSlowCopyOutlastsItsCallAndIsMadeOnce(t *testing.T) {
	body := make([]byte, segment.MaxRequestCopyBytes+1)
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		f.locked(func() { f.objects = slowObjects{f.objects} })
		f.uploadBatch(batch.CodecZstd, body, []byte("next"))
		time.Sleep(5 * time.Minute)
		got := f.receiveAll("to")
		f.want("both messages in order", len(got) == 2 && bytes.Equal(got[0].Body, body) && string(got[1].Body) == "next", true)
		f.want("objects", len(f.ObjectKeys()), 2)
	})
}

func TestTargetGetsAURLThatShowsOnlyItsMessageWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		s := smallResponses
		s.sub.MaxDeliveries, s.sub.DeadLetterTopic = 1, "dead" // a failed copy must not count as a delivery
		simulate(t, s, func(f *fixture) {
			var bodies, objects []byte
			f.setHandler(func(b trigger.Batch) trigger.Result {
				for _, m := range b.Messages {
					if r := m.Reference; r != nil {
						_, name, _ := strings.Cut(r.URL, blob.PrefixBatches)
						data, err := f.Objects.Get(f.ctx, blob.PrefixBatches+name, blob.Span{}, nil)
						f.Must(err)
						f.locked(func() { bodies, objects = append(bodies, data[r.Offset:][:r.Length]...), append(objects, data...) })
					}
				}
				return trigger.Result{}
			})
			f.locked(func() { f.objects = fault.Blob(f.objects, plan) })
			f.uploadBatch(batch.CodecNone, largeBody, []byte("neighbor"))
			time.Sleep(5 * sec)
			f.runMinutes(2)
			f.locked(func() {
				f.want("the body, and its neighbor", []bool{bytes.Equal(bodies, largeBody), bytes.Contains(objects, []byte("neighbor"))}, "[true false]")
			})
		})
	}, fault.FailBefore, fault.FailAfter)
}

func TestTargetRenewsWithTheReceiptOfItsEvent(t *testing.T) {
	simulate(t, smallResponses, func(f *fixture) {
		var urls []string
		f.setHandler(func(b trigger.Batch) trigger.Result {
			if m := b.Messages[0]; m.Reference != nil {
				renewed, err := f.Consume.Renew(f.ctx, b.Topic, b.Subscription, []queue.Receipt{m.Receipt}, 0)
				f.Must(err)
				f.Must(renewed[0].Err)
				f.locked(func() { urls = append(urls, m.Reference.URL, renewed[0].Delivery.Presigned.URL) })
			}
			return trigger.Result{}
		})
		f.uploadBatch(batch.CodecNone, largeBody, []byte("neighbor"))
		f.after(5 * sec)
		f.want("both URLs are of one copy", len(urls) == 2 && urls[0] == urls[1] && strings.Contains(urls[0], blob.PrefixBatches), true)
	})
}
