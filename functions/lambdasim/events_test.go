package lambdasim

import (
	"bytes"
	"context"
	"errors"
	"math"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"

	"github.com/spillway-mq/spillway/internal/aws/invoke"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// invocations records when the user's function began with each event, counted from the account's creation.
type invocations struct {
	*Account
	lambda *invoke.Client

	mu    sync.Mutex // guards times
	times map[string][]time.Duration
}

func recordInvocations(t *testing.T, c Config, handler func(event string) error) *invocations {
	t.Helper()
	in, began := &invocations{times: make(map[string][]time.Duration)}, time.Now()
	c.Seed = seed.Value(t)
	c.AsyncHandler = func(_ context.Context, event []byte) error {
		in.mu.Lock()
		in.times[string(event)] = append(in.times[string(event)], time.Since(began))
		in.mu.Unlock()
		return handler(string(event))
	}
	in.Account = New(t, c)
	var err error
	in.lambda, err = invoke.ForEmulator(invoke.New(aws.Config{HTTPClient: in.Remote().httpClient()}, endpoint))
	in.check(err)
	return in
}

func (in *invocations) send(event string) { in.check(in.lambda.Send(in.ctx, "handler", []byte(event))) }

func (in *invocations) of(event string) []time.Duration {
	in.mu.Lock()
	defer in.mu.Unlock()
	return slices.Clone(in.times[event])
}

func succeed(string) error { return nil }

func TestEventsAreLimitedToOneMiB(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		in := recordInvocations(t, Config{}, succeed)
		largest := bytes.Repeat([]byte("1"), 1<<20)
		in.send(string(largest))
		err := in.lambda.Send(t.Context(), "handler", append(largest, '1'))
		if refusal, ok := errors.AsType[*invoke.ServiceError](err); !ok || refusal.Status != http.StatusRequestEntityTooLarge {
			t.Errorf("a larger event got %v, want 413", err)
		}
		time.Sleep(time.Second)
		if accepted, refused := len(in.of(string(largest))), len(in.of(string(largest)+"1")); accepted != 1 || refused != 0 {
			t.Errorf("the function got the largest event %d times, and the larger one %d times", accepted, refused)
		}
	})
}

func TestFunctionErrorIsRetriedAfterOneAndTwoMinutes(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		in := recordInvocations(t, Config{}, func(string) error { return errors.New("failed") })
		in.send("1")
		time.Sleep(time.Hour)
		got := in.of("1")
		if len(got) != 3 || got[1]-got[0] != time.Minute || got[2]-got[1] != 2*time.Minute {
			t.Errorf("got attempts at %v", got)
		}
	})
}

func TestThrottledEventBacksOffUntilItIsTooOld(t *testing.T) {
	for name, row := range map[string]struct {
		blocked, latest        time.Duration
		minThrottled, attempts int
	}{
		"briefly":      {blocked: 10 * time.Second, latest: 35 * time.Second, minThrottled: 3, attempts: 1},
		"for an hour":  {blocked: time.Hour, latest: time.Hour + 5*time.Minute + time.Second, minThrottled: 18, attempts: 1},
		"for over 6 h": {blocked: 6*time.Hour + time.Minute, minThrottled: 78},
	} {
		faketime.Test(t, func(t *testing.T) {
			in := recordInvocations(t, Config{HandlerConcurrency: 1}, succeed)
			in.acquireHandler()
			in.send("1")
			time.Sleep(row.blocked)
			in.releaseHandler()
			time.Sleep(10 * time.Minute)
			got, events := in.of("1"), in.Usage().Events
			if len(got) != row.attempts || len(got) > 0 && (got[0] < row.blocked || got[0] > row.latest) || events.Expired != 1-row.attempts ||
				events.Throttled < row.minThrottled || events.Throttled > 2*row.minThrottled {
				t.Errorf("throttled %s: got attempts at %v, and %+v", name, got, events)
			}
		})
	}
}

func TestStackEventsAreNotRetriedAndExpireAfterAMinute(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := New(t, Config{Seed: seed.Value(t), Quota: 1})
		fail := func(context.Context, *instance) error { return errors.New("failed") }
		a.acquireHandler()
		a.invokeAsync(a.functions[Produce], fail)
		time.Sleep(61 * time.Second)
		a.releaseHandler()
		a.invokeAsync(a.functions[SQS], fail)
		time.Sleep(10 * time.Minute)
		if f := a.Usage().Functions; f[Produce].Invocations != 0 || f[SQS].Invocations != 1 {
			t.Errorf("got %d invocations with the old event and %d with the failing one, want 0 and 1", f[Produce].Invocations, f[SQS].Invocations)
		}
	})
}

func TestEventFaultsHaveTheirRates(t *testing.T) {
	const events = 2000
	faketime.Test(t, func(t *testing.T) {
		in := recordInvocations(t, Config{Events: EventFaults{Drop: 0.1, Duplicate: 0.2, Late: 0.4, MaxDelay: 10 * time.Minute}}, succeed)
		for i := range events {
			in.Go(func() { in.send(strconv.Itoa(i)) })
		}
		time.Sleep(10*time.Minute + time.Second)
		var dropped, duplicated, late float64
		for i := range events {
			switch times := in.of(strconv.Itoa(i)); {
			case len(times) == 0:
				dropped++
			case len(times) == 2:
				duplicated++
			case times[0] > time.Second:
				late++
			}
		}
		got := []float64{dropped / events, duplicated / (events - dropped), late / (events - dropped - duplicated)}
		if !slices.EqualFunc(got, []float64{0.1, 0.2, 0.4}, func(got, want float64) bool { return math.Abs(got-want) < 0.06 }) {
			t.Errorf("got the fractions %.2f of dropped, duplicated and late events", got)
		}
	})
}
