package redrive

import (
	"bytes"
	"cmp"
	"context"
	"unicode/utf8"

	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/lib/pattern"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// matches reports whether a redrive's filter selects a message. The search comes last, because it may read the body.
func (s *Service) matches(ctx context.Context, f *record.RedriveFilter, msg *reroute.Candidate) (bool, error) {
	matched := msg.Visible >= f.From && (f.Until == 0 || msg.Visible < f.Until) &&
		(f.Reason == "" || f.Reason == reasonOf(msg.Labels)) &&
		hasPattern(msg.Labels, f.Pattern) &&
		(len(f.Key) == 0 || bytes.Equal(f.Key, msg.Key)) &&
		f.Headers.Match(msg.Headers.Get)
	if !matched || f.Search == "" {
		return matched, nil
	}
	return s.LogRead.DeadLetterHasText(ctx, msg.Run(), msg.Key, f.Search)
}

// lacksSelectedSource reports whether a filter selects by source, and the message has none.
func lacksSelectedSource(f *record.RedriveFilter, msg *reroute.Candidate) bool {
	_, hasSource := msg.Labels.Get(queue.HeaderDeadSourceTopic)
	return !hasSource && (f.Headers[queue.HeaderDeadSourceTopic] != nil || f.Headers[queue.HeaderDeadSubscription] != nil)
}

// reasonOf returns the reason of a dead letter, or "" for a message that was produced to the topic directly.
func reasonOf(labels batch.Headers) string {
	reason, _ := labels.Get(queue.HeaderDeadReason)
	return reason
}

// patternOf returns the pattern of a dead letter's reason. A blank reason is its own pattern, because an empty pattern
// would select every message.
func patternOf(labels batch.Headers) string {
	reason := reasonOf(labels)
	return cmp.Or(pattern.Of(reason), reason)
}

// hasPattern reports whether a pattern selects a dead letter. The empty pattern selects all, and a blank one only itself.
func hasPattern(labels batch.Headers, selected string) bool {
	if selected == "" {
		return true
	}
	reason := reasonOf(labels)
	return pattern.Matches(selected, reason) || selected == reason && pattern.Of(reason) == ""
}

func validateFilter(f *record.RedriveFilter) error {
	if f.Until != 0 && f.Until <= f.From {
		return queue.Invalid("filter.until", nil, "must be later than filter.from")
	}
	return cmp.Or(validateText("filter.reason", f.Reason), validateText("filter.pattern", f.Pattern),
		validateText("filter.search", f.Search), f.Headers.Validate("filter.headers"))
}

func validateText(field, text string) error {
	switch {
	case len(text) > record.MaxReasonBytes:
		return queue.Invalid(field, record.MaxReasonBytes, "is longer than %d bytes", record.MaxReasonBytes)
	case !utf8.ValidString(text):
		return queue.Invalid(field, nil, "must be UTF-8")
	}
	return nil
}
