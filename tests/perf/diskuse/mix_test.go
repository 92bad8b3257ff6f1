package diskuse

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background"
	"github.com/spillway-mq/spillway/internal/background/compact"
	"github.com/spillway-mq/spillway/internal/background/fsck"
	"github.com/spillway-mq/spillway/internal/background/maintenance"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

const (
	day     = 24 * time.Hour
	forever = time.Duration(math.MaxInt64 / 2)
	mb      = 1_000_000
	// eraseTime is how long a dropped body may stay in storage.
	eraseTime = 3 * time.Hour

	deadLetterAge = 26 * 7 * day
	quietAge      = 14 * day
	longDelay     = 26 * 7 * day
	// backlogTime is how long the consumers of a backlog are away.
	backlogTime = 6 * time.Hour
	backlogDay  = 28
	subscribers = 100
	workers     = "workers"
)

// mix is the load, and a ledger of the bodies that it has sent.
type mix struct {
	*system.System
	t     *testing.T
	sleep func(time.Duration)
	noise *rand.ChaCha8
	// elapsed is the time on the fast clock.
	elapsed time.Duration
	// droppedAt has the time at which each body is dropped, by the number in its label.
	droppedAt []time.Duration
	// bytesUntil sums the sizes of the bodies by that time.
	bytesUntil map[time.Duration]int64
}

func newMix(t *testing.T, deps system.Deps, sleep func(time.Duration)) *mix {
	deps.Presigner = teststore.Presigner{}
	m := &mix{System: system.New(deps), t: t, sleep: sleep, noise: rand.NewChaCha8([32]byte{}), bytesUntil: map[time.Duration]int64{}}
	asQueue := topics.Retention{Age: quietAge, Consumed: time.Hour}
	m.create("dead", topics.Config{Retention: topics.Retention{Age: deadLetterAge}})
	m.create("busy", topics.Config{Retention: asQueue, MinSegments: 2})
	m.create("quiet", topics.Config{Retention: topics.Retention{Age: quietAge}})
	m.create("archive", topics.Config{})
	m.create("reminders", topics.Config{Retention: topics.Retention{Age: time.Hour}, DefaultDelay: longDelay, MaxDelay: longDelay})
	m.create("fan-out", topics.Config{Retention: asQueue})
	m.create("backlog", topics.Config{Retention: asQueue})
	m.create("purged", topics.Config{})
	m.subscribe("busy", workers, topics.SubscriptionConfig{MaxDeliveries: 1, DeadLetterTopic: "dead"})
	m.subscribe("backlog", workers, topics.SubscriptionConfig{})
	for i := range subscribers {
		m.subscribe("fan-out", fmt.Sprint("s", i), topics.SubscriptionConfig{})
	}
	return m
}

func (m *mix) must(results ...any) {
	m.t.Helper()
	if err := teststore.LastError(results...); err != nil {
		m.t.Fatalf("%v: %v", m, err)
	}
}

// String returns the time on the fast clock.
func (m *mix) String() string { return fmt.Sprintf("day %d, %v", m.elapsed/day, m.elapsed%day) }

func (m *mix) create(name string, cfg topics.Config) {
	cfg.MaxMessageBytes = 2 * mb
	m.must(m.Topics.Create(m.t.Context(), name, cfg))
}

func (m *mix) subscribe(topic, name string, cfg topics.SubscriptionConfig) {
	m.must(m.Topics.CreateSubscription(m.t.Context(), topic, name, cfg, topics.Start{}))
}

// runHour sends the load of one hour, and then runs the background tasks until the next. There is load on two days of each
// week, and lifetimes are whole weeks or a few hours, so all drops fall on those days too.
func (m *mix) runHour() {
	ctx, today, hour := m.t.Context(), m.elapsed/day, m.elapsed%day
	weekly := today%7 == 0
	hasLoad := weekly || today%7 == 3
	switch {
	case hour == 0 && hasLoad:
		m.must(delaytest.PromoteAll(ctx, m.Delay))
		m.sendMixedLifetimes()
		if weekly {
			m.sendWeekly()
		}
		if today == backlogDay {
			m.sendBacklog()
		}
	case hour == time.Hour && weekly:
		m.must(m.Delay.Purge(ctx, "purged"))
		m.must(m.Topics.Delete(ctx, "temporary"))
	case hour == backlogTime && today == backlogDay:
		m.drain("backlog", workers, backlogMessages)
	case hour == 0 && today%28 == 1:
		m.must(m.Compact.Sweep(ctx))
	}
	interval := time.Hour // saves CPU time while nothing is dropped
	if hasLoad && hour < time.Hour+eraseTime || today == backlogDay {
		interval = background.CompactInterval
	}
	for range time.Hour / interval {
		m.sleep(interval)
		m.elapsed += interval
		if interval == background.CompactInterval {
			m.must(m.Maintenance.Run(ctx, maintenance.Options{CheckInterval: background.FleetInterval}))
		}
		m.must(m.Compact.Run(ctx))
		if m.elapsed%compact.RepackInterval == 0 {
			m.must(m.Compact.Repack(ctx))
		}
	}
}

// sendMixedLifetimes surrounds a few long-lived messages with short-lived ones: in one batch, and in one pack.
func (m *mix) sendMixedLifetimes() {
	failing := append(m.messages(1, 100, deadLetterAge), m.messages(9, 200_000, time.Hour)...)
	for i := range failing {
		failing[i].Key = failing[0].Key // so that the first message is claimed first
	}
	m.must(m.send("busy", failing))
	errs, err := m.Consume.Release(m.t.Context(), "busy", workers, m.claim("busy", workers, 1), consume.ReleaseOptions{DeadLetter: true})
	m.must(errors.Join(append(errs, err)...))
	m.must(m.send("quiet", m.messages(1, 10_000, quietAge)))
	m.must(m.send("archive", m.messages(1, 200_000, forever)))
	m.must(m.send("archive", m.messages(1, 100, forever)))
	for _, size := range []int{100, 300, 1000, 5000} {
		m.must(m.send("busy", m.messages(20, size, time.Hour)))
	}
	m.drain("busy", workers, 89)

	immediate := m.messages(10, 100_000, time.Hour)
	for i := range immediate {
		immediate[i].HasDelay = true
	}
	m.must(m.send("reminders", append(immediate, m.messages(1, 100, longDelay+time.Hour)...)))
}

func (m *mix) sendWeekly() {
	m.create("temporary", topics.Config{})
	for _, topic := range []string{"temporary", "purged", "fan-out"} {
		m.must(m.send(topic, m.messages(10, 2000, time.Hour)))
	}
	for i := range subscribers {
		m.drain("fan-out", fmt.Sprint("s", i), 10)
	}
	m.must(m.send("quiet", m.messages(1, 2*mb, quietAge)))
	m.must(m.send("busy", m.messages(1, 2*mb, time.Hour)))
	m.drain("busy", workers, 1)
}

// backlogMessages small messages take more than the 100 MB that a folder may have to spare.
const backlogMessages = 16_000

func (m *mix) sendBacklog() {
	var senders errgroup.Group
	senders.SetLimit(8)
	for range backlogMessages {
		messages := m.messages(1, 7000, backlogTime)
		senders.Go(func() error { return m.send("backlog", messages) })
	}
	m.must(senders.Wait())
}

// A body begins with a label, which is labelPrefix and a number of labelDigits digits. The rest cannot be compressed.
const labelPrefix, labelDigits = "body number ", 8

// messages returns new messages, and notes that they will be dropped after their lifetime.
func (m *mix) messages(n, size int, lifetime time.Duration) []produce.Message {
	out := make([]produce.Message, n)
	for i := range out {
		body := make([]byte, size)
		_, _ = m.noise.Read(body) // never fails
		copy(body, fmt.Sprintf("%s%0*d", labelPrefix, labelDigits, len(m.droppedAt)))
		out[i] = produce.Message{Key: fmt.Append(nil, len(m.droppedAt)), Body: body}
		m.droppedAt = append(m.droppedAt, m.elapsed+lifetime)
		m.bytesUntil[m.elapsed+lifetime] += int64(size)
	}
	return out
}

// labelsIn returns the numbers of the bodies in data.
func labelsIn(data []byte) (numbers []int) {
	for _, rest := range bytes.Split(data, []byte(labelPrefix))[1:] {
		if n, err := strconv.Atoi(string(rest[:min(len(rest), labelDigits)])); err == nil {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// bytesAfter returns the size of the bodies that are dropped after a time.
func (m *mix) bytesAfter(at time.Duration) (sum int64) {
	for until, n := range m.bytesUntil {
		if until > at {
			sum += n
		}
	}
	return sum
}

func (m *mix) send(topic string, messages []produce.Message) error {
	result, err := m.Produce.Produce(m.t.Context(), produce.Request{Topic: topic, Messages: messages})
	for _, run := range result.Runs {
		err = errors.Join(err, run.Err)
	}
	return err
}

func (m *mix) claim(topic, subscription string, limit int) []queue.Receipt {
	claimed, err := m.Consume.Claim(m.t.Context(), consume.ClaimRequest{Topic: topic, Subscription: subscription, MaxMessages: limit})
	m.must(err)
	if len(claimed.Deliveries) == 0 {
		m.t.Fatalf("%v: messages are missing in %s/%s", m, topic, subscription)
	}
	return testsys.Receipts(claimed)
}

// drain claims and acknowledges n messages.
func (m *mix) drain(topic, subscription string, n int) {
	for n > 0 {
		receipts := m.claim(topic, subscription, min(n, 500))
		errs, err := m.Consume.Ack(m.t.Context(), topic, subscription, receipts)
		m.must(errors.Join(append(errs, err)...))
		for _, r := range receipts {
			n -= int(r.Hi - r.Lo)
		}
	}
}

// fsck fails the test for each finding of the consistency check.
func (m *mix) fsck(records meta.Scanner) {
	m.must(m.Check(m.t.Context(), records, nil, fsck.Options{Data: true}, failOnFinding{m.t}))
}

type failOnFinding struct{ t *testing.T }

// Found implements fsck.Sink.
func (s failOnFinding) Found(f *fsck.Finding) error {
	s.t.Errorf("fsck: %s: %s", f.Key, f.Text)
	return nil
}

// Progress implements fsck.Sink.
func (failOnFinding) Progress(*fsck.Summary) error { return nil }
