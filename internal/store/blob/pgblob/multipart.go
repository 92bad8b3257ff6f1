package pgblob

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"io"

	"github.com/jackc/pgx/v5"

	"github.com/spillway-mq/spillway/internal/store/blob"
)

const (
	// adoptPartSQL moves the $5 chunks of the attempt $1 to the upload $2, and records the checksum $4 of part $3. The row of
	// the checksum admits only one attempt. An update that keeps a chunk's data does not copy it.
	adoptPartSQL = `WITH complete AS (
			SELECT id FROM spillway.unpublished
			WHERE id = $1 AND deadline IS NOT NULL AND (SELECT count(*) FROM spillway.chunks WHERE id = $1) = $5
		), recorded AS (
			INSERT INTO spillway.chunks (id, number, data) SELECT id, -$3::int, $4 FROM spillway.unpublished
			WHERE id = $2 AND deadline IS NOT NULL AND EXISTS (SELECT FROM complete)
			ON CONFLICT (id, number) DO NOTHING RETURNING id
		), moved AS (
			UPDATE spillway.chunks SET id = $2 WHERE id = $1 AND EXISTS (SELECT FROM recorded)
		), finished AS (
			DELETE FROM spillway.unpublished WHERE id = $1 AND EXISTS (SELECT FROM recorded)
		)
		SELECT EXISTS (SELECT FROM complete), EXISTS (SELECT FROM recorded)`
	// partSumsSQL returns no row unless the upload is in progress, and one with the number 0 if it has no parts.
	partSumsSQL = `SELECT coalesce(-c.number, 0), c.data FROM spillway.unpublished u
		LEFT JOIN spillway.chunks c ON c.id = $1 AND c.number < 0 WHERE u.id = $1 AND u.deadline IS NOT NULL`
	deletePartSumsSQL = `DELETE FROM spillway.chunks WHERE id = $1 AND number < 0`
)

// chunksID returns the ID of an upload's chunks. It depends on the key and the size, so that a call with others finds no upload.
func chunksID(up blob.Multipart) [16]byte {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %s", up.Key, up.Size, up.ID))
	return [16]byte(sum[:16])
}

func (s *Store) multipartDeadline() int64 {
	return int64(s.opts.Clock.Millis().Add(blob.MultipartIdleLimit))
}

// StartMultipart implements blob.MultipartStore. The store keeps no content types.
func (s *Store) StartMultipart(ctx context.Context, key string, size int64, _ string) (blob.Multipart, error) {
	up := blob.Multipart{Key: key, ID: s.opts.IDs.ID(), Size: size}
	if err := up.Validate(); err != nil {
		return blob.Multipart{}, err
	}
	err := s.commit(ctx, "start upload", 0, func(b *pgx.Batch) { b.Queue(beginUploadSQL, chunksID(up), s.multipartDeadline()) })
	if err != nil {
		return blob.Multipart{}, withSubject(err, key)
	}
	return up, nil
}

// PutPart implements blob.MultipartStore. It returns Exists for a part that is stored already.
func (s *Store) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	const op = "put part"
	span, err := up.ValidatePart(number, want)
	if err != nil {
		return err
	}
	in := blob.NewVerifyingReader(ctx, up.Key, r, want)
	upload, attempt := chunksID(up), s.opts.IDs.Nonce()
	var inProgress, complete, recorded bool
	err = s.writePieces(ctx, op, attempt, span, in, func(b *pgx.Batch) {
		// All parts need this lock, so it is taken only after the last piece has been written.
		b.Queue(extendUploadSQL, upload, s.multipartDeadline()).Exec(changedRow(&inProgress))
		b.Queue(adoptPartSQL, attempt, upload, number, binary.BigEndian.AppendUint32(nil, in.Sum()), chunkCount(span.Len)).
			QueryRow(func(row pgx.Row) error { return row.Scan(&complete, &recorded) })
	})
	switch {
	case err != nil:
		return withSubject(err, up.Key)
	case !inProgress:
		return up.NotInProgress(op)
	case !complete:
		return withSubject(uploadLost(op), up.Key)
	case !recorded:
		return up.PartExists(number)
	}
	return nil
}

// CompleteMultipart implements blob.MultipartStore.
func (s *Store) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	const op = "complete upload"
	if err := up.Validate(); err != nil {
		return blob.Info{}, err
	}
	o := object{Info: blob.Info{Key: up.Key, Size: up.Size, CRC32C: crc32c}, id: chunksID(up)}
	sums, inProgress, err := s.partSums(ctx, op, o.id)
	if err == nil && inProgress {
		err = up.Verify(sums, crc32c) // a stored part never changes, so the result still holds below
	}
	if err != nil {
		return blob.Info{}, withSubject(err, up.Key)
	}
	// A repeated call commits too, so that it waits until the standby has the object.
	var stored blob.Info
	var found bool
	err = s.commit(ctx, op, 0, func(b *pgx.Batch) {
		if inProgress {
			o.Modified = s.opts.Clock.Millis().Time()
			b.Queue(extendUploadSQL, o.id, s.multipartDeadline())
			b.Queue(deletePartSumsSQL, o.id)
			b.Queue(publishSQL, append(o.row(), chunkCount(up.Size))...)
			// If the upload was not published, its key is taken or chunks are lost. Neither can be repaired.
			b.Queue(abandonUploadSQL, o.id)
		}
		b.Queue(headSQL, up.Key).QueryRow(func(row pgx.Row) (err error) {
			stored, err = scanInfo(row)
			found = err == nil
			if errors.Is(err, pgx.ErrNoRows) {
				return nil
			}
			return err
		})
	})
	switch {
	case err != nil:
		return blob.Info{}, withSubject(err, up.Key)
	case !found:
		return blob.Info{}, up.NotInProgress(op)
	}
	return up.VerifyCompleted(stored, crc32c)
}

// partSums returns the checksums of an upload's stored parts by their numbers.
func (s *Store) partSums(ctx context.Context, op string, id [16]byte) (sums map[int]uint32, inProgress bool, _ error) {
	read := func(rows pgx.Rows) error {
		sums = map[int]uint32{}
		for inProgress = false; rows.Next(); inProgress = true {
			var number int
			var sum []byte
			if err := rows.Scan(&number, &sum); err != nil {
				return err
			}
			if len(sum) == 4 {
				sums[number] = binary.BigEndian.Uint32(sum)
			}
		}
		return nil
	}
	err := s.query(ctx, op, 0, read, partSumsSQL, id)
	return sums, inProgress, err
}

// AbortMultipart implements blob.MultipartStore. It removes up to purgeChunks chunks, and the next sweep the others.
func (s *Store) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	if err := up.Validate(); err != nil {
		return err
	}
	_, err := s.purge(ctx, "abort upload", func(b *pgx.Batch) { b.Queue(abandonUploadSQL, chunksID(up)) })
	return withSubject(err, up.Key)
}
