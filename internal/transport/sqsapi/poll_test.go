package sqsapi_test

import (
	"context"
	"sync"
	"testing"
	"time"
)

func TestLongPollEndsWithItsQueue(t *testing.T) {
	for name, topicStays := range map[string]bool{"with its topic": false, "without its topic": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(r *rig) {
				r.api.NoCooldown = true
				q, poller := r.create("q"), r.restart()
				if topicStays {
					r.own("PUT", "q/subscriptions/other", "{}")
					poller = r // another process would serve the deleted subscription from its cache for a moment
				}
				var polls sync.WaitGroup
				for range 3 {
					polls.Go(func() { r.equal(bodies(poller.receive(q, 1, waiting)), "") })
				}
				time.Sleep(time.Second)
				r.equal(r.try("DeleteQueue", fields{"QueueUrl": q}), "")
				r.create("q")
				r.send(q, "new")
				polls.Wait()
				r.equal(bodies(r.receive(q, 1)), "new")
			})
		})
	}
}

func TestLongPollContinuesOnTheQueueThatWasMeant(t *testing.T) {
	for name, change := range map[string]func(r *rig, q *string){
		"purged during the poll": func(r *rig, q *string) {
			time.AfterFunc(time.Second, func() { r.try("PurgeQueue", fields{"QueueUrl": q}) })
		},
		"created again before the poll": func(r *rig, q *string) {
			r.try("DeleteQueue", fields{"QueueUrl": q})
			r.create("q")
			time.Sleep(time.Millisecond)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(r *rig) {
				r.api.NoCooldown = true
				q, poller := r.create("q"), r.restart()
				poller.receive(q, 1) // caches the queue
				change(r, q)
				time.AfterFunc(4*time.Second, func() { r.send(q, "a") })
				got := poller.receive(q, 1, waiting)
				r.equal(bodies(got)+r.delete(q, got[0])+r.counts(q), "a0 0 0")
			})
		})
	}
}

func TestPollOfAFullQueueEndsWithItsRequest(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		r.own("PATCH", "q/subscriptions/sqs", `{"max_in_flight":1}`)
		r.send(q, "a")
		r.receive(q, 1)
		r.split("q", "any")
		const patience = 100 * time.Millisecond
		ctx, cancel := context.WithCancel(r.Context())
		time.AfterFunc(patience, cancel)
		began := time.Now()
		r.restart().serve(jsonRequest("ReceiveMessage", fields{"QueueUrl": q, "WaitTimeSeconds": 20}).WithContext(ctx))
		r.equal(time.Since(began), patience)
	})
}
