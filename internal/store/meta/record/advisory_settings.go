package record

import (
	"strconv"
	"time"
)

// AdvisorySettings are the settings of a subscription that a program may safely ignore. The codec stores them in the
// advisory section instead of the body.
type AdvisorySettings struct {
	// BackoffJitter is the largest fraction by which the backoff of a failed message is randomly shortened, 0 to 1.
	BackoffJitter float64 `json:"backoff_jitter"`
	// MaxLatency is how long a message may take from becoming due until it is finished; 0 means the default.
	MaxLatency time.Duration `json:"max_latency"`
}

// settings decodes the settings in a subscription's section. A malformed entry counts as zero.
func (a Advisory) settings() AdvisorySettings {
	return AdvisorySettings{BackoffJitter: a.fraction(backoffJitterTag), MaxLatency: a.duration(maxLatencyTag)}
}

// withSettings returns a subscription's section with the given settings. It rewrites only the entries whose value changes,
// and so preserves one that this program cannot parse.
func (a Advisory) withSettings(s AdvisorySettings) (_ Advisory, err error) {
	old := a.settings()
	if s.BackoffJitter != old.BackoffJitter {
		a, err = a.withNumber(backoffJitterTag, strconv.FormatFloat(s.BackoffJitter, 'g', -1, 64))
	}
	if s.MaxLatency != old.MaxLatency && err == nil {
		a, err = a.withDuration(maxLatencyTag, s.MaxLatency)
	}
	return a, err
}

// withNumber sets an entry, or removes it if the number is zero.
func (a Advisory) withNumber(tag AdvisoryTag, number string) (Advisory, error) {
	if number == "0" || number == "-0" {
		number = ""
	}
	return a.With(tag, number)
}

func (a Advisory) withDuration(tag AdvisoryTag, d time.Duration) (Advisory, error) {
	return a.withNumber(tag, strconv.FormatInt(d.Milliseconds(), 10))
}

func (a Advisory) duration(tag AdvisoryTag) time.Duration {
	if ms, err := strconv.ParseInt(a.Get(tag), 10, 64); err == nil && ms > 0 {
		return time.Duration(ms) * time.Millisecond
	}
	return 0
}

func (a Advisory) fraction(tag AdvisoryTag) float64 {
	if f, err := strconv.ParseFloat(a.Get(tag), 64); err == nil && f > 0 && f <= 1 {
		return f
	}
	return 0
}
