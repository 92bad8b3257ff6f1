package spillway_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/infra/spillway"
)

func TestJobQueues(t *testing.T) {
	app, stack, queue := serviceApp(t)
	fn := newHandler(stack, "Encode", queue.URL())
	d := queue.Declare(stack, "Queues", nil)
	videos := d.JobQueue("videos", &spillway.JobQueueProps{MaxInFlightPerKey: 2, Fair: new(false), DedupWindow: spillway.Unlimited})
	videos.Trigger(fn, nil)
	videos.Schedule("nightly", &spillway.ScheduleProps{Cron: "0 3 * * *"})
	d.ExistingJobQueue("audio").Trigger(fn, &spillway.TriggerProps{Mode: "async", JobTimeout: time.Hour})
	role := newRole(stack, "Media")
	queue.GrantSubmit(role, "videos", "audio", "images")
	queue.GrantWork(role, "videos", "audio", "images")

	tpl := parse(t, app, "B")
	noCycle(t, tpl)
	wantDeclared(t, tpl.Resources["Queues"], `{"job-queues": {
		"videos": {"max-in-flight-per-key": 2, "fair": false, "dedup-window": "0", "schedules": {"nightly": {"cron": "0 3 * * *"}}},
		"audio": {"existing": true}}}`)
	wantDeclared(t, tpl.Resources["QueuesTargets"], strings.ReplaceAll(`{"job-queues": {
		"videos": {"existing": true, "trigger": {"function": "ENCODE", "call-timeout": "30s"}},
		"audio": {"existing": true, "trigger": {"function": "ENCODE", "mode": "async", "job-timeout": "1h0m0s"}}}}`,
		"ENCODE", tpl.one(t, "AWS::Lambda::Function", "Encode").ID))

	granted := func(id string) []string {
		return resourcesOf(policiesOf(tpl, "AWS::IAM::Policy", tpl.one(t, "AWS::IAM::Role", id).ID)...)
	}
	if got := granted("Media"); len(got) != 3*14 || len(tpl.all("AWS::IAM::ManagedPolicy")) > 0 {
		t.Errorf("the inline policy has %d routes, want all 42", len(got))
	}
	// Even a synchronous function reports progress, with an extension.
	if got := granted("Encode"); !slices.ContainsFunc(got, func(arn string) bool { return strings.HasSuffix(arn, "/videos/subscriptions/workers/extend") }) {
		t.Errorf("the function may call only %q", got)
	}
}
