//go:build localstack

package localstack

import (
	"slices"
	"testing"
)

// rateLimits uses up both limits, and then removes them. One token arrives each day, so the counts are exact.
func rateLimits(t *testing.T, d *deployment) {
	const topic = "rate-limits"
	daily := func(burst int) object { return object{"deliveries": 1, "period": 86400, "burst": burst} }
	d.topic(t, topic, object{}, object{"rate_limit": daily(5), "rate_limit_per_key": daily(3), "visibility_timeout": 3600})
	claimAll := func() (keys string) {
		for {
			got := d.claim(t, topic, object{"max_messages": 2, "wait": 1})
			if len(got) == 0 {
				return keys
			}
			for _, m := range got {
				keys += m.Key
			}
		}
	}
	for _, want := range []string{"aaa", "bb"} {
		d.produce(t, topic, slices.Repeat([]object{{"key": want[:1], "body": "x"}}, 4)...)
		if got := claimAll(); got != want {
			t.Errorf("claimed the keys %q, want %q", got, want)
		}
	}
	d.call(t, "PATCH", "/v1/topics/"+topic+"/subscriptions/s", object{"rate_limit": object{}, "rate_limit_per_key": object{}}).into(t, &object{})
	if got := claimAll(); len(got) != 3 {
		t.Errorf("claimed the keys %q without limits, want the remaining 3", got)
	}
}
