//go:build postgres

package pgoutbox

import (
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// finishWith finishes a batch with one rejection code for each row, which is empty for a sent row.
func (f *fixture) finishWith(b *outboxdb.Batch, codes ...string) {
	f.t.Helper()
	f.want("rows of the batch", len(b.Rows), len(codes))
	var sent []int64
	var rejected []outboxdb.Rejection
	for i, row := range b.Rows {
		if codes[i] == "" {
			sent = append(sent, row.ID)
		} else {
			rejected = append(rejected, outboxdb.Rejection{ID: row.ID, Code: codes[i]})
		}
	}
	f.want("finish", f.Finish(f.ctx, b.Token, sent, rejected, nil), nil)
}

func (f *fixture) wantRejectedIDs(want string) {
	f.t.Helper()
	f.want("rejected rows", f.value(`SELECT coalesce(string_agg(id::text, ' ' ORDER BY id), '') FROM spillway.outbox_rejected`), want)
}

func TestReplaceAndCancelArguments(t *testing.T) {
	f := installed(t)
	f.exec(`BEGIN; SELECT spillway.cancel('t', 'rolled back'); ROLLBACK`)
	id := f.value(`SELECT spillway.replace('t', 'é', 'b', key => 'k', headers => '{"0":"cancel"}', delay => '1 day')`)
	f.exec(`SELECT spillway.cancel(topic => 't', name => 'n'), spillway.enqueue('t', 'b', headers => '{"0":"cancel"}')`)
	rows := f.take().Rows
	f.want("ID", rows[0].ID, id)
	f.want("replace", []any{rows[0].Action, rows[0].DedupID, rows[0].Key, rows[0].Headers, rows[0].Delay}, "[replace é k map[0:cancel] 24h0m0s]")
	f.want("cancel", []any{rows[1].Action, rows[1].DedupID, rows[1].Headers == nil}, "[cancel n true]")
	f.want("enqueue", rows[2].Action, outboxdb.Enqueue)

	for call, problem := range map[string]string{
		`cancel('t', NULL)`: "cancel: name", `cancel('t', '')`: "cancel: name", `cancel('t', repeat('n', 129))`: "cancel: name",
		`cancel('t', E'a\nb')`: "cancel: name", `cancel('a b', 'n')`: "cancel: topic", `replace('t', NULL, 'b')`: "replace: name",
		`replace('t', 'n', NULL)`: "replace: body", `replace('t', 'n', 'b', delay => '-1s')`: "replace: delay",
		`enqueue('t', 'b', headers => '["cancel", null]', dedup_id => 'n')`: "enqueue: headers",
	} {
		f.wantRefused(`SELECT spillway.`+call, "22023", "spillway."+problem)
	}
}

// A server of version 1 notices an upgrade only after some seconds. Until then it scans the headers like this.
func TestVersion1CannotReadReplaceOrCancelRows(t *testing.T) {
	f := installed(t)
	for _, call := range []string{`cancel('t', 'n')`, `replace('t', 'n', 'b')`} {
		var headers map[string]string
		if f.conn.QueryRow(f.ctx, `SELECT headers FROM spillway.outbox WHERE id = $1`, f.value(`SELECT spillway.`+call)).Scan(&headers) == nil {
			t.Errorf("the row of %s can be read as a message", call)
		}
	}
}

func TestReplaceAndCancelDeleteEarlierRejectedRows(t *testing.T) {
	for _, c := range []struct{ call, code, rejected string }{
		{`cancel('t', 'n')`, "", "3 4 6"},
		{`cancel('t', 'n')`, "sealed", "3 4 5 6"},
		{`replace('t', 'n', 'b')`, "", "3 4 6"},
		{`replace('t', 'n', 'b')`, "too_large", "1 2 3 4 5 6"},
		{`enqueue('t', 'b', dedup_id => 'n')`, "", "1 2 3 4 6"},
	} {
		f := installed(t)
		f.exec(`SELECT spillway.enqueue('t', 'b', dedup_id => 'n')`)
		f.finishWith(f.take(), "invalid")
		f.exec(`SELECT spillway.replace('t', 'n', 'b'), spillway.replace('t', 'other', 'b'), spillway.replace('other', 'n', 'b'),
			spillway.` + c.call + `, spillway.replace('t', 'n', 'later')`)
		f.finishWith(f.take(), "invalid", "invalid", "invalid", c.code, "invalid")
		f.wantRejectedIDs(c.rejected)
	}
}

func TestCancelReleasesTheKeyOfARejectedRow(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.replace('t', 'n', 'reminder', key => 'k'), spillway.enqueue('t', 'follower', key => 'k')`)
	f.finishWith(f.take(), "invalid", outboxdb.CodeHeld)
	f.exec(`SELECT spillway.cancel('t', 'n')`)
	f.finishWith(f.take(), "")
	f.want("bodies", f.drain(), "[follower]")
	f.wantRejectedIDs("")
}

func TestARejectedCancelHoldsItsName(t *testing.T) {
	cancel := Filter{IDs: []int64{1}}
	for name, c := range map[string]struct {
		release func(f *fixture)
		bodies  string
	}{
		"retried":   {func(f *fixture) { must(f.Retry(f.ctx, cancel)) }, "[ again]"},
		"discarded": {func(f *fixture) { must(f.Discard(f.ctx, cancel)) }, "[again]"},
	} {
		for _, duringBatch := range []bool{false, true} {
			f := installed(t)
			f.exec(`SELECT spillway.cancel('t', 'n')`)
			f.finishWith(f.take(), "sealed")
			f.exec(`SELECT spillway.enqueue('t', 'again', dedup_id => 'n'), spillway.enqueue('t', 'b', dedup_id => 'other')`)
			batch := f.take()
			f.want("held", []bool{batch.Rows[0].NameHeld, batch.Rows[1].NameHeld}, "[true false]")
			if duringBatch {
				c.release(f)
			}
			f.finishWith(batch, outboxdb.CodeNameHeld, "")
			if !duringBatch {
				f.want("bodies while held", f.drain(), "[]")
				c.release(f)
			}
			f.want(name, append(f.drain(), f.drain()...), c.bodies)
			f.wantRejectedIDs("")
		}
	}
}

func TestACancelledReminderDoesNotComeBack(t *testing.T) {
	s, f := newSystem(t), installed(t)
	f.exec(`SELECT spillway.replace('later', name, 'b', delay => '10 minutes') FROM unnest(ARRAY['cancelled', 'kept']) name`)
	f.runUntil(s, empty)
	f.exec(`SELECT spillway.cancel('later', 'cancelled')`)
	f.runUntil(s, empty)
	f.wantRejectedIDs("2 3")

	s.CreateTopic("later", topics.Config{Delays: "allowed"})
	must(f.Retry(f.ctx, Filter{}))
	f.runUntil(s, func(s outbox.Status) bool { return s.Sent == 2 && s.Backlog+s.Rejected == 0 })
	must(s.Named.Get(f.ctx, "later", "kept", nil, nil))
	_, err := s.Named.Get(f.ctx, "later", "cancelled", nil, nil)
	f.want("code", queue.CodeOf(err), queue.CodeDelayedNotFound)
}

func TestARejectedReplaceDeletesEarlierRejectedRowsThatWereNotDue(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.replace('t', 'n', 'due'), spillway.enqueue('t', 'b', dedup_id => 'n', delay => '1 day'),
		spillway.enqueue('t', 'b', dedup_id => 'n', deliver_at => now() + '1 day'), spillway.replace('t', 'other', 'b', delay => '1 day')`)
	f.finishWith(f.take(), "invalid", "invalid", "invalid", "invalid")
	f.exec(`SELECT spillway.replace('t', 'n', 'newest', deliver_at => now() + '2 days')`)
	f.finishWith(f.take(), "invalid")
	f.wantRejectedIDs("1 4 5")
}

func TestANameMayBeANumberOrAUUID(t *testing.T) {
	const uuid = "00000000-0000-0000-0000-000000000017"
	f := installed(t)
	for name, want := range map[string]string{
		"17": "17", "17::smallint": "17", "17::bigint": "17", "'017'": "017", "'17'::varchar": "17", "'" + uuid + "'::uuid": uuid,
	} {
		f.exec(`SELECT spillway.cancel('t', ` + name + `), spillway.replace('t', ` + name + `, 'b')`)
		batch := f.take()
		f.want(name, []string{batch.Rows[0].DedupID, batch.Rows[1].DedupID}, []string{want, want})
		f.finish(batch)
	}
}

func TestCancelTakesAKey(t *testing.T) {
	f := installed(t)
	const id = "11111111-2222-3333-4444-555555555555"
	f.exec(`SELECT spillway.cancel('t', 'n', 'k'), spillway.cancel('t', 17, key => 5), spillway.cancel('t', 'n', '` + id + `'::uuid),
		spillway.cancel('t', '` + id + `'::uuid, 'k'::varchar), spillway.cancel('t', 17, 'k'), spillway.cancel('t', 'n', NULL)`)
	var got []string
	for _, row := range f.take().Rows {
		got = append(got, string(row.Action)+":"+row.DedupID+":"+row.Key)
	}
	f.want("rows", got, []string{"cancel:n:k", "cancel:17:5", "cancel:n:" + id, "cancel:" + id + ":k", "cancel:17:k", "cancel:n:"})
	f.wantRefused(`SELECT spillway.cancel('t', 'n', now())`, "22023", "spillway.cancel: key")
}

func TestNamesOfAJobQueueIncludeTheKey(t *testing.T) {
	const a, b = `replace('t', 'n', 'b', key => 'a')`, `replace('t', 'n', 'b', key => 'b')`
	for _, c := range []struct {
		earlier, call, code string
		scope               outboxdb.NameScope
		rejected            string
	}{
		{b, `cancel('t', 'n', 'a')`, "", outboxdb.ScopeTopic, ""},
		{b, `cancel('t', 'n', 'a')`, "", outboxdb.ScopeKey, "1"},
		{b, `replace('t', 'n', 'b', key => 'b')`, "", outboxdb.ScopeKey, "2"},
		{b, `cancel('t', 'n')`, "", outboxdb.ScopeKey, "1 2"},
		{`enqueue('t', 'b', key => 'a', dedup_id => 'n')`, `cancel('t', 'n')`, "", outboxdb.ScopeKey, ""},
		{`enqueue('t', 'b', key => 'a', dedup_id => 'n')`, `cancel('t', 'n')`, outboxdb.CodeKeyRequired, outboxdb.ScopeKey, "1 2 3"},
		{`enqueue('t', 'b', dedup_id => 'n')`, `replace('t', 'n', 'b')`, "", outboxdb.ScopeAlone, "1 2"},
	} {
		f := installed(t)
		f.exec(`SELECT spillway.` + c.earlier + `, spillway.` + a)
		f.want("finish", f.Finish(f.ctx, f.take().Token, nil, []outboxdb.Rejection{{ID: 1, Code: "x"}, {ID: 2, Code: "x"}}, nil), nil)
		f.exec(`SELECT spillway.` + c.call)
		sent, rejected, scopes := []int64{3}, []outboxdb.Rejection(nil), map[int64]outboxdb.NameScope{}
		if c.code != "" {
			sent, rejected = nil, []outboxdb.Rejection{{ID: 3, Code: c.code}}
		}
		if c.scope != outboxdb.ScopeTopic {
			scopes[3] = c.scope
		}
		f.want("finish", f.Finish(f.ctx, f.take().Token, sent, rejected, scopes), nil)
		f.wantRejectedIDs(c.rejected)
	}
}

func TestRejectedRowHoldsItsNameForItsKey(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.replace('t', 'n', 'b', key => 'a')`)
	f.finishWith(f.take(), "too_large")
	f.exec(`SELECT spillway.enqueue('t', 'b', key => 'a', dedup_id => 'n'), spillway.enqueue('t', 'b', key => 'b', dedup_id => 'n')`)
	rows := f.take().Rows
	f.want("held", []bool{rows[0].NameHeldForKey, rows[1].NameHeldForKey, rows[1].NameHeld}, "[true false true]")
}

func TestRowThatNeedsAKeyIsNotRetriedWithItsTopic(t *testing.T) {
	f := installed(t)
	f.exec(`SELECT spillway.cancel('t', 'n'), spillway.cancel('t', 'other')`)
	f.finishWith(f.take(), outboxdb.CodeKeyRequired, "sealed")
	_, _, err := f.RetryTopic(f.ctx, "t", 0)
	f.want("retry", err, nil)
	f.finishWith(f.take(), "")
	f.wantRejectedIDs("1")
}
