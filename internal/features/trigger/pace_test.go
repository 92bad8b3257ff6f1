package trigger_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/storetimes"
)

// slowFirstClaim delays the write of the first claim.
type slowFirstClaim struct {
	meta.Store
	delay time.Duration
	once  sync.Once
}

func (s *slowFirstClaim) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.ClaimUpdate); ok {
		var delay time.Duration
		s.once.Do(func() { delay = s.delay })
		time.Sleep(delay)
	}
	return s.Store.Apply(ctx, op)
}

// Four seconds allow 200 jobs and a burst of 13. Of the longest delay, one second stays lost.
func TestPaceMakesUpForASlowClaim(t *testing.T) {
	for delay, most := range map[time.Duration]int{0: 213, 600 * ms: 213, 1750 * ms: 163} {
		t.Run(delay.String(), func(t *testing.T) {
			simulate(t, setup{trigger: asyncTrigger(1000), sub: topics.SubscriptionConfig{MaxInFlightPerKey: 100}}, func(f *fixture) {
				f.acceptJobs()
				f.locked(func() { f.wrap = func(s meta.Store) meta.Store { return &slowFirstClaim{Store: s, delay: delay} } })
				f.send(300)
				wantBetween(f, "jobs after 4 s", f.after(4*sec).handled, most-10, most)
			})
		})
	}
}

// The slow call keeps the dispatcher running.
func TestPaceSavesNothingWhileNoJobWaits(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(1000), sub: topics.SubscriptionConfig{MaxInFlightPerKey: 100}, callTime: 4 * sec}, func(f *fixture) {
		f.acceptJobs()
		f.send(1)
		time.Sleep(2 * sec)
		f.send(300)
		wantBetween(f, "jobs a second after the backlog", len(f.after(sec).calls)-1, 40, 63)
	})
}

// Claims queue up while a part of the backlog moves to chains, and must be served before the next part moves. The table takes
// twice DynamoDB's median for every request, so that the result does not depend on which requests are slow.
func TestPaceHoldsWhileABacklogMovesToChains(t *testing.T) {
	simulate(t, setup{trigger: asyncTrigger(1000), sub: topics.SubscriptionConfig{Ordering: record.OrderingKey}}, func(f *fixture) {
		f.acceptJobs()
		flat := func(took float64) storetimes.Figure {
			return storetimes.Figure{Least: took, P50: took, P99: took + 0.001}
		}
		request, transaction := flat(16), flat(64)
		figures := storetimes.TableFigures{Read: request, Many: request, Write: request, Transact: transaction, TransactMany: transaction}
		f.locked(func() {
			f.wrap = func(s meta.Store) meta.Store {
				return storetimes.NewTable(s, figures, storetimes.PartitionUnits, storetimes.NewSource(seed.Value(t), 1))
			}
		})
		f.sendToTenants(5000, 400)
		f.want("jobs after 9.25 s", f.after(9250*ms).handled, 400)
	})
}
