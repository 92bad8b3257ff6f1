package deploy_test

import (
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/config/exit"
	"github.com/spillway-mq/spillway/tests/support/fakestores"
)

func TestSwitchToARestoredTable(t *testing.T) {
	t.Parallel()
	w, r, stores := newFakeAWS(), release(t, "one"), fakestores.New(t)
	stores.Deploy("live", "bucket")
	stores.Copy("live", "restored")
	w.stores, w.buckets["bucket"] = stores, "123456789012"
	w.mustDeploy(t, r, options("table=live", "bucket=bucket"))
	o, epoch := options("table=restored"), stores.Epoch("restored", "bucket")
	o.ReplaceStore = "live"
	deploy := func() (output string) {
		if _, err := w.deployer(t, func(line string) { output += line + "\n" }).Deploy(t.Context(), r, o); err != nil {
			t.Fatal(err)
		}
		return output
	}

	o.DryRun = true
	if plan := deploy(); !strings.Contains(plan, "new segments") || !strings.Contains(plan, "takes over bucket") || stores.Epoch("restored", "bucket") != epoch {
		t.Errorf("the dry run has changed the table, or its plan is incomplete: %s", plan)
	}

	o.DryRun = false
	stores.Describe("restored", `{"TableStatus":"CREATING"}`)
	w.mustFail(t, r, o, exit.Conflict, "its status is CREATING")
	stores.Describe("restored", `{"TableStatus":"ACTIVE"}`)

	w.fail = "no such role"
	w.mustFail(t, r, o, exit.Conflict, "no such role")
	if chosen := stores.Chosen("live", "bucket"); chosen != "table live" || stores.Epoch("restored", "bucket") == epoch {
		t.Errorf("after a rollback, %s is chosen, or the segments were not renewed before the switch", chosen)
	}

	if output := deploy(); !strings.Contains(output, "table restored has taken over") || stores.Chosen("live", "bucket") != "table restored" {
		t.Errorf("the restored table has not taken over: %s", output)
	}
}

func TestDestroySparesABucketThatACopyHasTakenOver(t *testing.T) {
	t.Parallel()
	f, stores := newFakeStore(), fakestores.New(t)
	stores.Deploy("t", "b")
	stores.Copy("t", "copy")
	if err := stores.Open("copy", "b").BucketOwner().Gate().TakeOver(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.stores = stores
	if _, err := f.destroy(t); exit.CodeOf(err) != exit.Conflict || !strings.Contains(err.Error(), "belongs to table copy") || f.account.stack == nil {
		t.Errorf("got the error %v and the stack %v", err, f.account.stack)
	}
}
