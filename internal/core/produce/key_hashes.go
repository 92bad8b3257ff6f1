package produce

import (
	"context"

	"github.com/spillway-mq/spillway/internal/store/meta/record"
)

// The ref of a single message or of a small batch has the hashes of its keys if the format level allows that (docs/internals/ordering.md#key-hashes-in-refs).
// The format gate would omit the hash by itself, but could decide differently for the retry of an append, and DynamoDB recognizes a
// duplicate ref by its bytes. So a plan decides once for each batch.

// refreshFormatLevel lets the process notice that key hashes are allowed. After an error, refs have none.
func (s *Service) refreshFormatLevel(ctx context.Context) {
	if s.RefreshFormatLevel {
		_, _ = s.Format.AllowsCached(ctx, record.FormatKeyHashes)
	}
}

// allowsKeyHashes reports whether refs may have key hashes, by the format level that the process has last read.
func (s *Service) allowsKeyHashes() bool { return s.Format.Known() >= record.FormatKeyHashes }

// decideKeyHashes decides again for the batches of a transaction, which were prepared without reading the level. The guard makes
// a repeated commit safe, whatever the bytes of its refs.
func (t *transaction) decideKeyHashes(ctx context.Context) {
	t.refreshFormatLevel(ctx)
	for _, prepared := range t.batches {
		for _, b := range prepared.plan.batches {
			b.keyHashes = !prepared.plan.omitKeyHashes && t.allowsKeyHashes()
		}
	}
}

// keyHashes returns the hashes for a part's ref, or nil. The parts of a larger batch share one read of its index, and would enlarge
// the heads of a busy topic, so they get a hash only for a single message.
func (p part) keyHashes() []record.KeyHash {
	if !p.batch.keyHashes || p.count > 1 && len(p.batch.messages) > record.MaxKeyHashes {
		return nil
	}
	keys := make([]record.KeyHash, p.count)
	for i, m := range p.messages() {
		keys[i] = m.key
	}
	return keys
}
