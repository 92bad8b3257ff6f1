package diagnose_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (f *fixture) acceptLatency(d time.Duration) {
	f.Must(f.Topics.UpdateSubscription(f.T.Context(), f.topic, "worker", wire.SubscriptionConfig{MaxLatency: new(d.Seconds())}))
}

// watch runs a step and a diagnosis every 30 seconds, and returns the harmful problems in the order of their changes.
func (f *fixture) watch(d time.Duration, step func()) (seen []string) {
	for range d / (30 * time.Second) {
		f.Advance(30 * time.Second)
		step()
		for _, p := range f.report(f.NewProcess()).Problems {
			if p.Harmful() {
				seen = append(seen, p.Severity+" "+p.Code)
			}
		}
	}
	return slices.Compact(seen)
}

func (f *fixture) wantHarm(got []string, want ...string) {
	f.T.Helper()
	if !slices.Equal(got, want) {
		f.T.Errorf("got the harmful problems %q, want %q", got, want)
	}
}

func (f *fixture) sendMany(n int) { f.send(slices.Repeat([]string{""}, n)...) }

func (f *fixture) finish(n int) { f.Ack(f.topic, "worker", f.claim(n)...) }

func (f *fixture) failFirstAndFinishRest() {
	claimed := f.claim(100)
	f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", claimed[:1], consume.ReleaseOptions{}))
	f.Ack(f.topic, "worker", claimed[1:]...)
}

func (f *fixture) failAll() {
	f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(100), consume.ReleaseOptions{}))
}

// withDefaultAndDeclaredLatency runs a test with the default max_latency, and with a declared one of the same length.
func withDefaultAndDeclaredLatency(t *testing.T, s setup, test func(*fixture)) {
	s.run(t, test)
	s.run(t, func(f *fixture) {
		f.acceptLatency(queue.DefaultMaxLatency)
		test(f)
	})
}

func TestTotalFailureIsAnErrorOnceMessagesAreLate(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{sub: quickRetries()}, func(f *fixture) {
		f.sendMany(10)
		f.wantHarm(f.watch(30*time.Second, f.failAll))
		f.wantHarm(f.watch(30*time.Second, f.failAll), "warning backoff")
		f.wantHarm(f.watch(14*time.Minute, f.failAll), "warning backoff")
		f.wantHarm(f.watch(5*time.Minute, f.failAll), "error backoff")
		f.wantHarm(f.watch(30*time.Second, func() { f.finish(10) }))
	})
}

func TestStragglerIsAWarning(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{sub: quickRetries()}, func(f *fixture) {
		f.send("poison")
		step := func() { f.sendMany(1); f.failFirstAndFinishRest() }
		f.wantHarm(f.watch(15*time.Minute, step))
		f.wantHarm(f.watch(20*time.Minute, step), "warning backoff")
		f.wantHarm(f.watch(30*time.Minute, f.failAll), "warning backoff") // the traffic has stopped
		f.wantHarm(f.watch(10*time.Minute, func() { f.sendMany(1); f.failAll() }), "error backoff")
	})
}

func TestStragglerOfABatchIsAWarningDuringALongBackoff(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{Backoff: []time.Duration{time.Hour}}}.run(t, func(f *fixture) {
		f.sendMany(11)
		f.failFirstAndFinishRest()
		f.wantHarm(f.watch(59*time.Minute, func() {}), "warning backoff")
		f.Advance(time.Minute) // the retry is due, and nobody claims it
		f.wantHarm(f.watch(time.Minute, func() {}), "error no_consumer")
	})
}

func TestSparseDeadLettersStayAnError(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}.run(t, func(f *fixture) {
		step := 0
		halfFailEverySixMinutes := func() {
			step++
			if step%12 == 0 {
				f.sendMany(2)
				f.failFirstAndFinishRest()
			}
		}
		f.watch(30*time.Minute, halfFailEverySixMinutes)
		f.wantHarm(f.watch(time.Hour, halfFailEverySixMinutes), "error dead_letters")
		f.wantHarm(f.watch(15*time.Minute, func() {}), "error dead_letters", "warning dead_letters")
	})
}

func TestExpiryOfMessagesFromBeforeTheSubscriptionIsNotItsLoss(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: time.Minute}}.run(t, func(f *fixture) {
		f.send("a")
		f.Send(f.topic, produce.Message{Body: []byte("short")}, produce.Message{Body: []byte("long"), TTL: 2 * time.Minute})
		f.Advance(time.Second)
		f.Must(f.Topics.DeleteSubscription(f.T.Context(), f.topic, "worker"))
		f.Must(f.Topics.CreateSubscription(f.T.Context(), f.topic, "worker", topics.SubscriptionConfig{}, topics.Start{Kind: topics.StartEarliest}))
		f.wantHarm(f.watch(3*time.Minute, func() {}))
		f.wantHarm(f.watch(time.Minute, func() { f.claim(10) }))
		f.send("a")
		f.wantHarm(f.watch(time.Minute, func() {}), "error no_consumer")
	})
}

func TestDeadLettersAreAnErrorWhileTheirShareIsLarge(t *testing.T) {
	setup{sub: topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"}}.run(t, func(f *fixture) {
		failing := func(n int) func() { return func() { f.sendMany(40); f.finish(40 - n); f.failAll() } }
		f.wantHarm(f.watch(20*time.Minute, failing(2)), "warning dead_letters")
		f.watch(2*time.Minute, failing(38))
		f.wantHarm(f.watch(20*time.Minute, failing(38)), "error dead_letters") // beyond the dead letters that a diagnosis reads
		f.wantHarm(f.watch(6*time.Minute, func() { f.sendMany(40); f.finish(40) }), "error dead_letters", "warning dead_letters")
	})
}

func TestDrainingBacklogIsAWarning(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{}, func(f *fixture) {
		f.sendMany(60)
		f.wantHarm(f.watch(25*time.Minute, func() { f.finish(1) }), "warning falling_behind")
		if got := f.watch(17*time.Minute, func() {}); got[len(got)-1] != "error no_consumer" {
			t.Errorf("got %q after the consumer stopped, want the error no_consumer last", got)
		}
	})
}

func TestGrowingBacklogIsAnErrorOnceItIsLate(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{}, func(f *fixture) {
		f.limitRate(&wire.RateLimit{Deliveries: 2, Period: 60}, nil)
		step := func() { f.sendMany(10); f.finish(10) }
		f.wantHarm(f.watch(15*time.Minute, step))
		f.wantHarm(f.watch(5*time.Minute, step), "error rate_limited")
		f.wantCommand(wire.ProblemRateLimited, "spillway subscription update orders worker --rate-limit 30/min")
	})
}

func TestOnlyASeekRestartsTheAge(t *testing.T) {
	withDefaultAndDeclaredLatency(t, setup{}, func(f *fixture) {
		f.send("a")
		update := func() {
			f.Must(f.Topics.UpdateSubscription(f.T.Context(), f.topic, "worker", wire.SubscriptionConfig{VisibilityTimeout: new(45.0)}))
		}
		f.wantHarm(f.watch(15*time.Minute, update))
		f.wantHarm(f.watch(time.Minute, update), "error no_consumer")
		f.Must(f.Topics.Seek(f.T.Context(), f.topic, "worker", topics.Start{Kind: topics.StartEarliest}))
		f.wantHarm(f.watch(15*time.Minute, update))
		f.wantHarm(f.watch(time.Minute, update), "error no_consumer")
	})
}

func TestScheduledConsumerIsLateOnlyAfterItsDeclaredTime(t *testing.T) {
	setup{}.run(t, func(f *fixture) {
		f.acceptLatency(25 * time.Hour)
		f.send("a")
		f.Advance(25 * time.Hour)
		f.want("info no_consumer 1")
		f.Advance(time.Second)
		f.wantCause("error no_consumer 1", "exceeds the max_latency of 25 hours")
	})
}

func TestHungHandlerIsReportedWithOrWithoutAKey(t *testing.T) {
	for want, sub := range map[string]topics.SubscriptionConfig{"error message_held 1": {}, "error key_held 4": ordered()} {
		setup{sub: sub}.run(t, func(f *fixture) {
			code := strings.Fields(want)[1]
			f.send("a", "a", "a", "a", "a") // too many to count as stragglers
			held := f.claim(5)
			extend := func() {
				f.Must(f.Consume.Extend(f.T.Context(), f.topic, "worker", held, time.Minute))
				f.send("b")
				f.finish(1)
			}
			extend()
			f.wantHarm(f.watch(15*time.Minute, extend))
			f.wantHarm(f.watch(time.Minute, extend), "error "+code)
			report := f.want(want)
			f.wantMessage(report.MessageOf(code), "0 a in_flight 1")
		})
	}
}

func TestMessagesThatExpireUnreadAreAnError(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		f.wantHarm(f.watch(2*time.Minute, func() { f.send("a") }), "error no_consumer")
		f.wantCause("error no_consumer 1", "The time to live of at least 3 messages ended unread")
		f.finish(10)
		f.want("warning falling_behind 0")
		f.Advance(15 * time.Minute)
		f.want()
	})
}

func TestSkippedExpiredMessagesAreRemembered(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		for range 3 {
			f.send("a", "b")
			f.Advance(2 * time.Minute)
			f.claim(10) // skips them
		}
		f.wantCause("error falling_behind 0", "at least 6 messages ended unread, most recently 100 seconds ago.")
		f.Advance(13 * time.Minute)
		f.want("warning falling_behind 0")
		f.Advance(20 * time.Second)
		f.want()
	})
}

func TestExpiredMessagesAreCountedOnceAndUntilASeek(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		f.wantHarm(f.watch(5*time.Minute, func() { f.send("a") }), "error no_consumer")
		f.wantCause("error no_consumer 1", "at least 9 messages ended unread")
		f.finish(10)
		f.acceptLatency(time.Hour)
		f.wantCause("warning falling_behind 0", "at least 9 messages ended unread")
		f.Must(f.Topics.Seek(f.T.Context(), f.topic, "worker", topics.Start{Kind: topics.StartLatest}))
		f.want()
	})
}

func TestExpiryIsDismissedUntilTheNextOne(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		for range 2 {
			f.send("a")
			f.Advance(time.Minute)
			f.want("error no_consumer 0")
			f.Must(f.dismiss(wire.ProblemDropped))
			f.wantHarm(f.watch(2*time.Minute, func() { f.claim(1) }))
		}
	})
}

func TestBackoffExplainsOnlyTheExpiryOfFailedMessages(t *testing.T) {
	backoff := setup{sub: topics.SubscriptionConfig{Backoff: []time.Duration{10 * time.Minute}}}
	shortLived := produce.Message{Body: []byte("code"), TTL: 5 * time.Second}
	backoff.run(t, func(f *fixture) {
		f.send("a")
		f.failAll()
		f.Send(f.topic, shortLived)
		f.Advance(10 * time.Second)
		f.want("error falling_behind 0", "info backoff 1")
	})
	backoff.run(t, func(f *fixture) {
		f.send("a")
		f.Send(f.topic, shortLived)
		f.failAll()
		f.Advance(10 * time.Second)
		f.want("error backoff 1")
		f.Advance(10 * time.Minute)
		f.failAll() // skips the expired message
		f.want("warning backoff 1")
	})
}

func TestClaimsStoreSkippedMessagesOnceAMinute(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		for _, want := range []uint64{1, 1, 3, 3} {
			f.send("a")
			f.Advance(30 * time.Second)
			f.claim(1)
			if got := f.report(f.NewProcess()).Subscription.SkippedExpiry(f.Millis()); got.Messages != want {
				t.Errorf("got %+v, want %d messages", got, want)
			}
		}
	})
}

func TestProcessKeepsItsCountOfSkippedMessagesIfAnotherStoresFirst(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		f.send("a")
		f.Advance(time.Second)
		f.send("b", "c")
		f.Advance(19 * time.Second)
		second := f.NewProcess()
		second.Topic(f.topic) // caches the subscription before the first update
		f.Must(f.Consume.Release(f.T.Context(), f.topic, "worker", f.claim(1), consume.ReleaseOptions{}))
		for _, step := range []struct {
			after time.Duration
			want  uint64
		}{{time.Second, 1}, {time.Minute, 3}} {
			f.Advance(step.after)
			second.Claim(f.topic, "worker", 1)
			if got := f.report(f.NewProcess()).Subscription.SkippedExpiry(f.Millis()); got.Messages != step.want {
				t.Errorf("after %v: got %+v, want %d messages", step.after, got, step.want)
			}
		}
	})
}

func TestSkippedMessagesCountOnlyIfTheyMatchTheFilter(t *testing.T) {
	var sub topics.SubscriptionConfig
	sub.Filter, _ = queue.ParseFilter([]string{"key=a"})
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}, sub: sub}.run(t, func(f *fixture) {
		f.send("b")
		f.Advance(time.Minute)
		f.claim(1)
		f.want()
		f.send("a", "b")
		f.Advance(time.Minute)
		f.claim(1)
		f.wantCause("warning falling_behind 0", "at least 1 message ended unread")
	})
}

func TestLongVisibilityTimeoutExcusesOnlyTimeInFlight(t *testing.T) {
	for name, tc := range map[string]struct {
		// during runs a minute after the claim of a job that had waited for ten minutes.
		during   func(f *fixture, job []queue.Receipt)
		quietFor time.Duration
		want     string
	}{
		"the claim expires": {func(*fixture, []queue.Receipt) {}, 58*time.Minute + 30*time.Second, "error falling_behind"},
		"the claim is extended": {func(f *fixture, job []queue.Receipt) {
			f.Must(f.Consume.Extend(f.T.Context(), f.topic, "worker", job, 2*time.Hour))
		}, 59 * time.Minute, "error message_held"},
		"a max_latency wins":    {func(f *fixture, _ []queue.Receipt) { f.acceptLatency(30 * time.Minute) }, 19 * time.Minute, "error falling_behind"},
		"another is claimable":  {func(f *fixture, _ []queue.Receipt) { f.send("b") }, 15 * time.Minute, "error no_consumer"},
		"another has its key":   {func(f *fixture, _ []queue.Receipt) { f.send("a") }, 15 * time.Minute, "error key_held"},
		"another is in backoff": {func(f *fixture, _ []queue.Receipt) { f.send("b"); f.failAll() }, 15 * time.Minute, "error backoff"},
	} {
		t.Run(name, func(t *testing.T) {
			sub := ordered(time.Hour)
			sub.VisibilityTimeout = time.Hour
			setup{sub: sub}.run(t, func(f *fixture) {
				f.send("a")
				f.Advance(10 * time.Minute)
				job := f.claim(1)
				f.Advance(time.Minute)
				tc.during(f, job)
				f.wantHarm(f.watch(tc.quietFor, func() {}))
				f.wantHarm(f.watch(30*time.Second, func() {}), tc.want)
			})
		})
	}
}

func TestExpiryIsAnErrorWhileItsShareIsLarge(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		losing := func(n int) func() { return func() { f.sendMany(20); f.finish(20 - n) } }
		for range 10 { // the first check has no sample
			f.Advance(30 * time.Second)
			losing(1)()
		}
		f.wantHarm(f.watch(20*time.Minute, losing(1)), "warning falling_behind")
		f.Advance(3 * time.Minute) // a gap between two checks must not discard the samples
		f.wantHarm(f.watch(time.Minute, losing(1)), "warning falling_behind")
		f.wantHarm(f.watch(10*time.Minute, losing(15)), "warning falling_behind", "error falling_behind")
		f.wantHarm(f.watch(25*time.Minute, losing(1)), "error falling_behind", "warning falling_behind")
	})
}

// Each claim skips one message.
func TestLargeExpiryOfABusyConsumerIsAnError(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: 20 * time.Second}}.run(t, func(f *fixture) {
		for minute := range 6 {
			for range 30 {
				f.Advance(2 * time.Second)
				f.sendMany(2)
				f.finish(1)
			}
			if p := f.report(f.NewProcess()).Problems[0]; minute >= 3 && p.Severity != wire.SeverityError {
				t.Errorf("got %+v in minute %d, want an error", p, minute)
			}
		}
	})
}

// No check sees a waiting message, and the first claim of a burst skips only one.
func TestLargeExpiryInShortBurstsIsAnError(t *testing.T) {
	setup{topic: topics.Config{DefaultTTL: time.Second}}.run(t, func(f *fixture) {
		for range 4 {
			for range 20 {
				f.sendMany(2)
				f.finish(1)
				f.Advance(2 * time.Second)
			}
			f.claim(1)
			f.Advance(time.Minute)
			f.claim(1) // skips nothing, and stores what the earlier claims have skipped
			f.report(f.NewProcess())
		}
		f.wantCause("error falling_behind 0", "at least 80 messages ended unread")
	})
}
