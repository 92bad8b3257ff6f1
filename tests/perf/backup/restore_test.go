//go:build unix

package backup

import (
	"bytes"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/backup"
	"github.com/spillway-mq/spillway/internal/store/blob/fileblob"
	"github.com/spillway-mq/spillway/internal/store/bucketbackup"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/fakes3"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/membucket"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	messagesPerSecond = 10
	subscription      = "workers"
	// consumeInterval is long, to save time: the number of commits between two uploads hardly changes the backup.
	consumeInterval = 20 * time.Second
	maxRestoreTime  = time.Minute
)

// TestRestoreOfADay ships a day of traffic on a fake clock, and times `spillway restore` from a bucket on loopback. The topic has
// no retention, so the restore includes every message. The full run needs about 8 GB of memory.
func TestRestoreOfADay(t *testing.T) {
	binary, duration := process.Build(t), 5*time.Minute
	if isFull() {
		duration = 24 * time.Hour
	}
	shipped, dir := membucket.New(), memoryDir(t)
	faketime.Test(t, func(t *testing.T) { shipTraffic(t, dir, shipped, duration) })
	must(t, os.RemoveAll(dir))
	handler, backend := fakes3.New(t)
	names, err := shipped.List(t.Context(), "")
	must(t, err)
	files, size := len(names), shipped.Size()
	for _, name := range names {
		data, err := shipped.Get(t.Context(), name)
		must(t, err)
		_, err = backend.PutObject(fakes3.BucketName, name, map[string]string{}, bytes.NewReader(data), int64(len(data)), nil)
		must(t, err)
		must(t, shipped.Delete(t.Context(), name))
	}

	bucket, data := fakes3.Serve(t, handler), filepath.Join(t.TempDir(), "data")
	restore := exec.CommandContext(t.Context(), binary, "restore", "s3://"+bucket.Name, "--data", data, "--bucket-endpoint", bucket.Endpoint) // #nosec G204 -- the test's own
	restore.Env = append(os.Environ(), bucket.Env()...)
	began := time.Now()
	if out, err := restore.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	took := time.Since(began)
	t.Logf("%v of traffic are %d files with %d MB in the bucket, and take %v to restore", duration, files, size/1e6, took.Round(time.Millisecond))
	if isFull() && took > maxRestoreTime {
		t.Errorf("the target is %v", maxRestoreTime)
	}
	if got, want := countMessages(t, binary, data), int(duration.Seconds())*messagesPerSecond; got != want {
		t.Errorf("%d messages were restored, want %d", got, want)
	}
}

// memoryDir returns a folder in memory if the system has one, because the syncs of a day take many minutes on a disk.
func memoryDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/dev/shm", "spillway-")
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}

// shipTraffic sends one batch each second, consumes, and compacts as often as a server does.
func shipTraffic(t *testing.T, dir string, bucket bucketbackup.Bucket, duration time.Duration) {
	ctx, tracker, noise := t.Context(), bucketbackup.NewTracker(time.Now), seed.Source(t)
	check := func(results ...any) { t.Helper(); must(t, teststore.LastError(results...)) }
	objects, err := fileblob.Open(filepath.Join(dir, backup.ObjectsName), time.Now, fileblob.Options{})
	must(t, err)
	defer func() { check(objects.Close()) }()
	records, err := boltmeta.Open(filepath.Join(dir, backup.MetaName), boltmeta.Options{Feed: tracker})
	must(t, err)
	defer func() { check(records.Close()) }()
	s := system.New(system.Deps{Meta: records, Blob: tracker.Objects(objects), Presigner: teststore.Presigner{}, Profile: system.Embedded()})
	shipper, err := bucketbackup.Start(bucketbackup.Options{
		Bucket: bucket, Records: records, Objects: objects, Tracker: tracker, Dir: dir, IDs: seed.IDs(t), Logger: slog.New(slog.DiscardHandler),
	})
	must(t, err)
	defer func() { check(shipper.Close(ctx)) }()

	check(s.Topics.Create(ctx, topic, topics.Config{}))
	check(s.Topics.CreateSubscription(ctx, topic, subscription, topics.SubscriptionConfig{}, topics.Start{}))
	for elapsed := time.Second; elapsed <= duration; elapsed += time.Second {
		messages := make([]produce.Message, messagesPerSecond)
		for i := range messages {
			messages[i].Body = randomBody(noise)
		}
		check(s.Produce.Produce(ctx, produce.Request{Topic: topic, Messages: messages}))
		if elapsed%consumeInterval == 0 {
			claimed, err := s.Consume.Claim(ctx, consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: 500})
			must(t, err)
			errs, err := s.Consume.Ack(ctx, topic, subscription, testsys.Receipts(claimed))
			must(t, errors.Join(append(errs, err)...))
		}
		if elapsed%background.CompactInterval == 0 {
			check(s.Compact.Run(ctx))
		}
		time.Sleep(time.Second)
	}
}

func countMessages(t *testing.T, binary, data string) (n int) {
	s := process.NewWith(t, process.Options{Binary: binary, Data: data})
	s.Start()
	c, err := client.New(s.URL(), client.Options{HTTPClient: &http.Client{Transport: s.Pool}})
	must(t, err)
	for segment, err := range c.Segments(t.Context(), topic) {
		must(t, err)
		n += int(segment.NextOffset)
	}
	return n
}
