package record

import (
	"strconv"

	"github.com/spillway-mq/spillway/pkg/queue"
)

// NoteResumed records that the change at t.Modified has resumed the topic.
func (t *Topic) NoteResumed() {
	// A full section stays unchanged, which only makes a diagnosis less patient with the consumers.
	t.Advisory, _ = t.Advisory.With(resumedTag, strconv.FormatInt(int64(t.Modified), 10))
}

// Resumed returns when the topic was last resumed, or 0 if no resume was recorded.
func (t *Topic) Resumed() queue.Millis {
	at, err := strconv.ParseInt(t.Advisory.Get(resumedTag), 10, 64)
	if err != nil {
		return 0
	}
	return queue.Millis(at)
}
