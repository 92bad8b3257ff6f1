package workers

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa/dynamotest"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// Copies of a process, as from a snapshot, share a producer ID. The SDKs keep them apart by random gaps between their sequences, and send
// what was refused as out of order again under a new ID. So that refusal must mean that the message was not stored.

const outOfOrder = string(queue.CodeSequenceOutOfOrder)

// kinds change a message so that another record remembers its sequence.
var kinds = map[string]func(*wire.MessageIn){
	"plain":                    func(*wire.MessageIn) {},
	"delayed":                  func(m *wire.MessageIn) { m.Delay = new(1.0) },
	"deduplicated":             func(m *wire.MessageIn) { m.DedupID = string(m.Body) },
	"delayed and deduplicated": func(m *wire.MessageIn) { m.Delay, m.DedupID = new(1.0), string(m.Body) },
}

// copies records the sends of processes that share a producer ID.
type copies struct {
	*fixture
	sent int
	// accepted has the body of each message that was reported as stored, by its ID. unknown has the bodies with an unknown outcome.
	accepted map[string]string
	unknown  map[string]bool
}

func onEachStore(t *testing.T, segments int, test func(*copies)) {
	for name, open := range map[string]func(*teststore.Stores) system.Deps{
		"memory": func(*teststore.Stores) system.Deps { return system.Deps{Profile: testsys.Profile(t)} },
		"table": func(s *teststore.Stores) system.Deps {
			return system.Deps{Meta: dynamotest.Open(s.T.(*testing.T)), Profile: system.Lambda()}
		},
	} {
		t.Run(name, func(t *testing.T) {
			stores := teststore.New(t, teststore.Options{})
			deps := open(stores)
			deps.After = testsys.SkipWaits(stores)
			c := &copies{fixture: &fixture{System: testsys.New(stores, deps)}, accepted: make(map[string]string), unknown: make(map[string]bool)}
			call[wire.JobQueue](c.fixture, "PUT", topic+"/job-queue", wire.JobQueueConfig{Topic: wire.TopicConfig{Scaling: &wire.Scaling{MinSegments: &segments}}})
			test(c)
			c.verify()
		})
	}
}

// send sends a message for each key through f, and returns the outcome of each as "ok" or a code.
func (c *copies) send(f *fixture, sequence uint64, kind func(*wire.MessageIn), keys ...string) (outcomes []string) {
	c.T.Helper()
	in := wire.ProduceRequest{Producer: &wire.Producer{ID: "shared", Sequence: &sequence}}
	for _, key := range keys {
		c.sent++
		m := wire.MessageIn{Key: key, Body: []byte(strconv.Itoa(c.sent))}
		kind(&m)
		in.Messages = append(in.Messages, m)
	}
	var out struct {
		Results []wire.ProduceResult
		Error   *wire.Error
	}
	c.Must(json.Unmarshal(f.request("POST", topic+"/messages", in).Body.Bytes(), &out))
	for i, m := range in.Messages {
		r := wire.ProduceResult{Error: out.Error}
		if out.Error == nil {
			r = out.Results[i]
		}
		if r.Error != nil {
			outcomes = append(outcomes, string(r.Error.Code))
			c.unknown[string(m.Body)] = r.Error.Retryable
			continue
		}
		id := r.ID + r.DelayedID
		if other, taken := c.accepted[id]; taken || r.Duplicate {
			c.T.Fatalf("message %s got the result %+v of message %q", m.Body, r, other)
		}
		c.accepted[id], outcomes = string(m.Body), append(outcomes, "ok")
	}
	return outcomes
}

// verify checks that exactly the accepted messages are delivered, once each.
func (c *copies) verify() {
	c.T.Helper()
	c.Advance(time.Minute)
	want, got := make(map[string]int), make(map[string]int)
	for _, body := range c.accepted {
		want[body] = 1
	}
	for more := true; more; {
		list := call[wire.MessageList](c.fixture, "POST", subscription+"/claims", wire.ClaimRequest{MaxMessages: new(1000)})
		for _, m := range list.Messages {
			got[*m.Body]++
			if body, known := c.accepted[m.ID]; known {
				c.want("the body of "+m.ID, *m.Body, body)
			}
		}
		more = list.More || len(list.Messages) > 0
	}
	maps.DeleteFunc(got, func(body string, n int) bool { return c.unknown[body] && n == 1 })
	c.want("deliveries", got, want)
}

func step(random *rand.Rand) uint64 { return 1 + random.Uint64N(1<<40) }

func TestCopyThatIsBehindIsRefused(t *testing.T) {
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			onEachStore(t, 1, func(c *copies) {
				const snapshot, behind, ahead = 1<<53 - 1<<41, 1<<53 - 1<<40, 1<<53 - 1
				c.want("before the snapshot", c.send(c.fixture, snapshot, kind, "a"), "[ok]")
				c.want("the copy that is ahead", c.send(c.fixture, ahead, kind, "a"), "[ok]")
				c.want("the copy that is behind", c.send(c.fixture, behind, kind, "a"), []string{outOfOrder})
				c.want("one just behind", c.send(c.fixture, ahead-1, kind, "a"), []string{outOfOrder})
			})
		})
	}
}

func TestCopiesNeverGetEachOthersResults(t *testing.T) {
	onEachStore(t, 4, func(c *copies) {
		random, counts := seed.Rand(c.T), make(map[string]int)
		names := []string{"plain", "delayed", "deduplicated", "delayed and deduplicated"}
		mixed := func(m *wire.MessageIn) { kinds[names[random.IntN(len(names))]](m) }
		var sequences [2]uint64
		for range 60 {
			n, kind := random.IntN(2), []func(*wire.MessageIn){kinds["plain"], kinds[names[random.IntN(len(names))]], mixed}[random.IntN(3)]
			sequences[n] += step(random)
			keys := make([]string, 1+random.IntN(4))
			for i := range keys {
				keys[i] = strconv.Itoa(random.IntN(20))
			}
			for _, outcome := range c.send(c.fixture, sequences[n], kind, keys...) {
				if outcome != "ok" && (outcome != outOfOrder || sequences[n] > sequences[1-n]) {
					c.T.Fatalf("got %s for copy %d with the sequences %d", outcome, n, sequences)
				}
				counts[outcome]++
			}
		}
		c.want("some were stored, and some refused", []bool{counts["ok"] > 0, counts[outOfOrder] > 0}, "[true true]")
	})
}

func TestCopyThatLosesARaceIsRefusedAsOutOfOrder(t *testing.T) {
	for name, kind := range kinds {
		for _, other := range []uint64{1 << 30, 1 << 40} {
			t.Run(fmt.Sprint(name, "/", other), func(t *testing.T) {
				onEachStore(t, 1, func(c *copies) {
					race := func(context.Context) { c.want("the faster copy", c.send(c.fixture, other, kind, "a"), "[ok]") }
					write := fault.Rule{Op: "put attempt", Nth: 1, Fault: fault.Delay}
					if name == "plain" {
						write.Op = "append"
					}
					got := c.send(c.on(testsys.WithFaults(fault.NewPlan(fault.Options{Before: race}, write))), 1<<35, kind, "a")
					if got[0] != outOfOrder && (got[0] != "ok" || other > 1<<35) {
						c.T.Fatalf("the slower copy got %s", got)
					}
				})
			})
		}
	}
}

// overtaken loses the response to its first append, and calls meanwhile before it says so.
type overtaken struct {
	meta.Store
	meanwhile func()
}

func (s *overtaken) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	result, err := s.Store.Apply(ctx, op)
	if meanwhile := s.meanwhile; meanwhile != nil && op.Name() == "append" {
		s.meanwhile = nil
		meanwhile()
		return meta.Result{}, &queue.Error{Kind: queue.KindOutcomeUnknown}
	}
	return result, err
}

func TestStoredMessageIsNotRefusedAfterALostResponse(t *testing.T) {
	onEachStore(t, 1, func(c *copies) {
		other := c.on()
		overtake := func() {
			for n := range uint64(150) { // until the first message has left the head, where it would be recognized
				c.send(other, 1<<40+n, kinds["plain"], "a")
			}
		}
		slow := c.on(func(d *system.Deps) { d.Meta = &overtaken{d.Meta, overtake} })
		c.want("outcome", c.send(slow, 1, kinds["plain"], "a"), []queue.Code{queue.CodeOutcomeUnknown})
	})
}
