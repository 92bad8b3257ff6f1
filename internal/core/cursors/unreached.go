package cursors

import (
	"slices"

	"github.com/spillway-mq/spillway/internal/core/rangeset"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// A redrive or an operator can finish a message that lies far beyond a cursor's Next. Next then jumps past it, and the
// messages in between become retries without a delivery. If the subscription tracks keys, such retries normally stand
// for blocked messages, which a split moves to the chains of their keys. Doing that for a whole backlog would take
// several writes per key. So these retries are marked as unreached, and claims treat them like new messages: a split
// ignores them until a scan has passed them.
//
// A chain must hold the oldest unfinished messages of its key. Only the marked retries that follow all other unfinished
// messages of the first record therefore count as unreached. That makes the mark a mere hint, which a process that does
// not know it can ignore.

const (
	// unreachedMark is the NotBefore of an unreached retry. Like 0, it means that the messages are due.
	unreachedMark queue.Millis = 1
	// MaxUnreachedRanges limits the unreached retries of a cursor, because they all stay in its first record. It exceeds
	// the number of IDs in one redrive.
	MaxUnreachedRanges = 128
)

// IsMarkedUnreached reports whether a retry has the unreached mark.
func IsMarkedUnreached(r *record.Retry) bool { return r.Attempts == 0 && r.NotBefore == unreachedMark }

// UnreachedRetries returns the unreached retries of a record, which are its last ones. A leaf has none.
func UnreachedRetries(cur *record.Cursor) []record.Retry {
	first := len(cur.Retries)
	for cur.Leaf == "" && first > max(0, len(cur.Retries)-MaxUnreachedRanges) && IsMarkedUnreached(&cur.Retries[first-1]) {
		first--
	}
	retries := cur.Retries[first:]
	if len(retries) == 0 {
		return nil
	}
	for _, claim := range cur.Claims {
		for len(retries) > 0 && retries[0].Lo < claim.Parts[len(claim.Parts)-1].Hi {
			retries = retries[1:]
		}
	}
	return retries
}

// FirstUnreached returns the offset of the first message that no claim has reached.
func FirstUnreached(cur *record.Cursor) queue.Offset {
	if retries := UnreachedRetries(cur); len(retries) > 0 {
		return retries[0].Lo
	}
	return cur.Next
}

// reachedPart returns a record as it would be if it ended at its first unreached message. The result is only for
// reading.
func reachedPart(cur *record.Cursor) *record.Cursor {
	unreached := UnreachedRetries(cur)
	if len(unreached) == 0 {
		return cur
	}
	part := *cur
	part.Next, part.Retries = unreached[0].Lo, cur.Retries[:len(cur.Retries)-len(unreached)]
	part.Done = rangeset.Intersect(cur.Done, []record.OffsetRange{{Hi: part.Next}})
	return &part
}

// MarkUnreached marks the retries that u creates by advancing Next.
func MarkUnreached(u *record.ClaimUpdate) {
	for i := range u.AddRetries {
		if r := &u.AddRetries[i]; r.Lo >= u.From {
			r.NotBefore = unreachedMark
		}
	}
}

// MarkReached makes u, an update of cur, remove the unreached mark from all messages below end. It reports whether any
// had the mark.
func MarkReached(u *record.ClaimUpdate, cur *record.Cursor, end queue.Offset) (changed bool) {
	for i := range cur.Retries {
		if r := &cur.Retries[i]; IsMarkedUnreached(r) && r.Lo < end && !slices.Contains(u.DropRetries, *r) {
			u.DropRetries, u.AddRetries = append(u.DropRetries, *r), append(u.AddRetries, *r)
		}
	}
	for i, r := range u.AddRetries {
		if !IsMarkedUnreached(&r) || r.Lo >= end {
			continue
		}
		u.AddRetries[i].Hi, u.AddRetries[i].NotBefore, changed = min(r.Hi, end), 0, true
		if r.Hi > end {
			r.Lo = end
			u.AddRetries = append(u.AddRetries, r)
		}
	}
	return changed
}
