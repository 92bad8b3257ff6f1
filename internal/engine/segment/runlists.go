package segment

import (
	"context"
	"encoding/json"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// RunLists are what a change of pages drops, and what its object has in place of it (docs/internals/decisions/0031). The object keeps
// them as its last batch, whose records have parts of them, as JSON.
type RunLists struct {
	Old []record.Run `json:"old"`
	New []record.Run `json:"new"`
}

// listedRuns bounds the runs of each list in one record.
const listedRuns = 1500

// Encode gives the batch.
func (l RunLists) Encode(nonce [batch.NonceSize]byte) ([]byte, error) {
	e := batch.NewEncoder(batch.Options{Codec: batch.CodecZstd})
	for len(l.Old)+len(l.New) > 0 {
		o, n := min(len(l.Old), listedRuns), min(len(l.New), listedRuns)
		text, err := json.Marshal(RunLists{l.Old[:o], l.New[:n]})
		if err == nil {
			err = e.Add(&batch.Record{Body: text})
		}
		if err != nil {
			return nil, err
		}
		l.Old, l.New = l.Old[o:], l.New[n:]
	}
	return e.Finish(nil, nonce)
}

// RunLists reads the lists of a change. NotFound if its object does not exist.
func (l *Log) RunLists(ctx context.Context, c *record.PageMove) (*RunLists, error) {
	data, err := l.blob.Get(ctx, c.Object, blob.Span{Pos: c.Pos, Len: int64(c.Len)}, nil)
	if err != nil {
		return nil, err
	}
	lists, rec := &RunLists{}, batch.Record{}
	r, err := batch.Open(data)
	for err == nil && r.Next(&rec) {
		var part RunLists
		err = json.Unmarshal(rec.Body, &part)
		lists.Old, lists.New = append(lists.Old, part.Old...), append(lists.New, part.New...)
	}
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		return nil, &queue.Error{Op: "read what a change drops", Subject: c.Object, Kind: queue.KindCorrupt, Err: err}
	}
	return lists, nil
}
