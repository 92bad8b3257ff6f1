package compat

import (
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
)

// registerServer stores what a killed server leaves behind. The fsck at the end of each replay must accept it.
func (s *scenario) registerServer() {
	ctx := s.t.Context()
	for _, r := range []meta.Record{
		&record.Format{Number: storeformat.Writes},
		&record.Server{ID: "a", Address: "http://127.0.0.1:1", Reads: storeformat.Reads, Interval: time.Second},
		&record.PeerSecret{Secret: []byte("example")},
	} {
		must(s.t, meta.Commit(ctx, s.records, meta.Put{Record: r, Version: 1}))
	}
}
