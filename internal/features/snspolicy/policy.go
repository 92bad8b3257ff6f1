// Package snspolicy validates and applies the DeliveryPolicy attribute of SNS topics and subscriptions, which controls
// the retries, the rate and the content type of HTTP deliveries.
//
// Invariant: the retries of a valid policy wait for at most an hour in total.
//
// Filter policies are the job of internal/transport/snsfilter.
package snspolicy

import (
	"cmp"
	"math"
	"time"
)

// Policy is a subscription's DeliveryPolicy. It marshals to the form in which SNS returns an effective policy.
type Policy struct {
	Retry *Retry `json:"healthyRetryPolicy"`
	// Sickly and Guaranteed are deprecated and have no effect.
	Sickly     *Retry    `json:"sicklyRetryPolicy"`
	Throttle   *Throttle `json:"throttlePolicy"`
	Request    *Request  `json:"requestPolicy"`
	Guaranteed bool      `json:"guaranteed"`
}

// TopicPolicy is a topic's DeliveryPolicy. It marshals to the form in which SNS returns an effective policy.
type TopicPolicy struct {
	HTTP struct {
		Retry            *Retry    `json:"defaultHealthyRetryPolicy,omitempty"`
		Sickly           *Retry    `json:"defaultSicklyRetryPolicy,omitempty"`
		DisableOverrides bool      `json:"disableSubscriptionOverrides"`
		Throttle         *Throttle `json:"defaultThrottlePolicy,omitempty"`
		Request          *Request  `json:"defaultRequestPolicy,omitempty"`
	} `json:"http"`
}

// Retry describes the retries of one message. Delays are in seconds. In a valid policy no pointer is nil.
type Retry struct {
	MinDelay        *int   `json:"minDelayTarget"`
	MaxDelay        *int   `json:"maxDelayTarget"`
	Retries         *int   `json:"numRetries"`
	MaxDelayRetries int    `json:"numMaxDelayRetries"`
	NoDelayRetries  int    `json:"numNoDelayRetries"`
	MinDelayRetries int    `json:"numMinDelayRetries"`
	Backoff         string `json:"backoffFunction"`
}

// Throttle limits the rate of requests, unless PerSecond is nil.
type Throttle struct {
	PerSecond *int `json:"maxReceivesPerSecond"`
}

// Rate returns the allowed requests per second, or 0 if there is no limit. t may be nil.
func (t *Throttle) Rate() int {
	if t == nil || t.PerSecond == nil {
		return 0
	}
	return *t.PerSecond
}

// Request describes the requests to an endpoint.
type Request struct {
	ContentType string `json:"headerContentType"`
}

const defaultContentType = "text/plain; charset=UTF-8"

// WithDefaults returns a topic's EffectiveDeliveryPolicy.
func (t TopicPolicy) WithDefaults() TopicPolicy {
	t.HTTP.Retry = cmp.Or(t.HTTP.Retry, &Retry{MinDelay: new(20), MaxDelay: new(20), Retries: new(3), Backoff: "linear"})
	t.HTTP.Request = cmp.Or(t.HTTP.Request, &Request{defaultContentType})
	return t
}

// Effective returns a subscription's EffectiveDeliveryPolicy, whose Retry and Request are not nil.
func (p Policy) Effective(topic TopicPolicy) Policy {
	defaults := topic.WithDefaults().HTTP
	if defaults.DisableOverrides {
		p = Policy{}
	}
	p.Retry = cmp.Or(p.Retry, defaults.Retry)
	p.Throttle = cmp.Or(p.Throttle, defaults.Throttle)
	p.Request = cmp.Or(p.Request, defaults.Request)
	return p
}

// Delay returns how long to wait after a failed attempt, counted from 1, or false if no retry is left. The four phases
// have no delay, the minimum delay, a growing delay and the maximum delay.
func (r *Retry) Delay(attempt int) (_ time.Duration, retry bool) {
	step := attempt - 1 - r.NoDelayRetries - r.MinDelayRetries
	steps := *r.Retries - r.NoDelayRetries - r.MinDelayRetries - r.MaxDelayRetries
	seconds := float64(*r.MinDelay)
	switch {
	case attempt > *r.Retries:
		return 0, false
	case attempt <= r.NoDelayRetries:
		return 0, true
	case step >= steps:
		seconds = float64(*r.MaxDelay)
	case step > 0:
		seconds = r.interpolate(float64(step) / float64(steps-1))
	}
	return time.Duration(math.Round(seconds)) * time.Second, true
}

// interpolate returns the delay at a fraction of the growing phase. AWS publishes only a chart of its curves.
func (r *Retry) interpolate(fraction float64) float64 {
	lo, hi := float64(*r.MinDelay), float64(*r.MaxDelay)
	switch r.Backoff {
	case "arithmetic":
		fraction *= (7*fraction + 1) / 8
	case "geometric":
		fraction *= fraction
	case "exponential":
		return lo * math.Pow(hi/lo, fraction)
	}
	return lo + (hi-lo)*fraction
}
