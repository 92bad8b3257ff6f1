package reconcile

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// deletionCase has two files: one that creates an item, and one that deletes it.
type deletionCase struct{ name, create, remove, advice string }

func deletionCases() (all []deletionCase) {
	for _, c := range []struct{ name, file, settings, advice string }{
		{"topic", "topics: {t: {%}}", "", "spillway topic delete t"},
		{"queue", "queues: {q: {%}}", "", "DeleteQueue"},
		{"queue of a topic", "{topics: {q: {subscriptions: {other: }}}, queues: {q: {%}}}", "", "DeleteQueue"},
		{"sns-topic", "sns-topics: {n: {%}}", "", "DeleteTopic"},
		{"sns-subscription", "{queues: {q: }, sns-topics: {n: {subscriptions: {q: {%}}}}}", "", "Unsubscribe"},
		{"link", "{topics: {t: }, links: {l: {%}}}", "target: t", "spillway link delete l"},
		{"subscription", "topics: {t: {subscriptions: {s: {%}}}}", "", "spillway subscription delete t s"},
		{"trigger", "topics: {u: , t: {subscriptions: {s: {ordering: key, trigger: {%}}}}}", "forward: u", "spillway trigger delete t s"},
		{"schedule", "topics: {t: {schedules: {s: {%}}}}", "interval: 1h", "spillway schedule delete t s"},
	} {
		all = append(all, deletionCase{c.name, strings.Replace(c.file, "%", c.settings, 1), strings.Replace(c.file, "%", "delete: true", 1), c.advice})
	}
	return all
}

func forEachDeletion(t *testing.T, test func(*fleet, deletionCase)) {
	for _, c := range deletionCases() {
		t.Run(c.name, func(t *testing.T) { faketime.Test(t, func(t *testing.T) { test(newFleet(t), c) }) })
	}
}

// start applies a file and returns the log.
func (f *fleet) start(file string) string {
	f.t.Helper()
	var log bytes.Buffer
	f.must(f.read(file).ApplyAndRecord(f.t.Context(), f.server().handler, f.records, f.options, slog.New(slog.NewTextHandler(&log, nil))))
	return log.String()
}

// check returns the changes and the warnings of a dry run.
func (f *fleet) check(file string) (changes, warnings []string) {
	f.t.Helper()
	o := f.options
	o.Warn = func(_ Item, warning string) { warnings = append(warnings, warning) }
	f.must(f.read(file).DryRun(f.t.Context(), f.records, o, func(summary string, _ []string) { changes = append(changes, summary) }))
	return changes, warnings
}

// createLater applies a file at a later time, so that its items have other creation times.
func (f *fleet) createLater(file string) {
	f.t.Helper()
	time.Sleep(time.Millisecond)
	f.start(file)
}

func (f *fleet) deletedItem(c deletionCase) Item {
	_, deleted := f.read(c.remove).SplitDeletions()
	return deleted[0]
}

func (f *fleet) wantExists(c deletionCase, want bool) {
	f.t.Helper()
	item := f.deletedItem(c)
	_, err := readSettings(f.t.Context(), f.server(), item)
	if item.Kind == Link {
		_, err = f.server().GetLink(f.t.Context(), item.Name)
	}
	if !queue.Is(err, queue.KindNotFound) {
		f.must(err)
	}
	if (err == nil) != want {
		f.t.Fatalf("the %s exists: %t, want %t", item, err == nil, want)
	}
}

// with returns a fleet on the same records whose store calls follow the plan.
func (f *fleet) with(plan *fault.Plan) *fleet {
	return &fleet{f.t, fault.Meta(f.records, plan), f.options}
}

func TestDeletionSparesLaterInstance(t *testing.T) {
	for name, existed := range map[string]bool{"deleted before": true, "absent at first": false} {
		t.Run(name, func(t *testing.T) {
			forEachDeletion(t, func(f *fleet, c deletionCase) {
				if existed {
					f.start(c.create)
				}
				for range 2 {
					if log := f.start(c.remove); strings.Contains(log, "ignored") {
						f.t.Errorf("a warning without a later instance: %s", log)
					}
					f.wantExists(c, false)
				}
				f.createLater(c.create) // as another server would, whose file no longer has the entry

				changes, warnings := f.check(c.remove)
				if len(changes) > 0 || len(warnings) != 1 || !strings.Contains(warnings[0], c.advice) {
					f.t.Errorf("the check reports the changes %q and the warnings %q", changes, warnings)
				}
				if log := f.start(c.remove); strings.Count(log, "delete: true is ignored") != 1 || !strings.Contains(log, c.advice) {
					f.t.Errorf("the log lacks the warning: %s", log)
				}
				f.wantExists(c, true)
			})
		})
	}
}

// While one server is between two store calls, another deletes the item, and someone creates it again.
func TestSlowServerSparesLaterInstance(t *testing.T) {
	for _, c := range deletionCases() {
		t.Run(c.name, func(t *testing.T) {
			for nth, reached := 1, true; reached; nth++ {
				reached = false
				faketime.Test(t, func(t *testing.T) {
					f := newFleet(t)
					f.start(c.create)
					plan := fault.NewPlan(fault.Options{Before: func(context.Context) {
						reached = true
						f.start(c.remove)
						f.createLater(c.create)
					}}, fault.Rule{Nth: nth, Fault: fault.Delay})
					slow := f.with(plan)
					f.must(applyAll(t.Context(), slow.server().handler, slow.read(c.remove), applyOptions{}))
					f.wantExists(c, reached)
				})
			}
		})
	}
}

func TestInterruptedDeletionIsResumedButNotRepeated(t *testing.T) {
	for _, c := range deletionCases() {
		if c.name != "topic" && c.name != "subscription" {
			continue
		}
		t.Run(c.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				faketime.Test(t, func(t *testing.T) {
					f := newFleet(t)
					f.start(c.create)
					_ = f.with(plan).apply(c.remove) // it may fail at any step
					if _, err := readSettings(t.Context(), f.server(), f.deletedItem(c)); err == nil {
						f.start(c.remove)
					}
					f.wantExists(c, false)
					f.createLater(c.create)
					f.start(c.remove)
					f.wantExists(c, true)
				})
			})
		})
	}
}

// In a file with forwards, the deletion of a subscription begins with that of its trigger.
func TestIgnoredDeletionKeepsTrigger(t *testing.T) {
	const file = "topics: {u: , t: {subscriptions: {other: {trigger: {forward: u}}, s: {%}}}}"
	f := newFleet(t)
	f.start(strings.Replace(file, "%", "delete: true", 1))
	f.start(strings.Replace(file, "%", "trigger: {forward: u}", 1))
	if log := f.start(strings.Replace(file, "%", "delete: true", 1)); strings.Count(log, "is ignored") != 1 {
		t.Errorf("want one warning: %s", log)
	}
	f.must(errorOf(f.server().GetTrigger(t.Context(), "t", "s")))
}

func TestCheckBindsNoDeletion(t *testing.T) {
	forEachDeletion(t, func(f *fleet, c deletionCase) {
		f.check(c.remove)
		f.start(c.create)
		f.start(c.remove)
		f.wantExists(c, false)
	})
}

func TestStoredDeletionRecords(t *testing.T) {
	for name, tc := range map[string]struct {
		stored string
		kept   bool
	}{
		"this topic":    {`{"kind":"topic","name":"t","topic_id":"ID"}`, false},
		"no topic":      {`{"kind":"topic","name":"t"}`, true},
		"not decodable": {`{"topic_id":"ID"`, true},
	} {
		t.Run(name, func(t *testing.T) {
			f, c := newFleet(t), deletionCases()[0]
			f.start(c.create)
			topic, err := f.server().GetTopic(t.Context(), "t")
			f.must(err)
			stored := &record.Progress{Name: "deleted/topic/t/", After: strings.Replace(tc.stored, "ID", string(topic.ID), 1)}
			f.must(meta.Commit(t.Context(), f.records, meta.Put{Record: stored, Version: 1}))
			f.start(c.remove)
			f.wantExists(c, tc.kept)
		})
	}
}
