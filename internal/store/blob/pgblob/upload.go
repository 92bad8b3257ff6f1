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

// uploadIdleLimit is how long an upload may take from one part to the next before the sweeper removes it.
const uploadIdleLimit = time.Hour

const (
	beginUploadSQL  = `INSERT INTO spillway.unpublished (id, deadline) VALUES ($1, $2)`
	extendUploadSQL = `UPDATE spillway.unpublished SET deadline = $2 WHERE id = $1 AND deadline IS NOT NULL`
	uploadChunkSQL  = `INSERT INTO spillway.chunks (id, number, data)
		SELECT id, $2, $3 FROM spillway.unpublished WHERE id = $1 AND deadline IS NOT NULL`
	abandonUploadSQL = `UPDATE spillway.unpublished SET deadline = NULL WHERE id = $1`
	// publishSQL counts the chunks because a failover to a standby that lags may have lost earlier parts.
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

// upload writes an object that is larger than partBytes, with one transaction for each part.
func (s *Store) upload(ctx context.Context, key string, in *blob.VerifyingReader, size int64) (_ blob.Info, err error) {
	o := object{Info: blob.Info{Key: key, Size: size}, id: s.opts.IDs.Nonce()}
	buf := make([]byte, partBytes)
	for pos := int64(0); pos < size && err == nil; pos += partBytes {
		part, last := buf[:min(partBytes, size-pos)], size-pos <= partBytes
		if err = in.ReadPart(part, last); err != nil && pos == 0 {
			return blob.Info{}, err
		}
		switch {
		case err != nil:
		case last:
			o.CRC32C, o.Modified = in.Sum(), s.opts.Clock.Millis().Time()
			err = s.publish(ctx, &o, pos, part)
		default:
			err = s.writePart(ctx, &o, pos, part)
		}
	}
	if err != nil {
		s.abandon(ctx, &o)
		return blob.Info{}, withSubject(err, key)
	}
	return o.Info, nil
}

// queuePart queues the statements that write the part at pos. They set running to false, and write nothing, if the
// sweeper has taken the upload.
func (s *Store) queuePart(b *pgx.Batch, o *object, pos int64, part []byte, running *bool) {
	lock := extendUploadSQL
	if pos == 0 {
		lock = beginUploadSQL
	}
	b.Queue(lock, o.id, int64(s.opts.Clock.Millis().Add(uploadIdleLimit))).Exec(changedRow(running))
	n := pos / chunkBytes
	for chunk := range slices.Chunk(part, chunkBytes) {
		b.Queue(uploadChunkSQL, o.id, n, chunk)
		n++
	}
}

// writePart writes a part other than the last.
func (s *Store) writePart(ctx context.Context, o *object, pos int64, part []byte) error {
	var running bool
	err := s.commit(ctx, opPut, partBytes, func(b *pgx.Batch) { s.queuePart(b, o, pos, part, &running) })
	switch {
	case queue.Is(err, queue.KindOutcomeUnknown):
		// Whether or not the part was stored, the object was not.
		return &queue.Error{Op: opPut, Kind: queue.KindUnavailable, Message: "the database did not confirm a part of the object: " + err.Error()}
	case err == nil && !running:
		return uploadLost()
	}
	return err
}

// publish writes the last part and the object's row.
func (s *Store) publish(ctx context.Context, o *object, pos int64, part []byte) error {
	var running, complete, published bool
	err := s.commit(ctx, opPut, partBytes, func(b *pgx.Batch) {
		s.queuePart(b, o, pos, part, &running)
		chunks := (o.Size + chunkBytes - 1) / chunkBytes
		b.Queue(publishSQL, append(o.row(), chunks)...).QueryRow(func(row pgx.Row) error { return row.Scan(&complete, &published) })
	})
	switch {
	case err != nil:
		return err
	case !complete:
		return uploadLost()
	case !published:
		return blob.Exists(o.Key)
	}
	return nil
}

func uploadLost() error {
	return &queue.Error{
		Op: opPut, Kind: queue.KindUnavailable,
		Message: "earlier parts of the object are gone, because the upload stalled or the database lost them; send it again",
	}
}

// abandon hands the chunks of a failed upload to the next sweep. It does nothing to an upload that was published after
// all. If it fails, the sweeper takes the upload at its deadline.
func (s *Store) abandon(ctx context.Context, o *object) {
	// The usual cause is a client that has disconnected, which also cancels ctx.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = s.commit(ctx, opPut, 0, func(b *pgx.Batch) { b.Queue(abandonUploadSQL, o.id) })
}
