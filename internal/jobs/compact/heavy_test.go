package compact_test

import (
	"bytes"
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// narrow takes transactions of as many bytes as DynamoDB does.
type narrow struct{ meta.Store }

func (s narrow) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	const most = 4 << 20
	size := 0
	for _, op := range ops {
		if put, ok := op.(meta.Put); ok {
			frame, err := record.Encode(nil, &meta.Item{Record: put.Record, Version: put.Version})
			if err != nil {
				return nil, err
			}
			size += len(frame)
		}
	}
	if size > most {
		return nil, queue.TooLarge("transaction", most, int64(size))
	}
	return s.Store.Transact(ctx, ops)
}

// TestHeavyPages: references with large headers make pages of which 64 do not fit one transaction. The small messages
// between them are compacted all the same.
func TestHeavyPages(t *testing.T) {
	r := newRig(t)
	r.target = 8 << 20
	m := r.create("mixed", topics.Config{})
	log := segment.New(segment.Deps{Meta: r.meta, Blob: r.blob, IDs: r.ids, Clock: r.clock})
	headers, err := batch.MakeHeaders(map[string]string{"h": string(bytes.Repeat([]byte{'x'}, 15<<10))})
	if err != nil {
		t.Fatal(err)
	}
	for i := range 100 {
		r.send("mixed", produce.Message{Body: fmt.Appendf(nil, "small %d", i)})
		at := queue.MillisOf(r.clock())
		c := segment.Commit{Segment: m.Open[0], At: at, Deadline: at.Add(queue.CommitTimeout)}
		for j := range 8 {
			c.Refs = append(c.Refs, record.Ref{
				Kind: record.RefPayload, ID: record.RefID{byte(i), byte(j), 1}, Object: fmt.Sprintf("uploads/%d-%d", i, j),
				Len: 1, Count: 1, Bytes: 1, Created: at, Headers: headers,
			})
		}
		if _, err := log.Append(t.Context(), c); err != nil {
			t.Fatal(err)
		}
	}
	r.pass(queue.CompactAge + time.Hour)
	r.note("mixed")
	got, err := r.compactor(narrow{r.meta}, r.blob).Run(t.Context())
	if err != nil || got.Refs < 50 {
		t.Errorf("the run did %+v, %v", got, err)
	}
}
