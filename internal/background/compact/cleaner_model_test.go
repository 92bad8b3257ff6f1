package compact_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/background/scale"
	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/delaytest"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// tableModel tracks what readers of a topic with record.LatestPerKey may expect, based on what they have read. It knows
// nothing of how the compactor works.
type tableModel struct {
	*fixture
	topic string
	grace time.Duration
	// age is the topic's retention, or 0.
	age time.Duration
	// log has every message that was ever readable. epochs has the epochs of their segments.
	log    map[queue.MessageID]readMessage
	epochs map[queue.SegmentID]queue.Epoch
	// replaced is the last time at which a replaced message of each key was readable.
	replaced map[string]queue.Millis
	// owed has, for each subscription, true for the messages that it has yet to finish and false for those that it has
	// finished.
	owed    map[string]map[queue.MessageID]bool
	dropped int
}

func keyOf(m readMessage) string { return fmt.Sprintf("%d/%s", m.slot, m.key) }

// expired reports whether a message has expired or aged out.
func (m *tableModel) expired(msg readMessage, now queue.Millis) bool {
	return msg.expires != 0 && msg.expires <= now || m.age != 0 && msg.visible.Add(m.age) <= now
}

func (m *tableModel) later(a, b queue.MessageID) bool {
	if x, y := m.epochs[a.Segment], m.epochs[b.Segment]; x != y {
		return x > y
	}
	return a.Offset > b.Offset
}

// check reads the whole topic, and verifies that every missing message was allowed to be dropped.
func (m *tableModel) check() {
	m.T.Helper()
	all := m.Topic(m.topic)
	for _, seg := range all.Segments {
		m.epochs[seg.ID] = seg.Epoch
	}
	is := m.read(m.topic)
	for id, now := range is {
		was, known := m.log[id]
		if known && was != now {
			m.T.Fatalf("%s is %+v, was %+v", id, now, was)
		}
		m.log[id] = now
		if !known {
			for _, owed := range m.owed {
				if _, finished := owed[id]; !finished { // a claim also finds what was promoted since the last check
					owed[id] = true
				}
			}
		}
	}
	newest := make(map[string]queue.MessageID)
	for id, msg := range m.log {
		if last, ok := newest[keyOf(msg)]; msg.key != "" && (!ok || m.later(id, last)) {
			newest[keyOf(msg)] = id
		}
	}
	now := m.Millis()
	for id, msg := range is {
		if msg.key != "" && newest[keyOf(msg)] != id {
			m.replaced[keyOf(msg)] = now
		}
	}
	m.dropped = 0
	for id, msg := range m.log {
		if _, readable := is[id]; readable || m.expired(msg, now) {
			continue
		}
		m.dropped++
		key := keyOf(msg)
		switch {
		case msg.key == "":
			m.T.Fatalf("%s without a key is gone", id)
		case newest[key] != id:
		case msg.body != "":
			m.T.Fatalf("the newest of %s is gone: %s", key, id)
		case now.Sub(m.replaced[key]) < m.grace:
			m.T.Fatalf("%s, a tombstone of %s, is gone %s after it replaced another", id, key, now.Sub(m.replaced[key]))
		}
		for name, owed := range m.owed {
			if owed[id] {
				m.T.Fatalf("%s is gone before %s has finished it", id, name)
			}
		}
	}
}

// wantCompacted checks that each key has at most one message and that no tombstone is left.
func (m *tableModel) wantCompacted() {
	m.T.Helper()
	of := make(map[string]queue.MessageID)
	for id, msg := range m.read(m.topic) {
		if other, twice := of[keyOf(msg)]; msg.key != "" && (twice || msg.body == "") {
			m.T.Errorf("%s is left: %+v, and %s", id, msg, other)
		}
		of[keyOf(msg)] = id
	}
}

func (m *tableModel) produce(rng *rand.Rand, step int) {
	m.T.Helper()
	for range 1 + rng.IntN(12) {
		var msgs []produce.Message
		for i := range 1 + rng.IntN(30) {
			msg := produce.Message{Key: fmt.Appendf(nil, "k%d", rng.IntN(1+rng.IntN(60))), Body: fmt.Appendf(nil, "%d/%d", step, i)}
			switch rng.IntN(12) {
			case 0:
				msg.Key = nil
			case 1, 2:
				msg.Body = nil
			case 3:
				msg.TTL = time.Duration(1+rng.IntN(40)) * time.Hour
			case 4:
				msg.Delay, msg.HasDelay = time.Duration(rng.IntN(30))*time.Minute, true
			}
			msgs = append(msgs, msg)
		}
		m.Send(m.topic, msgs...)
	}
}

// finish claims up to limit messages for a subscription, and acks the given percentage of them.
func (m *tableModel) finish(name string, limit, percent int, rng *rand.Rand) (claimed int) {
	m.T.Helper()
	got, err := m.Consume.Claim(m.T.Context(), consume.ClaimRequest{Topic: m.topic, Subscription: name, MaxMessages: limit})
	if err != nil {
		m.T.Fatal(err)
	}
	for _, d := range got.Deliveries {
		claimed += d.Count
		for i := range d.Count {
			id := queue.MessageID{Segment: d.Segment, Offset: d.Offset + queue.Offset(i)}
			if rng.IntN(100) >= percent {
				continue
			}
			errs, err := m.Consume.Ack(m.T.Context(), m.topic, name, []queue.Receipt{{
				Segment: d.Segment, Claim: d.Claim, Lo: id.Offset, Hi: id.Offset + 1,
			}})
			if errors.Join(append(errs, err)...) != nil {
				m.T.Fatal(err, errs)
			}
			m.owed[name][id] = false
		}
	}
	return claimed
}

// begin creates a subscription, or moves it back to the first message.
func (m *tableModel) begin(name string, ordering record.Ordering) {
	m.T.Helper()
	_, created, err := m.Topics.CreateSubscription(m.T.Context(), m.topic, name, topics.SubscriptionConfig{
		Ordering: ordering, VisibilityTimeout: time.Minute,
	}, topics.Start{})
	if err == nil && !created {
		_, err = m.Topics.Seek(m.T.Context(), m.topic, name, topics.Start{})
	}
	if err != nil {
		m.T.Fatal(err)
	}
	m.owed[name] = make(map[queue.MessageID]bool)
	for id := range m.read(m.topic) {
		m.owed[name][id] = true
	}
}

// reshape splits a segment or merges two.
func (m *tableModel) reshape(rng *rand.Rand) {
	m.T.Helper()
	all := m.Topic(m.topic)
	var err error
	i := rng.IntN(len(all.Open))
	if len(all.Open) < 4 {
		_, err = m.Scale.Split(m.T.Context(), scale.SplitRequest{Topic: m.topic, Segment: all.Open[i].ID})
	} else {
		i = min(i, len(all.Open)-2)
		_, err = m.Scale.Merge(m.T.Context(), scale.MergeRequest{
			Topic: m.topic, Segments: []queue.SegmentID{all.Open[i].ID, all.Open[i+1].ID},
		})
	}
	if err != nil {
		m.T.Fatal(err)
	}
}

// compact runs a compactor with a random fault, and sometimes a healthy one after it.
func (m *tableModel) compact(rng *rand.Rand) {
	m.T.Helper()
	m.scheduleCleaner(m.topic)
	faults := append(fault.DefaultFaults(), fault.Repeat, fault.None)
	plan := fault.NewPlan(fault.Options{}, fault.Rule{Nth: 1 + rng.IntN(60), Fault: faults[rng.IntN(len(faults))]})
	_, _ = m.compactor(fault.Meta(m.Records, plan), fault.Blob(m.Objects, plan)).Run(m.T.Context())
	m.check()
	if rng.IntN(2) == 0 {
		m.Advance(3 * time.Minute) // the lease of a crashed compactor expires
		m.run()
		m.check()
	}
}

// Whatever happens, the newest message of each key stays readable, and so does every message that a subscription has
// not finished. Tombstones stay for their grace period.
func TestCleanerMatchesModel_Slow(t *testing.T) {
	// A run drops anything from no messages to over a thousand, so the test adds runs until enough drops were checked.
	const minRuns, maxRuns, wantDropped = 12, 120, 3000
	dropped := 0
	for run := 0; run < minRuns || dropped < wantDropped && run < maxRuns; run++ {
		t.Run(fmt.Sprint("run ", run), func(t *testing.T) {
			rng := seed.Rand(t)
			m := &tableModel{
				fixture: newFixture(t), topic: "table", grace: 5 * time.Hour,
				log: make(map[queue.MessageID]readMessage), epochs: make(map[queue.SegmentID]queue.Epoch),
				replaced: make(map[string]queue.Millis), owed: make(map[string]map[queue.MessageID]bool),
			}
			m.Restart(func(d *system.Deps) {
				d.Profile.PayloadTTL = false
				d.MaxCursorBytes = 200
			})
			m.targetBytes = int64(1000 + rng.IntN(6000))
			config := table(1 + rng.IntN(2))
			config.TombstoneGrace, config.Delays, config.MaxDelay = m.grace, record.DelaysAllowed, time.Hour
			if rng.IntN(3) == 0 {
				m.age = time.Duration(10+rng.IntN(60)) * time.Hour
				config.Retention.Age = m.age
			}
			m.CreateTopic(m.topic, config)
			names := []string{"a", "b"}[:rng.IntN(3)]
			for i, name := range names {
				m.begin(name, []record.Ordering{record.OrderingNone, record.OrderingKey}[i])
			}
			for step := range 40 {
				switch rng.IntN(10) {
				case 0, 1, 2:
					m.produce(rng, step)
					m.check()
				case 3, 4:
					for _, name := range names {
						for range rng.IntN(30) {
							m.finish(name, 1+rng.IntN(200), 60+rng.IntN(60), rng)
						}
					}
				case 5:
					if rng.IntN(3) == 0 {
						m.reshape(rng)
					}
				case 6:
					if len(names) > 0 && rng.IntN(3) == 0 {
						m.begin(names[0], record.OrderingNone)
					}
				default:
					m.Advance(time.Duration(rng.IntN(500)) * time.Minute)
					if _, _, err := delaytest.PromoteAll(t.Context(), m.Delay); err != nil {
						t.Fatal(err)
					}
					m.check()
					m.compact(rng)
				}
			}
			dropped += m.dropped
			m.Advance(time.Hour)
			if _, _, err := delaytest.PromoteAll(t.Context(), m.Delay); err != nil {
				t.Fatal(err)
			}
			for _, name := range names {
				for idle := 0; idle < 20; idle++ { // a claim may find only what is too old
					m.Advance(2 * time.Minute)
					if m.finish(name, 1000, 100, rng) > 0 {
						idle = 0
					}
				}
				now := m.Millis()
				for id, owed := range m.owed[name] {
					if msg := m.log[id]; owed && !m.expired(msg, now) {
						t.Errorf("%s never got %s, %+v", name, id, msg)
					}
				}
			}
			for range 5 {
				m.Advance(30 * 24 * time.Hour)
				m.collectAll()
				m.sweep() // deletes what crashes left behind
			}
			m.check()
			m.wantCompacted()
			m.run() // what became due meanwhile
			m.Audit()
		})
	}
	if dropped < wantDropped {
		t.Errorf("%d runs dropped only %d messages, want at least %d", maxRuns, dropped, wantDropped)
	}
}
