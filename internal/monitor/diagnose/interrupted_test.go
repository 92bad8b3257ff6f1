package diagnose_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

func TestJobThatStopsKeepInterruptingIsReported(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.send("a")
		for range 3 {
			receipts := f.claim(1)
			f.want()
			f.Must(f.Consume.ExtendWithExcuse(f.T.Context(), f.topic, "worker", receipts, time.Second, record.ExcuseStopped))
			f.Advance(time.Second)
		}
		f.wantCause("warning job_interrupted 1", "Stops keep interrupting 1 job, up to 3 times in a row.")
		receipts := f.claim(1)
		f.want("warning job_interrupted 1")
		f.Must(f.Consume.Ack(f.T.Context(), f.topic, "worker", receipts))
		f.want()
	})
}
