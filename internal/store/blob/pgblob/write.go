package pgblob

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/spillway-mq/spillway/internal/lib/keylock"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// pieceBytes bounds the content that one transaction writes. It is a multiple of chunkBytes.
	pieceBytes = 8 * chunkBytes
	// insertLanes is how many transactions insert small objects at once. More calls than that share transactions, which
	// leaves the other connections to the metadata store.
	insertLanes = 2
	// maxInserts bounds the objects in one transaction.
	maxInserts = 64
)

const (
	insertObjectSQL = `INSERT INTO spillway.objects (key, id, size, crc32c, modified) VALUES ($1, $2, $3, $4, $5)
		ON CONFLICT (key) DO NOTHING`
	// insertChunkSQL inserts nothing if the key belongs to another object.
	insertChunkSQL = `INSERT INTO spillway.chunks (id, number, data) SELECT id, $3, $4 FROM spillway.objects WHERE key = $1 AND id = $2`
)

// object is a row of spillway.objects.
type object struct {
	blob.Info
	id [16]byte
}

// row returns the values of the object's columns.
func (o *object) row() []any {
	return []any{o.Key, o.id, o.Size, int64(o.CRC32C), int64(queue.MillisOf(o.Modified))}
}

// insert is a call that writes an object of at most pieceBytes.
type insert struct {
	object
	data []byte
	// stored and err are the result.
	stored bool
	err    error
}

func newInsertGroup() keylock.Group[uint32, *insert] {
	return keylock.NewGroup[uint32](keylock.GroupOptions[*insert]{
		MaxBatch: maxInserts,
		Fits:     func(batch []*insert, next *insert) bool { return totalSize(batch)+next.Size <= pieceBytes },
	})
}

func totalSize(batch []*insert) (size int64) {
	for _, in := range batch {
		size += in.Size
	}
	return size
}

// Create implements blob.Store.
func (s *Store) Create(ctx context.Context, prefix string, data []byte) (string, error) {
	const op = "create object"
	if err := blob.ValidatePrefix("prefix", prefix); err != nil {
		return "", err
	}
	key := prefix + s.opts.IDs.ID()
	var err error
	if len(data) > pieceBytes {
		_, err = s.Put(ctx, key, bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
	} else {
		_, err = s.insert(ctx, op, key, data, blob.CRC32C(data))
	}
	if err != nil {
		return "", err
	}
	return key, nil
}

// Put implements blob.Store.
func (s *Store) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	if err := blob.ValidatePut(key, want); err != nil {
		return blob.Info{}, err
	}
	in := blob.NewVerifyingReader(ctx, key, r, want)
	if want.Size > pieceBytes {
		return s.upload(ctx, key, in, want.Size)
	}
	data := make([]byte, want.Size)
	if err := in.ReadPart(data, true); err != nil {
		return blob.Info{}, err
	}
	return s.insert(ctx, opPut, key, data, in.Sum())
}

// insert writes an object of at most pieceBytes, in a transaction that it may share with other calls.
func (s *Store) insert(ctx context.Context, op, key string, data []byte, sum uint32) (_ blob.Info, err error) {
	in := &insert{data: data}
	in.Info, in.id = blob.Info{Key: key, Size: int64(len(data)), CRC32C: sum}, s.opts.IDs.Nonce()
	// The wait for the lane counts toward the timeout too.
	ctx, end := queue.StoreOperation(ctx, in.Size)
	defer end(&err)
	serve := func(ctx context.Context, batch []*insert) { s.insertAll(ctx, op, batch) }
	switch err := s.inserts.Do(ctx, s.turn.Add(1)%insertLanes, in, serve); {
	case err != nil:
		return blob.Info{}, blob.Canceled(ctx, op, key)
	case in.err != nil:
		return blob.Info{}, in.err
	case !in.stored:
		return blob.Info{}, blob.Exists(key)
	}
	return in.Info, nil
}

// insertAll writes a batch of objects in one transaction, and sets their results.
func (s *Store) insertAll(ctx context.Context, op string, batch []*insert) {
	if len(batch) > 1 {
		// An earlier timeout of the first caller's request must not fail the other callers.
		ctx = queue.StoreCall(ctx)
		// In key order, two transactions with the same keys cannot deadlock.
		batch = slices.SortedFunc(slices.Values(batch), func(a, b *insert) int { return strings.Compare(a.Key, b.Key) })
	}
	now := s.opts.Clock.Millis().Time()
	err := s.commit(ctx, op, totalSize(batch), func(b *pgx.Batch) {
		for _, in := range batch {
			in.Modified = now
			b.Queue(insertObjectSQL, in.row()...).Exec(changedRow(&in.stored))
			n := 0
			for chunk := range slices.Chunk(in.data, chunkBytes) {
				b.Queue(insertChunkSQL, in.Key, in.id, n, chunk)
				n++
			}
		}
	})
	for _, in := range batch {
		in.err = withSubject(err, in.Key)
	}
}

// changedRow returns a callback that records whether a statement changed a row.
func changedRow(changed *bool) func(pgconn.CommandTag) error {
	return func(tag pgconn.CommandTag) error {
		*changed = tag.RowsAffected() > 0
		return nil
	}
}

// withSubject returns a copy of a typed error that names key.
func withSubject(err error, key string) error {
	typed, ok := errors.AsType[*queue.Error](err)
	if !ok {
		return err
	}
	named := *typed
	named.Subject = key
	return &named
}
