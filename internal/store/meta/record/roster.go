package record

import (
	"strings"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// RostersPK is the partition of every Roster and RosterTimes.
	RostersPK = "rosters"

	rosterSuffix      = "/names"
	rosterTimesSuffix = "/times"
)

// Roster lists consumers that one server has seen, and a RosterTimes has their times. Only older data has these records. They
// are decoded so that scans, backups and restores accept them until they expire, and nothing uses their contents.
type Roster struct {
	ID string
	// Revision increases with each write.
	Revision uint64
	Expires  queue.Millis
	Members  []RosterMember
}

// RosterMember identifies a consumer of a subscription.
type RosterMember struct {
	Subscription queue.SubscriptionID
	Name         string
}

// RosterKey returns the key of a Roster.
func RosterKey(id string) meta.Key { return meta.Key{PK: RostersPK, SK: id + rosterSuffix} }

// Key implements meta.Record.
func (r *Roster) Key() meta.Key { return RosterKey(r.ID) }

// Kind implements meta.Record.
func (r *Roster) Kind() meta.Kind { return meta.KindRoster }

// ExpiresAt implements meta.Expiring.
func (r *Roster) ExpiresAt() queue.Millis { return r.Expires }

func (r *Roster) setKey(key meta.Key) (ok bool) {
	r.ID, ok = strings.CutSuffix(key.SK, rosterSuffix)
	return ok
}

func (r *Roster) code(c *coder) {
	number(c, &r.Revision)
	number(c, &r.Expires)
	list(c, &r.Members, 2, func(m *RosterMember) {
		text(c, &m.Subscription)
		text(c, &m.Name)
	})
}

// RosterTimes has the latest activity of the members of the Roster with the same ID and Revision, in the same order.
type RosterTimes struct {
	ID               string
	Revision         uint64
	Written, Expires queue.Millis
	Times            []MemberTimes
}

// MemberTimes are the times of a Consumer.
type MemberTimes struct {
	Seen, EmptyPoll queue.Millis
}

// Key implements meta.Record.
func (r *RosterTimes) Key() meta.Key { return meta.Key{PK: RostersPK, SK: r.ID + rosterTimesSuffix} }

// Kind implements meta.Record.
func (r *RosterTimes) Kind() meta.Kind { return meta.KindRosterTimes }

// ExpiresAt implements meta.Expiring.
func (r *RosterTimes) ExpiresAt() queue.Millis { return r.Expires }

func (r *RosterTimes) setKey(key meta.Key) (ok bool) {
	r.ID, ok = strings.CutSuffix(key.SK, rosterTimesSuffix)
	return ok
}

func (r *RosterTimes) code(c *coder) {
	number(c, &r.Revision)
	number(c, &r.Expires)
	number(c, &r.Written)
	list(c, &r.Times, 2, func(t *MemberTimes) {
		distance(c, &t.Seen, r.Written)
		distance(c, &t.EmptyPoll, t.Seen)
	})
}
