package trigger

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// undeclaredName names the progress record of the search. Its After is the last name searched, or searchFinished.
	undeclaredName = "undeclared-triggers"
	searchFinished = "/" // no topic has this name
	// searchPage is how many topics one call of DeleteUndeclared searches.
	searchPage = 250
)

// DeleteUndeclared completes the upgrade of a stack whose leader used to apply its triggers. The CloudFormation provider
// takes over those that are still declared. This deletes the others, in one search of all topics. The caller must call it
// again until done is true, after which a call makes one read.
func (s *Service) DeleteUndeclared(ctx context.Context) (done bool, _ error) {
	position, _, err := meta.Fetch[*record.Progress](ctx, s.Meta, record.ProgressKey(undeclaredName))
	switch {
	case queue.Is(err, queue.KindNotFound), queue.Is(err, queue.KindCorrupt):
		position = new(record.Progress)
	case err != nil, position.After == searchFinished:
		return err == nil, err
	}
	page, after, err := s.Topics.List(ctx, "", position.After, searchPage)
	if err != nil {
		return false, err
	}
	page = slices.DeleteFunc(page, (*record.Name).IsLink)
	err = parallel.Try(len(page), func(i int) error { return s.deleteUndeclaredOf(ctx, page[i]) })
	if err != nil {
		return false, err
	}
	// An overlapping run may set the position back, which only repeats a page.
	next := &record.Progress{Name: undeclaredName, After: cmp.Or(after, searchFinished)}
	_, err = s.Meta.Apply(ctx, meta.Put{Record: next, Version: meta.NewVersion(s.IDs), If: meta.Any()})
	return err == nil && after == "", err
}

func (s *Service) deleteUndeclaredOf(ctx context.Context, name *record.Name) error {
	m, err := s.Catalog.OpenID(ctx, name.Name, name.Topic)
	if _, damaged := meta.AsDamaged(err); damaged || queue.Is(err, queue.KindNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	for _, sub := range m.Triggered() {
		if !sub.Trigger.Declared {
			continue
		}
		// The last run of the previous leader can mark a trigger again after the provider has taken it over.
		_, claimErr := s.Meta.Get(ctx, record.DeclarationKey("trigger", m.Name, sub.Name))
		if !queue.Is(claimErr, queue.KindNotFound) {
			err = errors.Join(err, claimErr)
			continue
		}
		_, deleteErr := s.Topics.SetTrigger(ctx, m, sub.Name, func(current *record.Trigger) *record.Trigger {
			if current != nil && current.Declared { // the provider may be taking it over now
				return nil
			}
			return current
		})
		if !queue.Is(deleteErr, queue.KindNotFound) {
			err = errors.Join(err, deleteErr)
		}
	}
	return err
}
