package servercmd

import (
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

func TestDescribeTopicRestore(t *testing.T) {
	at := queue.MillisOf(time.Date(2026, 12, 21, 10, 0, 0, 0, time.UTC))
	table := &restore.TableCopy{Table: "Shop-copy", Cost: 2.5, Restore: "spillway restore --stack Shop --time T", Delete: "aws dynamodb delete-table"}
	report := &topicrestore.Report{
		Name: "again", At: wire.Time(at), Totals: topicrestore.Totals{Stored: 12, Bytes: 3000, Oldest: at}, Lost: 2, Fenced: true,
		Config:        record.TopicConfig{Retention: record.Retention{Age: 96 * time.Hour, Bytes: 1e6}},
		Lifted:        record.Retention{Bytes: 1e6},
		Subscriptions: []topicrestore.Subscription{{Name: "sqs", Unfinished: 7, InFlight: 1, MissingTopics: []string{"dead"}}},
		MissingLinks:  []string{"current"},
	}
	for name, c := range map[string]struct {
		result topicResult
		want   string
	}{
		"dry run without a copy": {topicResult{DryRun: true, Copy: table}, `nothing was changed; without --dry-run, this would restore the table into table Shop-copy, and copy topic orders from there
only that copy can show whether the topic existed, and it costs about $2.50 a month (us-east-1) until you delete it
to restore exactly this state:
  spillway restore --stack Shop --time T --topic orders
`},
		"under another name": {topicResult{Report: report, Notices: topicNotices("orders", report), Copy: table}, `restored topic again as of 2026-12-21T10:00:00Z: 12 messages and 0 delayed messages, 3.00 kB

its subscriptions return paused; each will deliver what it had not finished then, even if that was handled later:
SUBSCRIPTION  WILL DELIVER  WERE IN FLIGHT  NOTE  TO RESUME
sqs           at most 7     1               -     spillway subscription resume again sqs

- 2 messages could not be read, and will be skipped
- retention.age begins to drop the restored messages at 2026-12-25T10:00:00Z, even while they are paused
- retention.bytes is off, because it would drop restored messages; once they are handled, run: spillway topic update again --retention-bytes 1MB
- the topic is fenced, but its token could not be restored; set it again with: spillway topic fence again TOKEN
- subscription sqs moves or forwards messages to topics that do not exist; restore or create them: dead
- these links no longer lead to it: current
- producers, forwards and dead-letter settings that name orders do not reach it
- stored messages have new IDs, also in SQS, so earlier IDs and receipts are not valid, and a consumer cannot recognize a repeat by its ID

to restore another topic from table Shop-copy:
  spillway restore --stack Shop --time T --topic TOPIC
that table costs about $2.50 a month (us-east-1); to delete it:
  aws dynamodb delete-table
`},
	} {
		if got := describeTopicRestore("orders", &c.result); got != c.want {
			t.Errorf("%s:\n%s\nwant:\n%s", name, got, c.want)
		}
	}
}
