package compat

import (
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/tests/support/repacktest"
)

// backlogLimit stores a topic with a backlog limit.
func (s *scenario) backlogLimit() {
	s.do("PUT /v1/topics/bounded", `{"max_backlog_bytes":1048576}`)
	s.record(step{Do: "GET /v1/topics/bounded"})
}

// freedSpace stores repacked messages, and a ref that has lost its bytes on a full disk but still identifies its request.
func (s *scenario) freedSpace() {
	ctx := s.t.Context()
	must(s.t, repacktest.RepackAll(ctx, s.system.Topics, s.system.Compact))
	s.do("PUT /v1/topics/emptied", "")
	s.doAndRecord("POST /v1/topics/emptied/messages", `{"producer":{"id":"p","sequence":1},"messages":[{"body":"purged"}]}`)
	s.do("POST /v1/topics/emptied/purge", "")
	full := diskspace.New(s.dir, diskspace.Options{Measure: func(string) (int64, int64, error) { return 1 << 30, 0, nil }})
	must(s.t, system.New(system.Deps{Meta: s.records, Blob: s.objects, Clock: s.now, Disk: full}).Compact.Reclaim(ctx))
	s.record(step{Do: "GET /v1/topics/emptied/messages"})
}
