package provider_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/spillway-mq/spillway/internal/config/resourceflag"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/settingsample"
)

const (
	queueSettings = `DelaySeconds: 5, MaximumMessageSize: 2048, ReceiveMessageWaitTimeSeconds: 5, VisibilityTimeout: 5, ContentBasedDeduplication: true,
    DeduplicationScope: messageGroup, FifoThroughputLimit: perMessageGroupId, RedriveAllowPolicy: {redrivePermission: denyAll},
    KmsMasterKeyId: alias/aws/sqs, Policy: {Version: "2012-10-17", Statement: []}, RedrivePolicy: {deadLetterTargetArn: dead.fifo, maxReceiveCount: 2}`
	snsTopicSettings = `DisplayName: E, KmsMasterKeyId: alias/aws/sns, SignatureVersion: 2, ContentBasedDeduplication: true,
    DeliveryPolicy: {http: {defaultHealthyRetryPolicy: {numRetries: 1, minDelayTarget: 1, maxDelayTarget: 1}}}`
	snsSubscriptionSettings = `RawMessageDelivery: true, FilterPolicy: {a: {b: [1]}}, FilterPolicyScope: MessageBody, MaxConcurrency: 2,
    RedrivePolicy: {deadLetterTargetArn: dead.fifo}`
)

// topicSettings leaves out the attributes, and the settings that conflict with a retention or a default delay.
func topicSettings() string {
	return settingsample.Topic().Where(func(s settingsample.Sample) bool { return !isConflicting(s) && s.Name != "attributes" }).YAML()
}

func compactionSettings() string {
	return settingsample.Topic().Where(isConflicting).YAML() + ", segments: 2"
}

func isConflicting(s settingsample.Sample) bool {
	return s.Name == "compaction" || s.Needs == "compaction" || s.Name == "delays"
}

func subscriptionSettings() string {
	return settingsample.Subscription().Where(func(s settingsample.Sample) bool { return !s.Fixed }).YAML()
}

func withSettings(s ...any) string {
	return fmt.Sprintf(`{topics: {dead: {}, orders: {%s}, state: {%s}, in: {subscriptions: {s: {%s}}}},
  queues: {dead.fifo: {}, jobs.fifo: {%s}}, sns-topics: {events.fifo: {%s}, news.fifo: {subscriptions: {jobs.fifo: {%s}}}}}`, s...)
}

// settings returns what the APIs show of everything that withSettings declares, one setting in a line.
func (d *deployment) settings() (lines []string) {
	d.t.Helper()
	add := func(name string, config any) {
		text, _ := json.MarshalIndent(config, name+" ", "")
		lines = append(lines, strings.Split(strings.ReplaceAll(string(text), ",\n", "\n"), "\n")...)
	}
	for _, name := range []string{"orders", "state"} {
		topic, err := d.GetTopic(d.t.Context(), name)
		d.must(err)
		add(name, topic.Config)
	}
	for _, name := range []string{"in", snsapi.NativeName("news.fifo")} {
		for sub, err := range d.ListSubscriptions(d.t.Context(), name) {
			d.must(err)
			add(name, []any{sub.Config, sub.SNS})
		}
	}
	for _, query := range []string{
		"Action=GetQueueAttributes&AttributeName.1=All&QueueUrl=jobs.fifo", "Action=GetTopicAttributes&TopicArn=arn:aws:sns:eu-west-1:111122223333:events.fifo",
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(d.t.Context(), http.MethodPost, "/", strings.NewReader(query))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		d.api.ServeHTTP(w, r)
		if w.Code != http.StatusOK {
			d.t.Fatal(w.Body)
		}
		lines = append(lines, regexp.MustCompile(`<(Attribute|entry)>.*?</(Attribute|entry)>`).FindAllString(w.Body.String(), -1)...)
	}
	// As in SNS, the signature version is 1 if it is not shown.
	return slices.DeleteFunc(lines, func(line string) bool {
		return strings.Contains(line, "Timestamp") || strings.Contains(line, "SignatureVersion</key><value>1<")
	})
}

func TestDroppedSettingsReturnToTheirDefaults(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r, plain := d.resource("Shop", "Topics"), withSettings("", "", "", "", "", "")
		r.apply(plain)
		defaults := d.settings()
		r.apply(withSettings(topicSettings(), compactionSettings(), subscriptionSettings(), queueSettings, snsTopicSettings, snsSubscriptionSettings))
		r.apply(plain)
		after := d.settings()
		for _, line := range slices.Concat(defaults, after) {
			if !slices.Contains(defaults, line) || !slices.Contains(after, line) {
				t.Errorf("only before (%t) or after the settings were declared: %s", slices.Contains(defaults, line), line)
			}
		}
	})
}

func TestDroppingDelaysNeverMakesATopicIgnoreThem(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		d.byHand("topics: {jobs: {delays: ignored}}")
		r := d.resource("Shop", "Topics")
		r.apply("topics: {jobs: {delays: allowed}}")
		r.apply("topics: {jobs: {}}")
		topic, err := d.GetTopic(t.Context(), "jobs")
		d.must(err)
		if !topic.Config.DelaysCount() {
			t.Error("the topic ignores delays")
		}
	})
}

func TestCompletionTopicIsFixed(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		const declared = "topics: {ends: {}, other: {}, jobs: {subscriptions: {s: {%s}}}}"
		r := d.resource("Shop", "Topics")
		r.apply(fmt.Sprintf(declared, "completion-topic: ends"))
		_, err := r.try(fmt.Sprintf(declared, "completion-topic: other"))
		contains(t, err, "completion-topic", "cannot be changed")
		r.apply(fmt.Sprintf(declared, "fair: true"))
		sub, err := d.GetSubscription(t.Context(), "jobs", "s")
		d.must(err)
		if got := sub.Config.CompletionTopic; got == nil || *got != "ends" {
			t.Errorf("got the completion topic %v after it was dropped, want ends", got)
		}
	})
}

// A new flag needs a sample, and TestDroppedSettingsReturnToTheirDefaults then demands its value in Setting.Reset.
func TestEveryFlagIsTested(t *testing.T) {
	topic, subscription := pflag.NewFlagSet("", pflag.ContinueOnError), pflag.NewFlagSet("", pflag.ContinueOnError)
	new(resourceflag.Topic).Register(topic, true)
	new(resourceflag.Subscription).Register(subscription)
	for flags, tested := range map[*pflag.FlagSet]string{topic: topicSettings() + " " + compactionSettings(), subscription: subscriptionSettings()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if f.Name != "attribute" && !strings.Contains(" "+tested, " "+f.Name+":") {
				t.Errorf("%s is not tested", f.Name)
			}
		})
	}
}

func TestResetsTouchOnlyWhatWasApplied(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		const valid = "topics: {orders: {}}\nqueues: {jobs: {}}"
		r.apply("topics: {orders: {}}\nqueues: {jobs: {MessageRetentionPeriod: 864000}}")
		d.must(errorOf(d.UpdateTopic(t.Context(), "orders", client.TopicPatch{Retention: &client.Retention{Age: new(3600.0)}})))
		_, err := r.try("topics: {orders: {retention-age: 2h, max-delay: soon}}")
		contains(t, err, "max-delay")
		r.apply(valid)
		// The manual setting stays, and the queue does not return to SQS's four days, which would drop messages.
		for name, want := range map[string]float64{"orders": 3600, "jobs": 14 * 86400} {
			topic, err := d.GetTopic(t.Context(), name)
			d.must(err)
			if *topic.Config.Retention.Age != want {
				t.Errorf("%s keeps messages for %v seconds, want %v", name, *topic.Config.Retention.Age, want)
			}
		}
	})
}

// retention returns a topic's age, bytes and consumed.
func (d *deployment) retention(name string) string {
	d.t.Helper()
	topic, err := d.GetTopic(d.t.Context(), name)
	d.must(err)
	text, err := json.Marshal(topic.Config.Retention)
	d.must(err)
	return string(text)
}

func TestRollbackRestoresRetention(t *testing.T) {
	const shorter = `
topics: {orders: {retention-age: 1h, retention-bytes: 1MB, retention-consumed: 30m}, longer: {retention-age: 9d}}
queues: {jobs: {MessageRetentionPeriod: 3600}}`
	for n, finished := int64(0), false; !finished; n++ {
		inDeployment(t, func(t *testing.T, d *deployment) {
			earlier := d.resource("Earlier", "Topics")
			earlier.apply("topics: {orders: {retention-age: 30d}, longer: {retention-age: 1d}}\nqueues: {jobs: {}}")
			earlier.remove()
			orders, jobs := d.retention("orders"), d.retention("jobs")
			longer := d.retention("longer")
			r := d.resource("Shop", "Topics")
			finished = r.interrupt(n, shorter)
			if finished {
				r.apply(shorter)
				contains(t, d.retention("orders"), `"age":3600`)
			}
			r.remove()
			for name, want := range map[string]string{"orders": orders, "jobs": jobs, "longer": longer} {
				if got := d.retention(name); got != want {
					t.Errorf("after %d writes, the retention of %s is %s, want %s", n, name, got, want)
				}
			}
		})
	}
}

func TestSettingOfTwoStacks(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		first, second := d.resource("First", "T"), d.resource("Second", "T")
		first.apply("topics: {orders: {retention-age: 30d}}")
		_, err := second.try("topics: {new: {}, orders: {retention-age: 1h}}")
		contains(t, err, "another stack declares a different retention-age for the topic orders, as 111122223333/First/T")
		d.has("orders")

		second.apply("topics: {orders: {retention-age: 30d, dedup-window: 1m}}")
		first.apply("topics: {orders: {}}")
		contains(t, d.retention("orders"), `"age":2592000`)
		second.apply("topics: {orders: {retention-age: 20d}}")
		contains(t, d.retention("orders"), `"age":1728000`)
	})
}

// These records are in deployed tables, so every later version must read them.
func TestStoredClaims(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		topic, err := d.CreateTopic(t.Context(), "orders", client.TopicConfig{DedupWindow: new(60.0)})
		d.must(err)
		d.must(errorOf(d.CreateSubscription(t.Context(), "orders", "s", client.SubscriptionConfig{})))
		owned := `"creator":"111122223333/Shop/Topics","topic_id":"` + string(topic.ID) + `"}`
		stored := []string{
			`declared/subscription/orders/s {"kind":"subscription","name":"orders","part":"s","declarers":{"111122223333/Shop/Topics":null},` + owned,
			`declared/topic/orders/ {"kind":"topic","name":"orders","declarers":{"111122223333/Shop/Topics":["dedup-window"]},` + owned,
		}
		for _, line := range stored {
			name, after, _ := strings.Cut(line, " ")
			d.must(errorOf(d.deps.Meta.Apply(t.Context(), meta.Put{Record: &record.Progress{Name: name, After: after}, Version: meta.NewVersion(d.deps.IDs)})))
		}
		r := d.resource("Shop", "Topics", "DeleteData")
		r.resources["Topics"] = instance{"111122223333/Shop/Topics", declaring("topics: {orders: {dedup-window: 1m, subscriptions: {s: {}}}}", "DeleteData")}
		r.apply("topics: {orders: {subscriptions: {s: {}}}}")
		if got := d.snapshot()["topic orders"]; strings.Contains(got, "dedup_window") {
			t.Errorf("the dropped setting was not reset: %s", got)
		}
		claims := d.claims()
		contains(t, claims, `"layers":[{"owner":"111122223333/Shop/Topics"`, `"topic_id":"`+string(topic.ID)+`","created":true,"creator":true`)
		if slices.ContainsFunc(claims, func(claim string) bool { return strings.Contains(claim, `"declarers"`) }) {
			t.Errorf("the claims still have the former fields: %q", claims)
		}
		r.remove()
		d.has("")
	})
}

// A declarer whose update was pending has a suffix, and may be listed without it too.
func TestStoredUpdatingDeclarer(t *testing.T) {
	for _, declarers := range []string{
		`"111122223333/Shop/Topics#updating":["dedup-window"]`,
		`"111122223333/Shop/Topics":null,"111122223333/Shop/Topics#updating":["dedup-window"]`,
	} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {orders: {dedup-window: 1m}}")
			stored := &record.Progress{Name: "declared/topic/orders/", After: `{"kind":"topic","name":"orders","declarers":{` + declarers + `}}`}
			d.must(errorOf(d.deps.Meta.Apply(t.Context(), meta.Put{Record: stored, Version: meta.NewVersion(d.deps.IDs)})))
			r := d.resource("Shop", "Topics")
			r.resources["Topics"] = instance{"111122223333/Shop/Topics", declaring("topics: {orders: {dedup-window: 1m}}")}
			r.apply("topics: {orders: {}}")
			if got := d.snapshot()["topic orders"]; strings.Contains(got, "dedup_window") {
				t.Errorf("with %s, the dropped setting was not reset: %s", declarers, got)
			}
		})
	}
}

func TestStoredRetentionBefore(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Shop", "Topics")
		r.apply("topics: {orders: {retention-age: 1h, retention-bytes: 1MB, retention-consumed: 30m}}")
		stored := &record.Progress{
			Name: "declared/topic/orders/",
			After: `{"kind":"topic","name":"orders","declarers":{"111122223333/Shop/Topics":["retention-age","retention-bytes","retention-consumed"]},` +
				`"retention_before":{"age":86400000000000,"bytes":5000000,"consumed":7200000000000}}`,
		}
		d.must(errorOf(d.deps.Meta.Apply(t.Context(), meta.Put{Record: stored, Version: meta.NewVersion(d.deps.IDs)})))
		r.remove()
		contains(t, d.retention("orders"), `{"age":86400,"bytes":5000000,"consumed":7200}`)
	})
}

// The records of an update that awaits its outcome, with both outcomes.
func TestStoredLayers(t *testing.T) {
	const (
		old  = `{"owner":"111122223333/Shop/Topics","version":"v1","properties":"p1","at":946684800000,"first":true`
		next = `{"owner":"111122223333/Shop/Topics","version":"v2","properties":"p2","at":946684800001,"replaces":"v1","delete_data":true`
	)
	stored := map[string]string{
		"update/111122223333/Shop/Topics/": `{"kind":"update","name":"111122223333/Shop/Topics","layers":[` + next + `}]}`,
		"topic/dropped/":                   `{"kind":"topic","name":"dropped","layers":[` + old + `,"created":true,"creator":true},` + next + `,"role":"drops"}]}`,
		"topic/orders/": `{"kind":"topic","name":"orders","layers":[` + old + `,"role":"refers"},` + next + `,"keys":["attribute","retention-age"],` +
			`"declared":["attribute team","retention-age"],"changes":{"attribute team":{"before":"=red","after":"=blue"}},"deferred":{"retention-age":"3600"}}]}`,
		"trigger/orders/s": `{"kind":"trigger","name":"orders","part":"s","layers":[` + next + `,"declared":["trigger"],` +
			`"found":{"trigger":"{\"function\":\"old\",\"batch_size\":3,\"concurrency\":10,\"timeout\":30000000000,\"max_hops\":16}"}}]}`,
	}
	for deleted, want := range map[string][]string{
		"v1": {"orders orders/s orders/s!", `"age":3600`, `"team":"blue"`, `"function":"new"`},
		"v2": {"dropped orders orders/s orders/s!", `"team":"red"`, `"function":"old","batch_size":3`},
	} {
		inDeployment(t, func(t *testing.T, d *deployment) {
			d.byHand("topics: {dropped: {}, orders: {attribute: team=blue, subscriptions: {s: {trigger: {function: new}}}}}")
			for name, after := range stored {
				put := meta.Put{Record: &record.Progress{Name: "declared/" + name, After: after}, Version: meta.NewVersion(d.deps.IDs)}
				d.must(errorOf(d.deps.Meta.Apply(t.Context(), put)))
			}
			d.stack("Shop").mustDeliver("Delete", "Topics", instance{physicalID: deleted}, nil)
			d.has(want[0])
			contains(t, d.snapshot(), want[1:]...)
		})
	}
}
