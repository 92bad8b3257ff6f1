package api

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/membucket"
	"github.com/spillway-mq/spillway/tests/support/powerloss"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

type acknowledgedMessage struct {
	id   client.MessageID
	body []byte
}

// externalState is what a power failure does not undo.
type externalState struct {
	bucket   *membucket.Bucket
	messages []acknowledgedMessage
}

// recordingBucket keeps each externalState of a workload, and sets progress to the index of the latest.
type recordingBucket struct {
	*membucket.Bucket
	progress *atomic.Int64

	mu     sync.Mutex // guards states
	states []externalState
}

func (b *recordingBucket) record(acknowledged ...acknowledgedMessage) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.states = append(b.states, externalState{b.Clone(), slices.Concat(b.states[len(b.states)-1].messages, acknowledged)})
	b.progress.Add(1)
}

func (b *recordingBucket) Put(ctx context.Context, name string, data []byte) error {
	defer b.record()
	return b.Bucket.Put(ctx, name, data)
}

func (b *recordingBucket) Delete(ctx context.Context, names ...string) error {
	defer b.record()
	return b.Bucket.Delete(ctx, names...)
}

// TestPowerLossWithBackup checks the order of syncs and uploads over a first start and a graceful restart. Each image must be
// allowed to continue the backup as it was at that moment, and the backup must then have every acknowledged message.
func TestPowerLossWithBackup(t *testing.T) {
	noError := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	serve := func(dir string, bucket local.BackupBucket, use func(*client.Client)) {
		server, err := local.Start(ctx, local.Options{Dir: dir, Listen: "127.0.0.1:0", Backup: local.ContinuousBackup{Bucket: bucket}})
		noError(err)
		defer func() { noError(server.Close(ctx)) }()
		c, err := client.New(server.URL(), client.Options{})
		noError(err)
		defer c.Close()
		use(c)
	}
	send := func(c *client.Client, size int) acknowledgedMessage {
		_, err := c.CreateTopic(ctx, "orders", client.TopicConfig{})
		noError(err)
		body := seed.Bytes(t, size)
		results, err := c.Produce(ctx, "orders", []client.Message{{Body: body}}, client.Guard{})
		noError(err)
		noError(results[0].Err)
		return acknowledgedMessage{results[0].ID, body}
	}
	recorded := &recordingBucket{Bucket: membucket.New(), states: []externalState{{bucket: membucket.New()}}}

	workload := func(dir string, progress *atomic.Int64) {
		recorded.progress = progress
		for range 2 {
			serve(filepath.Join(dir, "data"), recorded, func(c *client.Client) {
				const packedBytes = 2 * queue.InlinePayloadBytes
				before := recorded.Size()
				recorded.record(send(c, packedBytes))
				wait.For(t, "the upload of the body", func() bool { return recorded.Size() > before+packedBytes })
				recorded.record(send(c, 100))
			})
		}
	}

	verify := func(dir string, progress int64) {
		bucket, want := recorded.states[progress].bucket.Clone(), slices.Clone(recorded.states[progress].messages)
		data, restored := filepath.Join(dir, "data"), filepath.Join(dir, "restored")
		noError(local.ContinuousBackup{Bucket: bucket}.CheckBucket(ctx, data))
		serve(data, bucket, func(c *client.Client) { want = append(want, send(c, 3*queue.InlinePayloadBytes)) })
		_, err := new(local.Restorer).RestoreFromBucket(ctx, bucket, local.RestoreOptions{}, restored)
		noError(err)
		serve(restored, nil, func(c *client.Client) {
			for i, sent := range want {
				m, err := c.GetMessage(ctx, "orders", sent.id)
				noError(err)
				if body, err := m.Bytes(ctx); err != nil || !bytes.Equal(body, sent.body) {
					t.Errorf("message %d is restored with another body: %v", i, err)
				}
			}
		})
	}

	powerloss.Run(t, func(sim *powerloss.Simulator) {
		cuts := sim.Record(workload)
		t.Logf("verified %d images of %d cuts", sim.Verify(cuts, verify), len(cuts))
	})
}
