package outbox_test

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// tables is the content of a memorySource. Its slices are never changed in place, so a copy is a backup.
type tables struct {
	state         outboxdb.State
	rows, pending []outboxdb.Row
	rejected      []outboxdb.Rejection
	// aside has the rejected rows, and retry the IDs of those that are marked.
	aside       []outboxdb.Row
	retry       []int64
	lastID      int64
	activeUntil time.Time
}

// memorySource is an outbox in memory.
type memorySource struct {
	ids       *queue.IDs
	batchRows int
	mu        sync.Mutex
	// reads counts the calls of State and Poll, takes those of Take, and rowsRead the rows that Take has returned.
	reads, takes, heartbeats, rowsRead atomic.Int64
	// searches counts the calls of Cancels.
	searches atomic.Int64
	tables
}

func (m *memorySource) backup() tables {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tables
}

func (m *memorySource) restore(t tables) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tables = t
}

func (m *memorySource) resume() {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := m.ids.ID()
	m.state = outboxdb.State{ID: id, Token: id}
}

func (m *memorySource) enqueue(rows ...outboxdb.Row) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, row := range rows {
		m.lastID++
		row.ID = m.lastID
		row.Enqueued = time.Now()
		m.rows = append(slices.Clip(m.rows), row)
	}
}

func (m *memorySource) State(context.Context) (outboxdb.State, error) {
	m.reads.Add(1)
	t := m.backup()
	t.state.Active = time.Now().Before(t.activeUntil)
	return t.state, nil
}

func (m *memorySource) Heartbeat(_ context.Context, token string) error {
	m.heartbeats.Add(1)
	m.mu.Lock()
	defer m.mu.Unlock()
	if token == m.state.Token {
		m.state.Stopped, m.activeUntil = "", time.Now().Add(outboxdb.HeartbeatTTL)
	}
	return nil
}

func (m *memorySource) Inspect(ctx context.Context) (outboxdb.State, outboxdb.Stats, error) {
	t := m.backup()
	state, err := m.State(ctx)
	return state, outboxdb.Stats{Backlog: int64(len(t.rows)), Rejected: int64(len(t.aside))}, err
}

func (m *memorySource) Poll(_ context.Context, token string, skip []string) (outboxdb.Activity, error) {
	m.reads.Add(1)
	t := m.backup()
	waiting := slices.ContainsFunc(t.rows, func(row outboxdb.Row) bool { return !slices.Contains(skip, row.Topic) })
	return outboxdb.Activity{Ready: waiting || len(t.retry) > 0 || t.state.Pending || token != t.state.Token, LastID: t.lastID}, nil
}

func (m *memorySource) Take(_ context.Context, token string, skip []string, maxRows int) (*outboxdb.Batch, error) {
	m.takes.Add(1)
	m.mu.Lock()
	defer m.mu.Unlock()
	s, maxRows := &m.state, min(maxRows, m.batchRows)
	if token != s.Token {
		return nil, outboxdb.ErrStale
	}
	if !s.Pending {
		m.moveRetriedRows()
		m.pending = nil
		for _, row := range m.rows {
			row.Position = len(m.pending)
			if row.Position < maxRows && !slices.Contains(skip, row.Topic) {
				row.Held = row.Held || row.Key != "" && slices.ContainsFunc(m.aside, func(r outboxdb.Row) bool {
					return r.Topic == row.Topic && r.Key == row.Key && r.ID < row.ID
				})
				m.pending = append(m.pending, row)
			}
		}
		if m.pending == nil {
			return nil, nil
		}
		s.Batch, s.PreviousToken, s.Token, s.Pending = s.Batch+1, s.Token, m.ids.ID(), true
	}
	m.rowsRead.Add(int64(len(m.pending)))
	return &outboxdb.Batch{Number: s.Batch, Token: s.Token, Rows: m.pending, Full: len(m.pending) >= maxRows}, nil
}

// Cancels returns pages of as many rows as a batch has.
func (m *memorySource) Cancels(_ context.Context, topics []string, afterName string) (found []outboxdb.Row, more bool, _ error) {
	m.searches.Add(1)
	cancelled := make(map[string]bool)
	for _, row := range slices.Backward(m.backup().rows) {
		if row.DedupID <= afterName || !slices.Contains(topics, row.Topic) {
			continue
		}
		cancelled[row.DedupID] = cancelled[row.DedupID] || row.Action == outboxdb.Cancel
		if cancelled[row.DedupID] {
			row.Body, row.Key, row.Headers = nil, "", nil
			found = append(found, row)
		}
	}
	slices.SortFunc(found, func(a, b outboxdb.Row) int { return cmp.Or(cmp.Compare(a.DedupID, b.DedupID), cmp.Compare(a.ID, b.ID)) })
	return found[:min(len(found), m.batchRows)], len(found) >= m.batchRows, nil
}

func (m *memorySource) PendingChanges(_ context.Context, lastID int64) (map[string]int64, error) {
	pending := make(map[string]int64)
	for _, row := range m.backup().rows {
		if row.Action != outboxdb.Enqueue && row.ID <= lastID {
			pending[row.Topic] = row.ID
		}
	}
	return pending, nil
}

func (m *memorySource) Number(_ context.Context, token string, ids []int64) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.state
	if token != s.Token || s.Pending {
		return token, nil
	}
	m.pending = nil
	for _, row := range m.rows {
		if slices.Contains(ids, row.ID) {
			row.Position = len(m.pending)
			m.pending = append(m.pending, row)
		}
	}
	s.Batch, s.PreviousToken, s.Token, s.Pending = s.Batch+1, s.Token, m.ids.ID(), true
	return s.Token, nil
}

func (m *memorySource) moveRetriedRows() {
	if len(m.retry) == 0 {
		return
	}
	rows, aside := slices.Clone(m.rows), []outboxdb.Row(nil)
	for _, row := range m.aside {
		if slices.Contains(m.retry, row.ID) {
			rows = append(rows, row)
		} else {
			aside = append(aside, row)
		}
	}
	slices.SortFunc(rows, func(a, b outboxdb.Row) int { return int(a.ID - b.ID) })
	m.rejected = slices.DeleteFunc(slices.Clone(m.rejected), func(r outboxdb.Rejection) bool { return slices.Contains(m.retry, r.ID) })
	m.rows, m.aside, m.retry = rows, aside, nil
}

func (m *memorySource) Finish(
	_ context.Context, token string, sent []int64, rejected []outboxdb.Rejection, scopes map[int64]outboxdb.NameScope,
) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token != m.state.Token || !m.state.Pending {
		return nil
	}
	m.state.Pending, m.rejected = false, slices.Concat(m.rejected, rejected)
	var rows []outboxdb.Row
	for _, row := range m.rows {
		if slices.ContainsFunc(rejected, func(r outboxdb.Rejection) bool { return r.ID == row.ID }) {
			m.aside = append(slices.Clip(m.aside), row)
		} else if !slices.Contains(sent, row.ID) {
			rows = append(rows, row)
		}
	}
	for _, row := range m.pending {
		if row.Action != outboxdb.Enqueue && slices.Contains(sent, row.ID) {
			m.deleteSuperseded(row, scopes[row.ID])
		}
	}
	m.rows = rows
	return nil
}

// deleteSuperseded deletes the earlier rejected rows with the name of a sent replace or cancel.
func (m *memorySource) deleteSuperseded(sent outboxdb.Row, scope outboxdb.NameScope) {
	m.aside = slices.DeleteFunc(slices.Clone(m.aside), func(row outboxdb.Row) bool {
		superseded := row.Topic == sent.Topic && row.DedupID == sent.DedupID && row.ID < sent.ID &&
			(scope == outboxdb.ScopeTopic || scope == outboxdb.ScopeKey && row.Key == sent.Key)
		if superseded {
			m.rejected = slices.DeleteFunc(slices.Clone(m.rejected), func(r outboxdb.Rejection) bool { return r.ID == row.ID })
		}
		return superseded
	})
}

func (m *memorySource) RejectedTopics(context.Context) (names []string, _ error) {
	for _, row := range m.backup().aside {
		names = append(names, row.Topic)
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// RetryTopic marks as many rows as a batch has.
func (m *memorySource) RetryTopic(_ context.Context, topic string, afterID int64) (lastID int64, more bool, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	var ids []int64
	for _, row := range m.aside {
		if row.Topic == topic && row.ID > afterID {
			ids = append(ids, row.ID)
		}
	}
	slices.Sort(ids)
	m.retry = slices.Concat(m.retry, ids[:min(len(ids), m.batchRows)])
	if len(ids) < m.batchRows {
		return 0, false, nil
	}
	return ids[m.batchRows-1], true, nil
}

func (m *memorySource) RetryDeliveries(_ context.Context, topic string, from, until time.Time) (next time.Time, _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, row := range m.aside {
		switch at := row.DeliverAt; {
		case row.Topic != topic || at == nil || at.Before(from):
		case !at.After(until):
			m.retry = append(slices.Clip(m.retry), row.ID)
		case next.IsZero() || at.Before(next):
			next = *at
		}
	}
	return next, nil
}

func (m *memorySource) Continue(_ context.Context, token string, possibleRepeats int64) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token == m.state.Token && !time.Now().Before(m.activeUntil) {
		id := m.ids.ID()
		m.state = outboxdb.State{ID: id, Token: id, Repeats: outboxdb.Repeats{At: time.Now(), Rows: possibleRepeats}}
	}
	return nil
}

func (m *memorySource) SetStopped(_ context.Context, token, reason string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token == m.state.Token {
		m.state.Stopped = reason
	}
	return nil
}

// faultySource fails, or pauses for longer than the lease, before and after some calls.
type faultySource struct {
	outboxdb.Source
	random *rand.Rand
}

func withFaults[T any](s faultySource, call func() (T, error)) (zero T, _ error) {
	fails := func() bool {
		if s.random.IntN(25) == 0 {
			time.Sleep(time.Duration(s.random.IntN(10_000)) * time.Millisecond)
		}
		return s.random.IntN(25) == 0
	}
	if !fails() {
		if result, err := call(); !fails() {
			return result, err
		}
	}
	return zero, errors.New("injected failure")
}

func (s faultySource) State(ctx context.Context) (outboxdb.State, error) {
	return withFaults(s, func() (outboxdb.State, error) { return s.Source.State(ctx) })
}

func (s faultySource) Take(ctx context.Context, token string, skip []string, maxRows int) (*outboxdb.Batch, error) {
	return withFaults(s, func() (*outboxdb.Batch, error) { return s.Source.Take(ctx, token, skip, maxRows) })
}

func (s faultySource) Poll(ctx context.Context, token string, skip []string) (outboxdb.Activity, error) {
	return withFaults(s, func() (outboxdb.Activity, error) { return s.Source.Poll(ctx, token, skip) })
}

func (s faultySource) Number(ctx context.Context, token string, ids []int64) (string, error) {
	return withFaults(s, func() (string, error) { return s.Source.Number(ctx, token, ids) })
}

func (s faultySource) Finish(ctx context.Context, token string, sent []int64, rejected []outboxdb.Rejection, scopes map[int64]outboxdb.NameScope) error {
	_, err := withFaults(s, func() (any, error) { return nil, s.Source.Finish(ctx, token, sent, rejected, scopes) })
	return err
}

func (s faultySource) SetStopped(_ context.Context, _, reason string) error {
	panic("stopped without a restore: " + reason)
}
