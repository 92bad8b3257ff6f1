package restore_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/storeformat"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	command = "spillway restore --stack " + stackName + " --region " + region + " "
	day     = 24 * time.Hour
)

func TestRestore(t *testing.T) {
	in := newIncident(t)
	began := in.now()
	result := in.mustRestore(restore.Options{Time: in.at})
	if result.Undeleted != 1 || result.OldTableCost != 4.5 || result.Commands.GoBack != command+"--table "+oldTable {
		t.Errorf("got %+v, want 1 undeleted object, $4.50 for 10 GB with recovery, and the command to go back", result)
	}
	if until := result.GoBackUntil; until.Before(began.Add(70*time.Hour)) || until.After(in.now().Add(70*time.Hour)) {
		t.Errorf("one can go back until %s, want 2 hours less than 3 days after the switch", until)
	}
	in.wantRestored(result)

	again, err := in.readOnly().Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	must(t, err)
	wantEqual(t, "the result of the repeated command", again, result)
}

func TestObjectsAreUndeletedOnlyAfterRunningDeletionsHaveEnded(t *testing.T) {
	in := newIncident(t)
	var suspended, undeleted time.Time
	_, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		switch {
		case strings.HasPrefix(c.name, "PUT segments/table-") && suspended.IsZero():
			suspended = in.now()
		case c.name == "DELETE "+in.needed:
			undeleted = in.now()
		case c.name == "ExecuteChangeSet" && undeleted.IsZero():
			t.Error("the stack is switched before its objects are undeleted")
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	must(t, err)
	if suspended.IsZero() || undeleted.Sub(suspended) < bucketowner.DrainTime {
		t.Errorf("deletions were suspended at %s, and the object was undeleted at %s", suspended, undeleted)
	}
}

func TestRestoreWaitsForTheBackupToReachTheTime(t *testing.T) {
	a, _ := deploy(t)
	at := a.backUp()
	must(t, a.sleep(t.Context(), backupLag-3*time.Millisecond))
	a.mustRestore(restore.Options{Time: at})
}

func TestNothingChangesWithoutConfirmation(t *testing.T) {
	in := newIncident(t)
	planned, err := in.readOnly().Restore(t.Context(), restore.Options{Stack: stackName, Time: in.at, DryRun: true})
	must(t, err)
	steps := strings.Join(planned.Steps, "; ")
	if planned.State != restore.StatePlanned || !strings.Contains(steps, "from 4000 to 9000 write units") || !strings.Contains(steps, in.newTable()) {
		t.Errorf("got %+v, want a plan that names the new table and the price of its warming", planned)
	}
	declined := errors.New("declined")
	result, err := in.readOnly().Restore(t.Context(), restore.Options{
		Stack: stackName, Time: in.at, Confirm: func(context.Context, string) error { return declined },
	})
	if result != nil || !errors.Is(err, declined) {
		t.Errorf("got %+v and %v, want only the refusal", result, err)
	}
}

func TestRefusals(t *testing.T) {
	for name, tc := range map[string]struct {
		change func(*account, *restore.Options)
		kind   queue.Kind
		text   string
	}{
		"no recovery":       {func(a *account, _ *restore.Options) { a.tables[oldTable].recoveryDays = 0 }, queue.KindConflict, "no point-in-time recovery"},
		"before the table":  {func(_ *account, o *restore.Options) { o.Time = o.Time.Add(-4 * day) }, queue.KindInvalid, "restore window of table"},
		"within the margin": {func(_ *account, o *restore.Options) { o.Time = o.Time.Add(-71 * time.Hour) }, queue.KindInvalid, "keeps deleted objects for 3 days"},
		"no versioning":     {func(a *account, _ *restore.Options) { a.keepDays = 0 }, queue.KindInvalid, "--allow-missing"},
		"a failed rollback": {func(a *account, _ *restore.Options) { a.stack.status = "UPDATE_ROLLBACK_FAILED" }, queue.KindConflict, "continue-update-rollback"},
		"old functions":     {func(a *account, _ *restore.Options) { a.stack.honorsGate = false }, queue.KindConflict, "deploy this version first"},
		"data=destroy":      {func(a *account, _ *restore.Options) { a.stack.settings = `{"data":"destroy"}` }, queue.KindConflict, "data=keep"},
		"a deleted table":   {func(a *account, _ *restore.Options) { delete(a.tables, oldTable) }, queue.KindConflict, "no longer exists"},
		"an old server": {func(a *account, _ *restore.Options) {
			a.open(oldTable).putRecord(&record.Server{ID: "s1", Version: "v0", Heartbeat: queue.MillisOf(a.now())})
		}, queue.KindConflict, "these running servers cannot read"},
		"a stack on a copy of the original": {func(a *account, _ *restore.Options) {
			a.createTable("Original")
			a.tables["Original"] = &fakeTable{}
			must(t, a.open("Original").Gate.TakeOver(t.Context()))
		}, queue.KindConflict, "belongs to table Original"},
		"an adopted table without a token": {func(a *account, _ *restore.Options) {
			a.open(oldTable).forgetChoice()
			a.stack.settings = `{"table":"` + oldTable + `"}`
		}, queue.KindConflict, "run once: spillway takeover"},
		"a table with the new name": {func(a *account, o *restore.Options) {
			a.tables[stackName+"-restored-"+o.Time.Format("20060102T150405Z")] = &fakeTable{}
		}, queue.KindConflict, "exists already"},
		"the table in use": {func(_ *account, o *restore.Options) { *o = restore.Options{Table: oldTable} }, queue.KindConflict, "already"},
		"an unknown table": {func(_ *account, o *restore.Options) { *o = restore.Options{Table: "Typo"} }, queue.KindNotFound, "Typo"},
		"a table with a dropped key": {func(a *account, o *restore.Options) {
			a.createTable("Other")
			a.tables[oldTable].key = ""
			a.tables["Other"], *o = &fakeTable{key: "arn:dropped"}, restore.Options{Table: "Other"}
		}, queue.KindConflict, "arn:dropped in the setting previousKmsKeys"},
		"another deployment's table": {func(a *account, o *restore.Options) {
			a.createTable("Other")
			a.tables["Other"], *o = &fakeTable{}, restore.Options{Table: "Other"}
		}, queue.KindConflict, bucket},
	} {
		t.Run(name, func(t *testing.T) {
			a, _ := deploy(t)
			o := restore.Options{Time: a.now()}
			tc.change(a, &o)
			_, err := a.readOnly().Restore(t.Context(), confirmed(o))
			wantError(t, err, tc.kind, tc.text)
		})
	}
}

func TestStackThatCreatedItsStoresIsRestoredWithoutATakeover(t *testing.T) {
	in := newIncident(t)
	in.old.forgetChoice()
	in.wantRestored(in.mustRestore(restore.Options{Time: in.at}))
}

func TestMissingBodyStopsTheRestoreUntilItIsAllowed(t *testing.T) {
	in := newIncident(t)
	in.objects.Expire(bucket, in.needed)
	result, err := in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindCorrupt, "--allow-missing")
	resume := command + "--time " + restore.FormatTime(in.at)
	wantEqual(t, "commands", result.Commands, restore.Commands{Resume: resume, Cancel: command + "--cancel"})
	if in.stack.table != oldTable || in.tables[in.newTable()].ttl != "" {
		t.Errorf("the stack uses table %s, and the new one has the settings %+v; want no change", in.stack.table, in.tables[in.newTable()])
	}
	in.wantGate(oldTable, bucketowner.StateClosed)

	_, err = in.readOnly().Restore(t.Context(), confirmed(restore.Options{Time: in.at.Add(time.Minute)})) // as a relative time does
	wantError(t, err, queue.KindConflict, resume)

	must(t, in.sleep(t.Context(), 4*day)) // the table is restored, so its window no longer matters
	result = in.mustRestore(restore.Options{Time: in.at, AllowMissing: true})
	if len(result.Findings) != 1 || result.Findings[0].Topic != "orders" || in.stack.table != in.newTable() {
		t.Errorf("got %+v, want a switch with one finding in topic orders", result)
	}
}

func TestPartOfATransactionIsOnlyReported(t *testing.T) {
	a, p := deploy(t)
	p.create("orders", topics.Config{}, "billing")
	_, segment := p.openSegment("orders")
	subscription, err := p.Topics.Subscription(t.Context(), "orders", "billing")
	must(t, err)
	p.putRecord(&record.Cursor{Subscription: subscription.ID, Segment: segment, Committed: 5, Next: 5})
	at := a.backUp()
	must(t, a.sleep(t.Context(), backupLag))
	if result := a.mustRestore(restore.Options{Time: at}); len(result.Findings) != 1 {
		t.Errorf("got the findings %+v, want the cursor that is ahead of its segment", result.Findings)
	}
}

func TestCancel(t *testing.T) {
	in := newIncident(t)
	_, err := in.readOnly().Cancel(t.Context(), confirmed(restore.Options{}))
	wantError(t, err, queue.KindConflict, "no unfinished restore")
	in.stack.fails = true
	_, err = in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindConflict, "UPDATE_ROLLBACK_COMPLETE")
	_, err = in.readOnly().Cancel(t.Context(), restore.Options{Stack: stackName, DryRun: true})
	must(t, err)

	for range 2 {
		result, err := in.restorer(nil).Cancel(t.Context(), confirmed(restore.Options{}))
		must(t, err)
		if result.State != restore.StateCancelled || !strings.HasSuffix(result.Commands.DeleteUnusedTable, in.newTable()) {
			t.Errorf("got %+v, want the command that deletes the new table", result)
		}
		in.wantGate(oldTable, bucketowner.StateOpen)
	}

	journal := httptest.NewRecorder()
	in.objects.ServeHTTP(journal, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/"+bucket+"/restores/latest.json", nil))
	if !strings.Contains(journal.Body.String(), `"state":"canceled"`) {
		t.Errorf("the journal is %s, want the stored spelling of the state", journal.Body)
	}
}

func TestCanceledRestoreIsNotSwitchedByItsCommand(t *testing.T) {
	in := newIncident(t)
	canceled := false
	result, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		if c.name == "UpdateTimeToLive" && !canceled {
			canceled = true
			in.mu.Unlock()
			_, err := in.restorer(nil).Cancel(t.Context(), confirmed(restore.Options{}))
			in.mu.Lock()
			must(t, err)
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	wantError(t, err, queue.KindConflict, "another command")
	if result != nil || in.stack.table != oldTable {
		t.Errorf("got %+v, and the stack uses table %s", result, in.stack.table)
	}
}

func TestSwitchThatWouldDeleteTheOldTableIsRefused(t *testing.T) {
	in := newIncident(t)
	in.stack.deletionPolicy = "Delete"
	_, err := in.restore(restore.Options{Time: in.at})
	wantError(t, err, queue.KindConflict, "CloudFormation would delete Table")
}

func TestStackOfAnotherToolIsSwitchedByItsUser(t *testing.T) {
	for name, tc := range map[string]struct {
		settings   string
		parameters map[string]string
		advice     string
	}{
		"make deploy": {"{}", nil, "make deploy CONTEXT='-c stack=Shop -c bucket=" + bucket + " -c table=NEW -replace-store " + oldTable + "'"},
		"Terraform":   {"{}", map[string]string{"codeBucket": "own"}, "parameters table to NEW and bucket to " + bucket},
		"an own app":  {"", nil, `spillway.Existing{BucketName: "` + bucket + `", TableName: "NEW"}`},
	} {
		t.Run(name, func(t *testing.T) {
			in := newIncident(t)
			in.stack.parameters, in.stack.settings = tc.parameters, tc.settings
			result, err := in.restore(restore.Options{Time: in.at})
			wantError(t, err, queue.KindConflict, "is ready")
			if got := err.Error() + result.Commands.Switch; !strings.Contains(got, strings.ReplaceAll(tc.advice, "NEW", in.newTable())) {
				t.Errorf("got %q, want the advice %q", got, tc.advice)
			}

			// An operator reopens the old table's gate, which deletes the object again. Then the new table is used, which must not change the report.
			must(t, in.old.Gate.TakeOver(t.Context()))
			must(t, in.sleep(t.Context(), bucketowner.DrainTime))
			in.old.deleteObjects(in.needed)
			in.stack.table = in.newTable()
			live := in.open(in.newTable())
			live.send("invoices", small(5)...)
			live.consume("jobs", record.SQSSubscription, 10)
			_, err = in.readOnly().Cancel(t.Context(), confirmed(restore.Options{}))
			wantError(t, err, queue.KindConflict, "finish the restore")
			in.wantRestored(in.mustRestore(restore.Options{Time: in.at}))
		})
	}
}

func TestGoingBack(t *testing.T) {
	a, old := deploy(t)
	old.create("orders", topics.Config{}, "billing")
	old.send("orders", small(2)...)
	at := a.backUp()
	lostObject := old.sendObject("orders", produce.Message{})
	old.send("orders", small(3)...)
	must(t, a.sleep(t.Context(), backupLag))
	first := a.mustRestore(restore.Options{Time: at})
	_, err := a.readOnly().Restore(t.Context(), confirmed(restore.Options{Time: at.Add(-time.Second)}))
	wantError(t, err, queue.KindInvalid, "--table "+oldTable)

	restored := a.open(first.NewTable)
	restored.deleteObjects(lostObject) // an orphan
	restored.send("orders", small(1)...)
	restored.consume("orders", "billing", 3)
	a.keepDays = 1
	must(t, a.sleep(t.Context(), day))
	_, err = a.readOnly().Restore(t.Context(), confirmed(restore.Options{Table: oldTable}))
	wantError(t, err, queue.KindInvalid, "may be gone")

	a.keepDays = 3
	back := a.mustRestore(restore.Options{Table: oldTable})
	wantEqual(t, "losses", back.Topics, []restore.TopicLoss{
		{Topic: "orders", Lost: 1, Subscriptions: []restore.SubscriptionLoss{{Subscription: "billing", Redelivered: 2}}},
	})
	a.wantGate(first.NewTable, bucketowner.StateClosed)
	a.wantGate(oldTable, bucketowner.StateOpen)
	if n := a.open(a.stack.table).consume("orders", "billing", 10); n != 6 || back.Undeleted != 1 {
		t.Errorf("got %d messages after %d objects were undeleted, want 6 and 1", n, back.Undeleted)
	}
}

func TestResumedRestoreRenewsAllTopics(t *testing.T) {
	in := newIncident(t)
	_, before := in.old.openSegment("jobs")
	_, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		if c.name == "RestoreTableToPointInTime" {
			return c.fail(http.StatusBadRequest, "Broken")
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	wantError(t, err, queue.KindConflict, "Broken")
	result := in.mustRestore(restore.Options{Time: in.at})
	if _, after := in.open(in.newTable()).openSegment("jobs"); after == before || result.NewSegments.Topics != 3 {
		t.Errorf("got %+v, want new segments for all 3 topics", result.NewSegments)
	}
}

func TestThrottledScanContinues(t *testing.T) {
	in := newIncident(t)
	var scans int
	result, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		if c.name == "Scan" {
			scans++
			if scans <= 10 { // all attempts of the SDK
				return c.fail(http.StatusBadRequest, "ProvisionedThroughputExceededException")
			}
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	must(t, err)
	in.wantRestored(result)
}

func TestUndeletesWhatNoSegmentRefersTo(t *testing.T) {
	a, p := deploy(t)
	p.create("orders", topics.Config{DefaultDelay: 15 * time.Minute})
	delayed := p.sendObject("orders", produce.Message{})
	topic, segment := p.openSegment("orders")
	const moved = "segments/moved"
	move := &record.PageMove{Segment: segment, Next: 1, Object: moved, Len: 8}
	p.putRecord(move.Garbage(queue.MillisOf(a.now().Add(time.Hour)), "move", true))
	p.putRecord(&record.FilesCheckpoint{Topic: topic, Marks: map[queue.SegmentID]record.FilesMark{segment: {Next: 20}}})
	file := func(offsets string) string {
		return "files/" + string(topic) + "/day=2026-01-01/" + string(segment) + "-" + offsets + ".parquet"
	}
	dropped, exported := file("000000000000-000000000009"), file("000000000010-000000000019")
	laterDeleted, later := file("000000000020-000000000029"), file("000000000030-000000000039")
	for _, key := range []string{moved, dropped, exported} {
		p.putObject(key)
	}
	p.deleteObjects(dropped)
	at := a.backUp()
	p.putObject(laterDeleted)
	p.putObject(later)
	p.deleteObjects(delayed, moved, exported, laterDeleted)
	must(t, a.sleep(t.Context(), backupLag))

	result := a.mustRestore(restore.Options{Time: at})
	wantEqual(t, "deleted objects", a.objects.Deleted(bucket), []string{dropped, laterDeleted})
	wantEqual(t, "stale files", result.StaleFiles, []string{later})
}

func TestReport(t *testing.T) {
	a, p := deploy(t)
	p.create("unchanged", topics.Config{}, "reader")
	p.send("unchanged", small(1)...)
	p.create("delayed", topics.Config{DefaultDelay: time.Minute}, "reader")
	p.send("delayed", small(3)...)
	p.create("short", topics.Config{Retention: record.Retention{Age: time.Hour}}, "reader")
	p.send("short", small(4)...)
	p.create("orders", topics.Config{}, "removed")
	p.send("orders", small(2)...)
	p.create("replaced", topics.Config{})
	at := a.backUp()

	must(t, a.sleep(t.Context(), 3*time.Hour))
	if n := p.consume("delayed", "reader", 10); n != 3 {
		t.Fatalf("got %d delayed messages, want 3", n)
	}
	p.send("delayed", small(1)...)
	must(t, p.Topics.DeleteSubscription(t.Context(), "orders", "removed"))
	p.subscribe("orders", "added")
	must(t, p.Topics.Delete(t.Context(), "replaced"))
	p.create("replaced", topics.Config{})
	p.send("replaced", small(5)...)
	p.putRecord(&record.Server{ID: "running", Address: "http://running", Reads: storeformat.Reads, Heartbeat: queue.MillisOf(a.now())})
	p.putRecord(&record.Server{ID: "stopped", Reads: storeformat.Reads, Heartbeat: queue.MillisOf(at)})

	result := a.mustRestore(restore.Options{Time: at})
	wantEqual(t, "losses", result.Topics, []restore.TopicLoss{
		{Topic: "delayed", Lost: 1},
		{Topic: "orders", Subscriptions: []restore.SubscriptionLoss{
			{Subscription: "added", Change: restore.Gone}, {Subscription: "removed", Change: restore.Back, Redelivered: 2},
		}},
		{Topic: "replaced", Change: restore.Back},
		{Topic: "replaced", Change: restore.Gone, Lost: 5},
		{Topic: "short", Expired: 4},
	})
	if !slices.Equal(result.Servers, []string{"http://running"}) {
		t.Errorf("got the servers %q, want the running one", result.Servers)
	}
}

func TestStackThatIsSwitchedTooEarlyIsStillPrepared(t *testing.T) {
	in := newIncident(t)
	_, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		if c.name == "Scan" {
			return c.fail(http.StatusBadRequest, "Broken")
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	if err == nil {
		t.Fatal("the restore has not stopped")
	}
	in.stack.table = in.newTable()
	result := in.mustRestore(restore.Options{Time: in.at})
	if result.Undeleted != 1 || result.NewSegments.Topics != 2 || len(result.Declarations) != 1 || !strings.Contains(result.Declarations[0], "Revision") {
		t.Errorf("got %+v, want an undeleted object, renewed topics, and the advice to deploy the services", result)
	}
}

func TestRestoreFinishesWithoutTheOldTable(t *testing.T) {
	in := newIncident(t)
	result, err := in.restorer(func(c call) *httptest.ResponseRecorder {
		if c.name == "ExecuteChangeSet" {
			delete(in.tables, oldTable)
		}
		return c.apply()
	}).Restore(t.Context(), confirmed(restore.Options{Time: in.at}))
	if err != nil || !result.OldTableDeleted || result.Commands != (restore.Commands{}) {
		t.Errorf("got %+v and %v, want a result that offers no way back", result, err)
	}
	in.wantGate(in.newTable(), bucketowner.StateOpen)
}
