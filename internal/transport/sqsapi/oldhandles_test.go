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

// backup copies the records into a separate store. Small messages need no objects.
func (f *fixture) backup() meta.Store {
	copied := memmeta.New(f)
	for _, item := range f.shared.Records.All() {
		must(copied.Apply(f.Context(), meta.Put{Record: item.Record, Version: max(item.Version, 1)}))
	}
	return copied
}

func TestOldHandleChangesVisibilityAndDeletes(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a")
		old := f.receive(q, 1)[0]
		time.Sleep(defaultVisibility)
		current := f.receive(q, 1)[0]
		f.wantEqual(f.newProcess().changeVisibility(q, old, 100), "")
		time.Sleep(99 * time.Second)
		f.wantEqual(f.counts(q), "0 1 0")
		f.wantEqual(f.changeVisibility(q, current, 100)+f.changeVisibility(q, old, 0), "")
		f.wantEqual(f.receive(q, 1)[0].Attributes["ApproximateReceiveCount"], "3")
		f.wantEqual(f.delete(q, old)+f.counts(q), "0 0 0")
		f.wantEqual(f.changeVisibility(q, old, 5), badParameter)
	})
}

// When one message of an expired receive is received again, the others wait as retries and are in no claim.
func TestHandleOfAMessageThatWaitsForARetry(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulate(t, func(f *fixture) {
			q := f.create("q")
			f.send(q, "a", "b", "c", "d")
			old := f.receive(q, 4)
			time.Sleep(defaultVisibility)
			f.wantEqual(bodies(f.receive(q, 1)), "a")
			if code := f.process(fault.Meta(f.records, plan), rest.Deps{}).delete(q, old[2]); code != "" {
				f.wantContains("ServiceUnavailable RequestThrottled", code)
				f.wantEqual(f.delete(q, old[2]), "")
			}
			f.wantEqual(f.changeVisibility(q, old[3], 10)+f.counts(q), "1 2 0")
			time.Sleep(10 * time.Second)
			got := f.receive(q, 10)
			f.wantEqual(len(got), 2)
			for _, m := range got {
				f.wantContains("b2 d2", *m.Body+m.Attributes["ApproximateReceiveCount"])
			}
		})
	}, fault.FailAfter, fault.CrashBefore)
}

// This many claims move to leaves of the cursor.
func TestOldHandlesOfManyReceives(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		var old []types.Message
		for i := range 30 {
			f.send(q, fmt.Sprint(i), "other")
			old = append(old, f.receive(q, 2)...)
		}
		time.Sleep(defaultVisibility)
		for range 25 {
			f.receive(q, 1)
		}
		for i := 0; i < len(old); i += 10 {
			f.wantEqual(len(f.deleteAll(q, old[i:i+10])), 0)
		}
		f.wantEqual(f.counts(q), "0 0 0")
	})
}

func TestOldHandleNeverActsOnAnotherMessage(t *testing.T) {
	// Each case puts a message with the same body into the queue, and returns the process to continue with.
	for name, replace := range map[string]func(f *fixture, q *string, backup meta.Store) *fixture{
		"purge": func(f *fixture, q *string, _ meta.Store) *fixture {
			f.errorCode("PurgeQueue", fields{"QueueUrl": q})
			f.send(q, "a")
			return f
		},
		"delete and create": func(f *fixture, q *string, _ meta.Store) *fixture {
			f.errorCode("DeleteQueue", fields{"QueueUrl": q})
			f.send(f.create("q"), "a")
			return f
		},
		"replay": func(f *fixture, _ *string, _ meta.Store) *fixture {
			f.native("POST", "q/subscriptions/sqs/seek", `{"to":"earliest"}`)
			return f
		},
		"restore": func(f *fixture, q *string, backup meta.Store) *fixture {
			restored := f.process(backup, rest.Deps{})
			restored.send(q, "a") // it gets the same segment and offset
			return restored
		},
		"redrive": func(f *fixture, q *string, _ meta.Store) *fixture {
			f.wantEqual(bodies(f.receive(q, 1)), "") // moves it to the dead-letter queue
			f.wantEqual(f.errorCode("StartMessageMoveTask", fields{"SourceArn": arns + "dead"}), "")
			f.wantEqual(f.system.Redrive.Run(f.Context()), nil)
			return f
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				f.api.NoCooldown = true
				f.create("dead")
				q := f.create("q", "RedrivePolicy", redriveTo("dead", 1))
				backup := f.backup()
				f.send(q, "a")
				old := f.receive(q, 1)[0]
				time.Sleep(defaultVisibility)
				f = replace(f, q, backup)
				f.wantEqual(bodies(f.receive(q, 1)), "a")
				f.wantEqual(f.changeVisibility(q, old, 0) == "", false)
				f.delete(q, old)
				f.wantEqual(f.counts(q), "0 1 0")
			})
		})
	}
}

// Earlier versions had the visibility timeout where the fingerprint is now.
func TestHandleWithoutAFingerprint(t *testing.T) {
	simulate(t, func(f *fixture) {
		q := f.create("q")
		f.send(q, "a", "b")
		old := f.receive(q, 2)
		for _, m := range old {
			*m.ReceiptHandle = (*m.ReceiptHandle)[:strings.LastIndexByte(*m.ReceiptHandle, '.')] + ".30"
		}
		f.wantEqual(f.delete(q, old[0])+f.counts(q), "0 1 0")
		time.Sleep(defaultVisibility)
		f.receive(q, 1)
		f.wantEqual(f.delete(q, old[1])+f.counts(q), "0 1 0")
	})
}

func TestHandleOfLostClaimDoesNotAffectNewMessage(t *testing.T) {
	for name, count := range map[string]int{"first record": 1, "leaves": 80} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(f *fixture) {
				q := f.create("q")
				standby := f.backup()
				f.send(q, "a")
				lost := f.receive(q, 1)[0]
				time.Sleep(time.Second)
				f = f.process(standby, rest.Deps{})
				wantNoEffect := func(ready, inFlight int) {
					f.wantEqual(f.changeVisibility(q, lost, 0), badParameter)
					f.wantEqual(f.changeVisibility(q, lost, 1000), badParameter)
					f.delete(q, lost)
					f.wantEqual(f.counts(q), fmt.Sprint(ready, inFlight, 0))
				}
				wantNoEffect(0, 0)
				for range count {
					f.send(q, "a")
				}
				wantNoEffect(count, 0)
				for range count {
					f.receive(q, 1)
				}
				wantNoEffect(0, count)
				time.Sleep(defaultVisibility)
				wantNoEffect(count, 0)
			})
		})
	}
}
