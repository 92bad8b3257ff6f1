package compat

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// activityIndex stores entries that writers and the leader have written, and the progress of a repair scan that is complete.
func (s *scenario) activityIndex() {
	// The jobs only keep their entries, because the scenario has left their work for later versions.
	due := func(context.Context) (queue.Millis, error) { return queue.MillisOf(s.now()), nil }
	options := maintenance.Options{Tasks: map[queue.TopicID]maintenance.Task{activity.Schedules: due, activity.Requests: due}}
	// A pass completes the index only some minutes after the first one. Advancing the node's clock would age the other data.
	for _, ago := range []time.Duration{5 * time.Minute, 0} {
		clock := func() time.Time { return s.now().Add(-ago) }
		leader := system.New(system.Deps{Meta: s.records, Blob: s.objects, Clock: clock, Profile: system.Profile{ActivityIndex: true}})
		_, err := leader.Maintenance.Run(s.t.Context(), options)
		must(s.t, err)
	}
	s.do("PUT /v1/topics/active", "")
	writer := system.New(system.Deps{Meta: s.records, Blob: s.objects, Clock: s.now, Profile: system.Profile{ActivityIndex: true}})
	_, err := writer.Produce.Produce(s.t.Context(), produce.Request{Topic: "active", Messages: []produce.Message{{Body: []byte("recorded")}}})
	must(s.t, err)
	if entries := s.readActivity(s.t); entries["active"] == nil || entries["later"] == nil {
		s.t.Errorf("got the entries %v, want one from a writer and one from the scan", entries)
	}
}

// readActivity returns the entries of the activity index, by the name of their topic or their reserved subject.
func (n *node) readActivity(t *testing.T) map[string]any {
	t.Helper()
	index, err := n.system.Activity.Read(t.Context())
	must(t, err)
	entries := make(map[string]any)
	for subject, e := range index {
		name := e.Name
		if name == "" {
			name = string(subject)
		}
		entries[name] = map[string]any{"due": e.Due.String(), "since": e.Since.String(), "until": e.Until.String(), "invalid": e.Invalid}
	}
	return entries
}

// isScanOverdue reports whether the repair scan is overdue, which shows that its progress record was understood.
func (n *node) isScanOverdue(t *testing.T) bool {
	t.Helper()
	kinds, err := n.system.Maintenance.Overdue(t.Context())
	must(t, err)
	return slices.Contains(kinds, maintenance.OverdueScan)
}
