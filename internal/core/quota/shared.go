package quota

import (
	"context"
	"encoding/json"
	"time"

	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Hundreds of new processes that each measured a large backlog would use up the read capacity of its partition keys, and none
// of them would finish. With Deps.Share, a process publishes a measurement that was expensive. The others use it, and the first
// one to find it outdated takes the next measurement for all.
//
// The records are only a cache. They expire by themselves, and a write that is lost or late causes another measurement.

const (
	// minSharedRecords is the number of records from which a measurement is worth the writes that share it.
	minSharedRecords = 64
	sharedLifetime   = time.Hour
	// renewalPoll is how long an outdated measurement is used while another process takes the next one.
	renewalPoll = 100 * time.Millisecond
	// The tokens of the attempt records that hold a sharedUsage and a delayedScan. Only the measuring process reads the scan,
	// which is much larger.
	usageToken = "backlog"
	scanToken  = "backlog-scan"
)

// sharedUsage is a published measurement.
type sharedUsage struct {
	Usage
	// Renewal is when a process began to take the next one, or 0.
	Renewal queue.Millis `json:"renewal,omitempty"`
}

// measureShared returns the published measurement, or takes the next one.
func (s *Service) measureShared(ctx context.Context, m *catalog.Map, state *topicState) (Usage, error) {
	var shared sharedUsage
	version, err := s.load(ctx, m, usageToken, &shared)
	if err != nil {
		return Usage{}, err
	}
	if version != 0 {
		// If this process already has that measurement, its own sends have since reached the limit, so it needs a new one.
		last, now := state.last.Load(), s.Clock()
		if shared.isRecent(now) && (last == nil || !last.At.Equal(shared.At)) {
			return shared.Usage, nil
		}
		if !s.beginRenewal(ctx, m, shared, version) {
			shared.At = now.Add(renewalPoll - maxAge)
			return shared.Usage, nil
		}
		if err := s.adoptScan(ctx, m, state); err != nil {
			return Usage{}, err
		}
	}
	began := s.Clock()
	usage, err := s.measure(ctx, m, state)
	switch {
	case err != nil:
	case usage.records >= minSharedRecords:
		usage.At = began.Add(-renewalPoll) // so that the next one has reached all processes after maxAge
		if state.delayed.unpublished {
			state.delayed.unpublished = s.store(ctx, m, scanToken, state.delayed, meta.Any()) != nil
		}
		_ = s.store(ctx, m, usageToken, usage, meta.Any())
	case version != 0:
		_ = s.store(ctx, m, usageToken, nil, meta.Any()) // the produce function has no permission to delete it
	}
	return usage, err
}

// beginRenewal keeps the other processes from measuring for maxAge. It returns false if one of them has done so first.
func (s *Service) beginRenewal(ctx context.Context, m *catalog.Map, shared sharedUsage, version meta.Version) bool {
	now := s.Clock.Millis()
	if now.Sub(shared.Renewal).Abs() < maxAge {
		return false
	}
	shared.Renewal = now
	_, lost := meta.AsConditionFailed(s.store(ctx, m, usageToken, shared, meta.At(version)))
	return !lost
}

// adoptScan continues the scan of the delayed index where the last measurement has left it.
func (s *Service) adoptScan(ctx context.Context, m *catalog.Map, state *topicState) error {
	if !m.Topic.EverDelayed() {
		return nil
	}
	scan := delayedScan{stored: state.delayed.stored}
	version, err := s.load(ctx, m, scanToken, &scan)
	if version != 0 {
		state.delayed = scan
	}
	return err
}

// load decodes a published value. The version is 0 if there is none, or if it has expired or is unreadable.
func (s *Service) load(ctx context.Context, m *catalog.Map, token string, value any) (meta.Version, error) {
	rec, version, err := meta.Fetch[*record.Attempt](ctx, s.Meta, record.AttemptKey(m.ID(), token))
	if err != nil && !queue.Is(err, queue.KindNotFound) && !queue.Is(err, queue.KindCorrupt) {
		return 0, err
	}
	if err == nil && rec.Expires > s.Clock.Millis() && json.Unmarshal(rec.Response, value) == nil {
		return version, nil
	}
	return 0, nil
}

// store publishes a value, or withdraws the published one if value is nil.
func (s *Service) store(ctx context.Context, m *catalog.Map, token string, value any, cond meta.Condition) (err error) {
	now := s.Clock.Millis()
	rec := &record.Attempt{Topic: m.ID(), Token: token, Created: now, Expires: now.Add(sharedLifetime)}
	if value != nil {
		if rec.Response, err = json.Marshal(value); err != nil {
			return err
		}
	}
	_, err = s.Meta.Apply(ctx, meta.Put{Record: rec, If: cond, Version: meta.NewVersion(s.IDs)})
	return err
}
