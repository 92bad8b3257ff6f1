package engine

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	// A victim is dropped victimLife after it was sent, and its retry is due after victimDelay.
	victimLife  = time.Hour
	victimDelay = 11 * time.Hour
	// sweepInterval is how long a new process on Lambda leaves the leaves alone after the last claim of a message.
	sweepInterval = 10 * time.Second
	// fillerBatches is enough to roll the earlier refs into a page.
	fillerBatches = 40
)

// dropCase describes how the victims, messages of the key "a", hold back the key's next message until they are dropped.
type dropCase struct {
	drop     dropWay
	state    victimState
	setting  dropSetting
	layout   victimLayout
	topology topology

	// lambda selects the profile. cold replaces the process before each claim. paged puts the victims' refs into a page. early sends
	// the successor before the cursor gets its layout, so that it shares the victims' chain.
	lambda, cold, paged, early bool
}

type dropWay string

const (
	byTopicPurge        dropWay = "topic purge"
	bySubscriptionPurge dropWay = "subscription purge"
	byTruncation        dropWay = "truncation"
	byTTL               dropWay = "ttl"
	byTTLInBatch        dropWay = "ttl in a batch"
	byAge               dropWay = "age"
	bySize              dropWay = "size"
	byCompaction        dropWay = "compaction"
)

func (d dropWay) isPurge() bool { return d == byTopicPurge || d == bySubscriptionPurge }

type victimState string

const (
	inRetry   victimState = "retry"
	inBackoff victimState = "backoff"
	// withSkipped has a second victim, which claims have skipped behind the first.
	withSkipped victimState = "skipped"
	// inLiveClaim is released only after it has been dropped.
	inLiveClaim victimState = "live claim"
)

type victimLayout string

const (
	inFirstRecord victimLayout = "first record"
	// inLeaf is a chain if the subscription tracks keys.
	inLeaf            victimLayout = "leaf"
	inDistributedLeaf victimLayout = "distributed"
)

type topology string

const (
	sameSegment topology = "same segment"
	afterSplit  topology = "split"
	afterMerge  topology = "merge"
	sealedTopic topology = "sealed"
)

type dropSetting struct {
	name   string
	config topics.SubscriptionConfig
	fifo   bool
}

// droppedFixture has the topic "t" with the subscription "s".
type droppedFixture struct {
	*testsys.System
	dropCase
	t   *testing.T
	seg *record.Segment
	// held is the first victim's last delivery, and dropsAt when a time to live or the age drops the victims.
	held    []consumetest.Received
	dropsAt queue.Millis
	// afterVictims is the offset that follows them.
	afterVictims queue.Offset
}

// run calls test once the victims are in their state and layout, and have been seen to hold back what follows.
func (c dropCase) run(t *testing.T, test func(f *droppedFixture)) {
	profile := system.Embedded()
	if c.lambda {
		profile = system.Lambda()
	}
	testsys.Simulate(t, system.Deps{Profile: profile}, func(s *testsys.System) {
		f := &droppedFixture{System: s, dropCase: c, t: s.T.(*testing.T)}
		f.create()
		f.sendVictims()
		f.failVictim()
		f.Advance(victimLife / 2)
		if c.early {
			f.send("a-next")
		}
		f.arrange()
		if got, end := f.drain(); end || f.blocksKey() && slices.Contains(got, "a-next") {
			f.t.Fatalf("before the drop: claimed %q, end %v", got, end)
		}
		test(f)
	})
}

func (f *droppedFixture) blocksKey() bool { return f.setting.config.TracksKeys() }

func (f *droppedFixture) create() {
	f.CreateTopic("t", map[dropWay]topics.Config{
		byAge:        {Retention: record.Retention{Age: victimLife}},
		bySize:       {Retention: record.Retention{Bytes: 1_000_000}},
		byCompaction: {Compaction: record.LatestPerKey, CompactUnread: true},
	}[f.drop])
	config := f.setting.config
	config.VisibilityTimeout, config.Backoff = victimDelay, []time.Duration{victimDelay}
	f.Subscribe("t", "s", config)
	f.seg = f.Topic("t").Open[0]
	f.send("x-first")
	f.drain()
}

// message returns a message whose key is the first letter of its body.
func (f *droppedFixture) message(body string) produce.Message {
	return produce.Message{Key: []byte(body[:1]), Body: []byte(body)}
}

func (f *droppedFixture) send(body string) { f.Send("t", f.message(body)) }

func (f *droppedFixture) sendFillers() {
	for range fillerBatches {
		f.send("x-filler")
	}
}

// sendVictims sends the victims, and claims the first one.
func (f *droppedFixture) sendVictims() {
	f.Advance(time.Second)
	f.dropsAt = f.Millis().Add(victimLife)
	f.sendVictim()
	first := record.OffsetRange{Lo: 1, Hi: f.afterVictims}
	if f.layout == inDistributedLeaf {
		f.Must(consumetest.Distribute(f.t.Context(), f.Consume.Cursors, f.sub(), f.seg.ID, 2, first))
	}
	for range first.Len() {
		if got := f.claim(consume.ClaimRequest{MaxMessages: 1}); strings.HasPrefix(got[0].Body, "a") {
			f.held = got
		} else {
			f.Ack("t", "s", got[0].Receipt())
		}
		if f.held != nil && f.setting.config.MaxInFlight == 1 {
			break
		}
	}
	if f.state == withSkipped {
		f.sendVictim()
	}
}

func (f *droppedFixture) sendVictim() {
	batch := []produce.Message{f.message("a-victim")}
	switch f.drop {
	case byTTL:
		batch[0].TTL = victimLife
	case byTTLInBatch:
		batch[0].TTL = victimLife
		batch = append(batch, f.message("y-neighbour"))
	case bySize:
		batch[0].Body = append(batch[0].Body, make([]byte, 1_000_000)...)
	default:
	}
	f.Send("t", batch...)
	f.afterVictims = max(f.afterVictims, 1) + queue.Offset(len(batch))
}

// failVictim brings the first victim into its state.
func (f *droppedFixture) failVictim() {
	switch f.state {
	case inRetry, withSkipped:
		f.release(victimDelay)
	case inBackoff: // the first expiry has no backoff
		f.release(0)
		f.Advance(time.Second)
		for f.held = nil; f.held == nil; {
			if got := f.claim(consume.ClaimRequest{MaxMessages: 1, Visibility: time.Second}); strings.HasPrefix(got[0].Body, "a") {
				f.held = got
			} else {
				f.Ack("t", "s", got[0].Receipt())
			}
		}
	case inLiveClaim:
	}
}

func (f *droppedFixture) release(delay time.Duration) {
	errs, err := f.Consume.Release(f.t.Context(), "t", "s", consumetest.Receipts(f.held), consumetest.FailFor(delay, "failed"))
	f.Must(errors.Join(append(errs, err)...))
}

// arrange gives the cursor its layout and the topic its topology, and sends the successor unless a purge would drop it.
func (f *droppedFixture) arrange() {
	ctx := f.t.Context()
	f.send("x-behind") // its claim moves the cursor past the blocked messages
	if f.paged {
		f.sendFillers()
	}
	f.drain()
	if f.layout == inLeaf {
		p := f.NewProcess(func(d *system.Deps) { d.MaxCursorBytes = 1 })
		v := p.Consume.Views.NewView(f.Topic("t"), f.seg, f.Millis())
		_, _, err := p.Consume.Cursors.SplitFirstRecord(ctx, f.sub(), v, f.first(), f.Millis(), cursors.SplitOptions{})
		f.Must(err)
	}
	if moved := f.first().IsDone(f.held[0].Offset); moved != (f.layout != inFirstRecord) {
		f.t.Fatalf("the cursor has the wrong layout: %+v", f.first())
	}
	if f.topology == afterSplit || f.topology == afterMerge {
		f.Must(f.Scale.Split(ctx, scale.SplitRequest{Topic: "t", Segment: f.seg.ID, At: []queue.Slot{1 << 15}}))
	}
	if f.topology == afterMerge {
		open := f.Status("t").Open
		f.Must(f.Scale.Merge(ctx, scale.MergeRequest{Topic: "t", Segments: []queue.SegmentID{open[0].ID, open[1].ID}}))
	}
	f.Advance(time.Minute) // every process sees the new segments
	if !f.early && !f.drop.isPurge() {
		f.send("a-next")
	}
	if f.drop == byCompaction { // it compacts only what is in pages
		for range fillerBatches {
			f.Send("t", f.message("a-next"))
		}
	}
	if f.topology == sealedTopic {
		f.Must(f.Delay.Seal(ctx, "t", false))
	}
}

// dropVictims drops the victims, and sends the successor after a purge.
func (f *droppedFixture) dropVictims() {
	ctx := f.t.Context()
	switch f.drop {
	case byTopicPurge:
		_, _, err := f.Delay.Purge(ctx, "t")
		f.Must(err)
	case bySubscriptionPurge:
		f.Must(f.Backlog.Purge(ctx, "t", "s"))
	case byTruncation:
		f.Must(f.Topics.Truncate(ctx, "t", topics.Start{Kind: topics.StartCut, Cut: map[queue.SegmentID]queue.Offset{f.seg.ID: f.afterVictims}}))
	case byTTL, byTTLInBatch, byAge:
		f.Advance(f.dropsAt.Sub(f.Millis()))
	case bySize, byCompaction:
		for range 3 {
			f.Advance(time.Hour)
			f.Must(f.Compact.Run(ctx))
		}
		f.Advance(time.Hour) // processes cache the pages that the compactor has replaced
	}
	if f.drop.isPurge() && f.topology != sealedTopic {
		f.send("a-next")
	}
}

func (f *droppedFixture) sub() *record.Subscription { return f.Topic("t").Subscriptions["s"] }

func (f *droppedFixture) first() *record.Cursor {
	first, err := f.Consume.Cursors.Read(f.t.Context(), record.CursorKey(f.sub().ID, f.seg.ID))
	f.Must(err)
	return first
}

func (f *droppedFixture) tryClaim(req consume.ClaimRequest) (consume.Claimed, error) {
	if f.cold {
		f.Restart()
	}
	req.Topic, req.Subscription, req.FIFO = "t", "s", f.setting.fifo
	claimed, err := f.Consume.Claim(f.t.Context(), req)
	if queue.CodeOf(err) == queue.CodeTooManyInFlight {
		err = nil
	}
	return claimed, err
}

func (f *droppedFixture) claim(req consume.ClaimRequest) []consumetest.Received {
	claimed, err := f.tryClaim(req)
	f.Must(err)
	return consumetest.Messages(f.t, claimed.Deliveries)
}

// drain claims and acknowledges messages until a response is empty, without letting time pass. It returns their bodies, and whether the
// subscription has reached its end.
func (f *droppedFixture) drain() (bodies []string, end bool) {
	for {
		claimed, err := f.tryClaim(consume.ClaimRequest{MaxMessages: 100})
		f.Must(err)
		if len(claimed.Deliveries) == 0 {
			return bodies, claimed.End
		}
		for _, m := range consumetest.Messages(f.t, claimed.Deliveries) {
			bodies = append(bodies, m.Body[:min(len(m.Body), len("y-neighbour"))])
		}
		f.Ack("t", "s", testsys.Receipts(claimed)...)
	}
}

// wantUnfinished checks that the status and the pending list have the given number of messages in flight, and none that wait for a retry.
func (f *droppedFixture) wantUnfinished(inFlight int) backlog.Status {
	f.t.Helper()
	status, err := f.Backlog.Status(f.t.Context(), "t", "s")
	f.Must(err)
	pending, err := f.Backlog.ListPending(f.t.Context(), backlog.PendingQuery{Topic: "t", Subscription: "s"})
	f.Must(err)
	if int(status.InFlight) != inFlight || status.Delayed != 0 || len(pending.Messages) != inFlight || status.End && inFlight > 0 {
		f.t.Errorf("want %d in flight and none waiting; the status is %+v, and %+v are pending", inFlight, status, pending.Messages)
	}
	return status
}
