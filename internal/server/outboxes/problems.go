package outboxes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stalledAge is far above the time that another server needs to take over a drain.
const stalledAge = time.Minute

// Problems returns the problems of all outboxes. A caller with a limited scope sees them only if the outboxes may send to
// its topics, and then without the database's name, counts and errors, which concern other teams too.
func (s *Set) Problems(scope record.Scope) (all []wire.Problem) {
	if !s.overlaps(scope) {
		return nil
	}
	for _, r := range s.check() {
		if scope == "" {
			all = append(all, r.problems("The outbox in "+r.name)...)
			continue
		}
		for _, p := range r.problems("An outbox that may send to your topics") {
			p.Messages, p.Detail = 0, ""
			all = append(all, p)
		}
	}
	return all
}

// overlaps reports whether some topic name is within both scope and the prefixes of the outboxes.
func (s *Set) overlaps(scope record.Scope) bool {
	coversAny := func(a record.Scope, prefixes []string) bool {
		return a == "" || slices.ContainsFunc(prefixes, func(prefix string) bool { return a.Covers(prefix) })
	}
	return coversAny(scope, s.prefixes) || coversAny(record.NewScope(s.prefixes), strings.Fields(string(scope)))
}

func (r *report) problems(subject string) []wire.Problem {
	if r.err != nil {
		return []wire.Problem{unavailable(subject, r.err)}
	}
	stopped := ""
	if r.Stopped != nil {
		stopped = r.Stopped.Error()
	}
	return Diagnose(subject, r.Stats, stopped, r.LastError)
}

func unavailable(subject string, err error) wire.Problem {
	p := wire.Problem{
		Code: wire.ProblemOutboxUnavailable, Severity: wire.SeverityError, Detail: err.Error(),
		Cause:   subject + " cannot be used by this server.",
		Action:  "Fix the error, which is also in the server's log. Committed rows wait in the database, and the server keeps trying.",
		Command: "spillway outbox status URL",
	}
	if queue.Is(err, queue.KindNotFound) {
		p.Cause, p.Action = subject+" is not installed.", "Install it in the application's database. The server needs no restart."
		p.Command = "spillway outbox install URL"
	}
	return p
}

// Diagnose returns the problems of an outbox whose database can be read. Their causes begin with subject. stopped is why
// the drain has stopped and lastError its last failure; both may be empty.
func Diagnose(subject string, stats outboxdb.Stats, stopped, lastError string) (problems []wire.Problem) {
	switch {
	case stopped != "":
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxStopped, Severity: wire.SeverityError, Messages: uint64(stats.Backlog), Detail: stopped,
			Cause:   subject + " has stopped, because its database or Spillway's storage was restored or copied, or lost writes in a failover.",
			Action:  "Check which messages may be lost or repeated, and then resume the outbox.",
			Command: "spillway outbox resume URL",
		})
	case stats.OldestAge > stalledAge:
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxStalled, Severity: wire.SeverityError, Messages: uint64(stats.Backlog), Detail: lastError,
			Cause:   subject + " has rows that have waited for more than a minute.",
			Action:  "Check whether the backlog is shrinking. If not, make sure that a server runs with --outbox, and read its log.",
			Command: "spillway outbox status URL",
		})
	}
	if stats.Rejected > 0 {
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxRejected, Severity: wire.SeverityError, Messages: uint64(stats.Rejected),
			Detail:  fmt.Sprintf("the oldest is for topic %s: %s", stats.RejectedTopic, stats.RejectedReason),
			Cause:   subject + " has rows that could not be sent.",
			Action:  `List the rows and fix the cause. Then run "spillway outbox retry" or "spillway outbox discard".`,
			Command: "spillway outbox rejected URL",
		})
	}
	return problems
}
