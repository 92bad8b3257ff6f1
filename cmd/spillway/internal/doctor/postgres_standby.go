package doctor

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/spillway-mq/spillway/internal/lib/manual"
	"github.com/spillway-mq/spillway/internal/store/postgres"
)

// Replication describes the replication clients of the primary.
type Replication struct {
	Clients []ReplicationClient
	// Stalled reports whether a commit that this user may see has waited for a standby for several seconds.
	Stalled bool
}

// ReplicationClient is a row of pg_stat_replication.
type ReplicationClient struct {
	// Name is the application_name, which synchronous_standby_names refers to.
	Name string
	// SyncState is empty if this user may not see it.
	SyncState string
	// Logical reports whether the client uses logical replication.
	Logical bool
}

// fixGrantStatistics lets doctor see the state of standbys and of other users' sessions.
const fixGrantStatistics = "GRANT pg_read_all_stats TO the user, or run doctor as a user who has that role"

func (f *PostgresFacts) checkStandby(c check, s postgres.Status) Finding {
	switch {
	case !s.Synchronous() && s.Standbys > 0:
		return c.bad(Warn, "name a standby in synchronous_standby_names",
			"no standby is synchronous: a failover loses acknowledged messages")
	case !s.Synchronous():
		return c.bad(Warn, "add a synchronous standby ("+manual.Link("docs/guides/high-availability.md")+"), unless the storage itself is replicated",
			"there is no standby: losing the database's disk loses messages")
	}
	return examine(c, f.Replication, func(c check, r Replication) Finding { return checkSynchronous(c, s.SynchronousStandbyNames, r) })
}

// checkSynchronous checks that the standbys which synchronous_standby_names asks for are there.
func checkSynchronous(c check, setting string, r Replication) Finding {
	required, names := parseStandbyNames(setting)
	var synchronous, hidden, logical []string
	for _, client := range r.Clients {
		named := slices.ContainsFunc(names, func(name string) bool { return name == "*" || strings.EqualFold(name, client.Name) })
		switch {
		case client.SyncState == "sync" || client.SyncState == "quorum":
			synchronous = append(synchronous, client.Name)
		case client.SyncState == "" && named:
			hidden = append(hidden, client.Name)
		default:
			continue
		}
		if client.Logical {
			logical = append(logical, client.Name)
		}
	}
	switch available := len(synchronous) + len(hidden); {
	case available < required:
		return c.bad(Fail, "start the standby, or correct synchronous_standby_names or the standby's application_name",
			"no commit can finish: synchronous_standby_names is %s, and %d of the %d required standbys are available", setting, available, required)
	case r.Stalled:
		return c.bad(Fail, "check the standby and its network", "commits are waiting for %s, which does not respond", setting)
	case len(logical) > 0:
		return c.bad(Warn, "name only physical standbys in synchronous_standby_names",
			"the logical replication client %s can confirm commits, but cannot be promoted", strings.Join(logical, ", "))
	case len(synchronous) < required:
		return c.bad(Unknown, fixGrantStatistics,
			"commits wait for %s; connected: %s; this user may not see whether they are in sync", setting, strings.Join(hidden, ", "))
	}
	return c.ok("commits wait for %s; in sync: %s", setting, strings.Join(synchronous, ", "))
}

var (
	countedStandbys = regexp.MustCompile(`(?is)^\s*(?:(?:first|any)\s+)?(\d+)\s*\((.*)\)\s*$`)
	standbyName     = regexp.MustCompile(`"(?:[^"]|"")*"|[^\s,"]+`)
)

// parseStandbyNames parses a valid synchronous_standby_names: a list of names, or [FIRST | ANY] n (list). It returns how many
// of the named standbys a commit waits for.
func parseStandbyNames(setting string) (required int, names []string) {
	required = 1
	if m := countedStandbys.FindStringSubmatch(setting); m != nil {
		required, _ = strconv.Atoi(m[1]) // PostgreSQL has validated the number
		setting = m[2]
	}
	for _, name := range standbyName.FindAllString(setting, -1) {
		if name[0] == '"' {
			name = strings.ReplaceAll(name[1:len(name)-1], `""`, `"`)
		}
		names = append(names, name)
	}
	return required, names
}
