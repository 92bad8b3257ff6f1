package backupcmd

import (
	"fmt"
	"strings"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/cli/render"
	"github.com/spillway-mq/spillway/pkg/local"
)

// restorer returns the options of a restore that stores the result of its renewal in report.
func (m *restoreMode) restorer(report *local.RenewReport) local.Restorer {
	rs := local.Restorer{OnRenewed: func(r local.RenewReport) { *report = r }}
	if m.verifyOnly {
		rs.Renew = local.RenewNone
	}
	return rs
}

// describeRenewal returns the lines that report a renewal of segments, or "" if it had nothing to do.
func describeRenewal(r local.RenewReport) string {
	var b strings.Builder
	switch {
	case r.Topics == 1:
		b.WriteString("1 topic continues in new segments, so it reuses no message ID\n")
	case r.Topics > 1:
		fmt.Fprintf(&b, "%s continue in new segments, so they reuse no message ID\n", render.Plural(uint64(r.Topics), "topic"))
	}
	for _, d := range r.Damaged {
		b.WriteString(render.Unrenewed(d.Topic, d.Reason) + "\n")
	}
	if len(r.Damaged) > 0 {
		b.WriteString("run spillway fsck; a topic that it repairs reuses message IDs unless you then back up and restore once more\n")
	}
	return b.String()
}
