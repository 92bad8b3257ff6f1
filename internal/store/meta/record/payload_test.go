package record_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestExpiringPayload checks that messages count as expired well after their retention age, and well before their
// payload record may be removed. IDs without an expiry never expire.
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
		t.Error("the ref does not become unreadable exactly at GoneAt")
	}
	if at, ok := record.PayloadTime(id); ok {
		t.Errorf("PayloadTime of an expiring ID = %v, want no time", at)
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

// TestPayloadTime checks that only a well-formed payload ID yields a time.
func TestPayloadTime(t *testing.T) {
	id := record.PayloadID(1_785_000_000_000, "abc")
	if at, ok := record.PayloadTime(id); !ok || at != 1_785_000_000_000 {
		t.Errorf("PayloadTime(%s) = %d, %v, want its time", id, at, ok)
	}
	for _, id := range []string{"", "x", "0001", "zzzzzzzzzzzz-a", "-00000000001-a", "000000000001a"} {
		if at, ok := record.PayloadTime(id); ok {
			t.Errorf("PayloadTime(%q) = %d, want no time", id, at)
		}
	}
}
