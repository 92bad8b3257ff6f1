package system

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// enforceFormatLevel returns the gate that keeps every service from writing above the store's format level. That is d.Meta
// itself if the caller has wrapped its store already, to share the gate with the rest of its process.
func enforceFormatLevel(d *Deps) *record.FormatGate {
	gate, wrapped := d.Meta.(*record.FormatGate)
	if !wrapped {
		gate = record.EnforceFormatLevel(d.Meta, d.Clock)
	}
	gate.OnDamaged = d.damage.Listener().OnDamaged // the gate's own reads do not pass the listeners
	if d.Profile.ServesBeforeSetup {
		gate.InitLevel = func(ctx context.Context) error {
			return bucketowner.InitFormatBeforeClaim(ctx, gate.Store, d.Clock, d.IDs)
		}
	}
	return gate
}
