// Package fleet runs one process of a fleet: a server without state on the table and the bucket of a deployment in
// AWS, beside any number of others, and beside the deployment's functions.
//
// Vocabulary: a fleet is all processes on one table and bucket.
//
// Invariants: a process keeps nothing that another needs, and may be killed at any moment. Messages that it had claimed
// for a caller that got no answer come back when the claim expires.
//
// Non-goals: embedded storage (pkg/local), making tables and buckets (infra), balancing the load.
package fleet

import (
	"context"
	"time"

	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/server"
)

// cacheBytes is the size of the cache for pages and batches: each read that it saves costs money.
const cacheBytes = 64 << 20

// checkTimeout bounds the first check of table and bucket.
const checkTimeout = 30 * time.Second

// Start checks that table and bucket are there and belong together, and serves them until Close. ctx bounds the start only.
//
// GET /readyz does not ask the stores: if they do not answer, no process of the fleet can work, and there is no
// better one to send a call to.
//
// Errors are *queue.Error: Invalid for options that are refused; Unavailable for an address that is taken; what
// cloud.Stores.Check and bucketowner.Pair.Claim say of the stores.
func Start(ctx context.Context, storage cloud.Config, config server.Config) (*server.Server, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	stores, err := cloud.Open(ctx, storage)
	if err != nil {
		return nil, err
	}
	look, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := stores.Check(look); err != nil {
		return nil, err
	}
	if err := stores.Pair().Claim(look); err != nil {
		return nil, err
	}
	return server.Start(ctx, server.Options{
		Config: config, Meta: stores.Meta, Blob: stores.Blob, Presigner: stores.Blob, Fleet: true, CacheBytes: cacheBytes,
	})
}
