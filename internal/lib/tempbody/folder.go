package tempbody

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync"
)

// Verdict says whose fault it is that a temporary file could not be written. The other SDKs decide alike, and share the test vectors
// in sdk/testdata/temporary-space.json.
type Verdict string

// The verdicts.
const (
	// NeverFits blames the file, which is too large for the folder.
	NeverFits Verdict = "never_fits"
	// Crowded blames the process's other temporary files, so a later attempt can succeed.
	Crowded Verdict = "crowded"
	// Unusable blames the folder, which is missing, not writable, or filled by other programs.
	Unusable Verdict = "unusable"
)

// minRoomDivisor makes a folder unusable if other programs leave less than this fraction of it.
const minRoomDivisor = 10

// FolderError reports that a temporary file could not be written.
type FolderError struct {
	// Dir is the temporary folder.
	Dir string
	// Verdict is "never_fits" if the file is too large for the folder, "crowded" if the process's other temporary files are in its
	// way, and otherwise "unusable".
	Verdict Verdict
	// Size is the least size of the file in bytes. Capacity and Free are those of the file system, or 0 if they are not the cause.
	Size, Capacity, Free int64
	Err                  error
}

// Error implements error.
func (e *FolderError) Error() string {
	folder := fmt.Sprintf("the temporary folder (%s) %s", variable, e.Dir)
	var space string
	if e.Capacity > 0 {
		space = fmt.Sprintf(" (%d of %d bytes are free)", e.Free, e.Capacity)
	}
	if e.Verdict == Unusable {
		return fmt.Sprintf("%s is unusable%s: %v", folder, space, e.Err)
	}
	return fmt.Sprintf("a file of at least %d bytes does not fit %s%s: %v", e.Size, folder, space, e.Err)
}

// Unwrap returns the cause.
func (e *FolderError) Unwrap() error { return e.Err }

// Diagnose explains why a file of size bytes could not be written to os.TempDir. The caller must have removed the partial file.
func Diagnose(err error, size int64) *FolderError {
	e := &FolderError{Dir: os.TempDir(), Verdict: Unusable, Size: size, Err: err}
	switch {
	case isTooLarge(err):
		e.Verdict = NeverFits
	case isFull(err):
		own := ownBytes() // before and after, so that a file that comes or goes meanwhile is not taken for another program's
		if e.Capacity, e.Free, err = measure(e.Dir); err == nil {
			e.Verdict = classify(size, e.Capacity, e.Free, max(own, ownBytes()))
		}
	}
	return e
}

// classify judges a lack of space. own is the size of the process's other temporary files.
func classify(size, capacity, free, own int64) Verdict {
	switch room := free + own; {
	case size > capacity:
		return NeverFits
	case size <= room:
		return Crowded
	case room < capacity/minRoomDivisor:
		return Unusable
	}
	return NeverFits
}

// IsAbout reports whether err comes from an operation on path or on a file below it, and not, for example, from the source of a copy.
func IsAbout(err error, path string) bool {
	if link, ok := errors.AsType[*os.LinkError](err); ok {
		return strings.HasPrefix(link.New, path)
	}
	file, ok := errors.AsType[*fs.PathError](err)
	return ok && strings.HasPrefix(file.Path, path)
}

// inUse has the *Reservation or *os.File of each temporary file of this process.
//
//checks:state all clients and commands of a process share its temporary folder
var inUse sync.Map

// Track counts a temporary file that has no Reservation as this process's own, until untrack is called.
func Track(f *os.File) (untrack func()) {
	inUse.Store(f, nil)
	return func() { inUse.Delete(f) }
}

// ownBytes ignores errors, because files are removed at any time.
func ownBytes() (total int64) {
	add := func(info fs.FileInfo, err error) {
		if err == nil && info.Mode().IsRegular() {
			total += info.Size()
		}
	}
	for key := range inUse.Range {
		switch key := key.(type) {
		case *os.File:
			add(key.Stat())
		case *Reservation:
			_ = filepath.Walk(key.Path, func(_ string, info fs.FileInfo, err error) error {
				add(info, err)
				return nil
			})
		}
	}
	return total
}
