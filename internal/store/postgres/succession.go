package postgres

import (
	"errors"
	"fmt"
	"slices"

	"github.com/spillway-mq/spillway/internal/store/primary"
)

// This file decides which database may succeed the ones that a process has used. It makes no call to the database.

// identity describes a primary and the copy of the data that it holds. Before the schema is known to exist, only run is set.
type identity struct {
	// run has the timeline and the real start time of the server.
	run         primary.ID
	incarnation primary.Incarnation
	location
	// database is the database's own name, which a pooler's alias hides.
	database string
	// created is the transaction that created spillway.records. It distinguishes clusters whose OIDs are equal, as after pg_upgrade.
	created string
	// cluster is the system identifier, or empty if the role may not read it.
	cluster      string
	majorVersion int
	// needsRenewal is set if the data is a loaded dump whose segments had not been renewed when it was observed.
	needsRenewal bool
}

// location says where spillway.records is stored in a cluster. A physical standby has the same location as its primary.
type location struct {
	// table has the OIDs of the database and the table. Loading a dump changes it.
	table string
	// file is the path of the table's file. It changes with table, and also with TRUNCATE and VACUUM FULL.
	file string
}

// setting returns the location as settings store it.
func (l location) setting() string { return l.table + " " + l.file }

// id returns the ID that heads and readers' tokens have. All versions of Spillway must compute the same one.
func (i *identity) id() primary.ID { return i.incarnation.Identify(&primary.Primary{ID: i.run}) }

// sameCluster reports whether the timelines of two identities are comparable.
func (i *identity) sameCluster(other *identity) bool {
	if i.cluster != "" && other.cluster != "" {
		return i.cluster == other.cluster
	}
	return i.table == "" || other.table == "" || i.table == other.table && i.created == other.created && i.majorVersion == other.majorVersion
}

// sameTable reports whether two identities have the same table, or physical replicas of it.
func (i *identity) sameTable(other *identity) bool {
	return i.sameCluster(other) && (i.table == "" || other.table == "" || i.table == other.table && i.created == other.created)
}

// succession lists the identities that a process has accepted. The current one is last.
type succession []*identity

var errAlreadyReplaced = errors.New("this process has left this database for another one, and does not return to it")

// validate returns an error if next must not become the current identity.
func (s succession) validate(next *identity) error {
	if len(s) == 0 {
		return nil
	}
	current := s[len(s)-1]
	if next.run == current.run && next.sameTable(current) {
		return nil
	}
	if next.majorVersion < current.majorVersion {
		return fmt.Errorf("the server runs PostgreSQL %d, but this process has seen version %d", next.majorVersion, current.majorVersion)
	}
	// A promoted standby may lag, and so still have a table that its primary had replaced.
	promoted := next.sameCluster(current) && next.run.Timeline > current.run.Timeline
	for _, earlier := range slices.Backward(s) {
		switch {
		case next.sameCluster(earlier) && next.run.Timeline < earlier.run.Timeline:
			return fmt.Errorf("the server is on timeline %d, but this process has seen timeline %d", next.run.Timeline, earlier.run.Timeline)
		case next.sameTable(earlier) && !promoted && (next.run == earlier.run || !next.sameTable(current)):
			return errAlreadyReplaced
		}
	}
	return nil
}

// replacedBy reports whether o has another copy of the data than the current identity, and not only another server.
func (s succession) replacedBy(o *observation) bool {
	if len(s) == 0 {
		return false
	}
	current := s[len(s)-1]
	return !o.sameTable(current) || o.reloadedSince(current.location)
}

// needsIncarnation reports whether another copy of the data may have been served under o's ID. Readers could then not
// tell the two apart.
//
// Servers of earlier versions read the incarnation only when they start, so it must not change without need. A process
// that follows its data to another server, as in an upgrade, knows that the ID is new. One that is starting does not.
func (s succession) needsIncarnation(o *observation) bool {
	starting := len(s) == 0 || s[len(s)-1].table == ""
	usedRun := slices.ContainsFunc(s, func(i *identity) bool { return i.run == o.run })
	usedID := slices.ContainsFunc(s, func(i *identity) bool { return i.id() == o.id() })
	return o.reloadedSince(o.recorded) && (starting || usedRun) || s.replacedBy(o) && usedID
}

// with returns the succession after next was accepted. It drops incomplete identities, which would match every table.
func (s succession) with(next *identity) succession {
	return append(slices.DeleteFunc(s, func(i *identity) bool { return i.table == "" }), next)
}
