package cancel_test

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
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
				f.seek()
				f.want("progress after a seek", progressOf(f.claim(4)), "[- - - -]")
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
