package overview_test

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/system"
)

// A scan of its own would reach the last topic only in its third run.
func TestMessageAgeReadsOnlyBackloggedTopics(t *testing.T) {
	simulate(t, system.Deps{}, func(f *fixture) {
		names := numbered("t", 250)
		f.create(names...)
		f.send(names[249], 1)
		time.Sleep(time.Minute)
		f.Must(f.Overview.Scrape(f.t.Context()))
		report, err := f.MessageAge.Measure(f.t.Context())
		if err != nil || report.Reads != 1 || report.Oldest != time.Minute {
			f.t.Errorf("%+v, %v; want an age of a minute from one read", report, err)
		}
	})
}
