package engine

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// dynamoCursorBytes is the record size on DynamoDB. With a server's size, a few hundred keys get no leaves.
const dynamoCursorBytes = 1000

// purgedQueue makes every request in a new process, as on Lambda, so no key is cached.
type purgedQueue struct{ *testsys.System }

func (q purgedQueue) send(keys ...string) {
	for _, key := range keys {
		q.Send("t", produce.Message{Key: []byte(key), Body: []byte("x")})
	}
}

func (q purgedQueue) claim(limit int) (receipts []queue.Receipt) {
	q.T.Helper()
	for range 3 { // a claim may only mark purged messages as done
		if len(receipts) == limit {
			break
		}
		c, err := q.NewProcess().Consume.Claim(q.T.Context(), consume.ClaimRequest{Topic: "t", Subscription: "s", MaxMessages: limit - len(receipts)})
		q.Must(err)
		for _, d := range c.Deliveries {
			for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
				receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1})
			}
		}
	}
	return receipts
}

func (q purgedQueue) wantClaimed(when string, want int) []queue.Receipt {
	q.T.Helper()
	got := q.claim(100)
	if len(got) != want {
		q.T.Fatalf("%s: claimed %v, want %d messages", when, got, want)
	}
	return got
}

func (q purgedQueue) ack(receipts []queue.Receipt) {
	q.T.Helper()
	if len(receipts) == 0 {
		return
	}
	errs, err := q.NewProcess().Consume.Ack(q.T.Context(), "t", "s", receipts)
	if err != nil || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		q.T.Fatalf("ack: %v, %v", errs, err)
	}
}

func (q purgedQueue) release(receipts []queue.Receipt, delay time.Duration) {
	q.Must(q.NewProcess().Consume.Release(q.T.Context(), "t", "s", receipts, consume.ReleaseOptions{Delay: delay, HasDelay: true}))
}

func (q purgedQueue) wantStatus(when string, ready, inFlight uint64) {
	q.T.Helper()
	st, err := q.NewProcess().Backlog.Status(q.T.Context(), "t", "s")
	if err != nil || st.Ready != ready || st.InFlight != inFlight || st.Delayed+st.Dropped != 0 {
		q.T.Errorf("%s: the status is %+v (%v), want %d ready and %d in flight", when, st, err, ready, inFlight)
	}
}

func TestPurgeKeepsLiveClaims(t *testing.T) {
	configs := map[string]topics.SubscriptionConfig{"ordered": {Ordering: record.OrderingKey}, "limit per key": {MaxInFlightPerKey: 1}}
	ends := map[string]func(purgedQueue, []queue.Receipt){
		"ack":     purgedQueue.ack,
		"release": func(q purgedQueue, running []queue.Receipt) { q.release(running, time.Hour) },
		"expiry":  func(q purgedQueue, _ []queue.Receipt) { q.Advance(time.Hour) },
	}
	for name, config := range configs {
		for ending, end := range ends {
			for _, retries := range []int{1, 300} { // the second needs leaves
				for _, split := range []bool{false, true} {
					t.Run(fmt.Sprint(name, ", ", ending, ", ", retries, ", ", split), func(t *testing.T) {
						q := purgedQueue{testsys.New(teststore.New(t, teststore.Options{}), system.Deps{MaxCursorBytes: dynamoCursorBytes})}
						config.VisibilityTimeout = 10 * time.Minute
						q.CreateTopic("t", topics.Config{})
						q.Subscribe("t", "s", config)
						q.send("running")
						running := q.wantClaimed("at first", 1)
						for i := range retries {
							q.send(fmt.Sprint("failed", i))
							delay := consume.ReleaseOptions{Delay: 5*time.Hour + time.Duration(i)*time.Second, HasDelay: true}
							d := q.Claim("t", "s", 1).Deliveries[0]
							q.Must(q.Consume.Release(t.Context(), "t", "s", []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}, delay))
						}
						cur, err := q.Backlog.Cursors.Read(t.Context(), record.CursorKey(q.Topic("t").Subscriptions["s"].ID, running[0].Segment))
						if err != nil || (cur.Leaves.End != 0) != (retries > 1) {
							t.Fatalf("the cursor's leaves are %+v (%v)", cur.Leaves, err)
						}
						q.send("running", "failed0", "unclaimed")
						if split {
							q.Must(q.Scale.Split(t.Context(), scale.SplitRequest{Topic: "t", Segment: q.Topic("t").Open[0].ID}))
							q.send("running")
						}
						q.Must(q.Backlog.Purge(t.Context(), "t", "s"))
						q.wantStatus("after the purge", 0, 1)

						q.send("running", "failed0")
						q.Advance(time.Minute) // leaves are swept at intervals
						beside := 1
						if split && config.Ordering == record.OrderingKey { // a successor waits for the whole segment
							beside = 0
						}
						q.ack(q.wantClaimed("beside the running job", beside))
						end(q, running)
						q.Advance(time.Minute)
						q.ack(q.wantClaimed("after the running job", 2-beside))
						q.Advance(6 * time.Hour)
						q.wantClaimed("when the retries would be due", 0)
						q.wantStatus("in the end", 0, 0)
						if findings := q.Fsck(); len(findings) > 0 {
							t.Error(findings)
						}
					})
				}
			}
		}
	}
}

// Processes that have not seen a deletion yet can still claim a job under the subscription's old ID.
func TestJobOfAStaleProcessDoesNotStartInANewSubscription(t *testing.T) {
	testsys.Simulate(t, system.Deps{Profile: system.Lambda()}, func(s *testsys.System) {
		start := func(p *testsys.Process, receipts []queue.Receipt) error {
			req := consume.StartRequest{Topic: "t", Subscription: "s", Receipts: receipts, Token: "a", Visibility: time.Hour}
			results, err := p.Consume.Start(s.T.Context(), req)
			s.Must(err)
			return results[0].Err
		}
		s.CreateTopic("t", topics.Config{})
		s.Subscribe("t", "s", topics.SubscriptionConfig{})
		purgedQueue{s}.send("a")
		s.Topic("t")
		other := s.NewProcess()
		s.Must(other.Topics.DeleteSubscription(s.T.Context(), "t", "s"))
		other.Subscribe("t", "s", topics.SubscriptionConfig{})
		stale, fresh := testsys.Receipts(s.Claim("t", "s", 1)), purgedQueue{s}.wantClaimed("under the new ID", 1)
		if err := start(s.Process, stale); queue.CodeOf(err) != queue.CodeClaimLost {
			s.T.Errorf("the stale start: got %v, want claim_lost", err)
		}
		s.Must(start(s.Process, fresh))
	})
}

func TestPurgedJobCanBeAcknowledgedButNotExtended(t *testing.T) {
	q := purgedQueue{testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})}
	q.CreateTopic("t", topics.Config{})
	q.Subscribe("t", "s", topics.SubscriptionConfig{})
	q.send("a", "b")
	running := q.claim(1)
	q.Must(q.Backlog.Purge(t.Context(), "t", "s"))
	q.wantClaimed("after the purge", 0)
	errs, err := q.NewProcess().Consume.Extend(t.Context(), "t", "s", running, time.Minute)
	if err != nil || queue.CodeOf(errs[0]) != queue.CodeClaimLost {
		t.Errorf("extend: got %v, %v; want claim_lost", errs, err)
	}
	q.wantStatus("after the extension", 0, 1)
	q.ack(running)
	q.wantStatus("after the ack", 0, 0)
}
