package host_test

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"testing"

	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	stack "github.com/spillway-mq/spillway/internal/aws/event"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/system"
)

// createQuietTopics creates topics whose names sort before "orders".
func (a *account) createQuietTopics(n int) {
	a.t.Helper()
	sys := system.New(a.deps)
	for i := range n {
		if _, _, err := sys.Topics.Create(a.t.Context(), fmt.Sprintf("a%04d", i), topics.Config{}); err != nil {
			a.t.Fatal(err)
		}
	}
}

// declareAsOldLeader sets a trigger of the topic orders as the leader of a version without the provider does.
func (a *account) declareAsOldLeader(subscription string) {
	a.t.Helper()
	if _, _, err := a.leader.System.Triggers.Put(a.t.Context(), "orders", subscription, trigger.Config{Function: "old", Declared: true}); err != nil {
		a.t.Fatal(err)
	}
	a.running.Wait()
}

// runTick sends a leader the JSON of a schedule's event.
func (a *account) runTick(leader *host.API, input string) {
	a.t.Helper()
	var e stack.Leader
	if err := json.Unmarshal([]byte(input), &e); err != nil {
		a.t.Fatal(err)
	}
	if err := leader.Run(a.t.Context(), e); err != nil {
		a.t.Fatal(err)
	}
	a.running.Wait()
}

func TestUpgradeFromTriggersInTheSchedule(t *testing.T) {
	const (
		oldTick = `{"source":"aws.scheduler","triggers":[{"topic":"orders","subscription":"billing","function":"old","batch_size":10}]}`
		newTick = `{"source":"aws.scheduler","triggers":[]}`
	)
	inAccount(t, func(t *testing.T, a *account) {
		a.createQuietTopics(600)
		a.want(a.leader, "PUT ", "{}", "201 ")
		for _, subscription := range []string{"billing", "late", "dropped", "manual"} {
			a.want(a.consume, "PUT /subscriptions/"+subscription, "{}", "201 ")
			a.declareAsOldLeader(subscription)
		}
		a.want(a.consume, "PUT /subscriptions/manual/trigger", `{"lambda":"manual"}`, "200 ")
		for range 4 {
			a.runTick(a.leader, oldTick)
			a.runTick(a.leader, `{"source":"aws.scheduler"}`)
		}
		a.want(a.consume, "GET /subscriptions/dropped/trigger", "", "200 ")

		a.declare(declarations("topics: {orders: {subscriptions: {billing: {trigger: {function: new}}, late: {trigger: {function: new}}}}}"))
		a.declareAsOldLeader("late") // a run of the old leader that was still under way
		for range 3 {                // the search has three pages, and each run may be in a new process
			a.runTick(a.start("leader", io.Discard), newTick)
		}
		a.want(a.consume, "GET /subscriptions/dropped/trigger", "", "trigger_not_found")
		a.want(a.consume, "GET /subscriptions/billing/trigger", "", `"lambda":"new"`)
		a.want(a.consume, "GET /subscriptions/late/trigger", "", "200 ")
		a.want(a.consume, "GET /subscriptions/manual/trigger", "", `"lambda":"manual"`)
	})
}

func TestFinishedUpgradeCostsOneReadInEachProcess(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.runTick(a.leader, `{"source":"aws.scheduler","triggers":[]}`)
		a.settle(nil)
		leader := a.start("leader", io.Discard)
		a.runTick(leader, `{"source":"aws.scheduler"}`)
		for _, want := range []map[string]int64{{"query": 1, "get progress": 1}, {"query": 1}} {
			if got := a.storeCalls(func() { a.runTick(leader, `{"source":"aws.scheduler","triggers":[]}`) }); !maps.Equal(got, want) {
				t.Errorf("a tick made the calls %v, want %v", got, want)
			}
		}
	})
}

// The order of these two steps of a rollback is not defined.
func TestRollbackToTriggersInTheSchedule(t *testing.T) {
	inAccount(t, func(t *testing.T, a *account) {
		a.declare(billing(10))
		a.declareAsOldLeader("billing")
		a.declare(declarations("{}"))
		a.want(a.consume, "GET /subscriptions/billing/trigger", "", `"lambda":"old"`)
	})
}
