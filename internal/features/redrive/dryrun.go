package redrive

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/features/reroute"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A page of a dry run ends with the step that reaches one of these limits.
const (
	dryRunMessages = 10_000
	dryRunTime     = 5 * time.Second
)

// Effect is one page of a dry run. The record has its counts.
type Effect struct {
	*record.Redrive
	// Next is the cursor of the next page, or "" after the last.
	Next string
	// UpTo is the end of what is counted, for the next pages and for StartUpTo. It is empty for a filter with IDs.
	UpTo string
}

// DryRun runs the steps of a redrive without committing them. upTo and cursor are those of the previous page, if there is
// one. Errors are as for StartUpTo, but a running redrive is no conflict.
func (s *Service) DryRun(ctx context.Context, topic string, cfg record.RedriveConfig, upTo, cursor string) (Effect, error) {
	m, r, err := s.newRecord(ctx, topic, cfg)
	if err != nil {
		return Effect{}, err
	}
	if err := resumeAt(r, cursor); err != nil {
		return Effect{}, err
	}
	sub, err := chooseSource(m, cfg.Subscription)
	if err == nil && upTo == "" && r.Filter.IDs == nil {
		upTo, err = s.currentLimit(ctx, m, sub)
	}
	if err == nil && upTo != "" {
		err = applyLimit(r, sub, upTo)
	}
	if err != nil {
		return Effect{}, err
	}
	if sub == nil { // Start would create it
		sub = &record.Subscription{Topic: m.ID(), ID: s.IDs.Subscription(), Name: DefaultSubscription}
	}
	mv := &mover{Service: s, request: r.Request(), record: r, dryRun: true}
	for {
		more, err := mv.moveFrom(ctx, r, reroute.Request{Topic: m, Subscription: sub})
		if cause, ok := errors.AsType[*permanentError](err); ok { // the destination has just changed
			return Effect{}, queue.Invalid("to", nil, "%s", r.Scope.RedactText(cause.text))
		}
		if err != nil || !more {
			return Effect{r, "", upTo}, err
		}
		pageFull := r.Examined() >= dryRunMessages || s.Clock.Millis().Sub(r.Created) >= dryRunTime
		if pageFull && r.Filter.IDs == nil { // a list of IDs is short
			return Effect{r, queue.MessageID{Segment: r.Segment, Offset: r.Offset}.String() + ":" + r.After, upTo}, nil
		}
	}
}

// resumeAt gives a redrive the position in a cursor that DryRun has returned.
func resumeAt(r *record.Redrive, cursor string) error {
	if cursor == "" {
		return nil
	}
	text, after, found := strings.Cut(cursor, ":")
	printable := !strings.ContainsFunc(after, func(c rune) bool { return c <= ' ' || c > '~' }) // it becomes part of a key
	id, err := queue.ParseMessageID(text)
	if err != nil || !found || !printable {
		return queue.Invalid("cursor", nil, "is not a cursor returned by a dry run")
	}
	r.After, r.Segment, r.Offset = after, id.Segment, id.Offset
	return nil
}
