package backupcmd

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/background/fsck"
)

func TestDescribeStackRestore(t *testing.T) {
	at := time.Date(2026, time.January, 31, 12, 0, 0, 0, time.UTC)
	missing := &fsck.Finding{Kind: fsck.Missing, Topic: "orders", Messages: 2, Text: "the data is missing", Effect: "they cannot be read", Remedy: "none"}
	for name, tc := range map[string]struct {
		result restore.Result
		want   string
	}{
		"a dry run": {restore.Result{Steps: []string{"restore", "switch"}, Commands: restore.Commands{Resume: "RESUME"}}, `
nothing was changed; without --dry-run, this would:
  - restore
  - switch
to restore exactly this state:
  RESUME
`},
		"stopped by fsck": {restore.Result{
			State: restore.StateUnfinished, Findings: []*fsck.Finding{missing}, MoreFindings: 3, Commands: restore.Commands{Resume: "RESUME", Cancel: "CANCEL"},
		}, `
missing       the data is missing
              topic orders, 2 messages
              they cannot be read
              fix: none
and 3 more findings
the restore is unfinished: stack Shop still uses table Old, unless CloudFormation is switching it
deletions may be suspended until it ends, so the bucket grows
to resume:
  RESUME
to give up:
  CANCEL
`},
		"finished": {restore.Result{
			State: restore.StateFinished, Time: at, Undeleted: 12, Servers: []string{"http://a"}, GoBackUntil: at.Add(70 * time.Hour), OldTableCost: 4.5,
			Topics: []restore.TopicLoss{
				{Topic: "jobs", Lost: 7, Subscriptions: []restore.SubscriptionLoss{{Subscription: "worker", Redelivered: 2}}},
				{Topic: "orders", Change: restore.Back, Expired: 1},
			},
			Commands: restore.Commands{GoBack: "BACK", DeleteUnusedTable: "DELETE"},
		}, `
stack Shop uses table New, restored as of 2026-01-31T12:00:00Z
undeleted 12 objects

TOPIC   SUBSCRIPTION  CHANGE  LOST  EXPIRED  DELIVERED AGAIN
jobs    -             -       7     0        -
jobs    worker        -       -     -        2
orders  -             back    0     1        -

warning: these servers still use the old table, so what they accept is lost; restart them with --table New: http://a
to go back to the old table, until 2026-02-03T10:00:00Z:
  BACK
the old table costs about $4.50 a month (us-east-1); to delete it:
  DELETE
`},
	} {
		t.Run(name, func(t *testing.T) {
			r := tc.result
			r.Stack, r.OldTable, r.NewTable = "Shop", "Old", "New"
			if got := "\n" + describeStackRestore(&r); got != tc.want {
				t.Errorf("got%swant%s", got, tc.want)
			}
		})
	}
}
