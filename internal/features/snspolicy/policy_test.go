package snspolicy

import (
	"strings"
	"testing"
	"time"
)

func retryPolicy(fields string) string {
	return `{"healthyRetryPolicy":{"minDelayTarget":2,"maxDelayTarget":64,"numRetries":8,` + fields + `}}`
}

func TestInvalidPoliciesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		`{}x`:                                  "Invalid JSON",
		`{"other":1}`:                          "Unexpected JSON member: other",
		`{"healthyRetryPolicy":{}}`:            "healthyRetryPolicy.numRetries must be specified",
		retryPolicy(`"numRetries":"1"`):        "healthyRetryPolicy.numRetries type mismatch",
		retryPolicy(`"numRetries":101`):        "must be <= 100",
		retryPolicy(`"minDelayTarget":65`):     "must be >= minDelayTarget",
		retryPolicy(`"maxDelayTarget":3000`):   "Total policy retry time",
		retryPolicy(`"numNoDelayRetries":9`):   "the sum of",
		retryPolicy(`"backoffFunction":"any"`): "not a valid backoff function",

		`{"throttlePolicy":{"maxReceivesPerSecond":0}}`:          "must be >= 1",
		`{"requestPolicy":{"headerContentType":"text/csv"}}`:     "If RawMessageDelivery is disabled",
		`{"requestPolicy":{"headerContentType":"text/plain\n"}}`: "not a valid Content-Type",
	} {
		if _, err := Parse(text, false); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", text, err, want)
		}
	}
}

func TestTopicCanDisableOverrides(t *testing.T) {
	own, _ := Parse(retryPolicy(`"numRetries":5`), false)
	for disabled, want := range map[string]int{"false": 5, "true": 3} {
		topic, err := ParseTopic(`{"http":{"defaultThrottlePolicy":{"maxReceivesPerSecond":7},"disableSubscriptionOverrides":` + disabled + `}}`)
		if got := own.Effective(topic); err != nil || *got.Retry.Retries != want || *got.Throttle.PerSecond != 7 {
			t.Errorf("disabled %s: got %d retries and %v, want %d", disabled, *got.Retry.Retries, err, want)
		}
	}
}

func FuzzDelaysGrowWithinTheirBounds(f *testing.F) {
	for _, name := range []string{"linear", "arithmetic", "geometric", "EXPONENTIAL"} {
		f.Add(retryPolicy(`"backoffFunction":"` + name + `"`))
	}
	f.Add(retryPolicy(`"numRetries":1`))
	f.Fuzz(func(t *testing.T, text string) {
		p, err := Parse(text, true)
		if err != nil {
			return
		}
		r, previous := p.Effective(TopicPolicy{}).Retry, time.Duration(0)
		for i := range *r.Retries {
			delay, ok := r.Delay(i + 1)
			if !ok || delay < previous || delay.Seconds() > float64(*r.MaxDelay) {
				t.Fatalf("retry %d: %v after %v", i+1, delay, previous)
			}
			previous = delay
		}
	})
}
