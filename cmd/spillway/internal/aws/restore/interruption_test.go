package restore_test

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/aws/restore"
	"github.com/spillway-mq/spillway/internal/store/bucketowner"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// fault is what happens to one call. stop ends the process.
type fault func(c call, stop func()) *httptest.ResponseRecorder

func rejected(c call, _ func()) *httptest.ResponseRecorder {
	return c.fail(http.StatusBadRequest, "Broken")
}

func stoppedAfter(c call, stop func()) *httptest.ResponseRecorder {
	c.apply()
	stop()
	return c.fail(http.StatusBadRequest, "Broken")
}

func retriedAfter(c call, _ func()) *httptest.ResponseRecorder {
	c.apply()
	return c.fail(http.StatusInternalServerError, "InternalFailure")
}

// interrupted runs a command whose call number n, among those that counts selects, has a fault. It returns the calls that counted.
func (a *account) interrupted(n int, counts func(call) bool, f fault, command func(context.Context, *restore.Restorer)) (calls []string) {
	ctx, stop := context.WithCancel(a.t.Context())
	defer stop()
	command(ctx, a.restorer(func(c call) *httptest.ResponseRecorder {
		switch {
		case ctx.Err() != nil:
			return c.fail(http.StatusBadRequest, "Stopped")
		case !counts(c):
			return c.apply()
		}
		calls = append(calls, c.name)
		if len(calls) == n {
			return f(c, stop)
		}
		return c.apply()
	}))
	return calls
}

// eachFault calls test with 0 to count the calls, and then with the number of each.
func eachFault(t *testing.T, test func(t *testing.T, n int) []string) {
	t.Helper()
	calls := test(t, 0)
	if len(calls) == 0 {
		t.Fatal("there is no call to interrupt")
	}
	for i, name := range calls {
		t.Run(fmt.Sprintf("%d %.25s", i+1, name), func(t *testing.T) {
			t.Parallel()
			test(t, i+1)
		})
	}
}

func testRestoreResumes(t *testing.T, counts func(call) bool, f fault) {
	t.Helper()
	eachFault(t, func(t *testing.T, n int) []string {
		in := newIncident(t)
		o := confirmed(restore.Options{Time: in.at})
		calls := in.interrupted(n, counts, f, func(ctx context.Context, r *restore.Restorer) {
			result, err := r.Restore(ctx, o)
			if err != nil && result != nil && (result.State != restore.StateUnfinished || result.Commands.Resume == "") {
				t.Errorf("the error %q has the result %+v, want the command to resume", err, result)
			}
			if err != nil && result == nil && len(in.tables) > 1 {
				t.Errorf("the error %q does not say how to resume", err)
			}
		})
		in.wantRestored(in.mustRestore(o))
		return calls
	})
}

func anyCall(call) bool { return true }

func TestRestoreResumesAfterEachStep(t *testing.T) {
	endsStep := func(c call) bool { return c.name == "PUT restores/latest.json" || c.name == "ExecuteChangeSet" }
	testRestoreResumes(t, endsStep, stoppedAfter)
}

func TestRestoreResumesAfterAnyCall_Slow(t *testing.T) {
	t.Run("rejected", func(t *testing.T) { testRestoreResumes(t, anyCall, rejected) })
	t.Run("stopped", func(t *testing.T) { testRestoreResumes(t, anyCall, stoppedAfter) })
	t.Run("retried", func(t *testing.T) { testRestoreResumes(t, call.writes, retriedAfter) })
}

func TestLostResponseOfTheJournalOrTheRestoreIsNoError(t *testing.T) {
	counts := func(c call) bool {
		return c.name == "PUT restores/latest.json" || c.name == "RestoreTableToPointInTime"
	}
	eachFault(t, func(t *testing.T, n int) []string {
		in := newIncident(t)
		return in.interrupted(n, counts, retriedAfter, func(ctx context.Context, r *restore.Restorer) {
			result, err := r.Restore(ctx, confirmed(restore.Options{Time: in.at}))
			must(t, err)
			in.wantRestored(result)
		})
	})
}

func TestCancelResumesAfterAnyCall_Slow(t *testing.T) {
	for name, f := range map[string]fault{"rejected": rejected, "stopped": stoppedAfter} {
		t.Run(name, func(t *testing.T) {
			eachFault(t, func(t *testing.T, n int) []string {
				in := newIncident(t)
				in.objects.Expire(bucket, in.needed)
				_, err := in.restore(restore.Options{Time: in.at})
				wantError(t, err, queue.KindCorrupt, "missing")
				o := confirmed(restore.Options{})
				calls := in.interrupted(n, anyCall, f, func(ctx context.Context, r *restore.Restorer) { _, _ = r.Cancel(ctx, o) })
				result, err := in.restorer(nil).Cancel(t.Context(), o)
				if err != nil || result.State != restore.StateCancelled {
					t.Errorf("got %+v and %v", result, err)
				}
				in.wantGate(oldTable, bucketowner.StateOpen)
				return calls
			})
		})
	}
}
