package primary

import "math/rand/v2"

// Incarnation distinguishes stored data from the copies that it was restored from, or that are restored from it. A restore
// takes back writes as a failover does, but involves no other database server.
//
// A data folder gets a new one at every start, because nothing in a folder shows that it was copied back by hand. A database
// gets one when a backup is restored into it. Zero means none.
type Incarnation int64

// NewIncarnation returns a random Incarnation. A start time would repeat if the clock is set back.
func NewIncarnation() Incarnation {
	const top = 1 << 48                        // all values take seven bytes in a head
	return Incarnation(top | rand.Int64N(top)) //nolint:gosec // it is no secret
}

// Identify returns the ID that heads and readers' tokens have for this incarnation on p, which is nil for storage that
// cannot fail over. The result is only for comparisons: its Started is a time only if i is zero.
func (i Incarnation) Identify(p *Primary) ID {
	switch {
	case p != nil:
		return ID{Timeline: p.ID.Timeline, Started: p.ID.Started ^ int64(i)}
	case i != 0:
		return ID{Timeline: 1, Started: int64(i)} // like a database that was never promoted
	}
	return ID{}
}
