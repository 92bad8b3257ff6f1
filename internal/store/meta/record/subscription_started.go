package record

import (
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// Started returns when the subscription was created or last moved, which may have made old messages due. If that is not
// recorded, it is the time of the last change.
func (s *Subscription) Started() queue.Millis {
	at, err := strconv.ParseInt(s.Advisory.Get(startedTag), 10, 64)
	if err != nil {
		return s.Modified
	}
	return queue.Millis(at)
}

// RecordsStarted reports whether the Started time is stored, rather than derived from Modified.
func (s *Subscription) RecordsStarted() bool { return s.Advisory.Get(startedTag) != "" }

// SetStarted stores the Started time.
func (s *Subscription) SetStarted(at queue.Millis) {
	// A full section stays unchanged, which only delays the report of late messages.
	s.note(startedTag, strconv.FormatInt(int64(at), 10))
}

// WithoutStarted returns a copy without the stored Started time, for comparisons.
func (s *Subscription) WithoutStarted() *Subscription {
	c := *s
	c.Advisory, _ = s.Advisory.With(startedTag, "") // a removal cannot exceed the size limit
	return &c
}
