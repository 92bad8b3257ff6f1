package rest

import (
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

// deadlineLog records the deadlines that are set on a connection, relative to start.
type deadlineLog struct {
	http.ResponseWriter
	start         time.Time
	reads, writes []time.Duration
}

func (l *deadlineLog) SetReadDeadline(at time.Time) error {
	l.reads = append(l.reads, at.Sub(l.start))
	return nil
}

func (l *deadlineLog) SetWriteDeadline(at time.Time) error {
	l.writes = append(l.writes, at.Sub(l.start))
	return nil
}

func TestDeadlinesAreSetOnlyWhenTheyMove(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const stall, step = DefaultStallTimeout, DefaultStallTimeout / deadlineSteps
		log := &deadlineLog{start: time.Now()}
		d := newDeadlines(log, httptest.NewRequest(http.MethodGet, "/", nil), stall)
		transfer := func(bytes int64) {
			d.beforeRead(bytes)
			d.beforeWrite(bytes)
		}
		for range 5 {
			transfer(1 << 20)
			time.Sleep(step / 2)
		}
		// Under contention a slow transfer gets an earlier deadline than it has.
		d.contended = func() bool { return true }
		transfer(1)

		want := []time.Duration{stall, stall + step, stall + 2*step, stall}
		if !slices.Equal(log.reads, want) || !slices.Equal(log.writes, want) {
			t.Errorf("got read deadlines %v and write deadlines %v, want %v for both", log.reads, log.writes, want)
		}
	})
}
