package cli

import (
	"strings"
	"testing"
)

const (
	cannedTopic = `{"name":"t","id":"0000000000000001","state":"open","messages":{"stored":7,"bytes":70},"segments":{"open":1},
		"held_by":[{"reason":"no_retention"}],
		"scaling":{"target_messages_per_second":200000},"config":{"default_ttl":60,"max_delay":900,"files":"none","compaction":"none"}}`
	retryingSubscription = `{"name":"a","topic":"t","config":{"ordering":"none","visibility_timeout":30,"max_deliveries":5},
		"status":{"delayed":1,"oldest_age":61.5,"problems":[{"code":"backoff","severity":"info","cause":"A message waits."}]}}`
	stuckSubscription = `{"name":"b","topic":"t","status":{"ready":7,"problems":[
		{"code":"dead_letters","severity":"warning","cause":"Some failed."},
		{"code":"no_consumer","severity":"error","cause":"Nobody claims.","action":"Start a worker."}]}}`
)

func TestTopicStatusLeadsWithProblemsAndCounts(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{
		"/v1/topics/t":                 {cannedTopic},
		"/v1/topics/t/subscriptions":   {`{"subscriptions":[{"name":"a","topic":"t"},{"name":"b","topic":"t"}]}`},
		"/v1/topics/t/subscriptions/a": {retryingSubscription},
		"/v1/topics/t/subscriptions/b": {stuckSubscription},
	})
	stdout, _ := mustRun(t, endpoint, "status t")
	wantLines(t, stdout,
		"ERROR: no_consumer in subscription b", "cause Nobody claims.", "what to do Start a worker.", "more spillway status t b", "",
		"WARNING: dead_letters in subscription b", "cause Some failed.", "more spillway status t b", "",
		"INFO: backoff in subscription a", "cause A message waits.", "more spillway status t a", "",
		"subscription a 0 ready, 0 in flight, 1 waiting for a retry; oldest 1m1s",
		"subscription b 7 ready, 0 in flight, 0 waiting for a retry", "",
		"topic t", "messages 7 stored, 0 delayed, 70 B", "default ttl 1m0s", "retention forever", "all settings spillway topic show t")

	stdout, _ = mustRun(t, endpoint, "topic show t")
	for _, detail := range []string{"0000000000000001", "200,000 messages/s", "max delay", "partition key", "old data held by"} {
		if !strings.Contains(stdout, detail) {
			t.Errorf("topic show does not print %q:\n%s", detail, stdout)
		}
	}
}

func TestSubscriptionStatusPutsCountsBeforeSettings(t *testing.T) {
	endpoint := cannedServer(t, map[string][]string{"/v1/topics/t/subscriptions/a": {retryingSubscription}})
	stdout, _ := mustRun(t, endpoint, "status t a")
	wantLines(t, stdout, "INFO: backoff", "cause A message waits.", "", "last claim none recorded", "",
		"subscription a", "topic t", "messages 0 ready, 0 in flight, 1 waiting for a retry", "oldest 1m1.5s",
		"visibility timeout 30s", "max deliveries 5", "all settings spillway subscription show t a")
}
