package fileblob

import (
	"context"
	"errors"
	"io/fs"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// This file manages the files and locks of multipart uploads, and removes the abandoned ones. multipart.go has the calls.
//
// An upload has two files in parts/. Each part is written at its offset into the data file, and is entered in the manifest
// once it is synced. Completion appends the footer and links the data file to the object's name. The files are the only
// state that outlasts a call.

const (
	dataSuffix     = ".data"
	manifestSuffix = ".manifest"
	// uploadSweepInterval is the time between two sweeps. There is no timer while there is no upload.
	uploadSweepInterval = time.Hour
)

// errNoUpload means that a manifest is missing or invalid.
var errNoUpload = errors.New("the upload has no manifest")

// stagingArea is the folder of multipart uploads.
type stagingArea struct {
	s *Store

	mu      sync.Mutex // guards the fields below, and stagedUpload.users
	inUse   map[string]*stagedUpload
	timer   *time.Timer // not nil while a sweep is scheduled
	stopped bool
}

// stagedUpload coordinates the concurrent calls for one upload. No lock is held while a call waits for its client.
type stagedUpload struct {
	s     *Store
	id    string
	users int
	// mu is held exclusively to start, complete or remove the upload, and shared together with the lock of a part.
	mu    sync.RWMutex
	parts [maxParts]stagedPart
}

type stagedPart struct {
	mu sync.Mutex // guards writer, the part's range of the data file, and its entry in the manifest
	// writer is the only attempt that may write to the part's range, or nil.
	writer *partWriter
}

func newStagingArea(s *Store) *stagingArea {
	return &stagingArea{s: s, inUse: map[string]*stagedUpload{}}
}

// acquire returns the locks of an upload, whether or not it exists. The caller must call release.
func (a *stagingArea) acquire(id string) (u *stagedUpload, release func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	u = a.inUse[id]
	if u == nil {
		u = &stagedUpload{s: a.s, id: id}
		a.inUse[id] = u
	}
	u.users++
	return u, func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		u.users--
		if u.users == 0 {
			delete(a.inUse, id)
		}
	}
}

func (u *stagedUpload) lockPart(number int) (p *stagedPart, unlock func()) {
	p = &u.parts[number-1]
	u.mu.RLock()
	p.mu.Lock()
	return p, func() {
		p.mu.Unlock()
		u.mu.RUnlock()
	}
}

// fence stops the attempt that is writing the part, if there is one.
func (p *stagedPart) fence() {
	if p.writer != nil {
		_ = p.writer.f.Close() // a part that is stored has been synced
		p.writer = nil
	}
}

func (u *stagedUpload) dataName() string     { return partsDir + "/" + u.id + dataSuffix }
func (u *stagedUpload) manifestName() string { return partsDir + "/" + u.id + manifestSuffix }

// create makes the files of a new upload durable. The caller must hold mu exclusively.
func (u *stagedUpload) create(up blob.Multipart) error {
	s := u.s
	// Open does not make the folder, so that a store that lacks it also opens on a full disk.
	if err := s.disk.Mkdir(partsDir); err != nil {
		return err
	}
	data, err := s.disk.Open(u.dataName(), true)
	if err != nil {
		return err
	}
	if err := data.Close(); err != nil {
		return err
	}
	if err := u.writeManifest(true, encodeManifest(up, s.clock.Millis()), 0); err != nil {
		return err
	}
	if err := s.syncDir(partsDir); err != nil {
		return err
	}
	return s.syncDir(".")
}

// writeManifest writes b at an offset of the manifest, and syncs it.
func (u *stagedUpload) writeManifest(create bool, b []byte, at int64) error {
	f, err := u.s.disk.Open(u.manifestName(), create)
	if err != nil {
		return err
	}
	n, err := f.WriteAt(b, at)
	u.s.written.Add(int64(n))
	if err == nil {
		err = u.s.sync(f)
	}
	return errors.Join(err, f.Close())
}

// readManifest returns errNoUpload or the error of the disk if it fails.
func (u *stagedUpload) readManifest() (manifest, error) {
	if !queue.ValidID(u.id) { // it could name a file outside the folder
		return manifest{}, errNoUpload
	}
	f, err := u.s.disk.Open(u.manifestName(), false)
	if errors.Is(err, fs.ErrNotExist) {
		return manifest{}, errNoUpload
	}
	if err != nil {
		return manifest{}, err
	}
	defer f.Close() //nolint:errcheck // only read
	b := make([]byte, partEntryAt(maxParts+1))
	n, err := f.ReadAt(b, 0)
	if err != nil && !isShortRead(err) {
		return manifest{}, err
	}
	m, ok := decodeManifest(b[:n])
	if !ok {
		return manifest{}, errNoUpload
	}
	return m, nil
}

// remove durably removes the upload's files, which needs no free space. The caller must hold mu exclusively.
func (u *stagedUpload) remove() error {
	if !queue.ValidID(u.id) {
		return nil
	}
	// A stalled attempt would otherwise keep the data file open, which holds its space, and on Windows its name.
	for i := range u.parts {
		u.parts[i].fence()
	}
	if err := u.s.disk.Remove(u.manifestName()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// Windows refuses this while the completed object is being read. A sweep then removes the name.
	_ = u.s.disk.Remove(u.dataName())
	if err := u.s.syncDir(partsDir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// scheduleSweep ensures that a sweep will run.
func (a *stagingArea) scheduleSweep() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.timer == nil && !a.stopped {
		a.timer = time.AfterFunc(uploadSweepInterval, a.sweep)
	}
}

func (a *stagingArea) stop() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.stopped = true
	if a.timer != nil {
		a.timer.Stop()
	}
}

// sweep removes abandoned uploads, and what an interrupted start, completion or abort has left. It schedules the next
// sweep unless the folder was empty.
func (a *stagingArea) sweep() {
	const op = "remove abandoned uploads"
	done, err := a.s.begin(context.Background(), op, "")
	if err != nil {
		return
	}
	defer done()
	a.mu.Lock()
	a.timer = nil
	a.mu.Unlock()
	names, err := a.s.disk.ReadDir(partsDir)
	if a.s.opts.ReadOnly || errors.Is(err, fs.ErrNotExist) {
		return
	}
	ids := map[string]bool{}
	for _, name := range names {
		if id := strings.TrimSuffix(name, path.Ext(name)); queue.ValidID(id) {
			ids[id] = true
		}
	}
	for id := range ids {
		err = errors.Join(err, a.removeIfObsolete(id))
	}
	if err != nil {
		a.s.opts.Logger.Warn("abandoned uploads were not removed; will retry", "error", ioError(op, partsDir, err))
	}
	if err != nil || len(ids) > 0 {
		a.scheduleSweep()
	}
}

func (a *stagingArea) removeIfObsolete(id string) error {
	u, release := a.acquire(id)
	defer release()
	u.mu.Lock()
	defer u.mu.Unlock()
	m, err := u.readManifest()
	switch {
	case errors.Is(err, errNoUpload):
		return u.remove()
	case err != nil:
		return err
	case a.s.clock.Millis() > m.active.Add(blob.MultipartIdleLimit):
		return u.remove()
	}
	_, completed, err := a.s.findCompleted("remove completed upload", m.key)
	if err != nil || !completed {
		return err
	}
	return u.remove()
}
