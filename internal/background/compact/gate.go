package compact

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// This file postpones the work that the deletion gate refuses. All other work goes on, and none becomes overdue.

const (
	// postponeDelay is how long refused work waits for its next attempt.
	postponeDelay = time.Hour
	// postponedPrefix starts the ID of a garbage record whose objects have no owners, and only wait for the gate.
	postponedPrefix = "gate-"
)

func isRefused(err error) bool { return errors.Is(err, bucketowner.ErrGateClosed) }

// postponeDeletion writes garbage records for objects that have no owners.
func (s *Service) postponeDeletion(ctx context.Context, keys []string) error {
	for chunk := range slices.Chunk(keys, maxRuns) {
		g := &record.Garbage{ID: postponedPrefix + s.IDs.ID(), Due: s.Clock.Millis().Add(postponeDelay), Runs: wholeObjects(chunk)}
		if _, err := s.Meta.Apply(ctx, meta.Put{Record: g, Version: meta.NewVersion(s.IDs)}); err != nil {
			return err
		}
	}
	return nil
}

// wholeObjects returns the runs that release the objects entirely.
func wholeObjects(keys []string) []record.Run {
	runs := make([]record.Run, len(keys))
	for i, key := range keys {
		runs[i] = record.Run{Object: key, Count: 1, Total: 1}
	}
	return runs
}

// postponeAgain moves the postponed records among garbage to a later time while the gate is closed, and returns the other
// records. Collecting them would have the same result, but cost a query for each object in every hour.
func (s *Service) postponeAgain(ctx context.Context, garbage []garbageItem) (rest []garbageItem, _ error) {
	for _, g := range garbage {
		open := true
		var err error
		if strings.HasPrefix(g.ID, postponedPrefix) {
			open, err = s.Gate.IsOpen(ctx)
		}
		if err != nil {
			return nil, err
		}
		if open {
			rest = append(rest, g)
			continue
		}
		later := *g.Garbage
		later.Due = max(s.Clock.Millis().Add(postponeDelay), g.Due+1)
		err = s.transact(ctx, []meta.Op{
			meta.Delete{Key: g.Key(), If: meta.At(g.version), Kind: g.Kind()},
			meta.Put{Record: &later, Version: meta.NewVersion(s.IDs)},
		})
		if err != nil {
			return nil, err
		}
	}
	return rest, nil
}

// postponeExport replaces w by a later work record. The checkpoint stays as it is stored, so the export continues from there.
func (s *Service) postponeExport(ctx context.Context, w *record.Work) error {
	// All records of a segment that are postponed within one period get the same key, so that they do not pile up. The extra
	// millisecond avoids a full minute (see fullMinute).
	due := s.horizon(s.Clock.Millis().Add(postponeDelay))
	due -= due % postponePeriod
	next := &record.Work{Due: max(due+1, w.Due+1), Segment: w.Segment, Topic: w.Topic}
	_, err := s.Meta.Apply(ctx, meta.Put{Record: next, Version: meta.NewVersion(s.IDs)})
	return err
}

// postponePeriod is the unit to which the due times of postponed exports are rounded down.
const postponePeriod = 30 * fullMinute
