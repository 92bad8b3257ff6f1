package backupcmd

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
		Subscriptions: []topicrestore.Subscription{{Name: "sqs", Unfinished: 7, UpperBound: true, InFlight: 1, MissingTopics: []string{"dead"}}},
		MissingLinks:  []string{"current"},
	}
	empty := &topicrestore.Report{
		Name: "jobs", At: wire.Time(at), Totals: topicrestore.Totals{Expired: 1}, Lost: 3, LostCause: "the copy lacks their records",
		Subscriptions: []topicrestore.Subscription{{Name: "sqs"}},
	}
	for name, c := range map[string]struct {
		result topicResult
		want   string
	}{
		"dry run without a copy": {topicResult{DryRun: true, Copy: table, Command: table.Restore + " --topic orders --as again"}, `nothing was changed; without --dry-run, this would restore the table into table Shop-copy, and copy topic orders from there
only that copy can show whether the topic existed, and it costs about $2.50 a month (us-east-1) until you delete it
to restore exactly this state:
  spillway restore --stack Shop --time T --topic orders --as again
`},
		"from a database": {topicResult{Report: empty, Notices: topicNotices("jobs.fifo", empty)}, `restored topic jobs from the copy (last message or change of settings at 2026-12-21T10:00:00Z): 0 messages and 0 delayed messages, 0 B; 3 messages cannot be restored

its subscriptions return paused; each will deliver what it had not finished then, even if that was handled later:
SUBSCRIPTION  WILL DELIVER  WERE IN FLIGHT  NOTE  TO RESUME
sqs           0             0               -     spillway subscription resume jobs sqs

- 3 messages cannot be restored: the copy lacks their records
- at least 1 message passed the time to live since then, and will not be delivered
- producers, forwards and dead-letter settings that name jobs.fifo do not reach it
- it keeps its FIFO settings, but its name lacks .fifo, by which AWS clients and tools recognize a FIFO queue or topic
- stored messages have new IDs, also in SQS, so earlier IDs and receipts are not valid, and a consumer cannot recognize a repeat by its ID
`},
		"under another name": {topicResult{Report: report, Notices: topicNotices("orders", report), Copy: table}, `restored topic again as of 2026-12-21T10:00:00Z: 12 messages and 0 delayed messages, 3.00 kB; 2 messages cannot be restored

its subscriptions return paused; each will deliver what it had not finished then, even if that was handled later:
SUBSCRIPTION  WILL DELIVER  WERE IN FLIGHT  NOTE  TO RESUME
sqs           at most 7     1               -     spillway subscription resume again sqs

- 2 messages cannot be restored: the data is missing or damaged
- retention.age begins to drop the restored messages at 2026-12-25T10:00:00Z, even while they are paused
- retention.bytes is off, because it would drop restored messages; once they are handled, run: spillway topic update again --retention-bytes 1MB
- the topic is fenced, but its token could not be restored; set it again with: spillway topic fence again TOKEN
- subscription sqs sends messages to topics that do not exist; restore or create them: dead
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
