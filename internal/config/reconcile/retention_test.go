package reconcile

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// sendAndAge sends three messages of 1 KB to the topic t, and lets two hours pass.
func (f *fleet) sendAndAge() {
	for range 3 {
		f.must(errorOf(f.server().Produce(f.t.Context(), "t", []client.Message{{Body: make([]byte, 1000)}}, client.Guard{})))
	}
	time.Sleep(2 * time.Hour)
}

func (f *fleet) wantRetention(want, wantPending topics.Retention) {
	f.t.Helper()
	m, err := dryrun.System(f.records, dryrun.Options{}).Catalog.Reload(f.t.Context(), "t")
	f.must(err)
	got := m.Topic.Config.Retention
	got.Consumed = 0
	if pending := m.Topic.PendingRetention(); got != want || pending != wantPending {
		f.t.Errorf("the retention is %+v with %+v pending, want %+v with %+v", got, pending, want, wantPending)
	}
}

func TestLowerRetentionWaitsForUnfinishedMessages(t *testing.T) {
	const (
		topic = "topics: {t: {subscriptions: {s: }, %}}"
		day   = 24 * time.Hour
	)
	week, hour := topics.Retention{Age: 7 * day}, topics.Retention{Age: time.Hour}
	for name, c := range map[string]struct {
		file, before, after string
		prepare             func(*fleet)
		want, pending       topics.Retention
	}{
		"age":                  {file: topic, before: "retention-age: 7d", after: "retention-age: 1h", want: week, pending: hour},
		"no limit before":      {file: topic, before: "retention-age: forever", after: "retention-age: 1h", pending: hour},
		"no message is as old": {file: topic, before: "retention-age: 7d", after: "retention-age: 1d", want: topics.Retention{Age: day}},
		"consumed":             {file: topic, before: "retention-age: 7d", after: "retention-age: 7d, retention-consumed: 1m", want: week},
		"a harmless size beside it": {
			file: topic, before: "retention-age: 7d", after: "retention-age: 1h, retention-bytes: 1GB",
			want: topics.Retention{Age: 7 * day, Bytes: 1e9}, pending: hour,
		},
		"queue": {
			file: "queues: {t: {%}}", before: "MessageRetentionPeriod: 604800", after: "MessageRetentionPeriod: 3600", want: week, pending: hour,
		},
		"a topic becomes a queue": {
			file: "{%}", before: "topics: {t: {retention-age: 7d}}", after: "topics: {t: }, queues: {t: {MessageRetentionPeriod: 3600}}",
			want: week, pending: hour,
		},
		"no subscription": {file: "topics: {t: {%}}", before: "retention-age: 7d", after: "retention-age: 1h", want: week, pending: hour},
		"finished": {
			file: topic, before: "retention-age: 7d", after: "retention-age: 1h", want: hour,
			prepare: func(f *fleet) { f.must(errorOf(f.server().PurgeSubscription(f.t.Context(), "t", "s"))) },
		},
		"unread by a group": {
			file: topic, before: "retention-age: 7d", after: "retention-age: 1h", want: week, pending: hour,
			prepare: func(f *fleet) {
				f.must(errorOf(f.server().PurgeSubscription(f.t.Context(), "t", "s")))
				join := readers.JoinRequest{Topic: "t", Group: "g", Member: "m", Lease: time.Minute}
				f.must(errorOf(dryrun.System(f.records, dryrun.Options{}).Readers.Join(f.t.Context(), join)))
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f, after := newFleet(t), strings.Replace(c.file, "%", c.after, 1)
				f.start(strings.Replace(c.file, "%", c.before, 1))
				f.sendAndAge()
				if c.prepare != nil {
					c.prepare(f)
				}
				const command = "to apply it anyway: spillway topic update t --retention-age 1h"
				kept := c.pending != topics.Retention{}
				if _, warnings := f.check(after); strings.Contains(strings.Join(warnings, ""), command) != kept {
					t.Errorf("the check warns %q", warnings)
				}
				for range 2 {
					if log := f.start(after); strings.Contains(log, command) != kept || kept && strings.Contains(log, "-> 1h") {
						t.Errorf("the start logs %s", log)
					}
					f.wantRetention(c.want, c.pending)
				}
			})
		})
	}
}

func TestPendingRetentionEnds(t *testing.T) {
	const file = "topics: {t: {subscriptions: {s: }, %}}"
	with := func(settings string) string { return strings.Replace(file, "%", settings, 1) }
	for name, c := range map[string]struct {
		end  func(*fleet)
		want time.Duration
	}{
		"by the command": {func(f *fleet) {
			f.must(errorOf(f.server().UpdateTopic(f.t.Context(), "t", client.TopicPatch{Retention: &client.Retention{Age: new(3600.0)}})))
		}, time.Hour},
		"by a start after the backlog": {func(f *fleet) {
			f.must(errorOf(f.server().PurgeSubscription(f.t.Context(), "t", "s")))
			f.start(with("retention-age: 1h"))
		}, time.Hour},
		"by declaring the stored value": {func(f *fleet) {
			f.must(f.read(with("retention-age: 7d")).Apply(f.t.Context(), f.server().handler, slog.New(slog.DiscardHandler)))
		}, 7 * 24 * time.Hour},
		"by removing the line": {func(f *fleet) { f.start(with("")) }, 7 * 24 * time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := newFleet(t)
				f.start(with("retention-age: 7d"))
				f.sendAndAge()
				f.start(with("retention-age: 1h"))
				f.wantRetention(topics.Retention{Age: 7 * 24 * time.Hour}, topics.Retention{Age: time.Hour})
				c.end(f)
				f.wantRetention(topics.Retention{Age: c.want}, topics.Retention{})
			})
		})
	}
}
