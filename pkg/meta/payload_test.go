package meta_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestExpiringPayload: messages count as expired after their time, and well before their payload record may be gone. Ids that
// say nothing of a time never expire.
func TestExpiringPayload(t *testing.T) {
	const visible, age = queue.Millis(1_764_504_000_000), 7 * 24 * time.Hour
	id := meta.ExpiringPayloadID(visible, age, "rest")
	ref := meta.Ref{Inline: true, Object: id}
	gone, removed := ref.GoneAt(), meta.PayloadExpires(id)
	if gone.Sub(visible.Add(age)) < queue.ClockSlack+queue.PageTTL {
		t.Errorf("messages are gone %v after their time", gone.Sub(visible.Add(age)))
	}
	if removed.Sub(gone) < queue.ClockSlack+queue.PageTTL {
		t.Errorf("the record may be removed %v after its messages are gone", removed.Sub(gone))
	}
	if expiry := (meta.PayloadExpiry{}); expiry.Unreadable(&ref, gone-1) || !expiry.Unreadable(&ref, gone) {
		t.Error("the ref is not gone when it says")
	}
	if at, ok := meta.PayloadTime(id); ok {
		t.Errorf("a record that expires is one of %v", at)
	}
	for _, other := range []meta.Ref{
		{Object: id},
		{Inline: true, Object: meta.PayloadID(visible, "rest")},
		{Inline: true, Object: "x"},
		{Inline: true, Object: "x" + id},
		{Inline: true, Object: id[:13]},
		{Inline: true},
	} {
		if other.GoneAt() != 0 || (meta.PayloadExpiry{}).Unreadable(&other, 1<<60) {
			t.Errorf("%+v expires", other)
		}
	}
}
