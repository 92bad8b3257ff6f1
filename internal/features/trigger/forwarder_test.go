package trigger_test

import (
	"bytes"
	"context"
	"fmt"
	"hash/crc32"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

var byKey = topics.SubscriptionConfig{Ordering: "key"}

// simulateForward is simulate with a trigger that forwards to the topic "to", which has a subscription "s".
func simulateForward(t *testing.T, s setup, to topics.Config, test func(*fixture)) {
	t.Helper()
	s.sub.Ordering = byKey.Ordering
	simulate(t, s, func(f *fixture) {
		f.CreateTopic("to", to)
		f.Subscribe("to", "s", byKey)
		f.trigger.Function, f.trigger.Topic = "", "to"
		f.putTrigger("t")
		time.Sleep(5 * sec)
		test(f)
	})
}

// receiveAll claims and acknowledges the messages of a topic's subscription "s".
func (f *fixture) receiveAll(topic string) (all []wire.Delivered) {
	for {
		claimed := f.Claim(topic, "s", 1000)
		if len(claimed.Deliveries) == 0 {
			return all
		}
		for i := range claimed.Deliveries {
			framing.EachMessage(framing.FromDelivery(&claimed.Deliveries[i]), func(m wire.Delivered, err error) {
				f.Must(err)
				all = append(all, m)
			})
		}
		f.Ack(topic, "s", testsys.Receipts(claimed)...)
	}
}

// wantForwarded checks that "to" has the bodies 0 to n-1 once each and in order for each key, and that "t" has none left.
func (f *fixture) wantForwarded(n int) {
	f.t.Helper()
	f.wantOnceInOrder("to", n)
	f.want("left in the source", f.remaining("t"), 0)
}

func (f *fixture) wantOnceInOrder(topic string, n int) {
	f.t.Helper()
	counts, last := make([]int, n), make(map[string]int)
	for _, m := range f.receiveAll(topic) {
		number, err := strconv.Atoi(string(m.Body))
		f.Must(err)
		if number < last[string(m.Key)] {
			f.t.Errorf("message %d arrived after %d", number, last[string(m.Key)])
		}
		last[string(m.Key)] = number
		counts[number]++
	}
	f.want("copies of each message", counts, slices.Repeat([]int{1}, n))
}

// sweepAndAudit lets the compactor delete the payloads of failed commits, and then audits the stores. Even without faults, a
// dispatcher can write a payload and then lose the commit to another one.
func (f *fixture) sweepAndAudit() {
	f.t.Helper()
	// The first run may also merge pages. The second deletes what that has replaced, after the grace period.
	for range 2 {
		time.Sleep(3 * queue.GracePeriod)
		f.Must(f.Compact.CollectAll(f.ctx))
	}
	f.Audit()
}

func numbered(from, to int) (messages []produce.Message) {
	for i := from; i < to; i++ {
		number := strconv.Itoa(i)
		messages = append(messages, produce.Message{Key: []byte{'a' + byte(i%3)}, Body: []byte(number), DedupID: number})
	}
	return messages
}

var destinations = map[string]topics.Config{
	"plain":           {MinSegments: 2},
	"dedup":           {DedupWindow: time.Hour},
	"delay":           {DefaultDelay: 10 * sec},
	"dedup and delay": {DedupWindow: time.Hour, DefaultDelay: 10 * sec},
}

func TestForwardIsExactlyOnceWithAFaultAtEachStep(t *testing.T) {
	checkForwardUnderFaults(t, fault.None)
}

func TestForwardIsExactlyOnceAfterAnInterruptedRecovery_Slow(t *testing.T) {
	checkForwardUnderFaults(t, fault.CrashAfter, fault.FailBefore)
}

func checkForwardUnderFaults(t *testing.T, recoveryFaults ...fault.Fault) {
	for name, to := range destinations {
		t.Run(name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				simulateForward(t, setup{}, to, func(f *fixture) {
					f.injectFaults(plan)
					f.produce(numbered(0, 6)...)
					f.locked(func() { f.wrap = nil })
					time.Sleep(45 * sec)
					f.recoverWith(plan, func() {
						f.produce(numbered(6, 9)...)
						f.runMinutes(1)
					}, recoveryFaults...)
					plan.Release()
					if to.DedupWindow > 0 {
						f.Send("to", numbered(0, 9)...)
						time.Sleep(to.DefaultDelay)
					}
					f.wantForwarded(9)
					f.sweepAndAudit()
				})
			}, append(fault.DefaultFaults(), fault.Repeat, fault.Late)...)
		})
	}
}

func TestForwardKeepsOrderAcrossSplits(t *testing.T) {
	for name, to := range destinations {
		t.Run(name, func(t *testing.T) {
			simulateForward(t, setup{awsLatency: true, topic: topics.Config{DefaultTTL: time.Hour}}, to, func(f *fixture) {
				f.setEventCopies(2)
				for i := range 20 {
					f.produce(numbered(100*i, 100*i+100)...)
					if topic := []string{"t", "to"}[i%2]; i%5 == 1 {
						f.Must(f.Scale.Split(f.ctx, scale.SplitRequest{Topic: topic, Segment: f.Topic(topic).Open[0].ID, Into: 2}))
					}
				}
				f.runMinutes(1)
				f.wantForwarded(2000)
				f.sweepAndAudit()
			})
		})
	}
}

func TestForwardRacesWithDirectSendsOfTheSameIDs(t *testing.T) {
	simulateForward(t, setup{awsLatency: true}, destinations["dedup"], func(f *fixture) {
		for i := range 100 {
			f.produce(slices.Repeat(numbered(i, i+1), 2)...)
			time.Sleep(time.Duration(i) * ms)
			f.Send("to", numbered(i, i+1)...)
		}
		f.runMinutes(1)
		f.wantForwarded(100)
	})
}

func TestForwardObeysTheDedupScopeOfAQueue(t *testing.T) {
	for scope, want := range map[string]int{"queue": 1, "messageGroup": 2} {
		simulateForward(t, setup{}, destinations["dedup"], func(f *fixture) {
			settings := &record.SQSQueue{Attributes: map[string]string{"DeduplicationScope": scope}}
			f.Subscribe("to", record.SQSSubscription, topics.SubscriptionConfig{SQS: settings})
			f.produce(produce.Message{Key: []byte("a"), DedupID: "same"}, produce.Message{Key: []byte("b"), DedupID: "same"})
			time.Sleep(sec)
			f.want(scope, f.remaining("to"), want)
		})
	}
}

func TestForwardToAHeadThatHasEvictedProducers(t *testing.T) {
	simulateForward(t, setup{}, destinations["dedup"], func(f *fixture) {
		for i := range 100 { // each dispatcher is a new process, and so a new producer
			f.produce(numbered(i, i+1)...)
			time.Sleep(sec)
		}
		f.want("error", f.health().LastError, "")
		f.wantForwarded(100)
	})
}

func TestForwardStoreCalls(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		sendAndWait := func() { f.send(100); f.after(5 * sec) }
		sendAndWait()
		f.want("calls of a new process", opsDuring(f.dispatchers, sendAndWait),
			"append 1, get 1, get activity 1, get all head 1, get group members 1, get group position 1, get name 1, get payload 1, "+
				"get trigger state 1, put group position 2, put payload 1, query topic 2")
	})
}

func TestForwardCopiesTheMessageAndAppliesTheDelay(t *testing.T) {
	filter, err := queue.ParseFilter([]string{"kind=order"})
	if err != nil {
		t.Fatal(err)
	}
	simulateForward(t, setup{sub: topics.SubscriptionConfig{Filter: filter}}, destinations["delay"], func(f *fixture) {
		headers := map[string]string{"kind": "order", queue.HeaderHops: "2", "sqs:delayed": "0x"}
		sent := f.Send("t", produce.Message{Key: []byte("k"), Body: []byte("body"), Headers: headers, TTL: time.Hour}, produce.Message{})
		time.Sleep(9 * sec)
		f.want("before the delay", len(f.receiveAll("to")), 0)
		time.Sleep(2 * sec)
		got := f.receiveAll("to")
		f.want("messages", len(got), 1)
		f.want("message", fmt.Sprintf("%s %s %v", got[0].Key, got[0].Body, got[0].Headers.Map()), "k body map[kind:order spillway-hops:3]")
		f.want("expiry", got[0].Expires, sent.Runs[0].Expires)
	})
}

func TestForwardDeadLettersWhatTheDestinationRejects(t *testing.T) {
	s := setup{sub: topics.SubscriptionConfig{MaxDeliveries: 2, DeadLetterTopic: "dead", Backoff: []time.Duration{20 * sec}}}
	simulateForward(t, s, topics.Config{MaxMessageBytes: 1024}, func(f *fixture) {
		f.produce(slices.Insert(numbered(0, 900), 1, produce.Message{Key: []byte("a"), Body: make([]byte, 1025)})...)
		time.Sleep(5 * sec)
		f.want("forwarded while one key waits", f.remaining("to"), 601)
		f.runMinutes(1)
		f.wantForwarded(900)
		reason, _ := f.receiveAll("dead")[0].Headers.Get(queue.HeaderDeadReason)
		f.want(reason, strings.Contains(reason, "the destination rejects") && strings.Contains(reason, "1024"), true)
	})
}

func TestForwardWaitsForAMissingDestination(t *testing.T) {
	s := setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}
	simulateForward(t, s, topics.Config{}, func(f *fixture) {
		f.Must(f.Topics.Delete(f.ctx, "to"))
		f.send(3000)
		f.runMinutes(3)
		f.want(f.health().LastError, strings.HasPrefix(f.health().LastError, "cannot forward"), true)
		f.CreateTopic("to", topics.Config{})
		f.Subscribe("to", "s", byKey)
		f.runMinutes(2)
		f.wantForwarded(3000)
	})
}

func TestForwardCopiesUploads(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		var want []uint32
		submit := func(data []byte, isBatch bool, bodies ...[]byte) {
			object, err := f.Produce.PutUpload(f.ctx, f.Topic("t"), bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
			f.Must(err)
			ref := produce.Reference{Object: object, Batch: isBatch, Key: []byte("k")}
			f.Must(f.Produce.References(f.ctx, produce.ReferencesRequest{Topic: "t", References: []produce.Reference{ref}}))
			for _, body := range bodies {
				want = append(want, crc32.ChecksumIEEE(body))
			}
		}
		bodies := [][]byte{[]byte("small"), bytes.Repeat([]byte("ab"), 1<<20), bytes.Repeat([]byte("large"), 1<<20)}
		for _, body := range bodies {
			submit(body, false, body)
		}
		for _, codec := range []batch.Codec{batch.CodecNone, batch.CodecZstd} {
			enc := batch.NewEncoder(batch.Options{Codec: codec})
			for _, body := range bodies {
				f.Must(enc.Add(&batch.Record{Key: []byte("k"), Slot: queue.SlotOf([]byte("k")), Body: body}))
			}
			data, err := enc.Finish(nil, f.IDs.Nonce())
			f.Must(err)
			submit(data, true, bodies...)
		}
		f.runMinutes(1)
		var got []uint32
		for _, m := range f.receiveAll("to") {
			got = append(got, crc32.ChecksumIEEE(m.Body))
		}
		f.want("checksums "+f.health().LastError, got, want)
		f.sweepAndAudit()
	})
}

func TestForwardRefusals(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		f.CreateTopic("third", topics.Config{})
		f.Subscribe("third", "s", byKey)
		put := func(ctx context.Context, from, to string) error {
			return teststore.LastError(f.Triggers.Put(ctx, from, "s", trigger.Config{Topic: to}))
		}
		f.Must(put(f.ctx, "to", "third"))
		teststore.WantCode(t, put(f.ctx, "third", "t"), queue.CodeInvalidArgument)
		teststore.WantCode(t, put(f.ctx, "third", "third"), queue.CodeInvalidArgument)
		teststore.WantCode(t, put(f.ctx, "dead", "t"), queue.CodeInvalidArgument) // not ordered
		teststore.WantCode(t, put(f.ctx, "third", "missing"), queue.CodeTopicNotFound)
		teststore.WantCode(t, put(catalog.WithScope(f.ctx, "t"), "third", "dead"), queue.CodeForbidden)
	})
}

func TestForwardCycleWithAFilterEndsAtMaxHops(t *testing.T) {
	simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
		filter, err := queue.ParseFilter([]string{"loop=yes"})
		f.Must(err)
		f.Subscribe("to", "back", topics.SubscriptionConfig{Ordering: byKey.Ordering, Filter: filter})
		f.Must(f.Triggers.Put(f.ctx, "to", "back", trigger.Config{Topic: "t"}))
		f.produce(produce.Message{Headers: map[string]string{"loop": "yes"}})
		f.runMinutes(1)
		f.want("copies, held back", []int{f.remaining("to"), f.remaining("t")}, "[8 1]")
	})
}

func TestDropsAreCountedOnceWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, setup{}, func(f *fixture) {
			f.setHandler(func(b trigger.Batch) trigger.Result {
				outputs := make([]trigger.Output, len(b.Messages))
				for i, m := range b.Messages {
					if numberOf(m) < 3 {
						outputs[i].DropReason = "no queue"
					}
				}
				return trigger.ForwarderOf(&b).Forward(f.ctx, &b, outputs)
			})
			f.injectFaults(plan)
			f.send(5)
			f.locked(func() { f.wrap = nil })
			time.Sleep(5 * sec) // otherwise the tick's dispatcher may take the messages first
			f.recoverWith(plan, func() { f.runMinutes(2) }, fault.CrashAfter)
			drops := f.health().Drops
			f.want("drops, reason, left", []any{drops.Messages, drops.Reason, f.remaining("t")}, "[3 no queue 0]")
		})
	})
}

// simulateInterruptedStep forwards two messages to the topic "to", and calls interrupt just before the first step.
func simulateInterruptedStep(t *testing.T, config topics.Config, interrupt func(*fixture, *trigger.Batch), check func(*fixture)) {
	t.Helper()
	simulate(t, setup{}, func(f *fixture) {
		f.CreateTopic("to", config)
		f.Subscribe("to", "s", byKey)
		var once sync.Once
		f.setHandler(func(b trigger.Batch) trigger.Result {
			forwarder := trigger.ForwarderOf(&b)
			to, err := forwarder.Open(f.ctx, "to")
			if err != nil {
				return trigger.CannotForward(err)
			}
			once.Do(func() { interrupt(f, &b) })
			var outputs []trigger.Output
			for _, m := range b.Messages {
				outputs = append(outputs, trigger.Output{To: to, Message: produce.Message{Key: m.Key, Body: m.Body}})
			}
			return forwarder.Forward(f.ctx, &b, outputs)
		})
		f.send(2)
		f.runMinutes(1)
		check(f)
	})
}

func TestForwardDoesNotAppendAMessageThatItsClaimHasLost(t *testing.T) {
	releaseSecond := func(f *fixture, b *trigger.Batch) {
		f.Must(f.Consume.Release(f.ctx, "t", "s", []queue.Receipt{b.Messages[1].Receipt}, consume.ReleaseOptions{}))
	}
	simulateInterruptedStep(t, topics.Config{}, releaseSecond, func(f *fixture) { f.wantForwarded(2) })
}

func TestForwardKeepsMessagesIfADelayingDestinationWasJustDeleted(t *testing.T) {
	deleteDestination := func(f *fixture, _ *trigger.Batch) { f.Must(f.Topics.Delete(f.ctx, "to")) }
	simulateInterruptedStep(t, destinations["delay"], deleteDestination, func(f *fixture) { f.want("left", f.remaining("t"), 2) })
}
