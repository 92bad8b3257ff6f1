//go:build localstack

package localstack

import (
	"encoding/json"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/iam"
	lambdatypes "github.com/aws/aws-sdk-go-v2/service/lambda/types"

	"github.com/spillway-mq/spillway/internal/aws/grant"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// asyncTrigger runs jobs in a function that uses the Go SDK's wrapper, and whose role has the routes of the construct's GrantSettle.
func asyncTrigger(t *testing.T, w *deployer, d *deployment) {
	const concurrency = 2
	s, c, ctx := newResourceEditor(t, d), sdkClient(t, d), t.Context()
	defer c.Close()
	handler := "job-handler-" + d.stack
	s.addHandler(t, handler, lambdatypes.RuntimeProvidedal2023, w.buildHandler(t, "jobs"), map[string]string{"SPILLWAY_ENDPOINT": d.gateway})
	var plan grant.Plan
	plan.InlineSize = grant.RoleInlineSize
	plan.Add(grant.Settle("s"), "renders")
	plan.Add(grant.Produce(), "renders.handed")
	s.allowRoutes(t, handler, plan.Inline)

	d.topic(t, "renders.failed", object{}, object{})
	d.topic(t, "renders.handed", object{}, object{})
	d.topic(t, "renders", object{}, object{"max_deliveries": 5, "dead_letter_topic": "renders.failed"})
	s.setPermittedTrigger(t, c, "renders", client.TriggerConfig{Lambda: handler, Mode: queue.TriggerAsync, JobTimeout: 3600, Concurrency: concurrency})
	awaitStatus := func(ready, inFlight int) {
		t.Helper()
		eventually(t, "the subscription's counts", func() bool {
			sub, err := c.GetSubscription(ctx, "renders", "s")
			return err == nil && int(sub.Status.Ready+sub.Status.Delayed) == ready && int(sub.Status.InFlight) == inFlight
		})
	}

	d.produce(t, "renders", object{"body": "succeed"}, object{"body": "retry"}, object{"body": "reject"})
	s.handled(t, handler, "retry", 2)
	awaitStatus(0, 0)
	for body, want := range map[string]string{"succeed": "1", "retry": "12", "reject": "1"} {
		var counts string
		for _, h := range s.handled(t, handler, body, len(want)) {
			counts += h.Count
		}
		if counts != want {
			t.Errorf("%q had the attempts %s, want %s", body, counts, want)
		}
	}

	// Jobs that are handed off hold the concurrency after their function has returned.
	handOff := object{"body": "hand off"}
	d.produce(t, "renders", handOff, handOff, handOff)
	running := handedJobs(t, d, concurrency)
	s.tick(t)
	time.Sleep(3 * time.Second) // for the dispatcher that the tick may have woken
	awaitStatus(1, concurrency)
	s.handled(t, handler, "hand off", concurrency)
	if jobs := handedJobs(t, d, concurrency); len(jobs) != concurrency {
		t.Fatalf("%d jobs are running, want %d", len(jobs), concurrency)
	}

	done[any](t)(nil, c.ExtendJob(ctx, running[0], 2*time.Hour))
	settled := time.Now()
	done[any](t)(nil, c.AckJob(ctx, running[0]))
	last := s.handled(t, handler, "hand off", concurrency+1)[concurrency]
	t.Logf("from the request that settles a job to the next handler: %d ms", last.At-settled.UnixMilli())
	done[any](t)(nil, c.DeadLetterJob(ctx, running[1], "the container failed"))
	for _, job := range handedJobs(t, d, concurrency+1) {
		if !slices.Contains(running, job) {
			done[any](t)(nil, c.AckJob(ctx, job))
		}
	}
	awaitStatus(0, 0)
	if dead := slices.Sorted(maps.Values(d.readAll(t, "renders.failed"))); !slices.Equal(dead, []string{" hand off", " reject"}) {
		t.Errorf("the dead letters are %q", dead)
	}
}

// handedJobs waits until the function has handed off n jobs, and returns all that it has.
func handedJobs(t *testing.T, d *deployment, n int) (jobs []client.JobReference) {
	t.Helper()
	var references map[string]string
	eventually(t, "jobs are handed off", func() bool {
		references = d.readAll(t, "renders.handed")
		return len(references) >= n
	})
	if len(references) < n {
		t.FailNow()
	}
	for _, reference := range references {
		var job client.JobReference
		done[any](t)(nil, json.Unmarshal([]byte(reference), &job))
		jobs = append(jobs, job)
	}
	return jobs
}

// allowRoutes lets the role of a handler call routes at API Gateway.
func (s *resourceEditor) allowRoutes(t *testing.T, handler string, patterns []string) {
	t.Helper()
	api := grant.API{Partition: "aws", Region: region, Account: account, ID: idOf(t, s.ApiUrl)}
	var resources []string
	for _, pattern := range patterns {
		resources = append(resources, api.InlineARN(pattern))
	}
	policy, err := json.Marshal(object{"Version": "2012-10-17", "Statement": []object{{"Effect": "Allow", "Action": grant.Action, "Resource": resources}}})
	done[any](t)(nil, err)
	done[*iam.PutRolePolicyOutput](t)(s.iam.PutRolePolicy(t.Context(), &iam.PutRolePolicyInput{
		RoleName: &handler, PolicyName: aws.String("routes"), PolicyDocument: aws.String(string(policy)),
	}))
}
