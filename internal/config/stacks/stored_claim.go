package stacks

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/spillway-mq/spillway/internal/config/reconcile"
	"github.com/spillway-mq/spillway/internal/config/stacks/settings"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// storedClaim adds the fields of the claims in older data, which have no layers. They are read, but never written.
type storedClaim struct {
	claim
	Declarers       map[owner][]string `json:"declarers,omitempty"`
	Creator         owner              `json:"creator,omitempty"`
	TopicID         queue.TopicID      `json:"topic_id,omitempty"`
	RetentionBefore *record.Retention  `json:"retention_before,omitempty"`
}

// updatingSuffix marks, in older data, a declarer whose update was pending.
const updatingSuffix = versionSeparator + "updating"

func (c *claim) encode() string {
	text, _ := json.Marshal(c) // its types always encode
	return string(text)
}

// decodeClaim returns an empty claim if the text is invalid.
func decodeClaim(text string) *claim {
	var stored storedClaim
	if json.Unmarshal([]byte(text), &stored) != nil || slices.Contains(stored.Layers, nil) {
		return new(claim)
	}
	c := &stored.claim
	if len(c.Layers) > 0 {
		return c
	}
	for _, name := range slices.Sorted(maps.Keys(stored.Declarers)) {
		who, keys := owner(strings.TrimSuffix(string(name), updatingSuffix)), stored.Declarers[name]
		if _, twice := stored.Declarers[who]; twice && who != name {
			continue
		}
		keys = sortedSet(slices.Concat(keys, stored.Declarers[who+updatingSuffix]))
		l := &layer{
			version: version{Owner: who}, Keys: keys, Declared: settings.Names(c.Kind, keys...), TopicID: stored.TopicID,
			Created: stored.RetentionBefore == nil, Creator: who == stored.Creator, Found: settings.Values{},
		}
		if stored.RetentionBefore != nil {
			l.Found = settings.OfRetention(*stored.RetentionBefore)
		}
		// These claims do not record "existing: true". Without that role, the creator's removal would reset its settings.
		if len(keys) == 0 && !l.Creator && (c.Kind == reconcile.Topic || c.Kind == reconcile.SNSTopic) {
			l.Role = refers
		}
		c.Layers = append(c.Layers, l)
	}
	return c
}

// adoptClaims gives a version and values to the layers that decodeClaim has made for the resource. The values before its
// declarations are unknown, so the defaults stand in for them.
func (op *operation) adoptClaims(ctx context.Context, id string, properties map[string]any) error {
	unversioned := func(l *layer) bool { return l.Owner == op.who && l.ID == "" }
	sum := digest(properties)
	return forEach(op.claims.withLayer(unversioned), func(c *claim) error {
		now, err := op.read(ctx, c.Item, first(c.Layers, unversioned).TopicID)
		if err != nil {
			return err
		}
		defaults, err := op.defaults(ctx, c.Item)
		if err != nil {
			return err
		}
		return op.claims.update(ctx, c.Item, func(c *claim) error {
			for _, l := range filter(c.Layers, unversioned) {
				for _, name := range l.Declared {
					ch := change{Before: cmp.Or(l.Found[name], defaults[name]), After: now.Values[name]}
					if lower := c.Layers[:slices.Index(c.Layers, l)]; first(lower, func(l *layer) bool { return l.declares(name) }) != nil {
						ch.Before = ch.After
					}
					l.setChange(name, ch)
				}
				l.ID, l.Properties, l.Found = id, sum, nil
			}
			return nil
		})
	})
}
