//go:build clients

package cdklibrary_test

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/pkg/client"
)

// apply applies the declarations of resources, in order, to an empty deployment in memory, as the provider does first.
func apply(t *testing.T, texts ...string) (*client.Client, error) {
	t.Helper()
	var all reconcile.Declarations
	for _, text := range texts {
		declared, err := reconcile.ReadInline("Declarations", text, reconcile.Account{NoGuards: true}, nil)
		if err != nil {
			return nil, err
		}
		all = append(all, declared...)
	}
	return all.Preview(t.Context(), dryrun.NoRecords(), reconcile.Options{})
}

// TestEverySettingTakesEffect compares the library's declarations with the same in the notation of the manual.
func TestEverySettingTakesEffect(t *testing.T) {
	t.Parallel()
	const manual = `
topics:
  failed: {}
  results: {}
  ends: {}
  unlimited: {retention-age: forever, retention-bytes: 0}
  latest: {compaction: latest_per_key, tombstone-grace: 2h, compact-unread: true}
  orders:
    retention-age: 4d
    retention-bytes: 5GiB
    retention-consumed: 3h
    max-backlog-bytes: 2GiB
    max-message-bytes: 64KiB
    delays: allowed
    default-delay: 1500ms
    max-delay: 2h
    default-ttl: 2d
    dedup-window: 5m
    partition-key: $.customer
    min-segments: 2
    max-segments: 8
    target-messages: 500
    target-bytes: 1MiB
    files: parquet
    attribute: {team: 'the "shop"'}
    subscriptions:
      billing:
        max-deliveries: 5
        dead-letter-topic: failed
        visibility-timeout: 2m
        backoff: 500ms,1m
        backoff-jitter: 0.25
        max-latency: 1h
        filter: [kind=new, size=1..5]
        result-topic: results
        result-lookup: 1d
        start: latest
        completion-topic: ends
        fair: true
        max-in-flight: 100
        max-in-flight-per-key: 2
        rate-limit: 100/s
        rate-burst: 200
        rate-limit-per-key: 5/10s
        rate-burst-per-key: 7
        trigger: {function: &function "arn:aws:lambda:eu-west-1:111122223333:function:bill", batch: 50, window: 2s, concurrency: 3, call-timeout: 45s, max-hops: 4}
      encode:
        ordering: key
        trigger: {function: *function, mode: async, job-timeout: 2h}
job-queues:
  videos: {max-in-flight-per-key: 2, fair: false, result-lookup: 1d, dedup-window: 1h, backoff: "", trigger: {function: *function}}
`
	var library []string
	runScript(t, "print-every-setting.js", nil, &library)
	if got, want := configsAfter(t, library...), configsAfter(t, manual); got != want {
		t.Errorf("the library's declarations result in\n%s\nwant\n%s", got, want)
	}
}

func configsAfter(t *testing.T, declarations ...string) string {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("%v\n%s", err, declarations)
		}
	}
	c, err := apply(t, declarations...)
	check(err)
	configs := map[string]any{}
	for _, name := range []string{"unlimited", "latest", "orders"} {
		topic, err := c.GetTopic(t.Context(), name)
		check(err)
		configs[name] = topic.Config
	}
	videos, err := c.GetTopic(t.Context(), "videos")
	check(err)
	configs["videos"] = videos.Config.DedupWindow // its attributes have a random ID
	for name, topic := range map[string]string{"billing": "orders", "encode": "orders", "workers": "videos"} {
		subscription, err := c.GetSubscription(t.Context(), topic, name)
		check(err)
		trigger, err := c.GetTrigger(t.Context(), topic, name)
		check(err)
		configs[name], configs[name+" trigger"] = subscription.Config, trigger.TriggerConfig
	}
	text, err := json.Marshal(configs)
	check(err)
	return string(text)
}

// TestSynthesisRefusesWhatTheProviderRefuses covers the rules that the library repeats. Durations are in seconds.
func TestSynthesisRefusesWhatTheProviderRefuses(t *testing.T) {
	t.Parallel()
	type settings map[string]any
	type candidate struct {
		Name                  string
		Subscription, Trigger settings
	}
	var cases []candidate
	for _, name := range []string{"a", "A_b-1.c", "", ".a", "a.", "a..b", "a b", "a/b", "a*", "ä", "a\n", strings.Repeat("a", 200), strings.Repeat("a", 201)} {
		cases = append(cases, candidate{name, settings{}, settings{}})
	}
	for _, s := range []settings{
		{"max-deliveries": 3},
		{"max-deliveries": 0},
		{"dead-letter-topic": "other"},
		{"max-deliveries": 3, "dead-letter-topic": "other"},
		{"max-deliveries": 3, "dead-letter-topic": "orders"},
		{"result-topic": "orders"},
		{"completion-topic": "orders"},
		{"result-lookup": 60},
		{"result-lookup": 0},
		{"result-topic": "other"},
		{"rate-burst": 2},
		{"rate-burst-per-key": 2},
	} {
		cases = append(cases, candidate{"billing", s, settings{}})
	}
	for key, values := range map[string][]int{
		"batch": {-1, 1, 2, 10_000, 10_001}, "window": {0, 300, 301}, "concurrency": {-1, 1000, 1001, 20_000, 20_001},
		"call-timeout": {1, 840, 841}, "job-timeout": {4, 5, 43_200, 43_201}, "max-hops": {-1, 1000, 1001},
	} {
		for _, value := range values {
			async := settings{"mode": "async", "job-timeout": 60}
			async[key] = value
			cases = append(cases, candidate{"billing", settings{}, settings{key: value}}, candidate{"billing", settings{}, async})
		}
	}
	var refusals []string
	runScript(t, "print-refusals.js", cases, &refusals)

	for i, c := range cases {
		c.Trigger["function"], c.Subscription["trigger"] = "bill", c.Trigger
		text, err := json.Marshal(settings{"topics": settings{"other": settings{}, "orders": settings{"subscriptions": settings{c.Name: c.Subscription}}}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := apply(t, string(text)); (err != nil) != (refusals[i] != "") {
			t.Errorf("%s: the provider's error is %v, and the library's %q", text, err, refusals[i])
		}
	}
}
