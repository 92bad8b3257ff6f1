package schedule

import (
	"errors"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

var errSuspended = errors.New(topics.SuspensionMessage("schedule"))

// outOfScope reports whether the topic was renamed out of the prefixes of the token that set the schedule. It goes by the topic's
// record, since a run may have opened the map without knowing a name.
func outOfScope(m *topics.Map, s *record.Schedule) bool {
	return m.Topic.Name != "" && !s.Scope.Covers(m.Topic.Name)
}

// IsSuspended reports whether a schedule that Get or List has returned skips its occurrences because of its meta.Scope.
func IsSuspended(s *record.Schedule) bool { return s.Error == errSuspended.Error() }

// withSuspension returns a copy of a schedule whose Error shows a rename at once, and not only after the next occurrence.
func withSuspension(m *topics.Map, s *record.Schedule) *record.Schedule {
	shown := *s
	if outOfScope(m, s) {
		shown.Error = errSuspended.Error()
	} else if IsSuspended(s) {
		shown.Error = ""
	}
	return &shown
}
