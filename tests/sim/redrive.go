package sim

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
)

// redriveAge is a retention that outlasts the run. It makes payload records expire, so that redrives have to copy them.
const redriveAge = 365 * 24 * time.Hour

// scope identifies a subscription, or a topic if sub is empty.
type scope struct{ topic, sub string }

// redriveSubs returns all subscriptions of the workload. The first one receives the dead letters of the others.
func redriveSubs() []scope {
	return []scope{{deadLetterTopic, "look"}, {"a", "x"}, {"a", "y"}, {"b", "x"}}
}

// redrives is the workload in which messages fail and are redriven, while subscriptions and topics are paused, resumed and purged.
type redrives struct {
	*workload
	ledger
}

func newRedrives(w *world) scenario {
	r := &redrives{workload: &workload{w: w}, ledger: newLedger()}
	for _, name := range []string{deadLetterTopic, "a", "b"} {
		spec := &topicSpec{name: name}
		if w.rng.IntN(2) == 0 {
			spec.config.Retention.Age = redriveAge
		}
		r.topics = append(r.topics, spec)
	}
	splits := 1
	if w.frequent(Operators) {
		splits = 8 // so that the IDs of a redrive come from several generations of segments
	}
	for _, a := range []struct {
		name   string
		weight int
		begin  func() bool
	}{
		{"produce", 14, r.write},
		{"claim", 36, func() bool {
			return r.claimAndSettle(pick(r.workload, redriveSubs()[min(1, w.rng.IntN(4)):]), w.rng.IntN(8), new(int))
		}},
		{"start-redrive", 10, r.startRandom},
		{"redrive", 14, r.runRedriver},
		{"cancel-redrive", 2, r.cancelLast},
		{"pause", 2, func() bool { return r.pause(r.randomScope(), true) }},
		{"resume", 8, func() bool { return r.pause(r.randomScope(), false) }},
		{"purge", 2, r.purge},
		{"split", splits, r.split},
		{"merge", 1, r.merge},
		{"lead", 1, r.lead},
		{"compact", 3, r.compact},
	} {
		if !w.disabled(a.name) {
			r.actions, r.weights = append(r.actions, action{begin: func(*workload) bool { return a.begin() }}), append(r.weights, a.weight)
		}
	}
	w.load, w.instances = r.workload, append(w.instances, w.newInstance())
	return r
}

func (r *redrives) next() {
	if r.w.opCount > 0 {
		r.draw()
		return
	}
	for _, i := range r.w.instances {
		r.w.resume(i)
	}
	r.w.healed.Store(true)
	defer r.w.healed.Store(false)
	for _, t := range r.topics {
		r.await(r.createTopic(t))
	}
	for _, of := range redriveSubs() {
		cfg := topics.SubscriptionConfig{VisibilityTimeout: 5 * time.Second, Fair: r.w.rng.IntN(3) == 0, MaxInFlightPerKey: 3 * (r.w.rng.IntN(5) / 4)}
		if of.topic != deadLetterTopic {
			cfg.MaxDeliveries, cfg.DeadLetterTopic = 2, deadLetterTopic
		}
		if r.w.profile.keyed || r.w.rng.IntN(3) == 0 {
			cfg.Ordering = record.OrderingKey
		}
		r.await(r.createSub(&subSpec{topic: &topicSpec{name: of.topic}, name: of.sub, config: cfg}))
	}
}

func (r *redrives) randomKey() []byte { return fmt.Appendf(nil, "k%d", r.w.rng.IntN(3)) }

func (r *redrives) randomScope() scope {
	of := pick(r.workload, redriveSubs())
	if r.w.rng.IntN(3) == 0 {
		of.sub = ""
	}
	return of
}

func (r *redrives) write() bool {
	req, padding := produce.Request{Topic: pick(r.workload, r.topics[1:]).name}, strings.Repeat("x", pick(r.workload, []int{0, 0, 9000}))
	for i := range 1 + r.w.rng.IntN(6) {
		req.Messages = append(req.Messages, produce.Message{Key: r.randomKey(), Body: fmt.Appendf(nil, "m%d.%d|%s", r.w.opCount, i, padding)})
	}
	return r.call("produce "+req.Topic, func(ctx context.Context, s *system.System) error {
		_, err := s.Produce.Produce(ctx, req)
		return err
	}, nil)
}

// What a consumer does with its messages. Any other value releases them, to the dead-letter topic if there is one.
const (
	consumerAcks = iota
	consumerVanishes
)

// claimAndSettle claims messages, handles them according to how, and sets count to the number of deliveries.
func (r *redrives) claimAndSettle(of scope, how int, count *int) bool {
	var got consume.Claimed
	req, began := consume.ClaimRequest{Topic: of.topic, Subscription: of.sub, MaxMessages: 1 + r.w.rng.IntN(20)}, r.tick()
	return r.call(fmt.Sprint("claim ", of, " ", how), func(ctx context.Context, s *system.System) (err error) {
		got, err = s.Consume.Claim(ctx, req)
		switch {
		case len(got.Deliveries) == 0, how == consumerVanishes:
		case how == consumerAcks:
			_, err = s.Consume.Ack(ctx, of.topic, of.sub, receiptsOf(got.Deliveries))
		default:
			_, err = s.Consume.Release(ctx, of.topic, of.sub, receiptsOf(got.Deliveries),
				consume.ReleaseOptions{DeadLetter: of.topic != deadLetterTopic})
		}
		return err
	}, func(*op) {
		*count = len(got.Deliveries)
		r.checkClaim(of, began, &got, how == consumerAcks)
	})
}

func (r *redrives) startRandom() bool {
	cfg := record.RedriveConfig{To: pick(r.workload, []string{"", "", "a"}), Rate: pick(r.workload, []int{0, 0, 3})}
	if r.w.rng.IntN(2) == 0 {
		cfg.Filter.Key = r.randomKey()
	}
	if r.w.frequent(Operators) && r.w.rng.IntN(4) > 0 {
		cfg.Filter.IDs = r.drawDeadLetters()
	}
	return r.start(cfg)
}

// drawDeadLetters draws IDs of dead letters, in random order and with duplicates. Some have already been moved or acked.
func (r *redrives) drawDeadLetters() (ids []string) {
	var all, unsettled []string
	for _, id := range sortedKeys(r.copies) {
		if c := r.copies[id]; c.topic == deadLetterTopic {
			all = append(all, id)
			if len(c.settled) == 0 {
				unsettled = append(unsettled, id)
			}
		}
	}
	for range min(2*len(all), 1+r.w.rng.IntN(40)) {
		if len(unsettled) > 0 && r.w.rng.IntN(4) > 0 {
			ids = append(ids, pick(r.workload, unsettled))
		} else {
			ids = append(ids, pick(r.workload, all))
		}
	}
	return ids
}

func (r *redrives) start(cfg record.RedriveConfig) bool {
	what := fmt.Sprintf("start-redrive to %q, key %q", cfg.To, cfg.Filter.Key)
	if cfg.Filter.IDs != nil {
		what += fmt.Sprintf(", IDs %v", cfg.Filter.IDs)
	}
	return r.call(what, func(ctx context.Context, s *system.System) error {
		_, _, err := s.Redrive.Start(ctx, deadLetterTopic, cfg)
		return err
	}, nil)
}

func (r *redrives) runRedriver() bool {
	return r.call("redrive", func(ctx context.Context, s *system.System) error { return s.Redrive.Run(ctx) }, func(o *op) {
		if o.killed {
			r.w.count("redrivers killed")
		}
	})
}

func (r *redrives) cancelLast() bool {
	id := r.lastRedrive
	return id != "" && r.call("cancel-redrive "+id, func(ctx context.Context, s *system.System) error {
		_, err := s.Redrive.Cancel(ctx, deadLetterTopic, id)
		return err
	}, nil)
}

func (r *redrives) pause(of scope, paused bool) bool {
	began := r.tick()
	return r.call(fmt.Sprint("pause ", of, " ", paused), func(ctx context.Context, s *system.System) (err error) {
		if of.sub == "" {
			_, err = s.Topics.Pause(ctx, of.topic, paused)
		} else {
			_, err = s.Topics.PauseSubscription(ctx, of.topic, of.sub, paused)
		}
		return err
	}, func(o *op) {
		if o.ok() && paused {
			r.pauses = append(r.pauses, completedCall{of, began, r.tick()})
		}
	})
}

func (r *redrives) purge() bool {
	of, began := r.randomScope(), r.tick()
	return r.call(fmt.Sprint("purge ", of), func(ctx context.Context, s *system.System) (err error) {
		if of.sub == "" {
			_, _, err = s.Delay.Purge(ctx, of.topic)
		} else {
			_, err = s.Backlog.Purge(ctx, of.topic, of.sub)
		}
		return err
	}, func(o *op) {
		if o.ok() {
			r.w.count("purges")
			r.purges = append(r.purges, completedCall{of, began, r.tick()})
		}
	})
}

// drain redrives all dead letters. Nothing consumes the dead-letter topic here, so a message that the redrive misses
// counts as lost.
func (r *redrives) drain() {
	w := r.w
	if w.opCount == 0 {
		return
	}
	for _, of := range redriveSubs() {
		r.await(r.pause(of, false))
		r.await(r.pause(scope{topic: of.topic}, false))
	}
	r.await(r.runRedriver())
	r.consumeAll() // this dead-letters the messages whose claims have expired too often
	r.await(r.start(record.RedriveConfig{}))
	r.await(r.runRedriver())
	age := func() { time.Sleep(redriveAge) } // a deleted topic keeps its retention work record until that is due
	for _, step := range []func(){r.consumeAll, r.checkNoneLost, w.fsck, age, w.checkGarbageCollection, w.fsck} {
		if w.result.Finding == nil {
			step()
		}
	}
}

func (r *redrives) consumeAll() {
	for _, of := range redriveSubs()[1:] {
		for empty := 0; empty < 3 && r.w.result.Finding == nil; {
			count := 0
			r.await(r.claimAndSettle(of, consumerAcks, &count))
			if count > 0 {
				empty = 0
				continue
			}
			empty++
			time.Sleep(10 * time.Second)
		}
	}
}
