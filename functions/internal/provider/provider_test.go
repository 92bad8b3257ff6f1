package provider_test

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// shop has one of everything.
const shop = `
topics:
  orders:
    retention-age: 7d
    schedules:
      nightly: {cron: "0 3 * * *", zone: Europe/Berlin}
    subscriptions:
      billing:
        max-deliveries: 3
        dead-letter-topic: failed
        start: 1h
        trigger: {function: bill}
      copy:
        trigger: {forward: archive}
  failed: {}
  archive: {}
  jobs:
    subscriptions:
      sqs: {trigger: {function: work}}
queues:
  jobs:
    RedrivePolicy: {deadLetterTargetArn: jobs-failed, maxReceiveCount: 5}
  jobs-failed: {}
links:
  current: {target: orders}
sns-topics:
  events:
    subscriptions:
      jobs: {FilterPolicy: {size: [{numeric: [">", 100]}]}}
`

const (
	wholeShop = "archive current events.sns events.sns/SNS events.sns/SNS! failed jobs jobs-failed jobs-failed/sqs jobs/sqs jobs/sqs! " +
		"orders orders/billing orders/billing! orders/copy orders/copy! orders@nightly"
	shopData = "archive events.sns failed jobs jobs-failed jobs-failed/sqs jobs/sqs orders orders/billing orders/copy"
)

func TestRemovalKeepsMessages(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply(shop)
		d.has(wholeShop)
		contains(t, d.log.String(), `"caller":"arn:aws:cloudformation:eu-west-1:111122223333:stack/Shop/1 Topics"`)
		d.send("orders")

		r.repeat = true
		contains(t, r.remove(), "kept the topic orders: DeleteData is not set", "kept the subscription orders/billing", "kept the queue jobs")
		d.has(shopData)
		sub, err := d.GetSubscription(t.Context(), "orders", "billing")
		if err != nil || sub.Status.Ready != 1 || len(d.claims()) > 0 {
			t.Errorf("subscription %+v, error %v, claims %q", sub, err, d.claims())
		}

		// The data now existed before, so even the opt-in deletes none of it.
		r = d.resource("Shop", "Topics", "DeleteData")
		r.apply(shop)
		d.has(wholeShop)
		contains(t, r.remove(), "kept the subscription orders/billing: it existed before this resource declared it")
		d.has(shopData)
	})
}

func TestDeleteData(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics", "DeleteData")
		r.apply(shop)
		d.send("orders")
		d.send("events.sns")
		if notices := r.remove(); notices != "" || len(d.claims()) > 0 {
			t.Errorf("notices %q, claims %q", notices, d.claims())
		}
		d.has("")
	})
}

// An update deletes only if the properties opt in before and after it, so neither it nor its rollback is a surprise.
func TestUpdateThatChangesTheOptIn(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply("topics: {a: {}, b: {}, c: {}, d: {}}")
		r.extra["DeleteData"] = "true"
		r.apply("topics: {b: {}, c: {}, d: {}}")
		r.apply("topics: {c: {}, d: {}}")
		r.extra["DeleteData"] = "false"
		r.apply("topics: {d: {}}")
		d.has("a c d")
	})
}

func TestUndeliveredMessagesKeepAnSNSSubscription(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply(`sns-topics: {events: {subscriptions: {"https://example.com/hook": {}, jobs: {}}}}
queues: {jobs: {}}`)
		d.send("events.sns")
		d.must(errorOf(d.PauseTopic(t.Context(), "events.sns")))
		contains(t, r.remove(), "kept the sns-subscription events/", "undelivered messages")
		d.has("events.sns events.sns/SNS events.sns/SNS! jobs jobs/sqs")
	})
}

func TestServiceInItsOwnStack(t *testing.T) {
	const billing = `
topics:
  orders:
    existing: true
    subscriptions:
      billing: {max-deliveries: 2, dead-letter-topic: failed, trigger: {function: bill}}
      shared: {}
  failed: {}
sns-topics:
  events: {existing: true, subscriptions: {inbox: {}}}
queues: {inbox: {}}`
	inDeployment(t, func(t *testing.T, d *deployment) {
		owner, service := d.resource("Orders", "Topics", "DeleteData"), d.resource("Billing", "Topics", "DeleteData")
		_, err := service.try(billing)
		contains(t, err, "Declarations.sns-topics: events: is declared as existing, but there is no such sns-topic")
		service.remove()
		d.has("")

		const orders = "topics: {orders: {retention-age: 3d, subscriptions: {shared: {}}}}\nsns-topics: {events: {}}"
		owner.apply(orders)
		service.apply(billing)
		service.remove()
		d.has("events.sns orders orders/shared")

		service.apply(billing)
		contains(t, owner.remove(), "kept the topic orders: it is used by the resource 111122223333/Billing/Topics", "kept the sns-topic events")
		d.has("events.sns events.sns/SNS events.sns/SNS! failed inbox inbox/sqs orders orders/billing orders/billing! orders/shared")
		service.remove()
		d.has("events.sns orders orders/shared")
	})
}

func TestExistingTopicIsNeverDeleted(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		owner, producer := d.resource("Orders", "Topics", "DeleteData"), d.resource("Shop", "Topics", "DeleteData")
		owner.apply("topics: {orders: {}, handed-over: {}}")
		producer.apply("topics: {orders: {existing: true}}")
		owner.apply("topics: {orders: {}, handed-over: {existing: true}}")
		owner.remove()
		producer.remove()
		d.has("handed-over orders")
	})
}

func TestRemovalLeavesWhatOthersHaveMade(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		ctx, r := t.Context(), d.resource("Shop", "Topics", "DeleteData")
		r.apply("topics: {replaced: {subscriptions: {s: {}}}, renamed: {}, dead: {}, plain: {}}\nqueues: {both: {}}")
		d.must(d.DeleteTopic(ctx, "replaced"))
		d.must(errorOf(d.CreateTopic(ctx, "replaced", client.TopicConfig{})))
		d.must(errorOf(d.CreateSubscription(ctx, "replaced", "s", client.SubscriptionConfig{MaxDeliveries: new(1), DeadLetterTopic: new("dead")})))
		d.must(errorOf(d.RenameTopic(ctx, "renamed", "other", client.RenameOptions{LeaveLink: true})))
		d.resource("Other", "Topics").apply("topics: {both: {}}")
		contains(t, r.remove(), "kept the topic dead: it is used by dead_letter_source replaced/s", "kept the queue both")
		d.has("both both/sqs dead other renamed replaced replaced/s")
	})
}

// CloudFormation creates the resource with the new logical ID, and then deletes the old one.
func TestNewLogicalID(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		old, renamed := d.resource("Shop", "Old", "DeleteData"), d.resource("Shop", "New", "DeleteData")
		old.apply(shop)
		renamed.apply(shop)
		old.remove()
		d.has(wholeShop)
		renamed.remove()
		d.has("")
	})
}

func TestTriggerBelongsToOneStack(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		first, second := d.resource("First", "T"), d.resource("Second", "T")
		first.apply("topics: {orders: {subscriptions: {s: {trigger: {function: first}}}}}")
		const wanted = "topics: {new: {}, orders: {subscriptions: {s: {trigger: {function: second}}}}}"
		_, err := second.try(wanted)
		contains(t, err, "the trigger orders/s is declared by another stack, as 111122223333/First/T")
		second.remove()
		d.has("orders orders/s orders/s!")

		d.must(d.DeleteTrigger(t.Context(), "orders", "s"))
		second.apply(wanted)
		first.remove()
		got, err := d.GetTrigger(t.Context(), "orders", "s")
		if err != nil || got.Lambda != "second" {
			t.Errorf("trigger %+v, error %v", got, err)
		}
	})
}

func TestReversedForward(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply("topics: {a: {subscriptions: {s: {trigger: {forward: b}}}}, b: {}}")
		r.apply("topics: {b: {subscriptions: {s: {trigger: {forward: a}}}}, a: {}}")
		d.has("a a/s b b/s b/s!")
	})
}

func TestInvalidDeclarationsChangeNothing(t *testing.T) {
	trigger := func(settings string) string {
		return "topics: {new: {subscriptions: {s: {trigger: {" + settings + "}}}}}"
	}
	for want, declarations := range map[string]any{
		"Declarations.topics.new: retention-age: ":            "topics: {new: {retention-age: soon}}",
		"Declarations.topics.new: retension: unknown setting": map[string]any{"topics": map[string]any{"new": map[string]any{"retension": "1d"}}},
		"Declarations:2: ":                                 "topics:\n\tnew: {}",
		"Declarations: tokens: unknown setting":            "tokens: {admin: {token-env: AWS_SESSION_TOKEN}}",
		"Declarations: trigger-command: unknown setting":   "trigger-command: {x: env}",
		"Declarations: must have entries":                  "spillway.yaml",
		"Declarations: must be a mapping":                  " ",
		"Declarations: must be a mapping, or":              []any{"topics"},
		"secret-env: names a variable":                     trigger(`webhook: "https://example.com", secret-env: AWS_SECRET_ACCESS_KEY`),
		"secret-file: names a file":                        trigger(`webhook: "https://example.com", secret-file: /proc/self/environ`),
		"command: names a command":                         trigger("command: resize"),
		"trigger: function: the server may not invoke it":  trigger("function: denied"),
		"dead-letter-topic":                                "topics: {new: {subscriptions: {s: {max-deliveries: 1, dead-letter-topic: nowhere}}}}",
		"ordering":                                         "topics: {new: {}, orders: {subscriptions: {s: {ordering: key}}}}",
		"odrers: is declared as existing, but there is no": "topics: {new: {}, odrers: {existing: true}}",
		"orders: with existing: true, the topic belongs":   "topics: {orders: {existing: true, retention-age: 1h}}",
		"subscriptions.https://example.com: Raw: unknown":  `sns-topics: {e: {subscriptions: {"https://user:hunter2@example.com/hunter2": {Raw: true}}}}`,
		"sns-topics.e: FilterPolicy: write it as a JSON string": map[string]any{"sns-topics": map[string]any{"e": map[string]any{
			"subscriptions": map[string]any{"q": map[string]any{"FilterPolicy": map[string]any{"size": []any{"100"}}}},
		}}},
	} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			const valid = "topics: {orders: {subscriptions: {s: {trigger: {function: bill}}}}}"
			r := d.resource("Shop", "Topics", "DeleteData")
			r.apply(valid)
			before := fmt.Sprint(d.claims())
			_, err := r.try(declarations)
			contains(t, err, want)
			if strings.Contains(fmt.Sprint(err, d.log.String()), "hunter2") || fmt.Sprint(d.claims()) != before {
				t.Errorf("%s: the error is %v, and the claims are %q", want, err, d.claims())
			}
			d.has("orders orders/s orders/s!")
			r.remove()
			d.has("")
		})
	}
}

func TestInvalidProperties(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		for name, want := range map[string]string{"DeleteDate": "DeleteDate: unknown property", "DeleteData": "DeleteData: must be true or false"} {
			r := d.resource("Shop", "Topics")
			r.extra[name] = "yes"
			_, err := r.try("{}")
			contains(t, err, want)
			r.remove()
		}
	})
}

// CloudFormation passes every scalar of a mapping as a string.
func TestDeclarationsAsMapping(t *testing.T) {
	type m = map[string]any
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.resource("Shop", "Topics").apply(m{
			"topics": m{"007": m{"min-segments": "2", "subscriptions": m{"s": m{"fair": "true", "backoff": []any{"1s", "5"}, "filter": []any{"kind=new"}}}}},
			"queues": m{"jobs": m{"VisibilityTimeout": "120", "RedrivePolicy": m{"deadLetterTargetArn": "dead", "maxReceiveCount": "5"}}, "dead": m{}},
		})
		sub, err := d.GetSubscription(t.Context(), "007", "s")
		d.must(err)
		jobs, err := d.GetSubscription(t.Context(), "jobs", "sqs")
		d.must(err)
		contains(t, fmt.Sprint(*sub.Config.Fair, *sub.Config.Backoff, *jobs.Config.VisibilityTimeout, *jobs.Config.MaxDeliveries), "true [1 5] 120 5")
	})
}

func TestFunctionCheck(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.allowedAt = time.Now().Add(12 * time.Second) // IAM is eventually consistent
		d.resource("Shop", "Checked").apply("topics: {a: {subscriptions: {s: {trigger: {function: late}}}}}")
		d.resource("Shop", "Unchecked", "SkipFunctionCheck").apply("topics: {b: {subscriptions: {s: {trigger: {function: denied}}}}}")
		d.has("a a/s a/s! b b/s b/s!")
	})
}

// IAM allows 275 functions for the triggers of one stack, and each trigger waits for the functions' caches.
func TestManyTriggersFitTheTimeout(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		text := "topics:\n"
		for i := range 275 {
			text += fmt.Sprintf("  t%d: {subscriptions: {s: {trigger: {function: f%[1]d}}}}\n", i)
		}
		r := d.resource("Shop", "Triggers")
		for _, declarations := range []any{text, "topics: {t0: {}}", text, nil} {
			began := time.Now()
			r.apply(declarations)
			if took := time.Since(began); took > time.Minute {
				t.Errorf("an event took %v", took)
			}
		}
	})
}

// CloudFormation handles the resources of a stack, and those of different stacks, at the same time.
func TestConcurrentResources(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		var all []*resource
		for _, name := range []string{"a", "b", "c"} {
			all = append(all, d.resource(name, "T"))
		}
		each := func(declarations func(*resource) any) {
			var running sync.WaitGroup
			for _, r := range all {
				running.Go(func() {
					if _, err := r.try(declarations(r)); err != nil {
						t.Error(err)
					}
				})
			}
			running.Wait()
		}
		each(func(r *resource) any {
			return "topics: {orders: {subscriptions: {" + r.name + ": {trigger: {function: f}}}}}"
		})
		d.has("orders orders/a orders/a! orders/b orders/b! orders/c orders/c!")
		each(func(*resource) any { return nil })
		d.has("orders orders/a orders/b orders/c")
		if left := d.claims(); len(left) > 0 {
			t.Errorf("claims are left: %q", left)
		}
	})
}

func TestProcessStopsAtEveryWrite(t *testing.T) {
	for name, step := range map[string]func(r *resource, n int64) bool{
		"creation is rolled back": func(r *resource, n int64) bool { return r.interrupt(n, shop) },
		"creation is repeated": func(r *resource, n int64) bool {
			finished := r.interrupt(n, shop)
			r.apply(shop)
			r.has(wholeShop)
			return finished
		},
		"deletion is repeated": func(r *resource, n int64) bool {
			r.apply(shop)
			return r.interrupt(n, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			for n, finished := int64(0), false; !finished; n++ {
				inDeployment(t, func(t *testing.T, d *deployment) {
					r := d.resource("Shop", "Topics", "DeleteData")
					finished = step(r, n)
					if notices := r.remove(); d.inventory() != "" || len(d.claims()) > 0 {
						t.Errorf("after %d writes, these are left: %s %q\n%s", n, d.inventory(), d.claims(), notices)
					}
				})
			}
		})
	}
}

func TestOutageIsWaitedOut(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		var ends atomic.Pointer[time.Time]
		store := &stoppingStore{Store: d.deps.Meta, fail: func() error {
			ends.CompareAndSwap(nil, new(time.Now().Add(5*time.Second)))
			if time.Now().Before(*ends.Load()) {
				return &queue.Error{Kind: queue.KindUnavailable, Code: queue.CodeUnavailable}
			}
			return nil
		}}
		store.left.Store(2)
		d.must(errorOf(d.start(store).Handle(t.Context(), d.stack("Shop").event("Create", "Topics", instance{properties: declaring(shop)}))))
		d.has(wholeShop)
	})
}

func TestMissingTable(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		table := dynamometa.New(cloudtest.New(t).Client(), "deleted", dynamometa.Options{})
		s, r := d.stack("Spillway"), instance{properties: declaring(shop)}
		contains(t, errorOf(d.start(table).Handle(t.Context(), s.event("Create", "Triggers", r))), "the table is missing")
		d.must(errorOf(d.start(table).Handle(t.Context(), s.event("Delete", "Triggers", r))))
	})
}
