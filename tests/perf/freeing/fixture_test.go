package freeing

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/internal/transport/snsapi"
	"github.com/spillway-mq/spillway/internal/transport/sqsapi"
	"github.com/spillway-mq/spillway/internal/transport/target"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const day = 24 * time.Hour

// deployment is a kind of deployment, with the schedule of its compactor.
type deployment struct {
	name              string
	profile           system.Profile
	interval, runTime time.Duration
}

var (
	folder     = deployment{"folder", system.Embedded(), background.CompactInterval, compact.RepackInterval}
	postgreSQL = deployment{"postgresql", system.PostgreSQL(), background.CompactInterval, compact.RepackInterval}
	// The function's timeout is 270 seconds, of which a tenth is reserved for the sweeps.
	lambda = deployment{"lambda", system.Lambda(), 5 * time.Minute, 240 * time.Second}

	deployments = []deployment{folder, postgreSQL, lambda}
)

// latencies are fixed, so that the order of concurrent calls does not change a result.
type latencies struct{ read, write, transact, object time.Duration }

// uniform makes the elapsed time a count of sequential round trips. Reads of a data folder need none.
func (d deployment) uniform(roundTrip time.Duration) latencies {
	if d == folder {
		return latencies{0, roundTrip, roundTrip, roundTrip}
	}
	return latencies{roundTrip, roundTrip, roundTrip, roundTrip}
}

// fixture serves requests in no time, and has a leader whose store calls take time.
type fixture struct {
	*testsys.System
	deployment
	ctx    context.Context
	leader *testsys.Process
	api    http.Handler
}

func simulate(t *testing.T, d deployment, l latencies, test func(*testing.T, *fixture)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		stores := teststore.New(t, teststore.Options{RealTime: true})
		deps := system.Deps{Meta: stores.Records, Blob: stores.Objects, Profile: d.profile}
		deps.Triggers.Target = target.New(target.Options{}).Target
		if d == folder {
			deps.Disk = diskspace.New("", diskspace.Options{Measure: func(string) (int64, int64, error) { return 1 << 40, 1 << 39, nil }})
		}
		f := &fixture{System: testsys.New(stores, deps), deployment: d, ctx: t.Context()}
		f.leader = f.NewProcess(func(deps *system.Deps) {
			records := slowRecords{stores.Records, l}
			deps.Meta, deps.Blob = records, slowObjects{stores.Objects, l.object}
			if d == postgreSQL {
				deps.Partitions = records
			}
		})
		f.api = rest.New(f.Process.System, rest.Deps{SQS: snsapi.ForSystem(f.Process.System, sqsapi.Deps{Authenticate: sqsapi.Anyone})})
		test(t, f)
	})
}

// call makes a request of the SQS or SNS API. parameters are pairs of a name and a value.
func (f *fixture) call(version, action string, parameters ...string) {
	f.T.Helper()
	form := url.Values{"Action": {action}, "Version": {version}}
	for i := 0; i < len(parameters); i += 2 {
		form.Set(parameters[i], parameters[i+1])
	}
	request := httptest.NewRequestWithContext(f.ctx, http.MethodPost, "http://localhost/", strings.NewReader(form.Encode()))
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	response := httptest.NewRecorder()
	f.api.ServeHTTP(response, request)
	if response.Code != http.StatusOK {
		f.T.Fatalf("%s: %d %s", action, response.Code, response.Body)
	}
}

// The versions that select an API.
const (
	sqs = "2012-11-05"
	sns = "2010-03-31"
)

// drain acknowledges all messages of a queue, and checks their number.
func (f *fixture) drain(name string, want int) {
	f.T.Helper()
	for want > 0 {
		claimed := f.Claim(name, "sqs", min(want, 1000))
		if len(claimed.Deliveries) == 0 {
			f.T.Fatalf("%s lacks %d messages", name, want)
		}
		for _, d := range claimed.Deliveries {
			want -= d.Count
		}
		f.Ack(name, "sqs", testsys.Receipts(claimed)...)
	}
}

func (f *fixture) maintain() {
	f.T.Helper()
	f.Must(f.leader.Maintenance.Run(f.ctx, maintenance.Options{CheckInterval: time.Minute}))
}

// compact runs the compactor with its deadline, and returns how long that took.
func (f *fixture) compact() time.Duration {
	began := time.Now()
	ctx, cancel := context.WithTimeout(f.ctx, f.runTime)
	defer cancel()
	if _, err := f.leader.Compact.Run(ctx); err != nil && ctx.Err() == nil {
		f.T.Error(err)
	}
	return time.Since(began)
}

// stored counts the records of each kind, and the objects.
func (f *fixture) stored() map[string]int {
	counts := map[string]int{"object": len(f.ObjectKeys())}
	for _, item := range f.Records.All() {
		counts[item.Record.Kind().String()]++
	}
	return counts
}

type slowRecords struct {
	meta.Store
	latencies
}

func (s slowRecords) Get(ctx context.Context, key meta.Key) (meta.Item, error) {
	time.Sleep(s.read)
	return s.Store.Get(ctx, key)
}

func (s slowRecords) GetAll(ctx context.Context, keys []meta.Key) ([]meta.Item, error) {
	time.Sleep(s.read)
	return s.Store.GetAll(ctx, keys)
}

func (s slowRecords) Query(ctx context.Context, q meta.Range) (meta.Page, error) {
	time.Sleep(s.read)
	return s.Store.Query(ctx, q)
}

func (s slowRecords) ReadPartitions(ctx context.Context, pks []string) (items []meta.Item, _ error) {
	time.Sleep(s.read)
	for _, pk := range pks {
		for item, err := range meta.Items(ctx, s.Store, meta.Range{PK: pk}) {
			if err != nil {
				return nil, err
			}
			items = append(items, *item)
		}
	}
	return items, nil
}

func (s slowRecords) Apply(ctx context.Context, op meta.Op) (meta.Result, error) {
	time.Sleep(s.write)
	return s.Store.Apply(ctx, op)
}

func (s slowRecords) Transact(ctx context.Context, ops []meta.Op) ([]meta.Result, error) {
	time.Sleep(s.transact)
	return s.Store.Transact(ctx, ops)
}

type slowObjects struct {
	blob.Store
	latency time.Duration
}

func (s slowObjects) Get(ctx context.Context, key string, span blob.Span, dst []byte) ([]byte, error) {
	time.Sleep(s.latency)
	return s.Store.Get(ctx, key, span, dst)
}

func (s slowObjects) Put(ctx context.Context, key string, body io.Reader, expected blob.Expected) (blob.Info, error) {
	time.Sleep(s.latency)
	return s.Store.Put(ctx, key, body, expected)
}

func (s slowObjects) List(ctx context.Context, prefix, after string, limit int) (blob.Page, error) {
	time.Sleep(s.latency)
	return s.Store.List(ctx, prefix, after, limit)
}

func (s slowObjects) Delete(ctx context.Context, keys ...string) error {
	for range (len(keys) + 999) / 1000 { // S3 deletes 1,000 objects with one request
		time.Sleep(s.latency)
	}
	return s.Store.Delete(ctx, keys...)
}
