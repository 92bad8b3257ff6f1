package growth_test

import (
	"fmt"
	"io"
	"net/http"
	"runtime/metrics"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// producers runs n idempotent producers on one segment, all of them active.
func producers(fx *fixture, n int) {
	send := func(i int, sequence uint64) {
		err := fx.send(produce.Idempotency{ProducerID: fmt.Sprintf("producer-%d", i), Sequence: sequence}, message(i, ""))
		fx.want(err == nil, "producer %d was rejected: %v", i, err)
	}
	const rolls = 2 * queue.RollRefs // the cost of a commit grows with the time since the last roll
	before := fx.counted(rolls, func(i int) { fx.Must(fx.send(produce.Idempotency{}, message(i, ""))) })
	fx.timed(2*n, func() {
		for sequence := uint64(1); sequence < 3; sequence++ {
			parallel(fx.callers(), n, func(i int) {
				if fx.passing() {
					send(i, sequence)
				}
			})
		}
	})
	// A retry of the producer that has been idle the longest must still be deduplicated.
	fx.want(fx.send(produce.Idempotency{ProducerID: "producer-0", Sequence: 2}, message(0, "")) == nil, "a retry was rejected")
	after := fx.counted(rolls, func(i int) { send(i, 3) })
	fx.want(after.WriteUnits <= before.WriteUnits+4, "a commit costs %d write units; it was %d", after.WriteUnits, before.WriteUnits)
	status, err := fx.Backlog.Status(fx.ctx, topic, sub)
	want := uint64(2*n + 2*rolls)
	fx.want(err == nil && status.Ready == want, "got %d stored messages, want %d: %v", status.Ready, want, err)
}

// subscriptions creates n subscriptions concurrently.
func subscriptions(fx *fixture, n int) {
	var failed atomic.Int64
	before := fx.Meter.Snapshot()
	fx.timed(n, func() {
		parallel(n, n, func(i int) {
			_, _, err := fx.Topics.CreateSubscription(fx.ctx, topic, fmt.Sprintf("s%d", i), topics.SubscriptionDefaults(), topics.Start{})
			if err != nil {
				failed.Add(1)
				fx.want(false, "%v", err)
			}
		})
	})
	fx.probe = fx.Meter.Snapshot().Sub(before).Total()
	fx.want(failed.Load() == 0, "%d of %d subscriptions were rejected", failed.Load(), n)
}

// sealed creates n sealed segments that no subscription needs any more. They must not affect producers.
func sealed(fx *fixture, n int) {
	coldProduce := func() int64 { // a produce request after the caches have expired
		fx.Advance(time.Minute)
		fx.timed(1, func() { fx.counted(1, func(int) { fx.Must(fx.send(produce.Idempotency{}, message(0, ""))) }) })
		return fx.probe.ReadUnits
	}
	before := coldProduce()
	background := func() { // what consumers and the leader do continuously
		for range 3 {
			got, err := fx.claim(10, 0)
			fx.want(err == nil, "a claim failed: %v", err)
			fx.want(len(got) == 0 || fx.ack(got...) == nil, "an ack failed")
			fx.Advance(time.Minute)
			fx.Must(fx.Scale.Run(fx.ctx))
		}
	}
	for created := 0; created < n; created += queue.MaxSplit + 1 {
		if created%1000 <= queue.MaxSplit {
			background()
		}
		fx.Must(fx.Scale.Split(fx.ctx, scale.SplitRequest{Topic: topic, Segment: fx.Topic(topic).Open[0].ID, Into: queue.MaxSplit}))
		m := fx.Topic(topic)
		var parts []queue.SegmentID
		for _, seg := range m.Open {
			parts = append(parts, seg.ID)
		}
		fx.Must(fx.Scale.Merge(fx.ctx, scale.MergeRequest{Topic: topic, Segments: parts}))
	}
	background()
	after := coldProduce()
	fx.want(after <= before+16, "a produce request after a pause reads %d units; it was %d", after, before)
	fx.within(20*time.Millisecond, "a produce request after a pause")
}

// largeRequests sends n concurrent produce requests of 8 MB. They must share a bounded amount of memory, and release
// it.
func largeRequests(fx *fixture, n int) {
	const body, maxMemory = 8 << 20, 700 << 20
	s, err := local.Start(fx.ctx, local.Options{Dir: fx.tempDir(), Listen: "127.0.0.1:0"})
	fx.Must(err)
	defer func() { fx.Must(s.Close(fx.ctx)) }()
	url := s.URL() + "/v1/topics/" + topic
	put, err := http.NewRequestWithContext(fx.ctx, http.MethodPut, url, strings.NewReader(fmt.Sprintf(`{"max_message_bytes":%d}`, body)))
	fx.Must(err)
	resp, err := http.DefaultClient.Do(put)
	fx.Must(err)
	fx.Must(resp.Body.Close())
	text := `{"messages":[{"body":"` + strings.Repeat("x", body-1000) + `"}]}`
	var peak atomic.Uint64
	stop := make(chan struct{})
	var watch sync.WaitGroup
	watch.Go(func() {
		for {
			peak.Store(max(peak.Load(), resident()))
			select {
			case <-stop:
				return
			case <-time.After(10 * time.Millisecond):
			}
		}
	})
	fx.timed(n, func() {
		parallel(n, n, func(int) {
			for status := http.StatusTooManyRequests; status == http.StatusTooManyRequests; {
				resp, err := http.Post(url+"/messages", "application/json", strings.NewReader(text))
				if !fx.want(err == nil, "a request failed: %v", err) {
					return
				}
				response, _ := io.ReadAll(resp.Body)
				_ = resp.Body.Close()
				status = resp.StatusCode
				if status == http.StatusTooManyRequests {
					time.Sleep(time.Second)
					continue
				}
				fx.want(status == http.StatusOK, "a request got status %d: %s", status, response)
			}
		})
	})
	close(stop)
	watch.Wait()
	fx.want(peak.Load() <= maxMemory, "peak memory is %d MB, want at most %d", peak.Load()>>20, maxMemory>>20)
	time.Sleep(3 * time.Second)
	fx.want(resident() <= 100<<20, "%d MB are kept after the burst, want at most 100", resident()>>20)
}

// resident returns the memory that the runtime holds from the operating system.
func resident() uint64 {
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64() - s[1].Value.Uint64()
}
