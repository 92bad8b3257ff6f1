package doctor

import (
	"cmp"
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/monitor/diagnose"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/overlaymeta"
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
}

// ReadGate checks the gate against the bucket, so it is right even if no server has run on the storage yet. It writes nothing.
func ReadGate(ctx context.Context, stores *bucketowner.Stores) (Gate, error) {
	status, err := stores.Gate().Check(ctx)
	if err != nil {
		return Gate{}, err
	}
	facts := diagnose.GateFacts{Status: status, Now: queue.MillisOf(time.Now())}
	if facts.NeedsTriggers() {
		facts.Triggers = system.New(system.Deps{Meta: overlaymeta.New(stores.Meta), Blob: stores.Blob}).Diagnose.ExternalTriggers(ctx, "")
	}
	return Gate{State: status.State, Reason: status.Reason, Problem: facts.Problem("")}, nil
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
// gate's entry in the server's problems, or nil. Storage without a bucket has no finding, and neither has a gate that was never checked.
func ExamineReportedGate(l *Checklist, problem *wire.Problem) []Finding {
	g := Gate{State: bucketowner.State(l.Servers.Value.DeletionGate), Problem: problem}
	if g.State == "" && problem == nil {
		return nil
	}
	return []Finding{checkGate(check{gateCheck, ""}, g)}
}
