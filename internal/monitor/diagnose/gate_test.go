package diagnose_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// gateFixture is a deployment on the table "live", which is the chosen one.
type gateFixture struct{ *testsys.System }

func newGateFixture(t *testing.T) *gateFixture {
	stores := teststore.New(t, teststore.Options{})
	f := &gateFixture{testsys.New(stores, system.Deps{})}
	f.runAs("live", "")
	return f
}

// runAs maintains the gate as a store with the same records and the given identity would.
func (f *gateFixture) runAs(table, run string) {
	stores := bucketowner.Stores{
		Meta: f.Records, Blob: f.Objects, Clock: f.Now, Table: table, Bucket: "bodies", Identity: bucketowner.Identity{Run: run},
	}
	f.Must(stores.Gate().Maintain(f.T.Context()))
}

func (f *gateFixture) addTrigger(topic, name string, config record.TriggerConfig) {
	f.CreateTopic(topic, topics.Config{})
	f.Subscribe(topic, name, topics.SubscriptionConfig{})
	f.Must(f.Topics.SetTrigger(f.T.Context(), f.Topic(topic), name, func(*record.Trigger) *record.Trigger {
		return &record.Trigger{ID: f.IDs.ID(), TriggerConfig: config}
	}))
}

func (f *gateFixture) monitor(options ...testsys.Option) *diagnose.GateMonitor {
	return diagnose.NewGateMonitor(f.NewProcess(options...).Diagnose, f.Now, nil)
}

// wantProblem expects one problem whose texts contain all the parts.
func wantProblem(t *testing.T, problems []wire.Problem, code string, parts ...string) (text string) {
	t.Helper()
	if len(problems) != 1 || problems[0].Code != code {
		t.Fatalf("got %+v, want the problem %s", problems, code)
	}
	p := problems[0]
	text = fmt.Sprintf("%s: %s %s $ %s", p.Severity, p.Cause, p.Action, p.Command)
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("got %q, want it to contain %q", text, part)
		}
	}
	return text
}

func wantHidden(t *testing.T, text string, secrets ...string) {
	t.Helper()
	for _, secret := range secrets {
		if strings.Contains(text, secret) {
			t.Errorf("%q reveals %q", text, secret)
		}
	}
}

func TestSuspendedGateShowsTheCommandThatResumes(t *testing.T) {
	f := newGateFixture(t)
	stores := bucketowner.Stores{Meta: f.Records, Blob: f.Objects, Clock: f.Now, Table: "live", Bucket: "bodies"}
	f.Must(stores.Gate().Suspend(t.Context(), "a restore of stack S is unfinished", "spillway restore --stack S"))
	text := wantProblem(t, f.monitor().Problems(t.Context(), ""), wire.ProblemGateClosed, "still running, wait", "--cancel", "$ spillway restore --stack S")
	wantHidden(t, text, "spillway takeover")
	wantHidden(t, wantProblem(t, f.monitor().Problems(t.Context(), "ours."), wire.ProblemGateClosed), "stack S")
}

func TestUpgradedStoreIsToldToTakeOver(t *testing.T) {
	f := &gateFixture{testsys.New(teststore.New(t, teststore.Options{}), system.Deps{})}
	f.addTrigger("orders", "billing", record.TriggerConfig{Function: "bill"})
	f.Advance(time.Hour)
	if problems := f.monitor().Problems(t.Context(), ""); len(problems) > 0 {
		t.Errorf("got %+v before the first check, want no problem", problems)
	}
	f.runAs("live", "")
	text := wantProblem(t, f.monitor().Problems(t.Context(), ""), wire.ProblemGateClosed,
		"error: ", "no store has been chosen", "take over once", "$ spillway takeover --aws --table live --bucket bodies")
	wantHidden(t, text, "billing")
	wantHidden(t, wantProblem(t, f.monitor().Problems(t.Context(), "ours."), wire.ProblemGateClosed, "Tell the operator"), "bodies")
}

func TestClosedGateNamesTheTriggersThatCallOutside(t *testing.T) {
	f := newGateFixture(t)
	f.addTrigger("orders", "billing", record.TriggerConfig{Function: "bill"})
	f.addTrigger("orders", "crm", record.TriggerConfig{URL: "https://s3cr3t:s3cr3t@s3cr3t.example/s3cr3t", Secret: "s3cr3t"})
	f.addTrigger("orders", "export", record.TriggerConfig{Command: "export"})
	f.addTrigger("orders", "forward", record.TriggerConfig{Topic: "news"})
	f.addTrigger("orders", "paused", record.TriggerConfig{Function: "other"})
	f.Must(f.Topics.PauseSubscription(t.Context(), "orders", "paused", true))
	f.addTrigger("stopped", "s", record.TriggerConfig{Function: "other"})
	f.Must(f.Topics.Pause(t.Context(), "stopped", true))
	f.addTrigger("news", "http", record.TriggerConfig{SNS: record.SNSSubscription{Protocol: "https", Endpoint: "https://s3cr3t.example"}})
	f.addTrigger("news", "queue", record.TriggerConfig{SNS: record.SNSSubscription{Protocol: "sqs"}})
	f.runAs("copy", "")

	text := wantProblem(t, f.monitor().Problems(t.Context(), ""), wire.ProblemGateClosed, "error: ", "belongs to table live, not to table copy.",
		"still fire: news/http (SNS https), orders/billing (function), orders/crm (webhook), orders/export (command). If",
		"spillway pause news http.", "its own bucket", "$ spillway takeover --aws --table copy --bucket bodies")
	wantHidden(t, text, "s3cr3t", "outbox")

	withOutboxes := diagnose.NewGateMonitor(f.Diagnose, f.Now, func() bool { return true })
	wantProblem(t, withOutboxes.Problems(t.Context(), ""), wire.ProblemGateClosed, "outbox")
}

func TestClosedGateRespectsTheScope(t *testing.T) {
	f := newGateFixture(t)
	f.addTrigger("-ours.a", "s", record.TriggerConfig{Function: "f"})
	f.addTrigger("theirs.a", "s", record.TriggerConfig{Function: "f"})
	f.runAs("restored", "")
	m := f.monitor()
	wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateClosed, "theirs.a/s")

	text := wantProblem(t, m.Problems(t.Context(), "-ours."), wire.ProblemGateClosed, "still fire: -ours.a/s (function). ", "$ spillway pause -- -ours.a s")
	text += wantProblem(t, m.Problems(t.Context(), "none."), wire.ProblemGateClosed, "is closed. Tell the operator")
	wantHidden(t, text, "theirs", "live", "restored", "bodies", "takeover")
}

func TestListOfTriggersIsBounded(t *testing.T) {
	f := newGateFixture(t)
	for i := range 13 {
		f.addTrigger(fmt.Sprintf("a%02d", i), "s", record.TriggerConfig{Function: "f"})
	}
	for i := range 1000 - 13 {
		f.CreateTopic(fmt.Sprintf("b%d", i), topics.Config{})
	}
	f.addTrigger("c", "s", record.TriggerConfig{Function: "f"})
	f.runAs("copy", "")
	m := f.monitor()
	f.WantOps("the search", "get progress 1, query name 1, query topic 1000", func() {
		wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateClosed, "a09/s (function), and 3 more. Not all topics were searched")
	})
}

func TestGateIsAProblemAfterWaitingForTwoHours(t *testing.T) {
	f := newGateFixture(t)
	m := f.monitor()
	for restart := range 13 {
		f.runAs("live", fmt.Sprint("run ", restart))
		if state, problems := m.Status(t.Context()).State, m.Problems(t.Context(), ""); state != bucketowner.StateWaiting || len(problems) > 0 {
			t.Fatalf("after %d minutes: the gate is %s with the problems %+v, want it to wait without any", restart*10, state, problems)
		}
		f.Advance(10 * time.Minute)
	}
	wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateWaiting, "warning: ", "waiting for 2 hours: the database has restarted", "$ spillway takeover")
	wantHidden(t, wantProblem(t, m.Problems(t.Context(), "team."), wire.ProblemGateWaiting), "live", "bodies")
}

func TestGateMonitorCost(t *testing.T) {
	f := newGateFixture(t)
	f.addTrigger("orders", "billing", record.TriggerConfig{Function: "bill"})
	m, ctx := f.monitor(), t.Context()
	twice := func(call func() []wire.Problem, want int) func() {
		return func() {
			if got := len(call()) + len(call()); got != 2*want {
				t.Errorf("two calls returned %d problems, want %d", got, 2*want)
			}
		}
	}
	full := func() []wire.Problem { return m.Problems(ctx, "") }
	f.WantOps("an open gate", "get progress 1", twice(full, 0))
	f.runAs("copy", "")
	f.Advance(59 * time.Second)
	f.WantOps("within the minute", "", twice(full, 0))
	f.Advance(time.Second)
	f.WantOps("the metrics of a closed gate", "get progress 1", twice(func() []wire.Problem { return m.BriefProblems(ctx) }, 1))
	f.WantOps("its triggers", "query name 1, query topic 1", twice(full, 1))

	f.Must(f.Topics.PauseSubscription(ctx, "orders", "billing", true))
	f.Advance(10 * time.Second)
	wantHidden(t, wantProblem(t, full(), wire.ProblemGateClosed), "billing")
}

func TestClosedGateStaysAProblemWhileTheStoreFails(t *testing.T) {
	f := newGateFixture(t)
	f.runAs("copy", "")
	plan := fault.NewPlan(fault.Options{})
	m := f.monitor(testsys.WithFaults(plan))
	wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateClosed)
	plan.Crash()
	f.Advance(time.Hour)
	wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateClosed, "Not all topics were searched")
}

// unreadablePartition is a store in which the queries of one partition fail.
type unreadablePartition struct {
	meta.Store
	pk string
}

func (s unreadablePartition) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	if q.PK == s.pk {
		return meta.Page{}, context.DeadlineExceeded
	}
	return s.Store.Query(ctx, q)
}

func TestUnreadableTopicHidesNoOtherTriggers(t *testing.T) {
	f := newGateFixture(t)
	f.addTrigger("a", "s", record.TriggerConfig{Function: "f"})
	f.addTrigger("b", "s", record.TriggerConfig{Function: "f"})
	f.runAs("copy", "")
	m := f.monitor(testsys.WithMeta(unreadablePartition{f.Records, record.TopicKey(f.Topic("a").ID()).PK}))
	wantProblem(t, m.Problems(t.Context(), ""), wire.ProblemGateClosed, "still fire: b/s (function). Not all topics were searched")
}
