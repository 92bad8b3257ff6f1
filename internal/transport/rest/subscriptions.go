package rest

import (
	"net/http"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/jobqueue/completion"
	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func (s *server) createSubscription(c *requestContext, in *wire.SubscriptionConfig) error {
	config, err := topics.NewSubscriptionConfig(*in)
	if err != nil {
		return err
	}
	n := topics.NewSubscription{Name: c.subscription, Config: config, Start: startOf(deref(in.Start)), Request: in}
	if n.ResultDestinations, err = s.authorizeResultTopics(c, in); err != nil {
		return err
	}
	sub, created, err := s.sys.Topics.CreateSubscriptionWith(c.Context(), c.topic, n, nil)
	if err != nil {
		return err
	}
	return s.writeSubscription(c, statusOf(created), sub)
}

func (s *server) updateSubscription(c *requestContext, in *wire.SubscriptionConfig) error {
	switch {
	case in.Start != nil:
		return queue.Invalid("start", nil, "cannot be changed; use seek to move a subscription")
	case in.Ordering != nil:
		return queue.Invalid("ordering", nil, "cannot be changed; create another subscription")
	}
	destinations, err := s.authorizeResultTopics(c, in)
	if err != nil {
		return err
	}
	hooks := topics.SubscriptionHooks{If: precondition(c, c.subscriptionTag), ResultDestinations: destinations}
	sub, err := s.sys.Topics.UpdateSubscriptionWith(c.Context(), c.topic, c.subscription, *in, hooks)
	if err != nil {
		return err
	}
	return s.writeSubscription(c, http.StatusOK, sub)
}

func startOf(p wire.Position) topics.Start {
	switch {
	case p.Cut != nil:
		return topics.Start{Kind: topics.StartCut, Cut: p.Cut}
	case p.Message.Segment != "":
		return topics.Start{Kind: topics.StartMessage, Message: p.Message}
	case p.Offset != nil:
		return topics.Start{Kind: topics.StartOffset, Message: queue.MessageID{Offset: *p.Offset}}
	case p.Time != 0:
		return topics.Start{Kind: topics.StartTime, Time: p.Time.Millis()}
	case p.Word == wire.Latest:
		return topics.Start{Kind: topics.StartLatest}
	}
	return topics.Start{Kind: topics.StartEarliest}
}

func (s *server) getSubscription(c *requestContext) error {
	sub, err := s.sys.Topics.Subscription(c.Context(), c.topic, c.subscription)
	if err != nil {
		return err
	}
	if prefers(c.Request, wire.MediaTypeSettings) {
		return s.writeSettings(c, sub)
	}
	return s.writeSubscription(c, http.StatusOK, sub)
}

// writeSettings sends a subscription without its status, so that the cost does not depend on the backlog.
func (s *server) writeSettings(c *requestContext, sub *record.Subscription) error {
	m, _, err := s.sys.Catalog.OpenSubscription(c.Context(), c.topic, sub.Name)
	if err != nil {
		return err
	}
	if sub.Paused || m.Topic.Paused {
		c.w.Header().Set(wire.HeaderPaused, "true")
	}
	c.w.Header().Set(wire.HeaderETag, c.subscriptionTag(sub))
	return s.writeJSONAs(c.w, http.StatusOK, wire.MediaTypeSettings, subscriptionOf(c, sub))
}

func (s *server) deleteSubscription(c *requestContext) error {
	return c.noContent(s.sys.Topics.DeleteSubscription(c.Context(), c.topic, c.subscription))
}

func (s *server) listSubscriptions(c *requestContext) error {
	page, next, err := s.sys.Topics.ListSubscriptions(c.Context(), c.topic, c.cursor, c.limit)
	if err != nil {
		return err
	}
	out := wire.SubscriptionList{Subscriptions: make([]wire.Subscription, len(page)), NextCursor: encodeCursor(next)}
	for i, sub := range page {
		out.Subscriptions[i] = subscriptionOf(c, sub)
	}
	return s.writeJSON(c.w, http.StatusOK, out)
}

func (s *server) seek(c *requestContext, in *wire.SeekRequest) error {
	if in.To == nil {
		return queue.Invalid("to", nil, "is required")
	}
	AddAuditDetails(c.w, "to", audit.Text(in.To))
	if in.SkipUnfinished {
		AddAuditDetails(c.w, "skip_unfinished", true)
	}
	s.auditPosition(c)
	to := startOf(*in.To)
	var checks []topics.SeekCheck
	if !in.SkipUnfinished && to.Kind != topics.StartLatest && to.Kind != topics.StartEarliest { // the last skips nothing
		checks = append(checks, s.sys.Backlog.CheckSkipsNothing)
	}
	sub, err := s.sys.Topics.Seek(c.Context(), c.topic, c.subscription, to, checks...)
	if err != nil {
		return renameField(err, "start", "to")
	}
	return s.writeSubscription(c, http.StatusOK, sub)
}

func subscriptionOf(c *requestContext, stored *record.Subscription) wire.Subscription {
	sub := *stored
	sub.SubscriptionConfig = c.visible().RedactConfig(sub.SubscriptionConfig)
	sub.Filter.Headers = c.redactHeaderFilter(sub.Filter.Headers)
	out := wire.Subscription{
		Name: sub.Name, Topic: c.topic, CreatedAt: wire.Time(sub.Created), ModifiedAt: wire.Time(sub.Modified), Paused: sub.Paused,
		Config: topics.ExportSubscriptionConfig(&sub.SubscriptionConfig),
	}
	out.Config.Start = positionOf(sub.Start)
	if sub.Trigger != nil {
		out.SNS = c.snsSubscriber(c.topic, &sub.Trigger.SNS, sub.Trigger.PendingConfirmation())
	}
	return out
}

// positionOf parses the stored start of a subscription. It returns nil for a cut, of which only a hash is stored, and
// for offsets and message IDs, which the API does not report.
func positionOf(text string) *wire.Position {
	switch text {
	case wire.Earliest, wire.Latest:
		return &wire.Position{Word: text}
	}
	m, err := wire.ParseTime("start", text)
	if err != nil {
		return nil
	}
	return &wire.Position{Time: wire.Time(m)}
}

// writeSubscription sends a subscription with its status.
func (s *server) writeSubscription(c *requestContext, status int, sub *record.Subscription) error {
	out, err := s.describeSubscription(c, sub)
	if err != nil {
		return err
	}
	return s.writeJSON(c.w, status, out)
}

// describeSubscription returns a subscription with its diagnosis, and sets the response's ETag.
func (s *server) describeSubscription(c *requestContext, sub *record.Subscription) (wire.Subscription, error) {
	report, err := s.diagnose(c, sub.Name)
	if err := afterChange(c, err); err != nil {
		return wire.Subscription{}, err
	}
	return s.describeDiagnosed(c, sub, &report)
}

func (s *server) describeDiagnosed(c *requestContext, sub *record.Subscription, report *diagnose.Report) (wire.Subscription, error) {
	c.w.Header().Set(wire.HeaderETag, c.subscriptionTag(sub))
	out := subscriptionOf(c, sub)
	out.Status = subscriptionStatusOf(&report.Status)
	addDiagnosis(c, out.Status, report)
	if report.Subscription != nil && report.Subscription.CountsJobs() {
		return out, afterChange(c, s.addTotals(c, out.Status, report))
	}
	return out, nil
}

// addTotals adds the totals of the current round to a status, and its announcement if it has been made.
func (s *server) addTotals(c *requestContext, out *wire.SubscriptionStatus, report *diagnose.Report) error {
	m, err := s.sys.Catalog.Open(c.Context(), c.topic)
	if err != nil || m.ID() != report.Topic.ID { // a link has just been switched
		return err
	}
	round, err := s.sys.Completion.Round(c.Context(), m, report.Subscription, &report.Status)
	if queue.Is(err, queue.KindCorrupt) { // damage must not hide the rest of the status
		return nil
	}
	if err != nil {
		return err
	}
	announcement := completion.Announcement(c.topic, report.Subscription.Name, round)
	out.Totals = &announcement.Totals
	if round.Announced != 0 {
		out.Completion = &announcement
	}
	return nil
}

func (s *server) diagnose(c *requestContext, subscription string) (diagnose.Report, error) {
	m, sub, err := s.sys.Catalog.OpenSubscription(c.Context(), c.topic, subscription)
	if err != nil {
		return diagnose.Report{}, err
	}
	report, err := s.sys.Diagnose.Subscription(c.Context(), m, sub, c.topic)
	if err == nil && c.Method == http.MethodGet {
		s.sys.Diagnose.ReadConsumers(c.Context(), m, &report.Facts)
	}
	return report, err
}

// addDiagnosis adds the parts of a report that the client may see to a status.
func addDiagnosis(c *requestContext, out *wire.SubscriptionStatus, report *diagnose.Report) {
	messageOf := func(m *backlog.PendingMessage) *wire.PendingMessage {
		if m == nil {
			return nil
		}
		return new(pendingMessageOf(m, report.Consumers, c.mayReadMessages()))
	}
	out.Problems, out.Oldest = problemsForAgent(c.UserAgent(), report.Problems), messageOf(report.Inspection.Oldest)
	if report.Topic != nil { // the report is empty if the subscription was deleted right after a change
		out.Notices = diagnose.Notices(report.Topic, report.Subscription)
	}
	out.LongestInFlight = report.LongestInFlight.Seconds()
	out.LastClaimAt, out.DeadLetterBlocked = wire.Time(report.LastClaim), string(report.DeadLetterBlock)
	out.ResultBlocked, out.Pace = report.ResultBlocked(), report.Pace()
	if c.Method == http.MethodGet {
		out.Consumers, out.ConsumersUnavailable = report.ConsumerStatuses(), report.Consumers.Unavailable
	}
	if report.Trigger != nil {
		out.Trigger = new(triggerOf(c, *report.Trigger).Health)
	}
	for i := range out.Problems {
		p := &out.Problems[i]
		p.Message = messageOf(report.MessageOf(p.Code))
		if (p.Code == wire.ProblemTriggerFailing || p.Code == wire.ProblemUnconfirmed) && c.mayReadMessages() {
			p.Detail = out.Trigger.LastError
		}
		if p.Code == wire.ProblemDeadLetters && c.mayReadMessages() && c.token().mayReadMessages(report.DeadLetterName) {
			p.Detail = report.DeadLettered.Reported.Reason
		}
	}
}

func subscriptionStatusOf(st *backlog.Status) *wire.SubscriptionStatus {
	out := &wire.SubscriptionStatus{
		Ready: st.Ready, InFlight: st.InFlight, Delayed: st.Delayed, DroppedUnread: st.Dropped, Unreadable: st.Unreadable, End: st.End,
		Segments: make([]wire.SegmentCursor, len(st.Segments)), ReadyIsUpperBound: st.ReadyIsUpperBound(), TopicPaused: st.TopicPaused,
	}
	if st.HasOldest {
		out.OldestAge = wire.Of(st.OldestAge.Seconds())
	}
	for i, seg := range st.Segments {
		out.Segments[i] = wire.SegmentCursor{
			Segment: seg.Segment, Floor: seg.Committed, Next: seg.Next, End: seg.End,
			Ready: seg.Ready, InFlight: seg.InFlight, Delayed: seg.Delayed,
		}
	}
	return out
}

func pauseSubscription(paused bool) func(*server, *requestContext, *noFields) error {
	return func(s *server, c *requestContext, _ *noFields) error {
		sub, err := s.sys.Topics.PauseSubscription(c.Context(), c.topic, c.subscription, paused)
		if err != nil {
			return err
		}
		return s.writeSubscription(c, http.StatusOK, sub)
	}
}

func (s *server) dismissProblem(c *requestContext, req *wire.DismissRequest) error {
	AddAuditDetails(c.w, "problem", req.Code)
	dismissed, err := s.sys.Diagnose.Dismiss(c.Context(), c.topic, c.subscription, req.Code)
	if err != nil {
		return err
	}
	sub, err := s.sys.Topics.Subscription(c.Context(), c.topic, c.subscription)
	if err != nil {
		return queue.Unsure(err, dismissed)
	}
	out, err := s.describeSubscription(c, sub)
	if err != nil {
		return err
	}
	out.Dismissed = &dismissed
	return s.writeJSON(c.w, http.StatusOK, out)
}
