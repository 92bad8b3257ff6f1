package rest

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/admin/audit"
	"github.com/spillway-mq/spillway/internal/admin/backlog"
	"github.com/spillway-mq/spillway/internal/lib/auditlog"
	"github.com/spillway-mq/spillway/internal/transport/forwarded"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Audit says how the changes of a route, or of an SQS or SNS action, are logged. It is either one of the two exemptions, or
// the message of the log line. The zero value logs "changed", so a route is logged unless it is declared exempt.
type Audit string

// The exemptions. GET routes need none.
const (
	// MessageTraffic is for sending, receiving and settling messages.
	MessageTraffic Audit = "(message traffic)"
	// ReadOnly is for requests that change nothing.
	ReadOnly Audit = "(read only)"
)

// IsLogged reports whether changes are logged.
func (a Audit) IsLogged() bool { return a != MessageTraffic && a != ReadOnly }

// Subject names what a request addresses. Empty names are not logged.
type Subject struct {
	Topic, Subscription, Group, Link, Schedule string
	// ID is that of a redrive or a delayed message.
	ID string
}

// auditEntry is the log line of an administrative request that is in progress.
type auditEntry struct {
	message   string
	operation string
	subject   Subject
	recorder  *audit.Recorder
	// details are the arguments and results that no setting shows.
	details []any
	// changes are those that the recorder cannot see.
	changes []audit.Change
	// applied is set for an effect that the recorder cannot see.
	applied bool
}

// beginAudit returns the request with a context that records its changes, which logChange logs after the response.
func (s *server) beginAudit(rw *responseWriter, r *http.Request, policy Audit, operation string, subject Subject) *http.Request {
	if !policy.IsLogged() || !s.Logger.Enabled(auditlog.Mark(r.Context()), slog.LevelWarn) {
		return r
	}
	ctx, recorder := s.sys.Audit.Start(r.Context())
	rw.audit = &auditEntry{message: cmp.Or(string(policy), "changed"), operation: operation, subject: subject, recorder: recorder}
	return r.WithContext(ctx)
}

// BeginAudit has the changes of the exchange logged, unless policy exempts them. It returns the context for service calls.
// It may be called at most once.
func (x *Exchange) BeginAudit(policy Audit, operation string) context.Context {
	x.Request = x.s.beginAudit(x.Writer.(*responseWriter), x.Request, policy, operation, Subject{})
	return x.Request.Context()
}

// SetSubject names what the exchange addresses, for the log line of its change.
func (x *Exchange) SetSubject(subject Subject) {
	if e := auditEntryOf(x.Writer); e != nil {
		e.subject = subject
	}
}

// AddAuditDetails adds pairs of keys and values to the line that is logged if the request changes something. They must hold no
// secret and no part of a message.
func AddAuditDetails(w http.ResponseWriter, details ...any) {
	if e := auditEntryOf(w); e != nil {
		e.details = append(e.details, details...)
	}
}

// IsAudited reports whether the request's changes are logged. If not, a handler can skip reads that only the log needs.
func IsAudited(w http.ResponseWriter) bool { return auditEntryOf(w) != nil }

// AddPurgedCount adds the number of messages that a purge drops to its log line. more means that the count stopped at a limit.
func AddPurgedCount(w http.ResponseWriter, n uint64, more bool) {
	AddAuditDetails(w, "messages", n)
	if more {
		AddAuditDetails(w, "more", true)
	}
}

// auditPosition adds the subscription's current position to the log line, in the syntax of the command line. The position is
// in the cursors, which a seek abandons instead of overwriting, so the recorder cannot see it.
func (s *server) auditPosition(c *requestContext) {
	e := auditEntryOf(c.w)
	if e == nil {
		return
	}
	position := audit.Unreadable // a failure must not stop the seek, which may be the repair of a damaged cursor
	if st, err := s.currentStatus(c); err == nil {
		offsets := make([]string, len(st.Segments))
		for i, segment := range st.Segments {
			offsets[i] = fmt.Sprintf("%s=%d", segment.Segment, segment.Committed)
		}
		// It is not truncated, because only a whole position can undo the seek. The topic's map bounds its length.
		position = strings.Join(offsets, ",")
	}
	e.changes = append(e.changes, audit.Change{Kind: "subscription", Field: "position", Old: position})
}

// currentStatus bypasses the cache, which may still have the subscription's cursors from before another server's seek.
func (s *server) currentStatus(c *requestContext) (backlog.Status, error) {
	m, sub, err := s.sys.Backlog.Views.ReloadSubscription(c.Context(), c.topic, c.subscription)
	if err != nil {
		return backlog.Status{}, err
	}
	return s.sys.Backlog.StatusOf(c.Context(), m, sub, backlog.StatusReads)
}

// MarkApplied has a request logged although it may have written no record, as a backup does.
func MarkApplied(w http.ResponseWriter) {
	if e := auditEntryOf(w); e != nil {
		e.applied = true
	}
}

func auditEntryOf(w http.ResponseWriter) *auditEntry {
	if rw, ok := w.(*responseWriter); ok {
		return rw.audit
	}
	return nil
}

// logChange logs what a finished request has changed, if anything, and who sent it.
func (s *server) logChange(rw *responseWriter, r *http.Request) {
	e := rw.audit
	if e == nil {
		return
	}
	report := e.recorder.Stop()
	applied := report.Applied || e.applied
	if !applied && !report.Uncertain {
		return
	}
	var args []any
	var names []string
	for _, name := range [][2]string{
		{"topic", e.subject.Topic},
		{"subscription", e.subject.Subscription},
		{"group", e.subject.Group},
		{"link", e.subject.Link},
		{"schedule", e.subject.Schedule},
		{"id", e.subject.ID},
	} {
		if name[1] != "" {
			args = append(args, name[0], name[1])
			names = append(names, name[1])
		}
	}
	if name := deref(rw.token).Name; name != "" {
		args = append(args, "token", name)
	}
	if s.Caller != nil {
		if caller := s.Caller(r.Context()); caller != "" {
			args = append(args, "caller", caller)
		}
	}
	args = append(args, e.details...)
	args = append(args, "request_id", rw.requestID, "address", forwarded.ClientAddress(r), "operation", e.operation)

	// A failure has a message of its own, because users take the usual ones as proof of success.
	level, message := slog.LevelInfo, e.message
	if rw.code != "" {
		level, message = slog.LevelWarn, "a request failed after it had taken effect, at least in part"
		if !applied || queue.Is(rw.err, queue.KindOutcomeUnknown) && report.Uncertain {
			message = "the outcome of a change is unknown"
		}
		args = append(args, "change", e.message, "code", string(rw.code))
	}
	ctx := auditlog.Mark(context.WithoutCancel(r.Context()))
	s.Logger.Log(ctx, level, message, append(args, changeAttrs(append(report.Changes, e.changes...), names)...)...)
}

// changeAttrs returns the groups "old" and "new". A key includes the resource's name unless that is one of the request's names.
func changeAttrs(changes []audit.Change, names []string) []any {
	var before, after []any
	for _, c := range changes {
		key := c.Kind + "." + c.Field
		if c.Name != "" && !slices.Contains(names, c.Name) {
			key = c.Kind + "[" + c.Name + "]." + c.Field
		}
		if c.Old != nil {
			before = append(before, key, c.Old)
		}
		if c.New != nil {
			after = append(after, key, c.New)
		}
	}
	return []any{slog.Group("old", before...), slog.Group("new", after...)}
}
