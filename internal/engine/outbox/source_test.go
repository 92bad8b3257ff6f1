package outbox_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// tables is the content of a memorySource. Its slices are never changed in place, so a copy is a backup.
type tables struct {
	state         outboxdb.State
	rows, pending []outboxdb.Row
	rejected      []outboxdb.Rejection
	lastID        int64
	activeUntil   time.Time
}

// memorySource is an outbox in memory. Unlike a real one, it never sets Row.Held.
type memorySource struct {
	ids       *queue.IDs
	batchRows int
	mu        sync.Mutex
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
	t := m.backup()
	t.state.Active = time.Now().Before(t.activeUntil)
	return t.state, nil
}

func (m *memorySource) Heartbeat(_ context.Context, token string) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token == m.state.Token {
		m.state.Stopped, m.activeUntil = "", time.Now().Add(outboxdb.HeartbeatTTL)
	}
	return nil
}

func (m *memorySource) Stats(context.Context) (outboxdb.Stats, error) {
	return outboxdb.Stats{Backlog: int64(len(m.backup().rows))}, nil
}

func (m *memorySource) Take(_ context.Context, token string, skip []string) (*outboxdb.Batch, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.state
	if token != s.Token {
		return nil, outboxdb.ErrStale
	}
	if !s.Pending {
		m.pending = nil
		for _, row := range m.rows {
			row.Position = len(m.pending)
			if row.Position < m.batchRows && !slices.Contains(skip, row.Topic) {
				m.pending = append(m.pending, row)
			}
		}
		if m.pending == nil {
			return nil, nil
		}
		s.Batch, s.PreviousToken, s.Token, s.Pending = s.Batch+1, s.Token, m.ids.ID(), true
	}
	return &outboxdb.Batch{Number: s.Batch, Token: s.Token, Rows: m.pending}, nil
}

func (m *memorySource) Finish(_ context.Context, token string, sent []int64, rejected []outboxdb.Rejection) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if token == m.state.Token && m.state.Pending {
		m.state.Pending, m.rejected = false, slices.Concat(m.rejected, rejected)
		m.rows = slices.DeleteFunc(slices.Clone(m.rows), func(row outboxdb.Row) bool {
			return slices.Contains(sent, row.ID) || slices.ContainsFunc(rejected, func(r outboxdb.Rejection) bool { return r.ID == row.ID })
		})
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

func (s faultySource) Take(ctx context.Context, token string, skip []string) (*outboxdb.Batch, error) {
	return withFaults(s, func() (*outboxdb.Batch, error) { return s.Source.Take(ctx, token, skip) })
}

func (s faultySource) Finish(ctx context.Context, token string, sent []int64, rejected []outboxdb.Rejection) error {
	_, err := withFaults(s, func() (any, error) { return nil, s.Source.Finish(ctx, token, sent, rejected) })
	return err
}

func (s faultySource) SetStopped(_ context.Context, _, reason string) error {
	panic("stopped without a restore: " + reason)
}
