package results

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/resultload"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// endpoint is never dialed.
const endpoint = "http://127.0.0.1:1"

func TestBackfillUnderFaults(t *testing.T) {
	jobs := resultload.JobsOr(t, 1500)
	testsys.EachProfile(t, func(t *testing.T) {
		t.Run("the last worker dies", func(t *testing.T) { testBackfill(t, resultload.Options{Jobs: jobs, LastWorkerDies: true}) })
		t.Run("the workers finish", func(t *testing.T) { testBackfill(t, resultload.Options{Jobs: jobs}) })
		t.Run("ordered", func(t *testing.T) { testBackfill(t, resultload.Options{Jobs: jobs, Ordered: true}) })
	})
}

// TestLargeBackfillUnderFaults_Slow runs on the selected profile, so `make test SUITE=profiles` runs it on each.
func TestLargeBackfillUnderFaults_Slow(t *testing.T) {
	testBackfill(t, resultload.Options{Jobs: resultload.JobsOr(t, 100_000), LastWorkerDies: true})
}

func testBackfill(t *testing.T, o resultload.Options) {
	faketime.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		runUnderFaults(t, d, startLoad(t, d, o))
	})
}

// load is a load of resultload that has started.
type load[Report any] interface {
	AwaitWorkers()
	AwaitAnnouncement()
	Verify() (Report, error)
}

func runUnderFaults[Report any](t *testing.T, d *deployment, l load[Report]) Report {
	began := time.Now()
	d.setFaulty(true)
	l.AwaitWorkers()
	workersEnded := time.Now()
	l.AwaitAnnouncement()
	announced := time.Now()
	time.Sleep(2 * time.Minute) // in which further leaders must not repeat the announcement
	d.setFaulty(false)

	report, err := l.Verify()
	crashes, failures := d.injected()
	t.Logf("%d crashes and %d failed store calls; the workers took %v, and the announcement %v more: %+v",
		crashes, failures, workersEnded.Sub(began).Round(time.Second), announced.Sub(workersEnded).Round(time.Second), report)
	if err != nil {
		t.Error(err)
	}
	if crashes == 0 || failures == 0 {
		t.Error("want crashes and failed store calls")
	}
	for _, finding := range d.Fsck() {
		t.Errorf("fsck: %s", finding)
	}
	return report
}

func startLoad(t *testing.T, d *deployment, o resultload.Options) *resultload.Load {
	o.Seed, o.Endpoint, o.Transport = seed.Value(t), endpoint, d
	return resultload.Start(t, o)
}

// TestVerifyDetectsPlantedFaults damages the outcome of a correct backfill.
func TestVerifyDetectsPlantedFaults(t *testing.T) {
	const results, dead, done = resultload.ResultTopic, resultload.DeadLetterTopic, resultload.CompletionTopic
	for name, c := range map[string]struct {
		plant func(tamperer)
		want  error
	}{
		"two results":                {func(f tamperer) { f.send(results, f.firstBody(results)) }, resultload.ErrTwoOutcomes},
		"a result and a dead letter": {func(f tamperer) { f.send(dead, f.firstBody(results)) }, resultload.ErrTwoOutcomes},
		"two announcements":          {func(f tamperer) { f.send(done, f.firstBody(done)) }, resultload.ErrAnnouncement},
		"lost results":               {func(f tamperer) { f.truncate(results) }, resultload.ErrWrongOutcome},
		"a lost index":               {tamperer.deleteJobIndex, resultload.ErrLookup},
		"wrong totals":               {tamperer.miscountAnnouncement, resultload.ErrTotals},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				d := newDeployment(t)
				l := startLoad(t, d, resultload.Options{Jobs: resultload.MinJobs})
				l.AwaitWorkers()
				l.AwaitAnnouncement()
				c.plant(tamperer{d, l.Client})
				d.setFaulty(false) // the new processes have no caches
				if _, err := l.Verify(); !errors.Is(err, c.want) {
					t.Errorf("got %v, want %v", err, c.want)
				}
			})
		})
	}
}

type tamperer struct {
	*deployment
	client *client.Client
}

func (f tamperer) firstBody(topic string) []byte {
	page, err := f.client.Peek(f.ctx, topic, client.PeekOptions{Limit: 1})
	f.Must(err)
	return page.Messages[0].Body
}

func (f tamperer) send(topic string, body []byte) {
	sent, err := f.client.Produce(f.ctx, topic, []client.Message{{Body: body}}, client.Guard{})
	f.Must(err)
	f.Must(sent[0].Err)
}

func (f tamperer) truncate(topic string) {
	f.Must(f.client.TruncateTopic(f.ctx, topic, client.Position{Word: client.Latest}))
}

func (f tamperer) deleteJobIndex() {
	for _, item := range f.Records.All() {
		if index, ok := item.Record.(*record.JobIndex); ok {
			f.Must(f.Records.Apply(f.ctx, meta.Delete{Key: index.Key(), Kind: index.Kind()}))
		}
	}
}

// miscountAnnouncement replaces the announcement with one whose totals have the same sum.
func (f tamperer) miscountAnnouncement() {
	var c wire.Completion
	f.Must(json.Unmarshal(f.firstBody(resultload.CompletionTopic), &c))
	c.Totals.Succeeded--
	c.Totals.Removed++
	body, err := json.Marshal(c)
	f.Must(err)
	f.truncate(resultload.CompletionTopic)
	f.send(resultload.CompletionTopic, body)
}
