package sqsapi_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/target"
)

var errHandler = errors.New("the handler failed")

// queueHandler handles the records of an event, and returns its batchItemFailures.
type queueHandler func(ctx context.Context, records []types.Message) ([]types.Message, error)

// runTrigger serves a queue with a trigger for some time, in another process than that of f. The first call goes to handle,
// and the others succeed. It returns the second and the bodies of each call.
func (f *fixture) runTrigger(name string, duration time.Duration, handle queueHandler) string {
	return f.runReleasingTrigger(name, duration, nil, handle)
}

// runReleasingTrigger is runTrigger with an entry in spillwayReleases for the first message that fails, unless release is nil.
func (f *fixture) runReleasingTrigger(name string, duration time.Duration, release fields, handle queueHandler) string {
	var calls []string // the concurrency is 1
	var start time.Time
	command := func(ctx context.Context, _ *trigger.Batch, in io.Reader, out io.Writer) error {
		var event struct{ Records []types.Message }
		f.wantEqual(json.NewDecoder(in).Decode(&event), nil)
		calls = append(calls, fmt.Sprintf("%d: %s", time.Since(start)/time.Second, bodies(event.Records)))
		if len(calls) > 1 {
			return nil
		}
		failed, err := handle(ctx, event.Records)
		var items []fields
		for _, m := range failed {
			items = append(items, fields{"itemIdentifier": m.MessageId})
		}
		response := fields{"batchItemFailures": items}
		if release != nil {
			release["itemIdentifier"] = failed[0].MessageId
			response["spillwayReleases"] = []fields{release}
		}
		return errors.Join(err, json.NewEncoder(out).Encode(response))
	}
	targets := target.New(target.Options{Region: "eu-west-1", Commands: map[string]target.Command{"c": command}})
	triggers := f.shared.NewProcess(func(d *system.Deps) { d.Triggers.Target = targets.Target }).Triggers
	f.shared.Must(triggers.Put(f.Context(), name, "sqs", trigger.Config{Command: "c", BatchSize: 10, Concurrency: 1, Timeout: time.Minute}))
	ctx, cancel := context.WithTimeout(f.Context(), duration)
	defer cancel()
	start = time.Now()
	triggers.Run(ctx)
	return strings.Join(calls, ", ")
}

func TestTriggerBehavesLikeAnEventSourceMapping(t *testing.T) {
	for name, c := range map[string]struct {
		backoff bool
		// The handler deletes and hides the messages with these indexes, works, and then lists messages as failed or raises.
		deletes, lists []int
		hides          map[int]int32
		works          time.Duration
		raises         bool
		retries        string
	}{
		"a failed batch waits":       {raises: true, retries: ", 20: a/1 a/2 b/1"},
		"only listed messages fail":  {lists: []int{0}, retries: ", 20: a/1"},
		"a backoff wins":             {backoff: true, lists: []int{2}, retries: ", 3: b/1"},
		"deleted messages stay gone": {deletes: []int{0, 1}, raises: true, retries: ", 20: b/1"},
		"a longer timeout":           {hides: map[int]int32{2: 90}, raises: true, retries: ", 20: a/1 a/2, 90: b/1"},
		"a shorter timeout":          {hides: map[int]int32{2: 5}, raises: true, retries: ", 5: b/1, 20: a/1 a/2"},
		"a timeout beats a backoff":  {backoff: true, hides: map[int]int32{2: 30}, lists: []int{2}, retries: ", 30: b/1"},
		"a timeout of 0":             {hides: map[int]int32{2: 0}, lists: []int{2}, retries: ", 0: b/1"},
		"success deletes anyway":     {hides: map[int]int32{2: 30}},
		"a call that is extended":    {deletes: []int{0}, hides: map[int]int32{2: 90}, works: 50 * time.Second, raises: true, retries: ", 70: a/2, 90: b/1"},
	} {
		for _, queue := range []string{"q", "q.fifo"} {
			t.Run(name+"/"+queue, func(t *testing.T) {
				simulate(t, func(f *fixture) {
					q := f.create(queue, "VisibilityTimeout", "20")
					if c.backoff {
						f.native("PATCH", queue+"/subscriptions/sqs", `{"backoff":[3]}`)
					}
					for _, body := range []string{"a/1", "a/2", "b/1"} {
						f.send(q, body)
					}
					calls := f.runTrigger(queue, 100*time.Second, func(_ context.Context, records []types.Message) (failed []types.Message, _ error) {
						for _, i := range c.deletes {
							f.wantEqual(f.delete(q, records[i]), "")
						}
						for i, seconds := range c.hides {
							f.wantEqual(f.changeVisibility(q, records[i], seconds), "")
						}
						if c.works > 0 {
							time.Sleep(c.works)
							f.wantEqual(f.counts(q), "0 2 0")
						}
						for _, i := range c.lists {
							failed = append(failed, records[i])
						}
						if c.raises {
							return nil, errHandler
						}
						return failed, nil
					})
					f.wantEqual(calls, "0: a/1 a/2 b/1"+c.retries)
					f.wantEqual(f.counts(q), "0 0 0")
				})
			})
		}
	}
}

func TestPostponementCostsTheRestOfAFIFOGroupNoReceive(t *testing.T) {
	simulate(t, func(f *fixture) {
		dead := f.create("dead.fifo")
		q := f.create("q.fifo", "VisibilityTimeout", "20", "RedrivePolicy", redriveTo("dead.fifo", 1))
		f.send(q, "a/1")
		f.send(q, "a/2")
		failAll := func(_ context.Context, records []types.Message) ([]types.Message, error) { return records, nil }
		calls := f.runReleasingTrigger("q.fifo", time.Minute, fields{"delay": 7, "countDelivery": false}, failAll)
		f.wantEqual([]string{calls, f.counts(dead)}, []string{"0: a/1 a/2, 7: a/1 a/2", "0 0 0"})
	})
}

func TestRequestedDeadLetterBeatsAChangedVisibility(t *testing.T) {
	simulate(t, func(f *fixture) {
		dead := f.create("dead")
		q := f.create("q", "RedrivePolicy", redriveTo("dead", 5))
		f.send(q, "a", "b")
		f.runReleasingTrigger("q", time.Second, fields{"deadLetter": true}, func(_ context.Context, records []types.Message) ([]types.Message, error) {
			f.wantEqual(f.changeVisibility(q, records[0], 600), "")
			return records[:1], nil
		})
		f.wantEqual([]string{f.counts(q), bodies(f.receive(dead, 10))}, []string{"0 0 0", "a"})
	})
}

func TestTriggerHandleOutlivesItsCall(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("dead")
		q := f.create("q", "VisibilityTimeout", "20", "RedrivePolicy", redriveTo("dead", 3))
		f.send(q, "a", "b", "c", "d")
		var later sync.WaitGroup
		calls := f.runTrigger("q", time.Minute, func(_ context.Context, records []types.Message) ([]types.Message, error) {
			f.native("POST", "q/subscriptions/sqs/ack", fmt.Sprintf(`{"receipts":[%q]}`, *records[3].ReceiptHandle))
			later.Go(func() {
				time.Sleep(5 * time.Second)
				f.wantEqual(f.counts(q), "0 3 0")
				f.wantEqual(f.delete(q, records[0])+f.changeVisibility(q, records[1], 30), "")
			})
			return nil, errHandler
		})
		later.Wait()
		f.wantEqual(calls, "0: a b c d, 20: c, 35: b")
	})
}

func TestStoppingTriggerKeepsItsHandlersTimeout(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b")
		f.runTrigger("q", time.Second, func(ctx context.Context, records []types.Message) ([]types.Message, error) {
			f.wantEqual(f.changeVisibility(q, records[0], 600), "")
			<-ctx.Done()
			return nil, ctx.Err()
		})
		f.wantEqual(bodies(f.receive(q, 10)), "b")
	})
}

// A dispatcher that crashes after its handler has set a long timeout leaves such a claim.
func TestLongClaimOccupiesATriggerForOneCallOnly(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b")
		f.wantEqual(f.changeVisibility(q, f.receive(q, 1)[0], 3600), "")
		calls := f.runTrigger("q", 70*time.Second, func(context.Context, []types.Message) ([]types.Message, error) { return nil, nil })
		f.wantEqual(calls, "65: b")
	})
}

func TestTriggerEventNamesTheSourceOfADeadLetter(t *testing.T) {
	simulate(t, func(f *fixture) {
		f.create("dead")
		f.send(f.create("q", "RedrivePolicy", redriveTo("dead", 1)), "a")
		var got texts
		for _, name := range []string{"q", "dead"} {
			f.runTrigger(name, time.Second, func(_ context.Context, records []types.Message) ([]types.Message, error) {
				got = records[0].Attributes
				return records, nil
			})
		}
		f.wantEqual([]string{got["DeadLetterQueueSourceArn"], got["ApproximateReceiveCount"]}, []string{arns + "q", "2"})
	})
}
