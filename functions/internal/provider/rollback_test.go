package provider_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func allSettings() string {
	return withSettings(topicSettings()+", attribute: team=red", compactionSettings(), subscriptionSettings(),
		queueSettings+`, MessageRetentionPeriod: 600, tags: {empty: ""}`, snsTopicSettings+", tags: {team: red}", snsSubscriptionSettings)
}

func noSettings() string { return withSettings("", "", "", "", "", "") }

func TestRollbackRestoresEverySetting(t *testing.T) {
	for name, texts := range map[string][2]string{"added": {noSettings(), allSettings()}, "dropped": {allSettings(), noSettings()}} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				d.env = map[string]string{"SPILLWAY_DEFAULT_RETENTION": "7d", "SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES": "2GB"}
				r := d.resource("Shop", "Topics", "DeleteData")
				r.apply(texts[0])
				d.send("in")
				before := d.snapshot()
				for _, r.id = range []string{"Topics", "Renamed"} {
					r.fail(texts[1])
					d.isAsBefore(before)
				}
			})
			inDeployment(t, func(t *testing.T, d *deployment) {
				d.byHand(texts[0])
				before := d.snapshot()
				d.resource("Shop", "Topics", "DeleteData").fail(texts[1])
				d.isAsBefore(before)
			})
		})
	}
}

func TestNextAttemptEqualsAFirstOne(t *testing.T) {
	var want []string
	for _, earlier := range []func(*resource){
		func(*resource) {},
		func(r *resource) { r.fail(allSettings()) },
		func(r *resource) { r.apply("{}"); r.fail(allSettings()); r.fail(allSettings()) },
		func(r *resource) { r.apply(allSettings()); r.id = "Renamed" },
		func(r *resource) { r.fail(allSettings()); r.apply(allSettings()); r.id = "Renamed" },
	} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.env = map[string]string{"SPILLWAY_DEFAULT_MAX_BACKLOG_BYTES": "2GB"}
			r := d.resource("Shop", "Topics")
			earlier(r)
			r.apply(noSettings())
			if want == nil {
				want = d.settings()
			}
			got := d.settings()
			for _, line := range slices.Concat(got, want) {
				if !slices.Contains(got, line) || !slices.Contains(want, line) {
					t.Errorf("only in a first (%t) or a later attempt: %s", slices.Contains(want, line), line)
				}
			}
		})
	}
}

func TestFailedCreationKeepsItsMessagesAndManualChanges(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.env = map[string]string{"SPILLWAY_DEFAULT_RETENTION": "7d"}
		r := d.resource("Shop", "Topics")
		a := r.begin(r.with("topics: {orders: {retention-age: 1d, dedup-window: 1m, subscriptions: {s: {ordering: key, fair: true}}}}"))
		d.send("orders")
		during := d.snapshot()
		a.rollBack()
		d.isAsBefore(during)
		d.byHand("topics: {orders: {dedup-window: 2m}}")
		contains(t, r.apply("topics: {orders: {subscriptions: {s: {}}}}"), "the subscription orders/s is left from an earlier deployment")
		contains(t, d.snapshot(), `"age":604800`, `"dedup_window":120`, during["id topic orders"], during["id subscription orders/s"])
	})
}

func TestRemovalKeepsALeftoverValueThatAnotherStackDeclares(t *testing.T) {
	const declared = "topics: {orders: {dedup-window: 1m}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		first, second := d.resource("First", "T"), d.resource("Second", "T")
		first.fail(declared)
		first.apply(declared)
		before := d.snapshot()
		second.apply(declared)
		time.Sleep(24 * time.Hour)
		second.remove()
		d.isAsBefore(before)
	})
}

func TestRemovalGivesBackWhatAPersonHadMade(t *testing.T) {
	const declared = `topics: {orders: {schedules: {n: {interval: 1h}}, subscriptions: {s: {trigger: {function: %s}}}}}`
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.byHand(`topics: {orders: {schedules: {n: {cron: "0 3 * * *", body: hunter2}}, subscriptions: {s: {}}}}`)
		hook := client.TriggerConfig{Webhook: &client.Webhook{URL: "https://example.com/hook", Secret: strings.Repeat("hunter2", 5)}}
		d.must(errorOf(d.SetTrigger(t.Context(), "orders", "s", hook)))
		before, r := d.snapshot(), d.resource("Shop", "Topics", "DeleteData")
		r.apply(fmt.Sprintf(declared, "first"))
		r.apply(fmt.Sprintf(declared, "second"))
		time.Sleep(24 * time.Hour)
		r.id = "Renamed"
		r.apply(fmt.Sprintf(declared, "third"))
		r.remove()
		d.isAsBefore(before)

		r.fail("topics: {orders: {schedules: {n: {delete: true}}, subscriptions: {s: {trigger: {delete: true}}}}}")
		d.isAsBefore(before.withoutIDs())
		if strings.Contains(d.log.String(), "hunter2") {
			t.Error("the log has a secret or a message")
		}
	})
}

func TestUpdateDestroysOnlyAfterItsSuccess(t *testing.T) {
	const destructive = `
topics: {short: {retention-age: 1d}, state: {compaction: latest_per_key}, manual: {delete: true}}
queues: {jobs: {MessageRetentionPeriod: 600}}`
	for retain, want := range map[bool]string{false: "jobs jobs/sqs short state", true: "dropped dropped/s jobs jobs/sqs short state"} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {manual: {}}")
			r := d.resource("Shop", "Topics", "DeleteData")
			r.retain = retain
			r.apply("topics: {short: {retention-age: 30d}, state: {}, dropped: {subscriptions: {s: {trigger: {function: f}}}}}\nqueues: {jobs: {}}")
			d.send("dropped")
			before := d.snapshot()
			a := r.begin(r.with(destructive))
			d.isAsBefore(before)
			a.rollBack()
			d.isAsBefore(before)

			contains(t, r.apply(destructive), "to be removed when the update has succeeded", "the longer retention of the topic state, the trigger dropped/s")
			if retain {
				d.isAsBefore(before)
				r.extra["Revision"] = "2"
				r.apply(destructive)
			}
			d.has(want)
			contains(t, d.snapshot(), `"age":86400000000000`, `"age":600000000000`, "latest_per_key")
		})
	}
}

func TestUpdateCancelsWhatASkippedCleanupWouldHaveDestroyed(t *testing.T) {
	const original = "topics: {orders: {retention-age: 30d}, other: {}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.retain = true
		r.apply(original)
		before := d.snapshot()
		r.apply("topics: {orders: {retention-age: 1d}, other: {delete: true}}")
		r.apply(original)
		d.isAsBefore(before)
	})
}

// A resource with DeletionPolicy: Retain may get no Delete for a failed version.
func TestNextUpdateMakesUpForAMissingRollback(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply("topics: {orders: {}}")
		a := r.begin(r.with("topics: {new: {}}"))
		d.must(a.err)
		d.send("new")
		before := d.snapshot()
		r.begin(r.with("topics: {new: {}, orders: {dedup-window: 1m, schedules: {n: {interval: 1h}}}}"))
		r.apply("topics: {new: {}, orders: {}}")
		d.isAsBefore(before)
	})
}

func TestRemovalDropsNoMessagesWithAnEarlierRetention(t *testing.T) {
	for _, age := range []time.Duration{2 * time.Hour, 13 * time.Hour} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {orders: {retention-age: 1h}}")
			r := d.resource("Shop", "Topics")
			r.apply("topics: {orders: {retention-age: 30d, dedup-window: 1m}}")
			d.send("orders")
			time.Sleep(age)
			contains(t, r.remove(), "the topic orders did not get its earlier retention-age back")
			got := d.snapshot()["topic orders"]
			if !strings.Contains(got, `"age":2592000`) || strings.Contains(got, "dedup_window") != (age > 12*time.Hour) {
				t.Errorf("after %v, the removal leaves %s", age, got)
			}
		})
	}
}

func TestGuardsOfSQSRefuseAnUpdateButNoRollback(t *testing.T) {
	const withKey = "queues: {q: {KmsMasterKeyId: k, VisibilityTimeout: %d}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Queues")
		for declared, advice := range map[string]string{
			fmt.Sprintf(withKey, 5):                                "deploy the stack with kmsKey",
			"queues: {q: {Policy: {Statement: [{Effect: Deny}]}}}": "deny nothing",
			"{queues: {q: }, sns-topics: {n: {subscriptions: {'arn:aws:sqs:eu-west-1:222222222222:q': }}}}": "only the account 111122223333",
		} {
			_, err := r.try(declared)
			contains(t, err, advice)
		}
		d.env = map[string]string{"SPILLWAY_KMS_KEY": "arn:aws:kms:us-east-1:111122223333:key/k"}
		r.apply(fmt.Sprintf(withKey, 5))
		d.env = nil
		r.apply(fmt.Sprintf(withKey, 6))
		before := d.snapshot()
		r.fail("queues: {q: {KmsMasterKeyId: alias/aws/sqs}}")
		d.isAsBefore(before)
	})
}

func TestLowerRetentionWaitsForUnfinishedMessages(t *testing.T) {
	const command = "to apply it anyway: spillway topic update orders --retention-age 1h"
	for long, short := range map[string]string{
		"topics: {orders: {retention-age: 7d, subscriptions: {s: }}}": "topics: {orders: {retention-age: 1h, subscriptions: {s: }}}",
		"queues: {orders: {MessageRetentionPeriod: 604800}}":          "queues: {orders: {MessageRetentionPeriod: 3600}}",
	} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			want := func(when string, pending bool) {
				t.Helper()
				topic, err := d.GetTopic(t.Context(), "orders")
				d.must(err)
				if age := *topic.Config.Retention.Age; age != 604800 || (topic.PendingRetention != nil) != pending {
					t.Errorf("after %s, the age is %v with %v pending", when, age, topic.PendingRetention)
				}
			}
			d.byHand(long)
			d.send("orders")
			time.Sleep(2 * time.Hour)
			r := d.resource("Shop", "Topics")
			contains(t, r.apply(short), command)
			want("a creation", true)
			r.remove()
			want("its rollback", false)

			r = d.resource("Other", "Topics")
			r.apply(long)
			r.fail(short)
			want("a failed update", false)
			contains(t, r.apply(short), command)
			want("an update", true)
			r.apply(long)
			want("an update to the stored value", false)
		})
	}
}

func TestRollbackIsNeverRefused(t *testing.T) {
	const declared = "topics: {orders: {existing: true, subscriptions: {s: {max-deliveries: %d, dead-letter-topic: %s, trigger: {forward: %[2]s}}}}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.byHand("topics: {orders: {}, old: {}, new: {}}")
		r := d.resource("Shop", "Topics")
		r.apply(fmt.Sprintf(declared, 2, "old"))
		a := r.begin(r.with(fmt.Sprintf(declared, 3, "new")))
		d.must(cmp.Or(a.err, d.DeleteTopic(t.Context(), "old")))
		d.must(errorOf(d.RenameTopic(t.Context(), "orders", "renamed", client.RenameOptions{})))
		contains(t, a.rollBack(), "could not set the dead-letter-topic of the subscription orders/s", "could not set the trigger")
		d.has("new renamed renamed/s")
		before := d.snapshot()
		contains(t, before, `"max_deliveries":2`)

		_, err := r.try(fmt.Sprintf(declared, 4, "new"))
		contains(t, err, "there is no such topic")
		d.isAsBefore(before)
	})
}

func TestRollbackOfReversedForward(t *testing.T) {
	const forward = "topics: {%s: {subscriptions: {s: {trigger: {forward: %s}}}}, %[2]s: {}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		s, reversed := d.stack("Shop"), declaring(fmt.Sprintf(forward, "b", "a"))
		s.begin(template{"A": declaring(fmt.Sprintf(forward, "a", "b"))}).succeed()
		before := d.snapshot().withoutIDs()
		for _, next := range []template{{"A": reversed}, {"A": declaring("{}"), "B": reversed}} {
			a := s.begin(next)
			d.has("a a/s b b/s b/s!")
			a.rollBack()
			d.isAsBefore(before)
		}
	})
}

func TestFailedCreationLeavesARetainedResource(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply(shop)
		clear(r.resources)
		r.generation++
		before := d.snapshot()
		r.fail("topics: {orders: {subscriptions: {billing: {trigger: {function: other}}}}}")
		d.isAsBefore(before)
	})
}

func TestUpdateStopsAtEveryWrite_Slow(t *testing.T) {
	changed := strings.NewReplacer("7d", "1d", "function: bill", "function: other", "archive", "copies", "nightly", "daily", "100", "5").Replace(shop)
	for _, fails := range []bool{true, false} {
		for n, stopped := int64(0), new(true); *stopped && !t.Failed(); n++ {
			inDeployment(t, func(t *testing.T, d *deployment) {
				r := d.resource("Shop", "Topics", "DeleteData")
				r.apply(shop)
				before := d.snapshot()
				stopped = r.stopAfter(n)
				a := r.begin(r.with(changed))
				if fails {
					a.rollBack()
					d.isAsBefore(before)
					d.has(wholeShop)
				} else {
					if a.err != nil {
						a = r.begin(r.with(changed))
					}
					a.succeed()
					d.has(strings.NewReplacer("archive", "copies", "nightly", "daily").Replace(wholeShop))
					contains(t, d.snapshot(), `"age":86400000000000`, `"function":"other"`)
				}
				r.handle = r.invoke
				if notices := r.remove(); d.inventory() != "" || len(d.claims()) > 0 {
					t.Errorf("after %d writes, these are left: %s %q\n%s", n, d.inventory(), d.claims(), notices)
				}
			})
		}
	}
}

func TestLeftoversOfDeletedItemsAreForgotten(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r, key := d.resource("Shop", "Topics"), record.DeclarationKey("topic", "orders", "")
		r.fail("topics: {orders: {dedup-window: 1m}}")
		d.must(errorOf(d.deps.Meta.Get(t.Context(), key)))
		d.must(d.DeleteTopic(t.Context(), "orders"))
		r.fail("{}")
		if _, err := d.deps.Meta.Get(t.Context(), key); !queue.Is(err, queue.KindNotFound) {
			t.Errorf("the claim is left: %v", err)
		}
	})
}

func TestQueueOnAnExistingTopicWorksAfterARollback(t *testing.T) {
	for _, flags := range [][]string{nil, {"DeleteData"}} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {jobs.fifo: {retention-age: 9d}}")
			d.send("jobs.fifo")
			id, r := d.snapshot()["id topic jobs.fifo"], d.resource("Shop", "Topics", flags...)
			r.fail("queues: {jobs.fifo: {MessageRetentionPeriod: 7200}}")
			r.apply("queues: {jobs.fifo: {}}")
			contains(t, d.snapshot(), id, `"dedup_window":300`, `"age":777600`)
		})
	}
}

func TestRollbackKeepsDivertedMessages(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply("topics: {a: {subscriptions: {s: {ordering: key}}}}\nlinks: {l: {target: a}}")
		a := r.begin(r.with(`links: {l: {target: b}}
topics: {a: {subscriptions: {s: {max-deliveries: 1, dead-letter-topic: dead, trigger: {forward: copy}}}}, b: {}, dead: {}, copy: {}, other: {}}`))
		for _, topic := range []string{"b", "dead", "copy", "other"} {
			d.send(topic)
		}
		contains(t, a.rollBack(), "kept the topic dead: it has messages")
		d.has("a a/s b copy dead l")
	})
}

func TestItemDeclaredUnderAnotherName(t *testing.T) {
	const declared = "topics: {%s: {existing: true, subscriptions: {s: {trigger: {function: f}}}}}"
	for _, logicalID := range []string{"Topics", "Renamed"} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {old: {}}")
			r := d.resource("Shop", "Topics", "DeleteData")
			r.apply(fmt.Sprintf(declared, "old"))
			d.must(errorOf(d.RenameTopic(t.Context(), "old", "new", client.RenameOptions{LeaveLink: true})))
			before := d.snapshot()
			r.id = logicalID
			r.apply(fmt.Sprintf(declared, "new"))
			d.isAsBefore(before)
			r.remove()
			d.has("new new/s old")
		})
	}
}

func TestLateDuplicateOfARollbackSparesTheNextAttempt(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply("topics: {orders: {}}")
		failed := r.begin(r.with(shop))
		failed.rollBack()
		r.apply(shop)
		failed.rollBack()
		d.has(wholeShop)
	})
}

func TestRemovalLeavesItsSettingsToAnotherStack(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		owner, consumer := d.resource("Orders", "T"), d.resource("Billing", "T")
		owner.apply("topics: {orders: {delays: allowed, subscriptions: {s: {filter: kind=new}}}}")
		const triggered = "topics: {orders: {subscriptions: {s: {trigger: {function: f}}}}}"
		consumer.apply(triggered)
		before := d.snapshot()
		owner.remove()
		consumer.extra["Revision"] = "2"
		consumer.apply(triggered)
		d.isAsBefore(before)
	})
}

func TestRollbackKeepsAManualChangeDuringTheDeployment(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply("topics: {orders: {dedup-window: 1m, max-segments: 4}}")
		a := r.begin(r.with("topics: {orders: {dedup-window: 2m, max-segments: 5}}"))
		d.byHand("topics: {orders: {max-segments: 9}}")
		a.rollBack()
		contains(t, d.snapshot(), `"dedup_window":60`, `"max_segments":9`)
	})
}

// An operator renames or deletes the topic between the update that defers its deletion and the cleanup, and reuses its name.
func TestDeferredDeletionSparesANewTopicOfTheSameName(t *testing.T) {
	for name, tc := range map[string]struct {
		freeName func(*deployment) error
		want     string
	}{
		"renamed": {func(d *deployment) error {
			return errorOf(d.RenameTopic(d.t.Context(), "old", "archive", client.RenameOptions{}))
		}, "archive old orders"},
		"deleted": {func(d *deployment) error { return d.DeleteTopic(d.t.Context(), "old") }, "old orders"},
	} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				d.byHand("topics: {old: {}, unused: {}}")
				r := d.resource("Shop", "Topics", "DeleteData")
				r.apply("topics: {orders: {}}")
				update := r.begin(r.with("topics: {orders: {}, old: {delete: true}, unused: {delete: true}}"))
				d.must(update.err)
				d.must(tc.freeName(d))
				d.must(errorOf(d.CreateTopic(t.Context(), "old", client.TopicConfig{})))
				d.send("old")
				update.succeed()
				d.has(tc.want)
			})
		})
	}
}

func TestLaterDeploymentSparesANewTopicOfADeletedName(t *testing.T) {
	const declared = "topics: {orders: {retention-age: 7d, default-ttl: 1d}, old: {delete: true}}"
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.byHand("topics: {old: {}}")
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply("topics: {orders: {retention-age: 30d}}")
		contains(t, r.apply(declared), "default-ttl changes from none to 1d", "the longer retention of the topic orders")
		contains(t, d.snapshot(), `"age":604800`)
		d.has("orders")

		d.byHand("topics: {old: {}}")
		r.extra["Revision"] = "2"
		contains(t, r.apply(declared), "delete: true is ignored", "spillway topic delete old")
		d.has("old orders")
	})
}

func TestDeferredDeletionSparesANewSubscriptionOfTheSameName(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply("topics: {orders: {}}")
		update := r.begin(r.with("topics: {orders: {subscriptions: {s: {delete: true}}}}"))
		d.must(update.err)
		d.byHand("topics: {orders: {subscriptions: {s: {}}}}")
		update.succeed()
		d.has("orders orders/s")
	})
}
