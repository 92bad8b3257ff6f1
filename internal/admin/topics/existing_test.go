package topics

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/settingsample"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// creationTarget creates and updates one topic or subscription with requests in JSON.
type creationTarget struct {
	code           queue.Code
	create, update func(request string) error
	// stored returns the stored record as text.
	stored func() string
}

func decode[T any](t *testing.T, text string) (v T) {
	t.Helper()
	if text != "" {
		succeeds(t, json.Unmarshal([]byte(text), &v))
	}
	return v
}

func encode(t *testing.T, v any) string {
	t.Helper()
	text, err := json.Marshal(v)
	succeeds(t, err)
	return string(text)
}

func succeeds(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newCreationTarget(t *testing.T, kind string) creationTarget {
	f, ctx := newFixture(t), t.Context()
	if kind == "topic" {
		return creationTarget{
			code: queue.CodeTopicExists,
			create: func(request string) error {
				_, _, err := f.CreateFromRequest(ctx, "a", decode[wire.TopicPatch](t, request))
				return err
			},
			update: func(request string) error {
				_, err := f.Update(ctx, "a", decode[wire.TopicPatch](t, request))
				return err
			},
			stored: func() string {
				st, err := f.Status(ctx, "a")
				succeeds(t, err)
				return encode(t, st.Topic)
			},
		}
	}
	for _, name := range []string{"a", "dead", "other"} {
		f.create(t, name, Config{})
	}
	return creationTarget{
		code: queue.CodeSubscriptionExists,
		create: func(text string) error {
			request := decode[wire.SubscriptionConfig](t, text)
			config, err := NewSubscriptionConfig(request)
			succeeds(t, err)
			n := NewSubscription{Name: "s", Config: config, Request: &request}
			if request.Start != nil && request.Start.Word == wire.Latest {
				n.Start.Kind = StartLatest
			}
			_, _, err = f.CreateSubscriptionWith(ctx, "a", n, nil)
			return err
		},
		update: func(request string) error {
			_, err := f.UpdateSubscription(ctx, "a", "s", decode[wire.SubscriptionConfig](t, request))
			return err
		},
		stored: func() string {
			sub, err := f.Subscription(ctx, "a", "s")
			succeeds(t, err)
			return encode(t, sub) + fmt.Sprint(sub.AdvisorySettings)
		},
	}
}

func TestEverySettingIsComparedOnlyIfNamed(t *testing.T) {
	for kind, samples := range map[string]settingsample.Samples{"topic": settingsample.Topic(), "subscription": settingsample.Subscription()} {
		for _, setting := range SettingsOf(kind) {
			t.Run(setting.Name, func(t *testing.T) {
				named := samples.Named(setting.Name)
				if len(named) == 0 {
					t.Fatal("add the setting to tests/support/settingsample")
				}
				sample, changed := named[0], named[0]
				changed.JSON = sample.Other
				tuned, other := append(samples.Named(sample.Needs), sample).Request(), append(samples.Named(sample.Needs), changed).Request()
				target := newCreationTarget(t, kind)
				succeeds(t, target.create(other))
				succeeds(t, target.create(other))
				succeeds(t, target.update(tuned))
				before := target.stored()

				succeeds(t, target.create(tuned))
				err := target.create(other)
				teststore.WantCode(t, err, target.code)
				wantText(t, err, fmt.Sprintf("(%s: %s, not %s)", setting.Name, sample.JSON, sample.Other))
				if err := target.create(`{}`); setting.Name == "filter" {
					wantText(t, err, "(filter: "+sample.JSON+", not {}, the default, which applies because the request omits it)")
				} else {
					succeeds(t, err)
				}
				if after := target.stored(); after != before {
					t.Errorf("creating it again changed\n%s to\n%s", before, after)
				}
			})
		}
	}
}

func TestCreatingWhatExists(t *testing.T) {
	for name, c := range map[string]struct{ kind, existing, request, conflict string }{
		"another part of the retention":  {"topic", `{"retention":{"age":600,"bytes":1000000000}}`, `{"retention":{"age":600}}`, ""},
		"an empty retention":             {"topic", `{"retention":{"age":600}}`, `{"retention":{}}`, "retention.age: 600, not 0"},
		"a default that follows a value": {"topic", `{"compaction":"latest_per_key","tombstone_grace":60}`, `{"compaction":"latest_per_key"}`, ""},
		"another attribute":              {"topic", `{"attributes":{"a":"1","b":"2"}}`, `{"attributes":{"a":"1"}}`, ""},
		"a missing attribute":            {"topic", `{}`, `{"attributes":{"a":""}}`, `attributes.a: unset, not ""`},
		"a value that is rounded":        {"topic", `{"default_ttl":60}`, `{"default_ttl":60.0001}`, ""},
		"several differences": {
			"topic", `{"max_delay":5,"default_ttl":6,"dedup_window":7}`, `{"max_delay":1,"dedup_window":2}`, "max_delay: 5, not 1; dedup_window: 7, not 2",
		},
		"an omitted ordering": {
			"subscription", `{"ordering":"key"}`, `{}`, `ordering: "key", not "none", the default, which applies because the request omits it`,
		},
		"a named ordering":            {"subscription", `{"ordering":"key"}`, `{"ordering":"none"}`, `ordering: "key", not "none"`},
		"an omitted start":            {"subscription", `{"start":"latest"}`, `{}`, ""},
		"a named start":               {"subscription", `{"start":"latest"}`, `{"start":"earliest"}`, `start: "latest", not "earliest"`},
		"an omitted burst":            {"subscription", `{"rate_limit":{"deliveries":10,"burst":50}}`, `{"rate_limit":{"deliveries":10}}`, ""},
		"advisory settings of zero":   {"subscription", `{"max_latency":60,"backoff_jitter":0.5}`, `{"max_latency":0,"backoff_jitter":0}`, ""},
		"another completion topic":    {"subscription", `{"completion_topic":"dead"}`, `{"completion_topic":"other"}`, `completion_topic: "dead", not "other"`},
		"an omitted completion topic": {"subscription", `{"completion_topic":"dead"}`, `{}`, ""},
		"the default latency":         {"subscription", `{}`, `{"max_latency":900}`, ""},
		"dead letters are turned off": {
			"subscription", `{"max_deliveries":3,"dead_letter_topic":"dead"}`, `{"max_deliveries":0}`, "max_deliveries: 3, not 0",
		},
		"a named burst": {
			"subscription", `{"rate_limit":{"deliveries":10,"burst":50}}`, `{"rate_limit":{"deliveries":10,"burst":10}}`,
			`rate_limit: {"deliveries":10,"period":1,"burst":50}, not {"deliveries":10,"period":1,"burst":10}`,
		},
		"a long value": {
			"topic", `{}`, `{"attributes":{"a":"` + strings.Repeat("x", 300) + `"}}`, `attributes.a: unset, not "` + strings.Repeat("x", 199) + "…",
		},
	} {
		t.Run(name, func(t *testing.T) {
			target := newCreationTarget(t, c.kind)
			succeeds(t, target.create(c.existing))
			err := target.create(c.request)
			if c.conflict == "" {
				succeeds(t, err)
				return
			}
			teststore.WantCode(t, err, target.code)
			wantText(t, err, "("+c.conflict+")")
		})
	}
}
