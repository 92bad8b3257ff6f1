package overview

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/features/activity"
	"github.com/spillway-mq/spillway/internal/features/delay"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// checker makes the checks of one caller.
type checker struct {
	Services
	cache  *Cache
	limits limits
	// err is the first error of a check.
	err        error
	firstError sync.Once
}

func (c *Cache) newChecker(l limits) *checker {
	services := c.services.Load()
	if services == nil || c.checks.Load() >= checksPerServices && !c.paidCalls { // cached pages save paid calls
		services = new(c.open())
		c.services.Store(services)
		c.checks.Store(0)
	}
	return &checker{Services: *services, cache: c, limits: l}
}

// checkTopic reads a topic and its wanted subscriptions, at least one of them. A failed attempt counts as a check, or
// the topic would starve those after it. m is nil unless the caller has just read the topic. The status is nil after an error,
// and gone is set if the topic no longer has its listed name.
func (r *checker) checkTopic(
	ctx context.Context, shown shownTopic, m *catalog.Map, sequence uint64, wanted selector, exhausted func() bool,
) (_ *topics.Status, gone bool) {
	c := r.cache
	c.checks.Add(1)
	c.mu.Lock()
	t, attempt := *shown.entry.Topic, Check{AttemptedAt: c.clock(), sequence: sequence}
	c.mu.Unlock()
	t.quiet = false
	now := queue.Millis(attempt.AttemptedAt.UnixMilli())
	if t.needsAttention() {
		t.activeAt = now
	}

	var st topics.Status
	var err error
	if m == nil {
		st, err = r.Topics.Status(ctx, shown.listedName)
	} else {
		st, err = r.Topics.StatusOf(ctx, m)
	}
	var delayed delay.Usage
	if err == nil && st.Topic.EverDelayed() && r.limits.delayed > 0 {
		delayed, err = r.Delay.Usage(ctx, shown.listedName, r.limits.delayed)
	}
	var retained uint64
	if err == nil && len(st.Subscriptions) == 0 {
		retained, err = r.Diagnose.Backlog.CountRetained(ctx, &st)
	}
	var groups []diagnose.ReaderGroupFacts
	var problems []topicProblem
	if err == nil && !t.isLink() {
		groups, problems, err = r.checkGroupsAndSchedules(ctx, &st, &t)
	}
	if queue.CodeOf(err) == queue.CodeTopicNotFound || err == nil && !t.isAt(st.Map) {
		return nil, true
	}
	if t.Name != shown.listedName {
		t.Subscriptions, t.problems = withoutProblems(t.Subscriptions), nil
	}
	t.Name, t.Check = shown.listedName, r.conclude(ctx, attempt, t.Check, err)
	if err != nil {
		t.Subscriptions = slices.Clone(t.Subscriptions)
		for i, old := range t.Subscriptions {
			s := *old
			s.Check, t.Subscriptions[i] = r.conclude(ctx, attempt, s.Check, err), &s
		}
		c.store(shown.entry, &t)
		return nil, false
	}
	t.Paused, t.Stored, t.Bytes = st.Topic.Paused, st.Messages, st.Bytes
	t.delayedUncounted = st.Topic.EverDelayed() && r.limits.delayed == 0
	if !t.delayedUncounted {
		t.Delayed, t.delayedBytes, t.moreDelayed = delayed.Messages, delayed.Bytes, delayed.Partial
	}
	t.keepsConsumed = st.Topic.Config.Retention.Consumed
	t.retained = retained
	t.unbounded = st.Unbounded()
	for _, h := range st.Heads() {
		if h.Next > 0 {
			t.activeAt = max(t.activeAt, min(h.LastAppend, now))
		}
	}
	if !slices.EqualFunc(problems, t.problems, func(a, b topicProblem) bool { return sameProblem(a.Problem, b.Problem) }) {
		t.changedAt = now
	}
	t.problems, t.Groups = problems, groups
	if !t.isLink() {
		t.notices = diagnose.Notices(st.Topic, st.Subscriptions[record.SQSSubscription])
	}
	t.SNS = st.Topic.Config.SNS != nil
	t.jobQueueID = st.Topic.JobQueueMark().ID
	t.Produced = t.Produced.advance(c.clock(), st.Map, producedCounts(&st))
	t.Subscriptions, t.SubscriptionCount = currentSubscriptions(&t, st.Map, shown.quota)
	t.hasDamagedSubscriptions = len(st.DamagedSubscriptions) > 0

	var due []int
	for i, s := range t.Subscriptions[:min(len(t.Subscriptions), shown.quota)] {
		if wanted(&shown, s) {
			due = append(due, i)
		}
	}
	slices.SortStableFunc(due, func(a, b int) int { return cmp.Compare(t.Subscriptions[a].sequence, t.Subscriptions[b].sequence) })
	for _, i := range due {
		before := t.Subscriptions[i]
		t.Subscriptions[i] = r.checkSubscription(ctx, st.Map, *before, attempt)
		if !t.Subscriptions[i].looksLike(before) {
			t.changedAt = now
		}
		if exhausted() {
			break
		}
	}
	t.quiet = !t.needsAttention() && (t.SubscriptionCount == 0 && !t.hasDamagedSubscriptions || t.allFinished())
	t.confirmable = t.quiet && !t.isLink() && r.isConfirmable(ctx, &t, &st)
	c.store(shown.entry, &t)
	return &st, false
}

// checkGroupsAndSchedules returns a topic's reader groups, and the problems that no subscription reports.
func (r *checker) checkGroupsAndSchedules(ctx context.Context, st *topics.Status, t *Topic) ([]diagnose.ReaderGroupFacts, []topicProblem, error) {
	if err := r.discoverGroups(ctx, st, t); err != nil {
		return nil, nil, err
	}
	groups, err := r.Diagnose.Groups(ctx, st.Map)
	if err != nil {
		return nil, nil, err
	}
	problems, err := r.checkOwnProblems(ctx, st.Map, groups)
	return groups, problems, err
}

// store replaces an entry's values, unless they come from a later check.
func (c *Cache) store(e *entry, t *Topic) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.sequence >= e.sequence {
		e.Topic = t
	}
}

func sameProblem(a, b wire.Problem) bool { return a.Code == b.Code && a.Severity == b.Severity }

func (s *Subscription) looksLike(o *Subscription) bool {
	return s.Ready == o.Ready && s.InFlight == o.InFlight && s.Delayed == o.Delayed && s.oldestClaimable == o.oldestClaimable &&
		slices.EqualFunc(s.Problems, o.Problems, sameProblem)
}

// withoutProblems returns copies of a renamed topic's subscriptions that count as unchecked. Their problems quote the
// former name, which may belong to another tenant.
func withoutProblems(subs []*Subscription) []*Subscription {
	out := make([]*Subscription, len(subs))
	for i, old := range subs {
		s := *old
		s.Problems, s.redacted, s.Check, out[i] = nil, nil, Check{ReadAt: s.ReadAt}, &s
	}
	return out
}

// currentSubscriptions returns the first subscriptions of m, with the values that t has for them, and the number of all. It keeps
// those beyond the limit that another view has read.
func currentSubscriptions(t *Topic, m *catalog.Map, limit int) (_ []*Subscription, count int) {
	names := t.subscriptionNames(m)
	out := make([]*Subscription, min(len(names), max(limit, len(t.Subscriptions))))
	for i := range out {
		created := m.Subscriptions[names[i]].Created
		out[i] = t.subscription(names[i])
		if out[i] == nil || out[i].Created != created {
			out[i] = &Subscription{Name: names[i], Created: created}
		}
	}
	return out, len(names)
}

// checkSubscription returns s with new values. attempt is that of its topic, from which its settings come.
func (r *checker) checkSubscription(ctx context.Context, m *catalog.Map, s Subscription, attempt Check) *Subscription {
	sub := m.Subscriptions[s.Name]
	if sub.Trigger != nil && sub.Trigger.SNS.Protocol != "" {
		s.unconfirmed = sub.Trigger.PendingConfirmation()
		s.subscriber = new(sub.Trigger.SNS)
		s.subscriber.FilterPolicy, s.subscriber.RedrivePolicy, s.subscriber.DeliveryPolicy = "", "", ""
	}
	name := cmp.Or(m.Via, m.Name)
	report, err := r.Diagnose.Subscription(ctx, m, sub, name)
	s.Check = r.conclude(ctx, attempt, s.Check, err)
	if err != nil {
		return &s
	}
	st := &report.Status
	s.Ready, s.InFlight, s.Delayed, s.UpperBound = st.Ready, st.InFlight, st.Delayed, st.ReadyIsUpperBound()
	s.drained = st.Ready+st.InFlight+st.Delayed+st.Unreadable == 0 && report.DamagedSegments == 0
	s.OldestAge, s.HasOldest, s.Paused = st.OldestAge, st.HasOldest, sub.Paused || m.Topic.Paused
	s.deadLetterID, s.deadLetterName = sub.DeadLetterID, sub.DeadLetterTopic
	s.dependsOn = dependenciesOf(&report.Facts)
	s.oldestClaimable = report.OldestClaimable
	s.jobQueue, s.timeLeft = report.JobQueue(), report.Pace().TimeLeft
	s.lost = report.HasRecentLoss()
	s.dormant = (!s.drained || len(report.Problems) > 0) && isDormant(&report)
	s.Trigger = nil
	if report.Trigger != nil {
		s.Trigger = new(report.Trigger.Health)
	}
	s.Problems, s.redacted = report.Problems, nil
	if report.DeadLetterName != "" {
		s.redacted = &redactedProblems{report.DeadLetterName, diagnose.Problems(&report.Facts, name, record.NoTopics)}
	}
	if b := (baseline{sub.ID, m.Topic.Start, st.Dropped, st.UpperBound, report.DamagedSegments}); !b.equal(s.baseline) {
		s.baseline, s.Finished = b, Rate{}
	}
	s.Finished = s.Finished.advance(r.cache.clock(), m, finishedCounts(m, st))
	return &s
}

// dependenciesOf returns the topics to which a subscription appends, activity.Links if it reaches one through a link, and a
// backfill's retry.
func dependenciesOf(f *diagnose.Facts) (subjects []queue.TopicID) {
	for _, role := range record.ReferenceRoles() {
		if id := f.Subscription.Reference(role).ID; id != "" {
			subjects = append(subjects, id)
		}
	}
	if f.Retry != "" {
		subjects = append(subjects, f.Retry)
	}
	for _, m := range [...]*catalog.Map{f.Destination.Topic, f.DeadLetterQueue.Topic} {
		if m != nil {
			subjects = append(subjects, m.ID())
		}
		if m != nil && m.Via != "" {
			subjects = append(subjects, activity.Links)
		}
	}
	return subjects
}

// conclude returns the Check that results from an attempt.
func (r *checker) conclude(ctx context.Context, attempt, previous Check, err error) Check {
	if err == nil {
		attempt.ReadAt = attempt.AttemptedAt
		return attempt
	}
	attempt.timedOut = ctx.Err() != nil
	if attempt.timedOut {
		err = timeoutError(err)
	}
	attempt.ReadAt, attempt.Err = previous.ReadAt, err
	r.firstError.Do(func() { r.err = err })
	return attempt
}

// timeoutError replaces the error of a call that was aborted at refreshTimeout. That error says "canceled", although no
// caller has canceled anything.
func timeoutError(err error) error {
	return &queue.Error{Op: "refresh overview", Kind: queue.KindUnavailable, Message: "the store did not respond in time", Err: err}
}
