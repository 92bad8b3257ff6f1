package reconcile

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/server/dryrun"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
)

// fleet is a store that each step uses through a new server, so nothing survives in memory.
type fleet struct {
	t       *testing.T
	records meta.Store
	options Options
}

func newFleet(t *testing.T) *fleet {
	return &fleet{t, overlaymeta.New(dryrun.NoRecords()), Options{Retention: topics.Retention{Age: 72 * time.Hour}, MaxBacklogBytes: 1e9}}
}

func (f *fleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fleet) server() apiClient {
	return newAPIClient(dryrun.On(f.records, dryrun.Options{Retention: f.options.Retention, MaxBacklogBytes: f.options.MaxBacklogBytes}))
}

func (f *fleet) read(file string) Declarations {
	f.t.Helper()
	d, err := ReadInline("file", file, Account{}, nil)
	f.must(err)
	return d
}

func (f *fleet) apply(file string) error {
	f.t.Helper()
	return f.read(file).ApplyAndRecord(f.t.Context(), f.server().handler, f.records, f.options, slog.New(slog.DiscardHandler))
}

func describe(removed []Removed) string {
	var lines []string
	for _, r := range removed {
		if r.Kind == SNSSubscription {
			r.Part = "" // a hash
		}
		if summary := r.Summary(); summary != "" {
			lines = append(lines, summary)
		}
		for _, key := range slices.Sorted(maps.Keys(r.Kept)) {
			lines = append(lines, "keeps "+key)
		}
	}
	return strings.Join(lines, "; ")
}

// reload applies a file, which must reset what want describes, and only once.
func (f *fleet) reload(file, want string) {
	f.t.Helper()
	for _, want := range []string{want, ""} {
		preview, err := f.read(file).PreviewRemoved(f.t.Context(), f.records, f.options)
		if err != nil || describe(preview) != want {
			f.t.Errorf("the preview is %q (%v), want %q", describe(preview), err, want)
		}
		f.must(f.apply(file))
		for _, r := range preview {
			f.wantAsOnANewServer(file, r)
		}
	}
}

func (f *fleet) wantAsOnANewServer(file string, r Removed) {
	f.t.Helper()
	got, err := readSettings(f.t.Context(), f.server(), r.Item)
	if !r.isWhole() {
		f.must(err)
	}
	want := (&newServer{declared: f.read(file), options: f.options}).settings(f.t.Context(), r.Item)
	for _, key := range r.Keys {
		if got.fingerprint(key) != want.fingerprint(key) {
			f.t.Errorf("the %s has the %s %v, want %v", r.Item, key, got[key], want[key])
		}
	}
}

func TestRemovedSettingsAreReset(t *testing.T) {
	const (
		topic        = "topics: {t: {%}}"
		subscription = "topics: {dead: , t: {subscriptions: {s: {%}}}}"
		sqs          = "queues: {dead: , q: {%}}"
		sns          = "sns-topics: {n: {%}}"
		endpoint     = "{queues: {q: }, sns-topics: {n: {subscriptions: {q: {%}}}}}"
	)
	for _, c := range []struct{ file, before, after, want string }{
		{
			topic, "default-delay: 5s, max-delay: 1h, dedup-window: 1m, default-ttl: 1d, max-message-bytes: 4KiB, partition-key: $.id, files: parquet", "",
			"resets topic t (dedup-window, default-delay, default-ttl, files, max-delay, max-message-bytes, partition-key)",
		},
		{
			topic, "segments: 2, max-segments: 9, target-messages: 50, target-bytes: 1MB, retention-bytes: 1GB, retention-consumed: 1h", "",
			"resets topic t (max-segments, min-segments, retention-bytes, retention-consumed, target-bytes, target-messages)",
		},
		{
			topic, "compaction: latest_per_key, tombstone-grace: 2h, compact-unread: true", "compaction: latest_per_key",
			"resets topic t (compact-unread, tombstone-grace)",
		},
		{topic, "attribute: {team: shop, tier: one}", "attribute: {team: shop}", "resets topic t (attribute tier)"},
		{topic, "retention-age: forever, max-backlog-bytes: 0", "", "resets topic t (max-backlog-bytes); keeps retention-age"},
		{topic, "retention-age: 1d", "", "resets topic t (retention-age)"},
		{topic, "compaction: latest_per_key, tombstone-grace: 7d", "compaction: latest_per_key", "keeps tombstone-grace"},
		{topic, "compaction: latest_per_key, tombstone-grace: 7d, compact-unread: true", "", "resets topic t (compact-unread, compaction)"},
		{topic, "retention-age: 3d, max-backlog-bytes: 1GB, max-delay: 15m", "", ""}, // the defaults
		{topic, "segments: 2", "min-segments: 2", ""},
		{topic, "retention-age: 9d", "existing: true", ""},
		{topic, "retention-age: 9d, subscriptions: {s: {fair: true}}", "delete: true", ""},
		{topic, "subscriptions: {s: {fair: true, visibility-timeout: 30s}, plain: }", "", "resets subscription t/s (fair)"},
		{topic, "schedules: {daily: {interval: 1d, body: x}}", "", "deletes schedule t/daily"},
		{
			subscription, "visibility-timeout: 1m, max-deliveries: 3, dead-letter-topic: dead, max-in-flight: 5, backoff: 1s, backoff-jitter: 0.5", "",
			"resets subscription t/s (backoff, backoff-jitter, dead-letter-topic, max-deliveries, max-in-flight, visibility-timeout)",
		},
		{
			subscription, "filter: [a=b], max-in-flight-per-key: 2, max-latency: 1h, rate-limit: 5/s, rate-limit-per-key: 1/s, start: latest", "",
			"resets subscription t/s (filter, max-in-flight-per-key, max-latency, rate-limit, rate-limit-per-key)",
		},
		{subscription, "rate-limit: 5/s, rate-burst: 2", "rate-limit: 5/s", ""}, // the reload resets it
		{subscription, "trigger: {forward: dead}", "", "deletes trigger t/s"},
		{subscription, "trigger: {forward: dead}", "trigger: {delete: true}", ""},
		{subscription, "ordering: key, trigger: {forward: dead, batch: 5}", "trigger: {forward: dead}", ""},
		{subscription, "ordering: key", "", "keeps ordering"},
		{sqs, "MessageRetentionPeriod: 60", "", "resets queue q (MessageRetentionPeriod)"},
		{sqs, "MessageRetentionPeriod: 1209600", "", "keeps MessageRetentionPeriod"},
		{sqs, "VisibilityTimeout: 99, DelaySeconds: 0, tags: {a: b, c: d}", "tags: {a: b}", "resets queue q (VisibilityTimeout, tag c)"},
		{sqs, "RedrivePolicy: {deadLetterTargetArn: dead, maxReceiveCount: 3}", "", "resets queue q (RedrivePolicy)"},
		{"queues: {%}", "q.fifo: {VisibilityTimeout: 30, DelaySeconds: 5}", "", "resets queue q.fifo (DelaySeconds)"},
		{sns, "DisplayName: News, tags: {a: b}", "", "resets sns-topic n (DisplayName, tag a)"},
		{endpoint, "RawMessageDelivery: false, FilterPolicy: {kind: [new]}", "", "resets sns-subscription n (FilterPolicy)"},
		{"sns-topics: {n: {subscriptions: {%}}}\nqueues: {q: }", "q: {RawMessageDelivery: false}", "", ""},
	} {
		t.Run(c.before, func(t *testing.T) {
			f := newFleet(t)
			before, after := strings.Replace(c.file, "%", c.before, 1), strings.Replace(c.file, "%", c.after, 1)
			f.must(f.apply(before))
			f.reload(after, c.want)
			f.reload(before, "")
		})
	}
}

const (
	withSettings    = "topics: {t: {subscriptions: {s: {fair: true, max-in-flight: 5}}}}"
	withoutSettings = "topics: {t: {subscriptions: {s: }}}"
)

func TestManualChangeIsNotReset(t *testing.T) {
	f := newFleet(t)
	f.must(f.apply(withSettings))
	f.must(errorOf(f.server().UpdateSubscription(t.Context(), "t", "s", client.SubscriptionConfig{MaxInFlight: new(7)})))
	f.reload(withoutSettings, "resets subscription t/s (fair)")
	sub, err := f.server().GetSubscription(t.Context(), "t", "s")
	if err != nil || *sub.Config.MaxInFlight != 7 {
		t.Errorf("got %+v, %v; want the limit 7", sub, err)
	}
	f.must(f.apply(withSettings))
	f.must(f.server().DeleteTopic(t.Context(), "t"))
	f.reload("topics: {other: }", "")
}

func TestRefusedResetDoesNotStopAStart(t *testing.T) {
	f := newFleet(t)
	f.must(f.apply("topics: {dead: , t: {subscriptions: {s: {fair: true, max-deliveries: 3, dead-letter-topic: dead}}}}"))
	f.must(errorOf(f.server().UpdateSubscription(t.Context(), "t", "s", client.SubscriptionConfig{MaxDeliveries: new(9)})))
	f.reload(withoutSettings, "resets subscription t/s (fair); keeps dead-letter-topic")
}

func TestRollbackOfAFailedStartResetsItsSettings(t *testing.T) {
	f := newFleet(t)
	const other = "links: {l: {target: t}}\nsns-topics: {n: {subscriptions: {q: {RawMessageDelivery: true}}}}\nqueues: {q: }\n"
	f.must(f.apply(other + withoutSettings))
	if f.apply(strings.Replace(other, "target: t", "target: missing", 1)+withSettings) == nil {
		t.Fatal("a link to a missing topic was applied")
	}
	f.reload(other+withoutSettings, "resets subscription t/s (fair, max-in-flight)") // not the entries that were not reached
}

// These records are in users' data, so every later version must read them.
func TestStoredSettings(t *testing.T) {
	f := newFleet(t)
	f.must(f.read(withSettings).Apply(t.Context(), f.server().handler, slog.New(slog.DiscardHandler)))
	for name, after := range map[string]string{
		"configured/subscription/t/s": `{"kind":"subscription","name":"t","part":"s","values":{"max-in-flight":"ef2d127de37b942b"}}`,
		"leftover/subscription/t/s":   `{"kind":"subscription","name":"t","part":"s","values":{"fair":"b5bea41b6c623f7c"}}`,
		"leftover/topic/damaged/":     `{"kind":`,
	} {
		f.must(errorOf(f.records.Apply(t.Context(), meta.Put{Record: &record.Progress{Name: name, After: after}, Version: 1})))
	}
	f.reload(withoutSettings, "resets subscription t/s (fair, max-in-flight)")
}
