package compact

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// The sweeps, by the names of their progress records.
const (
	sweepUploads = "uploads"
	sweepOrphans = "orphans"
)

// Sweep removes what has no owner and no garbage record: uploads that were not submitted within Deps.UploadAge, and what
// crashed calls left: objects, payload records, and references to uploads. It continues where the last call stopped, ends
// when it is done or the time of ctx is about to run out, and starts over a quarter of UploadAge later. While nothing is
// due it costs one read.
func (s *Service) Sweep(ctx context.Context) (deleted int, err error) {
	have := make(map[string]*record.Progress)
	for p, err := range meta.Records[*record.Progress](ctx, s.Meta, meta.Range{PK: record.ProgressPK, Limit: lookLimit}) {
		if err != nil {
			return 0, err
		}
		have[p.Name] = p
	}
	n, err := s.sweep(ctx, sweepUploads, have, s.uploadStep)
	m, merr := s.sweep(ctx, sweepOrphans, have, s.orphanStep)
	return n + m, errors.Join(err, merr)
}

// sweep takes steps until one says that it was the last. A step moves After on; the next sweep begins with what the last
// one leaves there.
func (s *Service) sweep(ctx context.Context, name string, have map[string]*record.Progress, step func(context.Context, *record.Progress) (int, bool, error)) (deleted int, err error) {
	next := &record.Progress{Name: name}
	now := s.Clock.Millis()
	if p := have[name]; p != nil {
		if p.Again > now {
			return 0, nil
		}
		next.After = p.After
	}
	for s.goOn(ctx) {
		n, more, err := step(ctx, next)
		deleted += n
		if err != nil {
			return deleted, err
		}
		if !more {
			next.Again = now.Add(s.UploadAge / 4)
		}
		saved := *next
		if _, err := s.Meta.Apply(ctx, meta.Put{Record: &saved, Version: meta.NewVersion(s.IDs)}); err != nil || !more {
			return deleted, err
		}
	}
	return deleted, nil
}

// uploadWalk is how far the sweep for uploads is. It checks those that were written in [since, until), so each one once: an upload
// that has references by then is deleted when the last of them is released.
type uploadWalk struct {
	since, until queue.Millis
	after        string
}

func (w uploadWalk) String() string { return fmt.Sprintf("%d/%d/%s", w.since, w.until, w.after) }

// parseUploadWalk reads the result of String. Anything else, such as the key that earlier versions stored, starts from the beginning.
func parseUploadWalk(text string) uploadWalk {
	var w uploadWalk
	if _, err := fmt.Sscanf(text, "%d/%d/", &w.since, &w.until); err != nil {
		return uploadWalk{}
	}
	w.after = strings.SplitN(text, "/", 3)[2]
	return w
}

// uploadStep lists one page of uploads, and deletes those that have newly passed UploadAge without a reference.
func (s *Service) uploadStep(ctx context.Context, p *record.Progress) (int, bool, error) {
	w := parseUploadWalk(p.After)
	if w.after == "" {
		w.since, w.until = w.until, s.Clock.Millis().Add(-s.UploadAge)+1
	}
	page, err := s.Blob.List(ctx, blob.PrefixUploads, w.after, queue.MaxPageSize)
	if err != nil {
		return 0, false, err
	}
	w.after = page.Next()
	var due []object
	for _, info := range page.Objects {
		if at := queue.MillisOf(info.Modified); at < w.since || at >= w.until {
			continue
		}
		// Each takes a query, and a step has to be short.
		if due = append(due, object{key: info.Key}); len(due) == lookLimit {
			w.after = info.Key
			break
		}
	}
	p.After = w.String()
	n, err := s.discard(ctx, due)
	return n, w.after != "", err
}

// discard deletes those objects that have no references.
func (s *Service) discard(ctx context.Context, objects []object) (int, error) {
	var gone []object
	for _, o := range objects {
		u, err := s.usage(ctx, o)
		free := false
		if err == nil && len(u.references) == 0 {
			free, err = s.putTombstone(ctx, o)
		}
		if err != nil {
			return 0, err
		}
		if free {
			gone = append(gone, o)
		}
	}
	return len(gone), s.delete(ctx, gone, gone)
}

// CollectAll does all that is due, and then looks for orphans among everything, whenever the last sweep was: internal/jobs/fsck has it repair
// what it has found.
func (s *Service) CollectAll(ctx context.Context) error {
	_, err := s.Run(ctx)
	for _, name := range []string{sweepUploads, sweepOrphans} {
		err = errors.Join(err, s.forget(ctx, &record.Progress{Name: name}))
	}
	if err == nil {
		_, err = s.Sweep(ctx)
	}
	return err
}
