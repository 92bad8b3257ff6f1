package server_test

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/server"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

// The finished jobs behind a long one fill the disk, which then has no room for that job's result.
func TestResultOnAFullDiskIsReportedUntilFinishedJobsAreFreed_Slow(t *testing.T) {
	const bodyBytes, reserve = 1 << 20, 100 << 10
	for name, resultBytes := range map[string]int{"in the ack": 200 << 10, "uploaded": 3 << 20} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const total = 6*bodyBytes + reserve + 16<<10
				memory, stores := newNetwork(t), teststore.New(t, teststore.Options{RealTime: true})
				signer := signedurl.NewSigner([signedurl.KeyBytes]byte{1})
				o := server.Options{
					Listener: memory.listen(), Meta: stores.Meta, Blob: stores.Blob, Presigner: signer,
					Objects: func(objects blob.Store) http.Handler { return signedurl.Handler(objects, signer, time.Now) },
				}
				o.Disk = diskspace.New(t.TempDir(), diskspace.Options{Reserve: reserve, Measure: func(string) (_, free int64, _ error) {
					page, err := stores.Objects.List(context.Background(), "", "", 100)
					free = total
					for _, object := range page.Objects {
						free -= object.Size
					}
					return total, free, err
				}})
				o.Listen = server.DefaultListen // the listener replaces it
				s, err := server.Start(t.Context(), o)
				succeeds(t)(s, err)
				defer func() { succeeds(t)(nil, s.Close(context.Background())) }()
				c, err := client.New(s.URL(), client.Options{HTTPClient: memory.client})
				succeeds(t)(c, err)
				ctx, stop := context.WithTimeout(t.Context(), 30*time.Minute)
				var running sync.WaitGroup
				defer running.Wait()
				defer stop()
				retention := wire.TopicConfig{Retention: &wire.Retention{Consumed: new(300.0)}}
				succeeds(t)(c.CreateJobQueue(ctx, "q", wire.JobQueueConfig{Topic: retention}))
				q, err := c.ExistingJobQueue(ctx, "q")
				succeeds(t)(q, err)

				full := make(chan struct{})
				consumer, err := client.NewConsumer(c, "q", "workers", client.ConsumerOptions{Parallelism: 2, OnError: func(error) {}})
				succeeds(t)(consumer, err)
				running.Go(func() {
					succeeds(t)(nil, consumer.Run(ctx, func(ctx context.Context, m *client.Received) error {
						if string(m.Body) != "long" {
							return nil
						}
						<-full
						return m.SetResultReader(ctx, bytes.NewReader(make([]byte, resultBytes)), int64(resultBytes), nil)
					}))
				})
				long, err := q.Submit(ctx, client.Message{Body: []byte("long")})
				succeeds(t)(long, err)
				for range 8 {
					succeeds(t)(c.Produce(ctx, "q", []client.Message{{Body: make([]byte, bodyBytes*3/4)}}, client.Guard{}))
					time.Sleep(time.Second)
				}
				close(full)

				wantReported := func(want bool) {
					t.Helper()
					status, err := q.Status(ctx)
					succeeds(t)(status, err)
					sub, err := c.GetSubscription(ctx, "q", "workers")
					succeeds(t)(sub, err)
					overview, err := c.Overview(ctx, client.OverviewOptions{})
					succeeds(t)(overview, err)
					isBlock := func(p wire.Problem) bool {
						return p.Code == wire.ProblemResultTopicUnusable && p.Severity == wire.SeverityError && strings.Contains(p.Cause, "no room for a result")
					}
					inOverview := slices.ContainsFunc(overview.Rows, func(r wire.OverviewRow) bool { return slices.ContainsFunc(r.Problems, isBlock) })
					got := []bool{slices.ContainsFunc(status.Problems, isBlock), sub.Status.ResultBlocked == wire.ResultStorageFull, inOverview}
					if slices.Contains(got, !want) {
						t.Errorf("reported by the queue, the subscription and the overview: %v, want %t", got, want)
					}
				}
				time.Sleep(3 * time.Minute)
				wantReported(true)

				result, err := long.Result(ctx)
				succeeds(t)(result, err)
				status, err := long.Status(ctx)
				succeeds(t)(status, err)
				if result.Size != int64(resultBytes) || status.Attempts != 1 {
					t.Errorf("got a result of %d bytes after %d attempts", result.Size, status.Attempts)
				}
				time.Sleep(15 * time.Second) // for the overview
				wantReported(false)
			})
		})
	}
}
