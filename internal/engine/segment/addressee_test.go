package segment_test

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/segment"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestCopiedHeadersNameNoAddressee(t *testing.T) {
	const moved = queue.Millis(1000)
	headers := batch.Headers(nil).Merge(map[string]string{queue.HeaderRedriveSubscription: "s", queue.HeaderRedriveMoved: moved.String()})
	for visible, want := range map[queue.Millis]string{moved: "s", 0: "", moved + 1: ""} {
		if got := segment.TargetSubscription(&record.Ref{Created: moved, Visible: visible, Headers: headers}); got != want {
			t.Errorf("visible at %d: %q, want %q", visible, got, want)
		}
	}
}
