package fileblob

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/blobtest"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const (
	uploadKey = "uploads/t/a"
	// smallUpload spans several sectors, so that a crash can tear it.
	smallUpload = 8 * sector
)

func wantErrorKind(t testing.TB, err error, kind queue.Kind) {
	t.Helper()
	if !queue.Is(err, kind) {
		t.Fatalf("got error %v, want one of kind %q", err, kind)
	}
}

func wantStagedFiles(t testing.TB, d *memDisk, want int) {
	t.Helper()
	if got := d.count(partsDir) + d.count(tmpDir); got != want {
		t.Fatalf("got %d files of unfinished uploads, want %d", got, want)
	}
}

// uploadProgress is what a client has been told about its upload.
type uploadProgress struct {
	blobtest.Upload
	stored, completed, aborting, aborted bool
}

// check verifies that s keeps what the client was told, and that the client can finish the upload.
func (p *uploadProgress) check(t *testing.T, s *Store) {
	t.Helper()
	if p.ID == "" {
		return
	}
	if _, err := s.Head(t.Context(), p.Key); p.completed && err != nil {
		t.Fatalf("the completed object is lost: %v", err)
	}
	_, err := p.Complete(s)
	switch {
	case p.aborted:
		wantErrorKind(t, err, queue.KindNotFound)
		return
	case p.aborting && queue.Is(err, queue.KindNotFound):
		return
	case !p.stored && queue.Is(err, queue.KindCorrupt):
		p.MustPut(t, s, 1)
	}
	p.MustComplete(t, s)
}

// diskImage is the disk after a power failure, with the progress before it.
type diskImage struct {
	disk     *memDisk
	progress uploadProgress
	when     string
}

// uploadRun is one upload with a fault at one change of the disk.
type uploadRun struct {
	t        *testing.T
	s        *Store
	progress uploadProgress
}

// retry makes a call like a client: the single fault may fail it once, and Exists is a success.
func (r *uploadRun) retry(call func() error) {
	r.t.Helper()
	err := call()
	if queue.Is(err, queue.KindUnavailable) || queue.Is(err, queue.KindOutcomeUnknown) || queue.Is(err, queue.KindFull) {
		err = call()
	}
	if err != nil && !queue.Is(err, queue.KindExists) {
		r.t.Fatal(err)
	}
}

func (r *uploadRun) start() {
	r.retry(func() error {
		up, err := r.s.StartMultipart(r.t.Context(), uploadKey, smallUpload, "")
		r.progress.Upload = blobtest.Upload{Multipart: up, Data: seed.Bytes(r.t, smallUpload)}
		return err
	})
}

func (r *uploadRun) put() {
	r.retry(func() error { return r.progress.Put(r.s, 1) })
	r.progress.stored = true
}

// putDuringStall stores the part while a damaged attempt has stalled halfway.
func (r *uploadRun) putDuringStall() {
	damaged := io.MultiReader(bytes.NewReader(make([]byte, smallUpload/2)), onRead(r.put), bytes.NewReader(make([]byte, smallUpload/2)))
	if r.progress.PutFrom(r.s, 1, damaged) == nil {
		r.t.Fatal("a damaged attempt was accepted")
	}
	if !r.progress.stored { // the fault ended the attempt before it could stall
		r.put()
	}
}

func (r *uploadRun) complete() {
	r.retry(func() error {
		_, err := r.progress.Complete(r.s)
		return err
	})
	r.progress.completed = true
}

func (r *uploadRun) abort() {
	r.progress.aborting = true
	r.retry(func() error { return r.s.AbortMultipart(r.t.Context(), r.progress.Multipart) })
	r.progress.aborted = true
}

// onRead is an empty reader that calls a function.
type onRead func()

func (f onRead) Read([]byte) (int, error) {
	f()
	return 0, io.EOF
}

// TestUploadSurvivesFaultsAndCrashes fails each change of the disk in each way, and cuts the power before every change
// from then on.
func TestUploadSurvivesFaultsAndCrashes(t *testing.T) {
	scenarios := map[string][]func(*uploadRun){
		"completed":     {(*uploadRun).start, (*uploadRun).put, (*uploadRun).complete},
		"stalled retry": {(*uploadRun).start, (*uploadRun).putDuringStall, (*uploadRun).complete},
		"aborted":       {(*uploadRun).start, (*uploadRun).put, (*uploadRun).abort},
	}
	kinds := map[string]faultKind{"before": faultBefore, "after": faultAfter, "half": faultHalf, "full": faultFullHalf}
	for scenario, calls := range scenarios {
		for name, kind := range kinds {
			t.Run(scenario+"/"+name, func(t *testing.T) {
				at := 0
				for runUploadWithFault(t, calls, kind, at) {
					at++
				}
				if at < 14 {
					t.Fatalf("only %d steps", at)
				}
			})
		}
	}
}

// runUploadWithFault reports whether the calls reached step number at.
func runUploadWithFault(t *testing.T, calls []func(*uploadRun), kind faultKind, at int) bool {
	d, rng := newMemDisk(), seed.Rand(t)
	r := &uploadRun{t: t, s: openMem(t, d)}
	var images []diskImage
	steps := 0
	d.setFault(func(op, name string) faultKind {
		steps++
		if steps > at {
			images = append(images, diskImage{d.crashLocked(rng), r.progress, "before " + op + " " + name})
		}
		if steps-1 == at {
			return kind
		}
		return faultNone
	})
	for _, call := range calls {
		call(r)
		images = append(images, diskImage{d.crash(rng), r.progress, "after a call"})
	}
	d.setFault(nil)
	r.progress.check(t, r.s)
	for _, image := range images {
		image.check(t, at)
	}
	return steps > at
}

func (image *diskImage) check(t *testing.T, failedStep int) {
	defer func() {
		if t.Failed() {
			t.Logf("step %d failed, and the power was cut %s", failedStep, image.when)
		}
	}()
	s := openMem(t, image.disk)
	image.progress.check(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	// A day later nothing may be left, not even of an upload whose ID no client has learned.
	later, err := Open("mem", func() time.Time { return time.Now().Add(2 * blob.MultipartIdleLimit) }, Options{disk: image.disk})
	if err != nil {
		t.Fatal(err)
	}
	wantStagedFiles(t, image.disk, 0)
	if err := later.Close(); err != nil {
		t.Fatal(err)
	}
}

// interruptCompletion leaves the object published, and the files of its upload in place.
func interruptCompletion(t *testing.T, d *memDisk, s *Store) blobtest.Upload {
	t.Helper()
	u := blobtest.StartUpload(t, s, uploadKey, smallUpload)
	u.MustPut(t, s, 1)
	d.setFault(func(op, _ string) faultKind {
		if op == "remove" {
			return faultBefore
		}
		return faultNone
	})
	_, err := u.Complete(s)
	wantErrorKind(t, err, queue.KindOutcomeUnknown)
	d.setFault(nil)
	wantStagedFiles(t, d, 2)
	return u
}

func TestPartCannotReachAPublishedObject(t *testing.T) {
	d := newMemDisk()
	s := openMem(t, d)
	u := interruptCompletion(t, d, s)
	d.edit(t, manifestSuffix, func(b []byte) []byte {
		b[partEntryAt(1)] ^= 1
		return b
	})
	wantErrorKind(t, u.PutFrom(s, 1, bytes.NewReader(make([]byte, smallUpload))), queue.KindNotFound)
	u.MustComplete(t, s)
	wantStagedFiles(t, d, 0)
}

func TestOpenFinishesAnInterruptedCompletion(t *testing.T) {
	d := newMemDisk()
	u := interruptCompletion(t, d, openMem(t, d))
	d = d.crash(seed.Rand(t))
	s := openMem(t, d)
	wantStagedFiles(t, d, 0)
	u.MustComplete(t, s)
}

func TestDamagedManifest(t *testing.T) {
	for name, c := range map[string]struct {
		at   int64
		want queue.Kind
	}{"header": {8, queue.KindNotFound}, "entry": {partEntryAt(1) + 8, queue.KindCorrupt}} {
		t.Run(name, func(t *testing.T) {
			d := newMemDisk()
			s := openMem(t, d)
			u := blobtest.StartUpload(t, s, uploadKey, smallUpload)
			u.MustPut(t, s, 1)
			d.edit(t, manifestSuffix, func(b []byte) []byte {
				b[c.at] ^= 1
				return b
			})
			_, err := u.Complete(s)
			wantErrorKind(t, err, c.want)
			if c.want == queue.KindCorrupt { // only the part is lost
				u.MustPut(t, s, 1)
				u.MustComplete(t, s)
			}
			if err := s.AbortMultipart(t.Context(), u.Multipart); err != nil {
				t.Fatal(err)
			}
			wantStagedFiles(t, d, 0)
		})
	}
}

// countingDisk counts the bytes that are read, and the files that are open.
type countingDisk struct {
	disk
	read, open atomic.Int64
}

type countedFile struct {
	file
	d *countingDisk
}

func (d *countingDisk) Open(name string, create bool) (file, error) {
	f, err := d.disk.Open(name, create)
	if err != nil {
		return nil, err
	}
	d.open.Add(1)
	return countedFile{f, d}, nil
}

func (f countedFile) ReadAt(p []byte, off int64) (int, error) {
	n, err := f.file.ReadAt(p, off)
	f.d.read.Add(int64(n))
	return n, err
}

func (f countedFile) Close() error {
	f.d.open.Add(-1)
	return f.file.Close()
}

func TestCompletionYieldsAnObjectFileWithoutCopying(t *testing.T) {
	dir := t.TempDir()
	d := &countingDisk{disk: osDisk{dir}}
	s := openStore(t, dir, Options{disk: d})
	u := blobtest.StartUpload(t, s, uploadKey, 100_000)
	u.MustPut(t, s, 1)
	read, written := d.read.Load(), s.Stats().BytesWritten
	info, err := u.Complete(s)
	if err != nil {
		t.Fatal(err)
	}
	footer := encodeFooter(info)
	// The manifest is read once to verify the parts, and once before it is removed.
	if r, w := d.read.Load()-read, s.Stats().BytesWritten-written; r != 2*partEntryAt(2) || w != int64(len(footer)) {
		t.Errorf("the completion read %d bytes and wrote %d, want only the manifest and the footer", r, w)
	}
	if got, err := os.ReadFile(File(dir, uploadKey)); err != nil || !bytes.Equal(got, slices.Concat(u.Data, footer)) {
		t.Errorf("the file has %d bytes that are not the object and its footer: %v", len(got), err)
	}
}

// An open file keeps its space, and Windows does not remove it.
func TestStalledAttemptKeepsNoFileOfAnEndedUploadOpen(t *testing.T) {
	for name, end := range map[string]func(*Store, blobtest.Upload) error{
		"aborted": func(s *Store, u blobtest.Upload) error { return s.AbortMultipart(t.Context(), u.Multipart) },
		"completed": func(s *Store, u blobtest.Upload) error {
			putErr := u.Put(s, 1)
			_, err := u.Complete(s)
			return errors.Join(putErr, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			d := &countingDisk{disk: newMemDisk()}
			s := openStore(t, "mem", Options{disk: d})
			u := blobtest.StartUpload(t, s, uploadKey, smallUpload)
			resume := u.Stall(t, s, 1, false)
			if err := end(s, u); err != nil || d.open.Load() != 0 {
				t.Fatalf("got %v, and %d open files", err, d.open.Load())
			}
			wantErrorKind(t, resume(), queue.KindNotFound)
			if d.open.Load() != 0 || len(s.uploads.inUse) != 0 {
				t.Errorf("%d files are open, and %d uploads are in memory", d.open.Load(), len(s.uploads.inUse))
			}
		})
	}
}

func TestRefusedPartIsReadToItsEnd(t *testing.T) {
	s := openMem(t, newMemDisk())
	u := blobtest.StartUpload(t, s, uploadKey, smallUpload)
	u.MustPut(t, s, 1)
	for _, want := range []queue.Kind{queue.KindExists, queue.KindNotFound} {
		body := bytes.NewReader(u.Data)
		wantErrorKind(t, u.PutFrom(s, 1, body), want)
		if body.Len() > 0 {
			t.Errorf("%s: %d bytes were not read", want, body.Len())
		}
		u.MustComplete(t, s)
	}
}

func TestUploadIsRemovedADayAfterItsLastPart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		d := newMemDisk()
		s := openMem(t, d)
		idle, active := blobtest.StartUpload(t, s, "uploads/t/idle", 1), blobtest.StartUpload(t, s, uploadKey, 1)
		pass := func(duration time.Duration, files int) {
			t.Helper()
			time.Sleep(duration)
			synctest.Wait()
			wantStagedFiles(t, d, files)
		}
		pass(blob.MultipartIdleLimit, 4)
		active.MustPut(t, s, 1)
		pass(uploadSweepInterval, 2)
		wantErrorKind(t, idle.Put(s, 1), queue.KindNotFound)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = openMem(t, d)
		pass(blob.MultipartIdleLimit-uploadSweepInterval, 2)
		pass(uploadSweepInterval, 0)
		pass(uploadSweepInterval, 0)
		if s.uploads.timer != nil {
			t.Error("a store without uploads has a timer")
		}
	})
}

func TestAbortWorksOnAFullDiskAndDuringAHold(t *testing.T) {
	d := newMemDisk()
	s := openMem(t, d)
	u := blobtest.StartUpload(t, s, uploadKey, smallUpload)
	release, err := s.Hold(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	d.full = true
	wantErrorKind(t, u.Put(s, 1), queue.KindFull)
	_, err = s.StartMultipart(t.Context(), "uploads/t/b", 1, "")
	wantErrorKind(t, err, queue.KindFull)
	if err := errors.Join(s.AbortMultipart(t.Context(), u.Multipart), s.Ready()); err != nil {
		t.Fatal(err)
	}
	wantStagedFiles(t, d, 0)
}

func TestBackupHasOnlyCompletedUploads(t *testing.T) {
	s := openMem(t, newMemDisk())
	done, unfinished := blobtest.StartUpload(t, s, uploadKey, 1), blobtest.StartUpload(t, s, "uploads/t/b", 1)
	release, err := s.Hold(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	unfinished.MustPut(t, s, 1)
	done.MustPut(t, s, 1)
	done.MustComplete(t, s)
	listing, err := s.Files()
	if _, name := fileOf(uploadKey); err != nil || len(listing.files) != 1 || listing.files[0].name != name {
		t.Errorf("got %+v, %v, want only %s", listing.files, err, name)
	}
}

func TestReadOnlyStoreLeavesUploadsAlone(t *testing.T) {
	dir := t.TempDir()
	s := openStore(t, dir, Options{})
	u := blobtest.StartUpload(t, s, uploadKey, 1)
	u.MustPut(t, s, 1)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = openStore(t, dir, Options{ReadOnly: true})
	_, startErr := s.StartMultipart(t.Context(), "uploads/t/b", 1, "")
	_, completeErr := u.Complete(s)
	for _, err := range []error{startErr, u.Put(s, 1), completeErr, s.AbortMultipart(t.Context(), u.Multipart)} {
		wantErrorKind(t, err, queue.KindUnavailable)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	u.MustComplete(t, openStore(t, dir, Options{}))
}

func TestCallsForAnotherUploadChangeNothing(t *testing.T) {
	s := openStore(t, t.TempDir(), Options{})
	u := blobtest.StartUpload(t, s, uploadKey, 2)
	u.MustPut(t, s, 1)
	for _, up := range []blob.Multipart{
		{Key: "uploads/t/b", ID: u.ID, Size: 2},
		{Key: uploadKey, ID: u.ID, Size: 1},
		{Key: uploadKey, ID: "../" + partsDir + "/" + u.ID, Size: 2},
		{Key: uploadKey, Size: 2},
	} {
		other := blobtest.Upload{Multipart: up, Data: u.Data[:up.Size]}
		wantErrorKind(t, other.Put(s, 1), queue.KindNotFound)
		_, err := other.Complete(s)
		wantErrorKind(t, err, queue.KindNotFound)
		if err := s.AbortMultipart(t.Context(), up); err != nil {
			t.Fatal(err)
		}
	}
	u.MustComplete(t, s)
}

func TestUploadOfAPlainFileHasNoFooter(t *testing.T) {
	const key = blob.PrefixFiles + "t/a" + plainSuffix
	dir := t.TempDir()
	s := openStore(t, dir, Options{})
	u := blobtest.StartUpload(t, s, key, 10)
	u.MustPut(t, s, 1)
	for range 2 {
		if _, err := u.Complete(s); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(filepath.Join(dir, key)); err != nil || !bytes.Equal(got, u.Data) {
		t.Errorf("got %x, %v, want %x", got, err, u.Data)
	}
}

// sampleManifest has two parts, of which the second is stored.
func sampleManifest() []byte {
	b := encodeManifest(blob.Multipart{Key: "uploads/a", Size: blob.PartBytes + 1}, 1_800_000_000_000)
	copy(b[partEntryAt(2):], encodePartEntry(2, 0xdeadbeef, 1_800_000_000_123))
	return b
}

func TestManifestFormatIsPinned(t *testing.T) {
	want := "53504c574d505531" + "0100800000000000" + "00505c18a3010000" + "0900000000000000" + "75706c6f6164732f61" +
		strings.Repeat("00", 467) + "29522220" + strings.Repeat("00", 16) + "7b505c18a3010000" + "efbeadde" + "7d06417b"
	if got := fmt.Sprintf("%x", sampleManifest()); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// Zeros must not pass as the entry of any part.
func TestNewManifestHasNoParts(t *testing.T) {
	m, ok := decodeManifest(encodeManifest(blob.Multipart{Key: strings.Repeat("k", blob.MaxKeyBytes), Size: queue.MaxUploadBytes}, 1))
	if !ok || len(m.sums) > 0 {
		t.Errorf("got %+v, %t", m, ok)
	}
}

func FuzzManifest(f *testing.F) {
	f.Add(sampleManifest())
	f.Add(sampleManifest()[:manifestHeader])
	f.Add(make([]byte, partEntryAt(2)))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, ok := decodeManifest(b)
		if up := (blob.Multipart{Key: m.key, Size: m.size}); ok && (up.Validate() != nil || len(encodeManifest(up, 0)) != len(b)) {
			t.Fatalf("%x decodes to %+v", b, m)
		}
	})
}
