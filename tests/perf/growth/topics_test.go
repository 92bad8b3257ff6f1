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

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/jobs/scale"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// producers: idempotent producers share a segment, and all of them are active.
func producers(r *rig, n int) {
	send := func(i int, sequence uint64) {
		err := r.send(produce.Idempotency{ProducerID: fmt.Sprintf("producer-%d", i), Sequence: sequence}, message(i, ""))
		r.want(err == nil, "producer %d is refused: %v", i, err)
	}
	const rolls = 2 * queue.RollRefs // commits cost more the longer the last roll is ago
	before := r.counted(rolls, func(i int) { r.must(r.send(produce.Idempotency{}, message(i, ""))) })
	r.timed(2*n, func() {
		for sequence := uint64(1); sequence < 3; sequence++ {
			parallel(r.callers(), n, func(i int) {
				if r.holds() {
					send(i, sequence)
				}
			})
		}
	})
	// One that has been idle the longest, and still is not stored twice.
	r.want(r.send(produce.Idempotency{ProducerID: "producer-0", Sequence: 2}, message(0, "")) == nil, "a retry is refused")
	after := r.counted(rolls, func(i int) { send(i, 3) })
	r.want(after.WriteUnits <= before.WriteUnits+4, "a commit costs %d write units; it was %d", after.WriteUnits, before.WriteUnits)
	status, err := r.Consume.Status(r.ctx, topic, sub)
	want := uint64(2*n + 2*rolls)
	r.want(err == nil && status.Ready == want, "%d messages are stored, not %d, %v", status.Ready, want, err)
}

// subscriptions are created at once.
func subscriptions(r *rig, n int) {
	var failed atomic.Int64
	before := r.meter.Snapshot()
	r.timed(n, func() {
		parallel(n, n, func(i int) {
			_, _, err := r.Topics.CreateSubscription(r.ctx, topic, fmt.Sprintf("s%d", i), topics.SubscriptionDefaults(), topics.Start{})
			if err != nil {
				failed.Add(1)
				r.want(false, "%v", err)
			}
		})
	})
	r.probe = r.meter.Snapshot().Sub(before).Total()
	r.want(failed.Load() == 0, "%d of %d refused", failed.Load(), n)
}

// sealed: a topic has sealed segments that nobody needs any more. Producers do not notice.
func sealed(r *rig, n int) {
	quiet := func() int64 { // a produce call after some seconds without any
		r.pass(time.Minute)
		r.timed(1, func() { r.counted(1, func(int) { r.must(r.send(produce.Idempotency{}, message(0, ""))) }) })
		return r.probe.ReadUnits
	}
	before := quiet()
	tend := func() { // what consumers and the leader do all the time
		for range 3 {
			got, err := r.claim(10, 0)
			r.want(err == nil, "a claim fails: %v", err)
			r.want(len(got) == 0 || r.ack(got...) == nil, "an ack fails")
			r.pass(time.Minute)
			_, err = r.Scale.Run(r.ctx)
			r.must(err)
		}
	}
	for made := 0; made < n; made += queue.MaxSplit + 1 {
		if made%1000 <= queue.MaxSplit {
			tend()
		}
		m, err := r.Topics.Reload(r.ctx, topic)
		r.must(err)
		_, err = r.Scale.Split(r.ctx, scale.SplitRequest{Topic: topic, Segment: m.Open[0].ID, Into: queue.MaxSplit})
		r.must(err)
		m, err = r.Topics.Reload(r.ctx, topic)
		r.must(err)
		var parts []queue.SegmentID
		for _, seg := range m.Open {
			parts = append(parts, seg.ID)
		}
		_, err = r.Scale.Merge(r.ctx, scale.MergeRequest{Topic: topic, Segments: parts})
		r.must(err)
	}
	tend()
	after := quiet()
	r.want(after <= before+16, "a produce call after a pause reads %d units; it was %d", after, before)
	r.within(20*time.Millisecond, "a produce call after a pause")
}

// largeCalls: produce calls of 8 MB at once share a bounded amount of memory, and it is given back.
func largeCalls(r *rig, n int) {
	const body, most = 8 << 20, 700 << 20
	s, err := local.Start(r.ctx, local.Options{Dir: r.t.TempDir(), Listen: "127.0.0.1:0"})
	r.must(err)
	defer func() { r.must(s.Close(r.ctx)) }()
	url := s.URL() + "/v1/topics/" + topic
	put, err := http.NewRequestWithContext(r.ctx, http.MethodPut, url, strings.NewReader(fmt.Sprintf(`{"max_message_bytes":%d}`, body)))
	r.must(err)
	resp, err := http.DefaultClient.Do(put)
	r.must(err)
	r.must(resp.Body.Close())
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
	r.timed(n, func() {
		parallel(n, n, func(int) {
			for status := http.StatusTooManyRequests; status == http.StatusTooManyRequests; {
				resp, err := http.Post(url+"/messages", "application/json", strings.NewReader(text))
				if !r.want(err == nil, "a call fails: %v", err) {
					return
				}
				answer, _ := io.ReadAll(resp.Body)
				_ = resp.Body.Close()
				if status = resp.StatusCode; status == http.StatusTooManyRequests {
					time.Sleep(time.Second)
					continue
				}
				r.want(status == http.StatusOK, "a call gets %d: %s", status, answer)
			}
		})
	})
	close(stop)
	watch.Wait()
	r.want(peak.Load() <= most, "%d MB of memory", peak.Load()>>20)
	time.Sleep(3 * time.Second)
	r.want(resident() <= 100<<20, "%d MB are kept after the burst", resident()>>20)
}

// resident is the memory that the runtime has from the system.
func resident() uint64 {
	s := []metrics.Sample{{Name: "/memory/classes/total:bytes"}, {Name: "/memory/classes/heap/released:bytes"}}
	metrics.Read(s)
	return s[0].Value.Uint64() - s[1].Value.Uint64()
}
