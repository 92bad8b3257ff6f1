package cluster_test

import (
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/jobs/cluster"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
)

func TestRequireSupport(t *testing.T) {
	for name, c := range map[string]struct {
		version string
		age     time.Duration
		level   record.FormatLevel
		refused bool
	}{
		"older server":                     {version: "v1", age: 100 * time.Second, level: 7, refused: true},
		"older server with a fast clock":   {version: "v1", age: -time.Hour, level: 7, refused: true},
		"older server that died":           {version: "v1", age: 121 * time.Second, level: 7},
		"older server, level that it has":  {version: "v1", level: 6},
		"current server":                   {version: record.ServerVersion("v1"), level: record.FormatLatest},
		"current server, the future level": {version: record.ServerVersion("v1"), level: record.FormatLatest + 1, refused: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := teststore.New(t, teststore.Options{})
			s.PutRecord(&record.Server{ID: "a", Version: c.version, Address: "http://a.test", Heartbeat: queue.MillisOf(s.Now().Add(-c.age))})
			err := cluster.RequireSupport(t.Context(), s.Records, c.level, s.Now())
			if !c.refused {
				s.Must(err)
			} else if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), "a (version v1, http://a.test,") {
				t.Errorf("got %v, want a conflict that names the server", err)
			}
		})
	}
}
