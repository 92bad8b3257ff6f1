package api

import (
	"bytes"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/powerloss"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// TestPowerLossUnderServer checks the order of syncs across the parts of a data folder. A server must start on every image,
// with each acknowledged message at its ID, and no message without its body.
func TestPowerLossUnderServer(t *testing.T) {
	noError := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	start := func(dir string) (_ *client.Client, stop func()) {
		server, err := local.Start(ctx, local.Options{Dir: filepath.Join(dir, "data"), Listen: "127.0.0.1:0"})
		noError(err)
		c, err := client.New(server.URL(), client.Options{})
		noError(err)
		return c, func() {
			c.Close()
			noError(server.Close(ctx))
		}
	}
	var ids []client.MessageID
	var bodies [][]byte

	send := func(dir string, acked *atomic.Int64) {
		c, stop := start(dir)
		defer stop()
		_, err := c.CreateTopic(ctx, "orders", client.TopicConfig{})
		noError(err)
		acknowledge := func(result client.Result, body []byte) {
			noError(result.Err)
			ids, bodies = append(ids, result.ID), append(bodies, body)
			acked.Add(1)
		}
		// These bodies go to meta.db, to a new pack and to an existing pack.
		for _, size := range []int{100, 2 * queue.InlinePayloadBytes, 3 * queue.InlinePayloadBytes} {
			body := seed.Bytes(t, size)
			results, err := c.Produce(ctx, "orders", []client.Message{{Body: body}}, client.Guard{})
			noError(err)
			acknowledge(results[0], body)
		}
		body := seed.Bytes(t, 20_000)
		object, err := c.UploadBytes(ctx, "orders", body)
		noError(err)
		results, err := c.Reference(ctx, "orders", []client.Reference{{Object: object}}, client.Guard{})
		noError(err)
		acknowledge(results[0].Results[0], body)
	}

	verify := func(dir string, acked int64) {
		c, stop := start(dir)
		defer stop()
		for i, id := range ids {
			m, err := c.GetMessage(ctx, "orders", id)
			if int64(i) >= acked && queue.Is(err, queue.KindNotFound) {
				continue
			}
			noError(err)
			body, err := m.Bytes(ctx)
			noError(err)
			if !bytes.Equal(body, bodies[i]) {
				t.Errorf("message %d has another body", i)
			}
		}
	}

	powerloss.Run(t, func(sim *powerloss.Simulator) {
		cuts := sim.Record(send)
		t.Logf("verified %d images of %d cuts", sim.Verify(cuts, verify), len(cuts))
	})
}
