package provider_test

import (
	"fmt"
	"testing"

	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
)

const (
	videos      = "job-queues: {videos: {max-in-flight-per-key: 2, trigger: {function: encode, mode: async, job-timeout: 1h}}}"
	videosParts = "videos videos.dead videos.done videos.results videos/workers"
)

// videosSettings describes the settings of the job queue videos that have their own defaults, and how long it keeps its results.
func (d *deployment) videosSettings() string {
	d.t.Helper()
	q, err := d.sys.JobQueues.Read(d.t.Context(), "videos")
	d.must(err)
	results, err := d.sys.Catalog.Reload(d.t.Context(), "videos.results")
	d.must(err)
	if !q.Workers.JobQueue {
		d.t.Error("the subscription is an ordinary one")
	}
	w, c := q.Workers, q.Topic.Config
	return fmt.Sprint(w.MaxDeliveries, w.Backoff, w.Fair, c.DedupWindow, c.MaxDelay, c.Retention.Consumed, w.ResultLookup, results.Topic.Config.Retention.Consumed)
}

func (d *deployment) hasVideosSettings(want string) {
	d.t.Helper()
	if got := d.videosSettings(); got != want {
		d.t.Errorf("the job queue has the settings\n%s\nwant\n%s", got, want)
	}
}

const videosDefaults = "5 [1s 5s 30s 1m0s] true 24h0m0s 8784h0m0s 1h0m0s 168h0m0s 168h0m0s"

func TestDroppedSettingsOfAJobQueueReturnToItsDefaults(t *testing.T) {
	inDeployment(t, func(_ *testing.T, d *deployment) {
		const changed = "job-queues: {videos: {max-deliveries: 2, backoff: 1m, fair: false, dedup-window: 0, max-delay: 1h, retention-consumed: 10m, result-lookup: 1d}}"
		r := d.resource("Media", "Queues")
		for range 2 { // by a creation, and by an update
			r.apply(changed)
			d.hasVideosSettings("2 [1m0s] false 0s 1h0m0s 10m0s 24h0m0s 24h0m0s")
			r.apply("job-queues: {videos: {}}")
			d.hasVideosSettings(videosDefaults)
		}
	})
}

func TestJobQueueKeepsLessOnlyWhenAskedAndAfterTheDeployment(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r := d.resource("Media", "Queues")
		r.apply(videos)
		before := d.snapshot()
		a := r.begin(r.with("job-queues: {videos: {max-deliveries: 2, retention-consumed: 10m, result-lookup: 1d}}"))
		d.must(a.err)
		d.hasVideosSettings("2" + videosDefaults[1:])
		a.rollBack()
		d.isAsBefore(before)

		r.apply("job-queues: {videos: {retention-consumed: 2h, result-lookup: 30d}}")
		contains(t, r.apply("job-queues: {videos: {}}"), "did not get its earlier result-retention and retention-consumed back")
		d.hasVideosSettings("5 [1s 5s 30s 1m0s] true 24h0m0s 8784h0m0s 2h0m0s 720h0m0s 720h0m0s")
	})
}

func TestCodeDoesNotChangeAJobQueueThatAStackDeclares(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		start := func() string {
			q, err := d.CreateJobQueue(t.Context(), "videos", wire.JobQueueConfig{Subscription: wire.SubscriptionConfig{MaxDeliveries: new(3)}})
			d.must(err)
			return q.Difference
		}
		r := d.resource("Media", "Queues")
		r.apply("job-queues: {videos: {}}")
		d.resource("Encoder", "Trigger").apply("job-queues: {videos: {existing: true, trigger: {function: encode}}}")
		d.resource("Audit", "Parts").apply("topics: {videos: {subscriptions: {workers: {}}}}")
		contains(t, start(), "max_deliveries: 5, not 3 (the queue follows its declaration")
		d.hasVideosSettings(videosDefaults)
		r.remove()
		if got := start(); got != "" {
			t.Errorf("without the declaration, got the difference %q", got)
		}
		d.hasVideosSettings("3" + videosDefaults[1:])
	})
}

func TestRemovalOfAJobQueue(t *testing.T) {
	for name, c := range map[string]struct {
		prepare       func(*deployment)
		after         string
		deleteData    bool
		left, because string
	}{
		"by default":      {left: videosParts, because: "kept the job-queue videos: DeleteData is not set"},
		"with DeleteData": {deleteData: true},
		"it existed": {
			prepare:    func(d *deployment) { d.must(errorOf(d.CreateJobQueue(d.t.Context(), "videos", wire.JobQueueConfig{}))) },
			deleteData: true, left: videosParts, because: "kept the job-queue videos: it existed before this resource declared it",
		},
		"it only lacked its subscription": {
			prepare: func(d *deployment) {
				d.byHand("job-queues: {videos: {}}")
				d.must(d.DeleteSubscription(d.t.Context(), "videos", "workers"))
			},
			deleteData: true, left: videosParts, because: "kept the job-queue videos: it existed before this resource declared it",
		},
		"its results are read": {
			after: "topics: {videos.results: {subscriptions: {audit: {}}}}", deleteData: true,
			left:    "videos videos.dead videos.done videos.results videos.results/audit videos/workers",
			because: "kept the job-queue videos: it is used by subscription videos.results/audit",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inDeployment(t, func(t *testing.T, d *deployment) {
				if c.prepare != nil {
					c.prepare(d)
				}
				r := d.resource("Media", "Queues")
				r.extra["DeleteData"] = fmt.Sprint(c.deleteData)
				r.apply(videos)
				d.has(videosParts + " videos/workers!")
				d.byHand(c.after)
				d.send("videos")
				if got := r.remove(); got != c.because {
					t.Errorf("got the notices %q, want %q", got, c.because)
				}
				d.has(c.left)
			})
		})
	}
}

func TestJobQueueWithEntriesForItsTopics(t *testing.T) {
	inDeployment(t, func(t *testing.T, d *deployment) {
		r, other := d.resource("Media", "Queues", "DeleteData"), d.resource("Encoder", "Trigger", "DeleteData")
		const entries = "{job-queues: {videos: {}}, topics: {videos.dead: {retention-age: 14d}, videos.results: {existing: true, subscriptions: {mail: {}}}}}"
		r.apply(entries)
		other.apply("job-queues: {videos: {existing: true, trigger: {function: encode}}}")
		const all = "videos videos.dead videos.done videos.results videos.results/mail videos/workers"
		d.has(all + " videos/workers!")
		other.remove()
		d.has(all)
		if notices := r.remove(); notices != "" {
			t.Errorf("got the notices %q", notices)
		}
		d.has("")
	})
}

func TestJobQueueWhoseProcessStopsAtEveryWrite(t *testing.T) {
	for writes, finished := int64(0), false; !finished; writes++ {
		inDeployment(t, func(_ *testing.T, d *deployment) {
			r := d.resource("Media", "Queues", "DeleteData")
			finished = r.interrupt(writes, videos)
			r.remove()
			d.has("")

			r.apply(videos)
			finished = r.interrupt(writes, nil) && finished
			d.has("")
		})
	}
}

func TestCarryOverOfAJobQueue(t *testing.T) {
	inDeployment(t, func(_ *testing.T, d *deployment) {
		r := d.resource("Media", "Queues", "DeleteData")
		for _, declarations := range []string{videos, "job-queues: {videos: {max-deliveries: 2, result-lookup: 9d}}"} {
			backup := d.backUp()
			r.apply(declarations)
			want, settings := d.snapshot(), d.videosSettings()
			d.restore(backup)
			d.hasSettings(want)
			d.hasVideosSettings(settings)
		}
		r.remove()
		d.has("")
	})
}
