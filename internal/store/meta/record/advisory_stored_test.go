package record_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestStoredAdvisoryEntries(t *testing.T) {
	decode := func(stored string) record.Advisory {
		a, err := record.DecodeAdvisory([]byte(stored))
		if err != nil {
			t.Fatal(err)
		}
		return a
	}
	sub := record.Subscription{Modified: 1767398500000, Advisory: decode("\x06\x0d1767398400000")}
	if got := sub.Started(); got != 1767398400000 {
		t.Errorf("the subscription started at %d, want 1767398400000", got)
	}
	group := record.ReaderGroup{Advisory: decode("\x02\x0d1767398400000\x03\x0560000\x04\x0250")}
	if got := group.MaxLatency(); got != time.Minute {
		t.Errorf("the group's max_latency is %v, want a minute", got)
	}
	if got := group.GapPassed(); got != 1767398400000 {
		t.Errorf("the group passed a gap at %d, want 1767398400000", got)
	}
	if got := group.Truncated(); got != 50 {
		t.Errorf("the group passed %d truncated messages, want 50", got)
	}
	passed := record.PassedExpiryOf(decode("\x05\x3b" + `{"messages":3,"last":7,"group_created":5,"reading_since":9}`))
	if passed != (record.PassedExpiry{Messages: 3, Last: 7, GroupCreated: 5, ReadingSince: 9}) {
		t.Errorf("the member's expired messages are %+v", passed)
	}
	lossy := record.Topic{Advisory: decode("\x05\x39" + `{"messages":3,"last":1767398500000,"since":1767398400000}`)}
	if got := lossy.ExpiredDelayed(1767398600000); got != (record.ExpiredDelayed{Messages: 3, Last: 1767398500000, Since: 1767398400000}) {
		t.Errorf("the topic's expired delayed messages are %+v", got)
	}
	lowered := record.Topic{Advisory: decode("\x06\x1d" + `{"age":60000000000,"bytes":5}`)}
	if got := lowered.PendingRetention(); got != (record.Retention{Age: time.Minute, Bytes: 5}) {
		t.Errorf("the topic's pending retention is %+v", got)
	}
	for stored, want := range map[string][2]bool{"\x03\x011": {true, false}, "\x04\x011": {false, true}} {
		topic := record.Topic{Advisory: decode(stored)}
		if got := [2]bool{topic.IsMonitored(record.MonitoredGroups), topic.IsMonitored(record.MonitoredSchedules)}; got != want {
			t.Errorf("%q: groups and schedules are monitored: %v, want %v", stored, got, want)
		}
	}
}
