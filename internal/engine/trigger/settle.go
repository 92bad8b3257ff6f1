package trigger

import (
	"context"
	"log/slog"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// ackWait is how long acks wait for a claim to piggyback on.
	ackWait = 200 * time.Millisecond
	// If the subscription has no backoff, a failed message waits minRetryDelay, doubled with each delivery up to
	// maxRetryDelay.
	minRetryDelay = time.Second
	maxRetryDelay = 10 * time.Minute
)

// settler acknowledges, releases and extends a dispatcher's claims in the background.
type settler struct {
	clock   queue.Clock
	logger  *slog.Logger
	view    *triggerView
	tasks   *taskRunner
	jobs    *jobList
	backlog *backlogEstimate
	// onUndo is called for each job that releaseWaiting releases.
	onUndo func(*job)

	// acks wait until ackBy for a claim to piggyback on.
	acks  []queue.Receipt
	ackBy queue.Millis
	// undoing counts the releases in flight that undo a claim. released is set when messages have been released.
	undoing  int
	released bool
}

// idle reports whether all claims, calls and settlements have finished.
func (s *settler) idle() bool {
	return s.tasks.pending == 0 && len(s.jobs.all) == 0 && len(s.acks) == 0
}

// undoClaim returns the options that release messages as if they had never been claimed.
func undoClaim() *consume.ReleaseOptions {
	return &consume.ReleaseOptions{Uncounted: true, HasDelay: true}
}

// appendReceipt appends r, or merges it into the last receipt if the two are adjacent.
func appendReceipt(receipts []queue.Receipt, r queue.Receipt) []queue.Receipt {
	if n := len(receipts); n > 0 && receipts[n-1].Claim == r.Claim && receipts[n-1].Hi == r.Lo {
		receipts[n-1].Hi = r.Hi
		return receipts
	}
	return append(receipts, r)
}

func receiptsOf(messages []Message) (receipts []queue.Receipt) {
	for i := range messages {
		receipts = appendReceipt(receipts, messages[i].Receipt)
	}
	return receipts
}

// releases collects the messages of one batch that are to be released, grouped by their options.
type releases struct {
	ordered bool
	keys    map[string]bool
	groups  []releaseGroup
	// ownExpiries is that of the job, if its handler has seen the messages.
	ownExpiries []queue.Millis
}

type releaseGroup struct {
	opts     consume.ReleaseOptions
	receipts []queue.Receipt
}

func (r *releases) add(m *Message, opts consume.ReleaseOptions) {
	i := slices.IndexFunc(r.groups, func(g releaseGroup) bool { return g.opts == opts })
	if i < 0 {
		i, r.groups = len(r.groups), append(r.groups, releaseGroup{opts: opts})
	}
	r.groups[i].receipts = appendReceipt(r.groups[i].receipts, m.Receipt)
	if r.ordered && len(m.Key) > 0 {
		if r.keys == nil {
			r.keys = make(map[string]bool)
		}
		r.keys[string(m.Key)] = true
	}
}

// addIfBlocked adds a message if it must not overtake a released message of its key, and reports whether it did.
func (r *releases) addIfBlocked(m *Message) bool {
	blocked := r.keys[string(m.Key)]
	if blocked {
		r.add(m, *undoClaim())
	}
	return blocked
}

func (s *settler) release(ctx context.Context, r *releases) {
	for _, g := range r.groups {
		s.settleKeepingChanges(ctx, g.receipts, &g.opts, r.ownExpiries)
	}
}

// retryOptions returns the options for releasing a message that has failed.
func (s *settler) retryOptions(m *Message, o *outcome) consume.ReleaseOptions {
	wait := s.view.sub.RetryDelay(m.Attempt)
	switch {
	case o.Throttled:
		wait = minRetryDelay
	case s.view.servesQueue():
		if len(s.view.sub.Backoff) == 0 {
			wait = s.view.sub.VisibilityTimeout
		}
	case o.noDelay, o.OwnBackoff:
		wait = 0
	case len(s.view.sub.Backoff) == 0:
		wait = min(minRetryDelay<<min(m.Attempt-1, 16), maxRetryDelay)
	}
	return consume.ReleaseOptions{
		Reason: o.reason, StackTrace: o.stackTrace, Uncounted: o.uncounted,
		HasDelay: true, Delay: min(max(wait, o.RetryAfter), queue.MaxVisibilityTimeout),
		Jitter: o.RetryAfter == 0 && !o.Throttled, // a target that has asked for a delay must get all of it
	}
}

// settleCall acks the messages that a call has handled, by ackBy at the latest, and releases the others.
func (s *settler) settleCall(ctx context.Context, j *job, o *outcome, ackBy queue.Millis) {
	if len(s.acks) == 0 {
		s.ackBy = min(s.clock.Millis().Add(ackWait), ackBy)
	}
	toRelease := releases{ordered: s.view.sub.OrderedByKey(), ownExpiries: j.ownExpiries}
	for i := range o.fails {
		switch m := &j.messages[i]; {
		case o.Err == nil && !s.view.servesQueue() && toRelease.addIfBlocked(m):
		case o.fails[i] && i >= len(o.fails)-o.Unsent:
			toRelease.add(m, consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: o.RetryAfter})
		case o.fails[i]:
			toRelease.add(m, s.retryOptions(m, o))
		case !o.Acked:
			s.acks = appendReceipt(s.acks, m.Receipt)
		}
	}
	j.messages = slices.DeleteFunc(j.messages[len(o.fails):], func(m Message) bool { return toRelease.addIfBlocked(&m) })
	if len(j.messages) == 0 {
		s.jobs.remove(j)
	}
	s.release(ctx, &toRelease)
	s.unblock(o.failed < len(o.fails))
}

// unblock records that messages may have been waiting for the ones just settled. If those succeeded, the waiting
// messages are not suspect.
func (s *settler) unblock(succeeded bool) {
	if s.view.sub.TracksKeys() || s.backlog.atInFlightLimit {
		s.backlog.add(1)
		s.backlog.invalidate()
		if succeeded {
			s.backlog.noteArrival()
		}
	}
}

// takeAcks removes and returns as many pending acks as one claim can carry.
func (s *settler) takeAcks() []queue.Receipt {
	n := min(len(s.acks), queue.MaxClaimReceipts)
	taken := s.acks[:n:n]
	s.acks = s.acks[n:]
	return taken
}

func (s *settler) flushAcks(ctx context.Context) {
	for chunk := range slices.Chunk(s.acks, queue.MaxReceipts) {
		s.settle(ctx, chunk, nil)
	}
	s.acks = nil
}

// releaseWaiting releases the jobs that are neither claiming nor in a call.
func (s *settler) releaseWaiting(ctx context.Context) {
	for _, j := range s.jobs.all {
		if j.waiting() {
			s.onUndo(j)
			s.settle(ctx, receiptsOf(j.messages), undoClaim())
		}
	}
	s.jobs.all = slices.DeleteFunc(s.jobs.all, (*job).waiting)
}

// unsettled returns the receipts whose errors are retryable. If errs is empty, the whole request failed, and it returns
// all receipts.
func unsettled(receipts []queue.Receipt, errs []error) (retry []queue.Receipt) {
	for i, r := range receipts {
		if len(errs) == 0 || errs[i] != nil && queue.Retryable(errs[i]) {
			retry = append(retry, r)
		}
	}
	return retry
}

// settle releases messages in the background, or acks them if opts is nil. If that keeps failing, the messages are
// redelivered when their claims expire.
func (s *settler) settle(ctx context.Context, receipts []queue.Receipt, opts *consume.ReleaseOptions) {
	s.settleKeepingChanges(ctx, receipts, opts, nil)
}

// settleKeepingChanges is settle for messages whose visibility a handler may have changed. own is their job's ownExpiries.
func (s *settler) settleKeepingChanges(ctx context.Context, receipts []queue.Receipt, opts *consume.ReleaseOptions, own []queue.Millis) {
	if len(receipts) == 0 {
		return
	}
	consumer, e := s.view.consumer, s.view.event
	undoes := opts != nil && opts.Delay == 0 && opts.Reason == ""
	if undoes {
		s.undoing++
	}
	s.tasks.spawn(func() func() {
		for attempt := 0; attempt < maxAttempts && len(receipts) > 0; attempt++ {
			if attempt > 0 && backoff.Outage.Wait(ctx, attempt-1, nil) != nil {
				break
			}
			var errs []error
			switch {
			case opts == nil:
				errs, _ = consumer.Ack(ctx, e.Topic, e.Subscription, receipts)
			case own != nil:
				errs, _ = consumer.ReleaseKeepingChanges(ctx, e.Topic, e.Subscription, receipts, *opts, own)
			default:
				errs, _ = consumer.Release(ctx, e.Topic, e.Subscription, receipts, *opts)
			}
			receipts = unsettled(receipts, errs)
		}
		return func() {
			if len(receipts) > 0 && !s.view.gone {
				s.logger.Warn("messages of a trigger were not settled and will be redelivered", "topic", e.Topic, "subscription", e.Subscription)
			}
			if undoes {
				s.undoing--
			}
			s.unblock(opts == nil || undoes)
			if opts != nil {
				s.released = true
				s.backlog.empty = false
				s.backlog.due = earlier(s.backlog.due, s.clock.Millis().Add(opts.Delay))
			}
		}
	})
}

// extend keeps the claims of all jobs alive.
func (s *settler) extend(ctx context.Context, now queue.Millis) {
	hold := s.view.claimDuration()
	for _, j := range s.jobs.all {
		if j.extendAt == 0 || now < j.extendAt {
			continue
		}
		j.extendAt = 0
		receipts, extend := s.view.extension(j, now, hold)
		s.tasks.spawn(func() func() {
			errs, _ := extend(ctx)
			return func() {
				switch {
				case len(unsettled(receipts, errs)) > 0:
					j.extendAt = now.Add(recheckInterval)
				case !slices.ContainsFunc(errs, func(err error) bool { return err != nil }):
					j.expires, j.extendAt = now.Add(hold), now.Add(hold/3)
				case slices.Contains(errs, nil):
					j.extendAt = now.Add(hold / 3)
				}
			}
		})
	}
}
