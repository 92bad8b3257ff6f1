package result_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/result"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// withAndWithoutLookup runs a test on a subscription with result_lookup, and on one without.
func withAndWithoutLookup(t *testing.T, test func(f *fixture, lookup bool)) {
	t.Helper()
	for name, lookup := range map[string]time.Duration{"lookup": 24 * time.Hour, "no lookup": 0} {
		t.Run(name, func(t *testing.T) {
			run(t, setup{sub: topics.SubscriptionConfig{ResultLookup: lookup}}, func(f *fixture) { test(f, lookup != 0) })
		})
	}
}

func (f *fixture) wantNotStored(err error, why string) {
	f.t.Helper()
	f.wantCode(err, queue.CodeClaimLost)
	if text := err.Error(); !strings.Contains(text, "the result was not stored") || !strings.Contains(text, why) {
		f.t.Errorf("got %v, want it to say that the result was not stored, and %q", err, why)
	}
}

func (f *fixture) deadLetter(r result.Result) {
	f.Must(f.Consume.Release(f.t.Context(), jobs, sub, []queue.Receipt{r.Receipt}, consume.ReleaseOptions{DeadLetter: true}))
}

func (f *fixture) skip(r result.Result) {
	change := backlog.PendingChange{Topic: jobs, Subscription: sub, Action: backlog.ActionSkip, IDs: []queue.MessageID{r.JobID()}}
	f.Must(f.Backlog.ChangePending(f.t.Context(), change))
}

// buryResults makes more commits to the result topic than a search examines.
func (f *fixture) buryResults() {
	for range 520 {
		f.Send(results, produce.Message{})
	}
}

func TestLateResultIsReportedAsNotStored(t *testing.T) {
	endings := map[string]struct {
		end func(*fixture, result.Result)
		why string
	}{
		"dead letter": {(*fixture).deadLetter, "dead letter"},
		"skip":        {(*fixture).skip, "skip"},
		"plain ack":   {func(f *fixture, r result.Result) { f.Ack(jobs, sub, r.Receipt) }, "without one"},
		"another attempt's result": {func(f *fixture, _ result.Result) {
			time.Sleep(time.Hour)
			second := f.work(1)[0]
			second.Body = []byte("b") // as long as the first
			f.Must(f.ack(f.Process, second))
		}, "another result"},
		"other headers": {func(f *fixture, r result.Result) {
			r.Headers = map[string]string{"codec": "h264"}
			f.Must(f.ack(f.Process, r))
		}, "another result"},
	}
	for name, ending := range endings {
		t.Run(name, func(t *testing.T) {
			for _, uploaded := range []bool{false, true} {
				withAndWithoutLookup(t, func(f *fixture, _ bool) {
					f.send("a")
					r := f.work(1)[0]
					r.Headers = map[string]string{"codec": "av1"}
					if uploaded {
						f.upload(&r)
					}
					ending.end(f, r)
					f.wantNotStored(f.ack(f.NewProcess(), r), ending.why)
				})
			}
		})
	}
}

func TestResultOfAPurgedJobIsReported(t *testing.T) {
	withAndWithoutLookup(t, func(f *fixture, _ bool) {
		f.send("a")
		r := f.work(1)[0]
		time.Sleep(time.Hour) // the claim expires
		f.Must(f.Backlog.Purge(f.t.Context(), jobs, sub))
		f.wantCode(f.ack(f.NewProcess(), r), queue.CodeClaimLost)

		f.send("b")
		r = f.work(1)[0]
		f.Must(f.Backlog.Purge(f.t.Context(), jobs, sub)) // which keeps the live claim
		time.Sleep(time.Hour)
		f.wantBodies(jobs) // this claim ends the job
		f.wantCode(f.ack(f.NewProcess(), r), queue.CodeResultUnconfirmed)
		f.wantBodies(results)
	})
}

func TestRepeatOfAStoredResultSucceeds(t *testing.T) {
	testsys.EachProfile(t, func(t *testing.T) {
		withAndWithoutLookup(t, func(f *fixture, _ bool) {
			f.send("a", "b", "c", "")
			all := f.work(4)
			all[0].Headers = map[string]string{"codec": "av1"}
			f.upload(&all[1])
			f.Must(f.ack(f.Process, all...))
			f.Must(f.Topics.Rename(f.t.Context(), results, "moved", true))
			f.Must(f.Topics.Rename(f.t.Context(), jobs, "renamed", false))
			time.Sleep(time.Hour)
			f.Must(f.ack(f.NewProcess(), all...))
			f.wantBodies(results, "a", "b", "c", "")
		})
	})
}

func TestUploadCanBeRepeatedForADay(t *testing.T) {
	withAndWithoutLookup(t, func(f *fixture, _ bool) {
		f.send("a")
		r := f.work(1)[0]
		f.upload(&r)
		f.Must(f.ack(f.Process, r))
		f.Must(f.Delay.Seal(f.t.Context(), results, false))
		repeat := func() error {
			p := f.NewProcess()
			receiptErr, err := p.Results.RepeatUpload(f.t.Context(), p.Consume, jobs, sub, r.Receipt, func(u produce.Uploader) error {
				_, err := u.Uploads(f.t.Context(), []blob.Expected{{Size: 1}})
				return err
			})
			f.Must(err)
			return receiptErr
		}
		time.Sleep(23 * time.Hour)
		f.Must(repeat())
		time.Sleep(2 * time.Hour)
		f.wantCode(repeat(), queue.CodeResultUnconfirmed)
	})
}

func TestVerdictBeyondTheSearch(t *testing.T) {
	withAndWithoutLookup(t, func(f *fixture, lookup bool) {
		f.send("a", "b", "c")
		all := f.work(3)
		f.Must(f.ack(f.Process, all[0]))
		f.skip(all[1])
		f.deadLetter(all[2])
		f.buryResults()
		repeat, skipped := f.ack(f.NewProcess(), all[0]), f.ack(f.NewProcess(), all[1])
		if lookup {
			f.Must(repeat)
			f.wantNotStored(skipped, "skip")
		} else {
			f.wantCode(repeat, queue.CodeResultUnconfirmed)
			f.wantCode(skipped, queue.CodeResultUnconfirmed)
		}
		f.wantNotStored(f.ack(f.NewProcess(), all[2]), "has become a dead letter")
	})
}

func TestSearchEndsAtTheTimeOfTheJob(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.buryResults()
		time.Sleep(time.Hour)
		f.send("a")
		r := f.work(1)[0]
		f.skip(r)
		f.wantNotStored(f.ack(f.NewProcess(), r), "skip")
	})
}

func TestRemovedResultIsUnconfirmed(t *testing.T) {
	withAndWithoutLookup(t, func(f *fixture, _ bool) {
		f.send("a")
		r := f.work(1)[0]
		f.Must(f.ack(f.Process, r))
		f.Must(f.Topics.Truncate(f.t.Context(), results, topics.Start{Kind: topics.StartLatest}))
		f.wantCode(f.ack(f.NewProcess(), r), queue.CodeResultUnconfirmed)
	})
}

func TestFailedSearchIsNoVerdict(t *testing.T) {
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		run(t, setup{}, func(f *fixture) {
			f.send("a", "b")
			all := f.work(2)
			f.Must(f.ack(f.Process, all[0]))
			f.skip(all[1])
			errs, err := f.NewProcess(testsys.WithFaults(plan)).Results.Ack(f.t.Context(), jobs, sub, all)
			if err != nil {
				errs = []error{err, err}
			}
			if errs[0] != nil && !queue.Retryable(errs[0]) {
				t.Errorf("the repeat: %v", errs[0])
			}
			if !queue.Retryable(errs[1]) {
				f.wantNotStored(errs[1], "skip")
			}
		})
	}, fault.FailBefore, fault.FailAfter)
}

// laggingHead shows an old state of a head until a transaction has checked it, as DynamoDB can while it applies a transaction.
type laggingHead struct {
	meta.Store
	old *meta.Item
}

func (s *laggingHead) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	if s.old != nil && key == s.old.Record.Key() {
		return *s.old, nil
	}
	return s.Store.Get(ctx, key)
}

func (s *laggingHead) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	if _, isCheck := ops[0].(meta.Check); isCheck {
		s.old = nil
	}
	return s.Store.Transact(ctx, ops)
}

func TestRepeatSeesTheWholeTransaction(t *testing.T) {
	run(t, setup{}, func(f *fixture) {
		f.send("a")
		r := f.work(1)[0]
		old, err := f.Meta.Get(f.t.Context(), record.HeadKey(f.Topic(results).Open[0].ID))
		f.Must(err)
		f.Must(f.ack(f.Process, r))
		f.Must(f.ack(f.NewProcess(testsys.WithMeta(&laggingHead{f.Meta, &old})), r))
	})
}

func TestUploadOutlastsASeek(t *testing.T) {
	withAndWithoutLookup(t, func(f *fixture, _ bool) {
		f.send("a")
		r := f.work(1)[0]
		f.upload(&r)
		f.Must(f.Topics.Seek(f.t.Context(), jobs, sub, topics.Start{}))
		f.Must(f.ack(f.NewProcess(), r))
	})
}
