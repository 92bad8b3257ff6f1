package memblob

import (
	"context"
	"io"
	"maps"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// upload is a multipart upload in progress. Clones of a store share its map, so a new part replaces the map.
type upload struct {
	parts    map[int]part
	deadline time.Time
}

type part struct {
	data []byte
	sum  uint32
}

// StartMultipart implements blob.MultipartStore. It also frees abandoned uploads, because the store has no background task.
func (s *Store) StartMultipart(ctx context.Context, key string, size int64, _ string) (blob.Multipart, error) {
	up := blob.Multipart{Key: key, Size: size}
	if err := validateUpload(ctx, "start upload", up); err != nil {
		return blob.Multipart{}, err
	}
	up.ID = s.ids.ID()
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.clock()
	for other, u := range s.uploads {
		if now.After(u.deadline) {
			s.removeUpload(other)
		}
	}
	s.uploads[up] = upload{parts: map[int]part{}, deadline: now.Add(blob.MultipartIdleLimit)}
	return up, nil
}

// PutPart implements blob.MultipartStore. It returns Exists for a part that is stored already.
func (s *Store) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	const op = "put part"
	if _, err := up.ValidatePart(number, want); err != nil {
		return err
	}
	verifier := blob.NewVerifyingReader(ctx, up.Key, r, want)
	data := make([]byte, want.Size)
	if err := verifier.ReadPart(data, true); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u, inProgress := s.uploads[up]
	switch _, stored := u.parts[number]; {
	case !inProgress:
		return up.NotInProgress(op)
	case stored:
		return up.PartExists(number)
	case !s.fits(len(data)):
		return &queue.Error{Op: op, Subject: up.Key, Kind: queue.KindFull}
	}
	parts := maps.Clone(u.parts)
	parts[number] = part{data, verifier.Sum()}
	s.uploads[up] = upload{parts: parts, deadline: s.clock().Add(blob.MultipartIdleLimit)}
	s.bytes += want.Size
	return nil
}

// CompleteMultipart implements blob.MultipartStore.
func (s *Store) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	const op = "complete upload"
	if err := validateUpload(ctx, op, up); err != nil {
		return blob.Info{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	u, inProgress := s.uploads[up]
	if !inProgress {
		if o, ok := s.objects[up.Key]; ok {
			return up.VerifyCompleted(o.info, crc32c)
		}
		return blob.Info{}, up.NotInProgress(op)
	}
	sums := make(map[int]uint32, len(u.parts))
	for number, p := range u.parts {
		sums[number] = p.sum
	}
	if err := up.Verify(sums, crc32c); err != nil {
		return blob.Info{}, err
	}
	data := make([]byte, 0, up.Size)
	for number := 1; number <= up.Parts(); number++ {
		data = append(data, u.parts[number].data...)
	}
	s.removeUpload(up)
	return s.addLocked(up.Key, data, crc32c)
}

// AbortMultipart implements blob.MultipartStore.
func (s *Store) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	if err := validateUpload(ctx, "abort upload", up); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removeUpload(up)
	return nil
}

// Multiparts returns the number of multipart uploads in progress.
func (s *Store) Multiparts() int {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return len(s.uploads)
}

// removeUpload frees the parts of an upload. The caller must hold mu.
func (s *Store) removeUpload(up blob.Multipart) {
	for _, p := range s.uploads[up].parts {
		s.bytes -= int64(len(p.data))
	}
	delete(s.uploads, up)
}

func validateUpload(ctx context.Context, op string, up blob.Multipart) error {
	if err := up.Validate(); err != nil {
		return err
	}
	return blob.Canceled(ctx, op, up.Key)
}
