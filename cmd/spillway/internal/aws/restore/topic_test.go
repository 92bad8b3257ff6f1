package restore_test

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/server/topicrestore"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

var orders = topicrestore.Request{Topic: "orders"}

func (in *incident) copyTable() string {
	return stackName + "-copy-" + in.at.Format("20060102T150405Z")
}

func (in *incident) restoreTopic(r *restore.Restorer, req topicrestore.Request) (*restore.TopicResult, error) {
	return r.RestoreTopic(in.t.Context(), confirmed(restore.Options{Time: in.at}), req)
}

func (p *process) records() (all []meta.Item) {
	p.t.Helper()
	for found, err := range meta.ScanAll(p.t.Context(), p.stores.Meta) {
		must(p.t, err)
		all = append(all, found.Item)
	}
	return all
}

// wantTopicRestored checks that the incident's deleted topic is back, and that nothing else has changed.
func (in *incident) wantTopicRestored(result *restore.TopicResult) {
	t := in.t
	t.Helper()
	wantEqual(t, "subscriptions", result.Report.Subscriptions, []topicrestore.Subscription{{Name: "billing", Unfinished: 1}})
	if in.stack.table != oldTable || len(in.tables) != 2 || in.tables[in.copyTable()].ttl != "" {
		t.Errorf("the stack uses table %s of %+v, want its own, and a copy without a time to live", in.stack.table, in.tables)
	}
	wantEqual(t, "deleted objects", in.objects.Deleted(bucket), slices.Sorted(slices.Values([]string{in.needed, in.unneeded})))
	in.wantGate(oldTable, bucketowner.StateOpen)
	in.objects.Expire(bucket, in.needed)
	p := in.open(oldTable)
	if n := p.consume("orders", "billing", 10); n != 0 {
		t.Errorf("the paused subscription has delivered %d messages", n)
	}
	_, err := p.Topics.PauseSubscription(t.Context(), "orders", "billing", false)
	must(t, err)
	if orders, jobs := p.consume("orders", "billing", 10), p.consume("jobs", record.SQSSubscription, 10); orders != 1 || jobs != 0 {
		t.Errorf("got %d messages of the deleted topic and %d of another, want 1 and 0", orders, jobs)
	}
	p.openSegment("invoices") // which is newer than the copy
}

func TestRestoreTopic(t *testing.T) {
	in := newIncident(t)
	_, err := in.restoreTopic(in.restorer(nil), topicrestore.Request{Topic: "order"})
	wantError(t, err, queue.KindNotFound, "These topics existed then, and do not now: orders")
	copied := in.open(in.copyTable()).records()

	planned, err := in.restoreTopic(in.readOnly(), topicrestore.Request{Topic: "orders", DryRun: true})
	must(t, err)
	// An existing copy needs no confirmation.
	result, err := in.restorer(nil).RestoreTopic(t.Context(), restore.Options{Stack: stackName, Time: in.at}, orders)
	must(t, err)
	wantEqual(t, "the result of the dry run", planned, result)
	wantEqual(t, "copy", result.Copy, restore.TableCopy{
		Table: in.copyTable(), Exists: true, Cost: 2.5, Restore: command + "--time " + restore.FormatTime(in.at),
		Delete: "aws dynamodb delete-table --region " + region + " --table-name " + in.copyTable(),
	})
	if again, err := in.restoreTopic(in.readOnly(), orders); err != nil || !again.Report.Repeated {
		t.Errorf("the repeated command returned %+v, %v", again, err)
	}

	// The copy serves further topics. This one has a cursor.
	_, err = in.restoreTopic(in.restorer(nil), topicrestore.Request{Topic: "jobs", As: "earlier-jobs"})
	must(t, err)
	p := in.open(oldTable)
	_, err = p.Topics.PauseSubscription(t.Context(), "earlier-jobs", record.SQSSubscription, false)
	must(t, err)
	if n := p.consume("earlier-jobs", record.SQSSubscription, 10); n != 2 {
		t.Errorf("got %d messages of the second topic, want 2", n)
	}
	in.wantTopicRestored(result)
	if !reflect.DeepEqual(in.open(in.copyTable()).records(), copied) {
		t.Error("the copy was changed")
	}
}

func TestTopicIsCheckedBeforeTheTableIsCopied(t *testing.T) {
	in := newIncident(t)
	planned, err := in.restoreTopic(in.readOnly(), topicrestore.Request{Topic: "orders", DryRun: true})
	if err != nil || planned.Report != nil || planned.Copy.Exists {
		t.Errorf("the dry run returned %+v, %v", planned, err)
	}
	declined := errors.New("declined")
	_, err = in.readOnly().RestoreTopic(t.Context(), restore.Options{Stack: stackName, Time: in.at, Confirm: func(_ context.Context, effect string) error {
		if !strings.Contains(effect, "$2.50 a month") {
			t.Errorf("the question %q lacks the price", effect)
		}
		return declined
	}}, orders)
	if !errors.Is(err, declined) {
		t.Errorf("got %v, want the error of the confirmation", err)
	}
	_, err = in.readOnly().RestoreTopic(t.Context(), restore.Options{Stack: stackName, Time: in.at.Add(-30 * day)}, orders)
	wantError(t, err, queue.KindInvalid, "--time: "+restore.FormatTime(in.at.Add(-30*day))+" is outside the restore window")

	in.old.create("orders", topics.Config{})
	_, err = in.restoreTopic(in.readOnly(), orders)
	wantError(t, err, queue.KindExists, "--as NEW")
}

func TestPrintedCommandsKeepTheFlags(t *testing.T) {
	in := newIncident(t)
	at := command + "--time " + restore.FormatTime(in.at)
	topic, err := in.restoreTopic(in.readOnly(), topicrestore.Request{Topic: "orders", As: "again", AllowMissing: true, DryRun: true})
	must(t, err)
	wantEqual(t, "the command for a topic", topic.Command, at+" --allow-missing --topic orders --as again")

	planned, err := in.restore(restore.Options{Time: in.at, AllowMissing: true, DryRun: true})
	must(t, err)
	wantEqual(t, "the command of a dry run", planned.Commands.Resume, at+" --allow-missing")

	in.objects.Expire(bucket, in.needed)
	unfinished, err := in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindCorrupt, "missing")
	wantEqual(t, "the command that resumes", unfinished.Commands.Resume, at)
	_, err = in.restoreTopic(in.readOnly(), orders)
	wantError(t, err, queue.KindConflict, "resume it with: "+at+";")
}

func TestTopicWithAnExpiredBody(t *testing.T) {
	in := newIncident(t)
	in.objects.Expire(bucket, in.needed)
	_, err := in.restoreTopic(in.restorer(nil), orders)
	wantError(t, err, queue.KindCorrupt, "1 of its 1 messages cannot be restored: objects such as "+in.needed+" do not exist, and bucket "+bucket+
		" has probably expired their versions")
	in.keepDays = 0
	_, err = in.restoreTopic(in.readOnly(), topicrestore.Request{Topic: "orders", DryRun: true})
	wantError(t, err, queue.KindCorrupt, "has no versioning, so it keeps no deleted objects; --allow-missing restores the topic without messages")
	result, err := in.restoreTopic(in.restorer(nil), topicrestore.Request{Topic: "orders", AllowMissing: true})
	if err != nil || result.Report.Lost != 1 {
		t.Errorf("got %+v, %v, want 1 lost message", result, err)
	}
}

func TestTopicIsNotRestoredIntoATableThatIsBeingReplaced(t *testing.T) {
	in := newIncident(t)
	in.objects.Expire(bucket, in.needed)
	_, err := in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindCorrupt, "missing")
	_, err = in.restoreTopic(in.readOnly(), orders)
	wantError(t, err, queue.KindConflict, "is unfinished")
}

func TestTopicRestoreResumesAfterAnyWrite_Slow(t *testing.T) {
	for name, f := range map[string]fault{"rejected": rejected, "stopped": stoppedAfter} {
		t.Run(name, func(t *testing.T) {
			eachFault(t, func(t *testing.T, n int) []string {
				in := newIncident(t)
				calls := in.interrupted(n, call.writes, f, func(ctx context.Context, r *restore.Restorer) {
					if result, err := r.RestoreTopic(ctx, confirmed(restore.Options{Time: in.at}), orders); result == nil && len(in.tables) > 1 {
						t.Errorf("the error %q does not name the copy", err)
					}
				})
				result, err := in.restoreTopic(in.restorer(nil), orders)
				must(t, err)
				in.wantTopicRestored(result)
				return calls
			})
		})
	}
}
