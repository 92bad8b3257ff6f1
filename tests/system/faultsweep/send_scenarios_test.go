package faultsweep

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	orders = "orders"
	// sendDelay outlasts the retries of a send.
	sendDelay = 2 * time.Minute
	// objectBytes is the size of a body that does not fit into a payload record.
	objectBytes = queue.InlinePayloadBytes + 1
)

func sendScenarios() []scenario {
	var all []scenario
	for _, way := range []sendingWay{
		{"key", func(r *run, _ int) produce.Idempotency { return r.withKey() }, false},
		{"sequence", func(_ *run, n int) produce.Idempotency { return withSequence("producer", n) }, false},
		{"key and dedup", func(r *run, _ int) produce.Idempotency { return r.withKey() }, true},
	} {
		all = append(all, way.json(), way.delayedAndImmediate(), way.batch(), way.references())
	}
	// SQS clients have only dedup IDs, and send neither batches nor references.
	dedup := sendingWay{"dedup", func(*run, int) produce.Idempotency { return produce.Idempotency{} }, true}
	all = append(all, dedup.json(), dedup.delayedAndImmediate())
	return append(all, largeHeaders(), rolls(), promotionByClaims(), promotionByLeader(), promotionOfLargeHeaders(), splitAndMerge())
}

// sendingWay is one of the ways to make the retry of a send safe.
type sendingWay struct {
	name string
	// idempotency is for the n-th request, starting at 1.
	idempotency func(r *run, n int) produce.Idempotency
	dedup       bool
}

func withSequence(producer string, n int) produce.Idempotency {
	return produce.Idempotency{ProducerID: producer, Sequence: uint64(n)}
}

// orderedTopic prepares a topic with an ordered subscription.
func orderedTopic(config topics.Config) func(*run) {
	return func(r *run) {
		r.createTopic(orders, config)
		r.subscribe(orders, "ordered", topics.SubscriptionConfig{Ordering: record.OrderingKey})
	}
}

func (w sendingWay) topic(segments int) func(*run) {
	config := topics.Config{MinSegments: segments, Delays: record.DelaysAllowed}
	if w.dedup {
		config.DedupWindow = time.Hour
	}
	return orderedTopic(config)
}

func (w sendingWay) identify(messages []produce.Message) []produce.Message {
	for i := range messages {
		if w.dedup {
			number, _, _ := bytes.Cut(messages[i].Body, []byte(" "))
			messages[i].DedupID = string(number)
		}
	}
	return messages
}

// json sends a payload record and an object, which three segments share.
func (w sendingWay) json() scenario {
	return scenario{
		name: "send json with " + w.name, prepare: w.topic(3),
		act: func(r *run) {
			r.send(orders, w.idempotency(r, 1), w.identify(r.newMessages(orders, 12, 8))...)
			large := append(r.newMessages(orders, 12, 8), r.newMessage(orders, "key0", objectBytes, 0))
			r.send(orders, w.idempotency(r, 2), w.identify(large)...)
		},
		shows: []evidence{writes("a payload record", appendsFrom(true)), writes("an object", appendsFrom(false)), appendsToSegments(3)},
	}
}

// alternating returns pairs of an immediate and a delayed message of one key. The delays are spread apart, and each takes
// an entry. In a batch, whose order the server cannot change, every message takes a ref or an entry of its own.
func (r *run) alternating(pairs int, spread time.Duration) (messages []produce.Message) {
	for i := range pairs {
		messages = append(messages, r.newMessage(orders, "key", 0, 0), r.newMessage(orders, "key", 0, sendDelay+time.Duration(i)*spread))
	}
	return messages
}

// awaitDelays ends the faults, and lets the worker take the delayed messages on time.
func (r *run) awaitDelays() {
	r.endFaults()
	r.work(sendDelay)
}

func (w sendingWay) delayedAndImmediate() scenario {
	pairs := meta.MaxTransactOps + 2
	shows := []evidence{splits("delayed entries", meta.MaxTransactOps, puts(always[*record.Delayed]))}
	if w.dedup {
		shows = append(shows, splits("dedup records", meta.MaxTransactOps, puts(always[*record.Dedup])))
	}
	return scenario{
		name: "send delayed and immediate with " + w.name, prepare: w.topic(1),
		act: func(r *run) {
			r.send(orders, w.idempotency(r, 1), w.identify(r.alternating(pairs, time.Millisecond))...)
			r.awaitDelays()
		},
		shows: shows,
	}
}

func (w sendingWay) batch() scenario {
	return scenario{
		name: "send batch with " + w.name, prepare: w.topic(2),
		act: func(r *run) {
			encoder := batch.NewEncoder(batch.Options{})
			for _, m := range w.identify(append(r.newMessages(orders, 8, 8), r.alternating(queue.MaxCommitRefs+2, 0)...)) {
				r.Must(encoder.Add(&batch.Record{
					Slot: queue.SlotOf(m.Key), Key: m.Key, Body: m.Body, Delay: m.Delay, HasDelay: m.HasDelay, DedupID: []byte(m.DedupID),
				}))
			}
			data, err := encoder.Finish(nil, r.IDs.Nonce())
			r.Must(err)
			req := produce.BatchRequest{Topic: orders, Data: data, Idempotency: w.idempotency(r, 1)}
			r.request("a batch", func(ctx context.Context, p *testsys.Process) error {
				return firstError(p.Produce.ProduceBatch(ctx, req))
			})
			r.awaitDelays()
		},
		shows: []evidence{splits("refs", queue.MaxCommitRefs, appendedRefs), appendsToSegments(2)},
	}
}

// sendByReference uploads the bodies, which involves no process, and submits them.
func (r *run) sendByReference(topic string, idempotency produce.Idempotency, messages []produce.Message) {
	req := produce.ReferencesRequest{Topic: topic, Idempotency: idempotency}
	expected := make([]blob.Expected, len(messages))
	for i, m := range messages {
		expected[i].Size = int64(len(m.Body))
	}
	var uploads []produce.Upload
	r.request("presigning", func(ctx context.Context, p *testsys.Process) (err error) {
		uploads, err = p.Produce.Uploads(ctx, topic, expected)
		return err
	})
	for i, m := range messages {
		r.Must(r.Objects.Put(r.t.Context(), uploads[i].Object, bytes.NewReader(m.Body), expected[i]))
		req.References = append(req.References, produce.Reference{
			Object: uploads[i].Object, Key: m.Key, Headers: m.Headers, DedupID: m.DedupID, Delay: m.Delay, HasDelay: m.HasDelay,
		})
	}
	r.request("a submission", func(ctx context.Context, p *testsys.Process) error { return firstError(p.Produce.References(ctx, req)) })
}

func (w sendingWay) references() scenario {
	const uploadsPerTransaction = meta.MaxTransactOps / 2 // each takes a reference and the check for a tombstone
	return scenario{
		name: "send by reference with " + w.name, prepare: w.topic(1),
		act: func(r *run) {
			r.sendByReference(orders, w.idempotency(r, 1), w.identify(r.newMessages(orders, uploadsPerTransaction+2, 2)))
		},
		shows: []evidence{
			splits("refs", queue.MaxCommitRefs, appendedRefs),
			splits("object references", uploadsPerTransaction, puts(always[*record.ObjectReference])),
		},
	}
}

// sendLargeHeaders submits uploads of one key whose refs together have more than total bytes of headers.
func (r *run) sendLargeHeaders(total int, delay time.Duration) {
	const headerBytes = 15 << 10
	var messages []produce.Message
	for range total/headerBytes + 2 {
		m := r.newMessage(orders, "key", 0, delay)
		m.Headers = map[string]string{"trace": strings.Repeat("x", headerBytes)}
		messages = append(messages, m)
	}
	r.sendByReference(orders, r.withKey(), messages)
}

// largeHeaders sends few refs that are too large for one update of a head.
func largeHeaders() scenario {
	return scenario{
		name: "send large headers", prepare: orderedTopic(topics.Config{}),
		act:   func(r *run) { r.sendLargeHeaders(queue.MaxCommitRefBytes, 0) },
		shows: []evidence{splits("bytes of headers", queue.MaxCommitRefBytes, appendedHeaderBytes), writes("a roll", named("put page"))},
	}
}

// rolls sends until a roll evicts producers from the head, and then once more as an evicted producer.
func rolls() scenario {
	const before, during = 4*queue.RollRefs - 2, 8 // more producers than any profile keeps in a head
	sendAs := func(r *run, producer, sequence int) {
		r.send(orders, withSequence(fmt.Sprint("producer", producer), sequence), r.newMessages(orders, 1, 1)...)
	}
	return scenario{
		name: "send across a roll",
		prepare: func(r *run) {
			orderedTopic(topics.Config{})(r)
			for i := range before {
				sendAs(r, i, 1)
			}
			r.work(0)
		},
		act: func(r *run) {
			for i := range during {
				sendAs(r, before+i, 1)
			}
			sendAs(r, 0, 2)
		},
		shows: []evidence{writes("an evicted producer", puts(always[*record.ProducerRecord]))},
	}
}

// dueBacklog prepares more delayed entries than one transaction promotes, and an entry that two segments share.
func dueBacklog(r *run) {
	orderedTopic(topics.Config{MinSegments: 2, Delays: record.DelaysAllowed})(r)
	var messages []produce.Message
	for i := range queue.MaxAppendRefs + 4 {
		messages = append(messages, r.newMessage(orders, "key", 0, sendDelay+time.Duration(i)*time.Millisecond))
	}
	for i := range 8 {
		messages = append(messages, r.newMessage(orders, fmt.Sprint("key", i), 0, sendDelay))
	}
	r.send(orders, r.withKey(), messages...)
	time.Sleep(sendDelay + time.Second)
}

func promotionByClaims() scenario {
	return scenario{
		name: "promotion by claims", prepare: dueBacklog,
		act:   func(r *run) { r.work(0) },
		shows: []evidence{splits("promoted refs", queue.MaxAppendRefs, appendedRefs), appendsToSegments(2)},
	}
}

func promotionByLeader() scenario {
	return scenario{
		name: "promotion by the leader", prepare: dueBacklog,
		act: func(r *run) {
			id := r.sys.Topic(orders).ID()
			r.job("the promotion", func(ctx context.Context, p *testsys.Process) error {
				_, _, err := p.Maintenance.Promote(ctx, orders, id)
				return err
			})
		},
		shows: []evidence{splits("promoted refs", queue.MaxAppendRefs, appendedRefs), appendsToSegments(2)},
	}
}

func promotionOfLargeHeaders() scenario {
	const bytesPerAppend = 64 << 10
	return scenario{
		name: "promotion of large headers",
		prepare: func(r *run) {
			orderedTopic(topics.Config{Delays: record.DelaysAllowed})(r)
			r.sendLargeHeaders(bytesPerAppend, sendDelay)
			time.Sleep(sendDelay)
		},
		act:   func(r *run) { r.work(0) },
		shows: []evidence{splits("promoted bytes of headers", bytesPerAppend, appendedHeaderBytes)},
	}
}

// splitAndMerge sends before and after each change, through processes whose maps are stale, and consumes across the segments.
func splitAndMerge() scenario {
	// reshape repeats a change as an operator does, who first lists the segments after an error.
	reshape := func(r *run, want int, change func(ctx context.Context, p *testsys.Process, open []queue.SegmentID) error) {
		r.request("a change of the segments", func(ctx context.Context, p *testsys.Process) error {
			var open []queue.SegmentID
			for _, seg := range r.sys.Topic(orders).Open {
				open = append(open, seg.ID)
			}
			if len(open) == want {
				return nil
			}
			return change(ctx, p, open)
		})
	}
	return scenario{
		name: "split and merge", prepare: orderedTopic(topics.Config{}),
		act: func(r *run) {
			r.send(orders, withSequence("producer", 1), r.newMessages(orders, 8, 8)...)
			reshape(r, 3, func(ctx context.Context, p *testsys.Process, open []queue.SegmentID) error {
				_, err := p.Scale.Split(ctx, scale.SplitRequest{Topic: orders, Segment: open[0], Into: 3})
				return err
			})
			r.send(orders, withSequence("producer", 2), r.newMessages(orders, 8, 8)...)
			reshape(r, 1, func(ctx context.Context, p *testsys.Process, open []queue.SegmentID) error {
				_, err := p.Scale.Merge(ctx, scale.MergeRequest{Topic: orders, Segments: open})
				return err
			})
			r.send(orders, withSequence("producer", 3), r.newMessages(orders, 8, 8)...)
			r.work(pollInterval)
		},
		shows: []evidence{appendsToSegments(3), writes("a sealed head", named("seal"))},
	}
}
