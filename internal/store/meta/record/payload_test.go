package record_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestExpiringPayload: messages count as expired after their time, and well before their payload record may be gone. Ids that
// say nothing of a time never expire.
func TestExpiringPayload(t *testing.T) {
	const visible, age = queue.Millis(1_764_504_000_000), 7 * 24 * time.Hour
	id := record.ExpiringPayloadID(visible, age, "rest")
	ref := record.Ref{Inline: true, Object: id}
	gone, removed := ref.GoneAt(), record.PayloadExpires(id)
	if gone.Sub(visible.Add(age)) < queue.ClockSlack+queue.PageTTL {
		t.Errorf("messages are gone %v after their time", gone.Sub(visible.Add(age)))
	}
	if removed.Sub(gone) < queue.ClockSlack+queue.PageTTL {
		t.Errorf("the record may be removed %v after its messages are gone", removed.Sub(gone))
	}
	if expiry := (record.PayloadExpiry{}); expiry.Unreadable(&ref, gone-1) || !expiry.Unreadable(&ref, gone) {
		t.Error("the ref is not gone when it says")
	}
	if at, ok := record.PayloadTime(id); ok {
		t.Errorf("a record that expires is one of %v", at)
	}
	for _, other := range []record.Ref{
		{Object: id},
		{Inline: true, Object: record.PayloadID(visible, "rest")},
		{Inline: true, Object: "x"},
		{Inline: true, Object: "x" + id},
		{Inline: true, Object: id[:13]},
		{Inline: true},
	} {
		if other.GoneAt() != 0 || (record.PayloadExpiry{}).Unreadable(&other, 1<<60) {
			t.Errorf("%+v expires", other)
		}
	}
}
