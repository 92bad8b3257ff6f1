package diskspace

import (
	"os"
	"sync"
	"time"
)

const (
	// shortageTail is long enough for the compactor and then the stores to free all that a purge has dropped.
	shortageTail = 2 * time.Minute
	// markEvery limits the writes to the marker.
	markEvery = 10 * time.Second
)

// shortage remembers when the volume was last short of space.
type shortage struct {
	mu sync.Mutex
	// at is zero once shortageTail has passed.
	at time.Time
}

// RecentlyShort reports whether space must be freed without the usual delays: while the volume is Short, and for a while
// afterwards. Otherwise the first freed bytes would end the shortage, and the rest would stay for an hour.
func (v *Volume) RecentlyShort() bool {
	if v == nil {
		return false
	}
	short, s := v.Short(), &v.shortage
	s.mu.Lock()
	defer s.mu.Unlock()
	switch age := time.Since(s.at).Abs(); {
	case short && age >= markEvery:
		s.at = time.Now()
		s.save(v.options.Marker)
	case !s.at.IsZero() && age >= shortageTail:
		s.at = time.Time{}
		s.save(v.options.Marker)
	}
	return !s.at.IsZero()
}

// load continues the shortage of an earlier process, however long ago that stopped.
func (s *shortage) load(marker string) {
	if _, err := os.Stat(marker); err == nil {
		s.at = time.Now()
	}
}

// save ignores errors, because they only change how soon space returns after a restart. An empty file takes no block.
func (s *shortage) save(marker string) {
	switch {
	case marker == "":
	case s.at.IsZero():
		_ = os.Remove(marker)
	default:
		_ = os.WriteFile(marker, nil, 0o600)
	}
}
