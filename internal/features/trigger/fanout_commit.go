package trigger

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/cursorgroup"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file delivers one batch to the members of a cursor group. Each transaction appends to several destinations and
// advances their subscribers, on condition that the group has not changed, so every message is appended exactly once. A
// member that cannot take part leaves the group before the position passes it, and its own dispatcher finds out why.
// On DynamoDB, most appends follow their transaction instead (fanout_pending.go).

const (
	// maxSharedOps leaves room in a transaction for the group's position.
	maxSharedOps = meta.MaxTransactOps - 1
	// destinationTimeout is how long the store calls for one destination may hold up the others.
	destinationTimeout = time.Second
	// fanOutRequests bounds the concurrent store calls for one batch. All messages of a topic wait for them.
	fanOutRequests = 32
	// copiesPerBody is about how often a body is in memory while its copy is rendered, encoded and written.
	copiesPerBody = 8
)

var (
	// errInterrupted means that the topic must be read again before the remaining members get the batch.
	errInterrupted = errors.New("the topic may have changed")
	errNotShared   = errors.New("the messages need the subscriber's own dispatcher")
)

// cursorGroupCommit is the delivery of one batch.
type cursorGroupCommit struct {
	service *Service
	set     *subscriberSet
	batch   *sharedBatch
	// maxBytes bounds the messages of all copies that are prepared at once.
	maxBytes int64
	// transactions makes a topic's concurrent batches take turns at the transactions that would cancel each other.
	transactions *keylock.Mutex[queue.TopicID]
	// interrupted is checked after each transaction.
	interrupted func() bool
	// onLeft and onDelivered are called as soon as a member has left or its messages are appended.
	onLeft      func(*subscriber)
	onDelivered func(sub *subscriber, messages int)

	// batchNonce lets equal copies share their stored bytes.
	batchNonce [16]byte
	// defers says that appends follow their transactions where possible.
	defers bool

	group *cursorgroup.Group
	// leaving are the members to remove before the next transaction.
	leaving []queue.SubscriptionID
}

// memberCopy is the part of a batch that one member's destination gets.
type memberCopy struct {
	sub      *subscriber
	messages []Message
	prepared *produce.Prepared
	deferred bool
}

// run delivers the batch. It takes the members in their order, and only as many at a time as fit into memory.
func (c *cursorGroupCommit) run(ctx context.Context) error {
	c.batchNonce = c.service.IDs.Nonce()
	c.defers = c.service.defersAppends()
	var copies []*memberCopy
	var bytes int64
	before := c.group
	for _, id := range before.Members() {
		if before.OffsetOf(id) != c.batch.Lo {
			continue
		}
		sub := c.set.byID[id]
		messages := c.batch.messagesFor(sub)
		switch {
		case c.batch.needsClaims, len(messages) > 0 && sub.shared.planner == nil:
			c.leaving = append(c.leaving, id)
			continue
		case len(messages) == 0:
			continue
		case len(copies) == maxSharedOps || bytes >= c.maxBytes:
			if err := c.commit(ctx, copies, copies[len(copies)-1].sub.ID); err != nil {
				return err
			}
			copies, bytes = nil, 0
		}
		copies = append(copies, &memberCopy{sub: sub, messages: messages})
		for i := range messages {
			bytes += int64(len(messages[i].Body) + messageOverhead)
		}
	}
	return c.commit(ctx, copies, cursorgroup.AllMembers)
}

// messageOverhead estimates the memory of a message apart from its body, including an SNS envelope.
const messageOverhead = 1 << 10

// commit appends the copies, and advances the members up to and including through.
func (c *cursorGroupCommit) commit(ctx context.Context, copies []*memberCopy, through queue.SubscriptionID) error {
	copies = c.prepareAll(ctx, copies)
	for limit := len(copies); ; {
		if err := c.removeLeaving(ctx); err != nil {
			return err
		}
		n, last := min(countFitting(copies), limit), through
		if n < len(copies) {
			last = copies[n-1].sub.ID
		}
		err := c.transact(ctx, copies[:n], last)
		if err == nil {
			if err := c.appendPending(ctx, copies[:n], last); err != nil {
				return err
			}
		}
		blamed, hasCause := errors.AsType[*produce.BatchError](err)
		_, conflict := meta.AsConditionFailed(err)
		switch {
		case err == nil && last != cursorgroup.AllMembers && c.interrupted():
			return errInterrupted
		case err == nil && n == len(copies):
			return nil
		case err == nil:
			copies, limit = copies[n:], 2*n
		case hasCause:
			copies = c.exclude(copies, blamed.Index)
		case n == 0, conflict, ctx.Err() != nil, queue.Is(err, queue.KindOutcomeUnknown):
			return err
		case n == 1:
			copies = c.exclude(copies, 0)
		default: // the store does not say which destination is throttled or too large
			limit = n / 2
		}
	}
}

// countFitting returns how many of the first copies fit into one transaction, which can append to each topic only once.
func countFitting(copies []*memberCopy) int {
	ops, destinations := 0, make(map[queue.TopicID]bool)
	for i, c := range copies {
		ops += c.prepared.Ops()
		to := c.prepared.Topic().ID()
		if i > 0 && (ops > maxSharedOps || destinations[to]) {
			return i
		}
		destinations[to] = true
	}
	return len(copies)
}

func (c *cursorGroupCommit) transact(ctx context.Context, copies []*memberCopy, through queue.SubscriptionID) (err error) {
	if len(c.group.Members()) == 0 {
		return nil
	}
	s, now := c.service, c.service.Clock.Millis()
	var pending []record.PendingAppend
	if c.defers {
		pending = c.deferAppends(copies, c.group.NextSequence(now))
	}
	if len(pending) < len(copies) {
		unlock, err := c.transactions.Lock(ctx, c.set.m.ID())
		if err != nil {
			return meta.Canceled(ctx, "dispatch")
		}
		defer unlock()
	}
	guard, advanced := s.CursorGroups.Announce(c.group, through, c.batch.Hi, now, pending)
	if len(copies) == 0 {
		err = meta.Commit(ctx, s.Meta, guard)
	} else {
		batches := make([]*produce.Prepared, len(copies))
		for i := range copies {
			batches[i] = copies[i].prepared
		}
		err = meta.Resolve(ctx, s.Meta, guard, s.Produce.CommitAll(ctx, batches, guard))
	}
	if err != nil {
		return err
	}
	c.group = advanced
	for _, delivered := range copies {
		if !delivered.deferred {
			c.onDelivered(delivered.sub, len(delivered.messages))
		}
	}
	return nil
}

func (c *cursorGroupCommit) exclude(copies []*memberCopy, i int) []*memberCopy {
	c.leaving = append(c.leaving, copies[i].sub.ID)
	return slices.Delete(copies, i, i+1)
}

func (c *cursorGroupCommit) removeLeaving(ctx context.Context) error {
	if len(c.leaving) == 0 {
		return nil
	}
	return c.changeMembers(ctx)
}

// changeMembers stores the offsets of all members, and removes those that are leaving.
func (c *cursorGroupCommit) changeMembers(ctx context.Context) (err error) {
	if c.group, err = c.service.CursorGroups.Change(ctx, c.group, nil, c.leaving); err != nil {
		return err
	}
	for _, id := range c.leaving {
		c.onLeft(c.set.byID[id])
	}
	c.leaving = nil
	return nil
}

// prepareAll encodes the copies, and returns those that can share a transaction.
func (c *cursorGroupCommit) prepareAll(ctx context.Context, copies []*memberCopy) []*memberCopy {
	errs := make([]error, len(copies))
	parallel.For(len(copies), func(i int) { copies[i].prepared, errs[i] = c.prepare(ctx, copies[i].sub, copies[i].messages) })
	for i, err := range slices.Backward(errs) {
		if err != nil {
			copies = c.exclude(copies, i)
		}
	}
	return copies
}

// prepare returns the batch for a subscriber's destination, if that is one step in which every message is appended.
func (c *cursorGroupCommit) prepare(ctx context.Context, sub *subscriber, messages []Message) (*produce.Prepared, error) {
	m := c.set.m
	forwarder := &Forwarder{Source: m, service: c.service, sub: sub.Subscription, shared: true, batchNonce: c.batchNonce}
	outputs, err := sub.shared.planner.Plan(ctx, &Batch{
		Topic: m.Name, TopicID: m.ID(), Subscription: sub.Name, Ordered: sub.OrderedByKey(), Messages: messages, forwarder: forwarder,
	})
	if err != nil {
		return nil, err
	}
	items := make([]stepItem, len(outputs))
	for i := range outputs {
		if outputs[i].To == nil || outputs[i].upload || messages[i].Hops > sub.Trigger.MaxHops {
			return nil, errNotShared
		}
		items[i] = stepItem{Output: &outputs[i], source: &messages[i], index: i}
	}
	step := nextStep(items)
	if len(step.items) < len(items) {
		return nil, errNotShared
	}
	ctx, cancel := context.WithTimeout(ctx, destinationTimeout)
	defer cancel()
	if err := c.service.Produce.Quota.Check(ctx, step.to.Topic); err != nil { // the commit then finds the measurement cached
		return nil, err
	}
	prepared, err := forwarder.prepare(ctx, step)
	if err != nil {
		return nil, err
	}
	if prepared.Duplicates() > 0 { // they are counted in the trigger's state
		return nil, errNotShared
	}
	prepared.Copies = true
	return prepared, nil
}
