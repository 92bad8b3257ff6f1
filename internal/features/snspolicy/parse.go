package snspolicy

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"slices"
	"strings"
	"time"
	"unicode"
)

const maxRetries, maxDelaySeconds = 100, 3600

// invalid is an error whose text follows "DeliveryPolicy: " in SNS's response.
func invalid(format string, args ...any) error { return fmt.Errorf(format, args...) }

// Parse validates a subscription's policy, which may be empty. raw is its RawMessageDelivery.
func Parse(text string, raw bool) (p Policy, _ error) {
	if err := decode(text, &p); err != nil {
		return p, err
	}
	if !raw && !p.Request.fitsEnvelope() {
		return p, invalid("requestPolicy: If RawMessageDelivery is disabled the Content-Type can only be set to application/json or text/plain.")
	}
	return p, cmp.Or(
		p.Retry.normalize("healthyRetryPolicy"), p.Sickly.normalize("sicklyRetryPolicy"),
		p.Throttle.validate("throttlePolicy"), p.Request.normalize("requestPolicy"),
	)
}

// ParseTopic validates a topic's policy, which may be empty.
func ParseTopic(text string) (t TopicPolicy, _ error) {
	if err := decode(text, &t); err != nil {
		return t, err
	}
	p := t.HTTP
	if !p.Request.fitsEnvelope() {
		return t, invalid("http.defaultRequestPolicy: Content-Type set at the Topic DeliveryPolicy level can only be application/json or text/plain.")
	}
	return t, cmp.Or(
		p.Retry.normalize("http.defaultHealthyRetryPolicy"), p.Sickly.normalize("http.defaultSicklyRetryPolicy"),
		p.Throttle.validate("http.defaultThrottlePolicy"), p.Request.normalize("http.defaultRequestPolicy"),
	)
}

func decode(text string, policy any) error {
	if text == "" {
		return nil
	}
	if err := json.Unmarshal([]byte(text), policy); err != nil {
		if mismatch, ok := errors.AsType[*json.UnmarshalTypeError](err); ok {
			return invalid("%s type mismatch, received a %s", cmp.Or(mismatch.Field, "policy"), mismatch.Value)
		}
		return invalid("Invalid JSON: %v", err)
	}
	strict := json.NewDecoder(strings.NewReader(text))
	strict.DisallowUnknownFields()
	if err := strict.Decode(policy); err != nil {
		return invalid("Unexpected JSON member: %s", strings.Trim(strings.TrimPrefix(err.Error(), "json: unknown field "), `"`))
	}
	return nil
}

func (r *Retry) normalize(path string) error {
	if r == nil {
		return nil
	}
	r.Backoff = cmp.Or(strings.ToLower(r.Backoff), "linear")
	err := cmp.Or(
		checkRange(path+".numRetries", r.Retries, 0, maxRetries),
		checkRange(path+".minDelayTarget", r.MinDelay, 1, maxDelaySeconds),
		checkRange(path+".maxDelayTarget", r.MaxDelay, 1, maxDelaySeconds),
		checkRange(path+".numNoDelayRetries", &r.NoDelayRetries, 0, maxRetries),
		checkRange(path+".numMinDelayRetries", &r.MinDelayRetries, 0, maxRetries),
		checkRange(path+".numMaxDelayRetries", &r.MaxDelayRetries, 0, maxRetries),
	)
	switch {
	case !slices.Contains([]string{"linear", "arithmetic", "geometric", "exponential"}, r.Backoff):
		return invalid("Invalid JSON member value [%s.backoffFunction]: the value [%s] is not a valid backoff function", path, r.Backoff)
	case err != nil:
		return err
	case *r.MinDelay > *r.MaxDelay:
		return invalid("%s.maxDelayTarget must be >= minDelayTarget", path)
	case r.NoDelayRetries+r.MinDelayRetries+r.MaxDelayRetries > *r.Retries:
		return invalid("%s.numRetries must be >= the sum of numNoDelayRetries, numMinDelayRetries and numMaxDelayRetries", path)
	}
	var total time.Duration
	for i := range *r.Retries {
		delay, _ := r.Delay(i + 1)
		total += delay
	}
	if total > maxDelaySeconds*time.Second {
		return invalid("%s: Total policy retry time cannot be greater than %d seconds", path, maxDelaySeconds)
	}
	return nil
}

func checkRange(path string, n *int, lo, hi int) error {
	switch {
	case n == nil:
		return invalid("%s must be specified", path)
	case *n < lo:
		return invalid("%s must be >= %d", path, lo)
	case *n > hi:
		return invalid("%s must be <= %d", path, hi)
	}
	return nil
}

func (t *Throttle) validate(path string) error {
	if t != nil && t.PerSecond != nil && *t.PerSecond < 1 {
		return invalid("%s.maxReceivesPerSecond must be >= 1", path)
	}
	return nil
}

func (r *Request) fitsEnvelope() bool {
	if r == nil || r.ContentType == "" {
		return true
	}
	name, _, _ := mime.ParseMediaType(r.ContentType) // normalize reports an error
	return name == "application/json" || name == "text/plain"
}

func (r *Request) normalize(path string) error {
	if r == nil {
		return nil
	}
	r.ContentType = cmp.Or(r.ContentType, defaultContentType)
	name, _, err := mime.ParseMediaType(r.ContentType)
	if err != nil || !strings.Contains(name, "/") || strings.ContainsFunc(r.ContentType, unicode.IsControl) {
		return invalid("%s.headerContentType is not a valid Content-Type", path)
	}
	return nil
}
