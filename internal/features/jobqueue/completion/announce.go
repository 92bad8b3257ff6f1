package completion

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	maxAttempts = 5
	// requestTimeout limits how long an announcement delays the request that has noticed the end.
	requestTimeout = 5 * time.Second
)

// errBlocked means that the completion topic accepts no messages. The diagnosis says why.
var errBlocked = errors.New("the completion topic accepts no messages")

// Announcement returns a round in the form of the API.
func Announcement(topic, subscription string, r record.Round) wire.Completion {
	return wire.Completion{
		Topic: topic, Subscription: subscription, Round: r.Number, Jobs: r.Totals.Sum(), Totals: wire.Totals(r.Totals), AnnouncedAt: wire.Time(r.Announced),
	}
}

// OnEnd attempts the announcement for a claim that has found the end. After a failure, Visit makes it.
func (s *Service) OnEnd(ctx context.Context, m *catalog.Map, sub *record.Subscription) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	_, err := s.announce(ctx, m, sub)
	s.logFailure(ctx, m, sub, err)
}

func (s *Service) logFailure(ctx context.Context, m *catalog.Map, sub *record.Subscription, err error) {
	if err != nil && !errors.Is(err, errBlocked) && ctx.Err() == nil {
		s.Logger.LogAttrs(ctx, slog.LevelWarn, "the end of a subscription was not announced; retrying later",
			slog.String("topic", m.Name), slog.String("subscription", sub.Name), slog.Any("error", err))
	}
}

// announce announces the end that ended has reached, unless that has been done or the subscription has been moved since. It returns
// the stored round, which is zero after an error or if the subscription is gone.
func (s *Service) announce(ctx context.Context, m *catalog.Map, ended *record.Subscription) (round record.Round, err error) {
	unlock, err := s.announcing.Lock(ctx, ended.ID)
	if err != nil {
		return round, meta.Canceled(ctx, "announce")
	}
	defer unlock()
	for range maxAttempts { // each attempt reads whether the previous one has taken effect
		round, err = s.attempt(ctx, m, ended)
		if _, conflict := meta.AsConditionFailed(err); !conflict && !queue.Is(err, queue.KindOutcomeUnknown) {
			return round, err
		}
	}
	if !queue.Is(err, queue.KindOutcomeUnknown) {
		err = catalog.ContentionError("announce", ended.Name)
	}
	return round, err
}

func (s *Service) attempt(ctx context.Context, m *catalog.Map, ended *record.Subscription) (none record.Round, _ error) {
	sub, version, err := meta.Fetch[*record.Subscription](ctx, s.Meta, ended.Key())
	switch {
	case queue.Is(err, queue.KindNotFound):
		return none, nil
	case err != nil:
		return none, err
	case sub.ID != ended.ID || !sub.AwaitsAnnouncement():
		return sub.Round, nil
	}
	target, err := s.Catalog.OpenReference(ctx, m, sub, record.RoleCompletion)
	if err != nil {
		return none, blockedIfRefused(err)
	}
	if target.Topic.SealedOrFenced() {
		return none, errBlocked
	}
	// The caller's map may be older than the seal, and lack segments.
	if m, err = s.Catalog.OpenID(ctx, m.Name, m.ID()); err != nil {
		return none, err
	}
	next := *sub
	if next.Round.Totals, err = s.totals(ctx, m, sub, &backlog.Status{End: true}); err != nil {
		return none, err
	}
	next.Round.Announced = s.Clock.Millis()
	body, err := json.Marshal(Announcement(m.Name, sub.Name, next.Round))
	if err != nil {
		return none, err
	}
	prepared, err := s.Produce.Prepare(target, produce.Message{
		Key: []byte(m.Name), Body: body, Headers: map[string]string{queue.HeaderContentType: "application/json"},
		Overhead: len(body), // a small max_message_bytes must not block it for ever
	})
	if err != nil {
		return none, blockedIfRefused(err)
	}
	prepared.Copies, prepared.DeadLetters = true, true // nobody could retry it, so it passes the limits as a dead letter does
	defer s.Catalog.Invalidate(m.Name)
	if _, err := prepared.Commit(ctx, meta.Put{Record: &next, If: meta.At(version), Version: meta.NewVersion(s.IDs)}); err != nil {
		return none, blockedIfRefused(err)
	}
	return next.Round, nil
}

// blockedIfRefused replaces an error with which a completion topic refuses all messages by errBlocked.
func blockedIfRefused(err error) error {
	if _, conflict := meta.AsConditionFailed(err); conflict {
		return err
	}
	if queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindSealed) || queue.Is(err, queue.KindFenced) {
		return errBlocked
	}
	return err
}
