package sqsapi_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const defaultVisibility = 30 * time.Second

// backup copies the records into a store of their own. Small messages need no objects.
func (r *rig) backup() meta.Store {
	copied := memmeta.New(r)
	for _, item := range r.records.(*memmeta.Store).All() {
		must(copied.Apply(r.Context(), meta.Put{Record: item.Record, Version: max(item.Version, 1)}))
	}
	return copied
}

func TestOldHandleChangesVisibilityAndDeletes(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		r.send(q, "a")
		old := r.receive(q, 1)[0]
		time.Sleep(defaultVisibility)
		current := r.receive(q, 1)[0]
		r.equal(r.restart().hide(q, old, 100), "")
		time.Sleep(99 * time.Second)
		r.equal(r.counts(q), "0 1 0")
		r.equal(r.hide(q, current, 100)+r.hide(q, old, 0), "")
		r.equal(r.receive(q, 1)[0].Attributes["ApproximateReceiveCount"], "3")
		r.equal(r.delete(q, old)+r.counts(q), "0 0 0")
		r.equal(r.hide(q, old, 5), badParameter)
	})
}

// When one message of an expired receive is received again, the others wait as retries and are in no claim.
func TestHandleOfAMessageThatWaitsForARetry(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(r *rig) {
			q := r.create("q")
			r.send(q, "a", "b", "c", "d")
			old := r.receive(q, 4)
			time.Sleep(defaultVisibility)
			r.equal(bodies(r.receive(q, 1)), "a")
			if code := r.process(fault.Meta(r.records, plan), rest.Deps{}).delete(q, old[2]); code != "" {
				r.has("ServiceUnavailable RequestThrottled", code)
				r.equal(r.delete(q, old[2]), "")
			}
			r.equal(r.hide(q, old[3], 10)+r.counts(q), "1 2 0")
			time.Sleep(10 * time.Second)
			got := r.receive(q, 10)
			r.equal(len(got), 2)
			for _, m := range got {
				r.has("b2 d2", *m.Body+m.Attributes["ApproximateReceiveCount"])
			}
		})
	}, fault.FailAfter, fault.CrashBefore)
}

// So many claims move to leaves of the cursor.
func TestOldHandlesOfManyReceives(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		var old []types.Message
		for i := range 30 {
			r.send(q, fmt.Sprint(i), "other")
			old = append(old, r.receive(q, 2)...)
		}
		time.Sleep(defaultVisibility)
		for range 25 {
			r.receive(q, 1)
		}
		for i := 0; i < len(old); i += 10 {
			r.equal(len(r.deleteAll(q, old[i:i+10])), 0)
		}
		r.equal(r.counts(q), "0 0 0")
	})
}

func TestOldHandleNeverActsOnAnotherMessage(t *testing.T) {
	// Each case returns the process to go on with, after it has put a message with the same body into the queue.
	for name, replace := range map[string]func(r *rig, q *string, backup meta.Store) *rig{
		"purge": func(r *rig, q *string, _ meta.Store) *rig {
			r.try("PurgeQueue", fields{"QueueUrl": q})
			r.send(q, "a")
			return r
		},
		"delete and create": func(r *rig, q *string, _ meta.Store) *rig {
			r.try("DeleteQueue", fields{"QueueUrl": q})
			r.send(r.create("q"), "a")
			return r
		},
		"replay": func(r *rig, _ *string, _ meta.Store) *rig {
			r.own("POST", "q/subscriptions/sqs/seek", `{"to":"earliest"}`)
			return r
		},
		"restore": func(r *rig, q *string, backup meta.Store) *rig {
			restored := r.process(backup, rest.Deps{})
			restored.send(q, "a") // it gets the same segment and offset
			return restored
		},
		"redrive": func(r *rig, q *string, _ meta.Store) *rig {
			r.equal(bodies(r.receive(q, 1)), "") // moves it to the dead-letter queue
			r.equal(r.try("StartMessageMoveTask", fields{"SourceArn": arns + "dead"}), "")
			r.equal(r.system.Redrive.Run(r.Context()), nil)
			return r
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(r *rig) {
				r.api.NoCooldown = true
				r.create("dead")
				q := r.create("q", "RedrivePolicy", redriveTo("dead", 1))
				backup := r.backup()
				r.send(q, "a")
				old := r.receive(q, 1)[0]
				time.Sleep(defaultVisibility)
				r = replace(r, q, backup)
				r.equal(bodies(r.receive(q, 1)), "a")
				r.equal(r.hide(q, old, 0) == "", false)
				r.delete(q, old)
				r.equal(r.counts(q), "0 1 0")
			})
		})
	}
}

// Earlier versions had the visibility timeout where the fingerprint is now.
func TestHandleWithoutAFingerprint(t *testing.T) {
	simulate(t, func(r *rig) {
		q := r.create("q")
		r.send(q, "a", "b")
		old := r.receive(q, 2)
		for _, m := range old {
			*m.ReceiptHandle = (*m.ReceiptHandle)[:strings.LastIndexByte(*m.ReceiptHandle, '.')] + ".30"
		}
		r.equal(r.delete(q, old[0])+r.counts(q), "0 1 0")
		time.Sleep(defaultVisibility)
		r.receive(q, 1)
		r.equal(r.delete(q, old[1])+r.counts(q), "0 1 0")
	})
}
