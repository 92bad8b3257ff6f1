package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// eraseTime is how long after a drop the compactor must have deleted the bodies. The stores need the rest of three hours.
const eraseTime = 2*time.Hour + 15*time.Minute

// repackFixture has one long-lived compactor, and sends bodies that can be recognized in the stores.
type repackFixture struct {
	*fixture
	service    *compact.Service
	lead       func()
	nextRepack time.Time
	bodyBytes  int
	sent       int
}

func newRepackFixture(t *testing.T, bodyBytes int) *repackFixture {
	f := &repackFixture{fixture: newIndexedFixture(t, system.Embedded()), bodyBytes: bodyBytes}
	f.targetBytes = 60 * int64(bodyBytes)
	f.use(f.compactor(f.Meta, f.Blob))
	f.lead() // completes the first scan, so that only the index leads to visits for an hour
	return f
}

// use replaces the compactor and the leader, as a restart does.
func (f *repackFixture) use(s *compact.Service) { f.service, f.lead = s, f.leaderOf(s) }

var bodyLabel = regexp.MustCompile(`<body \d+>`)

func (f *repackFixture) messages(n int) (out []produce.Message) {
	for range n {
		f.sent++
		body := append(fmt.Appendf(nil, "<body %d>", f.sent), bytes.Repeat([]byte{'x'}, f.bodyBytes)...)
		out = append(out, produce.Message{Key: fmt.Append(nil, f.sent), Body: body})
	}
	return out
}

// serve runs the leader and the compactor on the schedule of a server.
func (f *repackFixture) serve(d time.Duration) {
	f.T.Helper()
	for range d / background.CompactInterval {
		f.Advance(background.CompactInterval)
		f.lead()
		f.Must(f.service.Run(f.T.Context()))
		if !f.Now().Before(f.nextRepack) {
			f.Must(f.service.Repack(f.T.Context()))
			f.nextRepack = f.Now().Add(compact.RepackInterval)
		}
	}
}

// sendMerged creates the topic "one" with 200 messages, most of them in merged objects that Repack has already checked.
func (f *repackFixture) sendMerged(cfg topics.Config) {
	f.CreateTopic("one", cfg)
	for range 100 {
		f.Send("one", f.messages(2)...)
	}
	f.Advance(queue.CompactAge + time.Minute)
	f.scheduleMerge("one")
	f.serve(2 * time.Hour)
}

func (f *repackFixture) at(offset queue.Offset) topics.Start {
	return topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{f.firstSegment("one"): offset}}
}

func (f *repackFixture) truncate(before topics.Start) {
	f.Must(f.Topics.Truncate(f.T.Context(), "one", before))
}

func (f *repackFixture) storedLabels() []string {
	var data []byte
	for _, key := range f.ObjectKeys() {
		object, err := f.Objects.Get(f.T.Context(), key, blob.Span{}, nil)
		f.Must(err)
		data = append(data, object...)
	}
	for _, item := range f.Records.All() {
		if p, ok := item.Record.(*record.Payload); ok {
			data = append(data, p.Data...)
		}
	}
	return slices.Sorted(slices.Values(bodyLabel.FindAllString(string(data), -1)))
}

// readAll returns the appended and delayed messages of the topics, by ID.
func (f *repackFixture) readAll(names []string) map[string]readMessage {
	all := make(map[string]readMessage)
	for _, name := range names {
		for id, m := range f.read(name) {
			all[id.String()] = m
		}
	}
	for _, item := range f.Records.All() {
		d, ok := item.Record.(*record.Delayed)
		for i := uint32(0); ok && i < d.Ref.Count; i++ {
			if !slices.Contains(d.Removed, i) {
				id := queue.DelayedID{Visible: d.Visible, Entry: d.ID, Index: i}
				m, err := f.NewProcess().Delay.Get(f.T.Context(), "one", id)
				f.Must(err)
				all[id.String()] = readMessage{key: string(m.Key), body: string(m.Body), visible: m.Visible, expires: m.Expires}
			}
		}
	}
	return all
}

// wantOnly checks that the topics have exactly these messages, and that the stores have one copy of each and no other body.
func (f *repackFixture) wantOnly(names []string, want map[string]readMessage) {
	f.T.Helper()
	if got := f.readAll(names); !maps.Equal(got, want) {
		f.T.Errorf("the messages have changed: there are %d, and were %d", len(got), len(want))
	}
	var labels []string
	for _, m := range want {
		labels = append(labels, bodyLabel.FindString(m.body))
	}
	slices.Sort(labels)
	if stored := f.storedLabels(); !slices.Equal(stored, labels) {
		f.T.Errorf("the stores have %d bodies, want only those of the %d readable messages", len(stored), len(labels))
	}
}

// pinningCases drop some of the messages of an object. Each returns the topics that are left.
var pinningCases = map[string]func(*repackFixture) []string{
	"truncation within a merged object": func(f *repackFixture) []string {
		f.sendMerged(topics.Config{})
		f.truncate(f.at(71))
		return []string{"one"}
	},
	"two truncations within a batch in the head": func(f *repackFixture) []string {
		f.CreateTopic("one", topics.Config{DefaultTTL: 1000 * time.Hour})
		f.Send("one", f.messages(20)...)
		f.truncate(f.at(3))
		f.serve(time.Hour)
		f.truncate(f.at(7))
		return []string{"one"}
	},
	"batch shared by segments": func(f *repackFixture) []string {
		f.CreateTopic("one", topics.Config{MinSegments: 2})
		f.Send("one", f.messages(20)...)
		f.truncate(f.at(2))
		return []string{"one"}
	},
	"dead letters": func(f *repackFixture) []string {
		f.sendMerged(topics.Config{})
		f.CreateTopic("dead", topics.Config{})
		f.Subscribe("one", "sub", topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
		f.deadLetter(f.Process, "one", 5)
		f.Must(f.Topics.Delete(f.T.Context(), "one"))
		return []string{"dead"}
	},
	"delayed messages": func(f *repackFixture) []string {
		f.CreateTopic("one", topics.Config{DefaultDelay: 300 * time.Hour, MaxDelay: 300 * time.Hour})
		messages := f.messages(10)
		messages[9].HasDelay = true
		id := *f.Send("one", messages...).Runs[0].Delayed
		f.Must(f.Delay.Edit(f.T.Context(), "one", id, delay.Edit{Delay: new(time.Duration(0))}))
		f.Must(delaytest.PromoteAll(f.T.Context(), f.Delay))
		f.truncate(topics.Start{Kind: topics.StartLatest})
		return []string{"one"}
	},
	"gap behind a fork": func(f *repackFixture) []string {
		f.sendMerged(topics.Config{})
		f.Must(f.Topics.Fork(f.T.Context(), "one", "fork", f.at(11)))
		f.truncate(f.at(151))
		return []string{"one", "fork"}
	},
	"fork of a deleted topic": func(f *repackFixture) []string {
		f.sendMerged(topics.Config{})
		f.Must(f.Topics.Fork(f.T.Context(), "one", "fork", f.at(11)))
		f.Must(f.Topics.Delete(f.T.Context(), "one"))
		return []string{"fork"}
	},
	"long retention age": func(f *repackFixture) []string {
		const age = 100 * 24 * time.Hour
		f.CreateTopic("one", withRetention(topics.Retention{Age: age}))
		for _, pause := range []time.Duration{10 * time.Minute, 5 * time.Hour, age - 6*time.Hour} {
			f.Send("one", f.messages(5)...)
			f.Advance(pause)
		}
		f.rollAll("one")
		f.serve(time.Hour) // the second batch ages out just after the pass that drops the first
		return []string{"one"}
	},
	"short retention age after a quiet day": func(f *repackFixture) []string {
		f.CreateTopic("one", withRetention(topics.Retention{Age: 2 * time.Minute}))
		f.serve(20 * time.Hour)
		f.Send("one", f.messages(5)...)
		f.serve(2 * time.Minute)
		return []string{"one"}
	},
}

// eachPinningCase runs each case with messages that are copied into payload records, and into objects.
func eachPinningCase(t *testing.T, test func(t *testing.T, prepare func(*testing.T) (*repackFixture, []string))) {
	for name, drop := range pinningCases {
		for _, size := range []int{20, 2000} {
			t.Run(fmt.Sprintf("%s/%d bytes", name, size), func(t *testing.T) {
				test(t, func(t *testing.T) (*repackFixture, []string) {
					f := newRepackFixture(t, size)
					return f, drop(f)
				})
			})
		}
	}
}

func TestDroppedBodiesAreDeletedInTime(t *testing.T) {
	eachPinningCase(t, func(t *testing.T, prepare func(*testing.T) (*repackFixture, []string)) {
		f, names := prepare(t)
		want := f.readAll(names)
		if len(want) >= len(f.storedLabels()) {
			t.Fatal("the case has dropped nothing")
		}
		f.nextRepack = f.Now().Add(compact.RepackInterval) // the worst case
		f.serve(eraseTime)
		f.wantOnly(names, want)

		// A new process copies nothing again, and its sweep finds the owners of the copies.
		f.Advance(2 * time.Hour)
		f.use(f.compactor(f.Meta, f.Blob))
		f.lead()
		f.Must(f.service.Repack(t.Context()))
		f.sweep()
		f.wantOnly(names, want)
		if findings := f.Fsck(); len(findings) > 0 {
			t.Errorf("fsck: %v", findings)
		}
		for _, name := range names {
			f.Must(f.Topics.Delete(t.Context(), name))
		}
		f.collectAll()
		f.collectAll()
		f.wantOnly(nil, nil)
		f.Audit()
	})
}

// The index keeps the topics that have yet to be repacked. The scan, which would find them too, is postponed.
func TestRepackingContinuesAfterRestart(t *testing.T) {
	eachPinningCase(t, func(t *testing.T, prepare func(*testing.T) (*repackFixture, []string)) {
		f, names := prepare(t)
		want := f.readAll(names)
		f.nextRepack = f.Now().Add(compact.RepackInterval)
		f.serve(compact.RepackInterval - background.CompactInterval)
		f.use(f.compactor(f.Meta, f.Blob))
		for range (3*time.Hour - compact.RepackInterval) / (10 * time.Minute) {
			f.PutRecord(&record.Progress{Name: "topics", After: `{"complete":true}`, Again: f.Millis().Add(time.Hour)})
			f.serve(10 * time.Minute)
		}
		f.wantOnly(names, want)
		if index, err := f.Activity.Read(t.Context()); err != nil || len(index) > 0 && !f.Topic(names[0]).Topic.EverDelayed() {
			t.Errorf("the index still has %v: %v", index, err)
		}
	})
}

func TestPurgedDelayedBodiesAreDeletedInTime(t *testing.T) {
	f := newRepackFixture(t, 20)
	f.use(f.Compact)
	f.CreateTopic("one", topics.Config{DefaultDelay: 300 * time.Hour, MaxDelay: 300 * time.Hour})
	f.Send("one", f.messages(3)...)
	f.Must(f.Topics.CommitPurge(t.Context(), f.Topic("one"), true))
	f.serve(eraseTime)
	f.wantOnly(nil, nil)
}

// A copy that replaced a changed entry would bring back a canceled message, or have a promoted one delivered twice.
func TestRepackLeavesAnEntryThatChangesDuringTheCopy(t *testing.T) {
	const delayTime = 300 * time.Hour
	for name, change := range map[string]func(*repackFixture, queue.DelayedID){
		"canceled": func(f *repackFixture, id queue.DelayedID) { f.Must(f.Delay.Cancel(f.T.Context(), "one", id, "")) },
		"promoted": func(f *repackFixture, _ queue.DelayedID) {
			f.Advance(delayTime)
			f.Must(delaytest.PromoteAll(f.T.Context(), f.Delay))
		},
	} {
		for _, size := range []int{20, 2000} {
			t.Run(fmt.Sprintf("%s/%d bytes", name, size), func(t *testing.T) {
				f := newRepackFixture(t, size)
				f.CreateTopic("one", topics.Config{DefaultDelay: delayTime, MaxDelay: delayTime})
				messages := f.messages(10)
				for i := range messages {
					messages[i].Key = []byte("key") // so that they share an entry
				}
				id := *f.Send("one", messages...).Runs[0].Delayed
				f.Must(f.Delay.Cancel(t.Context(), "one", id, "")) // only a copy can erase its body
				id.Index++

				var want map[string]readMessage
				changeFirst := meta.Listener{BeforeWrite: func(_ context.Context, w meta.Write) error {
					for op := range w.Ops() {
						if put, ok := op.(meta.Put); ok && put.Record.Kind() == meta.KindDelayed && want == nil {
							change(f, id)
							want = f.readAll([]string{"one"})
						}
					}
					return nil
				}}
				f.use(f.compactor(meta.Observe(f.Meta, changeFirst), f.Blob))
				f.serve(eraseTime)
				if want == nil {
					t.Fatal("the entry was not copied")
				}
				f.serve(eraseTime)
				f.wantOnly([]string{"one"}, want)
			})
		}
	}
}

func TestRepackSurvivesFaults_Slow(t *testing.T) {
	eachPinningCase(t, func(t *testing.T, prepare func(*testing.T) (*repackFixture, []string)) {
		fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
			f, names := prepare(t)
			want := f.readAll(names)
			f.Advance(compact.RepackInterval)
			f.run()
			f.use(f.compactor(f.Faulty(plan)))
			for _, name := range names {
				_, _ = f.service.Visit(t.Context(), compact.TopicState{Status: new(f.Status(name))})
			}
			_ = f.service.Repack(t.Context())
			plan.Heal()
			f.serve(4 * time.Hour)
			f.wantOnly(names, want)
			f.Audit()
		})
	})
}

// A start that creeps through a large object must not cause a copy of that object each time.
func TestRepackCopiesLittleForEachDrop(t *testing.T) {
	f := newRepackFixture(t, 20_000)
	f.sendMerged(topics.Config{})
	var written int64
	const drops = 32 // through the first object
	for i := range queue.Offset(drops) {
		before := f.ObjectKeys()
		f.truncate(f.at(2 * (i + 1)))
		f.serve(compact.RepackInterval)
		for _, key := range f.ObjectKeys() {
			if !slices.Contains(before, key) {
				data, err := f.Objects.Get(t.Context(), key, blob.Span{}, nil)
				f.Must(err)
				written += int64(len(data))
			}
		}
	}
	if dropped := int64(2 * drops * f.bodyBytes); written > 4*dropped {
		t.Errorf("%d bytes were copied to drop %d", written, dropped)
	}
	if got, want := f.service.Totals.Repacked.Load(), uint64(written)/uint64(f.bodyBytes); got != want {
		t.Errorf("got a total of %d repacked messages, want %d", got, want)
	}
}

// After a drop, Repack reads only the first pages of a long segment. Large headers in the refs make this one long.
func TestRepackStoreCalls(t *testing.T) {
	f := newRepackFixture(t, 2000)
	f.sendMerged(topics.Config{})
	for range 1500 {
		reference := produce.Reference{Object: f.upload("one", "x"), Headers: map[string]string{"h": strings.Repeat("h", 8000)}}
		f.Must(f.Produce.References(t.Context(), produce.ReferencesRequest{Topic: "one", References: []produce.Reference{reference}}))
	}
	repack := func() { f.Must(f.service.Repack(t.Context())) }
	f.Advance(time.Minute)
	f.lead()
	f.WantOps("new pages", "get all head 1, get topic 1, query 1, query page 13, query segment 1", repack)
	f.WantOps("no change", "", repack)
	f.truncate(f.at(3))
	f.Advance(time.Minute)
	f.lead()
	f.WantOps("after a drop", "get all head 1, get lease 1, get object 3, get topic 1, put drop 4, put lease 2, put object 2, "+
		"put page 2, query 1, query page 9, query segment 1", repack)
	f.serve(eraseTime)
	if n := len(f.storedLabels()); n != 197 {
		t.Errorf("%d bodies are stored, want 197", n)
	}
	f.paidCalls = true
	f.use(f.compactor(f.Meta, f.Blob))
	f.truncate(f.at(5))
	f.lead()
	f.WantOps("where requests are paid", "", repack)
}
