package compact_test

import (
	"crypto/sha256"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	largeJob = 300_000
	// freeingTime is the few hours within which a finished body must be gone.
	freeingTime = 5 * time.Hour
)

// jobQueue is a deployment with the job queue "q", on a fake clock.
type jobQueue struct {
	*fixture
	profile system.Profile
	// free is the free space of a data folder.
	free int64
	// bodies has every job that was sent, by its key, and ids those that have an offset.
	bodies map[string][]byte
	ids    map[string]queue.MessageID
}

func withJobQueue(t *testing.T, profile system.Profile, config wire.JobQueueConfig, test func(q *jobQueue)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		q := &jobQueue{profile: profile, free: emptyDisk, bodies: make(map[string][]byte), ids: make(map[string]queue.MessageID)}
		deps := system.Deps{Profile: profile}
		if profile == system.Embedded() {
			deps.Disk = diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { return emptyDisk, q.free, nil }})
		}
		q.fixture = &fixture{System: testsys.New(teststore.New(t, teststore.Options{RealTime: true}), deps)}
		q.Must(q.JobQueues.Create(t.Context(), "q", jobqueue.Request{JobQueueConfig: config}))
		test(q)
	})
}

// onEachProfile runs a test of a job queue with the default settings.
func onEachProfile(t *testing.T, test func(q *jobQueue)) {
	t.Helper()
	testsys.EachProfile(t, func(t *testing.T) { withJobQueue(t, testsys.Profile(t), wire.JobQueueConfig{}, test) })
}

// job returns a job whose body cannot be compressed.
func (q *jobQueue) job(key string, size int) produce.Message {
	body := make([]byte, size)
	q.Must(rand.NewChaCha8(sha256.Sum256([]byte(key))).Read(body))
	q.bodies[key] = body
	return produce.Message{Key: []byte(key), Body: body}
}

// sendEach sends a job of the same size for each key, in separate requests.
func (q *jobQueue) sendEach(size int, keys ...string) {
	q.T.Helper()
	for _, key := range keys {
		q.Send("q", q.job(key, size))
	}
}

// take claims all that a subscription has, and returns the receipts by key. It checks the bodies.
func (q *jobQueue) take(topic, sub string) map[string]queue.Receipt {
	q.T.Helper()
	receipts, stored := make(map[string]queue.Receipt), make(map[queue.MessageID]readMessage)
	for {
		claimed := q.Claim(topic, sub, 100)
		if len(claimed.Deliveries) == 0 {
			return receipts
		}
		for _, d := range claimed.Deliveries {
			q.decode(d, stored)
			for off := d.Offset; off < d.Offset+queue.Offset(d.Count); off++ {
				id := queue.MessageID{Segment: d.Segment, Offset: off}
				key := stored[id].key
				if _, isRetry := q.ids[key]; topic == "q" && !isRetry {
					q.ids[key] = id
				}
				if want, ok := q.bodies[key]; !ok || stored[id].body != string(want) {
					q.T.Fatalf("message %s has the key %q and a wrong body", id, key)
				}
				receipts[key] = queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: off, Hi: off + 1}
			}
		}
	}
}

func (q *jobQueue) release(topic, sub string, receipt queue.Receipt, options consume.ReleaseOptions) {
	q.T.Helper()
	errs, err := q.Consume.Release(q.T.Context(), topic, sub, []queue.Receipt{receipt}, options)
	q.Must(err)
	q.Must(errs[0])
}

var forAMonth = consume.ReleaseOptions{Delay: 30 * 24 * time.Hour, HasDelay: true, Uncounted: true}

// finishAllBut postpones the given jobs, and acknowledges all others. It returns the receipts.
func (q *jobQueue) finishAllBut(sub string, postponed ...string) map[string]queue.Receipt {
	q.T.Helper()
	receipts := q.take("q", sub)
	for _, key := range slices.Sorted(maps.Keys(receipts)) {
		if slices.Contains(postponed, key) {
			q.release("q", sub, receipts[key], forAMonth)
		} else {
			q.Ack("q", sub, receipts[key])
		}
	}
	return receipts
}

// fail dead-letters the given jobs, and acknowledges all others.
func (q *jobQueue) fail(keys ...string) {
	q.T.Helper()
	receipts := q.take("q", "workers")
	for _, key := range keys {
		q.release("q", "workers", receipts[key], consume.ReleaseOptions{DeadLetter: true})
		delete(receipts, key)
	}
	for _, receipt := range receipts {
		q.Ack("q", "workers", receipt)
	}
}

// wait runs the leader and the compactor of the deployment for a while.
func (q *jobQueue) wait(d time.Duration) {
	q.T.Helper()
	const interval = 5 * time.Minute
	for i := range d / interval {
		time.Sleep(interval)
		q.Must(q.Maintenance.Run(q.T.Context(), maintenance.Options{CheckInterval: time.Minute}))
		q.Must(q.Compact.Run(q.T.Context()))
		if i%4 == 3 {
			q.Must(q.Compact.Repack(q.T.Context()))
		}
	}
}

// storedBytes returns the size of all objects and payload records.
func (q *jobQueue) storedBytes() (total int64) {
	for _, key := range q.ObjectKeys() {
		info, err := q.Objects.Head(q.T.Context(), key)
		q.Must(err)
		total += info.Size
	}
	for _, item := range q.Records.All() {
		if payload, ok := item.Record.(*record.Payload); ok {
			total += int64(len(payload.Data))
		}
	}
	return total
}

// wantReadable checks the keys and bodies of a topic's messages.
func (q *jobQueue) wantReadable(topic string, keys ...string) {
	q.T.Helper()
	var got []string
	for _, msg := range q.read(topic) {
		got = append(got, msg.key)
		if msg.body != string(q.bodies[msg.key]) {
			q.T.Errorf("%s: the job %q has a wrong body", topic, msg.key)
		}
	}
	slices.Sort(got)
	if want := slices.Sorted(slices.Values(keys)); !slices.Equal(got, want) {
		q.T.Errorf("%s has the jobs %q, want %q", topic, got, want)
	}
}

// wantOnly checks that the stores hold the bodies of the given jobs and little else, and are consistent.
func (q *jobQueue) wantOnly(keys ...string) {
	q.T.Helper()
	const overhead = 20_000
	if got, want := q.storedBytes(), q.bytesOf(keys...); got < want || got > want+overhead {
		q.T.Errorf("%d bytes are stored, want the %d of %q", got, want, keys)
	}
	if found := q.Fsck(); len(found) > 0 {
		q.T.Errorf("fsck found %q", found)
	}
}

func (q *jobQueue) bytesOf(keys ...string) (total int64) {
	for _, key := range keys {
		total += int64(len(q.bodies[key]))
	}
	return total
}

// wantJobs checks that the queue stores and counts exactly the given jobs.
func (q *jobQueue) wantJobs(keys ...string) {
	q.T.Helper()
	q.wantReadable("q", keys...)
	q.wantOnly(keys...)
	if got, want := q.Status("q").Bytes, uint64(q.bytesOf(keys...)); got != want {
		q.T.Errorf("the topic counts %d bytes, want %d", got, want)
	}
}

func (q *jobQueue) wantState(key, want string) {
	q.T.Helper()
	got, err := q.Lookup.GetJob(q.T.Context(), "q", q.ids[key].String(), 0)
	if err != nil || got.State != want {
		q.T.Errorf("the job %q is %q, %v; want %q", key, got.State, err, want)
	}
}
