package reconcile

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const videosTopics = "videos videos.dead videos.done videos.results"

func (f *fleet) wantTopics(want string) {
	f.t.Helper()
	var names []string
	for topic, err := range f.server().ListTopics(f.t.Context(), "") {
		f.must(err)
		names = append(names, topic.Name)
	}
	if got := strings.Join(names, " "); got != want {
		f.t.Errorf("the topics are %q, want %q", got, want)
	}
}

// wantSettings compares some settings of an item, given as "key=value".
func (f *fleet) wantSettings(item Item, settings ...string) {
	f.t.Helper()
	values, err := readSettings(f.t.Context(), f.server(), item)
	f.must(err)
	for _, want := range settings {
		key, _, _ := strings.Cut(want, "=")
		if got := fmt.Sprint(key, "=", values[key]); got != want {
			f.t.Errorf("the %s has %s, want %s", item, got, want)
		}
	}
}

func TestDeclaredJobQueue(t *testing.T) {
	f, videos := newFleet(t), Item{Kind: JobQueue, Name: "videos"}
	const file = `
topics:
  videos: {subscriptions: {audit: {}}}
  videos.dead: {retention-age: 1d}
job-queues:
  videos:
    max-in-flight-per-key: 2
    dedup-window: 1h
    max-latency: 0
    trigger: {function: encode, mode: async, job-timeout: 1h}
    schedules: {nightly: {cron: "0 3 * * *", body: all}}
`
	f.must(f.apply(file))
	f.wantTopics(videosTopics)
	f.wantSettings(videos, "max-in-flight-per-key=2", "dedup-window=3600", "max-deliveries=5", "fair=true", "retention-age=0", "max-latency=86400")
	f.wantSettings(Item{Kind: Topic, Name: "videos.dead"}, "retention-age=86400", "attribute job-queue-part=dead")
	trigger, err := f.server().GetTrigger(t.Context(), "videos", "workers")
	if err != nil || trigger.Mode != "async" {
		t.Errorf("got the trigger %+v, %v", trigger, err)
	}
	f.must(errorOf(f.server().GetSchedule(t.Context(), "videos", "nightly")))
	f.must(errorOf(f.server().GetSubscription(t.Context(), "videos", "audit")))

	changes := func(file string) (summaries []string) {
		f.must(f.read(file).DryRun(t.Context(), f.records, Options{}, func(summary string, _ []string) { summaries = append(summaries, summary) }))
		f.must(f.apply(file))
		return summaries
	}
	if got := changes(file); got != nil {
		t.Errorf("the same file %q", got)
	}
	f.must(f.server().DeleteTopic(t.Context(), "videos.done"))
	got := changes(strings.NewReplacer("key: 2", "key: 3\n    result-lookup: 1d", "window: 1h", "window: 2h").Replace(file))
	const want = "changes job-queue videos (dedup-window: 1h -> 2h, max-in-flight-per-key: 2 -> 3, result-lookup: 7d -> 1d, " +
		"topic videos.done: deleted -> created) at file.job-queues"
	if len(got) != 1 || got[0] != want {
		t.Errorf("got %q, want %q", got, want)
	}
	f.wantTopics(videosTopics)
	f.wantSettings(videos, "max-in-flight-per-key=3", "dedup-window=7200")
	f.wantSettings(Item{Kind: Topic, Name: "videos.results"}, "retention-consumed=86400")
}

func TestRemovedSettingsOfAJobQueue(t *testing.T) {
	for _, c := range []struct{ before, after, want string }{
		{
			"max-deliveries: 2, backoff: 1m, fair: false, max-latency: 1h, result-lookup: 1d, max-in-flight-per-key: 2, rate-limit: 5/s", "videos: {}",
			"resets job-queue videos (backoff, fair, max-deliveries, max-in-flight-per-key, max-latency, rate-limit, result-lookup)",
		},
		{
			"max-delay: 1h, dedup-window: 0, retention-consumed: 10m, retention-age: 9d, max-backlog-bytes: 1MB, attribute: {team: a}", "videos: {}",
			"resets job-queue videos (attribute team, dedup-window, max-backlog-bytes, max-delay, retention-age, retention-consumed)",
		},
		{"retention-consumed: 2d, result-lookup: 30d, ordering: key", "videos: {}", "keeps ordering; keeps result-lookup; keeps retention-consumed"},
		{"max-deliveries: 2, trigger: {function: f}", "", "resets job-queue videos (max-deliveries); deletes trigger videos/workers"},
		{"max-deliveries: 2", "videos: {existing: true}", ""},
	} {
		t.Run(c.before, func(t *testing.T) {
			f := newFleet(t)
			f.must(f.apply("job-queues: {videos: {" + c.before + "}}"))
			f.reload("job-queues: {"+c.after+"}", c.want)
			f.wantTopics(videosTopics)
		})
	}
}

func TestCodeDoesNotChangeADeclaredJobQueue(t *testing.T) {
	for file, want := range map[string]string{
		"job-queues: {videos: {max-deliveries: 2}}":                              "max_delay max_deliveries",
		"job-queues: {videos: {}}":                                               "max_delay max_deliveries",
		"topics: {videos: {subscriptions: {workers: {max-deliveries: 2}}}}":      "max_deliveries",
		"{links: {live: {target: videos}}, topics: {videos: {max-delay: 1h}}}":   "max_delay",
		"job-queues: {videos: {existing: true, trigger: {function: f}}}":         "",
		"topics: {videos: {subscriptions: {workers: {trigger: {function: f}}}}}": "",
	} {
		t.Run(file, func(t *testing.T) {
			f := newFleet(t)
			kept := func() string {
				q, err := f.server().CreateJobQueue(t.Context(), "videos", wire.JobQueueConfig{
					Topic: wire.TopicConfig{MaxDelay: new(60.0)}, Subscription: wire.SubscriptionConfig{MaxDeliveries: new(3)},
				})
				f.must(err)
				names := slices.DeleteFunc([]string{"max_delay", "max_deliveries"}, func(name string) bool { return !strings.Contains(q.Difference, name+":") })
				return strings.Join(names, " ")
			}
			f.must(errorOf(f.server().CreateJobQueue(t.Context(), "videos", wire.JobQueueConfig{})))
			f.must(f.apply(file))
			if got := kept(); got != want {
				t.Errorf("the queue keeps %q, want %q", got, want)
			}
			f.must(f.apply("topics: {}"))
			if got := kept(); got != "" {
				t.Errorf("without its entry, the queue keeps %q", got)
			}
		})
	}
}

func TestDeclaredJobQueueGetsItsSubscriptionBack(t *testing.T) {
	f := newFleet(t)
	f.must(f.apply("job-queues: {videos: {dedup-window: 1h}}"))
	f.must(f.server().DeleteSubscription(t.Context(), "videos", "workers"))
	f.must(f.apply("job-queues: {videos: {dedup-window: 2h, max-deliveries: 2}}"))
	f.wantSettings(Item{Kind: JobQueue, Name: "videos"}, "dedup-window=7200", "max-deliveries=2", "fair=true")
}

func TestDeletingAJobQueue(t *testing.T) {
	const deletion = "job-queues: {videos: {delete: true}, orders: {delete: true}}"
	f := newFleet(t)
	f.must(f.apply("{job-queues: {videos: {}}, topics: {orders: {}, orders.dead: {}}}"))
	f.must(f.server().DeleteTopic(t.Context(), "videos.results")) // as an interrupted deletion leaves it
	f.must(f.server().DeleteTopic(t.Context(), "videos.done"))
	f.must(errorOf(f.server().CreateTopic(t.Context(), "videos.done", client.TopicConfig{})))
	f.must(f.apply(deletion))
	f.wantTopics("orders orders.dead videos.done")

	f.must(f.server().DeleteTopic(t.Context(), "videos.done"))
	f.must(errorOf(f.server().CreateJobQueue(t.Context(), "videos", wire.JobQueueConfig{})))
	f.must(f.apply(deletion))
	f.wantTopics("orders orders.dead " + videosTopics)
}

func TestInvalidJobQueues(t *testing.T) {
	for file, want := range map[string]string{
		"job-queues: {orders: {max-deliveries: 2}}":                                "is not a job queue",
		"job-queues: {orders: {existing: true}}":                                   "is not a job queue",
		"job-queues: {videos: {existing: true}}":                                   "there is no such job-queue",
		"job-queues: {videos: {existing: true, fair: true}}":                       "can have no settings here",
		"job-queues: {videos: {max-deliveries: 0}}":                                "max-deliveries: must be 1 to",
		"job-queues: {videos: {dead-letter-topic: orders}}":                        "unknown setting",
		"{job-queues: {videos: }, topics: {videos: {max-delay: 1h}}}":              "under job-queues",
		"{job-queues: {videos: }, topics: {videos: {subscriptions: {workers: }}}}": "under job-queues",
	} {
		f := newFleet(t)
		f.must(f.apply("topics: {orders: {subscriptions: {workers: }}}"))
		d, err := ReadInline("file", file, Account{}, nil)
		if err == nil {
			err = d.Apply(t.Context(), f.server().handler, slog.New(slog.DiscardHandler))
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", file, err, want)
		}
		f.wantTopics("orders")
	}
}

func TestJobQueuesAreValidatedWithoutData(t *testing.T) {
	f, logger := newFleet(t), slog.New(slog.DiscardHandler)
	needsData, err := f.read("job-queues: {videos: {trigger: {function: f}}}").ValidateWithoutData(t.Context(), Options{}, logger)
	if needsData || err != nil {
		t.Errorf("a valid file needs data: %t, %v", needsData, err)
	}
	for _, file := range []string{"job-queues: {videos: {result-lookup: 0}}", "job-queues: {videos: {trigger: {function: f, mode: async}}}"} {
		if _, err := f.read(file).ValidateWithoutData(t.Context(), Options{}, logger); err == nil {
			t.Errorf("%s is accepted", file)
		}
	}
}
