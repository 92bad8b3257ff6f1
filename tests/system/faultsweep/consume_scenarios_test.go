package faultsweep

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/cursors"
	"github.com/spillway-mq/spillway/internal/core/move"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	deadLetters = "dead"
	// retryDelay is longer than the tolerance, so that a message which ignores it is noticed.
	retryDelay = 90 * time.Second
	// smallCursorBytes lets a few claims split a cursor.
	smallCursorBytes = 150
	// layoutKeys is the number of keys in a layout. Each has two messages.
	layoutKeys = 10
)

func consumeScenarios() []scenario {
	var all []scenario
	for _, l := range layouts() {
		for _, b := range behaviours() {
			all = append(all, l.with(b))
		}
	}
	return append(all,
		claimsThatSplit("leaves", inLeaf, topics.SubscriptionConfig{}),
		claimsThatSplit("chains", inChain, topics.SubscriptionConfig{Ordering: record.OrderingKey}),
		manyLeaves(), manyChains(), crowdedLeaf(), nextDistribution(), releaseBesideAClaim(), manyDeadLetters(), manyPendingChanges(), redrive(),
	)
}

// layout is a state of a cursor in which the worker holds the first message of each key.
type layout struct {
	name   string
	where  string
	config topics.SubscriptionConfig
}

func layouts() []layout {
	ordered := topics.SubscriptionConfig{Ordering: record.OrderingKey}
	return []layout{
		{"one record", inFirstRecord, topics.SubscriptionConfig{}},
		{"one ordered record", inFirstRecord, ordered},
		{"leaves", inLeaf, topics.SubscriptionConfig{}},
		{"ordered chains", inChain, ordered},
		{"limited chains", inChain, topics.SubscriptionConfig{MaxInFlightPerKey: 1}},
		{"distributed leaves", inShard, topics.SubscriptionConfig{}},
		{"ordered distributed leaves", inShard, ordered},
	}
}

// withDeadLetters prepares a topic whose subscription gives a message two deliveries. The worker serves the dead letters too.
func (r *run) withDeadLetters(config topics.SubscriptionConfig) (source, dead subscription) {
	r.createTopic(deadLetters, topics.Config{})
	r.createTopic(orders, topics.Config{})
	config.MaxDeliveries, config.DeadLetterTopic = 2, deadLetters
	r.subscribe(orders, "source", config)
	r.subscribe(deadLetters, "audit", topics.SubscriptionConfig{})
	return r.subs[0], r.subs[1]
}

// distribute moves the next n messages of the first subscription to leaves in shards.
func (r *run) distribute(n, perLeaf int) {
	m := r.sys.Topic(orders)
	next := record.OffsetRange{Lo: queue.Offset(len(r.deliveries)), Hi: queue.Offset(len(r.deliveries) + n)}
	r.Must(consumetest.Distribute(r.t.Context(), r.sys.Consume.Cursors, m.Subscriptions[r.subs[0].name], m.Open[0].ID, perLeaf, next))
}

// claimSingly makes n claims of one message each, and holds the messages.
func (r *run) claimSingly(sub subscription, n int) {
	for range n {
		r.claim(sub, 1)
		time.Sleep(time.Second) // on DynamoDB, keys that are active move to chains last
	}
}

func (l layout) prepare(r *run) {
	source, _ := r.withDeadLetters(l.config)
	r.send(orders, r.withKey(), r.newMessages(orders, layoutKeys, layoutKeys)...)
	switch l.where {
	case inFirstRecord:
		r.claim(source, layoutKeys/2)
		r.claim(source, layoutKeys/2)
	case inShard:
		r.claim(source, 1)
		r.distribute(layoutKeys-1, 2)
		r.claimSingly(source, layoutKeys-1)
	default:
		r.claimSingly(source, layoutKeys)
	}
	if source.ordered || l.where == inChain {
		r.send(orders, r.withKey(), r.newMessages(orders, layoutKeys, layoutKeys)...)
		if !source.ordered { // on DynamoDB, slow jobs leave their shared leaves once a small claim finds their keys blocked
			time.Sleep(cursors.MaxActiveTime)
			r.claim(source, 1)
		}
		r.work(pollInterval) // the claims find these messages blocked
	}
}

// heldIn returns the deliveries whose claims the store has in the given layout.
func (r *run) heldIn(layout string) []delivery {
	var found []delivery
	for _, item := range r.Records.All() {
		if cur, ok := item.Record.(*record.Cursor); ok && layoutOf(cur.Leaf) == layout {
			found = append(found, slices.DeleteFunc(slices.Clone(r.held), func(d delivery) bool { return !cur.Claims[d.claim].Holds(d.id.Offset) })...)
		}
	}
	return found
}

func (l layout) with(b behaviour) scenario {
	sc := scenario{
		name: b.name + " in " + l.name, prepare: l.prepare, shows: []evidence{updates(l.where)},
		act: func(r *run) {
			held := r.heldIn(l.where)
			if len(held) < 3 {
				r.t.Fatalf("only %d messages are in %s", len(held), l.where)
			}
			b.act(r, []delivery{held[0], held[1], held[len(held)-1]}) // neighbours, and one that is alone
		},
	}
	switch l.where {
	case inLeaf:
		sc.cursorBytes = smallCursorBytes
	case inChain:
		sc.cursorBytes = smallCursorBytes / 4
	case inShard:
		sc.needs = onDynamoDB
	}
	return sc
}

// behaviour is what a worker or an operator does with some messages in flight.
type behaviour struct {
	name string
	act  func(r *run, ds []delivery)
}

func behaviours() []behaviour {
	return []behaviour{
		{"ack", func(r *run, ds []delivery) {
			r.ack(ds[0])
			r.ack(ds[1:]...)
			r.awaitNextOfKeys(ds)
		}},
		{"piggybacked ack", func(r *run, ds []delivery) {
			r.claim(ds[0].sub, queue.DefaultClaimMessages, ds...)
			r.awaitNextOfKeys(ds)
		}},
		{"release", func(r *run, ds []delivery) {
			r.release(consume.ReleaseOptions{}, ds...)
			r.await(r.subs[0], 0, ds)
		}},
		{"delayed release", func(r *run, ds []delivery) {
			r.release(consumetest.FailFor(retryDelay, "failed"), ds...)
			r.await(r.subs[0], retryDelay, ds)
		}},
		{"shorter extension", func(r *run, ds []delivery) {
			r.extend(retryDelay, ds...)
			r.await(r.subs[0], retryDelay, ds)
		}},
		{"longer extension", func(r *run, ds []delivery) {
			r.extend(tolerance, ds...)
			r.extend(tolerance+retryDelay, ds...)
			r.await(r.subs[0], tolerance+retryDelay, ds)
		}},
		{"rejection", func(r *run, ds []delivery) {
			r.release(consume.ReleaseOptions{DeadLetter: true}, ds...)
			r.await(r.subs[1], 0, ds)
		}},
		{"last release", func(r *run, ds []delivery) {
			r.onRedelivery(func(again []delivery) { r.release(consume.ReleaseOptions{}, again...) })
			r.release(consume.ReleaseOptions{}, ds...)
			r.await(r.subs[1], 0, ds)
		}},
		{"last expiry", func(r *run, ds []delivery) {
			r.onRedelivery(func(again []delivery) {
				r.extend(retryDelay, again...)
				r.forget(again)
			})
			r.release(consume.ReleaseOptions{}, ds...)
			r.await(r.subs[1], retryDelay, ds)
		}},
		{"operator release", func(r *run, ds []delivery) {
			r.change(backlog.ActionRelease, ds)
			r.await(r.subs[0], 0, ds)
		}},
		{"operator retry", func(r *run, ds []delivery) {
			r.release(consumetest.FailFor(queue.MaxVisibilityTimeout, "failed"), ds...)
			r.change(backlog.ActionRetry, ds)
			r.await(r.subs[0], 0, ds)
		}},
		{"operator skip", func(r *run, ds []delivery) {
			r.change(backlog.ActionSkip, ds)
			r.awaitNextOfKeys(ds)
		}},
		{"operator dead letter", func(r *run, ds []delivery) {
			r.change(backlog.ActionDeadLetter, ds)
			r.await(r.subs[1], 0, ds)
		}},
	}
}

// await gives up deliveries, and works until sub must have delivered their messages again.
func (r *run) await(sub subscription, after time.Duration, ds []delivery) {
	r.forget(ds)
	r.expect(sub, after, ds...)
	r.work(after)
}

// awaitNextOfKeys is await for finished messages, which may have blocked others.
func (r *run) awaitNextOfKeys(finished []delivery) {
	for _, d := range finished {
		for next := range r.messages {
			if r.precedes(d.number, next) {
				r.expect(d.sub, 0, delivery{number: next})
			}
		}
	}
	r.forget(finished)
	r.await(r.subs[0], 0, nil)
}

// onRedelivery makes the worker fail the last deliveries of the first subscription.
func (r *run) onRedelivery(fail func(again []delivery)) {
	r.handle = func(ds []delivery) (rest []delivery) {
		var again []delivery
		for _, d := range ds {
			// A message whose claim was in doubt can have that count at its first delivery.
			redelivered := len(r.byMessage()[subscribed{d.sub, d.number}]) > 1
			if d.sub == r.subs[0] && redelivered {
				again = append(again, d)
			} else {
				rest = append(rest, d)
			}
		}
		if len(again) > 0 {
			fail(again)
		}
		return rest
	}
}

// change applies an operator's action to messages of the first subscription, or to all of them if ds is nil. It returns the
// number of pages.
func (r *run) change(action backlog.PendingAction, ds []delivery) (pages int) {
	req := backlog.PendingChange{Topic: orders, Subscription: r.subs[0].name, Action: action, All: ds == nil}
	for _, d := range ds {
		req.IDs = append(req.IDs, d.id)
	}
	for ; pages == 0 || req.Cursor != ""; pages++ {
		var changed backlog.PendingChanged
		r.request("an operator's change", func(ctx context.Context, p *testsys.Process) (err error) {
			changed, err = p.Backlog.ChangePending(ctx, req)
			return err
		})
		req.Cursor = changed.Next
	}
	return pages
}

// claimsThatSplit makes claims until the cursor's first record has been split, and then gives all messages back.
func claimsThatSplit(name, where string, config topics.SubscriptionConfig) scenario {
	const before, during = 4, 6
	sc := layout{where: where}.with(behaviour{})
	sc.name = "claims that make " + name
	sc.prepare = func(r *run) {
		source, _ := r.withDeadLetters(config)
		r.send(orders, r.withKey(), r.newMessages(orders, before+during, before+during)...)
		r.claimSingly(source, before)
	}
	sc.act = func(r *run) {
		r.claimSingly(r.subs[0], during)
		r.claim(r.subs[0], during) // a fault may have left a response empty
		r.endFaults()
		held := slices.Clone(r.held)
		r.release(consume.ReleaseOptions{}, held...)
		r.await(r.subs[0], 0, held)
	}
	sc.shows = []evidence{writes("a split", newRecords(where))}
	return sc
}

// scattered prepares one claim of 2n messages. Settling every other one makes n ranges.
func (r *run) scattered(config topics.SubscriptionConfig, n int) {
	source, _ := r.withDeadLetters(config)
	r.send(orders, r.withKey(), r.newMessages(orders, 2*n, 2*n)...)
	r.claim(source, 2*n)
}

func everyOther(ds []delivery) (some []delivery) {
	for i := 0; i < len(ds); i += 2 {
		some = append(some, ds[i])
	}
	return some
}

// manyLeaves releases so many ranges that one split cannot make all their leaves, and one read cannot list those that are due.
func manyLeaves() scenario {
	const leavesPerTransaction = 40
	return scenario{
		name: "release into many leaves", cursorBytes: smallCursorBytes / 2,
		prepare: func(r *run) { r.scattered(topics.SubscriptionConfig{}, leavesPerTransaction+10) },
		act: func(r *run) {
			ds := everyOther(r.held)
			r.release(consumetest.FailFor(retryDelay, "failed"), ds...)
			r.ack(slices.Clone(r.held)...)
			r.await(r.subs[0], retryDelay, ds)
		},
		shows: []evidence{fills("leaves", leavesPerTransaction, newRecords(inLeaf))},
	}
}

// manyChains moves more keys to chains than one transaction can, and acknowledges their messages in one request.
func manyChains() scenario {
	const keys, chainsPerTransaction = 20, 16
	return scenario{
		name: "claim into many chains", cursorBytes: smallCursorBytes / 8,
		prepare: func(r *run) {
			source, _ := r.withDeadLetters(topics.SubscriptionConfig{MaxInFlightPerKey: 1})
			r.send(orders, r.withKey(), r.newMessages(orders, keys, keys)...)
			r.claim(source, keys)
			r.send(orders, r.withKey(), r.newMessages(orders, 2*keys, keys)...)
		},
		act: func(r *run) {
			r.work(pollInterval)
			r.ack(slices.Clone(r.held)...)
			r.await(r.subs[0], 0, nil)
		},
		shows: []evidence{splits("chains", chainsPerTransaction, puts(always[*record.ChainMark]))},
	}
}

// crowdedLeaf claims single messages from one leaf until it has too many claims.
func crowdedLeaf() scenario {
	const during = 3
	return scenario{
		name: "claims that split a leaf", cursorBytes: smallCursorBytes,
		prepare: func(r *run) {
			source, _ := r.withDeadLetters(topics.SubscriptionConfig{})
			r.send(orders, r.withKey(), r.newMessages(orders, cursors.MaxClaimsPerRecord+2*layoutKeys, 1)...)
			large, _ := r.claim(source, cursors.MaxClaimsPerRecord+layoutKeys)
			r.claimSingly(source, layoutKeys) // these move the large claim to a leaf
			r.release(consume.ReleaseOptions{}, large...)
			for range cursors.MaxClaimsPerRecord - 1 {
				r.claim(source, 1)
			}
		},
		act:   func(r *run) { r.claimSingly(r.subs[0], during) },
		shows: []evidence{updates(inLeaf), writes("a split", newRecords(inLeaf))},
	}
}

// nextDistribution makes small claims while a distribution runs out, one of which makes the next.
func nextDistribution() scenario {
	const distributed, claims = 12, 4
	return scenario{
		name: "claims that distribute", needs: onDynamoDB,
		prepare: func(r *run) {
			source, _ := r.withDeadLetters(topics.SubscriptionConfig{})
			r.send(orders, r.withKey(), r.newMessages(orders, 120, 120)...)
			for range 8 {
				r.claim(source, 1)
			}
			r.distribute(distributed, 2)
			time.Sleep(time.Second) // the pause between two distributions
		},
		act: func(r *run) {
			for range claims {
				r.claim(r.subs[0], 1)
			}
		},
		shows: []evidence{writes("a distribution", newRecords(inShard))},
	}
}

// releaseBesideAClaim releases a message of a distributed leaf. Between its read and its write, another worker takes the rest of
// that leaf, so the leaf is no longer due.
func releaseBesideAClaim() scenario {
	return scenario{
		name: "release beside a claim", needs: onDynamoDB,
		prepare: func(r *run) {
			source, _ := r.withDeadLetters(topics.SubscriptionConfig{})
			r.send(orders, r.withKey(), r.newMessages(orders, layoutKeys, layoutKeys)...)
			r.claim(source, 1)
			r.distribute(layoutKeys-1, layoutKeys)
			r.claim(source, 1)
		},
		act: func(r *run) {
			source, ds := r.subs[0], r.heldIn(inShard)
			r.beforeWrite = func(op meta.Op) {
				if u, ok := op.(record.AckUpdate); ok && u.Leaf != "" {
					r.beforeWrite = nil
					r.receive(source, r.sys.Claim(source.topic, source.name, layoutKeys))
				}
			}
			r.release(consumetest.FailFor(retryDelay, "failed"), ds...)
			r.await(source, retryDelay, ds)
		},
		shows: []evidence{updates(inShard), {"the other worker's claim", func(r *run) bool { return r.beforeWrite == nil }}},
	}
}

// manyDeadLetters rejects more messages than one transaction moves.
func manyDeadLetters() scenario {
	return scenario{
		name:    "many dead letters",
		prepare: func(r *run) { r.scattered(topics.SubscriptionConfig{}, move.MaxMessages+2) },
		act: func(r *run) {
			ds := everyOther(r.held)
			r.release(consume.ReleaseOptions{DeadLetter: true}, ds...)
			r.await(r.subs[1], 0, ds)
		},
		shows: []evidence{splits("dead letters", move.MaxMessages, appendedRefs)},
	}
}

// manyPendingChanges retries more ranges than one request changes.
func manyPendingChanges() scenario {
	pages := 0
	return scenario{
		name: "operator retries all",
		prepare: func(r *run) {
			r.scattered(topics.SubscriptionConfig{}, 300)
			r.release(consumetest.FailFor(queue.MaxVisibilityTimeout, "failed"), everyOther(r.held)...)
			r.ack(slices.Clone(r.held)...)
		},
		act: func(r *run) {
			ds := everyOther(r.deliveries)
			pages = r.change(backlog.ActionRetry, nil)
			r.endFaults()
			r.await(r.subs[0], 0, ds)
		},
		shows: []evidence{updates(inLeaf), {"a change of several pages", func(*run) bool { return pages > 1 }}},
	}
}

// redrive returns more dead letters than one step moves.
func redrive() scenario {
	const parked = "parked"
	return scenario{
		name: "redrive",
		prepare: func(r *run) {
			r.scattered(topics.SubscriptionConfig{}, move.MaxMessages+2)
			r.sys.Subscribe(deadLetters, parked, topics.SubscriptionConfig{VisibilityTimeout: queue.MaxVisibilityTimeout})
			r.release(consume.ReleaseOptions{DeadLetter: true}, everyOther(r.held)...)
			r.work(0)
		},
		act: func(r *run) {
			ds := everyOther(r.deliveries[:2*(move.MaxMessages+2)])
			r.request("the start of a redrive", func(ctx context.Context, p *testsys.Process) error {
				_, _, err := p.Redrive.Start(ctx, deadLetters, record.RedriveConfig{Subscription: parked})
				return err
			})
			r.background = func() {
				r.job("the redrive", func(ctx context.Context, p *testsys.Process) error { return p.Redrive.Run(ctx) })
			}
			r.await(r.subs[0], 0, ds)
		},
		shows: []evidence{splits("redriven messages", move.MaxMessages, appendedRefs)},
	}
}
