package server

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// withShortTTL runs a test on a topic t whose messages live for two seconds, and that has a group g. Its retention makes the
// compactor visit it.
func withShortTTL(t *testing.T, test func(*fixture)) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"default_ttl":2,"retention":{"bytes":1000000000}}`)
		w.readUpTo("t", "g", 0)
		test(w)
	})
}

func (w *fixture) checkpoint(report readers.Report, offset queue.Offset) {
	w.t.Helper()
	report.Positions[0].Offset = offset
	w.ok(w.current().sys.Readers.Checkpoint(w.t.Context(), report))
}

// removeExpired runs the compactor, and expects it to remove all messages of the topic t.
func (w *fixture) removeExpired() {
	w.t.Helper()
	sys := w.current().sys
	w.ok(sys.Compact.Run(w.t.Context()))
	st, err := sys.Topics.Status(w.t.Context(), "t")
	w.ok(err)
	if st.Messages != 0 {
		w.t.Fatalf("%d messages are still stored", st.Messages)
	}
}

func TestExpiredMessagesOfAReaderGroupAreLostAndNotLate(t *testing.T) {
	for _, batches := range []int{5, 500} { // in the head, and in pages
		withShortTTL(t, func(w *fixture) {
			for range batches {
				w.sendBodies("t", 1)
			}
			time.Sleep(4 * time.Second)
			w.wantGroupProblems(fmt.Sprint("error group_dropped ", batches))
			time.Sleep(20 * time.Minute)
			w.wantGroupProblems(fmt.Sprint("warning group_dropped ", batches))
			w.scrape(`reader_group_lag_messages{reader_group="g",topic="t"} 0`)
			w.readUpTo("t", "g", queue.Offset(batches))
			w.wantGroupProblems(fmt.Sprint("warning group_dropped ", batches))
			if group := w.do("PUT", "/v1/topics/t/readers/g/dismissal", `{"code":"group_dropped"}`); strings.Contains(group, "dropped_unread") {
				w.t.Errorf("got %s, want no dropped_unread", group)
			}
			w.wantGroupProblems()
			w.sendBodies("t", 1)
			time.Sleep(4 * time.Second)
			w.wantGroupProblems("error group_dropped 1")
			time.Sleep(25 * time.Hour)
			w.wantGroupProblems()
		})
	}
}

func TestCheckpointCountsExpiredMessagesThatNoCheckHasSeen(t *testing.T) {
	for _, leaves := range []bool{false, true} {
		withShortTTL(t, func(w *fixture) {
			w.sendBodies("t", 1, 1, 1)
			time.Sleep(4 * time.Second)
			w.sendBodies("t", 1)
			report := w.join("t", "g", time.Minute)
			time.Sleep(4 * time.Second)
			w.checkpoint(report, 4)
			w.checkpoint(report, 4)
			if leaves {
				w.ok(w.current().sys.Readers.Leave(w.t.Context(), report))
			}
			w.wantGroupProblems("warning group_dropped 3")
		})
	}
}

func TestExpiredMessagesThatTheCompactorHasRemoved(t *testing.T) {
	for _, readsFirst := range []bool{false, true} {
		withShortTTL(t, func(w *fixture) {
			w.sendBodies("t", 1, 1)
			time.Sleep(2 * time.Hour)
			w.removeExpired()
			time.Sleep(10 * time.Minute)
			if readsFirst {
				w.readUpTo("t", "g", 2)
			}
			w.wantGroupProblems("warning group_dropped 2")
		})
	}
}

func TestMessageThatExpiresWhileItIsHandled(t *testing.T) {
	withShortTTL(t, func(w *fixture) {
		report := w.join("t", "g", time.Hour)
		for i := range 20 { // includes a run of the compactor
			w.sendBodies("t", 1)
			time.Sleep(10 * time.Minute)
			w.ok(w.current().sys.Compact.Run(w.t.Context()))
			w.wantGroupProblems()
			w.checkpoint(report, queue.Offset(i+1))
			w.wantGroupProblems()
		}
	})
}

func TestStuckMemberLosesExpiredMessages(t *testing.T) {
	withShortTTL(t, func(w *fixture) {
		time.Sleep(2 * time.Hour)
		w.join("t", "g", time.Hour)
		for i := 1; i <= 10; i++ {
			w.sendBodies("t", 1)
			time.Sleep(2 * time.Minute)
			w.ok(w.current().sys.Compact.Run(w.t.Context()))
			if i < 8 {
				w.wantGroupProblems()
			} else {
				w.wantGroupProblems(fmt.Sprint("error group_dropped ", i))
			}
		}
	})
}

func TestCrashedMemberLosesExpiredMessages(t *testing.T) {
	withShortTTL(t, func(w *fixture) {
		w.join("t", "g", 10*time.Second)
		w.sendBodies("t", 1)
		time.Sleep(2 * time.Minute)
		w.wantGroupProblems("error group_dropped 1")
	})
}

func TestExpiredMessagesFromBeforeAReaderGroupAreNotItsLoss(t *testing.T) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"default_ttl":60,"retention":{"bytes":1000000000}}`)
		w.sendBodies("t", 1, 1)
		time.Sleep(2 * time.Second)
		w.readUpTo("t", "g", 0)
		time.Sleep(20 * time.Minute)
		w.wantGroupProblems()
		time.Sleep(2 * time.Hour)
		w.removeExpired()
		w.wantGroupProblems()
		w.readUpTo("t", "g", 2)
		w.wantGroupProblems()
	})
}

func TestStoredExpiryOfAReaderGroup(t *testing.T) {
	withShortTTL(t, func(w *fixture) {
		w.join("t", "g", time.Hour)
		w.sendBodies("t", 1)
		time.Sleep(4 * time.Second)
		sys, now := w.current().sys, time.Now().UnixMilli()
		m, err := sys.Catalog.Reload(w.t.Context(), "t")
		w.ok(err)
		history := fmt.Sprintf(`{"expiry":{"loss":{"total":7,"at":%d,"dismissed":4},"counted":0,"waiting_since":%d,"position":0}}`, now-600_000, now-1_000_000)
		w.ok(sys.Readers.UpdateAdvisory(w.t.Context(), m, "g", func(g *record.ReaderGroup) (err error) {
			g.Advisory, err = g.Advisory.With(1, history)
			return err
		}))
		w.wantGroupProblems("error group_dropped 4")
	})
}
