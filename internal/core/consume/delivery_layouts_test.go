package consume_test

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// This file runs each rule of delivery_rules_test.go on each cursor layout. A rule must not depend on where its messages are stored.

func TestDeliveryRules(t *testing.T) {
	for _, rule := range deliveryRules() {
		t.Run(rule.name, func(t *testing.T) {
			for _, l := range ruleLayouts() {
				if rule.appliesTo == nil || rule.appliesTo(l) {
					t.Run(l.name, func(t *testing.T) { faketime.Test(t, func(t *testing.T) { rule.run(t, l) }) })
				}
			}
		})
	}
}

// deliveryRule is a promise to consumers or operators.
type deliveryRule struct {
	name string
	// appliesTo, unless nil, excludes the layouts that cannot exist with the rule's settings or messages.
	appliesTo func(ruleLayout) bool
	// messages are the bodies that the layout stores, by default fourKeys. None has been delivered when the test begins.
	messages string
	// edit and configure, unless nil, change each of those messages and the subscription.
	edit      func(*batch.Record)
	configure func(*record.Subscription)
	test      func(*ruleFixture)
}

const (
	fourKeys = "a0 b0 c0 d0"
	// perLeaf is chosen so that fourKeys has messages that share a leaf, and one that does not.
	perLeaf = 3
	timeout = queue.DefaultVisibilityTimeout
)

// ruleLayout is a layout, with the circumstances that change how requests get to it.
type ruleLayout struct {
	layout
	// splitInFlight leaves the messages in the first record until they are claimed, as in a cursor that outgrows it.
	splitInFlight bool
	// unreached puts the messages before one that an operator has skipped.
	unreached bool
	// predecessor splits the messages' segment. Later messages go to its successors.
	predecessor bool
	// dynamoDB has the settings of the Lambda stack, and a new process for each request. Otherwise one process serves all.
	dynamoDB bool
}

func ruleLayouts() (all []ruleLayout) {
	layouts := []ruleLayout{
		{layout: layout{name: "ordered first record", ordered: true}},
		{layout: layout{name: "fair leaves", split: true, fair: true}},
		{layout: layout{name: "leaves split in flight", split: true}, splitInFlight: true},
		{layout: layout{name: "chains split in flight", split: true, ordered: true}, splitInFlight: true},
		{layout: layout{name: "unreached", ordered: true}, unreached: true},
		{layout: layout{name: "unordered unreached", perKey: 1}, unreached: true},
	}
	for _, l := range cursorLayouts() {
		layouts = append(layouts, ruleLayout{layout: l})
	}
	for _, l := range layouts {
		sealed := l
		sealed.name, sealed.predecessor = l.name+" in a predecessor", true
		for _, l := range []ruleLayout{l, sealed} {
			tuned := l
			tuned.name, tuned.dynamoDB = l.name+" on DynamoDB", true
			all = append(all, l, tuned)
		}
	}
	return all
}

// The ordering of a subscription is fixed, and decides which kinds of leaves it has.
func isOrdered(l ruleLayout) bool { return l.ordered }

// A limit per key makes a subscription track keys. An unordered one then creates chains instead of other leaves, and never distributes.
func tracksKeys(l ruleLayout) bool { return l.ordered || l.perKey > 0 }

// A split moves a key in flight to its chain only if the message was claimed alone.
func holdsLargeClaims(l ruleLayout) bool { return !l.splitInFlight || !tracksKeys(l) }

// place is where a cursor has a message.
type place string

const (
	inFirstRecord place = "the first record"
	inUnreached   place = "an unreached range"
	inLeaf        place = "a leaf by offset"
	inChain       place = "a chain"
	inShard       place = "a leaf in a shard"
	nowhere       place = "no record"
)

// ruleFixture has the messages of a rule in a layout. Its methods name messages by their bodies, separated by spaces.
type ruleFixture struct {
	*cursorFixture
	t      *testing.T
	layout ruleLayout
	// stored has the rule's messages, from offset 1 on.
	stored []string
	// latest has the last delivery of each message.
	latest map[string]consumetest.Received
	// moved is set once the rule itself has moved messages out of the layout.
	moved bool
}

func (rule *deliveryRule) run(t *testing.T, l ruleLayout) {
	f := &ruleFixture{t: t, layout: l, stored: strings.Fields(cmp.Or(rule.messages, fourKeys)), latest: make(map[string]consumetest.Received)}
	f.cursorFixture = newCursorFixtureWith(t, consumetest.Options{RealTime: true, Change: func(d *consume.Deps) {
		d.TuneForDynamoDB, d.SeparateTokenWrites = l.dynamoDB, l.dynamoDB
	}})
	l.configure(f.sub)
	if l.perKey > 0 {
		f.sub.MaxInFlightPerKey = 100 // rules that want to reach the limit lower it
	}
	f.AddKeys(f.seg, false, "x0")
	f.Ack("a", f.WantClaim("the claim that creates the cursor", 1, "x0"))
	if rule.configure != nil {
		rule.configure(f.sub)
	}
	f.store(rule.edit)

	rule.test(f)
	f.Must(f.CheckCursor(f.m, f.seg))
}

// store appends the rule's messages, moves them into the layout, and checks that they are there.
func (f *ruleFixture) store(edit func(*batch.Record)) {
	records := make([]batch.Record, len(f.stored))
	for i, body := range f.stored {
		records[i] = batch.Record{Key: consumetest.KeyOf(body), Body: []byte(body)}
		if edit != nil {
			edit(&records[i])
		}
	}
	f.AddRecords(f.seg, true, records)
	all := offsets(1, queue.Offset(1+len(f.stored)))
	switch l := f.layout; {
	case l.unreached:
		f.AddKeys(f.seg, false, "x1")
		filter := f.sub.Filter
		f.sub.Filter = queue.Filter{} // an operator cannot skip what does not match
		f.WantChange(consumetest.ByID(backlog.ActionSkip, f.seg, all.Hi), 1)
		f.sub.Filter = filter
	case l.distributed:
		var ranges []record.OffsetRange
		for _, body := range f.stored {
			if off := f.offsetOf(body); f.placeFor(body) == inShard {
				ranges = rangeset.Append(ranges, offsets(off, off+1))
			}
		}
		f.Must(consumetest.Distribute(f.t.Context(), f.Service.Cursors, f.sub, f.seg.ID, perLeaf, ranges...))
	case l.split && !l.splitInFlight:
		for _, r := range rangeset.Chunks([]record.OffsetRange{all}, perLeaf) {
			// Pass the messages without delivering them, as a claim does with those that are blocked or deferred.
			u := cursors.EmptyUpdate(f.first())
			u.To, u.AddRetries = r[0].Hi, cursors.RetriesFor(r, record.Retry{})
			f.Must(f.Bare.Apply(f.t.Context(), u))
			f.splitAll()
		}
	}
	if f.layout.predecessor {
		f.m = publish(f.Fixture, splitSegment(f.Fixture, f.m, f.seg))
		f.seg = f.m.Segments[0]
	}
	for _, body := range f.stored {
		f.wantPlace(body, f.placeFor(body))
	}
}

// splitAll splits the first record of each segment's cursor, as if it had become too large.
func (f *ruleFixture) splitAll() {
	for _, seg := range f.m.Segments {
		c := *f.cursorFixture
		c.seg = seg
		if c.first() != nil {
			f.Must(c.split(fault.NewPlan(fault.Options{}), 1, cursors.SplitOptions{}))
		}
	}
}

func (f *ruleFixture) offsetOf(body string) queue.Offset {
	return queue.Offset(1 + slices.Index(f.stored, body))
}

// placeFor returns where the layout has a message: before its first delivery, and afterwards.
func (f *ruleFixture) placeFor(body string) place {
	_, delivered := f.latest[body]
	sameKey := func(other string) bool { return slices.Equal(consumetest.KeyOf(other), consumetest.KeyOf(body)) }
	firstOfKey := f.stored[slices.IndexFunc(f.stored, sameKey)] == body
	switch l := f.layout; {
	case l.unreached && !delivered:
		return inUnreached
	case l.distributed && (firstOfKey || !l.ordered):
		return inShard
	case !l.split, l.splitInFlight && !delivered:
		return inFirstRecord
	case tracksKeys(l):
		return inChain
	}
	return inLeaf
}

// placeOf finds a message in the stored records, without the product's lookups.
func (f *ruleFixture) placeOf(off queue.Offset) place {
	first := f.first()
	switch {
	case off >= first.Next:
		return inFirstRecord
	case off >= cursors.FirstUnreached(first):
		return inUnreached
	case rangeset.Covers(cursors.UnfinishedIn(first), offsets(off, off+1)):
		return inFirstRecord
	}
	for leaf, err := range meta.Records[*record.Cursor](f.t.Context(), first.Leaves.In(f.Bare), record.AllLeaves(f.sub.ID, f.seg.ID)) {
		f.Must(err)
		switch {
		case !rangeset.Covers(cursors.UnfinishedIn(leaf), offsets(off, off+1)):
		case leaf.Chain() != "":
			return inChain
		case leaf.Shard() != "":
			return inShard
		default:
			return inLeaf
		}
	}
	return nowhere
}

func (f *ruleFixture) wantPlace(body string, want place) {
	f.t.Helper()
	if got := f.placeOf(f.offsetOf(body)); got != want {
		f.t.Fatalf("%s is in %s, want it in %s", body, got, want)
	}
}

// service returns the process for the next request.
func (f *ruleFixture) service() *consume.Service {
	if f.layout.dynamoDB {
		f.Restart()
	}
	return f.Service
}

// request makes one claim, by default for as many messages as the layout allows.
func (f *ruleFixture) request(req consume.ClaimRequest) (consume.Claimed, []consumetest.Received, error) {
	f.t.Helper()
	req.Topic, req.Subscription = "a", "sub"
	if holdsLargeClaims(f.layout) {
		req.MaxMessages = cmp.Or(req.MaxMessages, 100)
	} else {
		req.MaxMessages = 1
	}
	claimed, err := f.service().Claim(f.t.Context(), req)
	return claimed, f.received(claimed), err
}

// received records the messages of a response, and checks that they have been claimed in the layout.
func (f *ruleFixture) received(claimed consume.Claimed) (got []consumetest.Received) {
	f.t.Helper()
	for i := range claimed.Deliveries {
		got = append(got, consumetest.Messages(f.t, claimed.Deliveries[i:i+1])...)
	}
	if f.layout.splitInFlight && len(got) > 0 {
		f.splitAll()
	}
	for _, m := range got {
		f.latest[m.Body] = m
		// A distributed message that has failed may move on to the chain of its key. A sort also moves the messages that wait for it.
		straggler := f.layout.distributed && f.layout.ordered && (m.Attempt > 1 || f.layout.dynamoDB) && f.placeOf(m.Offset) == inChain
		if slices.Contains(f.stored, m.Body) && !straggler && !f.moved {
			f.wantPlace(m.Body, f.placeFor(m.Body))
		}
	}
	return got
}

// responses repeats a claim until no more messages are available now. One response need not have them all.
func (f *ruleFixture) responses(req consume.ClaimRequest) (all [][]consumetest.Received) {
	f.t.Helper()
	for range 100 {
		claimed, got, err := f.request(req)
		if queue.CodeOf(err) != queue.CodeTooManyInFlight {
			f.Must(err)
		}
		if len(got) > 0 {
			all = append(all, got)
		} else if !claimed.More {
			return all
		}
	}
	f.t.Fatalf("the claims do not end, and have returned %v", all)
	return nil
}

// claim claims all messages that are available now, and compares them with want in any order. A redelivery is written with its
// attempt, as in "a0#2".
func (f *ruleFixture) claim(want string) []consumetest.Received {
	f.t.Helper()
	return f.claimWith(consume.ClaimRequest{}, want)
}

func (f *ruleFixture) claimWith(req consume.ClaimRequest, want string) []consumetest.Received {
	f.t.Helper()
	got := slices.Concat(f.responses(req)...)
	f.wantMessages(got, want)
	return got
}

func (f *ruleFixture) wantMessages(got []consumetest.Received, want string) {
	f.t.Helper()
	var names []string
	for _, m := range got {
		names = append(names, strings.TrimSuffix(fmt.Sprintf("%s#%d", m.Body, m.Attempt), "#1"))
	}
	slices.Sort(names)
	f.want("claimed", strings.Join(names, " "), want)
}

// claimAfter checks that messages become available after exactly d, and that none are before.
func (f *ruleFixture) claimAfter(d time.Duration, want string) []consumetest.Received {
	f.t.Helper()
	f.claim("")
	f.Advance(d - time.Millisecond)
	f.claim("")
	f.Advance(time.Millisecond)
	return f.claim(want)
}

// wantFinished checks that the subscription has no message left, and that the cursor has no leaves.
func (f *ruleFixture) wantFinished() {
	f.t.Helper()
	f.claim("")
	f.Advance(2 * queue.MaxVisibilityTimeout)
	f.claim("")
	f.wantStatus(0, 0, 0)
	f.want("leaves", f.CountLeaves(f.m, f.seg), 0)
}

// want compares two values by their printed form.
func (f *ruleFixture) want(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Fatalf("%s: got [%v], want [%v]", what, got, want)
	}
}

// receipts returns those of the messages' latest deliveries.
func (f *ruleFixture) receipts(bodies string) (receipts []queue.Receipt) {
	for body := range strings.FieldsSeq(bodies) {
		receipts = append(receipts, f.latest[body].Receipt())
	}
	return receipts
}

func (f *ruleFixture) ack(bodies string) {
	f.t.Helper()
	errs, err := f.service().Ack(f.t.Context(), "a", "sub", f.receipts(bodies))
	f.WantNoErrors("ack", errs, err)
}

func (f *ruleFixture) release(bodies string, how consume.ReleaseOptions) {
	f.t.Helper()
	errs, err := f.service().Release(f.t.Context(), "a", "sub", f.receipts(bodies), how)
	f.WantNoErrors("release", errs, err)
}

func (f *ruleFixture) extend(bodies string, visibility time.Duration) {
	f.t.Helper()
	errs, err := f.service().Extend(f.t.Context(), "a", "sub", f.receipts(bodies), visibility)
	f.WantNoErrors("extend", errs, err)
}

// wantClaimLost checks that receipts can be neither acknowledged, released nor extended.
func (f *ruleFixture) wantClaimLost(receipts []queue.Receipt) {
	f.t.Helper()
	check := func(errs []error, err error) {
		f.t.Helper()
		f.Must(err)
		for _, err := range errs {
			f.want("the error of a former receipt", queue.CodeOf(err), queue.CodeClaimLost)
		}
	}
	ctx := f.t.Context()
	check(f.service().Ack(ctx, "a", "sub", receipts))
	check(f.service().Release(ctx, "a", "sub", receipts, consume.ReleaseOptions{}))
	check(f.service().Extend(ctx, "a", "sub", receipts, time.Hour))
}

// longPoll starts a claim that waits, calls meanwhile once it sleeps, and checks its messages and how long it took.
func (f *ruleFixture) longPoll(meanwhile func(), after time.Duration, want string) {
	f.t.Helper()
	var claimed consume.Claimed
	var err error
	ctx, cancel := context.WithCancel(f.t.Context())
	defer cancel()
	s, began, done := f.service(), time.Now(), make(chan struct{})
	go func() {
		defer close(done)
		claimed, err = s.Claim(ctx, consume.ClaimRequest{Topic: "a", Subscription: "sub", Wait: queue.MaxWait})
	}()
	synctest.Wait()
	meanwhile()
	<-done
	f.Must(err)
	f.wantMessages(f.received(claimed), want)
	f.want("the wait", time.Since(began), after)
}

// wantForecast checks in how long a claim has work. The forecast may be too early until claims have renewed the index of the leaves.
func (f *ruleFixture) wantForecast(d time.Duration) {
	f.t.Helper()
	if got := f.forecast(); got == 0 || got > f.Millis().Add(d) {
		f.t.Fatalf("the forecast is %d, want at most %d", got, f.Millis().Add(d))
	}
	if d > 0 {
		f.claim("")
		f.want("the forecast after a claim", f.forecast().Sub(f.Millis()), d)
	}
}

func (f *ruleFixture) forecast() queue.Millis {
	f.t.Helper()
	got, err := f.service().Forecast(f.t.Context(), f.m, f.sub, f.Millis())
	f.Must(err)
	return got.Due
}

func (f *ruleFixture) wantStatus(ready, inFlight, delayed uint64) {
	f.t.Helper()
	st := f.Status()
	f.want("ready, in flight, delayed", []uint64{st.Ready, st.InFlight, st.Delayed}, []uint64{ready, inFlight, delayed})
}

// wantPending checks the pending list, in pages of two. An entry has the body, the state, the attempts, the time until the claim
// expires or the message is due, and the reason.
func (f *ruleFixture) wantPending(state backlog.PendingState, want ...string) {
	f.t.Helper()
	var got []string
	for _, m := range f.ListPending(state, 2) {
		body := f.stored[m.ID.Offset-1]
		f.want("key", m.Key, consumetest.KeyOf(body))
		left := max(m.ClaimExpires, m.NextAttempt).Sub(f.Millis())
		got = append(got, strings.TrimSpace(fmt.Sprintf("%s %s #%d %v %s", body, m.State, m.Attempts, left, m.Reason)))
	}
	slices.Sort(got)
	f.want("pending", strings.Join(got, ", "), strings.Join(want, ", "))
}

// operate applies an operator's action to messages, all of which it must change.
func (f *ruleFixture) operate(action backlog.PendingAction, bodies string) {
	f.t.Helper()
	var offs []queue.Offset
	for body := range strings.FieldsSeq(bodies) {
		offs = append(offs, f.offsetOf(body))
	}
	f.WantChange(consumetest.ByID(action, f.seg, offs...), len(offs))
}

// wantDeadLetters checks the dead-letter topic. An entry has the body, the attempts and the reason.
func (f *ruleFixture) wantDeadLetters(want ...string) {
	f.t.Helper()
	var got []string
	for _, m := range f.DeadLetters() {
		got = append(got, fmt.Sprintf("%s #%s %s", m.Body, m.Headers[queue.HeaderDeadAttempts], m.Headers[queue.HeaderDeadReason]))
	}
	slices.Sort(got)
	f.want("dead letters", strings.Join(got, ", "), strings.Join(want, ", "))
}
