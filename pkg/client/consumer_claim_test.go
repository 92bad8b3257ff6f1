package client

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faketime"
)

func succeed(context.Context, *Received) error { return nil }

// publish adds n messages while consumers are running.
func (s *fakeServer) publish(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fill(n)
}

func (r *runningConsumer) mustStop() {
	r.t.Helper()
	if err := r.stop(); err != nil {
		r.t.Errorf("Run returned %v", err)
	}
}

func TestSlowJobsSpreadOverIdleConsumers(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFake(t)
		s.fill(10)
		var started atomic.Int32
		for range 10 {
			r := consume(t, s, ConsumerOptions{Parallelism: 1}, func(ctx context.Context, _ *Received) error {
				started.Add(1)
				return wait(ctx, 5*time.Second)
			})
			t.Cleanup(r.mustStop)
		}
		synctest.Wait()
		if started.Load() != 10 {
			t.Errorf("%d jobs run at once, want 10", started.Load())
		}
	})
}

func TestClaimsGrowForFastHandlers(t *testing.T) {
	for limit, want := range map[int]int{0: 1000, 300: 300} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(5000)
			s.faults = faultOf("claims", fault{delay: time.Millisecond})
			r := consume(t, s, ConsumerOptions{MaxMessages: limit}, succeed)
			r.until("all done", allDone(5000))
			r.mustStop()
			if first := s.claimLog[0].messages; first != defaultParallelism || s.maxClaim < want/2 || s.maxClaim > want {
				t.Errorf("the claims grew from %d to %d, want from %d to at most %d", first, s.maxClaim, defaultParallelism, want)
			}
		})
	}
}

func TestRateLimitBoundsTheLookahead(t *testing.T) {
	for interval, want := range map[string]int{"432": 2, "0.1": 7} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.interval = interval
			s.fill(200)
			s.faults = faultOf("claims", fault{delay: time.Millisecond})
			r := consume(t, s, ConsumerOptions{Parallelism: 2}, succeed)
			r.until("all done", allDone(200))
			r.mustStop()
			if s.maxClaim != want {
				t.Errorf("with an interval of %s s, the largest claim has %d messages, want %d", interval, s.maxClaim, want)
			}
		})
	}
}

func TestConsumerGivesBackWhenHandlersTurnSlow(t *testing.T) {
	for name, row := range map[string]struct {
		options           ConsumerOptions
		releases, waiting int
	}{
		"default":           {releases: 1},
		"parallel claims":   {options: ConsumerOptions{Claims: 4}, releases: 1},
		"explicit prefetch": {options: ConsumerOptions{Prefetch: 100}, waiting: 8},
		"explicit prefetch and handlers past their timeout": {options: ConsumerOptions{Prefetch: 8, HandlerTimeout: time.Second}, releases: 1},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.fill(199)
				finish := make(chan struct{})
				row.options.Parallelism = 2
				r := consume(t, s, row.options, func(_ context.Context, m *Received) error {
					if m.ID.Offset >= 200 {
						<-finish
					}
					return nil
				})
				// One more fast job starts a long poll at the full claim size. An empty poll would discard the measurements.
				time.Sleep(time.Second)
				s.publish(1)
				time.Sleep(time.Second)
				s.publish(10)
				time.Sleep(1300 * time.Millisecond)
				for range 2 { // the second check shows that the messages are not claimed again
					if n, h := s.count("release"), r.consumer.Health(); n != row.releases || h.Waiting != row.waiting || h.Active != 2 {
						t.Errorf("got %d releases and %+v, want %d releases and %d waiting", n, h, row.releases, row.waiting)
					}
					time.Sleep(10 * time.Second)
				}
				close(finish)
				r.until("all done", allDone(210))
				r.mustStop()
				for _, got := range s.releases[:min(row.releases, len(s.releases))] {
					if got.CountDelivery == nil || *got.CountDelivery || got.Delay == nil || *got.Delay != 0 || got.Reason != "" {
						t.Errorf("released with %+v, want no count, delay or reason", got)
					}
				}
			})
		})
	}
}

func TestSteadyHandlersCauseNoReleases(t *testing.T) {
	for _, took := range []time.Duration{50 * time.Millisecond, 700 * time.Millisecond, 3 * time.Second} {
		faketime.Test(t, func(t *testing.T) {
			s := newFake(t)
			s.fill(200)
			r := consume(t, s, ConsumerOptions{}, func(ctx context.Context, _ *Received) error { return wait(ctx, took) })
			r.until("all done", allDone(200))
			r.mustStop()
			if len(s.releases) > 0 {
				t.Errorf("handlers of %v caused %d releases", took, len(s.releases))
			}
		})
	}
}

func TestPollPause(t *testing.T) {
	longPolls := []string{"0s+0s", "0s+10s", "10s+10s"}
	shortPolls := []string{"0s+0s", "250ms+0s", "750ms+0s", "1.75s+0s", "3.75s+0s", "7.75s+0s", "12.75s+0s", "17.75s+0s"}
	for name, row := range map[string]struct {
		header   string
		options  ConsumerOptions
		messages int
		want     []string // start and wait of each claim
	}{
		"idle":            {header: "5", want: shortPolls},
		"parallel claims": {header: "5", options: ConsumerOptions{Claims: 4}, want: shortPolls},
		"after a message": {
			header: "5", messages: 1,
			want: []string{"0s+0s", "0s+2s", "2.25s+0s", "2.75s+0s", "3.75s+0s", "5.75s+0s", "9.75s+0s", "14.75s+0s"},
		},
		"explicit wait": {header: "5", options: ConsumerOptions{Wait: 10 * time.Second}, want: longPolls[1:]},
		"StopWhenEmpty": {header: "5", options: ConsumerOptions{StopWhenEmpty: true}, want: longPolls[1:2]},
		"not announced": {want: longPolls},
		"too long":      {header: "61", want: longPolls},
		"negative":      {header: "-1", want: longPolls},
		"not a number":  {header: "NaN", want: longPolls},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s, began := newFake(t), time.Now()
				s.pollPause = row.header
				s.fill(row.messages)
				r := consume(t, s, row.options, succeed)
				time.Sleep(18 * time.Second)
				r.mustStop()
				var got []string
				for _, c := range s.claimLog {
					got = append(got, fmt.Sprint(c.at.Sub(began), "+", c.wait))
				}
				if !slices.Equal(got, row.want) || time.Since(began).Round(time.Second) != 18*time.Second {
					t.Errorf("got the claims %v and a stop at %v, want %v and 18s", got, time.Since(began), row.want)
				}
			})
		})
	}
}

func TestSingleMessageCostsAnIdleConsumerOneMoreRequest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, began := newFake(t), time.Now()
		s.pollPause = "5"
		r := consume(t, s, ConsumerOptions{Parallelism: 8}, func(ctx context.Context, _ *Received) error { return wait(ctx, 10*time.Millisecond) })
		time.Sleep(15 * time.Second)
		before := s.count("claims")
		s.publish(1)
		time.Sleep(10 * time.Second)
		r.mustStop()
		var got []string
		for _, c := range s.claimLog[before:] {
			got = append(got, fmt.Sprint(c.at.Sub(began), "+", c.wait))
		}
		if want := []string{"17.75s+0s", "17.76s+0s", "22.76s+0s"}; !slices.Equal(got, want) || len(s.done) != 1 || s.count("ack") != 0 {
			t.Errorf("got the claims %v, want %v, of which the second carries the ack", got, want)
		}
	})
}

func TestPollPauseDoesNotDelayAcks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s, began := newFake(t), time.Now()
		s.pollPause = "60"
		s.fill(1)
		r := consume(t, s, ConsumerOptions{}, func(ctx context.Context, _ *Received) error { return wait(ctx, 20*time.Second) })
		time.Sleep(20*time.Second + time.Millisecond)
		r.mustStop()
		if last := s.claimLog[len(s.claimLog)-1].at.Sub(began); last != 20*time.Second || len(s.done) != 1 || s.count("ack") != 0 {
			t.Errorf("the last claim came after %v, want one with the ack when the handler returns", last)
		}
	})
}

func TestOneRequestPerBatchWhereAPauseIsAnnounced(t *testing.T) {
	for _, size := range []int{1, 100, 1000} {
		for _, parallelism := range []int{1, 8} {
			faketime.Test(t, func(t *testing.T) {
				s := newFake(t)
				s.pollPause = "5"
				s.fill(200)
				r := consume(t, s, ConsumerOptions{Parallelism: parallelism}, func(ctx context.Context, _ *Received) error {
					return wait(ctx, 100*time.Microsecond)
				})
				time.Sleep(time.Second)
				before := s.count("claims") + s.count("ack")
				for range 5 {
					s.publish(size)
					time.Sleep(time.Second)
				}
				r.mustStop()
				if n := s.count("claims") + s.count("ack") - before; n != 5 || len(s.done) != 200+5*size {
					t.Errorf("%d handlers needed %d requests for 5 batches of %d; %d messages are done", parallelism, n, size, len(s.done))
				}
			})
		}
	}
}
