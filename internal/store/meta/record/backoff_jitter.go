package record

import "strconv"

// backoffJitterTag is the entry of a subscription's advisory section that holds its backoff_jitter, as a decimal fraction.
const backoffJitterTag AdvisoryTag = 5

// BackoffJitter returns the largest fraction by which the backoff of a failed message is randomly shortened, 0 to 1.
func (s *Subscription) BackoffJitter() float64 {
	if jitter, err := strconv.ParseFloat(s.Advisory.Get(backoffJitterTag), 64); err == nil && jitter > 0 && jitter <= 1 {
		return jitter
	}
	return 0
}

// SetBackoffJitter sets the subscription's backoff_jitter. Unless that is 0, the caller must have checked that the format level
// is at least FormatAdvisory.
func (s *Subscription) SetBackoffJitter(jitter float64) (err error) {
	var value string
	if jitter > 0 {
		value = strconv.FormatFloat(jitter, 'g', -1, 64)
	}
	s.Advisory, err = s.Advisory.With(FormatAdvisory, backoffJitterTag, value)
	return err
}
