package doctor_test

import (
	"errors"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/doctor"
	"github.com/spillway-mq/spillway/internal/store/postgres"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

func healthyPostgres() *doctor.PostgresFacts {
	f := &doctor.PostgresFacts{ServerConnections: 18, Servers: []doctor.Server{{Endpoint: "https://one"}, {Endpoint: "https://two"}}}
	f.Transport.Value = doctor.Transport{Encrypted: true, Verified: true, ArrivesEncrypted: true}
	f.Status.Value = postgres.Status{
		VersionNumber: 150000, Fsync: true, FullPageWrites: true, Autovacuum: true, Standbys: 1, SynchronousStandbyNames: "standby1",
	}
	f.Replication.Value.Clients = []doctor.ReplicationClient{{Name: "standby1", SyncState: "sync"}}
	f.ConnectionLimits.Value = []doctor.ConnectionLimit{{Name: "max_connections", Used: 20, Limit: 97}}
	f.Hosts.Value.Primaries, f.Autovacuum.Value.TrackCounts, f.Notifications.Value = []string{"db:5432"}, true, true
	f.Schema.Value, f.Leader.Value = postgres.SchemaVersion, doctor.LeaderAlive
	f.Format.Value = storeformat.Writes
	return f
}

// These are the defects that are impractical to produce on a real server. Package pgsurvey tests the others.
func TestPostgresFindings(t *testing.T) {
	t.Parallel()
	type facts = doctor.PostgresFacts
	type problems = map[string]doctor.Status
	failure := &doctor.LookupError{Text: "connection reset"}
	transport := func(t doctor.Transport, pooled bool) func(*facts) {
		return func(f *facts) { f.Transport.Value, f.Pooled = t, pooled }
	}
	heldBy := func(holders ...postgres.VacuumHolder) func(*facts) {
		return func(f *facts) { f.Status.Value.VacuumHolders = holders }
	}
	for name, c := range map[string]struct {
		change func(*facts)
		want   problems
	}{
		"healthy":           {func(*facts) {}, nil},
		"old version":       {func(f *facts) { f.Status.Value.VersionNumber = 140012 }, problems{"postgres.version": doctor.Warn}},
		"older format":      {func(f *facts) { f.Format.Value-- }, problems{}},
		"newer format":      {func(f *facts) { f.Format.Value++ }, problems{"format": doctor.Fail}},
		"fsync off":         {func(f *facts) { f.Status.Value.Fsync = false }, problems{"postgres.fsync": doctor.Fail}},
		"Neon":              {func(f *facts) { f.Status.Value.Fsync, f.Status.Value.Durable = false, true }, nil},
		"fsync off by flag": {func(f *facts) { f.Status.Value.Fsync, f.AllowFsyncOff = false, true }, problems{"postgres.fsync": doctor.Warn}},
		"failed lookups": {
			func(f *facts) {
				f.Replication.Failure, f.Schema.Failure, f.Autovacuum.Failure = failure, failure, failure
			},
			problems{"postgres.standby": doctor.Unknown, "schema": doctor.Unknown, "postgres.autovacuum": doctor.Unknown},
		},

		"clock ahead":            {func(f *facts) { f.Skew.Value.Offset = -time.Minute }, problems{"clock": doctor.Warn}},
		"clock behind":           {func(f *facts) { f.Skew.Value.Offset = time.Minute }, problems{"clock": doctor.Warn}},
		"clock read too slowly":  {func(f *facts) { f.Skew.Value.Error = 5 * time.Second }, problems{"clock": doctor.Unknown}},
		"server's clock off":     {func(f *facts) { f.Servers[1].ClockOffset.Value = -45 * time.Second }, problems{"server.clock": doctor.Warn}},
		"server's clock far off": {func(f *facts) { f.Servers[1].ClockOffset.Value = 2 * time.Hour }, problems{"server.clock": doctor.Fail}},
		"server's clock unread":  {func(f *facts) { f.Servers[0].ClockOffset.Failure = failure }, problems{"server.clock": doctor.Unknown}},

		"server down":            {func(f *facts) { f.Servers[1].Error = errors.New("connection refused") }, problems{"server": doctor.Fail}},
		"server without an ID":   {func(f *facts) { f.Servers[0].Deployment.Failure = failure }, problems{"server": doctor.Unknown}},
		"server on a copy":       {func(f *facts) { f.Leader.Value = doctor.LeaderDead }, problems{"server": doctor.Warn, "leader": doctor.Fail}},
		"database without an ID": {func(f *facts) { f.Deployment.Failure = failure }, problems{"server": doctor.Unknown}},

		"no TLS":                         {transport(doctor.Transport{}, false), problems{"postgres.tls": doctor.Warn}},
		"unverified TLS":                 {transport(doctor.Transport{Encrypted: true, ArrivesEncrypted: true}, false), problems{"postgres.tls": doctor.Warn}},
		"local proxy to a remote server": {transport(doctor.Transport{Local: true}, false), problems{"postgres.tls": doctor.Unknown}},
		"TLS to a pooler beside the server": {
			transport(doctor.Transport{Encrypted: true, Verified: true, ArrivesLocal: true}, true), problems{"postgres.connections": doctor.Unknown},
		},
		"TLS to a pooler elsewhere": {
			transport(doctor.Transport{Encrypted: true, Verified: true, ArrivesEncrypted: true}, true),
			problems{"postgres.tls": doctor.Unknown, "postgres.connections": doctor.Unknown},
		},

		"old transaction":                    {heldBy(postgres.VacuumHolder{HasAge: true, Age: time.Hour}), problems{"postgres.snapshots": doctor.Warn}},
		"short transaction on a busy server": {heldBy(postgres.VacuumHolder{HasAge: true, Age: time.Second, Transactions: 1e6}), nil},
		"standby that keeps up":              {heldBy(postgres.VacuumHolder{Kind: postgres.HolderStandby, Transactions: 50}), nil},
		"old transaction behind a standby": {
			heldBy(postgres.VacuumHolder{Kind: postgres.HolderStandby, Transactions: 50}, postgres.VacuumHolder{HasAge: true, Age: time.Hour}),
			problems{"postgres.snapshots": doctor.Warn},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := healthyPostgres()
			c.change(f)
			got := problems{}
			for _, finding := range doctor.ExaminePostgres(f) {
				if finding.Status != doctor.OK {
					got[finding.Check] = finding.Status
				}
				if (finding.Fix == "") != (finding.Status == doctor.OK) {
					t.Errorf("exactly the problems must have a fix: %+v", finding)
				}
			}
			if !maps.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}

func TestSynchronousStandbyNames(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		// clients has the form "name:state". The state is empty if it is hidden.
		setting, clients string
		want             doctor.Status
	}{
		{"a", "a:sync", doctor.OK},
		{"a", "b:async", doctor.Fail},
		{"a", "a:potential", doctor.Fail}, // still catching up
		{"a", "a:", doctor.Unknown},
		{"a", "b:", doctor.Fail},
		{"a", "", doctor.Fail},
		{"a, B", "b:", doctor.Unknown},
		{"*", "b:", doctor.Unknown},
		{`"x,""y""", c`, `x,"y":`, doctor.Unknown},
		{`"x,""y""", c`, "x:", doctor.Fail},
		{"2", "2:", doctor.Unknown},
		{"2 (a, b)", "a:sync", doctor.Fail},
		{"FIRST 1 (a, b)", "a:sync b:potential", doctor.OK},
		{"first 2(a,b,c)", "a: d:", doctor.Fail},
		{"FIRST 2 (a, b, c)", "a: c:", doctor.Unknown},
		{"ANY 1 (a, b)", "b:quorum", doctor.OK},
		{"ANY 1 (a, b)", "any: 1:", doctor.Fail},
		{"ANY 2 (a, b)", "a:quorum c:async", doctor.Fail},
		{"ANY 2 (*)", "a:quorum c:quorum", doctor.OK},
		{"*", "logical:sync", doctor.Warn},
		{"a", "a:sync logical:async", doctor.OK},
	} {
		f := healthyPostgres()
		f.Status.Value.SynchronousStandbyNames, f.Replication.Value.Clients = c.setting, nil
		for client := range strings.FieldsSeq(c.clients) {
			name, state, _ := strings.Cut(client, ":")
			f.Replication.Value.Clients = append(f.Replication.Value.Clients,
				doctor.ReplicationClient{Name: name, SyncState: state, Logical: name == "logical"})
		}
		findings := doctor.ExaminePostgres(f)
		got := findings[slices.IndexFunc(findings, func(f doctor.Finding) bool { return f.Check == "postgres.standby" })]
		if got.Status != c.want {
			t.Errorf("%s with the clients %q: got %+v, want %s", c.setting, c.clients, got, c.want)
		}
	}
}
