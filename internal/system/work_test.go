package system_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// The work record of a roll names its topic only if the compactor needs the topic's config.
func TestRollWorkNamesTopicOnlyIfCompactorNeedsIt(t *testing.T) {
	store := memmeta.New(t)
	s := system.New(system.Deps{Meta: store, Blob: memblob.New(t, time.Now, memblob.Options{}), IDs: seed.IDs(t)})
	want := make(map[queue.SegmentID]queue.TopicID)
	for _, name := range []string{"plain", "kept"} {
		st, _, err := s.Topics.Create(t.Context(), name, topics.Config{})
		if err != nil {
			t.Fatal(err)
		}
		want[st.Open[0].ID] = ""
		if name == "kept" {
			topic := *st.Topic
			topic.Config.Retention.Age = time.Hour
			if _, err := store.Apply(t.Context(), meta.Put{Record: &topic, Version: 9}); err != nil {
				t.Fatal(err)
			}
			want[st.Open[0].ID] = topic.ID
		}
		for range 40 * queue.RollRefs {
			if _, err := s.Produce.Produce(t.Context(), produce.Request{Topic: name, Messages: []produce.Message{{Body: []byte("x")}}}); err != nil {
				t.Fatal(err)
			}
		}
	}
	found := make(map[queue.SegmentID]int)
	for w, err := range meta.Records[*record.Work](t.Context(), store, meta.Range{PK: record.WorkPK(0)}) {
		if err != nil {
			t.Fatal(err)
		}
		found[w.Segment]++
		if w.Topic != want[w.Segment] {
			t.Errorf("the work of %s names topic %q, want %q", w.Segment, w.Topic, want[w.Segment])
		}
	}
	if len(found) != 2 {
		t.Errorf("work of %d segments, want 2", len(found))
	}
}
