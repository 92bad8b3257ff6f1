package engine

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// damageFixture is a system with the topic "orders", whose records a test damages.
type damageFixture struct {
	*testsys.System
	t   *testing.T
	log bytes.Buffer
}

func newDamageFixture(t *testing.T, sub topics.SubscriptionConfig) *damageFixture {
	f := &damageFixture{t: t}
	stores := teststore.New(t, teststore.Options{Tick: true})
	f.System = testsys.New(stores, system.Deps{
		Profile: testsys.Profile(t), After: testsys.SkipWaits(stores), Logger: slog.New(slog.NewTextHandler(&f.log, nil)),
	})
	f.CreateTopic("dead", topics.Config{})
	f.CreateTopic("orders", topics.Config{Delays: record.DelaysAllowed, MaxDelay: time.Hour})
	f.Subscribe("orders", "billing", sub)
	return f
}

// send produces n messages, each in its own request.
func (f *damageFixture) send(topic string, n int, after time.Duration) (ids []queue.DelayedID) {
	for i := range n {
		f.Send(topic, produce.Message{Key: fmt.Append(nil, i), Body: []byte("x"), Delay: after, HasDelay: after > 0})
	}
	waiting, _, err := f.Delay.List(f.t.Context(), topic, delay.ListOptions{Limit: 100})
	f.Must(err)
	for _, m := range waiting {
		ids = append(ids, m.ID)
	}
	return ids
}

// keys returns the keys of all records of a kind.
func (f *damageFixture) keys(kind meta.Kind) (keys []meta.Key) {
	for _, item := range f.Records.All() {
		if item.Record.Kind() == kind {
			keys = append(keys, item.Record.Key())
		}
	}
	return keys
}

// damage flips a bit of a record, and empties the caches.
func (f *damageFixture) damage(key meta.Key) {
	f.Records.Damage(key)
	f.Restart()
}

// drain acknowledges all messages that can be claimed now, and returns their number and the error of the last claim.
func (f *damageFixture) drain(topic, sub string) (n int, _ error) {
	for empty := 0; ; {
		claimed, err := f.Consume.Claim(f.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: sub, MaxMessages: 20})
		if len(claimed.Deliveries) == 0 {
			empty++
			if err != nil || empty == 5 { // a claim that gets only unreadable messages returns none
				return n, err
			}
			continue
		}
		for _, d := range claimed.Deliveries {
			n += d.Count
		}
		f.Ack(topic, sub, testsys.Receipts(claimed)...)
	}
}

func (f *damageFixture) wantDrained(topic, sub string, want int) {
	f.t.Helper()
	if n, err := f.drain(topic, sub); n != want || err != nil {
		f.t.Errorf("%s/%s got %d messages and error %v, want %d", topic, sub, n, err, want)
	}
}

// unreadableProblem returns the cause of the problem "unreadable" of orders/billing, or "" if it has none.
func (f *damageFixture) unreadableProblem() (string, error) {
	m, sub, err := f.Catalog.OpenSubscription(f.t.Context(), "orders", "billing")
	if err != nil {
		return "", err
	}
	report, err := f.Diagnose.Subscription(f.t.Context(), m, sub, "orders")
	for _, p := range report.Problems {
		if p.Code == wire.ProblemUnreadable {
			return p.Cause, err
		}
	}
	return "", err
}

func (f *damageFixture) wantNamedInStatus(key meta.Key) {
	f.t.Helper()
	if cause, err := f.unreadableProblem(); !strings.Contains(cause, key.String()) {
		f.t.Errorf("the status has the problem %q and error %v, want it to name %s", cause, err, key)
	}
}

// wantHealthy checks that neither the status nor fsck finds damage.
func (f *damageFixture) wantHealthy() {
	f.t.Helper()
	if cause, err := f.unreadableProblem(); cause != "" || err != nil {
		f.t.Errorf("the status still has the problem %q and error %v", cause, err)
	}
	if found := f.Fsck(); len(found) > 0 {
		f.t.Errorf("fsck still finds %q", found)
	}
}

type findingList []*fsck.Finding

func (l *findingList) Found(f *fsck.Finding) error { *l = append(*l, f); return nil }
func (*findingList) Progress(*fsck.Summary) error  { return nil }

// repair runs fsck --repair in another process, and returns the finding about a record.
func (f *damageFixture) repair(key meta.Key) *fsck.Finding {
	f.t.Helper()
	var found findingList
	f.Must(f.NewProcess().Check(f.t.Context(), f.Records, nil, fsck.Options{Repair: true}, &found))
	i := slices.IndexFunc(found, func(finding *fsck.Finding) bool { return finding.Key == key.String() || finding.Key == key.SK })
	if i < 0 {
		f.t.Fatalf("none of fsck's %d findings names %s", len(found), key)
	}
	return found[i]
}

func TestDamagedDelayedEntryBlocksNoOther(t *testing.T) { faketime.Test(t, testDamagedDelayedEntry) }

func testDamagedDelayedEntry(t *testing.T) {
	f := newDamageFixture(t, topics.SubscriptionConfig{})
	ids := f.send("orders", 9, time.Minute)
	key := f.keys(meta.KindDelayed)[4]
	f.damage(key)
	listed, _, err := f.Delay.List(t.Context(), "orders", delay.ListOptions{Limit: 100})
	if err != nil || len(listed) != 9 || listed[4].ID != ids[4] || !queue.Is(listed[4].Err, queue.KindCorrupt) {
		t.Errorf("the listing should have the fifth of 9 messages as unreadable: %+v, %v", listed, err)
	}
	f.Advance(2 * time.Minute)
	f.wantDrained("orders", "billing", 8)
	if n := strings.Count(f.log.String(), key.String()); n != 1 {
		t.Errorf("the record was logged %d times, want once:\n%s", n, &f.log)
	}
	f.Restart() // the status must not depend on this process having promoted
	f.wantNamedInStatus(key)
	if st, err := f.Delay.Seal(t.Context(), "orders", false); err != nil || st.Topic.Closed() {
		t.Errorf("a seal must wait for the damaged entry; its error is %v", err)
	}
	if got := f.repair(key).GaveUp; !strings.Contains(got, ids[4].String()) {
		t.Errorf("the repair gave up %q, want %s", got, ids[4])
	}
	f.wantHealthy()
	f.Must(f.Maintenance.Run(t.Context(), maintenance.Options{}))
	if !f.Topic("orders").Topic.Closed() {
		t.Error("the seal is incomplete after the repair")
	}
}

func TestDamagedPageBlocksNoLaterMessage(t *testing.T) {
	for name, config := range map[string]topics.SubscriptionConfig{
		"plain":   {},
		"ordered": {Ordering: record.OrderingKey},
		"fair":    {Fair: true},
	} {
		t.Run(name, func(t *testing.T) {
			f := newDamageFixture(t, config)
			f.send("orders", 100, 0)
			key, segment := f.keys(meta.KindPage)[1], f.Topic("orders").Open[0].ID
			page := f.page(key)
			lost := len(page.Refs)
			f.damage(key)
			f.wantDrained("orders", "billing", 100-lost)
			f.wantNamedInStatus(key)
			if st, err := f.Backlog.Status(t.Context(), "orders", "billing"); err != nil || int(st.Unreadable) != lost {
				t.Errorf("the status counts %d unreadable messages, want %d; error %v", st.Unreadable, lost, err)
			}
			if got, want := f.repair(key).GaveUp, fmt.Sprintf("the messages %s-%d to %[1]s-%[3]d", segment, page.First, page.Next()-1); got != want {
				t.Errorf("the repair gave up %q, want %q", got, want)
			}
			f.Advance(time.Minute)
			f.wantDrained("orders", "billing", 0)
			f.wantHealthy()
		})
	}
}

// page reads a page, whose length depends on whether the profile rolls heads early.
func (f *damageFixture) page(key meta.Key) *record.RefPage {
	page, _, err := meta.Fetch[*record.RefPage](f.t.Context(), f.Records, key)
	f.Must(err)
	return page
}

func TestMessagesOfMissingPageCanBeSkippedOrDeadLettered(t *testing.T) {
	faketime.Test(t, testMissingPage)
}

func testMissingPage(t *testing.T) {
	for _, action := range []backlog.PendingAction{backlog.ActionSkip, backlog.ActionDeadLetter} {
		f := newDamageFixture(t, topics.SubscriptionConfig{MaxDeliveries: 5, DeadLetterTopic: "dead"})
		f.send("orders", 70, 0)
		key := f.keys(meta.KindPage)[0]
		lost := len(f.page(key).Refs)
		f.Must(f.Records.Apply(t.Context(), meta.Delete{Key: key}))
		f.Restart()
		f.wantDrained("orders", "billing", 70-lost)
		f.Must(f.Backlog.ChangePending(t.Context(), backlog.PendingChange{Topic: "orders", Subscription: "billing", Action: action, All: true}))
		if st, err := f.Backlog.Status(t.Context(), "orders", "billing"); err != nil || st.Ready+st.Delayed != 0 {
			t.Errorf("%v: messages are left: %+v, %v", action, st, err)
		}
		if n := f.Status("dead").Messages; (int(n) == lost) != (action == backlog.ActionDeadLetter) {
			t.Errorf("%v: there are %d dead letters", action, n)
		}
	}
}

// The head cannot be discarded while its IDs matter, but it must not outlive its topic.
func TestDamagedHeadIsDiscardedWithItsTopic(t *testing.T) {
	f := newDamageFixture(t, topics.SubscriptionConfig{})
	f.send("orders", 40, 0)
	key := record.HeadKey(f.Topic("orders").Open[0].ID)
	f.damage(key)
	if f.repair(key).Repaired {
		t.Fatal("the head of a topic in use was discarded")
	}
	f.Must(f.Topics.Delete(t.Context(), "orders"))
	if !f.repair(key).Repaired {
		t.Fatal("the head of a deleted topic was not discarded")
	}
	for range 5 {
		f.Advance(30 * time.Hour)
		f.Must(f.Compact.CollectAll(t.Context()))
	}
	if pages, found := f.keys(meta.KindPage), f.Fsck(); len(pages)+len(found) > 0 {
		t.Errorf("the pages %v are left, and fsck finds %q", pages, found)
	}
}

func TestDamagedCursorLeafBlocksNoOtherLeaf(t *testing.T) {
	f := newDamageFixture(t, topics.SubscriptionConfig{Backoff: []time.Duration{time.Minute}})
	f.Restart(func(d *system.Deps) { d.MaxCursorBytes = 2000 })
	f.send("orders", 60, 0)
	for i := range 60 {
		reason := consume.ReleaseOptions{Reason: fmt.Sprintf("%0100d", i)}
		f.Must(f.Consume.Release(t.Context(), "orders", "billing", testsys.Receipts(f.Claim("orders", "billing", 1)), reason))
	}
	keys := f.keys(meta.KindCursor)
	if len(keys) < 4 {
		t.Fatalf("the cursor has only %d records", len(keys))
	}
	leaf, _, err := meta.Fetch[*record.Cursor](t.Context(), f.Records, keys[1])
	f.Must(err)
	f.damage(leaf.Key())
	f.Advance(2 * time.Minute)
	f.send("orders", 5, 0)
	if n, err := f.drain("orders", "billing"); n != 65-len(leaf.Retries) || !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("got %d messages and error %v, want all 65 but the leaf's %d, and then its error", n, err, len(leaf.Retries))
	}
	f.wantNamedInStatus(leaf.Key())
	f.repair(leaf.Key())
	f.wantDrained("orders", "billing", 65)
	f.wantHealthy()
}

// A damaged record may be the only one that refers to a payload, and a damaged subscription may still need messages.
func TestNothingIsDeletedBecauseOfDamage(t *testing.T) {
	for _, kind := range []meta.Kind{meta.KindName, meta.KindSegment, meta.KindHead, meta.KindPage, meta.KindDelayed, meta.KindSubscription} {
		t.Run(kind.String(), func(t *testing.T) {
			f := newDamageFixture(t, topics.SubscriptionConfig{})
			f.CreateTopic("work", topics.Config{Delays: record.DelaysAllowed, MaxDelay: time.Hour, Retention: record.Retention{Consumed: time.Minute}})
			f.Subscribe("work", "a", topics.SubscriptionConfig{})
			f.Subscribe("work", "b", topics.SubscriptionConfig{})
			f.send("work", 33, 0)
			f.send("work", 1, time.Hour)
			f.wantDrained("work", "a", 33)
			m, payloads := f.Topic("work"), f.keys(meta.KindPayload)
			f.damage(map[meta.Kind]meta.Key{
				meta.KindName: record.NameKey("work"), meta.KindSegment: m.Open[0].Key(), meta.KindHead: record.HeadKey(m.Open[0].ID),
				meta.KindPage: f.keys(meta.KindPage)[0], meta.KindDelayed: f.keys(meta.KindDelayed)[0],
				meta.KindSubscription: m.Subscriptions["b"].Key(),
			}[kind])
			for range 3 {
				f.Advance(30 * time.Hour)
				if err := f.Compact.CollectAll(t.Context()); err != nil && !queue.Is(err, queue.KindCorrupt) {
					t.Fatal(err)
				}
			}
			if left := f.keys(meta.KindPayload); !slices.Equal(left, payloads) {
				t.Errorf("%d of %d payloads are left", len(left), len(payloads))
			}
		})
	}
}

// fillWithEveryKind gives "orders" a record of every kind. Its subscriptions billing and audit, and the subscription of the
// topic "other", then have these messages ahead of them: 40 stored ones, 2 delayed ones and a scheduled one.
func (f *damageFixture) fillWithEveryKind() (ofOrders []meta.Key) {
	ctx := f.t.Context()
	fill := func(topic string) []queue.DelayedID {
		f.send(topic, 40, 0)
		f.Must(f.Schedules.Put(ctx, topic, "report", record.Timing{Interval: time.Hour}, record.ScheduledMessage{Body: []byte("x")}))
		return f.send(topic, 2, time.Minute)
	}
	f.Subscribe("orders", "audit", topics.SubscriptionConfig{})
	later := 2 * time.Minute
	f.Must(f.Delay.Edit(ctx, "orders", fill("orders")[0], delay.Edit{Delay: &later}))
	f.Must(f.Topics.Fork(ctx, "orders", "fork", topics.Start{Kind: topics.StartLatest}))
	f.Must(f.Consume.Release(ctx, "orders", "billing", testsys.Receipts(f.Claim("orders", "billing", 1)), consume.ReleaseOptions{}))

	m, now, far := f.Topic("orders"), f.Millis(), f.Millis().Add(100*time.Hour)
	topic, segment, sub := m.ID(), m.Open[0].ID, m.Subscriptions["billing"].ID
	for _, r := range []meta.Record{ // the kinds that take long to come about
		&record.Attempt{Topic: topic, Token: "token", Expires: far}, &record.Dedup{Topic: topic, Hash: "00", Commit: record.DedupCommit{Segment: segment, Until: far}},
		&record.JobIndex{JobIndexID: record.JobIndexID{Owner: string(topic), Subject: "entry"}, Outcome: record.JobsDeadLettered, Expires: far},
		&record.DedupOutcome{Topic: topic, Commit: "commit", Expires: far}, &record.ProducerRecord{Segment: segment, ID: "producer"},
		&record.Lease{Name: "compact/" + string(segment), Free: true}, &record.Work{Due: now, Segment: segment},
		&record.Garbage{Due: now, ID: "garbage"}, &record.RetentionWork{Due: now, Topic: topic}, &record.Retained{Topic: topic},
		&record.Removal{Due: now, Topic: topic, Subscription: f.IDs.Subscription()}, &record.Progress{Name: "uploads"},
		&record.ObjectReference{Object: "object", ID: "00", Total: 1}, &record.ObjectRelease{Run: record.Run{Object: "object"}},
		&record.Tombstone{Object: "object", Expires: far}, &record.RebalanceRequest{Topic: topic, Name: "orders"},
		&record.LoadSample{Topic: topic}, &record.Event{At: now, ID: "event"}, &record.FilesCheckpoint{Topic: topic},
		&record.LeafDue{Subscription: sub, Segment: segment, At: now, Leaf: "0000000000000000"},
		&record.ChainMark{Subscription: sub, Segment: segment, Chain: "00/"}, &record.CleanerCheckpoint{Topic: topic},
		&record.Archive{Topic: topic}, &record.ArchivedSegment{Segment: record.Segment{Topic: f.IDs.Topic(), ID: f.IDs.Segment()}},
		&record.ReaderGroup{Topic: topic, Name: "group"}, &record.ReaderMember{Topic: topic, Group: "group", ID: "member"},
		&record.RateBuckets{RateShard: record.RateShard{Topic: topic, Subscription: "workers"}, Expires: far},
		&record.Consumers{Subscription: sub, Expires: far}, &record.JobCounter{Round: sub},
		&record.KeyList{Subscription: sub, Segment: segment, Keys: []record.KeyHash{1}, Expires: far},
		&record.UnlocatedJobs{Topic: topic, ID: "id", Expires: far},
		&record.CancelMarks{Owner: string(topic), Segment: "segment"},
		&record.JobProgress{Owner: string(topic), Job: queue.MessageID{Segment: "segment"}, Expires: far},
		&record.Roster{ID: "id", Expires: far}, &record.RosterTimes{ID: "id", Expires: far}, &record.Activity{Subject: topic, Due: now},
		&record.TriggerState{Trigger: "trigger", Expires: far}, &record.Redrive{Topic: topic, ID: "redrive", State: record.RedriveDone},
		&record.RedriveRequest{Topic: topic, Subscription: "billing", ID: "redrive"}, &record.Format{Number: 10},
		&record.Server{ID: "server"}, &record.Assignments{}, &record.PeerSecret{}, &record.SigningKey{},
		&record.OutboxCheckpoint{Outbox: "outbox"}, &record.GroupPosition{Segment: segment, Members: 1}, &record.GroupMembers{Segment: segment},
		&record.LossReport{ID: "id", Expires: 1 << 42},
	} {
		f.Must(f.Records.Apply(ctx, meta.Put{Record: r, Version: 1}))
		ofOrders = append(ofOrders, r.Key())
	}
	schedule, err := f.Schedules.Get(ctx, "orders", "report")
	f.Must(err)
	ofOrders = append(ofOrders, record.NameKey("orders"), m.Topic.Key(), m.Open[0].Key(), record.HeadKey(segment), m.Subscriptions["billing"].Key(),
		record.CursorKey(sub, segment), schedule.Key(), schedule.Due().Key(), f.keys(meta.KindPage)[0], f.keys(meta.KindDelayed)[1],
		f.keys(meta.KindRedirect)[0], f.keys(meta.KindFork)[0])
	head, _, err := meta.Fetch[*record.Head](ctx, f.Records, record.HeadKey(segment))
	f.Must(err)
	ofOrders = append(ofOrders, record.PayloadKey(head.Tail[0].Object))

	f.CreateTopic("other", topics.Config{Delays: record.DelaysAllowed, MaxDelay: time.Hour})
	f.Subscribe("other", "billing", topics.SubscriptionConfig{})
	fill("other")
	return ofOrders
}

// runTasks runs each background task once.
func (f *damageFixture) runTasks() error {
	ctx := f.t.Context()
	_, _, delayErr := delaytest.PromoteAll(ctx, f.Delay)
	_, scheduleErr := f.Schedules.Run(ctx)
	_, scaleErr := f.Scale.Run(ctx)
	_, compactErr := f.Compact.Run(ctx)
	return errors.Join(delayErr, scheduleErr, scaleErr, compactErr)
}

// Each kind of record is damaged in turn. It stops only the messages that depend on it, it is named, and the repair gets
// past it unless that would lose intact data.
func TestDamageToEachKindOfRecordStaysLocal_Slow(t *testing.T) {
	const all = 43
	// missed is how many messages billing and audit do not get. They get all if the kind is not listed.
	missed := map[meta.Kind][2]int{
		meta.KindName: {all, all}, meta.KindTopic: {all, all}, meta.KindSegment: {all, all}, meta.KindHead: {all, all},
		meta.KindSubscription: {all, 0}, meta.KindCursor: {all, 0},
		meta.KindPayload: {1, 1}, meta.KindDelayed: {1, 1}, meta.KindSchedule: {1, 1}, meta.KindOccurrence: {1, 1},
	}
	unrepairable := []meta.Kind{
		meta.KindTopic, meta.KindSegment, meta.KindHead, meta.KindFork, meta.KindArchivedSegment, meta.KindPayload,
		meta.KindObjectReference, meta.KindTombstone,
	}
	lossless := []meta.Kind{meta.KindLeafDue, meta.KindChainMark, meta.KindOccurrence, meta.KindWork, meta.KindRetentionWork, meta.KindArchive}
	for kind := meta.Kind(1); kind != 0; kind++ {
		if strings.HasPrefix(kind.String(), "kind ") {
			continue
		}
		t.Run(kind.String(), func(t *testing.T) {
			f := newDamageFixture(t, topics.SubscriptionConfig{})
			keys := f.fillWithEveryKind()
			i := slices.IndexFunc(keys, func(key meta.Key) bool { return slices.Contains(f.keys(kind), key) })
			if i < 0 {
				t.Fatal("the fixture has no record of this kind")
			}
			key := keys[i]
			if kind == meta.KindPage {
				lost := len(f.page(key).Refs)
				missed[kind] = [2]int{lost, lost}
			}
			f.damage(key)
			f.Advance(61 * time.Minute)
			if err := f.runTasks(); err != nil && !strings.Contains(err.Error(), key.String()) {
				t.Errorf("the error of the jobs does not name the record: %v", err)
			}
			f.Must(f.Topics.List(t.Context(), "", "", 2))
			f.Must(f.Triggers.List(t.Context(), ""))
			f.wantDrained("other", "billing", all)
			for i, sub := range []string{"billing", "audit"} {
				n, err := f.drain("orders", sub)
				if want := all - missed[kind][i]; n != want || (err != nil) != (want == 0) {
					t.Errorf("%s got %d messages and error %v, want %d", sub, n, err, want)
				}
			}
			if missed[kind][0] > 0 && kind != meta.KindPayload { // the status counts the messages of a payload instead
				if cause, err := f.unreadableProblem(); !strings.Contains(fmt.Sprint(cause, err), key.String()) {
					t.Errorf("the status does not name the record: %q, %v", cause, err)
				}
			}

			if _, err := f.Records.Get(t.Context(), key); !queue.Is(err, queue.KindCorrupt) {
				if missed[kind][0] > 0 {
					t.Fatalf("the record is gone, although messages depend on it: %v", err)
				}
				return // a job has replaced or deleted it without needing its content
			}
			finding := f.repair(key)
			repairable := !slices.Contains(unrepairable, kind)
			if finding.Repaired != repairable || (finding.GaveUp != "") != (repairable && !slices.Contains(lossless, kind)) {
				t.Fatalf("unexpected finding: %+v", finding)
			}
			if _, err := f.Records.Get(t.Context(), key); queue.Is(err, queue.KindCorrupt) == repairable {
				t.Errorf("after the repair, reading the record returns %v", err)
			}
			f.Restart()
			if repairable {
				f.Must(f.runTasks())
			}
			if kind == meta.KindCursor || kind == meta.KindOccurrence { // the repair makes the missed messages arrive
				f.wantDrained("orders", "billing", missed[kind][0])
			}
		})
	}
}
