package compact

import (
	"context"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Exported reports whether records count the Parquet file with this key as written. A compactor on those records would
// export the messages of any other file again, possibly in different ranges.
func Exported(ctx context.Context, records meta.Store, key string) (bool, error) {
	topic, _, _ := strings.Cut(strings.TrimPrefix(key, blob.PrefixFiles), "/")
	r, ok := parseFileKey(key)
	if !ok {
		return false, nil
	}
	checkpoint, _, err := meta.Fetch[*record.FilesCheckpoint](ctx, records, record.FilesKey(queue.TopicID(topic)))
	if err != nil {
		return false, ignoreNotFound(err)
	}
	if mark, open := checkpoint.Marks[r.Segment]; open {
		return r.To <= mark.Next, nil
	}
	head, _, err := meta.Fetch[*record.Head](ctx, records, record.HeadKey(r.Segment))
	if err != nil {
		return false, ignoreNotFound(err)
	}
	return head.Epoch <= checkpoint.Behind, nil
}
