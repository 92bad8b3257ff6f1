package provider

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/core/catalog"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// claim records which resources declare an item. It is stored as JSON (docs/internals/formats.md).
type claim struct {
	reconcile.Item
	// Declarers has the keys that each resource has declared for the item.
	Declarers map[owner][]string `json:"declarers"`
	// Creator is empty if the item existed before, or if its creator has left it to other stacks.
	Creator owner `json:"creator,omitempty"`
	// TopicID tells the item from a later one with the same name. It is empty for a link, and until the item exists.
	TopicID queue.TopicID `json:"topic_id,omitempty"`
	// RetentionBefore is the retention that an existing topic or queue had before a resource declared one.
	RetentionBefore *record.Retention `json:"retention_before,omitempty"`
}

// isExclusive reports whether a declaration replaces the whole item. It then takes the item over, and only one stack can have it.
func (c claim) isExclusive() bool { return c.Kind == reconcile.Trigger || c.Kind == reconcile.Schedule }

func (c claim) checkExclusive(who owner) error {
	for _, other := range slices.Sorted(maps.Keys(c.Declarers)) {
		if c.isExclusive() && other.stack() != who.stack() {
			return exit.Usagef("the %s is declared by another stack, as %s; remove it there first, or choose another name", c.Item, other)
		}
	}
	return nil
}

// othersWith returns the resources other than who whose entries have the key.
func (c claim) othersWith(key string, who owner) []owner {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(c.Declarers)), func(other owner) bool {
		return other == who || !slices.Contains(c.Declarers[other], key)
	})
}

// ownSettings returns the keys that who declares and nobody else does.
func (c claim) ownSettings(who owner) []string {
	return slices.DeleteFunc(slices.Clone(c.Declarers[who]), func(key string) bool { return len(c.othersWith(key, who)) > 0 })
}

// claims are the claims of all resources, as seen while one event is handled. It implements reconcile.Tracker.
type claims struct {
	who     owner
	store   meta.Store
	ids     *queue.IDs
	catalog *catalog.Service
	client  *client.Client
	// dropped are the items that the resource no longer declares.
	dropped []reconcile.Item

	mu  sync.Mutex // guards all while items are applied or removed
	all map[reconcile.Item]claim
}

func (p *Provider) loadClaims(ctx context.Context, who owner) (*claims, error) {
	store, ids, _, _ := p.host.System.Shared()
	c := &claims{who: who, all: make(map[reconcile.Item]claim), store: store, ids: ids, catalog: p.host.System.Catalog, client: p.client}
	query := record.DeclarationsRange()
	query.IncludeDamaged = true // an item without a claim is never removed
	for item, err := range meta.Items(ctx, store, query) {
		if err != nil {
			return nil, err
		}
		if stored, ok := item.Record.(*record.Progress); ok {
			found := decodeClaim(stored)
			c.all[found.Item] = found
		}
	}
	return c, nil
}

// decodeClaim returns an empty claim if the record is nil or invalid.
func decodeClaim(stored *record.Progress) (c claim) {
	if stored == nil || json.Unmarshal([]byte(stored.After), &c) != nil || c.Declarers == nil {
		return claim{Declarers: make(map[owner][]string)}
	}
	return c
}

func (c *claims) settings() reconcile.Settings {
	settings := make(reconcile.Settings)
	for item, claim := range c.all {
		settings[item] = claim.ownSettings(c.who)
	}
	return settings
}

// dropExcept marks the resource's claims on all other items as dropped, and returns them.
func (c *claims) dropExcept(items []reconcile.Item) (dropped []claim) {
	rest := maps.Clone(c.all)
	for _, item := range items {
		delete(rest, item)
	}
	for _, claim := range rest {
		if _, own := claim.Declarers[c.who]; own {
			dropped, c.dropped = append(dropped, claim), append(c.dropped, claim.Item)
		}
	}
	slices.SortFunc(dropped, func(a, b claim) int { return cmp.Compare(a.String(), b.String()) })
	return dropped
}

// sharing returns the items that are made of the same topic or subscription as item, and that stay declared. A queue is a
// topic and its subscription, and each of the three can have an entry.
func (c *claims) sharing(item reconcile.Item) (others []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for other, claim := range c.all {
		overlaps := other.Topic() == item.Topic() && other.Part == "" &&
			(item.Part == "" || item.Part == record.SQSSubscription && other.Kind == reconcile.Queue)
		if overlaps && (len(claim.Declarers) > 1 || !slices.Contains(c.dropped, other)) {
			others = append(others, "the declaration of the "+other.String())
		}
	}
	return others
}

// validateExclusive returns an error if another stack declares one of the triggers or schedules. One that someone has
// deleted is free again, which is the way out if that stack is gone.
func (c *claims) validateExclusive(ctx context.Context, items []reconcile.Item) error {
	for _, item := range items {
		conflict := c.all[item].checkExclusive(c.who)
		if conflict == nil {
			continue
		}
		var err error
		if item.Kind == reconcile.Trigger {
			_, err = c.client.GetTrigger(ctx, item.Name, item.Part)
		} else {
			_, err = c.client.GetSchedule(ctx, item.Name, item.Part)
		}
		if !queue.Is(err, queue.KindNotFound) {
			return cmp.Or(err, conflict)
		}
	}
	return nil
}

// validateChange returns an error if another stack declares the setting. Otherwise each deployment would overwrite the other.
func (c *claims) validateChange(item reconcile.Item, key string) error {
	for _, other := range c.all[item].othersWith(key, c.who) {
		if other.stack() != c.who.stack() {
			return exit.Usagef("another stack declares a different %s for the %s, as %s; remove the setting here or there", key, item, other)
		}
	}
	return nil
}

// Before implements reconcile.Tracker.
func (c *claims) Before(ctx context.Context, e reconcile.Entry, creates bool) error {
	var retention *record.Retention
	if !creates && slices.ContainsFunc(e.Settings, isRetention) {
		m, err := c.catalog.Reload(ctx, e.Topic())
		if err != nil {
			return err
		}
		retention = new(m.Topic.Config.Retention)
	}
	return c.update(ctx, e.Item, func(claim *claim) error {
		switch {
		case creates:
			claim.Creator, claim.TopicID, claim.RetentionBefore = c.who, "", nil
			maps.DeleteFunc(claim.Declarers, func(other owner, _ []string) bool { return claim.isExclusive() && other.stack() != c.who.stack() })
		case e.Existing && claim.Creator == c.who:
			claim.Creator = ""
		case claim.Creator.stack() != c.who.stack():
			claim.RetentionBefore = cmp.Or(claim.RetentionBefore, retention)
		}
		// Until After, the item may have the old or the new settings.
		claim.Declarers[c.who] = sortedSet(slices.Concat(claim.Declarers[c.who], e.Settings))
		return claim.checkExclusive(c.who)
	})
}

// After implements reconcile.Tracker.
func (c *claims) After(ctx context.Context, e reconcile.Entry) error {
	var id queue.TopicID
	if e.Kind != reconcile.Link {
		m, err := c.catalog.Reload(ctx, e.Topic())
		if err != nil {
			return err
		}
		id = m.ID()
	}
	return c.update(ctx, e.Item, func(claim *claim) error {
		if claim.TopicID != "" && claim.TopicID != id {
			claim.Creator = "" // someone else has replaced the topic
		}
		claim.Declarers[c.who], claim.TopicID = sortedSet(e.Settings), id
		return nil
	})
}

func sortedSet(keys []string) []string { return slices.Compact(slices.Sorted(slices.Values(keys))) }

// forget removes the resource from a claim. If it was the creator, another resource of its stack succeeds it, as one
// with a new logical ID should.
func (c *claims) forget(ctx context.Context, item reconcile.Item) error {
	return c.update(ctx, item, func(claim *claim) error {
		delete(claim.Declarers, c.who)
		if claim.Creator == c.who {
			claim.Creator = ""
			for _, other := range slices.Sorted(maps.Keys(claim.Declarers)) {
				if other.stack() == c.who.stack() {
					claim.Creator = other
				}
			}
		}
		return nil
	})
}

// update changes a claim, and deletes it if no declarer is left. It writes nothing if the claim stays the same.
func (c *claims) update(ctx context.Context, item reconcile.Item, change func(*claim) error) error {
	key := record.DeclarationKey(string(item.Kind), item.Name, item.Part)
	stored, err := meta.UpdateWith(ctx, c.store, c.ids, key, func(old *record.Progress) (*record.Progress, []meta.Op, error) {
		next := decodeClaim(old)
		next.Item = item
		if err := change(&next); err != nil || len(next.Declarers) == 0 {
			return nil, nil, err
		}
		if !next.othersDeclareRetention() {
			next.RetentionBefore = nil
		}
		text, err := json.Marshal(next)
		if old != nil && old.After == string(text) {
			return old, nil, nil
		}
		return &record.Progress{Name: key.SK, After: string(text)}, nil, err
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && stored == nil {
		delete(c.all, item)
	} else if err == nil {
		c.all[item] = decodeClaim(stored)
	}
	return err
}
