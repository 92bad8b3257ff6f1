package compat

import (
	"log/slog"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/monitor/lossreport"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// primaries stores a head that two primaries have appended to. A data folder gets such heads from a backup of PostgreSQL.
func (s *scenario) primaries() {
	ctx := s.t.Context()
	if s.table != nil {
		return // DynamoDB has no primaries
	}
	s.do("PUT /v1/topics/promoted", "")
	for _, id := range []primary.ID{{Timeline: 1, Started: 10}, {Timeline: 2, Started: 20}} {
		sys := system.New(system.Deps{Meta: s.records, Clock: s.now, Primary: id}) // small bodies need no object store
		_, err := sys.Produce.Produce(ctx, produce.Request{Topic: "promoted", Messages: []produce.Message{{Body: []byte("kept")}}})
		must(s.t, err)
	}
	s.record(step{Do: "GET /v1/topics/promoted/messages"})

	m, err := s.system.Catalog.Reload(ctx, "promoted")
	must(s.t, err)
	head, _, err := meta.Fetch[*record.Head](ctx, s.records, record.HeadKey(m.Segments[0].ID))
	must(s.t, err)
	if len(head.Primaries) != 3 {
		s.t.Errorf("the head has %d entries, want the zero entry and two primaries", len(head.Primaries))
	}
}

// lossReport stores the report of a failover. It writes the record directly, because a failover needs PostgreSQL.
func (s *scenario) lossReport() {
	now := queue.MillisOf(s.now())
	report := &record.LossReport{ID: "report", Primary: 10, Found: now, Expires: now.Add(100 * 365 * 24 * time.Hour), Ranges: []record.LostRange{
		{Topic: "promoted", Segment: "segment", First: 1, End: 4, Since: now, Until: now},
		{Topic: "promoted", Entry: "entry", Visible: now, End: 2, Since: now, Until: now},
	}}
	must(s.t, meta.Commit(s.t.Context(), s.records, meta.Put{Record: report, If: meta.Absent(), Version: meta.NewVersion(queue.NewIDs(nil))}))
	s.record(step{Do: "losses"})
}

// readLosses returns the number of lost messages by topic, in the form of decoded JSON.
func (n *node) readLosses(t *testing.T) any {
	t.Helper()
	byTopic := make(map[string]any)
	for _, loss := range lossreport.New(queue.NewIDs(nil), n.now, slog.New(slog.DiscardHandler)).Losses(t.Context(), n.records, "") {
		byTopic[loss.Topic] = float64(loss.Messages)
	}
	return byTopic
}
