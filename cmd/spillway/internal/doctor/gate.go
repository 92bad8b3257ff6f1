package doctor

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const gateCheck = "bucket.gate"

// Gate describes the deletion gate.
type Gate struct {
	State bucketowner.State
	// Reason is as in bucketowner.Status. It may be empty.
	Reason string
	// Problem is what spillway status shows for the gate, or nil.
	Problem *wire.Problem
	// Flags are those that name the storage on the command line.
	Flags string
}

// ReadGate checks the gate against the bucket, so it is right even if no server has run on the storage yet. It writes nothing.
func ReadGate(ctx context.Context, stores *bucketowner.Stores) (Gate, error) {
	status, err := stores.Gate().Check(ctx)
	if err != nil {
		return Gate{}, err
	}
	facts := diagnose.GateFacts{Status: status, Now: queue.MillisOf(time.Now())}
	if status.State == bucketowner.StateClosed && !status.Suspended {
		facts.Triggers = system.New(system.Deps{Meta: overlaymeta.New(stores.Meta), Blob: stores.Blob}).Diagnose.ExternalTriggers(ctx, "")
	}
	return Gate{State: status.State, Reason: status.Reason, Problem: facts.Problem(""), Flags: stores.CommandFlags()}, nil
}

func checkGate(c check, g Gate) Finding {
	if p := g.Problem; p != nil {
		// The command alone would be dangerous advice for a copy.
		fix := p.Action
		if p.Command != "" {
			fix += " Command: " + p.Command
		}
		return c.bad(StatusOf(p), fix, "%s", p.Cause)
	}
	switch g.State {
	case bucketowner.StateOpen:
		return c.ok("the deletion gate is open: only this deployment deletes from the bucket, and its copies do not")
	case bucketowner.StateWaiting:
		return c.ok("the deletion gate opens by itself: %s", cmp.Or(g.Reason, "it is waiting after a restart, a failover or a takeover"))
	case bucketowner.StateUnprotected:
		return c.bad(Warn, record.FormatDeletionGate.RaiseAdvice()+" "+g.Flags,
			"unprotected below format level %d: a restored or copied table or database would delete this deployment's messages", record.FormatDeletionGate)
	}
	return c.bad(Fail, "for the cause, run: spillway status", "the deletion gate is %s", g.State)
}

// StatusOf returns the status of a finding that reports a problem.
func StatusOf(p *wire.Problem) Status {
	if p.Severity == wire.SeverityWarning {
		return Warn
	}
	return Fail
}

func checkTableGate(f *Facts) []Finding {
	c := check{gateCheck, f.BucketName}
	switch {
	case f.Pair.Value != "":
		return nil // the bucket is not the table's, so a takeover would be the wrong advice
	case f.Gate.Failure != nil:
		return []Finding{c.unchecked(f.Gate.Failure, "dynamodb:GetItem, dynamodb:Query, s3:ListBucket and s3:GetObject", "")}
	}
	return []Finding{checkGate(c, f.Gate.Value)}
}

// ExamineReportedGate checks the gate from what a server reports, for a caller without access to the storage. problem is the
// gate's entry in the server's problems, or nil. Storage without a bucket has no finding, and neither has an older server.
func ExamineReportedGate(l *Checklist, problem *wire.Problem) []Finding {
	list := l.Servers.Value
	g := Gate{State: bucketowner.State(list.DeletionGate), Problem: problem}
	switch {
	case g.State == "" && problem == nil:
		return nil
	case g.State == bucketowner.StateUnprotected:
		g.State, g.Reason = bucketowner.StateWaiting, "the leader has not recorded its state yet"
	}
	return []Finding{checkGate(check{gateCheck, ""}, g)}
}
