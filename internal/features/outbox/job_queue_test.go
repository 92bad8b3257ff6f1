package outbox_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/features/jobqueue"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func simulateJobQueue(t *testing.T, config wire.TopicConfig, test func(*fixture)) {
	simulate(t, func(f *fixture) {
		f.Must(f.JobQueues.Create(f.t.Context(), "jobs", jobqueue.Request{JobQueueConfig: wire.JobQueueConfig{Topic: config}}))
		test(f)
	})
}

func withKey(key string, row outboxdb.Row) outboxdb.Row {
	row.Key = key
	return row
}

// wantNamed compares the bodies of the jobs that have the name "n" under some keys. An empty one means that there is none.
func (f *fixture) wantNamed(want map[string]string) {
	f.t.Helper()
	for key, body := range want {
		msg, _ := f.Named.Get(f.t.Context(), "jobs", "n", []byte(key), nil)
		f.want("the job of "+key, string(msg.Body), body)
	}
}

func TestNamesOfAJobQueueBelongToTheirKeys(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		simulateJobQueue(t, wire.TopicConfig{}, func(f *fixture) {
			f.db.enqueue(
				withKey("a", enqueueRow("n", "a1", time.Hour)), withKey("b", replaceRow("n", "b1", time.Hour)),
				withKey("c", replaceRow("n", "c1", time.Hour)), withKey("b", replaceRow("n", "b2", time.Hour)), withKey("c", cancelRow("n")),
				withKey("d", enqueueRow("n", "d1", time.Hour)),
			)
			_, stop := f.start(f.db, testsys.WithFaults(plan))
			time.Sleep(7 * time.Second)
			stop()
			f.start(f.db)
			time.Sleep(time.Minute)
			f.wantNamed(map[string]string{"a": "a1", "b": "b2", "c": "", "d": "d1"})
			f.want("rows left", len(f.db.backup().rows)+len(f.db.backup().aside), 0)
		})
	})
}

func TestRowWithoutAKeyIsRejectedIfSeveralKeysUseItsName(t *testing.T) {
	for _, keyless := range []outboxdb.Row{cancelRow("n"), replaceRow("n", "new", time.Hour)} {
		simulateJobQueue(t, wire.TopicConfig{}, func(f *fixture) {
			f.start(f.db)
			f.send(withKey("a", enqueueRow("n", "a", time.Hour)), withKey("b", enqueueRow("n", "b", time.Hour)), keyless)
			f.wantNamed(map[string]string{"a": "a", "b": "b"})
			if rejected := f.db.backup().rejected; len(rejected) != 1 || rejected[0].Code != outboxdb.CodeKeyRequired {
				f.t.Errorf("the rejections are %v", rejected)
			}
			f.send(withKey("a", cancelRow("n")), cancelRow("n"))
			f.wantNamed(map[string]string{"a": "", "b": ""})
		})
	}
}

func TestRejectedReplaceConcernsOnlyItsKey(t *testing.T) {
	simulateJobQueue(t, wire.TopicConfig{MaxDelay: new(3600.0)}, func(f *fixture) {
		f.start(f.db)
		f.send(withKey("a", enqueueRow("n", "a", time.Hour)), withKey("b", enqueueRow("n", "b", time.Hour)))
		f.send(withKey("a", replaceRow("n", "too late", 2*time.Hour)), withKey("c", enqueueRow("n", "c", time.Hour)), withKey("b", cancelRow("n")))
		f.wantNamed(map[string]string{"a": "", "b": "", "c": "c"})
		f.want("rejected rows", len(f.db.backup().aside), 1)
	})
}

func TestNamesOfDerivedKeys(t *testing.T) {
	simulateJobQueue(t, wire.TopicConfig{PartitionKey: new("$.k")}, func(f *fixture) {
		const a, b = `{"k":"a"}`, `{"k":"b"}`
		f.start(f.db)
		f.send(replaceRow("n", a, time.Hour), replaceRow("n", b, time.Hour))
		f.wantNamed(map[string]string{"a": a, "b": b})
	})
}
