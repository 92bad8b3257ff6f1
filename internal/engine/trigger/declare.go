package trigger

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/lib/parallel"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// declaredName names the progress record that holds declaredTopics.
	declaredName = "declared-triggers"
	// searchPage is how many topics one call of DeleteUndeclared searches.
	searchPage = 250
	// declareTime is how long after a topic was listed its trigger may still be put. It outlasts a run of the leader.
	declareTime = time.Hour
)

// Declaration is a trigger as a stack declares it.
type Declaration struct {
	Topic, Subscription string
	Config
}

// declaredTopics lists the topics that may have declared triggers, so that deleting those does not need to read all topics.
type declaredTopics struct {
	Names map[queue.TopicID]string `json:"names,omitempty"`
	// Added is when Declare last added a topic.
	Added queue.Millis `json:"added,omitempty"`
	// One search of all topics finds the triggers that were declared without this list. After is where it continues.
	After    string `json:"after,omitempty"`
	Searched bool   `json:"searched,omitempty"`
}

// Declare puts a trigger with Declared set.
func (s *Service) Declare(ctx context.Context, d Declaration) error {
	m, _, err := s.find(ctx, d.Topic, d.Subscription)
	if err == nil {
		_, err = s.updateDeclared(ctx, func(list *declaredTopics) {
			if list.Names[m.ID()] == "" {
				list.Names[m.ID()] = m.Name
				list.Added = s.Clock.Millis()
			}
		})
	}
	if err == nil {
		d.Declared = true
		_, _, err = s.Put(ctx, d.Topic, d.Subscription, d.Config)
	}
	if err != nil {
		return fmt.Errorf("trigger of %s/%s: %w", d.Topic, d.Subscription, err)
	}
	return nil
}

// DeleteUndeclared deletes the declared triggers that are not among keep. Its store calls do not depend on the number of topics.
// The caller must call it again until done is true, because the search for unlisted triggers takes several calls.
func (s *Service) DeleteUndeclared(ctx context.Context, keep []Declaration) (done bool, _ error) {
	kept, err := s.subscriptionsOf(ctx, keep)
	if err != nil {
		return false, err // the name that failed may be a link to any topic
	}
	read, err := s.updateDeclared(ctx, func(*declaredTopics) {})
	if err != nil {
		return false, err
	}
	names, after := maps.Clone(read.Names), ""
	if !read.Searched {
		var page []*record.Name
		if page, after, err = s.Topics.List(ctx, "", read.After, searchPage); err != nil {
			return false, err
		}
		for _, name := range slices.DeleteFunc(page, (*record.Name).IsLink) {
			names[name.Topic] = name.Name
		}
	}
	ids := slices.Sorted(maps.Keys(names))
	found, errs := make([]bool, len(ids)), make([]error, len(ids))
	parallel.For(len(ids), func(i int) { found[i], errs[i] = s.deleteUndeclaredOf(ctx, names[ids[i]], ids[i], kept[ids[i]]) })
	list, err := s.updateDeclared(ctx, func(list *declaredTopics) {
		for i, id := range ids {
			if found[i] {
				list.Names[id] = names[id]
			} else if s.Clock.Millis().Sub(list.Added) > declareTime {
				delete(list.Names, id)
			}
		}
		if !list.Searched && list.After == read.After {
			list.After, list.Searched = after, after == ""
		}
	})
	err = cmp.Or(append(errs, err)...)
	return err == nil && list.Searched, err
}

// subscriptionsOf returns the declared subscriptions of the topics that exist.
func (s *Service) subscriptionsOf(ctx context.Context, all []Declaration) (map[queue.TopicID][]string, error) {
	found, errs := make([]*topics.Map, len(all)), make([]error, len(all))
	parallel.For(len(all), func(i int) { found[i], errs[i] = s.Topics.Reload(ctx, all[i].Topic) })
	byTopic := make(map[queue.TopicID][]string)
	for i, m := range found {
		if errs[i] == nil {
			byTopic[m.ID()] = append(byTopic[m.ID()], all[i].Subscription)
		} else if !queue.Is(errs[i], queue.KindNotFound) {
			return nil, errs[i]
		}
	}
	return byTopic, nil
}

// deleteUndeclaredOf deletes a topic's declared triggers, except those of the given subscriptions. It reports whether the topic
// may have had any.
func (s *Service) deleteUndeclaredOf(ctx context.Context, name string, id queue.TopicID, keep []string) (found bool, _ error) {
	m, err := s.Topics.OpenID(ctx, name, id)
	if _, damaged := meta.AsDamaged(err); damaged || queue.Is(err, queue.KindNotFound) {
		return damaged, nil
	} else if err != nil {
		return true, err
	}
	found = len(m.DamagedSubscriptions) > 0
	for _, sub := range m.Triggered() {
		found = found || sub.Trigger.Declared
		if !sub.Trigger.Declared || slices.Contains(keep, sub.Name) {
			continue
		}
		// Another process may apply the same declarations at the same time, and delete the trigger first.
		if deleteErr := s.Delete(ctx, m.Name, sub.Name); !queue.Is(deleteErr, queue.KindNotFound) {
			err = errors.Join(err, deleteErr)
		}
	}
	return found, err
}

// updateDeclared applies change to the stored list, and returns the result. A damaged list is deleted, so the search starts over.
func (s *Service) updateDeclared(ctx context.Context, change func(*declaredTopics)) (list declaredTopics, _ error) {
	key := record.ProgressKey(declaredName)
	_, err := meta.UpdateWith(ctx, s.Meta, s.IDs, key, func(old *record.Progress) (*record.Progress, []meta.Op, error) {
		list = declaredTopics{Names: make(map[queue.TopicID]string)}
		if old != nil {
			_ = json.Unmarshal([]byte(old.After), &list) // invalid JSON leaves the list empty
		}
		change(&list)
		encoded, err := json.Marshal(list)
		if old != nil && old.After == string(encoded) {
			return old, nil, nil
		}
		return &record.Progress{Name: declaredName, After: string(encoded)}, nil, err
	})
	if queue.Is(err, queue.KindCorrupt) {
		_, _ = s.Meta.Apply(ctx, meta.Delete{Key: key, Kind: meta.KindProgress}) // on failure the next call deletes it
	}
	return list, err
}
