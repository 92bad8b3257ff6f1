package provider_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
)

// service declares a trigger and a schedule under a name, which may be that of a link.
func service(name, function string) string {
	return fmt.Sprintf("topics: {%s: {schedules: {daily: {interval: 1d}}, subscriptions: {s: {trigger: {function: %s}}}}}", name, function)
}

func (d *deployment) hasNoTriggerOrSchedule() {
	d.t.Helper()
	if left := d.inventory(); strings.ContainsAny(left, "!@") || len(d.claims()) > 0 {
		d.t.Errorf("the deployment has %s, and the claims %q", left, d.claims())
	}
}

// inEachStep runs a deployment whose provider stops after each number of writes, and then gets the event again.
func inEachStep(t *testing.T, prepare func(*deployment) *resource, check func(r *resource)) {
	t.Helper()
	for writes, finished := int64(0), false; !finished; writes++ {
		inDeployment(t, func(_ *testing.T, d *deployment) {
			r := prepare(d)
			finished = r.interrupt(writes, nil)
			check(r)
		})
	}
}

func TestRemovalAfterARestore(t *testing.T) {
	for _, updates := range []int{1, 3} {
		inEachStep(t, func(d *deployment) *resource {
			r := d.resource("Shop", "Topics", "DeleteData")
			r.apply(service("orders", "f"))
			d.send("orders")
			backup := d.backUp()
			for i := range updates {
				r.apply(service("orders", fmt.Sprint("g", i)))
			}
			d.switchTo(backup)
			return r
		}, func(r *resource) {
			r.has("orders orders/s")
			r.hasNoTriggerOrSchedule()
		})
	}
}

func TestEventsAfterARestore(t *testing.T) {
	for name, tc := range map[string]struct {
		// lost runs between the backup and the restore.
		lost          func(*resource)
		then          func(*resource) string
		want, notices string
	}{
		"removal": {
			func(r *resource) { r.apply(service("orders", "g")) }, (*resource).remove,
			"orders orders/s", "the declarations of that time were removed",
		},
		"an update": {
			func(r *resource) { r.apply("topics: {orders: {}}") }, func(r *resource) string { return r.apply("topics: {orders: {}, other: {}}") },
			"orders orders/s other", "the table was restored",
		},
		"a failed update": {
			func(r *resource) { r.apply(service("orders", "g")) }, func(r *resource) string { return r.fail(service("orders", "h")) },
			"orders orders/s orders/s! orders@daily", "a rollback returns to the declarations of that time, with the schedule orders/daily, the trigger orders/s",
		},
		"removal under a lost logical ID": {
			func(r *resource) { r.id = "Renamed"; r.apply(service("orders", "f")) }, (*resource).remove,
			"orders orders/s orders/s! orders@daily", "kept the schedule orders/daily, the trigger orders/s: the table has no record",
		},
		"removal of a stack that was created again": {
			func(r *resource) { r.remove(); r.apply("topics: {other: {}}") }, (*resource).remove,
			"orders orders/s orders/s! orders@daily", "kept the schedule orders/daily, the trigger orders/s: the table has no record",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				r := d.resource("Shop", "Topics")
				r.apply(service("orders", "f"))
				backup := d.backUp()
				tc.lost(r)
				d.switchTo(backup)
				r.repeat = true
				contains(t, tc.then(r), tc.notices)
				d.has(tc.want)
			})
		})
	}
}

// The provider cannot tell these removals from the end of the deployment.
func TestRemovalAfterARestoreIntoADeployment(t *testing.T) {
	for name, end := range map[string]func(*attempt) string{"success": (*attempt).succeed, "rollback": (*attempt).rollBack} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				r := d.resource("Shop", "Topics")
				r.apply(service("orders", "f"))
				a := r.begin(r.with(service("orders", "g")))
				backup := d.backUp()
				end(a)
				time.Sleep(24 * time.Hour)
				d.switchTo(backup)
				contains(t, r.remove(), "declarations are in force, with the schedule orders/daily, the trigger orders/s")
			})
		})
	}
}

func TestLateDuplicatesAreNoRestore(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		var deleted []instance
		for _, function := range []string{"f", "g", "h"} {
			r.apply(service("orders", function))
			deleted = append(deleted, r.resources[r.id])
		}
		failed := r.begin(r.with(service("orders", "failed")))
		failed.rollBack()
		r.remove()
		r.apply(service("orders", "again"))
		before := d.snapshot()
		r.notices = nil
		for _, i := range append(deleted, failed.touched[r.id]) {
			r.mustDeliver("Delete", r.id, i, nil)
		}
		d.isAsBefore(before)
		if len(r.notices) > 0 {
			t.Errorf("got the notices %q", r.notices)
		}
	})
}

// Older data has no record of retired versions.
func TestDuplicateCleanupWithoutRetiredVersions(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply(service("orders", "e"))
		r.apply(service("orders", "f"))
		replaced := r.resources[r.id]
		r.apply(service("orders", "g"))
		deleted := 0
		for claim, err := range meta.Records[*record.Progress](t.Context(), d.deps.Meta, record.DeclarationsRange()) {
			d.must(err)
			if strings.Contains(claim.After, `"retired":`) {
				d.must(errorOf(d.deps.Meta.Apply(t.Context(), meta.Delete{Key: claim.Key()})))
				deleted++
			}
		}
		if deleted != 1 {
			t.Fatalf("found %d records of retired versions, want 1", deleted)
		}
		before := d.snapshot()
		r.mustDeliver("Delete", r.id, replaced, nil)
		d.isAsBefore(before)
	})
}

func TestRetiredVersionsAreForgotten(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		for _, name := range []string{"First", "Second"} {
			time.Sleep(12 * time.Hour)
			r := d.resource(name, "Topics", "DeleteData")
			r.apply(service("orders", "f"))
			r.remove()
		}
		var names []string
		for claim, err := range meta.Records[*record.Progress](t.Context(), d.deps.Meta, record.DeclarationsRange()) {
			d.must(err)
			names = append(names, claim.Name)
		}
		if got, want := strings.Join(names, " "), "declared/retired/111122223333/Second/Topics/"; got != want {
			t.Errorf("the records are %s, want %s", got, want)
		}
	})
}

// nameChanges make the name "orders" lead away from a topic that is then called "v1".
var nameChanges = map[string]struct {
	prepare string
	change  func(*deployment)
}{
	"a switched link": {"{topics: {v1: {}}, links: {orders: {target: v1}}}", func(d *deployment) {
		d.byHand("{topics: {v2: {}}, links: {orders: {target: v2}}}")
	}},
	"a deleted link": {"{topics: {v1: {}}, links: {orders: {target: v1}}}", func(d *deployment) { d.byHand("links: {orders: {delete: true}}") }},
	"a renamed topic": {"topics: {orders: {}}", func(d *deployment) {
		d.must(errorOf(d.RenameTopic(d.t.Context(), "orders", "v1", client.RenameOptions{})))
	}},
}

func TestFormerTopics(t *testing.T) {
	for name, tc := range nameChanges {
		prepare := func(d *deployment) *resource {
			d.byHand(tc.prepare)
			r := d.resource("Shop", "Topics")
			r.apply(service("orders", "first"))
			r.apply(service("orders", "f"))
			tc.change(d)
			return r
		}
		t.Run(name+", then removal", func(t *testing.T) {
			inEachStep(t, prepare, (*resource).hasNoTriggerOrSchedule)
		})
		t.Run(name+", then an update without them", func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				prepare(d).apply("topics: {other: {}}")
				if left := d.inventory(); strings.ContainsAny(left, "!@") {
					t.Errorf("the deployment has %s", left)
				}
			})
		})
		t.Run(name+", then a failed update", func(t *testing.T) {
			inDeployment(t, func(_ *testing.T, d *deployment) {
				r := prepare(d)
				before := d.snapshot()
				r.fail(service("orders", "g"))
				d.isAsBefore(before)
			})
		})
		for next, deploy := range map[string]func(*resource){
			"update": func(r *resource) { r.apply(service("orders", "h")) }, "removal": func(r *resource) { r.remove() },
		} {
			t.Run(name+", drained until the next "+next, func(t *testing.T) {
				inDeployment(t, func(t *testing.T, d *deployment) {
					r := prepare(d)
					r.repeat = true
					contains(t, r.apply(service("orders", "g")), "kept the trigger v1/s for the messages of the topic to which orders led before")
					now := d.snapshot()
					contains(t, now["trigger v1/s"], `"function":"g"`)
					if now["schedule v1/daily"] != "" {
						t.Error("the former topic has kept the schedule")
					}
					deploy(r)
					if left := d.snapshot()["trigger v1/s"]; left != "" {
						t.Errorf("the former topic has the trigger %s", left)
					}
				})
			})
		}
	}
}

func TestDeclaringAFormerTopicByItsName(t *testing.T) {
	inDeployment(t, func(_ *testing.T, d *deployment) {
		tc := nameChanges["a switched link"]
		d.byHand(tc.prepare)
		r := d.resource("Shop", "Topics")
		r.apply(service("orders", "f"))
		tc.change(d)
		r.apply(service("v1", "f"))
		d.has("orders v1 v1/s v1/s! v1@daily v2")
		r.remove()
		d.hasNoTriggerOrSchedule()
	})
}

func TestWhatARemovalLeavesIsReported(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare func(*resource)
		notice  string
	}{
		"the same trigger existed before": {func(r *resource) {
			r.byHand(service("orders", "f"))
			r.apply(service("orders", "f"))
		}, "kept the trigger orders/s: it existed before"},
		"an earlier program has forgotten a link's former topic": {func(r *resource) {
			r.byHand(service("v1", "f"))
			r.byHand("{topics: {v2: {}}, links: {orders: {target: v2}}}")
			r.apply(service("orders", "first"))
			r.apply(service("orders", "f"))
		}, "kept the trigger v1/s: no stack declares them"},
		"an SNS topic was renamed": {func(r *resource) {
			r.apply("{queues: {jobs: {}}, sns-topics: {events: {subscriptions: {jobs: {}}}}}")
			r.must(errorOf(r.RenameTopic(r.t.Context(), "events.sns", "archive", client.RenameOptions{})))
		}, "it belongs to the topic archive"},
	} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				r := d.resource("Shop", "Topics")
				tc.prepare(r)
				contains(t, r.remove(), tc.notice)
			})
		})
	}
}
