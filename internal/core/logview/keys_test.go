package logview_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

type fixture struct{ *testsys.System }

// onLambda runs test in simulated time, with the profile of a function.
func onLambda(t *testing.T, test func(f fixture)) {
	t.Helper()
	testsys.Simulate(t, system.Deps{Profile: system.Lambda()}, func(s *testsys.System) { test(fixture{s}) })
}

// hashlessStore writes what older data has: refs and attempt records without key hashes.
type hashlessStore struct{ meta.Store }

func (s hashlessStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	switch o := op.(type) {
	case record.Append:
		o.Refs = slices.Clone(o.Refs)
		for i := range o.Refs {
			o.Refs[i].KeyHashes = nil
		}
		op = o
	case meta.Put:
		if attempt, ok := o.Record.(*record.Attempt); ok {
			old := *attempt
			old.KeyHashes = false
			o.Record = &old
			op = o
		}
	}
	return s.Store.Apply(ctx, op)
}

func withoutHashes(d *system.Deps) { d.Meta = hashlessStore{d.Meta} }

// sendWithoutHashes is sendSingly for older data.
func (f fixture) sendWithoutHashes(topic string, messages []produce.Message) {
	f.T.Helper()
	f.Restart(withoutHashes)
	f.sendSingly(topic, messages)
	f.Restart(testsys.WithMeta(f.Meta))
}

// keyed returns n messages, each with a key of its own.
func keyed(n int) []produce.Message {
	messages := make([]produce.Message, n)
	for i := range messages {
		messages[i] = produce.Message{Key: fmt.Appendf(nil, "key %d", i), Body: []byte("body")}
	}
	return messages
}

// sendSingly sends each message in a request of its own.
func (f fixture) sendSingly(topic string, messages []produce.Message) {
	f.T.Helper()
	for _, m := range messages {
		f.Send(topic, m)
		f.Advance(time.Second)
	}
}

// checkKeyHashes returns how many stored refs of few messages have key hashes, and how many have none. Each hash must be that
// of the key in the batch's index.
func (f fixture) checkKeyHashes() (with, without int) {
	f.T.Helper()
	for _, item := range f.Records.All() {
		for ref := range record.RefsIn(item.Record) {
			if !ref.HasKeyHashes() {
				if ref.Count <= record.MaxKeyHashes {
					without++
				}
				continue
			}
			with++
			index, _, err := f.Produce.Log.Index(f.T.Context(), ref.Ref)
			f.Must(err)
			for i, hash := range ref.Keys() {
				if entry, _ := index.Entry(int(ref.First) + i); hash != record.HashKey(entry.Key) {
					f.T.Errorf("message %d of the ref at offset %d has the hash %x, which is not that of the key %q", i, ref.Offset, hash, entry.Key)
				}
			}
		}
	}
	return with, without
}

func (f fixture) wantKeyHashes(wantWith, wantWithout int) {
	f.T.Helper()
	if with, without := f.checkKeyHashes(); with != wantWith || without != wantWithout {
		f.T.Errorf("%d refs of few messages have key hashes and %d have none, want %d and %d", with, without, wantWith, wantWithout)
	}
}

// keysOfEachSegment returns one message for each segment of a topic, in descending order of their slots.
func (f fixture) keysOfEachSegment(topic string) (messages []produce.Message) {
	candidates := keyed(100)
	for _, seg := range slices.Backward(f.Topic(topic).Open) {
		i := slices.IndexFunc(candidates, func(m produce.Message) bool { return seg.Range.Contains(queue.SlotOf(m.Key)) })
		messages = append(messages, candidates[i])
	}
	return messages
}

// deadLetterBatch sends a batch of five messages to the topic t, and moves them to the topic dead.
func (f fixture) deadLetterBatch() {
	f.CreateTopic("dead", topics.Config{})
	f.Subscribe("t", "s", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
	f.Send("t", keyed(5)...)
	f.Must(f.Consume.Release(f.T.Context(), "t", "s", testsys.Receipts(f.Claim("t", "s", 5)), consume.ReleaseOptions{DeadLetter: true}))
}

// compact runs the compactor once all refs are old enough to be rewritten.
func (f fixture) compact(topic string) {
	f.Advance(queue.CompactAge + time.Minute)
	m := f.Topic(topic)
	f.PutRecord(&record.Work{Due: f.Millis(), Segment: m.Open[0].ID, Topic: m.ID()})
	mergeAll := func(d *system.Deps) { d.Profile.SaveCompactorCalls, d.Compact.TargetBytes = false, 500 }
	f.Must(f.NewProcess(mergeAll).Compact.Run(f.T.Context()))
}

func TestRefsOfFewMessagesHaveKeyHashes(t *testing.T) {
	delayed := func(messages []produce.Message) []produce.Message {
		for i := range messages {
			messages[i].Delay, messages[i].HasDelay = time.Minute, true
		}
		return messages
	}
	sendOnce := func(idempotency produce.Idempotency) func(f fixture) {
		return func(f fixture) {
			f.Must(f.TrySend(produce.Request{Topic: "t", Messages: keyed(1), Idempotency: idempotency}))
		}
	}
	for name, tc := range map[string]struct {
		config topics.Config
		write  func(f fixture)
		// small is the number of refs with few messages that write leaves.
		small int
	}{
		"a send":               {write: func(f fixture) { f.Send("t", keyed(1)...) }, small: 1},
		"a send without a key": {write: func(f fixture) { f.Send("t", produce.Message{}) }, small: 1},
		"a small batch":        {write: func(f fixture) { f.Send("t", keyed(record.MaxKeyHashes)...) }, small: 1},
		"a larger batch":       {write: func(f fixture) { f.Send("t", keyed(record.MaxKeyHashes+1)...) }},
		"a batch that a promotion cuts": {topics.Config{Delays: record.DelaysAllowed, MinSegments: 4}, func(f fixture) {
			f.Send("t", delayed(f.keysOfEachSegment("t"))...)
			f.Advance(time.Minute)
			f.Must(f.Delay.Promote(f.T.Context(), f.Topic("t"), f.Millis(), 4))
		}, 4},
		"an idempotency key":      {write: sendOnce(produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}), small: 1},
		"a producer's sequence":   {write: sendOnce(produce.Idempotency{ProducerID: "p", Sequence: 1}), small: 1},
		"rolled pages":            {write: func(f fixture) { f.sendSingly("t", keyed(40)) }, small: 40},
		"a batch over segments":   {topics.Config{MinSegments: 4}, func(f fixture) { f.Send("t", f.keysOfEachSegment("t")...) }, 4},
		"dead letters of a batch": {write: fixture.deadLetterBatch, small: 5},
		"redriven messages": {write: func(f fixture) {
			f.deadLetterBatch()
			f.Must(f.Redrive.Start(f.T.Context(), "dead", record.RedriveConfig{}))
			f.Must(f.Redrive.Run(f.T.Context()))
		}, small: 10},
		"a dedup ID": {topics.Config{DedupWindow: time.Minute}, func(f fixture) {
			f.Send("t", produce.Message{Key: []byte("key"), DedupID: "id"})
		}, 1},
		"an encoded batch": {write: func(f fixture) {
			enc := batch.NewEncoder(batch.Options{})
			f.Must(enc.Add(&batch.Record{Key: []byte("key"), Slot: queue.SlotOf([]byte("key"))}))
			data, err := enc.Finish(nil, f.IDs.Nonce())
			f.Must(err)
			f.Must(f.Produce.ProduceBatch(f.T.Context(), produce.BatchRequest{Topic: "t", Data: data}))
		}, small: 1},
		"a transaction, as of a forward": {write: func(f fixture) {
			prepared, err := f.Produce.Prepare(f.Topic("t"), keyed(1)...)
			f.Must(err)
			guard := meta.Put{Record: &record.Attempt{Token: "guard"}, If: meta.Absent(), Version: meta.NewVersion(f.IDs)}
			f.Must(prepared.Commit(f.T.Context(), guard))
		}, small: 1},
		"a group commit over segments": {topics.Config{MinSegments: 4}, func(f fixture) {
			p := f.NewProcess(testsys.WithMeta(slowStore{f.Meta}))
			var senders sync.WaitGroup
			used := f.Count(func() {
				for _, m := range f.keysOfEachSegment("t") {
					senders.Go(func() { p.Send("t", m) })
				}
				senders.Wait()
			})
			if used.Ops("put payload") == 4 {
				f.T.Error("the sends were not coalesced")
			}
		}, 4},
		"a promoted message": {topics.Config{Delays: record.DelaysAllowed}, func(f fixture) {
			f.Send("t", delayed(keyed(1))...)
			f.Advance(time.Minute)
			f.Must(f.Delay.Promote(f.T.Context(), f.Topic("t"), f.Millis(), 1))
		}, 1},
		"an edited delayed message": {topics.Config{Delays: record.DelaysAllowed}, func(f fixture) {
			id := *f.Send("t", delayed(keyed(3))...).Runs[0].Delayed
			id.Index = 0 // the other two stay adjacent
			f.Must(f.Delay.Edit(f.T.Context(), "t", id, delay.Edit{Body: new([]byte("new"))}))
		}, 2},
		"merged batches": {topics.Config{Retention: topics.Retention{Age: 100 * 24 * time.Hour}}, func(f fixture) {
			f.sendSingly("t", keyed(40))
			f.compact("t")
			page, _, err := record.FetchPage(f.T.Context(), f.Records, f.Topic("t").Open[0].ID, 0)
			f.Must(err)
			if page.Refs[0].Object != page.Refs[1].Object {
				f.T.Error("nothing was merged")
			}
		}, 40},
		"compaction by key": {topics.Config{Compaction: record.LatestPerKey}, func(f fixture) {
			f.Send("t", keyed(6)...)
			f.Send("t", keyed(5)...)
			f.compact("t")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			onLambda(t, func(f fixture) {
				f.CreateTopic("t", tc.config)
				tc.write(f)
				f.wantKeyHashes(tc.small, 0)
			})
		})
	}
}

// A new process claims 10 of 200 messages that were sent singly, while 100 are in flight. It reads the payload records of only the 10.
func TestColdClaimStoreCalls(t *testing.T) {
	ordered, limited := topics.SubscriptionConfig{Ordering: record.OrderingKey}, topics.SubscriptionConfig{MaxInFlightPerKey: 2}
	rated := topics.SubscriptionConfig{RateLimitPerKey: record.RateLimit{Deliveries: 1000, Period: time.Second, Burst: 1000}}
	const (
		twoPages   = "get cursor 1, get head 1, get payload 10, query page 2, take 1"
		threePages = "get cursor 1, get head 1, get payload 10, query page 3, take 1"
		withTokens = "get all 1, get cursor 1, get head 1, get payload 10, put rate_buckets 10, query page 3, take 1"
	)
	for name, tc := range map[string]struct {
		config   topics.SubscriptionConfig
		messages []produce.Message
		want     string
		// payloadsWithoutHashes is the number of payload records that the claim reads in older data.
		payloadsWithoutHashes int
	}{
		"plain":                 {topics.SubscriptionConfig{}, keyed(200), twoPages, 10},
		"ordered":               {ordered, keyed(200), threePages, 110},
		"ordered, without keys": {ordered, make([]produce.Message, 200), threePages, 110},
		"a limit per key":       {limited, keyed(200), threePages, 110},
		"a rate limit per key":  {rated, keyed(200), withTokens, 110},
		"fair":                  {topics.SubscriptionConfig{Fair: true}, keyed(200), twoPages, 100},
	} {
		t.Run(name, func(t *testing.T) {
			for hashes, wantPayloads := range map[bool]int{true: 10, false: tc.payloadsWithoutHashes} {
				onLambda(t, func(f fixture) {
					f.CreateTopic("t", topics.Config{})
					f.Subscribe("t", "s", tc.config)
					if hashes {
						f.sendSingly("t", tc.messages)
					} else {
						f.sendWithoutHashes("t", tc.messages)
					}
					if n := len(f.Claim("t", "s", 100).Deliveries); n != 100 {
						t.Fatalf("the first claim got %d messages, want 100", n)
					}
					reads := &payloadReads{Store: f.Meta}
					cold := f.NewProcess(testsys.WithMeta(reads))
					cold.Topic("t")
					used := f.Count(func() {
						if n := len(cold.Claim("t", "s", 10).Deliveries); n != 10 {
							t.Errorf("the claim got %d messages, want 10", n)
						}
					})
					if n := int(reads.n.Load()); n != wantPayloads {
						t.Errorf("with hashes: %t: the claim read %d payload records, want %d", hashes, n, wantPayloads)
					}
					if hashes {
						teststore.WantOps(t, "the claim", used, tc.want)
					}
				})
			}
		})
	}
}

// The runs of a larger batch would enlarge the heads of a busy topic, although they share one read of the index.
func TestRunsOfALargerBatchHaveNoKeyHashes(t *testing.T) {
	onLambda(t, func(f fixture) {
		f.CreateTopic("t", topics.Config{MinSegments: 4})
		each := f.keysOfEachSegment("t")
		f.Send("t", slices.Concat(each, each[1:])...)
		f.wantKeyHashes(1, 3) // one run has a single message
	})
}

// A filter needs the headers in each index. Key hashes must not make it read the indexes one after the other, even if the lookahead
// of a fair subscription has cached the keys.
func TestFilterReadsIndexesInParallel(t *testing.T) {
	filter := queue.Filter{Headers: queue.HeaderFilter{"kind": {{Equals: new("wanted")}}}}
	for name, config := range map[string]topics.SubscriptionConfig{
		"plain":   {Filter: filter},
		"ordered": {Filter: filter, Ordering: record.OrderingKey},
		"fair":    {Filter: filter, Fair: true},
	} {
		t.Run(name, func(t *testing.T) {
			onLambda(t, func(f fixture) {
				const count = 100
				f.CreateTopic("t", topics.Config{})
				f.Subscribe("t", "s", config)
				messages := keyed(count)
				for i := range messages {
					messages[i].Key = messages[i%2].Key
				}
				messages[count-1].Headers = map[string]string{"kind": "wanted"}
				f.sendSingly("t", messages)

				wantParallel := func(what string, read func(p *testsys.Process)) {
					reads := &payloadReads{Store: f.Meta, latency: time.Millisecond}
					began := f.Now()
					read(f.NewProcess(testsys.WithMeta(reads)))
					if n, rounds := reads.n.Load(), int(f.Now().Sub(began)/reads.latency); n != count || rounds > count/4 {
						t.Errorf("%s read %d payload records in %d rounds, want %d in at most %d", what, n, rounds, count, count/4)
					}
				}
				wantParallel("the status", func(p *testsys.Process) { f.Must(p.Backlog.Status(f.T.Context(), "t", "s")) })
				wantParallel("the claim", func(p *testsys.Process) {
					if got := p.Claim("t", "s", 10).Deliveries; len(got) != 1 || got[0].Offset != count-1 {
						t.Errorf("got %d deliveries, want only the last message", len(got))
					}
				})
			})
		})
	}
}

func TestKeyKeepsItsOrderAcrossRefsWithAndWithoutHashes(t *testing.T) {
	onLambda(t, func(f fixture) {
		f.CreateTopic("t", topics.Config{})
		f.Subscribe("t", "s", topics.SubscriptionConfig{Ordering: record.OrderingKey})
		f.sendWithoutHashes("t", keyed(1))
		f.sendSingly("t", keyed(2))
		f.wantKeyHashes(2, 1)
		for _, want := range []queue.Offset{0, 2} {
			if got := f.NewProcess().Claim("t", "s", 1).Deliveries; len(got) != 1 || got[0].Offset != want {
				t.Errorf("got %+v, want the message at offset %d", got, want)
			}
		}
	})
}

// DynamoDB recognizes the append of an earlier attempt by the bytes of its refs.
func TestRetryAppendsTheSameBytes(t *testing.T) {
	for name, firstHasHash := range map[string]bool{"an older attempt record": false, "a current one": true} {
		t.Run(name, func(t *testing.T) {
			onLambda(t, func(f fixture) {
				f.CreateTopic("t", topics.Config{})
				req := produce.Request{Topic: "t", Messages: keyed(1), Idempotency: produce.Idempotency{IdempotencyKey: "k", BodyHash: "h"}}
				plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "append", Fault: fault.FailBefore})
				first := []testsys.Option{testsys.WithFaults(plan)}
				if !firstHasHash {
					first = append(first, withoutHashes)
				}
				if _, err := f.NewProcess(first...).TrySend(req); err == nil {
					t.Fatal("the first attempt has succeeded")
				}
				f.Must(f.TrySend(req))
				if with, without := f.checkKeyHashes(); with+without != 1 || (with == 1) != firstHasHash {
					t.Errorf("%d refs have a key hash and %d have none; the first attempt had one: %t", with, without, firstHasHash)
				}
			})
		})
	}
}

// slowStore takes a millisecond for each single write, so that concurrent sends overlap.
type slowStore struct{ meta.Store }

func (s slowStore) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	time.Sleep(time.Millisecond)
	return s.Store.Apply(ctx, op)
}

// payloadReads counts the payload records that are read, and delays each call that reads any.
type payloadReads struct {
	meta.Store
	latency time.Duration
	n       atomic.Int64
}

func (s *payloadReads) note(keys ...meta.Key) {
	if record.KindAt(keys[0]) == meta.KindPayload {
		s.n.Add(int64(len(keys)))
		time.Sleep(s.latency)
	}
}

func (s *payloadReads) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	s.note(key)
	return s.Store.Get(ctx, key)
}

func (s *payloadReads) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	s.note(keys...)
	return s.Store.GetAll(ctx, keys)
}
