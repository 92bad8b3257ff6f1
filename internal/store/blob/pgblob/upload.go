package pgblob

import (
	"context"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const opPut = "put object"

// uploadIdleLimit is how long a request may take from one piece to the next before the sweeper removes its chunks.
const uploadIdleLimit = time.Hour

const (
	beginUploadSQL  = `INSERT INTO spillway.unpublished (id, deadline) VALUES ($1, $2)`
	extendUploadSQL = `UPDATE spillway.unpublished SET deadline = $2 WHERE id = $1 AND deadline IS NOT NULL`
	uploadChunkSQL  = `INSERT INTO spillway.chunks (id, number, data)
		SELECT id, $2, $3 FROM spillway.unpublished WHERE id = $1 AND deadline IS NOT NULL`
	abandonUploadSQL = `UPDATE spillway.unpublished SET deadline = NULL WHERE id = $1`
	// publishSQL counts the chunks because a failover to a standby that lags may have lost earlier pieces.
	publishSQL = `WITH complete AS (
			SELECT id FROM spillway.unpublished
			WHERE id = $2 AND deadline IS NOT NULL AND (SELECT count(*) FROM spillway.chunks WHERE id = $2) = $6
		), published AS (
			INSERT INTO spillway.objects (key, id, size, crc32c, modified) SELECT $1, id, $3, $4, $5 FROM complete
			ON CONFLICT (key) DO NOTHING RETURNING id
		), finished AS (
			DELETE FROM spillway.unpublished WHERE id = (SELECT id FROM published)
		)
		SELECT EXISTS (SELECT FROM complete), EXISTS (SELECT FROM published)`
)

// upload writes an object that is larger than pieceBytes.
func (s *Store) upload(ctx context.Context, key string, in *blob.VerifyingReader, size int64) (blob.Info, error) {
	o := object{Info: blob.Info{Key: key, Size: size}, id: s.opts.IDs.Nonce()}
	var complete, published bool
	err := s.writePieces(ctx, opPut, o.id, blob.Span{Len: size}, in, func(b *pgx.Batch) {
		o.CRC32C, o.Modified = in.Sum(), s.opts.Clock.Millis().Time()
		b.Queue(publishSQL, append(o.row(), chunkCount(size))...).QueryRow(func(row pgx.Row) error { return row.Scan(&complete, &published) })
	})
	switch {
	case err != nil:
		return blob.Info{}, withSubject(err, key)
	case !complete:
		return blob.Info{}, withSubject(uploadLost(opPut), key)
	case !published:
		return blob.Info{}, blob.Exists(key)
	}
	return o.Info, nil
}

func chunkCount(size int64) int64 { return (size + chunkBytes - 1) / chunkBytes }

// writePieces writes the chunks of span under a new unpublished ID, with one transaction for each piece. finish adds
// statements to the last transaction, which runs only once in has been verified. The chunks that they leave unpublished
// are handed to the sweeper, as are those of a failed call.
func (s *Store) writePieces(ctx context.Context, op string, id [16]byte, span blob.Span, in *blob.VerifyingReader, finish func(*pgx.Batch)) error {
	buf := make([]byte, min(pieceBytes, span.Len))
	for done := int64(0); done < span.Len; done += pieceBytes {
		p := piece{
			id: id, pos: span.Pos + done, data: buf[:min(pieceBytes, span.Len-done)],
			first: done == 0, last: span.Len-done <= pieceBytes,
		}
		err := in.ReadPart(p.data, p.last)
		if err != nil && p.first {
			return err
		}
		if err == nil {
			err = s.writePiece(ctx, op, &p, finish)
		}
		if err != nil {
			s.abandon(ctx, op, id)
			return err
		}
	}
	return nil
}

// piece is the content that one transaction writes.
type piece struct {
	id          [16]byte
	pos         int64
	data        []byte
	first, last bool
}

// writePiece writes nothing if the sweeper has taken the ID.
func (s *Store) writePiece(ctx context.Context, op string, p *piece, finish func(*pgx.Batch)) error {
	lock := extendUploadSQL
	if p.first {
		lock = beginUploadSQL
	}
	var running bool
	err := s.commit(ctx, op, pieceBytes, func(b *pgx.Batch) {
		b.Queue(lock, p.id, int64(s.opts.Clock.Millis().Add(uploadIdleLimit))).Exec(changedRow(&running))
		n := p.pos / chunkBytes
		for chunk := range slices.Chunk(p.data, chunkBytes) {
			b.Queue(uploadChunkSQL, p.id, n, chunk)
			n++
		}
		if p.last {
			finish(b)
			b.Queue(abandonUploadSQL, p.id)
		}
	})
	switch {
	case queue.Is(err, queue.KindOutcomeUnknown) && !p.last:
		// Whether or not the piece was stored, the call has had no visible effect.
		return &queue.Error{Op: op, Kind: queue.KindUnavailable, Message: "the database did not confirm a piece of the object: " + err.Error()}
	case err == nil && !running:
		return uploadLost(op)
	}
	return err
}

func uploadLost(op string) error {
	return &queue.Error{
		Op: op, Kind: queue.KindUnavailable,
		Message: "earlier pieces of the object are gone, because the upload stalled or the database lost them; send it again",
	}
}

// abandon hands the chunks of a failed upload to the next sweep. It does nothing to an upload that was published after
// all. If it fails, the sweeper takes the upload at its deadline.
func (s *Store) abandon(ctx context.Context, op string, id [16]byte) {
	// The usual cause is a client that has disconnected, which also cancels ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = s.commit(ctx, op, 0, func(b *pgx.Batch) { b.Queue(abandonUploadSQL, id) })
}
