package outbox_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const holdLimit = 15 * time.Second

// simulateOutage lets the reminders "0" to "2" in "jobs", and one in "other", become due while nothing runs. The first two are
// cancelled in time, one of them through a link.
func simulateOutage(t *testing.T, test func(*fixture)) {
	simulateNames(t, func(f *fixture) {
		f.create("other", topics.Config{Delays: "allowed"})
		f.Must(f.Topics.Link(f.t.Context(), "link", "jobs"))
		other, byLink := replaceRow("0", "other", time.Minute), cancelRow("1")
		other.Topic, byLink.Topic = "other", "link"
		_, stop := f.start(f.db)
		f.send(append(eachName(3, func(name string) outboxdb.Row { return replaceRow(name, name, time.Minute) }), other)...)
		stop()
		f.db.enqueue(cancelRow("0"), byLink)
		time.Sleep(2 * time.Minute)
		test(f)
	})
}

// restart starts a process with a hold. promote returns how many messages of a topic that process promotes now, and stop waits
// for the hold's log.
func (f *fixture) restart(source outboxdb.Source) (promote func(topic string) int, stop func()) {
	hold := outbox.NewHold(source, f.scope, time.Now, f.logger)
	p := f.NewProcess(func(d *system.Deps) { d.PromotionHeld = hold.Holds })
	ctx, cancel := context.WithCancel(f.t.Context())
	var running sync.WaitGroup
	running.Go(func() { hold.Run(ctx) })
	stop = func() { cancel(); running.Wait() }
	f.t.Cleanup(stop)
	time.Sleep(time.Millisecond)
	return func(topic string) int {
		promoted, next, err := p.Delay.Maintain(f.t.Context(), f.Topic(topic))
		f.Must(err)
		if hold.Holds(f.Topic(topic)) && next.Sub(f.Millis()) != 250*time.Millisecond {
			f.t.Errorf("a held promotion is repeated at %v", next)
		}
		return promoted
	}, stop
}

func TestPromotionWaitsForTheCancelsOfAnOutage(t *testing.T) {
	simulateOutage(t, func(f *fixture) {
		promote, stop := f.restart(f.db)
		f.want("promoted before the drain", promote("jobs"), 0)
		f.want("promoted in a topic without cancels", promote("other"), 1)

		f.db.batchRows = 1
		_, stopDrain := f.start(&firstBatchOnly{Source: f.db})
		f.send()
		stopDrain()
		f.want("promoted while the link has a cancel", promote("jobs"), 0)

		f.db.enqueue(cancelRow("after the start"))
		_, stopDrain = f.start(&firstBatchOnly{Source: f.db})
		f.send()
		stopDrain()
		f.want("backlog", f.backlog(), "[after the start]")
		f.want("promoted", promote("jobs"), 1)
		f.want("messages", f.receive("jobs"), "[2#3]")
		stop()
		f.want("warned", strings.Contains(f.log.String(), "delayed messages"), false)
	})
}

// firstBatchOnly is a source that becomes unreachable after one batch.
type firstBatchOnly struct {
	outboxdb.Source
	taken bool
}

func (s *firstBatchOnly) Take(ctx context.Context, token string, skip []string, maxRows int) (*outboxdb.Batch, error) {
	if s.taken {
		return nil, errors.New("injected failure")
	}
	s.taken = true
	return s.Source.Take(ctx, token, skip, maxRows)
}

// unreadable is a source whose PendingChanges fails with err, or hangs if that is nil.
type unreadable struct {
	outboxdb.Source
	err error
}

func (s unreadable) PendingChanges(ctx context.Context, _ int64) (map[string]int64, error) {
	if s.err != nil {
		return nil, s.err
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func TestAHoldEndsAfterItsLimitAndLogsTheCause(t *testing.T) {
	for cause, source := range map[string]func(outboxdb.Source) outboxdb.Source{
		"connection refused": func(outboxdb.Source) outboxdb.Source { return unreadable{err: errors.New("connection refused")} },
		"has not responded":  func(outboxdb.Source) outboxdb.Source { return unreadable{} },
		"first_topic=jobs":   func(undrained outboxdb.Source) outboxdb.Source { return undrained },
	} {
		t.Run(cause, func(t *testing.T) {
			simulateOutage(t, func(f *fixture) {
				promote, stop := f.restart(source(f.db))
				time.Sleep(holdLimit - 2*time.Millisecond)
				f.want("promoted within the limit", promote("jobs"), 0)
				time.Sleep(2 * time.Millisecond)
				f.want("promoted", promote("jobs"), 3)
				stop()
				_, warning, _ := strings.Cut(f.log.String(), "no longer wait for the outbox")
				f.want("the cause in "+warning, strings.Contains(warning, cause), true)
			})
		})
	}
}

func TestAnUnreachableOutboxHoldsOnlyTheTopicsInItsScope(t *testing.T) {
	simulateOutage(t, func(f *fixture) {
		f.scope = "link"
		promote, _ := f.restart(unreadable{})
		f.want("promoted behind the link", promote("jobs"), 0)
		f.want("promoted outside the scope", promote("other"), 1)
	})
}

func TestAnOutboxThatIsNotInstalledHoldsNothing(t *testing.T) {
	simulateOutage(t, func(f *fixture) {
		promote, _ := f.restart(unreadable{err: &queue.Error{Kind: queue.KindNotFound}})
		f.want("promoted", promote("jobs"), 3)
	})
}
