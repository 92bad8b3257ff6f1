package trigger

import (
	"context"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/lib/backoff"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// ackWait is how long acks wait for a claim to piggyback on.
	ackWait = 200 * time.Millisecond
	// throttledDelay is how long a message waits after the target has refused its call.
	throttledDelay = time.Second
	// If a call leads to more than maxConcurrentReleases, they take turns, and each is allowed timePerRelease.
	maxConcurrentReleases = 4
	timePerRelease        = 250 * time.Millisecond
)

// settler acknowledges, releases and extends a dispatcher's claims in the background.
type settler struct {
	service *Service
	life    lifetime
	self    *participant
	view    *triggerView
	tasks   *taskRunner
	jobs    *jobList
	backlog *backlogEstimate
	// onUndo is called for each job that releaseWaiting releases.
	onUndo func(*job)

	// acks wait until ackBy for a claim to piggyback on. The first of their claims expires at acksExpire.
	acks              []queue.Receipt
	ackBy, acksExpire queue.Millis
	// settling has the expiry of each settlement in flight.
	settling []queue.Millis
	// undoing counts the releases in flight that undo a claim. released is set when messages have been released.
	undoing  int
	released bool
	// endedClaims is set when a settlement has finished.
	endedClaims bool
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
	sets    []releaseSet
	// ownExpiries is that of the job, if its handler has seen the messages.
	ownExpiries []queue.Millis
	// turn is as in settlement.
	turn chan struct{}
}

type releaseSet struct {
	opts     consume.ReleaseOptions
	receipts []queue.Receipt
}

func (r *releases) add(m *Message, opts consume.ReleaseOptions) {
	i := slices.IndexFunc(r.sets, func(set releaseSet) bool { return set.opts == opts })
	if i < 0 {
		i, r.sets = len(r.sets), append(r.sets, releaseSet{opts: opts})
	}
	r.sets[i].receipts = appendReceipt(r.sets[i].receipts, m.Receipt)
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

func (s *settler) release(ctx context.Context, j *job, r *releases) {
	for _, set := range r.sets {
		s.settle(ctx, settlement{receipts: set.receipts, opts: &set.opts, own: r.ownExpiries, expires: j.heldUntil, turn: r.turn})
	}
}

// takeTurns makes a job's releases go out one at a time, after an extension that lasts for all of them. With a reason or delay for each
// message, there can be hundreds, which would conflict in their cursor until they give up.
func (s *settler) takeTurns(ctx context.Context, j *job, r *releases) {
	hold := s.view.claimDuration() + time.Duration(len(r.sets))*timePerRelease
	_, extend := s.view.extension(j, s.service.Clock.Millis(), hold, false)
	consumer, e, turn := s.view.consumer, s.view.event, make(chan struct{}, 1)
	r.ownExpiries, r.turn = j.ownExpiries, turn
	s.tasks.spawn(func() func() {
		_, _ = s.service.withConsumer(s.life.callContext(ctx), e, consumer, extend) // if it fails, the last messages may be redelivered
		turn <- struct{}{}
		return func() {}
	})
}

// retryOptions returns the options for releasing a message that has failed.
func (s *settler) retryOptions(m *Message, o *outcome) consume.ReleaseOptions {
	wait := s.view.sub.TriggerRetryDelay(m.Attempt)
	switch {
	case o.Throttled:
		wait = throttledDelay
	case s.view.servesQueue():
	case o.noDelay, o.OwnBackoff:
		wait = 0
	}
	reason := o.reason
	if m.RunAlone && o.uncounted {
		reason = "" // keeps the previous reason, because of which the message must run alone
	}
	return consume.ReleaseOptions{
		Reason: reason, StackTrace: o.stackTrace, Uncounted: o.uncounted,
		HasDelay: true, Delay: max(wait, o.RetryAfter),
		Jitter: o.RetryAfter == 0 && !o.Throttled, // a target that has asked for a delay must get all of it
	}
}

// settleCall acks the messages that a call has handled, by ackBy at the latest, and releases the others.
func (s *settler) settleCall(ctx context.Context, j *job, o *outcome, ackBy queue.Millis) {
	if len(s.acks) == 0 {
		s.ackBy = min(s.service.Clock.Millis().Add(ackWait), ackBy)
		s.acksExpire = 0
	}
	s.acksExpire = queue.Earlier(s.acksExpire, j.heldUntil)
	toRelease := releases{ordered: s.view.sub.OrderedByKey(), ownExpiries: j.ownExpiries}
	for i := range o.fails {
		switch m, result := &j.messages[i], o.results[i]; {
		case result.stored:
		case o.Err == nil && !s.view.servesQueue() && toRelease.addIfBlocked(m):
		case result.reason != "":
			toRelease.add(m, s.retryOptions(m, &outcome{reason: result.reason, uncounted: result.uncounted, noDelay: result.uncounted}))
		case o.fails[i] && i >= len(o.fails)-o.Unsent:
			toRelease.add(m, consume.ReleaseOptions{Uncounted: true, HasDelay: true, Delay: o.RetryAfter})
		case o.fails[i] && o.releases[i] != nil:
			toRelease.add(m, s.requestedOptions(m, o, o.releases[i]))
		case o.fails[i]:
			toRelease.add(m, s.retryOptions(m, o))
		case !o.Acked:
			s.acks = appendReceipt(s.acks, m.Receipt)
		}
	}
	if len(toRelease.sets) > maxConcurrentReleases {
		s.takeTurns(ctx, j, &toRelease)
	}
	j.messages = slices.DeleteFunc(j.messages[len(o.fails):], func(m Message) bool { return toRelease.addIfBlocked(&m) })
	if len(j.messages) == 0 {
		s.jobs.remove(j)
	}
	s.release(ctx, j, &toRelease)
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
func (s *settler) takeAcks() (_ []queue.Receipt, expires queue.Millis) {
	if len(s.acks) > 0 {
		expires = s.acksExpire
	}
	n := min(len(s.acks), queue.MaxClaimReceipts)
	taken := s.acks[:n:n]
	s.acks = s.acks[n:]
	return taken, expires
}

func (s *settler) flushAcks(ctx context.Context) {
	for chunk := range slices.Chunk(s.acks, queue.MaxReceipts) {
		s.settle(ctx, settlement{receipts: chunk, expires: s.acksExpire})
	}
	s.acks = nil
}

// releaseWaiting releases the jobs that are neither claiming nor in a call.
func (s *settler) releaseWaiting(ctx context.Context) {
	for _, j := range s.jobs.all {
		if j.waiting() {
			s.onUndo(j)
			s.undo(ctx, j)
		}
	}
	s.jobs.all = slices.DeleteFunc(s.jobs.all, (*job).waiting)
}

// undo releases the messages of a job that no handler has seen.
func (s *settler) undo(ctx context.Context, j *job) {
	s.settle(ctx, settlement{receipts: receiptsOf(j.messages), opts: undoClaim(), expires: j.heldUntil})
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

// refusedDeadLetters returns the receipts that are still to be released if the subscription turns out to have no dead-letter topic that
// accepts messages. Otherwise it returns nil.
func refusedDeadLetters(receipts []queue.Receipt, errs []error, requestErr error) (left []queue.Receipt) {
	isRefusal := func(err error) bool {
		return queue.Is(err, queue.KindInvalid) || queue.Is(err, queue.KindNotFound) || queue.Is(err, queue.KindSealed)
	}
	if !isRefusal(requestErr) && !slices.ContainsFunc(errs, isRefusal) {
		return nil
	}
	for i, r := range receipts {
		if len(errs) == 0 || errs[i] != nil {
			left = append(left, r)
		}
	}
	return left
}

// settlement is an ack or a release of some messages.
type settlement struct {
	receipts []queue.Receipt
	// opts is nil for an ack.
	opts *consume.ReleaseOptions
	// own is the job's ownExpiries, if a handler may have changed the visibility of the messages.
	own []queue.Millis
	// expires is when the first of the claims expires, or 0 if they are lost.
	expires queue.Millis
	// turn, unless nil, passes one token among the settlements that must not overlap.
	turn chan struct{}
}

// send carries out a settlement, and reports whether it has finished. It runs outside the dispatcher's loop.
func (s *settler) send(ctx context.Context, e Event, consumer *consume.TriggerService, what settlement) bool {
	if what.turn != nil {
		<-what.turn
		defer func() { what.turn <- struct{}{} }()
	}
	request := func(ctx context.Context, consumer *consume.TriggerService) ([]error, error) {
		switch {
		case what.opts == nil:
			return consumer.Ack(ctx, e.Topic, e.Subscription, what.receipts)
		case what.own != nil:
			return consumer.ReleaseKeepingChanges(ctx, e.Topic, e.Subscription, what.receipts, *what.opts, what.own)
		}
		return consumer.Release(ctx, e.Topic, e.Subscription, what.receipts, *what.opts)
	}
	retry := backoff.Retry{Limit: maxAttempts, Delay: backoff.Outage}
	for {
		writes := &s.service.newest().Waker.writes
		writesBefore := writes.Load()
		errs, err := s.service.withConsumer(ctx, e, consumer, request)
		if what.opts != nil && what.opts.DeadLetter {
			if refused := refusedDeadLetters(what.receipts, errs, err); len(refused) > 0 {
				ordinary := *what.opts // otherwise the messages and their keys would wait for the claim to expire, and lose their reason
				ordinary.DeadLetter = false
				what.receipts, what.opts = refused, &ordinary
				continue
			}
		}
		what.receipts = unsettled(what.receipts, errs)
		if len(what.receipts) == 0 {
			return true
		}
		// An outage uses up no attempts. If other writes succeed, the fault is specific to these messages, and may be permanent.
		if s.life.run != nil && !s.life.shuttingDown() && (isOutage(err) || slices.ContainsFunc(errs, isOutage)) {
			if backoff.Sleep(ctx, outageRetryInterval) == nil && writes.Load() == writesBefore {
				continue
			}
		}
		if !retry.Next(ctx) && (!s.mayRepeatAck(what) || backoff.Sleep(ctx, outageRetryInterval) != nil) {
			return false
		}
	}
}

// mayRepeatAck reports whether a settlement is an ack whose claims last, and for which the dispatcher has time.
func (s *settler) mayRepeatAck(what settlement) bool {
	now := s.service.Clock.Millis()
	return what.opts == nil && now < what.expires && !s.life.shuttingDown() && !s.life.pastDeadline(now, outageRetryInterval)
}

// settle carries out a settlement in the background. If that keeps failing, the messages are redelivered when their claims
// expire.
func (s *settler) settle(ctx context.Context, what settlement) {
	if len(what.receipts) == 0 {
		return
	}
	consumer, e, opts := s.view.consumer, s.view.event, what.opts
	undoes := opts != nil && opts.Delay == 0 && opts.Reason == "" && !opts.DeadLetter
	if undoes {
		s.undoing++
	}
	s.settling = append(s.settling, what.expires)
	s.tasks.spawn(func() func() {
		finished := s.send(s.life.callContext(ctx), e, consumer, what)
		return func() {
			i := slices.Index(s.settling, what.expires)
			s.settling = slices.Delete(s.settling, i, i+1)
			if !finished && !s.view.gone {
				s.service.Logger.Warn("messages of a trigger were not settled and will be redelivered", "topic", e.Topic, "subscription", e.Subscription)
			}
			if undoes {
				s.undoing--
			}
			s.endedClaims = true
			s.unblock(opts == nil || undoes)
			if opts != nil {
				s.released = true
				s.backlog.empty = false
				s.backlog.due = queue.Earlier(s.backlog.due, s.service.Clock.Millis().Add(opts.Delay))
			}
		}
	})
}

// extend keeps the claims of all jobs alive.
func (s *settler) extend(ctx context.Context, now queue.Millis) {
	hold, consumer, e := s.view.claimDuration(), s.view.consumer, s.view.event
	for _, j := range s.jobs.all {
		if j.extendAt != 0 && j.excuse == 0 && s.needsExcuse(j) {
			j.excuse, j.extendAt = record.ExcuseStopped, now
		}
		if j.extendAt == 0 || now < j.extendAt {
			continue
		}
		j.extendAt, j.excusing = 0, j.excuse != 0
		receipts, extend := s.view.extension(j, now, hold, j.excusing)
		s.tasks.spawn(func() func() {
			errs, _ := s.service.withConsumer(s.life.callContext(ctx), e, consumer, extend)
			for i := range errs {
				if consume.IsJobCancelled(errs[i]) { // the claim was extended, and cancelWatcher does the rest
					errs[i] = nil
				}
			}
			return func() {
				j.excusing = false
				switch {
				case len(unsettled(receipts, errs)) > 0:
					j.extendAt = now.Add(s.life.retryInterval())
				case !slices.ContainsFunc(errs, func(err error) bool { return err != nil }):
					j.expires, j.extendAt = now.Add(hold), now.Add(hold/3)
					j.heldUntil = j.expires
				case slices.Contains(errs, nil):
					j.heldUntil, j.extendAt = now.Add(hold), now.Add(hold/3)
				default:
					j.heldUntil = 0
				}
			}
		})
	}
}

// publishExpiry updates participant.heldUntil. A function cannot wait for the end of an outage, so it publishes nothing.
func (s *settler) publishExpiry() {
	if s.life.run == nil {
		return
	}
	var first queue.Millis
	if len(s.acks) > 0 {
		first = s.acksExpire
	}
	for _, expires := range s.settling {
		first = queue.Earlier(first, expires)
	}
	for _, j := range s.jobs.all {
		first = queue.Earlier(first, queue.Earlier(j.heldUntil, j.acksExpire))
	}
	s.self.heldUntil.Store(int64(first))
}
