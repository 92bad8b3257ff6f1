//go:build postgres

package pgoutbox

import (
	"fmt"
	"math"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
)

func TestCancelsListsEachNameUpToItsLastCancel(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.enqueue('t', ''), spillway.replace('link', 'b', '', delay => '1 minute'), spillway.cancel('t', 'b'),
		spillway.enqueue('t', '', headers => '{"0": "cancel"}', dedup_id => 'a'), spillway.cancel('other', 'a'), spillway.cancel('t', 'a'),
		spillway.replace('t', 'a', ''), spillway.replace('t', 'c', '')`)
	page := func(afterName string) (calls []string) {
		rows, more, err := f.Cancels(f.ctx, []string{"t", "link"}, afterName)
		f.want("more and error", []any{more, err}, "[false <nil>]")
		for _, r := range rows {
			calls = append(calls, fmt.Sprintf("%d:%s:%s:%s:%v", r.ID, r.Topic, r.DedupID, r.Action, r.Delay))
		}
		return calls
	}
	f.want("all", page(""), "[4:t:a::<nil> 6:t:a:cancel:<nil> 2:link:b:replace:1m0s 3:t:b:cancel:<nil>]")
	f.want("after a", page("a"), "[2:link:b:replace:1m0s 3:t:b:cancel:<nil>]")
}

func TestAPageOfCancelsFitsIntoABatch(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.cancel('many', n) FROM generate_series(0, $1) n`, maxCancelRows)
	f.exec(`SELECT spillway.replace('large', n, repeat('x', 8 << 20)), spillway.cancel('large', n) FROM generate_series(1, 3) n`)
	for topic, want := range map[string]int{"many": maxCancelRows, "large": 3} {
		rows, more, err := f.Cancels(f.ctx, []string{topic}, "")
		f.want(topic, []any{len(rows), more, err}, []any{want, true, nil})
	}
}

func TestNumberIsConditionalOnTheTokenAndOnAFinishedBatch(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.enqueue('t', n::text) FROM generate_series(1, 3) n`)
	first := must(f.State(f.ctx)).Token
	token := must(f.Number(f.ctx, first, []int64{2}))
	f.want("while pending", must(f.Number(f.ctx, token, []int64{1})), token)
	state := must(f.State(f.ctx))
	f.want("state", []any{state.Batch, state.PreviousToken, state.Token}, []any{1, first, token})
	f.want("the batch", f.finish(must(f.Take(f.ctx, token, []string{"t"}, outboxdb.MaxBatchRows))), "[2]")
	f.want("with an outdated token", must(f.Number(f.ctx, first, []int64{3})), first)
	f.want("the rest", f.drain(), "[1 3]")
}

func TestCancelsPassMoreRefusedRowsThanABatchHas(t *testing.T) {
	s, f := newSystem(t), installed(t)
	s.CreateTopic("full", topics.Config{Delays: "allowed", MaxBacklogBytes: 10})
	f.exec(`SELECT spillway.replace('full', n, 'reminder', delay => '10 minutes') FROM generate_series(1, 10) n`)
	f.runUntil(s, empty)
	const refused = 2 * outboxdb.MaxBatchRows
	f.exec(`SELECT spillway.enqueue('full', 'mail') FROM generate_series(1, $1)`, refused)
	f.exec(`SELECT spillway.replace('full', 1, 'moved', delay => '11 minutes')`)
	f.exec(`SELECT spillway.cancel('full', n) FROM generate_series(1, 8) n`)
	f.runUntil(s, func(s outbox.Status) bool { return s.Backlog == refused })
	waiting, _, err := s.Delay.Count(f.ctx, "full", 100)
	f.want("waiting", []any{waiting, err}, "[2 <nil>]")
}

func TestPendingChanges(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.cancel('a', 1), spillway.replace('b', 1, ''), spillway.cancel('a', 2), spillway.enqueue('c', '', headers => '{}')`)
	f.want("all", must(f.PendingChanges(f.ctx, math.MaxInt64)), "map[a:3 b:2]")
	f.want("up to an ID", must(f.PendingChanges(f.ctx, 1)), "map[a:1]")
}
