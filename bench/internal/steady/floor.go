package steady

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// The floor of a case is its steady state on a server that does no background work. The benchmark frees old bodies
// instead, in the cheapest way that the storage offers, and leaves the records that refer to them.

// freeEvery is the real interval at which the floor's bodies are freed.
const freeEvery = time.Second

// HasFloor reports whether freeing is the only background work that the bodies of a case need.
func (c *Case) HasFloor() bool { return !c.Queue && !c.merges }

// freeOldBodies frees the bodies that are older than lifetime, in real time, until ctx ends. It fails if it freed none.
func (s *server) freeOldBodies(ctx context.Context, lifetime time.Duration) error {
	free := s.truncatePacks
	if s.db != nil {
		free = s.db.DeleteBodies
	}
	var total int64
	for ctx.Err() == nil {
		freed, err := free(ctx, time.Now().Add(-lifetime))
		if err != nil && ctx.Err() == nil {
			return fmt.Errorf("free old bodies: %w", err)
		}
		total += freed
		time.Sleep(freeEvery)
	}
	if total == 0 {
		return errors.New("no body was freed")
	}
	return nil
}

// truncatePacks empties the packs that were last written before a time, and counts them. Removing them would free nothing,
// because the server keeps them open.
func (s *server) truncatePacks(_ context.Context, before time.Time) (count int64, _ error) {
	packs, err := filepath.Glob(filepath.Join(s.DataDir, "objects", "packs", "*"))
	if err != nil {
		return 0, err
	}
	for _, pack := range packs {
		info, err := os.Stat(pack)
		if err == nil && info.Size() > 0 && info.ModTime().Before(before) {
			err = os.Truncate(pack, 0)
			count++
		}
		if err != nil {
			return count, err
		}
	}
	return count, nil
}
