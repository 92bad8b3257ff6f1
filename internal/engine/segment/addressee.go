package segment

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TargetSubscription is the only subscription that a redriven message is for; empty if the ref is for everyone. The header counts only
// with the ref's own time beside it: a consumer may produce the message again with all its headers.
func TargetSubscription(ref *record.Ref) string {
	headers := batch.Headers(ref.Headers)
	name, ok := headers.Get(queue.HeaderRedriveSubscription)
	if !ok {
		return ""
	}
	if at, ok := headers.Get(queue.HeaderRedriveMoved); !ok || at != ref.Visible.String() {
		return ""
	}
	return name
}
