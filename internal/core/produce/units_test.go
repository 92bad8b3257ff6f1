package produce_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// dynamoSizes makes the writes of a memory store report the sizes that the records have in DynamoDB.
type dynamoSizes struct{ meta.Store }

func (s dynamoSizes) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	res, err := s.Store.Apply(ctx, op)
	if err == nil && res.Item.Record != nil {
		res.Item.Size, err = dynamometa.SizeOf(&res.Item)
	}
	return res, err
}

func (s dynamoSizes) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	results, err := s.Store.Transact(ctx, ops)
	for i := range results {
		if item := &results[i].Item; err == nil && item.Record != nil {
			item.Size, err = dynamometa.SizeOf(item)
		}
	}
	return results, err
}

// newBilledFixture returns a fixture whose meter counts DynamoDB's write units. It has the topic t.
func newBilledFixture(t *testing.T, paidRequests bool) *fixture {
	stores := teststore.New(t, teststore.Options{})
	profile := system.Profile{PayloadTTL: true}
	if paidRequests {
		profile = system.Lambda()
	}
	deps := system.Deps{Meta: stores.Meter.Meta(dynamoSizes{stores.Records}), Profile: profile}
	f := &fixture{testsys.New(stores, deps), t}
	f.createTopic("t", topics.Config{Delays: record.DelaysAllowed, Retention: topics.Retention{Age: 24 * time.Hour}})
	return f
}

func TestEarlyRollsSaveWriteUnits_Slow(t *testing.T) {
	const commits = 192
	type usage struct{ appendUnits, rolls, rollUnits int64 }
	for name, tc := range map[string]struct {
		producers, messages int
		gap                 time.Duration
		// regular is the usage with rolls at queue.RollRefs, and paid that on the Lambda profile.
		regular, paid usage
	}{
		"no producer":            {0, 1, 10 * time.Millisecond, usage{330, 6, 74}, usage{192, 15, 66}},
		"one producer":           {1, 1, 10 * time.Millisecond, usage{341, 6, 74}, usage{192, 17, 68}},
		"ten producers":          {10, 1, 10 * time.Millisecond, usage{423, 6, 74}, usage{332, 9, 74}},
		"32 producers":           {32, 1, 10 * time.Millisecond, usage{613, 6, 86}, usage{517, 10, 100}},
		"always a new producer":  {commits, 1, 10 * time.Millisecond, usage{750, 6, 426}, usage{720, 6, 386}},
		"many commits a second":  {1, 1, 5 * time.Millisecond, usage{341, 6, 74}, usage{341, 6, 74}},
		"many messages a second": {1, 40, 10 * time.Millisecond, usage{352, 6, 74}, usage{352, 6, 74}},
	} {
		t.Run(name, func(t *testing.T) {
			for paid, want := range map[bool]usage{false: tc.regular, true: tc.paid} {
				f := newBilledFixture(t, paid)
				used := f.Count(func() {
					for i := range commits {
						req := produce.Request{Topic: "t", Messages: make([]produce.Message, tc.messages)}
						if tc.producers > 0 {
							req.Idempotency = produce.Idempotency{ProducerID: fmt.Sprintf("producer-%07d", i%tc.producers), Sequence: uint64(i) + 1}
						}
						f.Must(f.TrySend(req))
						f.Advance(tc.gap)
					}
				})
				got := usage{appendUnits: used.Row("append").WriteUnits, rolls: used.Row("transact").Calls}
				for _, op := range []string{"put page", "trim", "put work", "put producer"} {
					got.rollUnits += used.Row(op).WriteUnits
				}
				if got != want {
					t.Errorf("paid requests %v: got %+v, want %+v", paid, got, want)
				}
				if n := len(f.bodies("t")); n != commits*tc.messages {
					t.Errorf("paid requests %v: got %d messages, want %d", paid, n, commits*tc.messages)
				}
			}
		})
	}
}

// Appends within transactions, such as promotions of delayed messages, roll early too.
func TestPromotionsRollEarly(t *testing.T) {
	const promotions = 48
	f := newBilledFixture(t, true)
	f.Subscribe("t", "s", topics.SubscriptionConfig{})
	used := f.Count(func() {
		for range promotions {
			f.Send("t", produce.Message{Delay: time.Minute, HasDelay: true})
			f.Advance(time.Minute)
			f.Ack("t", "s", testsys.Receipts(f.Claim("t", "s", 1))...)
		}
	})
	if appends := used.Row("append"); appends.Ops != promotions || appends.WriteUnits != 2*promotions {
		t.Errorf("got %d appends for %d write units, want %d for 2 units each", appends.Ops, appends.WriteUnits, promotions)
	}
}

// The first message in each load bucket adds a counter to the head. These topics have keys of different slots and lengths,
// so in some of them it is a counter that takes the head over the threshold.
func TestNewLoadCountersDoNotHideAnEarlyRoll(t *testing.T) {
	const queues, commits = 100, 16
	for _, prepared := range []bool{false, true} {
		f := newBilledFixture(t, true)
		names := f.createQueues(queues, retainFor(4*day))
		used := f.Count(func() {
			for commit := range commits {
				for i, name := range names {
					m := produce.Message{Key: fmt.Appendf(nil, "%0*d", i%16, i*commits+commit)}
					if prepared {
						f.Must(f.Produce.CommitAll(t.Context(), f.prepareEach(f.Produce, []string{name}, m)))
					} else {
						f.Send(name, m)
					}
				}
				f.Advance(time.Second)
			}
		})
		if got := used.Ops("put page"); got != queues {
			t.Errorf("prepared %v: %d heads were rolled, want all %d", prepared, got, queues)
		}
	}
}
