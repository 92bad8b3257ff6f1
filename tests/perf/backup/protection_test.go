//go:build unix

package backup

import (
	"fmt"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/membucket"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	// The disk is lost after probeDuration, during which one message is sent every probeInterval.
	probeDuration, probeInterval = 20 * time.Second, 100 * time.Millisecond

	maxLoss = 2 * time.Second
	// These are ratios to the bytes of the bodies.
	maxUpload, maxStored = 0.01, 1.1
)

// dataset is the content of a folder, and the link to its bucket.
type dataset struct {
	bytes, bitsPerSecond int64
	messageBytes, batch  int
}

// TestProtection_Smoke measures what restarts, crashes, idle days and a slow restore cost, in virtual time.
func TestProtection_Smoke(t *testing.T) {
	// The link shrinks with the data, so that uploading everything still takes longer than probeDuration.
	datasets := []dataset{{6e6, 1.6e6, 100_000, 1}, {6e6, 1.6e6, 1000, 7}}
	if isFull() {
		datasets = []dataset{{150e6, 40e6, 100_000, 10}, {1500e6, 40e6, 100_000, 10}, {150e6, 40e6, 1000, 7}}
	}
	for _, d := range datasets {
		run := func(name string, measure func(*experiment)) {
			t.Run(fmt.Sprintf("%d MB of %d KB/%s", d.bytes/1e6, d.messageBytes/1000, name), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) { measure(newExperiment(t, d)) })
			})
		}
		// Each of these begins with new data, which compaction has not rewritten yet.
		run("four restarts", (*experiment).measureRestarts)
		run("restart", (*experiment).measureLossAfterRestart)
		run("crash", (*experiment).measureLossAfterCrash)
		run("aged", func(e *experiment) {
			e.measureIdleDays()
			e.measureRestarts()
			e.measureLossAfterRestart()
			e.measureLossAfterCrash()
		})
	}
}

// experiment is a server with a dataset.
type experiment struct {
	*virtualServer
	dataset
}

// newExperiment sends the dataset at half the speed of the link, and waits until it is shipped.
func newExperiment(t *testing.T, d dataset) *experiment {
	e := &experiment{&virtualServer{t: t, dir: memoryDir(t), bucket: newRemoteBucket(membucket.New(), d.bitsPerSecond)}, d}
	e.start()
	_, err := e.client.CreateTopic(t.Context(), topic, client.TopicConfig{})
	must(t, err)
	_, err = e.client.CreateSubscription(t.Context(), topic, subscription, client.SubscriptionConfig{})
	must(t, err)
	noise, batchBytes := seed.Source(t), int64(d.batch*d.messageBytes)
	for range d.bytes / batchBytes {
		messages := make([]client.Message, d.batch)
		for i := range messages {
			messages[i].Body = make([]byte, d.messageBytes)
			_, _ = noise.Read(messages[i].Body) // never fails
		}
		must(t, send(t.Context(), e.client, messages))
		time.Sleep(time.Duration(2 * 8 * batchBytes * int64(time.Second) / d.bitsPerSecond))
	}
	t.Logf("the backup has caught up %v after the last message", e.awaitShipped())
	e.report("uploaded until then", e.bucket.uploaded.Load())
	return e
}

func (e *experiment) report(what string, bytes int64) (ratio float64) {
	e.t.Helper()
	ratio = float64(bytes) / float64(e.bytes)
	e.t.Logf("%s: %.4f MB, %.2f× the bodies", what, float64(bytes)/1e6, ratio)
	return ratio
}

func (e *experiment) check(what string, bytes int64, maxRatio float64) {
	e.t.Helper()
	if e.report(what, bytes) > maxRatio {
		e.t.Errorf("%s: the target is %v×", what, maxRatio)
	}
}

// measureIdleDays continues until what compaction has replaced has left the history.
func (e *experiment) measureIdleDays() {
	for day := 1; day <= 5; day++ {
		uploaded, lag := e.idle(24 * time.Hour)
		what := fmt.Sprint("uploaded on idle day ", day)
		if day > 1 {
			e.check(what, uploaded, maxUpload)
			continue
		}
		e.report(what, uploaded)
		e.report("the bucket after that day", e.bucket.Size())
		e.t.Logf("worst lag on that day: %v", lag)
		if lag > 2*time.Second {
			e.t.Errorf("compaction held up the log for %v", lag)
		}
	}
}

func (e *experiment) measureRestarts() {
	e.report("the folder", e.sizeOf("."))
	e.report("meta.db", e.sizeOf("meta.db"))
	files, messages := e.bucket.Clone(), e.countMessages()
	var worst int64
	for range 4 {
		before := e.bucket.uploaded.Load()
		e.stop()
		e.start()
		time.Sleep(2 * time.Second)
		e.awaitShipped()
		worst = max(worst, e.bucket.uploaded.Load()-before)
	}
	e.check("uploaded for a restart", worst, maxUpload)
	e.check("the bucket after four restarts", e.bucket.Size(), maxStored)

	slow, began := newRemoteBucket(files, e.bitsPerSecond/8), time.Now()
	if got := e.countRestored(slow); got != messages {
		e.t.Errorf("%d messages were restored, want %d", got, messages)
	}
	e.t.Logf("a restore at %g Mbit/s takes %v", float64(slow.bitsPerSecond)/1e6, time.Since(began).Round(time.Second))
	e.check("downloaded for it", slow.downloaded.Load(), maxStored)
}

func (e *experiment) measureLossAfterRestart() {
	e.stop()
	if e.measureLoss("restart") > maxLoss {
		e.t.Errorf("the target is %v", maxLoss)
	}
}

func (e *experiment) measureLossAfterCrash() {
	e.crash()
	e.measureLoss("crash")
	e.report("uploaded after the crash", e.bucket.uploaded.Load())
	e.check("of that, objects", e.bucket.uploadedObjects.Load(), maxUpload)
}

// measureLoss starts the server, sends messages for probeDuration, and returns how much of that time a restore lacks.
func (e *experiment) measureLoss(after string) time.Duration {
	e.start()
	for range probeDuration / probeInterval {
		time.Sleep(probeInterval)
		must(e.t, send(e.t.Context(), e.client, []client.Message{{Body: []byte("probe")}}))
	}
	files, sent := e.bucket.Clone(), e.countMessages()
	caughtUp := e.awaitShipped()
	loss := time.Duration(sent-e.countRestored(files)) * probeInterval
	e.t.Logf("lost %v after a %s: the last %v; the backup catches up %v later", probeDuration, after, loss, caughtUp)
	return loss
}

func (e *experiment) countRestored(bucket local.BackupBucket) int {
	restored := &virtualServer{t: e.t, dir: memoryDir(e.t)}
	_, err := new(local.Restorer).RestoreFromBucket(e.t.Context(), bucket, local.RestoreOptions{}, restored.dir)
	must(e.t, err)
	restored.start()
	defer restored.discard()
	return restored.countMessages()
}
