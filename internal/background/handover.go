package background

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"

	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/trigger"
	"github.com/spillway-mq/spillway/internal/lib/notify"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// handoverTopic takes the place of the topic ID in the attempt records of handovers, whose tokens number handoverSlots slots.
	handoverTopic = "handover"
	handoverSlots = 32
	// maxHandoverBytes keeps a slot within meta.MaxRecordBytes after it has been encoded.
	maxHandoverBytes = 256 << 10
	// handoverLifetime is how long a handover waits for a leader. Visits have found its work long before.
	handoverLifetime = 10 * time.Minute
	// handoverPollInterval is how often the leader reads the slots while it cannot rely on signals.
	handoverPollInterval = 2 * time.Second
)

var errHandoverFull = errors.New("no leader has taken the earlier handovers")

// Handover passes the work that only a stopping server knows of to the leader, which would otherwise find it with its next visit of
// each topic, up to a minute later. The work is stored, because a signal cannot reach a leader that is behind a pooler, or has not been elected yet.
// It only says where to look, so it may be duplicated or outdated. All fields are required.
type Handover struct {
	Meta   meta.Store
	IDs    *queue.IDs
	Hub    *notify.Hub
	Waker  *trigger.Waker
	Timers *activity.Timers
	// Announced receives a value when another server may have stored a handover.
	Announced <-chan struct{}
}

// handoverEntry is a trigger's event or, if Due is set, the time at which a topic has a delayed message.
type handoverEntry struct {
	trigger.Event
	Due queue.Millis `json:"due,omitempty"`
}

// Send stores this process's due times and, if its triggers have stopped, their events. It reports whether it may have stored
// any, and keeps those that it could not store for the next call. It makes no store call if there are none.
func (h *Handover) Send(ctx context.Context, triggersStopped bool) (sent bool, _ error) {
	var entries []handoverEntry
	if triggersStopped {
		for _, e := range h.Waker.Dequeue() {
			entries = append(entries, handoverEntry{Event: e})
		}
	}
	for topic, at := range h.Timers.TakeAll() {
		entries = append(entries, handoverEntry{trigger.Event{TopicID: topic}, at})
	}
	if len(entries) == 0 {
		return false, nil
	}
	rest, err := h.store(ctx, entries)
	h.adopt(rest)
	h.Hub.Publish(notify.Hint{Kind: notify.KindHandover})
	return true, err
}

// store writes entries to free slots, and returns those that are left.
func (h *Handover) store(ctx context.Context, entries []handoverEntry) (rest []handoverEntry, _ error) {
	slots, err := h.readSlots(ctx)
	if err != nil {
		return entries, err
	}
	for i, slot := range slots {
		if slot.Record != nil {
			continue
		}
		encoded, n := encodeHandover(entries)
		now := queue.MillisOf(time.Now())
		rec := &record.Attempt{Topic: handoverTopic, Token: strconv.Itoa(i), Created: now, Expires: now.Add(handoverLifetime), Response: encoded}
		_, err := h.Meta.Apply(ctx, meta.Put{Record: rec, If: meta.Absent(), Version: meta.NewVersion(h.IDs)})
		if _, taken := meta.AsConditionFailed(err); taken {
			continue
		}
		if err != nil {
			return entries, err
		}
		entries = entries[n:]
		if len(entries) == 0 {
			return nil, nil
		}
	}
	return entries, errHandoverFull
}

// encodeHandover encodes the first n entries, which fit into one slot.
func encodeHandover(entries []handoverEntry) (encoded []byte, n int) {
	for n = len(entries); ; n = n * maxHandoverBytes / len(encoded) {
		encoded, _ = json.Marshal(entries[:n]) // strings and numbers cannot fail
		if len(encoded) <= maxHandoverBytes {
			return encoded, n
		}
	}
}

// Receive adopts the stored work, and frees its slots.
func (h *Handover) Receive(ctx context.Context) error {
	slots, err := h.readSlots(ctx)
	if err != nil {
		return err
	}
	for _, slot := range slots {
		rec, ok := slot.Record.(*record.Attempt)
		if !ok {
			continue
		}
		var entries []handoverEntry
		if json.Unmarshal(rec.Response, &entries) == nil { // otherwise a visit finds the work
			h.adopt(entries)
		}
		_, err := h.Meta.Apply(ctx, meta.Delete{Key: rec.Key(), If: meta.At(slot.Version), Kind: rec.Kind()})
		if _, changed := meta.AsConditionFailed(err); err != nil && !changed {
			return err
		}
	}
	return nil
}

func (h *Handover) adopt(entries []handoverEntry) {
	for _, e := range entries {
		if e.Due == 0 {
			h.Waker.Enqueue(e.Event)
		} else {
			h.Timers.Set(e.TopicID, e.Due)
		}
	}
}

func (h *Handover) readSlots(ctx context.Context) ([]meta.Item, error) {
	keys := make([]meta.Key, handoverSlots)
	for i := range keys {
		keys[i] = record.AttemptKey(handoverTopic, strconv.Itoa(i))
	}
	return h.Meta.GetAll(ctx, keys)
}

// handoverLoop receives handovers when this process becomes the leader, and whenever there may be another one.
func (w *Worker) handoverLoop(ctx context.Context) {
	var warned time.Time
	for ctx.Err() == nil {
		reliable := w.Handover.Hub.Reliable() // a change of this is announced too
		err := w.Handover.Receive(ctx)
		if err != nil && ctx.Err() == nil && time.Since(warned) >= time.Minute {
			warned = time.Now()
			w.Logger.Warn("take over the work of stopping servers", "error", err)
		}
		var poll <-chan time.Time
		if err != nil || !reliable {
			poll = time.After(handoverPollInterval)
		}
		select {
		case <-ctx.Done():
		case <-w.Handover.Announced:
		case <-poll:
		}
	}
}
