package lambdasim

import (
	"context"
	"fmt"
	"maps"
	"strconv"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	longJob    = 10 * time.Minute
	deadTopic  = "dead"
	videoTopic = "videos"
)

// throttling is a backlog of long jobs with results, for a function with a reserved concurrency.
type throttling struct {
	reserved, concurrency, jobs int
	// stops sets the reserved concurrency to 0 for an hour.
	stops bool
	// extends gives the trigger a short job timeout, which the handler extends.
	extends bool
	// within is the time in which all jobs must end.
	within time.Duration
}

func TestLongJobsSurviveThrottling(t *testing.T) {
	for name, c := range map[string]throttling{
		"a reserved concurrency of 2": {reserved: 2, concurrency: 10, jobs: 16, within: 2 * time.Hour},
		"from 10 to 0 for an hour":    {reserved: 10, concurrency: 10, jobs: 30, stops: true, within: 2 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) { c.inMode(t, client.TriggerAsync) })
	}
}

func TestLongJobsSurviveThrottling_Slow(t *testing.T) {
	for name, c := range map[string]throttling{
		"a reserved concurrency of 2":   {reserved: 2, concurrency: 10, jobs: 12, within: 90 * time.Minute},
		"a reserved concurrency of 200": {reserved: 200, concurrency: 250, jobs: 400, within: time.Hour},
		"from 200 to 0 for an hour":     {reserved: 200, concurrency: 200, jobs: 400, stops: true, within: 2 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			c.inMode(t, client.TriggerSync)
			c.inMode(t, client.TriggerAsync)
		})
	}
}

// The jobs that wait time out many times for each one that ends, and new events overtake them in Lambda's queue.
func TestExtendedJobsSurviveThrottling_Slow(t *testing.T) {
	throttling{reserved: 2, concurrency: 10, jobs: 30, extends: true, within: 3 * time.Hour}.inMode(t, client.TriggerAsync)
}

func (c throttling) inMode(t *testing.T, mode queue.TriggerMode) {
	timeout := (longJob + time.Minute).Seconds()
	trigger := client.TriggerConfig{Lambda: "handler", Mode: mode, Concurrency: c.concurrency, BatchSize: 1, Timeout: timeout}
	if mode == client.TriggerAsync {
		trigger.Timeout, trigger.JobTimeout = 0, timeout
	}
	if c.extends {
		trigger.JobTimeout = 30
	}
	for _, deliveries := range []int{1, 3} {
		t.Run(fmt.Sprintf("%s with %d deliveries", mode, deliveries), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) { c.run(t, trigger, deliveries) })
		})
	}
}

func (c throttling) run(t *testing.T, trigger client.TriggerConfig, deliveries int) {
	var wrapper *client.LambdaHandler
	a := New(t, Config{
		Seed: seed.Value(t), HandlerConcurrency: c.reserved,
		Handler: func(event []byte) []byte {
			response, _ := wrapper.Invoke(t.Context(), event) // a missing response shows as a missing result
			return response
		},
		AsyncHandler: func(ctx context.Context, event []byte) error {
			_, err := wrapper.Invoke(ctx, event)
			return err
		},
	})
	ctx, admin, runs := t.Context(), a.Admin().Native(), make(map[string]int)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	wrapper, err := client.NewLambdaHandler(a.Remote().Native(), func(ctx context.Context, m *client.Received) error {
		if c.extends {
			a.check(m.ExtendJob(ctx, longJob+time.Minute))
		}
		a.locked(func() { runs[string(m.Body)]++ })
		a.sleep(longJob - a.jitter(time.Minute))
		m.SetResult(m.Body, nil)
		return nil
	}, client.TargetOptions{})
	must(wrapper, err)
	for _, topic := range []string{videoTopic, resultTopic, deadTopic} {
		must(admin.CreateTopic(ctx, topic, client.TopicConfig{}))
	}
	config := client.SubscriptionConfig{MaxDeliveries: &deliveries, DeadLetterTopic: new(deadTopic), ResultTopic: new(resultTopic)}
	must(admin.CreateSubscription(ctx, videoTopic, subscription, config))
	must(admin.SetTrigger(ctx, videoTopic, subscription, trigger))
	jobs, once := make([]client.Message, c.jobs), make(map[string]int)
	for i := range jobs {
		jobs[i].Body = []byte(strconv.Itoa(i))
		once[strconv.Itoa(i)] = 1
	}
	must(a.Remote().Native().Produce(ctx, videoTopic, jobs, client.Guard{}))
	end := time.Now().Add(c.within)

	if c.stops {
		time.Sleep(longJob / 2)
		a.StopHandler(true)
		time.Sleep(time.Hour)
		status, err := admin.GetSubscription(ctx, videoTopic, subscription)
		must(status, err)
		want := wire.ProblemTriggerFailing
		if trigger.Mode == client.TriggerAsync {
			want = wire.ProblemJobsTimingOut
		}
		if p := status.Status.Problems; len(p) == 0 || p[0].Code != want || p[0].Severity != wire.SeverityError {
			t.Errorf("after an hour without a job, the problems are %+v, want the error %s", p, want)
		}
		if alarms := a.Usage().Alarms; alarms < 30 {
			t.Errorf("the leader has reported an error in %d minutes of that hour", alarms)
		}
		a.StopHandler(false)
	}
	time.Sleep(time.Until(end))

	bodiesIn := func(topic string) map[string]int {
		bodies := make(map[string]int)
		for m, err := range admin.PeekAll(ctx, topic, client.PeekOptions{}) {
			must(m, err)
			bodies[string(m.Body)]++
		}
		return bodies
	}
	if dead := bodiesIn(deadTopic); len(dead) > 0 {
		t.Errorf("%d of %d jobs are dead letters", len(dead), c.jobs)
	}
	if results := bodiesIn(resultTopic); !maps.Equal(results, once) {
		t.Errorf("%d of %d jobs have results, want one each: %v", len(results), c.jobs, results)
	}
	a.locked(func() {
		if !maps.Equal(runs, once) {
			t.Errorf("%d of %d jobs have run, want each once: %v", len(runs), c.jobs, runs)
		}
	})
}
