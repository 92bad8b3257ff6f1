package trigger_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// firstCall sends messages, and returns the result of handler for their first batch. Later calls change nothing.
func (f *fixture) firstCall(messages []produce.Message, handler func(*trigger.Forwarder, *trigger.Batch) trigger.Result) trigger.Result {
	var once sync.Once
	first := make(chan trigger.Result, 1)
	f.setHandler(func(b trigger.Batch) trigger.Result {
		result := trigger.CannotForward(errDown)
		once.Do(func() {
			result = handler(trigger.ForwarderOf(&b), &b)
			first <- result
		})
		return result
	})
	f.produce(messages...)
	return <-first
}

// outputsFor returns an output for each character of script. 'a' and 'b' append to the topics of those names, and 'A' and 'Z'
// are dead letters for "a" with different reasons. 'x' drops a message, '!' fails it, and '-' only acknowledges it.
func (f *fixture) outputsFor(b *trigger.Batch, script string) []trigger.Output {
	open := func(name string) *trigger.Destination {
		to, err := trigger.ForwarderOf(b).Reload(f.ctx, name)
		f.Must(err)
		return to
	}
	a := open("a")
	kinds := map[byte]trigger.Output{
		'a': {To: a}, 'b': {To: open("b")}, 'A': {To: a, DeadLetterReason: "A"}, 'Z': {To: a, DeadLetterReason: "Z"},
		'x': {DropReason: "no queue"}, '!': {Err: errDown},
	}
	outputs := make([]trigger.Output, len(b.Messages))
	for i, m := range b.Messages {
		outputs[i] = kinds[script[i]]
		outputs[i].Message = produce.Message{Body: m.Body, DedupID: string(m.DedupID)}
	}
	return outputs
}

// simulateOutputs is simulate with the destinations of outputsFor.
func simulateOutputs(t *testing.T, s setup, to topics.Config, test func(*fixture)) {
	t.Helper()
	s.trigger.BatchSize = 1000
	simulate(t, s, func(f *fixture) {
		for _, name := range []string{"a", "b"} {
			f.CreateTopic(name, to)
			f.Subscribe(name, "s", topics.SubscriptionConfig{})
		}
		test(f)
	})
}

// receiveText concatenates the bodies in a topic, each followed by its reason if it is a dead letter.
func (f *fixture) receiveText(topic string) string {
	var text strings.Builder
	for _, m := range f.receiveAll(topic) {
		reason, _ := m.Headers.Get(queue.HeaderDeadReason)
		text.WriteString(string(m.Body) + reason)
	}
	return text.String()
}

// rejectingStore fails each transaction for which reject returns an error.
type rejectingStore struct {
	meta.Store
	reject func([]meta.Op) error
}

func (s rejectingStore) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if err := s.reject(ops); err != nil {
		return nil, err
	}
	return s.Store.Transact(ctx, ops)
}

func (f *fixture) rejectTransactions(reject func([]meta.Op) error) {
	f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return rejectingStore{s, reject} } })
}

func TestForwardCarriesOutEachOutputOrReportsIt(t *testing.T) {
	type outcome struct {
		a, b                                 string
		failed                               []int
		transactions, unsent, dropped, dead  int
		noneDelivered, cannotForward, reason bool
	}
	tooLarge, denied := queue.TooLarge("transaction", 1, 2), &queue.Error{Kind: queue.KindDenied}
	for name, c := range map[string]struct {
		// The keys must be in the order of their slots, by which a batch is sorted.
		script, keys   string
		ordered, stale bool
		// errs has the errors of transactions, by their numbers.
		errs map[int]error
		want outcome
	}{
		"one destination":       {script: "-a-xa", want: outcome{a: "14", transactions: 1, dropped: 1}},
		"two destinations":      {script: "aabba", want: outcome{a: "014", b: "23", transactions: 3}},
		"dead letters":          {script: "aAAZa", want: outcome{a: "01A2A3Z4", transactions: 4, dead: 3}},
		"nothing delivered":     {script: "-xA", want: outcome{a: "2A", transactions: 1, dropped: 1, dead: 1, noneDelivered: true}},
		"failure":               {script: "!aaa", keys: "bbbc", want: outcome{a: "123", transactions: 1, failed: []int{0}, reason: true}},
		"failure of a key":      {script: "a!aa", keys: "bbbc", ordered: true, want: outcome{a: "03", transactions: 1, failed: []int{1, 2}, reason: true}},
		"failure without a key": {script: "!aaa", ordered: true, want: outcome{a: "123", transactions: 1, failed: []int{0}, reason: true}},
		"stale between steps":   {script: "aab", stale: true, want: outcome{a: "01", transactions: 1, failed: []int{2}, unsent: 1}},
		"stale at the end":      {script: "aa", stale: true, want: outcome{a: "01", transactions: 1}},
		"first step fails":      {script: "axb", errs: map[int]error{1: denied}, want: outcome{transactions: 1, cannotForward: true}},
		"second step fails": {
			script: "a!b!a", errs: map[int]error{2: denied},
			want: outcome{a: "0", transactions: 2, failed: []int{1, 2, 3, 4}, unsent: 3, reason: true},
		},
		"throttled":           {script: "x", errs: map[int]error{1: &queue.Error{Kind: queue.KindThrottled}}, want: outcome{transactions: 2, dropped: 1, noneDelivered: true}},
		"steps of 1, 2 and 4": {script: "aaaaaaa", errs: map[int]error{1: tooLarge, 2: tooLarge}, want: outcome{a: "0123456", transactions: 5}},
		"too large alone":     {script: "a", errs: map[int]error{1: tooLarge}, want: outcome{transactions: 1, cannotForward: true}},
	} {
		t.Run(name, func(t *testing.T) {
			var log bytes.Buffer
			logger := slog.New(slog.NewTextHandler(&log, nil))
			s := setup{configure: func(d *system.Deps) { d.Logger = logger }}
			if c.ordered {
				s.sub = byKey
			}
			simulateOutputs(t, s, topics.Config{}, func(f *fixture) {
				var got outcome
				f.rejectTransactions(func([]meta.Op) error {
					got.transactions++
					return c.errs[got.transactions]
				})
				messages := numbered(0, len(c.script))
				for i := range messages {
					messages[i].Key = nil
				}
				for i, key := range c.keys {
					messages[i].Key = []byte(string(key))
				}
				r := f.firstCall(messages, func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
					b.Stale = func() bool { return c.stale }
					return forwarder.Forward(f.ctx, b, f.outputsFor(b, c.script))
				})
				f.after(0)
				f.want("drops are logged", strings.Contains(log.String(), "spillway subscription seek t s"), c.want.dropped > 0)
				got.a, got.b = f.receiveText("a"), f.receiveText("b")
				got.failed, got.unsent = r.Failed, r.Unsent
				got.noneDelivered, got.cannotForward, got.reason = r.NoneDelivered, r.Throttled, r.Reason == errDown.Error()
				got.dropped, got.dead = int(f.health().Drops.Messages), int(f.health().DeadLetters.Messages)
				f.want("outcome", fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", c.want))
				left := len(c.want.failed)
				if c.want.cannotForward {
					left = len(messages)
				}
				f.want("left in the source", f.remaining("t"), left)
			})
		})
	}
}

func TestForwardReportsEachOutcomeOnce(t *testing.T) {
	var calls []string
	s := setup{configure: func(d *system.Deps) {
		d.Finished = func(sub *record.Subscription, acked, dead int) {
			if sub.Trigger != nil {
				calls = append(calls, fmt.Sprintf("finished %d+%d", acked, dead))
			}
		}
		d.DeadLettered = func(n int) { calls = append(calls, fmt.Sprint("dead ", n)) }
		d.Dropped = func(_ map[record.DropReason]record.Dropped, n uint64) {
			calls = append(calls, fmt.Sprint("dropped ", n))
		}
		d.Deduplicated = func(_ *record.Subscription, n int) { calls = append(calls, fmt.Sprint("duplicates ", n)) }
	}}
	simulateOutputs(t, s, destinations["dedup"], func(f *fixture) {
		messages := numbered(0, 4)
		for i := range messages {
			messages[i].Key = nil
		}
		f.Send("b", messages[2])
		f.firstCall(messages, func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
			f.Must(forwarder.Forward(f.ctx, b, f.outputsFor(b, "Axbb")).Err)
			return forwarder.Forward(f.ctx, b, f.outputsFor(b, "Axbb")) // the repeat reports nothing
		})
		f.want("reports", strings.Join(calls, ", "), "dead 1, dropped 1, finished 0+1, duplicates 1, finished 2+0")
	})
}

// Each step is encoded for all of its messages, so none may be committed for only some of them.
func TestForwardOfAClaimThatHasChanged(t *testing.T) {
	for name, c := range map[string]struct {
		change func(f *fixture, second queue.Receipt)
		want   string
		unsent int
	}{
		"a message is done": {func(f *fixture, r queue.Receipt) { f.Ack("t", "s", r) }, "023", 0},
		"a message is lost": {func(f *fixture, r queue.Receipt) {
			f.Must(f.Consume.Release(f.ctx, "t", "s", []queue.Receipt{r}, consume.ReleaseOptions{HasDelay: true, Delay: time.Hour}))
		}, "0", 3},
	} {
		t.Run(name, func(t *testing.T) {
			simulateOutputs(t, setup{}, topics.Config{}, func(f *fixture) {
				messages := numbered(0, 4)
				for i := range messages {
					messages[i].Key = nil
				}
				r := f.firstCall(messages, func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
					c.change(f, b.Messages[1].Receipt)
					return forwarder.Forward(f.ctx, b, f.outputsFor(b, "aaaa"))
				})
				f.want("forwarded, unsent", []any{f.receiveText("a"), r.Unsent}, []any{c.want, c.unsent})
			})
		})
	}
}

// splitClaim moves the first two and the last two messages of a batch of four to leaves, and reports whether they were still in the first record.
func (f *fixture) splitClaim(b *trigger.Batch) bool {
	receipt := b.Messages[0].Receipt
	first, err := f.Consume.Cursors.Read(f.ctx, record.CursorKey(b.SubscriptionID, receipt.Segment))
	f.Must(err)
	if len(b.Messages) != 4 || !first.Claims[receipt.Claim].Holds(receipt.Lo) {
		return false
	}
	update, leaves := first.SplitAt([]queue.Offset{2, 4}, 1<<20, 2)
	f.want("leaves", len(leaves), 2)
	f.Must(f.Meta.Apply(f.ctx, update))
	for _, leaf := range leaves {
		f.PutRecord(leaf)
		f.PutRecord(record.NewLeafDue(leaf, leaf.Due(f.Topic("t").Subscriptions["s"])))
	}
	return true
}

func TestForwardFromLeavesIsExactlyOnceWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateOutputs(t, setup{}, topics.Config{}, func(f *fixture) {
			var split atomic.Bool
			f.setHandler(func(b trigger.Batch) trigger.Result {
				if !split.Load() {
					split.Store(f.splitClaim(&b))
				}
				forwarder := trigger.ForwarderOf(&b)
				to, err := forwarder.Open(f.ctx, "a")
				if err != nil {
					return trigger.CannotForward(err)
				}
				var outputs []trigger.Output
				for _, m := range b.Messages {
					outputs = append(outputs, trigger.Output{To: to, Message: produce.Message{Body: m.Body}})
				}
				return forwarder.Forward(f.ctx, &b, outputs)
			})
			f.injectFaults(plan)
			f.produce(numbered(0, 4)...)
			f.locked(func() { f.wrap = nil })
			time.Sleep(45 * sec)
			f.runMinutes(2)
			got := []byte(f.receiveText("a"))
			slices.Sort(got)
			f.want("split, forwarded, left", []any{split.Load(), string(got), f.remaining("t")}, []any{true, "0123", 0})
		})
	}, fault.FailBefore, fault.FailAfter)
}

func TestForwardSplitsABatchOnlyForDedupIDsThatAreStored(t *testing.T) {
	for name, c := range map[string]struct {
		to           topics.Config
		ids          int
		transactions int
	}{
		"no window": {topics.Config{}, 240, 1},
		"no IDs":    {destinations["dedup"], 0, 1},
		"both":      {destinations["dedup"], 240, 3},
	} {
		simulateOutputs(t, setup{}, c.to, func(f *fixture) {
			messages := append(numbered(0, c.ids), make([]produce.Message, 240-c.ids)...)
			f.firstCall(messages, func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
				return forwarder.Forward(f.ctx, b, f.outputsFor(b, strings.Repeat("a", len(messages))))
			})
			f.want(name+": messages, transactions", []any{f.remaining("a"), f.dispatchers.Snapshot().Ops("transact")}, []int{240, c.transactions})
		})
	}
}

func TestFullBacklogRefusesAForwardAtOnceButTakesDeadLetters(t *testing.T) {
	for script, want := range map[string]int{"a": 1, "A": 2} {
		simulateOutputs(t, setup{}, topics.Config{MaxBacklogBytes: 1000}, func(f *fixture) {
			f.Send("a", produce.Message{Body: make([]byte, 2000)})
			r := f.firstCall(numbered(0, 1), func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
				defer func() { f.want("time spent on retries", time.Since(b.Started.Time()), "0s") }()
				return forwarder.Forward(f.ctx, b, f.outputsFor(b, script))
			})
			f.want("messages after "+script, f.remaining("a"), want)
			if script == "a" {
				f.want("error", r.Err, "cannot forward: the destination's backlog has reached its max_backlog_bytes")
			}
		})
	}
}

func TestForwardErrorsNameTheCauseButNoTopic(t *testing.T) {
	for code, want := range map[queue.Code]string{
		queue.CodeTopicNotFound: "does not exist", queue.CodeTopicSealed: "is sealed", queue.CodeFenced: "has an exclusive writer",
	} {
		got := trigger.CannotForward(&queue.Error{Subject: "secret", Code: code}).Err
		if got.Error() != "cannot forward: the destination "+want {
			t.Errorf("%s: got %q", code, got)
		}
	}
}

func TestForwarderOpensNoDestinationOutsideItsScope(t *testing.T) {
	simulate(t, setup{}, func(f *fixture) {
		scoped := catalog.WithScope(f.ctx, "t")
		f.CreateTopic("to", topics.Config{})
		f.CreateTopic("t-moved", topics.Config{})
		f.Must(f.Topics.Link(f.ctx, "t-link", "dead"))
		f.Must(f.Topics.Link(f.ctx, "link", "to"))
		f.Must(f.Topics.Link(scoped, "t-suspended", "t-moved"))
		f.Must(f.Topics.Rename(f.ctx, "t-moved", "moved", false))
		f.Must(f.Triggers.Delete(f.ctx, "t", "s")) // an unchanged trigger would keep its scope
		f.Must(f.Triggers.Put(scoped, "t", "s", f.trigger))
		f.firstCall(numbered(0, 1), func(forwarder *trigger.Forwarder, _ *trigger.Batch) trigger.Result {
			const outside = "is outside the prefixes of the token that set the trigger"
			for name, want := range map[string]string{
				"dead": outside, "missing": outside, "link": outside, "t-link": outside, "t-missing": "does not exist", "t-suspended": "is a suspended link",
			} {
				_, err := forwarder.Open(f.ctx, name)
				if err == nil {
					t.Errorf("%s was opened", name)
					continue
				}
				f.want(name, trigger.CannotForward(err).Err, "cannot forward: the destination "+want)
				f.want(name+" is denied", queue.Is(err, queue.KindDenied), errors.As(err, new(trigger.ScopeError)))
			}
			f.Must(forwarder.Open(f.ctx, "to"))
			return trigger.Result{}
		})
	})
}

func (f *fixture) upload(key, body []byte) {
	object, err := f.Produce.PutUpload(f.ctx, f.Topic("t"), bytes.NewReader(body), blob.Expected{Size: int64(len(body))})
	f.Must(err)
	f.Must(f.Produce.References(f.ctx, produce.ReferencesRequest{Topic: "t", References: []produce.Reference{{Object: object, Key: key}}}))
}

func TestForwardCopiesAnUploadBetweenOtherMessagesWithAFaultAtEachStep(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateForward(t, setup{}, topics.Config{MaxMessageBytes: 1024}, func(f *fixture) {
			key, body := []byte("k"), strings.Repeat("u", 2000)
			f.locked(func() { f.objects = fault.Blob(f.objects, plan) })
			f.setEventCopies(0)
			f.produce(produce.Message{Key: key, Body: []byte("<")})
			f.upload(key, []byte(body))
			time.Sleep(sec)
			f.setEventCopies(1)
			f.produce(produce.Message{Key: key, Body: []byte(">")})
			time.Sleep(5 * sec)
			f.runMinutes(2)
			f.want("bodies", f.receiveText("to"), "<"+body+">")
		})
	}, fault.FailBefore)
}

// The message has no body of its own, so any shortcut would forward an empty one.
func TestForwardCopiesAReferencedBodyWithAFaultAtEachStep(t *testing.T) {
	body := bytes.Repeat([]byte("large"), 1<<20)
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateForward(t, setup{}, topics.Config{}, func(f *fixture) {
			f.locked(func() { f.objects = fault.Blob(f.objects, plan) })
			f.uploadBatch(batch.CodecNone, body) // a whole object would be shared
			time.Sleep(5 * sec)
			f.runMinutes(2)
			got := f.receiveAll("to")
			f.want("one intact copy", len(got) == 1 && bytes.Equal(got[0].Body, body), true)
		})
	}, fault.FailBefore)
}

func TestOnlyARedriveToItsSubscriberReturnsADeadLetter(t *testing.T) {
	for to, want := range map[string][]bool{"": {true}, "t": {false}} {
		simulateOutputs(t, setup{}, topics.Config{}, func(f *fixture) {
			f.trigger = endpointConfig()
			f.trigger.SNS.RedrivePolicy = `{"deadLetterTargetArn":"arn:aws:sqs:us-east-1:000000000000:a"}`
			f.putTrigger("t")
			f.firstCall(numbered(0, 1), func(forwarder *trigger.Forwarder, b *trigger.Batch) trigger.Result {
				f.want("a new message is returned", trigger.IsReturnedDeadLetter(&b.Messages[0]), false)
				return forwarder.Forward(f.ctx, b, f.outputsFor(b, "A"))
			})
			var got []bool
			f.setHandler(func(b trigger.Batch) trigger.Result {
				got = append(got, trigger.IsReturnedDeadLetter(&b.Messages[0]))
				return trigger.Result{}
			})
			f.Must(f.Redrive.Start(f.ctx, "a", record.RedriveConfig{Subscription: "s", To: to}))
			f.Must(f.Redrive.Run(f.ctx))
			f.after(5 * sec)
			if !slices.Equal(got, want) {
				t.Errorf("after a redrive to %q: got %v, want %v", to, got, want)
			}
		})
	}
}
