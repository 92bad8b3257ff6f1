package redrive

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// Notify tells Serve and Run that there may be a redrive which they do not know of.
func (s *Service) Notify() {
	select {
	case s.notified <- struct{}{}:
	default:
	}
}

// Serve calls Run after each Notify, until ctx ends. In between it makes no store call.
func (s *Service) Serve(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.notified:
		}
		if err := s.Run(ctx); err != nil && ctx.Err() == nil {
			s.Logger.WarnContext(ctx, "redrive", "error", err)
		}
	}
}

// Run carries on all redrives, a step of each in turn, until they or ctx have ended. It leaves one to another process that is
// seen to work on it, and to the next run if its steps keep failing; those errors are joined.
func (s *Service) Run(ctx context.Context) error {
	jobs, errs := s.adopt(ctx, nil)
	for len(jobs) > 0 && ctx.Err() == nil {
		j := slices.MinFunc(jobs, func(a, b *job) int { return a.due.Compare(b.due) })
		if !s.await(ctx, j.due) {
			var err error
			jobs, err = s.adopt(ctx, jobs)
			errs = errors.Join(errs, err)
			continue
		}
		jobs = slices.DeleteFunc(jobs, func(other *job) bool { return other == j })
		more, err := j.advance(ctx)
		if more {
			jobs = append(jobs, j)
		} else if err != nil {
			errs = errors.Join(errs, fmt.Errorf("redrive %s: %w", j.request.ID, err))
		}
	}
	return errs
}

// await waits until a time, but no longer than a rate can ask for: clocks jump. It reports false if Notify came first.
func (s *Service) await(ctx context.Context, due time.Time) bool {
	select {
	case <-s.notified:
		return false
	default:
	}
	if wait := min(due.Sub(s.Clock()), time.Second); wait > 0 {
		select {
		case <-time.After(wait):
		case <-ctx.Done():
		}
	}
	return true
}

// adopt adds a job for each running redrive that has none.
func (s *Service) adopt(ctx context.Context, jobs []*job) ([]*job, error) {
	for request, err := range meta.Records[*record.RedriveRequest](ctx, s.Meta, record.RedriveRequests()) {
		if err != nil {
			return jobs, err
		}
		if !slices.ContainsFunc(jobs, func(j *job) bool { return *j.request == *request }) {
			jobs = append(jobs, &job{Service: s, request: request})
		}
	}
	return jobs, nil
}
