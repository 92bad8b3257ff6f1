package load

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The reasons why an import cannot be resumed.
const (
	reasonTruncated = "the topic was purged or truncated"
	reasonRestored  = "the topic seems to be restored from an earlier backup"
	reasonDelayed   = "its delayed messages were purged or cancelled, or the topic was restored from an earlier backup"
)

// Verify returns a KindExists error if a purge, truncation or restore has removed messages that earlier runs stored.
// Messages that expired or were dropped by retention are not an error: an uninterrupted import would have lost them
// too.
func (j *Journal) Verify(ctx context.Context, c *client.Client, t *client.Topic) error {
	if !j.Continued {
		return nil
	}
	reason, err := j.verifyMessages(ctx, c, t)
	if j.Stored.Since == 0 || queue.Is(err, queue.KindDenied) { // the journal of an earlier version, or a token that cannot read
		reason, err = j.verifyCounts(t), nil
	}
	if err != nil || reason == "" {
		return err
	}
	return &queue.Error{
		Op: "import", Kind: queue.KindExists,
		Message: fmt.Sprintf("topic %s no longer has all messages that were imported before: %s; --restart imports everything again", t.Name, reason),
	}
}

// verifyMessages looks up the messages recorded in the journal. If any are missing, it returns the reason.
func (j *Journal) verifyMessages(ctx context.Context, c *client.Client, t *client.Topic) (reason string, err error) {
	if len(j.Stored.Segments) > 0 {
		if reason, err = j.verifySegments(ctx, c, t); reason != "" || err != nil {
			return reason, err
		}
	}
	// A message that is about to become visible may already have been promoted.
	if j.Stored.Delayed == "" || time.Until(j.Stored.DelayedUntil.Time()) < time.Minute {
		return "", nil
	}
	_, err = c.GetDelayed(ctx, t.Name, j.Stored.Delayed)
	if queue.Is(err, queue.KindNotFound) {
		return reasonDelayed, nil
	}
	return "", err
}

func (j *Journal) verifySegments(ctx context.Context, c *client.Client, t *client.Topic) (reason string, err error) {
	segments := make(map[queue.SegmentID]client.Segment)
	for s, err := range c.Segments(ctx, t.Name) {
		if err != nil {
			return "", err
		}
		segments[s.ID] = *s
	}
	truncated := truncatedSince(t, j.Stored.Since)
	dropped := slices.ContainsFunc(t.Dropped, func(d wire.Dropped) bool { return d.LastAt.Millis() >= j.Stored.Since })
	for id, stored := range j.Stored.Segments {
		s, exists := segments[id]
		switch {
		case truncated && (!exists || s.FirstOffset > stored.First):
			return reasonTruncated, nil
		case !exists && dropped: // retention removes sealed segments that it has emptied
			continue
		case !exists, s.NextOffset <= stored.Last:
			return reasonRestored, nil
		}
		last, err := c.GetMessage(ctx, t.Name, queue.MessageID{Segment: id, Offset: stored.Last})
		switch {
		case queue.Is(err, queue.KindNotFound): // expired, compacted or dropped by retention
		case err != nil:
			return "", err
		case queue.MillisOf(last.Created) != stored.LastCreated:
			return reasonRestored, nil
		}
	}
	return "", nil
}

// verifyCounts uses only the topic's totals, so it misses a loss if other messages have taken the place of the lost
// ones.
func (j *Journal) verifyCounts(t *client.Topic) (reason string) {
	since := min(queue.MillisOf(j.Began), queue.MillisOf(j.saved))
	imported := j.Read - j.Failed - j.Duplicates
	held := t.Messages.Stored + t.Messages.Delayed
	switch {
	case truncatedSince(t, since) && held < max(imported, 1): // the first step may be stored although the journal says 0
		return reasonTruncated
	case imported > 0 && held == 0 && len(t.Dropped) == 0:
		return reasonRestored
	}
	return ""
}

func truncatedSince(t *client.Topic, since queue.Millis) bool {
	return slices.ContainsFunc(t.Dropped, func(d wire.Dropped) bool { return d.Reason == "truncated" && d.LastAt.Millis() >= since })
}
