package fileblob

import (
	"cmp"
	"context"
	"errors"
	"io"
	"io/fs"
	"syscall"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	opStart    = "start upload"
	opPutPart  = "put part"
	opComplete = "complete upload"
	opAbort    = "abort upload"
)

var (
	// errPartBusy means that another attempt is writing the part in place.
	errPartBusy = errors.New("another attempt is writing the part")
	// errFenced means that an attempt has lost the right to write its part.
	errFenced = errors.New("another attempt has taken over the part")
)

// beginUpload is begin for a call on a multipart upload.
func (s *Store) beginUpload(ctx context.Context, op string, up blob.Multipart) (u *stagedUpload, done func(), err error) {
	if err := cmp.Or(up.Validate(), validateNotPacked(up.Key)); err != nil {
		return nil, nil, err
	}
	end, err := s.begin(ctx, op, up.Key)
	if err != nil {
		return nil, nil, err
	}
	if s.opts.ReadOnly {
		end()
		return nil, nil, ioError(op, up.Key, syscall.EROFS)
	}
	u, release := s.uploads.acquire(up.ID)
	return u, func() {
		release()
		end()
	}, nil
}

// StartMultipart implements blob.MultipartStore. The store keeps no content types.
func (s *Store) StartMultipart(ctx context.Context, key string, size int64, _ string) (blob.Multipart, error) {
	up := blob.Multipart{Key: key, ID: s.opts.IDs.ID(), Size: size}
	u, done, err := s.beginUpload(ctx, opStart, up)
	if err != nil {
		return blob.Multipart{}, err
	}
	defer done()
	defer s.uploads.scheduleSweep() // afterwards, because a sweep that finds no files schedules no other
	u.mu.Lock()
	defer u.mu.Unlock()
	if err := u.create(up); err != nil {
		_ = u.remove() // if this fails, a sweep removes the files
		return blob.Multipart{}, s.recordWrite(ioError(opStart, key, err))
	}
	return up, nil
}

// PutPart implements blob.MultipartStore. It returns Exists for a part that is stored already.
//
// An attempt writes directly into the data file, unless an earlier attempt is still doing so. That one may be stalled or
// may be the better one, so the later attempt goes to a temporary file, and the first to have a verified part stores it.
func (s *Store) PutPart(ctx context.Context, up blob.Multipart, number int, r io.Reader, want blob.Expected) error {
	span, err := up.ValidatePart(number, want)
	if err != nil {
		return err
	}
	u, done, err := s.beginUpload(ctx, opPutPart, up)
	if err != nil {
		return err
	}
	defer done()
	w := &partWriter{u: u, up: up, number: number, pos: span.Pos}
	body := blob.NewVerifyingReader(ctx, up.Key, r, want)
	err = w.claim()
	switch {
	case err == nil:
		err = w.writeInPlace(body)
	case errors.Is(err, errPartBusy):
		err = w.spoolAndTakeOver(body, span.Len)
	}
	if queue.Is(err, queue.KindExists) || queue.Is(err, queue.KindNotFound) {
		// A client that is cut off while sending sees only a broken connection, and would repeat the part forever.
		_, _ = io.Copy(io.Discard, body)
	}
	return s.recordWrite(err)
}

// partWriter is one attempt to store a part.
type partWriter struct {
	u      *stagedUpload
	up     blob.Multipart
	number int
	// f is the data file. Each attempt has its own handle, so that it sees the write-back errors of its bytes.
	f file
	// pos is the offset in f of the next byte.
	pos int64
}

// claim makes w the part's writer, or returns errPartBusy.
func (w *partWriter) claim() error {
	p, unlock := w.u.lockPart(w.number)
	defer unlock()
	if p.writer != nil {
		return errPartBusy
	}
	return w.takeOver(p)
}

// takeOver makes w the writer of a part that is still missing. The caller must hold the part's lock.
func (w *partWriter) takeOver(p *stagedPart) (err error) {
	if err := w.checkMissing(); err != nil {
		return err
	}
	if w.f, err = w.u.openData(opPutPart, w.up); err != nil {
		return err
	}
	p.fence()
	p.writer = w
	return nil
}

// checkMissing returns NotFound if the upload is not in progress, and Exists if the part is stored. The caller must hold
// the part's lock.
func (w *partWriter) checkMissing() error {
	m, err := w.u.manifestOf(opPutPart, w.up)
	if err != nil {
		return err
	}
	// After an interrupted completion, the data file is the object. A damaged manifest must not let a part into it.
	switch _, completed, err := w.u.s.findCompleted(opPutPart, w.up.Key); {
	case err != nil:
		return err
	case completed:
		return w.up.NotInProgress(opPutPart)
	}
	sum, stored := m.sums[w.number]
	if !stored {
		return nil
	}
	// Exists promises durability, but the attempt that wrote the entry may have failed to sync it. A second sync alone
	// would not help, because the kernel may have marked the page as clean.
	return cmp.Or(w.record(sum), error(w.up.PartExists(w.number)))
}

func (w *partWriter) writeInPlace(body *blob.VerifyingReader) error {
	err := w.u.s.copyVerified(opPutPart, w.up.Key, w, body)
	p, unlock := w.u.lockPart(w.number)
	defer unlock()
	if p.writer != w {
		return cmp.Or(w.checkMissing(), ioError(opPutPart, w.up.Key, errFenced))
	}
	defer p.fence()
	if err != nil {
		return err
	}
	return w.commit(body.Sum())
}

// Write writes the next bytes of the part, unless w has been fenced.
func (w *partWriter) Write(b []byte) (int, error) {
	p, unlock := w.u.lockPart(w.number)
	defer unlock()
	if p.writer != w {
		return 0, errFenced
	}
	n, err := w.f.WriteAt(b, w.pos)
	w.pos += int64(n)
	return n, err
}

// spoolAndTakeOver receives the part in a temporary file. Once it is verified, it replaces whatever another attempt has
// written so far.
func (w *partWriter) spoolAndTakeOver(body *blob.VerifyingReader, size int64) error {
	s := w.u.s
	name := tmpDir + "/" + s.opts.IDs.ID()
	defer s.disk.Remove(name) //nolint:errcheck // the next Open removes it
	spool, err := s.disk.Open(name, true)
	if err != nil {
		return ioError(opPutPart, w.up.Key, err)
	}
	defer spool.Close() //nolint:errcheck // the copy below is verified
	if err := s.copyVerified(opPutPart, w.up.Key, io.NewOffsetWriter(spool, 0), body); err != nil {
		return err
	}
	p, unlock := w.u.lockPart(w.number)
	defer unlock()
	if err := w.takeOver(p); err != nil {
		return err
	}
	defer p.fence()
	// The spool was not synced, so only its checksum shows whether the disk has lost some of it.
	sum := blob.NewCRC32C()
	n, err := io.CopyBuffer(io.MultiWriter(io.NewOffsetWriter(w.f, w.pos), sum), io.NewSectionReader(spool, 0, size), make([]byte, copyBytes))
	s.written.Add(n)
	if err == nil && (n != size || sum.Sum32() != body.Sum()) {
		err = syscall.EIO
	}
	if err != nil {
		return ioError(opPutPart, w.up.Key, err)
	}
	return w.commit(body.Sum())
}

// commit syncs the part's bytes, and then enters the part in the manifest. The caller must hold the part's lock.
func (w *partWriter) commit(sum uint32) error {
	if err := w.u.s.sync(w.f); err != nil {
		return ioError(opPutPart, w.up.Key, err)
	}
	return w.record(sum)
}

func (w *partWriter) record(sum uint32) error {
	entry := encodePartEntry(w.number, sum, w.u.s.clock.Millis())
	if err := w.u.writeManifest(false, entry, partEntryAt(w.number)); err != nil {
		return unknownOutcome(opPutPart, w.up.Key, err)
	}
	return nil
}

// CompleteMultipart implements blob.MultipartStore.
func (s *Store) CompleteMultipart(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	u, done, err := s.beginUpload(ctx, opComplete, up)
	if err != nil {
		return blob.Info{}, err
	}
	defer done()
	u.mu.Lock()
	defer u.mu.Unlock()
	info, completed, err := s.findCompleted(opComplete, up.Key)
	switch {
	case err != nil:
	case !completed:
		info, err = u.publish(ctx, up, crc32c)
	case isPlain(up.Key): // it has no stored checksum
		info, err = up.VerifyCompleted(info, 0)
	default:
		info, err = up.VerifyCompleted(info, crc32c)
	}
	if err == nil {
		// While the files remain, a repeated call would bring the object back after its deletion.
		err = u.discard(opComplete, up)
	}
	if err != nil {
		return blob.Info{}, s.recordWrite(err)
	}
	return info, nil
}

// publish turns the data file into the object. The caller must hold mu exclusively.
func (u *stagedUpload) publish(ctx context.Context, up blob.Multipart, crc32c uint32) (blob.Info, error) {
	m, err := u.manifestOf(opComplete, up)
	if err != nil {
		return blob.Info{}, err
	}
	if err := up.Verify(m.sums, crc32c); err != nil {
		return blob.Info{}, err
	}
	f, err := u.openData(opComplete, up)
	if err != nil {
		return blob.Info{}, err
	}
	info := blob.Info{Key: up.Key, Size: up.Size, CRC32C: crc32c, Modified: u.s.clock.Millis().Time()}
	if err := errors.Join(u.s.finishFile(f, info), f.Close()); err != nil {
		return blob.Info{}, ioError(opComplete, up.Key, err)
	}
	return info, u.s.publish(ctx, u.dataName(), up.Key)
}

// AbortMultipart implements blob.MultipartStore. It does not wait for a Hold, because backups leave out unfinished uploads.
func (s *Store) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	u, done, err := s.beginUpload(ctx, opAbort, up)
	if err != nil {
		return err
	}
	defer done()
	u.mu.Lock()
	defer u.mu.Unlock()
	return s.recordWrite(u.discard(opAbort, up))
}

// discard removes the files of up, unless its ID belongs to another upload. The caller must hold mu exclusively.
func (u *stagedUpload) discard(op string, up blob.Multipart) error {
	if m, err := u.readManifest(); err == nil && !m.describes(up) {
		return nil
	}
	if err := u.remove(); err != nil {
		return unknownOutcome(op, up.Key, err)
	}
	return nil
}

// manifestOf returns the manifest of an upload that is in progress, and otherwise NotFound.
func (u *stagedUpload) manifestOf(op string, up blob.Multipart) (manifest, error) {
	m, err := u.readManifest()
	switch {
	case errors.Is(err, errNoUpload), err == nil && !m.describes(up):
		return manifest{}, up.NotInProgress(op)
	case err != nil:
		return manifest{}, ioError(op, up.Key, err)
	}
	return m, nil
}

func (u *stagedUpload) openData(op string, up blob.Multipart) (file, error) {
	f, err := u.s.disk.Open(u.dataName(), false)
	switch {
	case errors.Is(err, fs.ErrNotExist): // a crash interrupted the upload's removal
		return nil, up.NotInProgress(op)
	case err != nil:
		return nil, ioError(op, up.Key, err)
	}
	return f, nil
}

// findCompleted looks for the object of an upload. If it exists, its name is synced, which the call that linked it may
// have failed to do.
func (s *Store) findCompleted(op, key string) (info blob.Info, found bool, err error) {
	src, err := s.openObject(op, key)
	if queue.Is(err, queue.KindNotFound) {
		return blob.Info{}, false, nil
	}
	if err != nil {
		return blob.Info{}, false, err
	}
	src.release()
	if err := s.existsError(key); !queue.Is(err, queue.KindExists) {
		return blob.Info{}, false, err
	}
	return src.info, true, nil
}
