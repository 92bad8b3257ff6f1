package consume

import (
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// Messages that a filter does not match are done when a claim comes to them, as expired ones are (docs/internals/decisions/0044).

const (
	// maxSkipped bounds the messages that one call skips. A ref with some counts as perRef more, as it is a read, and each range of
	// them as perGap, as it is an entry in the cursor.
	maxSkipped, perRef, perGap = maxRefs * perRef, 128, 256
	// maxMatched is how many records of a ref are decoded at once: a small claim needs few of a large batch.
	maxMatched = 1024
)

// spent reports whether the call has skipped as many messages as one may.
func (l *limits) spent() bool { return l.skipped >= maxSkipped }

// matches reports whether a filter takes a record of ref. The ref's headers lie over the record's.
func matches(f queue.HeaderFilter, ref *record.Ref, rec *rec) bool {
	return len(f) == 0 || f.Match(func(name string) (string, bool) {
		if value, ok := batch.Headers(ref.Headers).Get(name); ok {
			return value, true
		}
		return rec.headers.Get(name)
	})
}

// skip drops a message that the filter does not match, and returns the offset after it.
func (k *scan) skip(s *selection, one *run) queue.Offset {
	if k.skippedIn != one.loc.Ref {
		k.skippedIn = one.loc.Ref
		k.skipped += perRef
	}
	gaps := len(s.gone)
	k.drop(s, one.OffsetRange)
	k.skipped += 1 + perGap*(len(s.gone)-gaps)
	return one.Hi
}
