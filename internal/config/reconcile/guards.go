package reconcile

import (
	"cmp"
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/transport/awsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Account has the settings of a server or stack that concern its queues and SNS topics.
type Account struct {
	// ID is the account, or "" if it is not set.
	ID string
	// Region is that of the ARNs that declarations store, or "" if it is not set.
	Region string
	// HasKey and NoGuards are as in sqsapi.Deps.
	HasKey, NoGuards bool
}

func (a Account) id() string { return cmp.Or(a.ID, awsapi.DefaultAccount) }

func (a Account) guards() sqsapi.Guards {
	return sqsapi.Guards{Account: a.ID, HasKey: a.HasKey, Off: a.NoGuards}
}

// guarded makes a change of a queue or an SNS resource subject to the server's guards, in dry runs too. They accept what is
// stored. An entry that was applied before and then overridden by hand is exempt as well, so that the server can restart.
func (r *resource) guarded(ctx context.Context, c apiClient, change func(context.Context) error) error {
	err := change(sqsapi.WithGuards(ctx, r.guards))
	if queue.Is(err, queue.KindInvalid) && r.changedByHand(ctx, c) {
		return change(ctx)
	}
	return err
}

// changedByHand reports whether the item was deleted, or one of its declared settings changed, since a file was last applied.
func (r *resource) changedByHand(ctx context.Context, c apiClient) bool {
	api, ok := c.handler.(interface{ Records() meta.Store })
	if !ok {
		return false
	}
	configured, err := loadSettings(ctx, api.Records(), record.ConfiguredSettings)
	if err != nil {
		return false
	}
	current, err := readSettings(ctx, c, r.item())
	if err != nil && !queue.Is(err, queue.KindNotFound) {
		return false
	}
	for key, applied := range configured[r.item()].Values {
		if applied != current.fingerprint(key) {
			return true
		}
	}
	return false
}
