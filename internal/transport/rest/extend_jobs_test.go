package rest_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
)

const (
	videos       = "/v1/topics/videos"
	videoWorkers = videos + "/subscriptions/workers"
)

// claimVideos creates a job queue, and claims n jobs.
func (a *api) claimVideos(t *testing.T, n int) []wire.Message {
	t.Helper()
	a.ok(t, nil, "PUT", videos+"/job-queue", "{}")
	a.Send("videos", make([]produce.Message, n)...)
	var claimed wire.MessageList
	got := a.ok(t, &claimed, "POST", videoWorkers+"/claims", "{}")
	wantEqual(t, "features", got.Header.Get(wire.HeaderFeatures), "results,jobs,cancel-poll")
	return claimed.Messages
}

func TestExtensionsTellOfACancel(t *testing.T) {
	a := newAPI(t)
	wantEqual(t, "features of a plain subscription", a.ok(t, nil, "POST", claims, "{}").Header.Values(wire.HeaderFeatures), nil)
	jobs := a.claimVideos(t, 2)
	var cancel wire.CancelResult
	a.ok(t, &cancel, "POST", videos+"/jobs/"+jobs[1].ID+"/cancel", "")
	wantEqual(t, "the cancel", cancel, wire.CancelResult{Cancelled: true, Running: true, State: wire.JobCancelled})
	for _, fields := range []string{
		`"check":true`, `"visibility_timeout":60`, `"visibility_timeout":60,"count_delivery":false`, `"references":true`,
		fmt.Sprintf(`"progress":[{"receipt":%q,"value":1}]`, jobs[1].Receipt),
	} {
		var answer wire.ReceiptsAnswer
		a.ok(t, &answer, "POST", videoWorkers+"/extend", fmt.Sprintf(`{"receipts":[%q,%q],%s}`, jobs[0].Receipt, jobs[1].Receipt, fields))
		for i, r := range answer.Results {
			wantEqual(t, fields, []bool{r.OK, r.Cancelled}, []bool{true, i == 1})
		}
	}
	status := get[wire.JobQueueStatus](t, a, videos+"/job-queue")
	wantEqual(t, "jobs, running and cancelled", []uint64{status.Jobs, status.Running, status.Cancelled}, []uint64{2, 1, 1})
}

func TestProgressIsValidatedBeforeAnyEffect(t *testing.T) {
	a := newAPI(t)
	jobs := a.claimVideos(t, 2)
	entry := func(job int, value string) string {
		return fmt.Sprintf(`{"receipt":%q,"value":%s}`, jobs[job].Receipt, value)
	}
	request := func(entries, more string) string {
		return fmt.Sprintf(`{"receipts":[%q,"x"],"progress":[%s]%s}`, jobs[0].Receipt, entries, more)
	}
	longest := `"` + strings.Repeat("x", queue.MaxProgressBytes-4) + `"`
	a.ok(t, nil, "POST", videoWorkers+"/extend", request(entry(0, "[ "+longest+" ]"), ""))
	for body, field := range map[string]string{
		request(entry(0, "[["+longest+"]]"), ""):         "progress[0].value",
		request(entry(0, "null"), ""):                    "progress[0].value",
		request(entry(1, "1"), ""):                       "progress[0].receipt",
		request(entry(0, "1")+","+entry(0, "2"), ""):     "progress[1].receipt",
		request(entry(0, "1"), `,"check":true`):          "check",
		request(entry(0, "1"), `,"count_delivery":true`): "visibility_timeout",
		request(entry(0, "1"), `,"start":"t"`):           "visibility_timeout",
	} {
		var answer struct{ Error *wire.Error }
		a.do(t, "POST", videoWorkers+"/extend", body).into(t, &answer)
		wantError(t, field, answer.Error, queue.CodeInvalidArgument, field)
	}
	wantEqual(t, "progress", string(get[wire.JobResult](t, a, videos+"/jobs/"+jobs[0].ID).Progress), "["+longest+"]")

	for _, body := range []string{request(entry(0, "1"), ""), fmt.Sprintf(`{"receipts":[%q],"check":true}`, jobs[0].Receipt)} {
		var answer struct{ Error *wire.Error }
		a.do(t, "POST", billing+"/extend", body).into(t, &answer)
		wantError(t, "a plain subscription", answer.Error, queue.CodeNotJobQueue, "")
	}
}
