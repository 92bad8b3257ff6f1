package presence

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	// rosterInterval is the shortest time between two writes of a server's rosters. It leaves room for the readers' caches.
	rosterInterval = defaultInterval - sharedCacheAge
	// maxMembers keeps a roster with the longest names well below meta.MaxRecordBytes.
	maxMembers = 1000
	// maxRosters is how many rosters fit into one transaction.
	maxRosters = meta.MaxTransactOps / 2
	// renewNamesAfter is when unchanged names are written again, so that they do not expire before their times.
	renewNamesAfter = time.Hour
)

// rosterWriter holds the rosters of this process. Only consumersOf may be called concurrently with other methods.
type rosterWriter struct {
	rosters []*roster

	mu    sync.Mutex // guards changes of bySub and its members
	bySub map[queue.SubscriptionID][]*member
}

// roster is the content of a record.Roster and its record.RosterTimes.
type roster struct {
	id      string
	members []*member
	// dirty is set while the store lacks a change.
	dirty bool

	// These describe the last write of the names. version is 0 if they must be written again.
	version      meta.Version
	revision     uint64
	namesWritten queue.Millis
}

type member struct {
	entry
	roster *roster
}

// entry is the activity of one consumer of a subscription.
type entry struct {
	record.Consumer
	sub queue.SubscriptionID
}

func (r *roster) invalidateNames() {
	r.dirty = true
	r.version = 0
}

// update puts new activity into a roster. It returns false if all rosters are full.
func (w *rosterWriter) update(ids *queue.IDs, e entry) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	members := w.bySub[e.sub]
	if i := slices.IndexFunc(members, func(m *member) bool { return m.Name == e.Name }); i >= 0 {
		m := members[i]
		m.Seen = e.Seen
		m.EmptyPoll = cmp.Or(e.EmptyPoll, m.EmptyPoll)
		m.roster.dirty = true
		return true
	}
	if len(members) == queue.MaxListedConsumers {
		oldest := slices.MinFunc(members, func(a, b *member) int { return cmp.Compare(a.Seen, b.Seen) })
		oldest.entry = e
		oldest.roster.invalidateNames()
		return true
	}
	i := slices.IndexFunc(w.rosters, func(r *roster) bool { return len(r.members) < maxMembers })
	if i < 0 {
		if len(w.rosters) == maxRosters {
			return false
		}
		i = len(w.rosters)
		w.rosters = append(w.rosters, &roster{id: ids.ID()})
	}
	m := &member{entry: e, roster: w.rosters[i]}
	m.roster.members = append(m.roster.members, m)
	m.roster.invalidateNames()
	w.bySub[e.sub] = append(members, m)
	return true
}

func (w *rosterWriter) remove(m *member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	same := func(other *member) bool { return other == m }
	m.roster.members = slices.DeleteFunc(m.roster.members, same)
	m.roster.invalidateNames()
	w.bySub[m.sub] = slices.DeleteFunc(w.bySub[m.sub], same)
	if len(w.bySub[m.sub]) == 0 {
		delete(w.bySub, m.sub)
	}
}

func (w *rosterWriter) consumersOf(sub queue.SubscriptionID) (consumers []record.Consumer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.bySub[sub] {
		consumers = append(consumers, m.Consumer)
	}
	return consumers
}

func (w *rosterWriter) owns(id string) bool {
	return slices.ContainsFunc(w.rosters, func(r *roster) bool { return r.id == id })
}

func (w *rosterWriter) dirty() []*roster {
	return slices.DeleteFunc(slices.Clone(w.rosters), func(r *roster) bool { return !r.dirty })
}

// write stores the changed rosters in one transaction. After a failure, the next call writes them in full and without
// conditions, which is correct whatever the store has.
func (w *rosterWriter) write(ctx context.Context, store meta.Store, ids *queue.IDs, now queue.Millis) error {
	dirty := w.dirty()
	if len(dirty) == 0 {
		return nil
	}
	ops := make([]meta.Op, 0, 2*len(dirty))
	for _, r := range dirty {
		names := r.prepareNames(ids, now)
		ops = append(ops, names, meta.Put{Record: r.times(now), Version: meta.NewVersion(ids)})
	}
	ctx, cancel := context.WithTimeout(ctx, rosterInterval)
	defer cancel()
	_, err := store.Transact(ctx, ops)
	for _, r := range dirty {
		r.dirty = false
		if err != nil {
			r.invalidateNames()
		}
	}
	return err
}

// prepareNames returns a put of the next revision of the names, or a check if the stored ones should be current. The check
// fails if another server has pruned the roster, or if an earlier write has arrived late.
func (r *roster) prepareNames(ids *queue.IDs, now queue.Millis) meta.Op {
	if r.version != 0 && now.Sub(r.namesWritten).Abs() < renewNamesAfter {
		return meta.Check{Key: record.RosterKey(r.id), Kind: meta.KindRoster, If: meta.At(r.version)}
	}
	r.version = meta.NewVersion(ids)
	r.revision++
	r.namesWritten = now
	names := &record.Roster{ID: r.id, Revision: r.revision, Expires: now.Add(keepFor + renewNamesAfter)}
	for _, m := range r.members {
		names.Members = append(names.Members, record.RosterMember{Subscription: m.sub, Name: m.Name})
	}
	return meta.Put{Record: names, Version: r.version}
}

func (r *roster) times(now queue.Millis) *record.RosterTimes {
	times := &record.RosterTimes{ID: r.id, Revision: r.revision, Written: now, Expires: now.Add(keepFor)}
	for _, m := range r.members {
		times.Times = append(times.Times, record.MemberTimes{Seen: m.Seen, EmptyPoll: m.EmptyPoll})
	}
	return times
}
