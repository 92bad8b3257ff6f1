package produce_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

type getAllHookKey struct{}

// getAllHook replaces the GetAll calls of a request whose context has it.
type getAllHook func(meta.Store, []meta.Key) ([]meta.Item, error)

type hookedStore struct{ meta.Store }

func (s hookedStore) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if hook, ok := ctx.Value(getAllHookKey{}).(getAllHook); ok {
		return hook(s.Store, keys)
	}
	return s.Store.GetAll(ctx, keys)
}

func withGetAllHooks(d *system.Deps) { d.Meta = hookedStore{d.Meta} }

// withDedupGroups runs a test on a topic "t", in a process with hooks.
func withDedupGroups(t *testing.T, test func(l *ledger)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		l := &ledger{fixture: newDedupFixture(t, window), idOf: make(map[string]string)}
		l.Restart(withGetAllHooks)
		l.Must(l.Catalog.Open(t.Context(), "t"))
		test(l)
	})
}

// inOneTurn starts n calls in order while another request has the topic's turn, and waits for them. That request makes
// no store call, except to load the topic.
func (f *fixture) inOneTurn(p *produce.Service, n int, call func(i int)) {
	release := make(chan struct{})
	held := context.WithValue(f.t.Context(), getAllHookKey{}, getAllHook(func(meta.Store, []meta.Key) ([]meta.Item, error) {
		<-release
		return nil, &queue.Error{Kind: queue.KindInternal}
	}))
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = p.Produce(held, requestOf("held")) })
	synctest.Wait()
	for i := range n {
		wg.Go(func() { call(i) })
		synctest.Wait()
	}
	close(release)
	wg.Wait()
}

func (f *fixture) produceInOneTurn(requests ...produce.Request) []produce.Result {
	results, errs := make([]produce.Result, len(requests)), make([]error, len(requests))
	f.inOneTurn(f.Produce, len(requests), func(i int) { results[i], errs[i] = f.Produce.Produce(f.t.Context(), requests[i]) })
	for _, err := range errs {
		f.Must(err)
	}
	return results
}

func TestDedupGroupCost(t *testing.T) {
	for name, c := range map[string]struct {
		senders int
		split   bool
		calls   int64
		want    string
	}{
		"one segment":        {64, false, 2, "append 1, get all head 1, put dedup 64, put dedup outcome 1, put payload 1, transact 1"},
		"four segments":      {64, true, 2, "append 4, get all head 1, put dedup 64, put dedup outcome 4, put payload 1, transact 1"},
		"a full transaction": {96, false, 2, "append 1, get all head 1, put dedup 96, put dedup outcome 1, put payload 1, transact 1"},
		"two transactions":   {97, false, 6, "append 2, get all 2, put dedup 97, put dedup outcome 2, put payload 2, transact 2"},
	} {
		t.Run(name, func(t *testing.T) {
			withDedupGroups(t, func(l *ledger) {
				if c.split {
					l.split()
					l.Topic("t")
				}
				send := func(i int) {
					req := requestOf(fmt.Sprintf("%c%03d", 'a'+i%26, i))
					if i == 96 {
						req = requestOf("A") // concurrent transactions may commit in any order
					}
					req.Messages[0].Headers = map[string]string{"padding": strings.Repeat("x", 500)}
					l.send(l.Produce, req)
				}
				cost := l.Count(func() { l.WantOps("group", c.want, func() { l.inOneTurn(l.Produce, c.senders, send) }) })
				if got := cost.Total().Calls; got != c.calls {
					t.Errorf("got %d store calls, want %d", got, c.calls)
				}
				l.inOneTurn(l.Produce, c.senders, send)
				l.check(c.senders)
				l.Audit()
			})
		})
	}
}

func TestDedupGroupGivesEachRequestItsOwnResults(t *testing.T) {
	withDedupGroups(t, func(l *ledger) {
		l.mustProduce(requestOf("a0"))
		invalid := requestOf("a2 a3")
		invalid.Messages[1].TTL = -1
		results := l.produceInOneTurn(requestOf("a0 a1"), invalid, requestOf("a1 a3 a4- a3"))
		var got []string
		for _, r := range results {
			got = append(got, strings.ReplaceAll(fmt.Sprint(duplicates(r), ids(r)), string(l.Topic("t").Open[0].ID)+"-", ""))
		}
		if want := []string{"D.[0 1]", "..[2 error invalid_argument]", "D..D[1 3 4 3]"}; !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
		if err, ok := errors.AsType[*queue.Error](results[1].Runs[1].Err); !ok || err.Field != "messages[1].ttl" {
			t.Errorf("got %v, want the message's position in its own request", err)
		}
	})
}

func TestDedupGroupEvaluatesARetryAtItsFirstAttempt(t *testing.T) {
	withDedupGroups(t, func(l *ledger) {
		retried := requestOf("a1 a2-")
		retried.Idempotency = produce.Idempotency{ProducerID: "p", Sequence: 1}
		first := l.mustProduce(retried)
		l.Advance(window)
		l.Topic("t")
		if got := ids(l.produceInOneTurn(requestOf("b1"), retried)[1]); !slices.Equal(got, ids(first)) {
			t.Errorf("the retry got %v, want %v", got, ids(first))
		}
		if got := duplicates(l.produceInOneTurn(retried, requestOf("a1"))[1]); got != "." {
			t.Error("a message after the window was taken for a duplicate of the retry")
		}
	})
}

func TestDedupGroupConfinesADamagedRecord(t *testing.T) {
	withDedupGroups(t, func(l *ledger) {
		var damaged meta.Key
		ctx := context.WithValue(l.t.Context(), getAllHookKey{}, getAllHook(func(s meta.Store, keys []meta.Key) ([]meta.Item, error) {
			if damaged == (meta.Key{}) {
				damaged = keys[0]
			}
			if slices.Contains(keys, damaged) {
				_, err := record.Decode(damaged, []byte("garbage"))
				return nil, err
			}
			return s.GetAll(l.t.Context(), keys)
		}))
		var results [2]produce.Result
		l.inOneTurn(l.Produce, 2, func(i int) { results[i], _ = l.Produce.Produce(ctx, requestOf(fmt.Sprint("a", i))) })
		if !queue.Is(results[0].Runs[0].Err, queue.KindCorrupt) || results[1].Runs[0].Err != nil {
			t.Errorf("got %+v, want only the first request to fail", results)
		}
	})
}

func TestDedupGroupSurvivesFaultAtEachStep(t *testing.T) {
	words := []string{"a0 a1 b1", "a1 c1", "d1 e1"}
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		withDedupGroups(t, func(l *ledger) {
			l.split()
			l.send(l.Produce, requestOf("a0"))
			faulty := l.newProducer(testsys.WithFaults(plan), withGetAllHooks)
			l.inOneTurn(faulty, len(words), func(i int) { l.send(faulty, requestOf(words[i])) })
			l.Must(plan.Recover(func(plan *fault.Plan) error {
				stepwise := l.newProducer(testsys.WithFaults(plan), inSteps)
				for _, w := range words {
					if !l.send(stepwise, requestOf(w)) {
						return fmt.Errorf("the retry of %s failed", w)
					}
				}
				return nil
			}, fault.CrashAfter))
			plan.Release()
			l.check(6)
		})
	}, append(fault.DefaultFaults(), fault.Late, fault.Repeat, fault.Throttle)...)
}

// Another append can come between the read of the head and the transaction. A long poll has then seen a later offset than
// the one in the transaction's outcome, so that transaction must fail and be repeated without the outcome.
func TestDedupTransactionIsHandedToALongPoll(t *testing.T) {
	for overtaken, want := range map[bool]string{false: "append put put take", true: "append put put, append put take, put"} {
		testsys.Simulate(t, system.Deps{Profile: system.Profile{Handoff: true}}, func(s *testsys.System) {
			var writes []string
			s.Restart(testsys.WithMeta(meta.Observe(s.Records, meta.Listener{AfterWrite: func(_ context.Context, w meta.Write) {
				var names []string
				for op := range w.Ops() {
					names = append(names, strings.Fields(op.Name())[0])
				}
				writes = append(writes, strings.Join(names, " "))
			}})), withGetAllHooks)
			s.CreateTopic("t", topics.Config{DedupWindow: window})
			s.Subscribe("t", "s", topics.SubscriptionConfig{})
			sendAndAck := func() {
				s.Send("t", produce.Message{})
				s.Ack("t", "s", testsys.Receipts(s.Claim("t", "s", 1))...)
			}
			sendAndAck() // a handoff needs a stored cursor

			var poll sync.WaitGroup
			ctx := s.T.Context()
			hooked := context.WithValue(ctx, getAllHookKey{}, getAllHook(func(store meta.Store, keys []meta.Key) ([]meta.Item, error) {
				items, err := store.GetAll(ctx, keys)
				if overtaken {
					sendAndAck()
				}
				poll.Go(func() {
					got, err := s.Consume.Claim(ctx, consume.ClaimRequest{Topic: "t", Subscription: "s", Wait: time.Second})
					if err != nil || len(got.Deliveries) != 1 {
						t.Errorf("the poll got %+v, %v", got, err)
					}
				})
				time.Sleep(time.Millisecond)
				writes = nil
				return items, err
			}))
			first, err := s.Produce.Produce(hooked, requestOf("a1"))
			s.Must(err)
			poll.Wait()
			if got := strings.Join(writes, ", "); got != want {
				t.Errorf("overtaken %t: got the writes %q, want %q", overtaken, got, want)
			}
			if again := s.Send("t", requestOf("a1").Messages...); !slices.Equal(ids(again), ids(first)) {
				t.Errorf("overtaken %t: the duplicate got %v, want %v", overtaken, ids(again), ids(first))
			}
		})
	}
}
