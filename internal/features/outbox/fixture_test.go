package outbox_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/framing"
	"github.com/spillway-mq/spillway/internal/features/outbox"
	"github.com/spillway-mq/spillway/internal/store/copyhold"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/store/outboxdb"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// fixture has an outbox and the topics "a" and "b".
type fixture struct {
	*testsys.System
	t            *testing.T
	db           *memorySource
	scope        record.Scope
	allowRepeats bool
	hold         *copyhold.Hold
	logger       *slog.Logger
	// log has the output of all drains. Read it only after they have stopped.
	log strings.Builder
}

func simulate(t *testing.T, test func(*fixture)) {
	testsys.Simulate(t, system.Deps{}, func(s *testsys.System) {
		f := &fixture{System: s, t: s.T.(*testing.T), db: &memorySource{ids: s.IDs, batchRows: 1000}}
		f.logger = slog.New(slog.NewTextHandler(&f.log, nil))
		f.db.resume()
		f.create("a", topics.Config{MinSegments: 2})
		f.create("b", topics.Config{})
		test(f)
	})
}

func (f *fixture) create(topic string, config topics.Config) {
	f.CreateTopic(topic, config)
	f.Subscribe(topic, "s", topics.SubscriptionConfig{Ordering: "key"})
}

// takeOver starts the drain that recovers from the faults of plan, and gives it the time to do so. A drain that crashes is
// replaced.
func (f *fixture) takeOver(plan *fault.Plan) {
	f.Must(plan.Recover(func(plan *fault.Plan) error {
		_, stop := f.start(f.db, testsys.WithFaults(plan))
		time.Sleep(7 * time.Second)
		if plan.Crashed() {
			stop()
		}
		return nil
	}, fault.CrashAfter))
}

// start runs a drain in a new process.
func (f *fixture) start(source outboxdb.Source, options ...testsys.Option) (_ *outbox.Drain, stop func()) {
	deps := outbox.Deps{IDs: f.IDs, Clock: time.Now, Logger: f.logger, AllowRepeats: f.allowRepeats, Hold: f.hold}
	p := f.NewProcess(append(options, func(d *system.Deps) { deps.Meta = d.Meta })...)
	deps.Catalog, deps.Produce, deps.Named = p.Catalog, p.Produce, p.Named
	d, done := outbox.New(deps, source, f.scope), make(chan struct{})
	ctx, cancel := context.WithCancel(f.t.Context())
	go func() { d.Run(ctx); close(done) }()
	stop = func() { cancel(); <-done }
	f.t.Cleanup(stop)
	return d, stop
}

func (f *fixture) status(d *outbox.Drain) outbox.Status {
	status, err := d.Status(f.t.Context())
	f.Must(err)
	return status
}

// send enqueues rows and gives a drain a second to send them.
func (f *fixture) send(rows ...outboxdb.Row) {
	f.db.enqueue(rows...)
	time.Sleep(time.Second)
}

func (f *fixture) want(what string, got, want any) {
	f.t.Helper()
	if fmt.Sprint(got) != fmt.Sprint(want) {
		f.t.Errorf("%s: got %v, want %v", what, got, want)
	}
}

func numbered(from, to int, names ...string) (rows []outboxdb.Row) {
	for i := from; i < to; i++ {
		for _, name := range names {
			rows = append(rows, outboxdb.Row{Topic: name, Key: strconv.Itoa(i % 5), Body: []byte(strconv.Itoa(i))})
		}
	}
	return rows
}

// wantReceived consumes a topic, and checks that it has the bodies 0 to n-1 once each and in order for each key.
func (f *fixture) wantReceived(topic string, n int) {
	f.t.Helper()
	counts, last := make([]int, n), make(map[string]int)
	for claimed := f.Claim(topic, "s", 1000); len(claimed.Deliveries) > 0; claimed = f.Claim(topic, "s", 1000) {
		for i := range claimed.Deliveries {
			framing.EachMessage(framing.FromDelivery(&claimed.Deliveries[i]), func(m wire.Delivered, err error) {
				f.Must(err)
				number, err := strconv.Atoi(string(m.Body))
				if err != nil || number >= n || number < last[string(m.Key)] {
					f.t.Fatalf("%s: got message %.20q after %d", topic, m.Body, last[string(m.Key)])
				}
				last[string(m.Key)] = number
				counts[number]++
			})
		}
		f.Ack(topic, "s", testsys.Receipts(claimed)...)
	}
	f.want("copies of each message in "+topic, counts, slices.Repeat([]int{1}, n))
}
