package outboxes

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/store/pgoutbox"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// stalledAge is far above the time that another server needs to take over a drain.
const stalledAge = time.Minute

// repeatsLifetime is how long possible repeats are reported.
const repeatsLifetime = 24 * time.Hour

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
	state := outboxdb.State{Version: r.Version, Repeats: r.Repeats}
	if r.Stopped != nil {
		state.Stopped = r.Stopped.Error()
	}
	return Diagnose(subject, state, r.Stats, r.LastError)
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

// Diagnose returns the problems of an outbox whose database can be read. Their causes begin with subject. lastError is the
// drain's last failure, or empty.
func Diagnose(subject string, state outboxdb.State, stats outboxdb.Stats, lastError string) (problems []wire.Problem) {
	switch {
	case state.Stopped != "":
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxStopped, Severity: wire.SeverityError, Messages: uint64(stats.Backlog), Detail: state.Stopped,
			Cause:   subject + " has stopped, because its database or Spillway's storage lost writes in a failover, or was restored or copied.",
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
			Action:  `List the rows, and create or change their topic, which retries them. Or delete them with "spillway outbox discard".`,
			Command: "spillway outbox rejected URL",
		})
	}
	if hasRecentRepeats(state.Repeats) {
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxRepeats, Severity: wire.SeverityWarning, Messages: uint64(state.Repeats.Rows),
			Detail: fmt.Sprintf("it continued at %s; only the rows that it had then can be repeats", state.Repeats.At.UTC().Format(time.RFC3339)),
			Cause:  subject + " has continued after its database lost writes in a failover or was restored, so it may have repeated messages.",
			Action: "Check for repeated work, and for messages whose transactions the database has lost. This warning ends after a day.",
		})
	}
	if state.Version > 0 && state.Version < pgoutbox.Version {
		problems = append(problems, wire.Problem{
			Code: wire.ProblemOutboxOutdated, Severity: wire.SeverityInfo,
			Detail:  fmt.Sprintf("version %d is installed, and this program has version %d", state.Version, pgoutbox.Version),
			Cause:   subject + " has an older version of the SQL. It keeps draining, but lacks newer functions such as spillway.replace and spillway.cancel.",
			Action:  `After all servers are upgraded, install the outbox again, or run the output of "spillway outbox sql" as a migration. All rows are kept.`,
			Command: "spillway outbox install URL",
		})
	}
	return problems
}

func hasRecentRepeats(r outboxdb.Repeats) bool {
	return !r.At.IsZero() && time.Since(r.At) < repeatsLifetime
}
