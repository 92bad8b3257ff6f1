package segment

import (
	"context"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// AppendEach is Append for each of several commits, whose first attempts share one transaction. It is not atomic: unless that
// transaction succeeds, each commit continues alone. The commits must go to different segments, and have the same Payload
// and no FirstAttempt. report receives the result of each commit, possibly concurrently.
func (l *Log) AppendEach(ctx context.Context, commits []Commit, report func(i int, done Committed, err error)) {
	barrier := l.meta.Barrier()
	calls := make([]*appendCall, len(commits))
	done := make([]Committed, len(commits))
	ended := make([]bool, len(commits))
	errs := make([]error, len(commits))
	parallel.For(len(commits), func(i int) {
		calls[i] = l.newAppendCall(commits[i])
		done[i], ended[i], errs[i] = calls[i].begin(ctx)
	})
	if !slices.Contains(ended, true) {
		l.attemptTogether(ctx, calls)
	}
	parallel.For(len(commits), func(i int) {
		if !ended[i] {
			done[i], errs[i] = calls[i].run(ctx)
		}
		durable, err := awaitDurable(ctx, barrier, done[i], errs[i])
		report(i, durable, err)
	})
}

// attemptTogether sends the ops of calls as one transaction. If that may have taken effect, its result becomes that of each
// call's first attempt. After a lost response each call then recovers as usual, and the retry of any of them blocks the
// whole transaction.
func (l *Log) attemptTogether(ctx context.Context, calls []*appendCall) {
	ops := make([]meta.Op, len(calls))
	for i, call := range calls {
		op := call.op
		if i > 0 {
			op.Payload = nil
		}
		ops[i] = op
	}
	results, err := l.meta.Transact(ctx, ops)
	if err != nil && !queue.Is(err, queue.KindOutcomeUnknown) {
		return
	}
	for i, call := range calls {
		call.commit.FirstAttempt = func(context.Context, queue.TopicID, record.Append) (meta.Result, error) {
			if err != nil {
				return meta.Result{}, err
			}
			return results[i], nil
		}
	}
}
