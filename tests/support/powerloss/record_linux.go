package powerloss

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"

	"golang.org/x/sys/unix"
)

const sectorBytes = 512

// state is the content of a file or directory at one time. It is immutable.
type state struct {
	size    int64
	sectors map[int64]string // by offset, without those that have only zeros
	entries map[string]int   // indexes of inodes
}

type inode struct {
	isDir           bool
	durable, latest state
}

// disk tracks a directory tree, whose root is inode 0.
type disk struct {
	root   string
	inodes []inode
	// files stay open, so that the file system cannot reuse their inode numbers.
	files    []trackedFile
	progress atomic.Int64
	cuts     []Cut
	buf      [128 * sectorBytes]byte
}

type trackedFile struct {
	*os.File
	info  os.FileInfo
	inode int
}

// Workload writes under dir. It counts its acknowledged operations in progress.
type Workload func(dir string, progress *atomic.Int64)

// Record runs a workload in an empty directory. It returns a cut before each sync, and one at the end.
func (s *Simulator) Record(workload Workload) []Cut {
	return s.RecordAfterKill(Cut{inodes: []inode{{isDir: true}}}, workload)
}

// RecordAfterKill is Record for a process that starts after another was killed at a cut. It sees all changes of its
// predecessor, but a power failure can still undo the unsynced ones.
func (s *Simulator) RecordAfterKill(killed Cut, workload Workload) []Cut {
	d := &disk{root: s.t.TempDir(), inodes: slices.Clone(killed.inodes)}
	d.progress.Store(killed.Progress)
	paths, err := killed.writeImage(d.root, nil)
	s.must(err)
	for index, path := range paths {
		_, err := d.track(path, index)
		s.must(err)
	}
	s.setDisk(d)
	defer s.setDisk(nil) // the workload may fail the test
	workload(d.root, &d.progress)
	s.setDisk(nil)
	s.must(d.cut("at the end"))
	for _, f := range d.files {
		s.must(f.Close())
	}
	s.must(os.RemoveAll(d.root))
	if killed.name != "" {
		for i := range d.cuts {
			d.cuts[i].name += ", after a kill " + killed.name
		}
	}
	return d.cuts
}

func (s *Simulator) setDisk(d *disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.disk = d
}

func (s *Simulator) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// sync records a cut, and then makes the descriptor's file durable.
func (d *disk) sync(fd int) error {
	link := fmt.Sprint("/proc/self/fd/", fd)
	path, linkErr := os.Readlink(link)
	info, statErr := os.Stat(link)
	if err := errors.Join(linkErr, statErr, d.cut(fmt.Sprintf("before sync %d (%s)", len(d.cuts), filepath.Base(path)))); err != nil {
		return err
	}
	if f, ok := d.find(info); ok {
		d.inodes[f.inode].durable = d.inodes[f.inode].latest
	}
	return nil
}

// cut need not stop other goroutines: nothing becomes durable meanwhile, so any part of their writes is a valid outcome.
func (d *disk) cut(name string) error {
	_, err := d.scan(d.root)
	d.cuts = append(d.cuts, Cut{Progress: d.progress.Load(), name: name, inodes: slices.Clone(d.inodes)})
	return err
}

func (d *disk) find(info os.FileInfo) (trackedFile, bool) {
	for _, f := range d.files {
		if os.SameFile(f.info, info) {
			return f, true
		}
	}
	return trackedFile{}, false
}

// track returns the file at path. If it is not tracked yet, it becomes the inode with the given index.
func (d *disk) track(path string, index int) (trackedFile, error) {
	f, err := os.Open(path)
	if err != nil {
		return trackedFile{}, err
	}
	info, err := f.Stat()
	if known, ok := d.find(info); ok || err != nil {
		return known, errors.Join(err, f.Close())
	}
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // readahead would make preallocated space count as data
	tracked := trackedFile{f, info, index}
	d.files = append(d.files, tracked)
	return tracked, nil
}

// scan updates the latest state of everything under path, and returns the index of its inode.
func (d *disk) scan(path string) (int, error) {
	f, err := d.track(path, len(d.inodes))
	if err != nil {
		return 0, err
	}
	if f.inode == len(d.inodes) {
		d.inodes = append(d.inodes, inode{isDir: f.info.IsDir()})
	}
	var latest state
	if f.info.IsDir() {
		latest, err = d.scanDir(path)
	} else {
		latest, err = d.scanFile(f)
	}
	d.inodes[f.inode].latest = latest
	return f.inode, err
}

func (d *disk) scanDir(path string) (state, error) {
	s := state{entries: map[string]int{}}
	entries, err := os.ReadDir(path)
	for _, e := range entries {
		if index, err := d.scan(filepath.Join(path, e.Name())); err == nil {
			s.entries[e.Name()] = index
		} else if !errors.Is(err, os.ErrNotExist) {
			return s, err
		}
	}
	return s, err
}

func (d *disk) scanFile(f trackedFile) (s state, err error) {
	previous, zeros := d.inodes[f.inode].latest.sectors, string(make([]byte, sectorBytes))
	s.sectors = make(map[int64]string, len(previous))
	s.size, err = f.Seek(0, io.SeekEnd)
	for at, end := int64(0), int64(0); at < s.size && err == nil; {
		if at >= end {
			if at, err = f.Seek(at, unix.SEEK_DATA); err == nil {
				end, err = f.Seek(at, unix.SEEK_HOLE)
			}
			continue
		}
		var n int
		n, err = f.ReadAt(d.buf[:min(int64(len(d.buf)), end-at)], at)
		for sector := range slices.Chunk(d.buf[:n], sectorBytes) {
			switch string(sector) {
			case zeros[:len(sector)]:
			case previous[at]:
				s.sectors[at] = previous[at] // cuts share unchanged sectors
			default:
				s.sectors[at] = string(sector)
			}
			at += sectorBytes
		}
	}
	if errors.Is(err, io.EOF) || errors.Is(err, unix.ENXIO) { // no more data
		err = nil
	}
	return s, err
}
