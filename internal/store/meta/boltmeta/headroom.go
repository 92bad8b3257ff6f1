package boltmeta

import (
	"errors"
	"os"
)

// bbolt writes changed pages to new places, so even a deletion needs space. The file therefore has headroom: allocated
// disk blocks after its last page, which no other program can take.

// growthStep is how much more than the headroom is allocated, so that few commits have to allocate.
const growthStep = 256 << 10

// headroom returns the headroom for pages that end at the given offset. The last term is twice the longest free list.
func headroom(end int64) int64 { return min(1<<20+end/8, 8<<20) + end/256 }

// keepHeadroom allocates space for the changes and the headroom. It returns an error if that fails and the changes would
// leave less than half of the headroom. No commit may be in progress.
func (s *Store) keepHeadroom(end int64, changes []change) error {
	needed := end
	for _, c := range changes {
		needed += 2 * int64(len(c.value)) // pages may be half full
	}
	if s.opts.Disk == nil || s.allocatedTo >= needed+headroom(end) {
		return nil
	}
	if err := s.allocateRange(end, needed+headroom(end)+growthStep); err != nil {
		return s.allocateRange(end, needed+headroom(end)/2)
	}
	return nil
}

func (s *Store) allocateRange(from, to int64) error {
	from = max(from, s.allocatedTo)
	if from >= to {
		return nil
	}
	f, err := s.openAgain()
	if err != nil {
		return err
	}
	if err := errors.Join(allocate(f, from, to-from), f.Close()); err != nil {
		return err
	}
	s.allocatedTo = to
	return nil
}

// reserveForWAL allocates space for this checkpoint and the next, and reports whether that has succeeded. It stays clear
// of the volume's reserve.
func (s *Store) reserveForWAL(end int64) bool {
	const size = 2 * reserveBytes
	if u := s.opts.Disk.Usage(); u.Total > 0 && u.Free-u.Reserve < 2*size {
		return false
	}
	if err := reserve(s.path, end, size); err != nil {
		return false
	}
	s.allocatedTo = max(s.allocatedTo, end+size)
	return true
}

func writeZeros(f *os.File, from, n int64) error {
	_, err := f.WriteAt(make([]byte, n), from)
	return err
}
