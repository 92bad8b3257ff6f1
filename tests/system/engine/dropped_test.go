package engine

import (
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func dropSettings() []dropSetting {
	const ordered = record.OrderingKey
	return []dropSetting{
		{name: "ordered", config: topics.SubscriptionConfig{Ordering: ordered}},
		{name: "fifo", config: topics.SubscriptionConfig{Ordering: ordered}, fifo: true},
		{name: "ordered and fair", config: topics.SubscriptionConfig{Ordering: ordered, Fair: true}},
		{name: "limit per key", config: topics.SubscriptionConfig{MaxInFlightPerKey: 1}},
		{name: "rate per key", config: topics.SubscriptionConfig{Ordering: ordered, RateLimitPerKey: perSecond(1000, 1000)}},
		{name: "max in flight", config: topics.SubscriptionConfig{Ordering: ordered, MaxInFlight: 1}},
		{name: "plain"},
		{name: "fair", config: topics.SubscriptionConfig{Fair: true}},
	}
}

// dropCases returns every combination of a way of dropping, a state, a setting, a layout and a topology that can occur. The options
// of dropCase rotate.
func dropCases() (cases []dropCase) {
	for _, drop := range []dropWay{byTopicPurge, bySubscriptionPurge, byTruncation, byTTL, byTTLInBatch, byAge, bySize, byCompaction} {
		for _, state := range []victimState{inRetry, inBackoff, withSkipped, inLiveClaim} {
			for _, setting := range dropSettings() {
				for _, layout := range []victimLayout{inFirstRecord, inLeaf, inDistributedLeaf} {
					for _, topology := range []topology{sameSegment, afterSplit, afterMerge, sealedTopic} {
						c := dropCase{drop: drop, state: state, setting: setting, layout: layout, topology: topology}
						options := len(cases) % 17
						c.lambda, c.cold = options&1 != 0 || layout == inDistributedLeaf, options&2 != 0
						c.paged, c.early = options&4 != 0 || drop == byCompaction, options&8 != 0 && !drop.isPurge()
						if c.canOccur() {
							cases = append(cases, c)
						}
					}
				}
			}
		}
	}
	return cases
}

func (c dropCase) canOccur() bool {
	config := &c.setting.config
	switch {
	case !config.TracksKeys(): // a message then holds back only the end of its topic
		return c.topology == sealedTopic && c.state != withSkipped
	case c.layout == inDistributedLeaf:
		return config.Ordering == record.OrderingKey && !config.HasRateLimit()
	}
	return true
}

func (c dropCase) String() string {
	return fmt.Sprintf("%s/%s/%s/%s/%s/lambda=%v,cold=%v,paged=%v,early=%v",
		c.drop, c.state, c.setting.name, c.layout, c.topology, c.lambda, c.cold, c.paged, c.early)
}

func TestDroppedMessageHoldsNothingBack(t *testing.T) { testDropCases(t, 11) }

func TestDroppedMessageHoldsNothingBack_Slow(t *testing.T) { testDropCases(t, 1) }

func testDropCases(t *testing.T, stride int) {
	for cases := range slices.Chunk(dropCases(), stride) {
		t.Run(cases[0].String(), func(t *testing.T) { cases[0].run(t, checkDrop) })
	}
}

// checkDrop drops the victims, and checks that claims, the status and the pending list all treat them as finished at once.
func checkDrop(f *droppedFixture) {
	f.dropVictims()
	var got []string
	if f.state == inLiveClaim {
		var end bool
		got, end = f.drain()
		if end {
			f.t.Error("the subscription has reached its end while a message is in flight")
		}
		if f.drop == bySubscriptionPurge && len(got) > 0 {
			f.t.Errorf("claimed %q beside the purged message's live claim", got)
		}
		f.wantUnfinished(1)
		f.release(victimDelay)
		if f.cold && f.layout != inFirstRecord { // no process remembers the live claim
			f.Advance(sweepInterval)
		}
	}
	status := f.wantUnfinished(0)
	rest, end := f.drain()
	got = append(got, rest...)
	if int(status.Ready) != len(rest) {
		f.t.Errorf("the status had %d ready, but claims got %q", status.Ready, rest)
	}
	wantsSuccessor := f.blocksKey() && (f.topology != sealedTopic || !f.drop.isPurge())
	if slices.Contains(got, "a-victim") || wantsSuccessor && !slices.Contains(got, "a-next") {
		f.t.Errorf("claimed %q, want the successor and no victim", got)
	}
	if status := f.wantUnfinished(0); end != (f.topology == sealedTopic) || status.End != end || status.Ready != 0 {
		f.t.Errorf("claims report the end as %v; the status is %+v", end, status)
	}
	f.Advance(victimDelay + time.Hour)
	if late, _ := f.drain(); len(late) > 0 {
		f.t.Errorf("claimed %q after the delay", late)
	}
}

// A process that has never swept a cursor's leaves does so at once after a purge, however recent the last claim is.
func TestPurgeStartsTheFirstSweep(t *testing.T) {
	for _, drop := range []dropWay{byTopicPurge, bySubscriptionPurge} {
		c := dropCase{drop: drop, state: inLiveClaim, setting: dropSettings()[5], layout: inLeaf, topology: afterSplit, lambda: true}
		t.Run(c.String(), func(t *testing.T) { c.run(t, checkDrop) })
	}
}

// eachBlockingLayout runs test for victims that wait for a retry and will be dropped in the given way.
func eachBlockingLayout(t *testing.T, drop dropWay, test func(f *droppedFixture)) {
	for _, layout := range []victimLayout{inFirstRecord, inLeaf, inDistributedLeaf} {
		for _, topology := range []topology{sameSegment, afterSplit} {
			for options := range 4 {
				c := dropCase{
					drop: drop, state: inRetry, setting: dropSettings()[0], layout: layout, topology: topology,
					lambda: layout == inDistributedLeaf, paged: options&1 != 0, early: options&2 != 0,
				}
				t.Run(c.String(), func(t *testing.T) { c.run(t, test) })
			}
		}
	}
}

func TestLongPollWakesWhenBlockerIsDropped(t *testing.T) {
	for _, drop := range []dropWay{byTTL, byTTLInBatch, byAge} {
		eachBlockingLayout(t, drop, func(f *droppedFixture) {
			f.Hub.SetReliable(true)
			f.Advance(f.dropsAt.Sub(f.Millis()) - 7777*time.Millisecond)
			got := f.claim(consume.ClaimRequest{Wait: queue.MaxWait})
			if late := f.Millis().Sub(f.dropsAt); len(got) != 1 || got[0].Body != "a-next" || late < 0 || late > 10*time.Millisecond {
				f.t.Errorf("got %v, %s after the drop", got, late)
			}
		})
	}
}

// The compactor sends no signal.
func TestLongPollNoticesRetentionBySize(t *testing.T) {
	eachBlockingLayout(t, bySize, func(f *droppedFixture) {
		f.Hub.SetReliable(true) // otherwise every poll keeps reading
		f.Advance(time.Hour)
		var compactor sync.WaitGroup
		compactor.Go(func() {
			f.Advance(time.Second)
			f.Must(f.NewProcess().Compact.Run(f.t.Context()))
		})
		began := f.Millis()
		got := f.claim(consume.ClaimRequest{Wait: queue.MaxWait})
		compactor.Wait()
		if took := f.Millis().Sub(began); len(got) != 1 || took > 5*time.Second {
			f.t.Errorf("got %v after %s", got, took)
		}
	})
}

// A trigger sleeps until the time that the forecast or its last claim gives.
func TestForecastIncludesDrops(t *testing.T) {
	wantDue := func(f *droppedFixture, want queue.Millis) {
		f.t.Helper()
		if got, err := f.NewProcess().Consume.Forecast(f.t.Context(), f.Topic("t"), f.sub(), f.Millis()); err != nil || got.Due != want {
			f.t.Errorf("the forecast is %+v, %v; want due at %s", got, err, want)
		}
	}
	for _, drop := range []dropWay{byTTL, byTTLInBatch, byAge, byTruncation} {
		eachBlockingLayout(t, drop, func(f *droppedFixture) {
			if drop != byTruncation {
				f.Advance(f.dropsAt.Sub(f.Millis()) - time.Second/2)
				wantDue(f, f.dropsAt)
				if claimed, err := f.tryClaim(consume.ClaimRequest{}); err != nil || claimed.Next != f.dropsAt {
					f.t.Errorf("the claim expects messages at %s, %v; want %s", claimed.Next, err, f.dropsAt)
				}
			}
			f.dropVictims()
			wantDue(f, f.Millis())
		})
	}
}

// Once the successor has been delivered, nothing may bring the victim back: neither a clock that is behind, nor an operator.
func TestDroppedMessageNeverFollowsItsSuccessor(t *testing.T) {
	eachBlockingLayout(t, byTTL, func(f *droppedFixture) {
		slow := f.Process
		f.Restart(func(d *system.Deps) { d.Clock = func() time.Time { return f.Now().Add(victimLife * 3 / 5) } })
		if got, _ := f.drain(); !slices.Equal(got, []string{"a-next"}) {
			f.t.Fatalf("with a clock beyond the expiry: claimed %q", got)
		}
		f.Process = slow
		f.Must(f.Backlog.ChangePending(f.t.Context(), backlog.PendingChange{Topic: "t", Subscription: "s", Action: backlog.ActionRetry, All: true}))
		if got, _ := f.drain(); len(got) > 0 {
			f.t.Errorf("with a clock before the expiry: claimed %q", got)
		}
	})
}

func TestDroppedMessagesAreCountedOnce(t *testing.T) {
	for _, drop := range []dropWay{byAge, byTTL} {
		eachBlockingLayout(t, drop, func(f *droppedFixture) {
			f.dropVictims()
			f.drain()
			f.Restart()
			aged, expired := f.wantUnfinished(0).Dropped, f.sub().SkippedExpiry(f.Millis())
			if drop == byAge && aged != 1 || drop == byTTL && (expired.Messages != 1 || !expired.Failed) {
				f.t.Errorf("counted %d aged messages, and the expired ones %+v", aged, expired)
			}
		})
	}
}

// However a claim fails while it finishes a dropped message, the next one delivers the successor.
func TestFinishingDroppedMessagesDespiteFailures(t *testing.T) {
	for _, layout := range []victimLayout{inFirstRecord, inLeaf, inDistributedLeaf} {
		for _, topology := range []topology{sameSegment, afterSplit} {
			c := dropCase{drop: byAge, state: inRetry, setting: dropSettings()[0], layout: layout, topology: topology, lambda: true}
			c.early = topology == sameSegment
			t.Run(c.String(), func(t *testing.T) {
				fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
					c.run(t, func(f *droppedFixture) {
						f.dropVictims()
						f.Restart(testsys.WithFaults(plan))
						claimed, _ := f.tryClaim(consume.ClaimRequest{Visibility: time.Second})
						f.Restart()
						f.Advance(time.Minute) // a claim in doubt expires
						if got, _ := f.drain(); !slices.Equal(got, []string{"a-next"}) {
							f.t.Errorf("claimed %d deliveries, and then %q", len(claimed.Deliveries), got)
						}
						if status := f.wantUnfinished(0); status.Dropped != 1 {
							f.t.Errorf("counted %d dropped messages, want 1", status.Dropped)
						}
					})
				}, fault.FailBefore, fault.FailAfter)
			})
		}
	}
}

// A process sweeps a cursor's leaves once, and not again until something has changed.
func TestSweepStoreCalls(t *testing.T) {
	c := dropCase{drop: byTTL, state: inRetry, setting: dropSettings()[0], layout: inLeaf, topology: sameSegment, lambda: true, paged: true, early: true}
	c.run(t, func(f *droppedFixture) {
		f.Restart()
		f.sub()
		poll := func() { f.claim(consume.ClaimRequest{}) }
		f.WantOps("the first poll", "get cursor 1, get head 1, query cursor 1, query due 1, query page 1", poll)
		f.WantOps("the second poll", "get cursor 1, get head 1, query due 1", poll)
		f.dropVictims()
		f.drain()
		f.sub()
		f.WantOps("a poll after the drop", "get cursor 1, get head 1, query due 1", poll)
	})
}

func TestDroppedMessageWaitsForNoToken(t *testing.T) {
	hourly := topics.SubscriptionConfig{RateLimitPerKey: record.RateLimit{Deliveries: 1, Period: time.Hour, Burst: 1}}
	simulateRate(t, 1, hourly, func(f *rateFixture) {
		f.Must(f.Topics.Update(f.T.Context(), "jobs", wire.TopicPatch{DefaultTTL: new(60.0)}))
		f.sendToChains(3, 2)
		f.Ack("jobs", "workers", consumetest.Receipts(f.wantClaim("the first of each key", 3))...)
		f.wantClaim("without tokens", 0)
		f.Must(f.Delay.Seal(f.T.Context(), "jobs", false))
		f.Advance(time.Minute)
		if claimed := f.Claim("jobs", "workers", 10); !claimed.End {
			f.t.Errorf("got %+v, want the end", claimed)
		}
	})
}
