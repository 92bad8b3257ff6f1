package pgblob

import (
	"context"
	"hash"
	"io"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// getBytes bounds what one statement of Get fetches, and so how long it holds a snapshot. It covers any batch.
	getBytes = 16 << 20
	// streamBytes is the buffer of a reader that Open returns.
	streamBytes = 1 << 20
)

const (
	// readSQL returns the object $1 with the bytes from $2 up to $3, in one row for each chunk of $4 bytes. Chunks are
	// stored without compression, so substring reads only the pages that it needs. OFFSET 0 forces a lookup by ID: a join
	// that was planned while the table was small would scan the chunks of all objects.
	readSQL = `SELECT o.id, o.size, o.crc32c, o.modified, greatest($2, c.number * $4), substring(c.data,
			greatest($2 - c.number * $4, 0)::int + 1, least($3 - greatest($2, c.number * $4), $4)::int)
		FROM spillway.objects o LEFT JOIN LATERAL (
			SELECT number, data FROM spillway.chunks
			WHERE id = o.id AND number BETWEEN $2::bigint / $4::bigint AND ($3::bigint - 1) / $4 OFFSET 0
		) c ON true WHERE o.key = $1`
	headSQL = `SELECT key, size, crc32c, modified FROM spillway.objects WHERE key = $1`
	listSQL = `SELECT key, size, crc32c, modified FROM spillway.objects WHERE key >= $1 AND key < $2 ORDER BY key LIMIT $3`
)

// Get implements blob.Store.
func (s *Store) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	c := cursor{store: s, op: "get object", window: getBytes}
	out, err := c.start(ctx, key, span, dst)
	for err == nil && c.pos < c.end {
		out, err = c.next(ctx, slices.Grow(out, int(c.end-c.pos)))
	}
	if err != nil {
		return dst, err
	}
	return out, nil
}

// Open implements blob.Store. If the object is deleted before all of it has been fetched, the reader returns NotFound.
func (s *Store) Open(ctx context.Context, key string, span blob.Span) (io.ReadCloser, blob.Info, error) {
	r := &reader{ctx: ctx, cursor: cursor{store: s, op: "open object", window: streamBytes}}
	r.buf, r.err = r.start(ctx, key, span, nil)
	if r.err != nil {
		return nil, blob.Info{}, r.err
	}
	r.unread = r.buf
	return io.NopCloser(r), r.Info, nil
}

// reader streams a span. It holds nothing in the database between two calls.
type reader struct {
	cursor
	ctx         context.Context //nolint:containedctx // of the call to Open, which governs the stream
	buf, unread []byte
	err         error
}

// Read implements io.Reader.
func (r *reader) Read(p []byte) (int, error) {
	if len(r.unread) == 0 && r.err == nil {
		if r.pos == r.end {
			return 0, io.EOF
		}
		r.unread, r.err = r.next(r.ctx, r.buf[:0])
	}
	if r.err != nil {
		return 0, r.err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// cursor fetches a span of an object, at most window bytes at a time.
type cursor struct {
	store  *Store
	op     string
	window int64

	object
	// pos and end delimit the bytes that have not been fetched yet.
	pos, end int64
	// sum is the checksum of the bytes before pos. It is nil unless the span is the whole object.
	sum hash.Hash32
}

// start finds the object and appends the first bytes of span to dst.
func (c *cursor) start(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	if err := blob.ValidateKey("key", key); err != nil {
		return nil, err
	}
	c.Key = key
	// The object's size is not known yet. A span that no object can contain fetches nothing.
	if span.Whole() {
		c.end, c.sum = queue.MaxUploadBytes, blob.NewCRC32C()
	} else if _, err := span.Resolve(queue.MaxUploadBytes); err == nil {
		c.pos, c.end = span.Pos, span.Pos+span.Len
	}
	found, out, err := c.fetch(ctx, dst)
	if err != nil {
		return nil, err
	}
	if span, err = span.Resolve(found.Size); err != nil {
		return nil, err
	}
	c.object, c.end = found, span.Pos+span.Len
	return out, c.advance(out[len(dst):])
}

// next appends the following bytes to dst.
func (c *cursor) next(ctx context.Context, dst []byte) ([]byte, error) {
	found, out, err := c.fetch(ctx, dst)
	switch {
	case err != nil:
		return nil, err
	case found.id != c.id:
		return nil, blob.NotFound(c.op, c.Key)
	}
	return out, c.advance(out[len(dst):])
}

// advance moves past the fetched bytes, and verifies the checksum at the end of a whole object.
func (c *cursor) advance(fetched []byte) error {
	c.pos += int64(len(fetched))
	if c.sum == nil {
		return nil
	}
	_, _ = c.sum.Write(fetched) // a hash never fails
	if c.pos == c.end && c.sum.Sum32() != c.CRC32C {
		return c.corrupt("the object's bytes differ from its checksum")
	}
	return nil
}

func (c *cursor) corrupt(message string) error {
	return &queue.Error{Op: c.op, Subject: c.Key, Kind: queue.KindCorrupt, Message: message}
}

// fetch reads the object's row, and appends to dst those bytes of the next window that lie inside the object. One
// statement reads both, so a concurrent Delete cannot make a chunk go missing.
func (c *cursor) fetch(ctx context.Context, dst []byte) (o object, out []byte, err error) {
	to := min(c.end, c.pos+c.window)
	var found bool
	var missing int64
	read := func(rows pgx.Rows) error {
		var modified, pos int64
		var data pgtype.DriverBytes
		for found = false; rows.Next(); found = true {
			if err := rows.Scan(&o.id, &o.Size, &o.CRC32C, &modified, &pos, &data); err != nil {
				return err
			}
			if !found {
				o.Key, o.Modified = c.Key, queue.Millis(modified).Time()
				missing = max(min(to, o.Size)-c.pos, 0)
				out = slices.Grow(dst, int(missing))[:len(dst)+int(missing)]
			}
			// Each chunk goes to its position, so the server need not sort them.
			if at := int64(len(dst)) + pos - c.pos; at < int64(len(out)) {
				missing -= int64(copy(out[at:], data))
			}
		}
		return nil
	}
	switch err := c.store.query(ctx, c.op, min(to-c.pos, streamBytes), read, readSQL, c.Key, c.pos, to, chunkBytes); {
	case err != nil:
		return o, nil, withSubject(err, c.Key)
	case !found:
		return o, nil, blob.NotFound(c.op, c.Key)
	case missing != 0:
		return o, nil, c.corrupt("a chunk of the object is missing or too short")
	}
	return o, out, nil
}

// Head implements blob.Store.
func (s *Store) Head(ctx context.Context, key string) (blob.Info, error) {
	const op = "head object"
	if err := blob.ValidateKey("key", key); err != nil {
		return blob.Info{}, err
	}
	found, err := s.queryInfos(ctx, op, headSQL, key)
	switch {
	case err != nil:
		return blob.Info{}, withSubject(err, key)
	case len(found) == 0:
		return blob.Info{}, blob.NotFound(op, key)
	}
	return found[0], nil
}

// List implements blob.Store.
func (s *Store) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	if err := blob.ValidateLimit(limit); err != nil {
		return blob.Page{}, err
	}
	// Every character of a key lies between these two.
	const below, above = "\x01", "\x7f"
	from := max(prefix, after+below)
	found, err := s.queryInfos(ctx, "list objects", listSQL, from, prefix+above, limit+1)
	if err != nil {
		return blob.Page{}, err
	}
	return blob.Page{Objects: found[:min(limit, len(found))], More: len(found) > limit}, nil
}

func (s *Store) queryInfos(ctx context.Context, op, sql string, args ...any) (found []blob.Info, _ error) {
	read := func(rows pgx.Rows) (err error) {
		found, err = pgx.CollectRows(rows, func(row pgx.CollectableRow) (blob.Info, error) { return scanInfo(row) })
		return err
	}
	err := s.query(ctx, op, 0, read, sql, args...)
	return found, err
}

// scanInfo reads a row of headSQL or listSQL.
func scanInfo(row pgx.Row) (info blob.Info, err error) {
	var modified int64
	err = row.Scan(&info.Key, &info.Size, &info.CRC32C, &modified)
	info.Modified = queue.Millis(modified).Time()
	return info, err
}
