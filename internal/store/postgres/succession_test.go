package postgres

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/store/primary"
)

func identityAt(cluster, table string, timeline uint32, started int64) *identity {
	return &identity{
		run: primary.ID{Timeline: timeline, Started: started}, location: location{table: table, file: table},
		cluster: cluster, created: cluster, majorVersion: 17,
	}
}

func TestSuccessionValidatesTheNextDatabase(t *testing.T) {
	const returned, older = "does not return", "has seen timeline"
	at := identityAt
	first, upgraded := at("a", "t", 2, 1), at("b", "t", 1, 2)
	upgraded.majorVersion++
	for name, c := range map[string]struct {
		path    succession
		refusal string // of the last step
	}{
		"restart":                      {succession{first, at("a", "t", 2, 2)}, ""},
		"promotion":                    {succession{first, at("a", "t", 3, 0)}, ""},
		"two restores":                 {succession{first, at("a", "u", 2, 1), at("a", "v", 2, 1)}, ""},
		"upgrade":                      {succession{{run: first.run}, first, upgraded}, ""},
		"restart after a switchover":   {succession{first, at("b", "t", 1, 2), at("b", "t", 1, 3)}, ""},
		"new copy in the old cluster":  {succession{first, at("b", "t", 1, 2), at("a", "u", 2, 1)}, ""},
		"old primary":                  {succession{first, at("a", "t", 1, 2)}, older},
		"old primary after a restore":  {succession{first, at("a", "u", 2, 1), at("a", "t", 1, 2)}, older},
		"old primary, hidden timeline": {succession{at("a", "t", 0, 1), at("a", "t", 0, 2), at("a", "t", 0, 1)}, returned},
		"old database":                 {succession{first, at("a", "u", 2, 1), first}, returned},
		"old cluster":                  {succession{first, at("b", "t", 1, 2), first}, returned},
		"old cluster after a failover": {succession{first, at("b", "t", 1, 2), at("a", "t", 3, 3)}, returned},
		"older major version":          {succession{upgraded, first}, "runs PostgreSQL 17"},
	} {
		t.Run(name, func(t *testing.T) {
			for _, hideCluster := range []bool{false, true} {
				var s succession
				for i, step := range c.path {
					next := *step
					if hideCluster {
						next.cluster = ""
					}
					refused := i == len(c.path)-1 && c.refusal != ""
					if err := s.validate(&next); (err != nil) != refused || refused && !strings.Contains(err.Error(), c.refusal) {
						t.Errorf("step %d, hidden system identifier %t: got %v", i, hideCluster, err)
					}
					s = s.with(&next)
				}
			}
		})
	}
}

func TestSuccessionAcceptsAStandbyThatLacksTheRestore(t *testing.T) {
	s := succession{identityAt("a", "t", 1, 1), identityAt("a", "u", 1, 1)}
	if err := s.validate(identityAt("a", "t", 2, 2)); err != nil {
		t.Error(err)
	}
}

func TestIncarnationChangesOnlyIfTheIDCouldRepeat(t *testing.T) {
	first, restored := identityAt("a", "t", 1, 1), *identityAt("a", "u", 1, 1)
	newFile, renewed := *first, restored
	newFile.file, renewed.incarnation = "other", 7
	running, starting := succession{first}, succession{{run: first.run}}
	for name, c := range map[string]struct {
		s    succession
		o    observation
		want bool
	}{
		"start beside an earlier version": {starting, observation{identity: *first}, false},
		"start after a restore":           {starting, observation{identity: restored, recorded: first.location}, true},
		"restore":                         {running, observation{identity: restored, recorded: first.location}, true},
		"dump of an earlier version":      {running, observation{identity: restored}, true},
		"dump with another incarnation":   {running, observation{identity: renewed, recorded: first.location}, true},
		"another server was first":        {running, observation{identity: renewed, recorded: renewed.location}, false},
		"TRUNCATE":                        {running, observation{identity: newFile, recorded: first.location}, true},
		"VACUUM FULL":                     {running, observation{identity: newFile, recorded: first.location, rewritten: true}, false},
		"logical switchover":              {running, observation{identity: *identityAt("b", "u", 1, 2), recorded: first.location}, false},
	} {
		if got := c.s.needsIncarnation(&c.o); got != c.want {
			t.Errorf("%s: got %t, want %t", name, got, c.want)
		}
	}
}
