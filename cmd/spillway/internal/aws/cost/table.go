package cost

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/s3blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/dynamometa"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// ExtraRequests counts the extra requests that the drivers send in addition to an op's own. The DynamoDB driver's
// package comment lists them: a read before a Trim, a read after an Append in a transaction, and a write that clears
// stale entries from a cursor.
type ExtraRequests struct {
	Reads      int64 `json:"reads"`
	ReadUnits  int64 `json:"read_units"`
	Writes     int64 `json:"writes"`
	WriteUnits int64 `json:"write_units"`
	// Puts counts the requests of multipart uploads beyond the one metered put.
	Puts int64 `json:"puts"`
}

// table wraps the in-memory store to report DynamoDB's item sizes. The tables of a run share one staleEntries and one ledger.
type table struct {
	meta.Store
	stale  *staleEntries
	stored *ledger[meta.Key]

	mu    sync.Mutex // guards what follows
	extra ExtraRequests
}

// staleEntries counts the entries that acks leave in a cursor's item. dynamometa clears them when the count passes a
// multiple of clearEvery. Acking a whole claim leaves two: the claim and its done range.
type staleEntries struct {
	mu      sync.Mutex // guards entries
	entries map[meta.Key]int
}

const (
	clearEvery = 16
	// entryBytes is the approximate average size of the two entries: 75 bytes for a claim, 25 for a done range.
	entryBytes = 50
	readUnit   = 4 << 10
	writeUnit  = 1 << 10
)

func (l *staleEntries) of(key meta.Key) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.entries[key]
}

// add records the ack of a whole claim and reports whether the driver would then clear the item.
func (l *staleEntries) add(key meta.Key) (clears bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	was := l.entries[key]
	clears = was/clearEvery != (was+2)/clearEvery
	if clears {
		was = 0
	}
	l.entries[key] = was + 2
	return clears
}

func units(size, unit int) int64 { return int64(max(1, (size+unit-1)/unit)) }

// resize sets an item's size to its size in DynamoDB.
func (t *table) resize(item *meta.Item) error {
	if item.Record == nil {
		return nil
	}
	size, err := dynamometa.SizeOf(item)
	if err != nil {
		return err
	}
	item.Size = size
	if _, ok := item.Record.(*record.Cursor); ok {
		item.Size += t.stale.of(item.Record.Key()) * entryBytes
	}
	return nil
}

// Get implements meta.Store.
func (t *table) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := t.Store.Get(ctx, key)
	if err != nil {
		return item, err
	}
	err = t.resize(&item)
	return item, err
}

// GetAll implements meta.Store.
func (t *table) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	items, err := t.Store.GetAll(ctx, keys)
	for i := range items {
		err = errors.Join(err, t.resize(&items[i]))
	}
	return items, err
}

// Query implements meta.Store.
func (t *table) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	page, err := t.Store.Query(ctx, q)
	if err != nil {
		return page, err
	}
	for i := range page.Items {
		if err := t.resize(&page.Items[i]); err != nil {
			return page, err
		}
	}
	return page, nil
}

// Apply implements meta.Store.
func (t *table) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if _, ok := op.(record.Trim); ok {
		t.countRead(ctx, op.Target())
	}
	before, err := t.size(ctx, op.Target())
	if err != nil {
		return meta.Result{}, err
	}
	res, err := t.Store.Apply(ctx, op)
	if err != nil {
		return res, err
	}
	if leavesStaleEntries(op, &res) && t.stale.add(op.Target()) {
		t.countClear(before)
	}
	err = errors.Join(t.sizeWritten(&res.Item, before), t.trackStorage(op))
	return res, err
}

// trackStorage enters the record that a successful op put or deleted into the ledger. It ignores updates of heads and
// cursors, which do not grow with the number of messages.
func (t *table) trackStorage(op meta.Op) error {
	var written meta.Record
	switch op := op.(type) {
	case meta.Put:
		written = op.Record
	case record.Append:
		if op.Payload != nil {
			written = op.Payload
		}
	case meta.Delete:
		t.stored.remove(op.Key)
	}
	if written == nil {
		return nil
	}
	var expires queue.Millis
	if e, ok := written.(meta.Expiring); ok {
		expires = e.ExpiresAt()
	}
	size, err := dynamometa.SizeOf(&meta.Item{Record: written, Version: 1})
	t.stored.put(written.Key(), int64(size), expires)
	return err
}

// size returns a record's size in the table, or 0 if it does not exist.
func (t *table) size(ctx context.Context, key meta.Key) (int, error) {
	item, err := t.Get(ctx, key)
	if queue.Is(err, queue.KindNotFound) {
		return 0, nil
	}
	return item.Size, err
}

// sizeWritten sets the size of a written item. A deleted item gets its previous size, which the meter would not know if
// it never read the item. For other writes the meter remembers the previous size.
func (t *table) sizeWritten(item *meta.Item, before int) error {
	if item.Record == nil {
		item.Size = before
		return nil
	}
	return t.resize(item)
}

// leavesStaleEntries reports whether an op acknowledges a whole claim. Acks that share a claim's update count as one.
func leavesStaleEntries(op meta.Op, res *meta.Result) bool {
	switch op := op.(type) {
	case record.AckUpdate:
		return endsClaim(op, res)
	case record.ClaimUpdate:
		return len(op.Done) > 0
	}
	return false
}

// endsClaim reports whether an ack completed its claim.
func endsClaim(s record.AckUpdate, res *meta.Result) bool {
	c, ok := res.Item.Record.(*record.Cursor)
	if !ok {
		return false
	}
	_, held := c.Claims[s.Claim]
	return !held && len(s.Done) > 0
}

// Transact implements meta.Store.
func (t *table) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	for _, op := range ops {
		switch op := op.(type) {
		case record.ClaimUpdate:
			if op.Create == nil {
				t.countRead(ctx, op.Target())
			}
		case record.Trim, record.Touch, record.Truncate, record.AckUpdate:
			t.countRead(ctx, op.Target())
		}
	}
	before := make([]int, len(ops))
	for i, op := range ops {
		var err error
		if before[i], err = t.size(ctx, op.Target()); err != nil {
			return nil, err
		}
	}
	results, err := t.Store.Transact(ctx, ops)
	if err != nil {
		return results, err
	}
	for i, op := range ops {
		if err := errors.Join(t.sizeWritten(&results[i].Item, before[i]), t.trackStorage(op)); err != nil {
			return nil, err
		}
		switch op.(type) {
		case record.Append, record.Seal:
			t.countRead(ctx, op.Target())
		}
	}
	return results, nil
}

func (t *table) countRead(ctx context.Context, key meta.Key) {
	size, err := t.size(ctx, key)
	if err != nil {
		return // the op itself reports the error
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.extra.Reads++
	t.extra.ReadUnits += units(size, readUnit)
}

func (t *table) countClear(size int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.extra.Writes++
	t.extra.WriteUnits += units(size, writeUnit)
}

func (t *table) extraRequests() ExtraRequests {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.extra
}

// bucket wraps the in-memory store to count the requests of multipart uploads: one to start, one per part and one to
// complete.
type bucket struct {
	blob.Store
	extra atomic.Int64
}

// Put implements blob.Store.
func (b *bucket) Put(ctx context.Context, key string, r io.Reader, expected blob.Expected) (blob.Info, error) {
	if expected.Size > s3blob.DefaultPartBytes {
		parts := (expected.Size + s3blob.DefaultPartBytes - 1) / s3blob.DefaultPartBytes
		b.extra.Add(parts + 1)
	}
	return b.Store.Put(ctx, key, r, expected)
}

// CompleteMultipart implements blob.MultipartStore. The driver first lists the parts, which costs as much as a put.
func (b *bucket) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	b.extra.Add(1)
	return b.Store.CompleteMultipart(ctx, up, crc32c)
}
