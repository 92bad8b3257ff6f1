package sim

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"time"

	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// gateBug removes one of the deletion gate's rules. Either function may be nil.
type gateBug struct {
	// stores changes what a gate is made of.
	stores func(*bucketowner.Stores)
	// compactor changes a process's compactor. The stores are not guarded.
	compactor func(*compact.Service, bucketowner.Stores)
}

func gateMutations() []Mutation {
	ofStores := func(name, rule string, bug func(*bucketowner.Stores), often ...string) Mutation {
		return Mutation{Name: "gate: " + name, Rule: rule, Workload: copiesWorkload, Often: often, gateBug: gateBug{stores: bug}}
	}
	ofCompactor := func(name, rule string, bug func(*compact.Service, bucketowner.Stores), often ...string) Mutation {
		return Mutation{Name: "gate: " + name, Rule: rule, Workload: copiesWorkload, Often: often, gateBug: gateBug{compactor: bug}}
	}
	return []Mutation{
		ofStores("names are ignored", ruleDisturbed, func(s *bucketowner.Stores) { s.Identity.Name = "any" }, "dump"),
		ofStores("runs are ignored", ruleTwoOpen, func(s *bucketowner.Stores) { s.Identity.Run = "" }),
		ofStores("a new run has no probation", ruleTwoOpen, tokensWithout("probation"), "snapshot"),
		ofStores("a takeover does not wait", ruleOverlap, tokensWithout("wait_ms"), "take-over"),
		ofStores("a restarted original does not object", ruleTwoOpen, tokensWithout("forks"), "snapshot", "restart", "settle"),
		ofStores("the previous store objects to a takeover", ruleDisturbed, tokensWithout("choice"), "take-over"),
		ofStores("the original does not object", ruleTwoOpen, losesClosingTokens, "snapshot"),
		ofStores("a twin closes only one gate", ruleStaysOpen, losesClosingTokens, "twin", "settle"),
		ofStores("a suspension closes no gate", ruleTwoOpen, suspendsNothing, "suspend"),
		ofStores("tokens are published as soon as they are committed", ruleStaysShut, ledgerWithout("committed_at"), "stall-standby", "settle"),
		ofStores("the status is not stored", ruleReported, ledgerWithout("status")),
		ofStores("a stamped store without a token counts as new", ruleSelfChosen, func(s *bucketowner.Stores) {
			s.Meta = newOnceStamped{s.Meta, s.Identity.Name}
		}, "upgrade"),
		ofStores("a rotation deletes its own token", ruleTokenDeleted, deletesOwnToken),

		ofCompactor("deletions are not guarded", ruleNotChosen, func(c *compact.Service, s bucketowner.Stores) { c.Blob = s.Blob }),
		ofCompactor("aborts are not guarded", ruleNotChosen, func(c *compact.Service, s bucketowner.Stores) {
			c.Gate, c.Blob = nil, alteredBucket{Store: c.Blob, abort: s.Blob.AbortMultipart}
		}),
		ofCompactor("files are not guarded", ruleFile, func(c *compact.Service, s bucketowner.Stores) {
			c.Gate, c.Blob = nil, alteredBucket{Store: c.Blob, put: s.Blob.Put}
		}),
		ofCompactor("a check is reused forever", ruleNotChosen, func(c *compact.Service, s bucketowner.Stores) {
			started := time.Now()
			s.Clock = func() time.Time { return started }
			c.Blob = s.Gate().Guard(s.Blob)
		}),
		ofCompactor("a deletion has no deadline", ruleNotChosen, func(c *compact.Service, s bucketowner.Stores) {
			c.Blob = c.Gate.Guard(alteredBucket{Store: s.Blob, remove: func(ctx context.Context, keys ...string) error {
				return s.Blob.Delete(context.WithoutCancel(ctx), keys...)
			}})
		}, "overtake-deletion"),
		ofCompactor("the grace period ends before a twin is noticed", ruleUnreadable, func(c *compact.Service, _ bucketowner.Stores) {
			c.Grace = time.Minute
		}, "twin", "drop-copy", "compact", "purge"),
		ofCompactor("a refused deletion fails the compactor", ruleWorkStopped, onRefusedDeletion(&queue.Error{Op: "delete", Kind: queue.KindUnavailable})),
		ofCompactor("a refused deletion is forgotten", ruleForgotten, onRefusedDeletion(nil), "suspend"),
		ofCompactor("a refused file is forgotten", ruleFileMissing, func(c *compact.Service, _ bucketowner.Stores) {
			guarded := c.Blob
			c.Gate, c.Blob = nil, alteredBucket{Store: guarded, put: func(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
				info, err := guarded.Put(ctx, key, r, want)
				return info, replaceRefusal(err, nil)
			}}
		}),
	}
}

// alteredBucket calls those of its functions that are set instead of the store's methods.
type alteredBucket struct {
	blob.Store
	put    func(context.Context, string, io.Reader, blob.Expected) (blob.Info, error)
	remove func(context.Context, ...string) error
	abort  func(context.Context, blob.Multipart) error
}

// Put implements blob.Store.
func (b alteredBucket) Put(ctx context.Context, key string, r io.Reader, want blob.Expected) (blob.Info, error) {
	if b.put == nil {
		return b.Store.Put(ctx, key, r, want)
	}
	return b.put(ctx, key, r, want)
}

// Delete implements blob.Store.
func (b alteredBucket) Delete(ctx context.Context, keys ...string) error {
	if b.remove == nil {
		return b.Store.Delete(ctx, keys...)
	}
	return b.remove(ctx, keys...)
}

// AbortMultipart implements blob.Store.
func (b alteredBucket) AbortMultipart(ctx context.Context, up blob.Multipart) error {
	if b.abort == nil {
		return b.Store.AbortMultipart(ctx, up)
	}
	return b.abort(ctx, up)
}

func onRefusedDeletion(result error) func(*compact.Service, bucketowner.Stores) {
	return func(c *compact.Service, _ bucketowner.Stores) {
		guarded := c.Blob
		c.Blob = alteredBucket{Store: guarded, remove: func(ctx context.Context, keys ...string) error {
			return replaceRefusal(guarded.Delete(ctx, keys...), result)
		}}
	}
}

func replaceRefusal(err, replacement error) error {
	if errors.Is(err, bucketowner.ErrGateClosed) {
		return replacement
	}
	return err
}

// alterTokens makes a gate put what alter returns instead of each token, or nothing if that is nil.
func alterTokens(s *bucketowner.Stores, alter func(token []byte) []byte) {
	bucket := s.Blob
	s.Blob = alteredBucket{Store: bucket, put: func(ctx context.Context, key string, r io.Reader, _ blob.Expected) (blob.Info, error) {
		token, err := io.ReadAll(r)
		token = alter(token)
		if err != nil || token == nil {
			return blob.Info{}, err
		}
		return bucket.Put(ctx, key, bytes.NewReader(token), blob.Expected{Size: int64(len(token))})
	}}
}

func tokensWithout(field string) func(*bucketowner.Stores) {
	return func(s *bucketowner.Stores) {
		alterTokens(s, func(token []byte) []byte { return withoutField(token, field) })
	}
}

// losesClosingTokens drops the tokens with which a store objects. Those of a suspension have the simulator's reason.
func losesClosingTokens(s *bucketowner.Stores) {
	alterTokens(s, func(token []byte) []byte {
		if bytes.Contains(token, []byte(`"closed"`)) && !bytes.Contains(token, []byte(suspensionReason)) {
			return nil
		}
		return token
	})
}

// suspendsNothing publishes the previous token again in place of a suspension.
func suspendsNothing(s *bucketowner.Stores) {
	var previous []byte
	alterTokens(s, func(token []byte) []byte {
		if previous == nil || !bytes.Contains(token, []byte(suspensionReason)) {
			previous = token
		}
		return previous
	})
}

func deletesOwnToken(s *bucketowner.Stores) {
	bucket := s.Blob
	s.Blob = alteredBucket{Store: bucket, remove: func(ctx context.Context, _ ...string) error {
		page, err := bucket.List(ctx, blob.PrefixSegments, blob.OwnerMarkerKey, 1)
		if err != nil {
			return err
		}
		return bucket.Delete(ctx, page.Keys()...)
	}}
}

// newOnceStamped shows the ledger of a store that has the current format number with the mark of a new store.
type newOnceStamped struct {
	meta.Store
	name string
}

// Get implements meta.Store.
func (s newOnceStamped) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	item, err := s.Store.Get(ctx, key)
	if ledger, ok := item.Record.(*record.Progress); ok && key == record.DeletionGateKey() && isStamped(ctx, s.Store) {
		item.Record = record.DeletionGateRecord(`{"new":"` + s.name + `",` + ledger.DeletionGate()[1:])
	}
	return item, err
}

// ledgerWithout removes a field from the gate's record.
func ledgerWithout(field string) func(*bucketowner.Stores) {
	return func(s *bucketowner.Stores) { s.Meta = alteredLedger{s.Meta, field} }
}

type alteredLedger struct {
	meta.Store
	without string
}

// Apply implements meta.Store.
func (l alteredLedger) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	if put, ok := op.(meta.Put); ok {
		if ledger, ok := put.Record.(*record.Progress); ok && ledger.Key() == record.DeletionGateKey() {
			put.Record = record.DeletionGateRecord(string(withoutField([]byte(ledger.DeletionGate()), l.without)))
			op = put
		}
	}
	return l.Store.Apply(ctx, op)
}

func withoutField(object []byte, name string) []byte {
	var fields map[string]json.RawMessage
	if json.Unmarshal(object, &fields) != nil {
		return object
	}
	delete(fields, name)
	altered, _ := json.Marshal(fields) // it was just decoded
	return altered
}
