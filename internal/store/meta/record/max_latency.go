package record

import (
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// maxLatencyTag is the entry of a subscription's or a reader group's advisory section that holds its max_latency, in decimal milliseconds.
const maxLatencyTag AdvisoryTag = 3

// MaxLatency returns how long a message may take from becoming due until it is finished. If the subscription declares
// no such time, the result is queue.DefaultMaxLatency.
func (s *Subscription) MaxLatency() (d time.Duration, declared bool) { return s.Advisory.maxLatency() }

func (a Advisory) maxLatency() (d time.Duration, declared bool) {
	ms, err := strconv.ParseInt(a.Get(maxLatencyTag), 10, 64)
	if err != nil || ms <= 0 {
		return queue.DefaultMaxLatency, false
	}
	return time.Duration(ms) * time.Millisecond, true
}

// SetMaxLatency declares the subscription's max_latency; 0 restores the default. The caller must have checked that the
// format level is at least FormatAdvisory.
func (s *Subscription) SetMaxLatency(d time.Duration) (err error) {
	s.Advisory, err = s.Advisory.withMaxLatency(d)
	return err
}

func (a Advisory) withMaxLatency(d time.Duration) (Advisory, error) {
	var value string
	if d > 0 {
		value = strconv.FormatInt(d.Milliseconds(), 10)
	}
	return a.With(FormatAdvisory, maxLatencyTag, value)
}
