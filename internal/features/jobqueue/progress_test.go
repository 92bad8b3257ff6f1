package jobqueue_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/logview"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/lookup"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

func progressOf(jobs []wire.Delivered) (values []string) {
	slices.SortFunc(jobs, func(a, b wire.Delivered) int { return cmp.Compare(a.ID.Offset, b.ID.Offset) })
	for _, job := range jobs {
		value, _ := job.Headers.Get(queue.HeaderProgress)
		values = append(values, cmp.Or(value, "-"))
	}
	return values
}

func TestNextAttemptGetsTheLastProgress(t *testing.T) {
	for name, interrupt := range map[string]func(*fixture, ...queue.Receipt){
		"expiry":  func(*fixture, ...queue.Receipt) {},
		"failure": func(f *fixture, r ...queue.Receipt) { f.release(consume.ReleaseOptions{}, r...) },
		"stop": func(f *fixture, r ...queue.Receipt) {
			f.release(consume.ReleaseOptions{Uncounted: true, HasDelay: true}, r...)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runOnEachProfile(t, settings{}, func(f *fixture) {
				ids := f.submit(4, "")
				r := receiptsOf(f.claim(4)...)
				f.want("reports", []string{f.report(r[1], "1"), f.report(r[1], `"é😀"`), f.report(r[3], "3")}, "[ok ok ok]")
				f.want("the status", string(f.job(ids[3]).Progress), "3")
				interrupt(f, r...)
				f.Advance(time.Minute)
				f.Restart()
				jobs := append(f.claim(4), f.claim(4)...)
				f.want("progress", progressOf(jobs), `[- "\u00e9\ud83d\ude00" - 3]`)
				f.want("a report of the first attempt", []string{f.report(r[3], "4"), string(f.job(ids[3]).Progress)}, "[claim_lost 3]")
				f.Advance(time.Minute) // a seek would keep the claims
				f.seek()
				f.want("progress after a seek", progressOf(f.claim(4)), "[- - - -]")
			})
		})
	}
}

// failAndRetry makes a running job a dead letter, and retries it.
func (f *fixture) failAndRetry(id string, job wire.Delivered) {
	f.t.Helper()
	f.want("the rejection", f.reject(job.Receipt), "ok")
	retried, _, err := f.Redrive.RetryJob(f.t.Context(), f.name, id)
	f.want("the retry", []any{retried, err}, "[true <nil>]")
}

func TestRetryContinuesFromTheCheckpoint(t *testing.T) {
	runOnEachProfile(t, settings{}, func(f *fixture) {
		id := f.submit(1, "k")[0]
		job := f.claim(1)[0]
		for _, step := range []struct{ report, want string }{{"1", "[1]"}, {"2", "[2]"}, {"", "[2]"}, {"3", "[3]"}} {
			if step.report != "" {
				f.want("the report", f.report(job.Receipt, step.report), "ok")
			}
			f.failAndRetry(id, job)
			f.Restart()
			jobs := f.claim(1)
			f.want("the checkpoint", progressOf(jobs), step.want)
			job = jobs[0]
		}
		f.want("the report", f.report(job.Receipt, "4"), "ok")
		f.Advance(time.Minute)
		f.want("the checkpoint of the next attempt", progressOf(append(f.claim(1), f.claim(1)...)), "[4]")
	})
}

func TestSecondRetryKeepsTheCheckpointUnderFaults(t *testing.T) {
	eachFault(t, settings{}, func(f *fixture, plan *fault.Plan) {
		id := f.submit(1, "")[0]
		f.failAndRetry(id, f.claim(1)[0])
		receipt := f.claim(1)[0].Receipt
		f.want("the report and the rejection", []string{f.report(receipt, "2"), f.reject(receipt)}, "[ok ok]")
		_, _, _ = f.faulty(plan).Redrive.RetryJob(f.t.Context(), f.name, id) // the repeat completes it
		_, _, err := f.Redrive.RetryJob(f.t.Context(), f.name, id)
		f.Must(err)
		f.want("the checkpoint", progressOf(f.claim(2)), "[2]")
	})
}

func TestCopiedHeadersHaveNoEffect(t *testing.T) {
	for name, send := range map[string]func(*fixture, map[string]string){
		"in a batch": func(f *fixture, headers map[string]string) {
			f.send(produce.Message{Body: []byte("x"), Headers: headers})
		},
		"in an upload": func(f *fixture, headers map[string]string) {
			object, err := f.Produce.PutUpload(f.t.Context(), f.Topic(f.name), strings.NewReader("x"), blob.Expected{Size: 1})
			f.Must(err)
			f.Must(f.Produce.References(f.t.Context(), produce.ReferencesRequest{
				Topic: f.name, References: []produce.Reference{{Object: object, Headers: headers}},
			}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, settings{}, func(f *fixture) {
				parent := f.submit(1, "")[0]
				first := f.claim(1)[0]
				f.want("the report", f.report(first.Receipt, "400"), "ok")
				f.failAndRetry(parent, first)
				headers := f.claim(1)[0].Headers.Merge(map[string]string{"trace": "kept"}).Map()
				f.want("the parent's headers", []string{headers[queue.HeaderProgress], headers[queue.HeaderJobID]}, []string{"400", parent})
				f.Advance(time.Second)
				send(f, headers)
				send(f, headers)

				jobs := f.claim(2)
				f.want("the checkpoints and another header", []any{progressOf(jobs), jobs[0].Headers.Map()["trace"]}, "[[- -] kept]")
				f.want("the copied ID", jobs[0].Headers.Map()[queue.HeaderJobID], "")
				read, err := f.LogRead.NewGetter(f.Topic(f.name), nil).Get(f.t.Context(), jobs[0].ID)
				f.Must(err)
				f.want("the copied ID in a read", f.messagesOf(consume.Claimed{Deliveries: []logview.Delivery{read}})[0].Headers.Map()[queue.HeaderJobID], "")
				firstIDOfResult := func(id string, job wire.Delivered) string {
					f.want("the ack", f.succeed(job.Receipt), "ok")
					outcome, err := f.Lookup.Get(f.t.Context(), lookup.Request{ResultTopic: f.name + wire.ResultsSuffix, Topic: f.name, Subscription: workers, ID: id})
					f.Must(err)
					return f.messagesOf(consume.Claimed{Deliveries: []logview.Delivery{*outcome.Result}})[0].Headers.Map()[queue.HeaderJobID]
				}
				f.want("the first ID in the result", firstIDOfResult(jobs[0].ID.String(), jobs[0]), jobs[0].ID)

				id := jobs[1].ID.String()
				f.failAndRetry(id, jobs[1])
				jobs = f.claim(1)
				f.want("the checkpoint and first ID after a retry", []any{progressOf(jobs), firstIDOfResult(id, jobs[0])}, []any{"[-]", id})
			})
		})
	}
}

func TestProgressUnderFaults(t *testing.T) {
	eachFault(t, settings{}, func(f *fixture, plan *fault.Plan) {
		id := f.submit(1, "")[0]
		receipt := f.claim(1)[0].Receipt
		f.want("report", f.report(receipt, "1"), "ok")
		reported := f.faulty(plan).report(receipt, "2")
		if got := string(f.job(id).Progress); got != "2" && (reported == "ok" || got != "1") {
			f.t.Fatalf("the report was %s, and the progress is %s", reported, got)
		}
	})
}

// damagedProgress fails the reads of progress records as a store does that cannot decode them.
type damagedProgress struct{ meta.Store }

func (s damagedProgress) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	if i := slices.IndexFunc(keys, func(key meta.Key) bool { return record.KindAt(key) == meta.KindJobProgress }); i >= 0 {
		return nil, (&meta.Damaged{At: keys[i], Err: errors.New("checksum")}).Corrupt()
	}
	return s.Store.GetAll(ctx, keys)
}

func TestDamagedProgressHoldsNoJobBack(t *testing.T) {
	run(t, settings{}, func(f *fixture) {
		ids := f.submit(2, "")
		f.want("report", f.report(f.claim(1)[0].Receipt, "1"), "ok")
		f.cancel(ids[1])
		f.Advance(time.Minute)
		f.Restart(testsys.WithMeta(damagedProgress{f.Meta}))
		f.want("progress", progressOf(f.wantClaim(ids[0])), "[-]")
	})
}
