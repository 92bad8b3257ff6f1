package server

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// join adds a member to a group. It returns a report with which the member can store checkpoints.
func (w *fixture) join(topic, group string, lease time.Duration) readers.Report {
	w.t.Helper()
	a, err := w.current().sys.Readers.Join(w.t.Context(), readers.JoinRequest{
		Topic: topic, Group: group, Member: "m", Lease: lease, Start: topics.Start{Kind: topics.StartEarliest},
	})
	w.ok(err)
	return readers.Report{
		Topic: readers.Topic{Name: topic, ID: a.Topic}, Group: group, Member: "m", Epoch: a.Epoch,
		Positions: []record.SegmentLease{a.Segments[0].SegmentLease},
	}
}

// readUpTo has a member store a checkpoint and leave.
func (w *fixture) readUpTo(topic, group string, offset queue.Offset) {
	w.t.Helper()
	report := w.join(topic, group, time.Minute)
	report.Positions[0].Offset = offset
	w.ok(w.current().sys.Readers.Leave(w.t.Context(), report))
}

// wantAlarms expects these errors in the summary from which AWS raises its alarm.
func (w *fixture) wantAlarms(topic string, want map[string]string) {
	w.t.Helper()
	sys := w.current().sys
	m, err := sys.Catalog.Reload(w.t.Context(), topic)
	w.ok(err)
	w.ok(sys.Overview.Watch(w.t.Context(), m, 0, true))
	if got := sys.Overview.Summary().Errors; !maps.Equal(got, want) {
		w.t.Errorf("got the errors %v, want %v", got, want)
	}
}

func TestLateReaderGroups(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{}`)
		w.do("PUT", "/v1/topics/t/subscriptions/s", `{"max_latency":86400,"start":"latest"}`)
		w.sendBodies("t", 1)
		w.join("t", "crashed", time.Minute)
		w.readUpTo("t", "left", 0)
		w.readUpTo("t", "recent", 1)
		time.Sleep(14 * time.Minute)
		w.sendBodies("t", 1, 1)
		const idle = "code=no_consumer,severity=info,subscription=s,topic=t"
		w.wantProblems(idle)
		time.Sleep(2 * time.Minute)
		w.readUpTo("t", "new", 0) // its messages are old, but were not due before it existed
		w.wantProblems(
			"code=group_behind,reader_group=crashed,severity=error,topic=t", "code=group_behind,reader_group=left,severity=error,topic=t", idle)
		w.scrape(`reader_group_lag_messages{reader_group="left",topic="t"} 3`, `reader_group_lag_messages{reader_group="recent",topic="t"} 2`)
		w.wantAlarms("t", map[string]string{"reader group t/crashed": "group_behind", "reader group t/left": "group_behind"})
		if page := w.do("GET", "/v1/overview", ""); strings.Count(page, `"topic":"t"`) != 2 || !strings.Contains(page, "group crashed is 3 messages behind") {
			t.Errorf("got %s, want rows for the topic and the subscription", page)
		}

		w.readUpTo("t", "crashed", 3)
		w.ok(w.current().sys.Readers.Delete(t.Context(), "t", "left"))
		time.Sleep(time.Minute)
		w.wantProblems(idle)
	})
}

// wantGroupProblems expects the problems of the group g of the topic t, each as "SEVERITY CODE MESSAGES". They come from a new
// process, which has only the stored data.
func (w *fixture) wantGroupProblems(want ...string) {
	w.t.Helper()
	store, ids, clock, logger := w.current().sys.Shared()
	sys := system.New(system.Deps{Meta: store, Blob: w.options.Blob, IDs: ids, Clock: clock, Logger: logger})
	m, err := sys.Catalog.Reload(w.t.Context(), "t")
	w.ok(err)
	groups, err := sys.Diagnose.Groups(w.t.Context(), m)
	w.ok(err)
	var got []string
	for i := range groups {
		for _, p := range groups[i].Problems("t") {
			got = append(got, fmt.Sprint(p.Severity, " ", p.Code, " ", p.Messages))
		}
	}
	if !slices.Equal(got, want) {
		w.t.Errorf("got the problems %q, want %q", got, want)
	}
}

func TestDeclaredMaxLatencyOfAReaderGroup(t *testing.T) {
	for patch, limit := range map[string]time.Duration{
		`{"max_latency":0}`: 15 * time.Minute, `{"max_latency":900}`: 15 * time.Minute,
		`{"max_latency":60}`: time.Minute, `{"max_latency":93600}`: 26 * time.Hour,
	} {
		t.Run(patch, func(t *testing.T) {
			withServer(t, false, func(t *testing.T, w *fixture) {
				w.do("PUT", "/v1/topics/t", `{}`)
				w.readUpTo("t", "g", 0)
				w.do("PATCH", "/v1/topics/t/readers/g", `{"max_latency":7200}`)
				w.sendBodies("t", 1)
				time.Sleep(limit - time.Second)
				w.do("PATCH", "/v1/topics/t/readers/g", patch) // must not restart the message's age
				w.readUpTo("t", "g", 0)
				w.wantGroupProblems()
				time.Sleep(2 * time.Second)
				w.wantGroupProblems("error group_behind 1")
				if page := w.do("GET", "/v1/overview", ""); !strings.Contains(page, "spillway group update t g --max-latency") {
					t.Errorf("got %s, want an action that names the setting", page)
				}
			})
		})
	}
}

func TestTrendOfALateReaderGroup(t *testing.T) {
	const backlog, minutes = 200, 30
	for name, c := range map[string]struct {
		arrive, read int // in each minute
		leaves       bool
		want         string
	}{
		"stuck":                   {want: "error"},
		"too slow":                {arrive: 3, read: 2, want: "error"},
		"only keeping pace":       {arrive: 3, read: 3, want: "error"},
		"catching up":             {arrive: 2, read: 4, want: "warning"},
		"catching up in sessions": {arrive: 2, read: 4, leaves: true, want: "warning"},
	} {
		t.Run(name, func(t *testing.T) {
			withServer(t, false, func(_ *testing.T, w *fixture) {
				w.do("PUT", "/v1/topics/t", `{}`)
				w.readUpTo("t", "g", 0)
				w.sendBodies("t", slices.Repeat([]int{1}, backlog)...)
				for minute := 1; minute <= minutes; minute++ {
					time.Sleep(time.Minute + time.Second)
					for range c.arrive {
						w.sendBodies("t", 1)
					}
					report := w.join("t", "g", time.Minute)
					report.Positions[0].Offset = queue.Offset(minute * c.read)
					w.ok(w.current().sys.Readers.Checkpoint(w.t.Context(), report))
					if c.leaves {
						w.ok(w.current().sys.Readers.Leave(w.t.Context(), report))
					}
					if minute < 15 {
						w.wantGroupProblems()
					} else {
						w.wantGroupProblems(fmt.Sprint(c.want, " group_behind ", backlog+minute*(c.arrive-c.read)))
					}
				}
				// Earlier progress does not excuse readers that have stopped.
				for range 21 {
					time.Sleep(time.Minute)
					w.do("GET", "/v1/overview", "")
				}
				w.wantGroupProblems(fmt.Sprint("error group_behind ", backlog+minutes*(c.arrive-c.read)))
			})
		})
	}
}

func TestStoredSamplesOfAReaderGroup(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{}`)
		w.readUpTo("t", "g", 0)
		w.sendBodies("t", 1, 1)
		time.Sleep(20 * time.Minute)
		w.wantGroupProblems("error group_behind 2")
		sys := w.current().sys
		m, err := sys.Catalog.Reload(t.Context(), "t")
		w.ok(err)
		before, err := sys.Readers.Lag(t.Context(), m, "g")
		w.ok(err)
		time.Sleep(time.Hour)
		w.wantGroupProblems("error group_behind 2")
		w.ok(sys.Readers.UpdateAdvisory(t.Context(), m, "g", func(g *record.ReaderGroup) (err error) {
			if g.Advisory != before.Advisory {
				t.Error("the history of an unchanged group was rewritten")
			}
			history := fmt.Sprintf(`{"samples":[{"at":%d,"unread":3,"appended":2,"epoch":%d}]}`, time.Now().UnixMilli()-60_000, m.Topic.Epoch)
			g.Advisory, err = g.Advisory.With(1, history)
			return err
		}))
		w.wantGroupProblems("warning group_behind 2")
	})
}

func TestExpiredMembersAreMarked(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{}`)
		w.join("t", "g", time.Minute)
		for _, want := range []bool{false, true} {
			time.Sleep(40 * time.Second)
			if group := w.do("GET", "/v1/topics/t/readers/g", ""); strings.Contains(group, `"expired":true`) != want {
				t.Errorf("got %s, want expired: %t", group, want)
			}
		}
	})
}

func TestReaderGroupThatWasDeadAtAnUpgrade(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{}`)
		w.readUpTo("t", "g", 0)
		old, err := w.current().sys.Catalog.Reload(t.Context(), "t")
		w.ok(err)
		unmarked := *old.Topic // older data does not say that a topic has groups
		unmarked.Advisory = record.Advisory{}
		w.ok(meta.Commit(t.Context(), w.options.Meta, meta.Put{Record: &unmarked, Version: meta.NewVersion(seed.IDs(t))}))
		w.current().sys.Catalog.Invalidate("t")
		w.sendBodies("t", 1)
		time.Sleep(time.Hour)
		w.wantGroupProblems()

		store, ids, clock, logger := w.current().sys.Shared()
		upgraded := system.New(system.Deps{Meta: store, Blob: w.options.Blob, IDs: ids, Clock: clock, Logger: logger})
		m, err := upgraded.Catalog.Reload(t.Context(), "t")
		w.ok(err)
		_, err = upgraded.Overview.Watch(t.Context(), m, 0, false)
		w.ok(err)
		w.wantGroupProblems("error group_behind 1")
	})
}

// withShortRetention runs a test on a topic t that keeps messages for a minute, and has a group g.
func withShortRetention(t *testing.T, test func(*fixture)) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"retention":{"age":60}}`)
		w.readUpTo("t", "g", 0)
		test(w)
	})
}

func TestReaderGroupLosesMessages(t *testing.T) {
	withShortRetention(t, func(w *fixture) {
		time.Sleep(time.Hour)
		w.sendBodies("t", 1, 1)
		w.wantProblems()
		time.Sleep(61 * time.Second)
		w.wantGroupProblems("error group_dropped 2")
		time.Sleep(time.Minute)
		w.wantProblems("code=group_dropped,reader_group=g,severity=error,topic=t")
		time.Sleep(5 * time.Minute)
		w.wantProblems("code=group_dropped,reader_group=g,severity=warning,topic=t")
		w.wantAlarms("t", map[string]string{"reader group t/g": "group_dropped"})
		w.readUpTo("t", "g", 2)
		w.wantGroupProblems("warning group_dropped 2")
		time.Sleep(24 * time.Hour)
		w.wantGroupProblems()
	})
}

func TestLossOfAReaderGroupThatKeepsReading(t *testing.T) {
	withShortRetention(t, func(w *fixture) {
		for i, want := range []string{"warning group_dropped 1", "warning group_dropped 2", "error group_dropped 3", "error group_dropped 4"} {
			w.sendBodies("t", 1)
			time.Sleep(70 * time.Second)
			report := w.join("t", "g", time.Minute)
			at := &report.Positions[0]
			at.Offset = queue.Offset(i + 1)
			report.DroppedBefore = map[queue.SegmentID]queue.Offset{at.Segment: at.Offset}
			w.ok(w.current().sys.Readers.Checkpoint(w.t.Context(), report))
			w.wantGroupProblems(want)
		}
	})
}

func TestDismissingTheLossOfAReaderGroup(t *testing.T) {
	withShortRetention(t, func(w *fixture) {
		w.sendBodies("t", 1, 1)
		time.Sleep(2 * time.Minute)
		w.wantProblems("code=group_dropped,reader_group=g,severity=error,topic=t")
		if group := w.do("PUT", "/v1/topics/t/readers/g/dismissal", `{"code":"group_dropped"}`); !strings.Contains(group, `"dropped_unread":2`) {
			w.t.Errorf("got %s, want the count to remain", group)
		}
		w.wantGroupProblems()
		w.wantProblems()
		w.sendBodies("t", 1)
		time.Sleep(2 * time.Minute)
		w.wantGroupProblems("error group_dropped 1")
	})
}

func TestMessagesFromBeforeAReaderGroupAreNotItsLoss(t *testing.T) {
	withServer(t, false, func(_ *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"retention":{"age":600}}`)
		w.sendBodies("t", 1)
		time.Sleep(9 * time.Minute)
		w.readUpTo("t", "g", 0)
		time.Sleep(61 * time.Second)
		w.wantGroupProblems()
	})
}

func TestPurgeIsNotALossOfAReaderGroup(t *testing.T) {
	for _, diagnosedBeforeRead := range []bool{false, true} {
		withShortRetention(t, func(w *fixture) {
			sys, ctx := w.current().sys, w.t.Context()
			w.sendBodies("t", 1, 1, 1)
			_, _, err := sys.Delay.Purge(ctx, "t")
			w.ok(err)
			if diagnosedBeforeRead {
				w.wantGroupProblems()
			}
			report := w.join("t", "g", time.Minute)
			report.Positions[0].Offset = 3
			w.ok(sys.Readers.Checkpoint(ctx, report))
			w.wantGroupProblems()
			if group := w.do("GET", "/v1/topics/t/readers/g", ""); !strings.Contains(group, `"dropped_unread":3`) {
				w.t.Errorf("got %s, want the purged messages to be counted", group)
			}

			// A truncation neither adds to a loss nor hides it.
			w.sendBodies("t", 1)
			time.Sleep(10 * time.Minute)
			w.wantGroupProblems("warning group_dropped 1")
			w.sendBodies("t", 1, 1)
			earlier, err := sys.Catalog.Reload(ctx, "t")
			w.ok(err)
			_, err = sys.Topics.Truncate(ctx, "t", topics.Start{Kind: topics.StartLatest})
			w.ok(err)
			w.wantGroupProblems("warning group_dropped 1")
			_, err = sys.Diagnose.Groups(ctx, earlier) // a diagnosis that has overlapped the truncation
			w.ok(err)
			w.sendBodies("t", 1)
			time.Sleep(61 * time.Second)
			w.wantGroupProblems("error group_dropped 2")
		})
	}
}

func TestStoredLossOfAReaderGroup(t *testing.T) {
	withShortRetention(t, func(w *fixture) {
		sys := w.current().sys
		m, err := sys.Catalog.Reload(w.t.Context(), "t")
		w.ok(err)
		store := func(history string) {
			w.ok(sys.Readers.UpdateAdvisory(w.t.Context(), m, "g", func(g *record.ReaderGroup) (err error) {
				g.DroppedUnread = 7
				g.Advisory, err = g.Advisory.With(1, history)
				return err
			}))
		}
		store("malformed")
		w.wantGroupProblems() // an earlier version has counted the loss, at an unknown time
		now := time.Now().UnixMilli()
		store(fmt.Sprintf(`{"loss":{"total":7,"at":%d,"since":%d,"dismissed":4}}`, now, now-180_000))
		w.wantGroupProblems("error group_dropped 3")
		w.ok(sys.Readers.UpdateAdvisory(w.t.Context(), m, "g", func(g *record.ReaderGroup) error { g.AddTruncated(2); return nil }))
		store(fmt.Sprintf(`{"loss":{"total":5,"at":%d,"dismissed":4},"truncated":0}`, now))
		w.wantGroupProblems("warning group_dropped 1")
	})
}

func TestReaderGroupsCountForTheBacklogLimitOnlyWithoutSubscriptions(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"max_backlog_bytes":1000000}`)
		w.sendBodies("t", slices.Repeat([]int{200_000}, 5)...)
		w.readUpTo("t", "fast", 5)
		w.readUpTo("t", "slow", 0)
		time.Sleep(5 * time.Second)
		w.wantProblems("code=backlog_full,severity=error,topic=t")
		w.wantAlarms("t", map[string]string{"topic t": "backlog_full"})

		w.do("PUT", "/v1/topics/t/subscriptions/s", `{"start":"latest"}`)
		time.Sleep(5 * time.Second)
		w.wantProblems()
		w.do("DELETE", "/v1/topics/t/subscriptions/s", "")

		w.readUpTo("t", "slow", 3)
		time.Sleep(5 * time.Second)
		w.wantProblems()
		w.sendBodies("t", 1)
	})
}

func TestScheduleThatSkipsOccurrences(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{}`)
		w.do("PUT", "/v1/topics/t/schedules/hourly", `{"interval":3600,"message":{"body":"`+strings.Repeat("x", 2000)+`"}}`)
		w.do("PATCH", "/v1/topics/t", `{"max_message_bytes":1024}`)
		time.Sleep(10 * time.Minute)
		w.wantProblems()
		time.Sleep(time.Hour)
		w.wantProblems("code=schedule_failing,schedule=hourly,severity=error,topic=t")
		w.wantAlarms("t", map[string]string{"schedule t/hourly": "schedule_failing"})
		w.do("PATCH", "/v1/topics/t", `{"max_message_bytes":4096}`)
		w.wantProblems()
	})
}

func TestExpiredDelayedMessagesOfATopicWithoutSubscriptions(t *testing.T) {
	withServer(t, false, func(t *testing.T, w *fixture) {
		w.do("PUT", "/v1/topics/t", `{"default_delay":60}`)
		w.do("POST", "/v1/topics/t/messages", `{"messages":[{"body":"x","ttl":30}]}`)
		time.Sleep(15 * time.Minute)
		w.wantProblems("code=dropped,severity=warning,topic=t")
		if page := w.do("GET", "/v1/overview", ""); !strings.Contains(page, "ends by itself 15 minutes after the last loss") {
			t.Errorf("got %s, want an action that says when the problem ends", page)
		}
		time.Sleep(5 * time.Minute)
		w.wantProblems()
	})
}
