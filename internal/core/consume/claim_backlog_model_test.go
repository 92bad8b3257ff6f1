package consume_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/consumetest"
	"github.com/spillway-mq/spillway/tests/support/faketime"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

// The simulator's backlogs are too short to stay in the first record, so this file compares long ones with a model.

// backlogModel runs a mixed backlog on one or several servers.
type backlogModel struct {
	*mixedBacklog
	random *rand.Rand
	// places is how many jobs of a tenant may run. unfinished has each tenant's offsets, in order.
	places     int
	unfinished map[string][]queue.Offset
	running    []consumetest.Received

	faulty  bool
	servers []modelServer
}

type modelServer struct {
	*consume.Service
	plan *fault.Plan
}

// newServer returns a process with empty caches.
func (m *backlogModel) newServer() modelServer {
	var rules []fault.Rule
	faults := []fault.Fault{fault.FailBefore, fault.FailAfter, fault.Throttle, fault.Late, fault.Repeat}
	for i := 0; m.faulty && i < 10; i++ {
		rules = append(rules,
			fault.Rule{Nth: 1 + m.random.IntN(3000), Fault: faults[i%len(faults)]},
			fault.Rule{Op: "put chain", Nth: 1 + m.random.IntN(30), Fault: faults[i%len(faults)]})
	}
	if m.faulty {
		rules = append(rules, fault.Rule{Nth: 1 + m.random.IntN(6000), Fault: fault.CrashAfter})
	}
	plan := fault.NewPlan(fault.Options{}, rules...)
	return modelServer{consume.New(m.DepsOn(m.Faulty(plan))), plan}
}

// anyServer returns a server that has not crashed.
func (m *backlogModel) anyServer() modelServer {
	s := &m.servers[m.random.IntN(len(m.servers))]
	s.plan.Release()
	if s.plan.Crashed() {
		*s = m.newServer()
	}
	return *s
}

// claim checks that a claim exceeds no limit, and reports whether it was successful and empty.
func (m *backlogModel) claim(s modelServer) (empty bool) {
	got, err := s.Claim(m.T.Context(), consume.ClaimRequest{Topic: "a", Subscription: "sub", MaxMessages: 1 + m.random.IntN(300)})
	if err != nil && !m.faulty {
		m.T.Fatal(err)
	}
	for _, job := range consumetest.Messages(m.T, got.Deliveries) {
		place := slices.Index(m.unfinished[job.Body], job.Offset)
		if place < 0 || place >= m.places || slices.ContainsFunc(m.running, func(r consumetest.Received) bool { return r.Offset == job.Offset }) {
			m.T.Fatalf("%s got offset %d, which is finished, running or too late in %v", job.Body, job.Offset, m.unfinished[job.Body])
		}
		m.running = append(m.running, job)
	}
	return err == nil && len(got.Deliveries) == 0 && !got.More
}

// finishSome acknowledges the jobs of ten fast tenants, and a few others. So some are served from chains, and others from far inside the backlog.
func (m *backlogModel) finishSome() {
	var done []consumetest.Received
	m.running = slices.DeleteFunc(m.running, func(job consumetest.Received) bool {
		if isFast := len(job.Body) == len("t0"); !isFast && m.random.IntN(20) > 0 {
			return false
		}
		m.unfinished[job.Body] = slices.DeleteFunc(m.unfinished[job.Body], func(off queue.Offset) bool { return off == job.Offset })
		done = append(done, job)
		return true
	})
	for attempt := 0; len(done) > 0; attempt++ {
		errs, err := m.anyServer().Ack(m.T.Context(), "a", "sub", consumetest.Receipts(done))
		if err == nil && !slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
			return
		}
		if !m.faulty || attempt == 20 {
			m.T.Fatalf("ack: %v, %v", err, errs)
		}
	}
}

// wantPlacesFilled claims until a server has nothing, and checks that each tenant then runs all the jobs that it may.
func (m *backlogModel) wantPlacesFilled(s modelServer) {
	for claims := 0; !m.claim(s); claims++ {
		if claims == 1000 {
			m.T.Fatal("the claims do not end")
		}
	}
	want := 0
	for _, offsets := range m.unfinished {
		want += min(len(offsets), m.places)
	}
	if len(m.running) != want {
		m.T.Fatalf("%d jobs are running, want %d", len(m.running), want)
	}
}

func checkBacklogModel(t *testing.T, rule func(*record.Subscription), jobs, tenants, rounds int, faulty bool) {
	faketime.Test(t, func(t *testing.T) {
		m := &backlogModel{mixedBacklog: newMixedBacklog(t, jobs, tenants, 500, rule), random: seed.Rand(t), faulty: faulty}
		m.places, m.unfinished = m.m.Subscriptions["sub"].MaxInFlightPerKey, make(map[string][]queue.Offset)
		for off, tenant := range m.tenantAt {
			m.unfinished[tenant] = append(m.unfinished[tenant], queue.Offset(off))
		}
		m.servers = []modelServer{m.newServer()}
		if faulty {
			m.servers = append(m.servers, m.newServer(), m.newServer())
		}
		for round := range rounds {
			if round == rounds/2 {
				m.servers[0] = m.newServer()
			}
			for range 3 {
				m.claim(m.anyServer())
			}
			if !faulty {
				m.wantPlacesFilled(m.servers[0])
			}
			m.finishSome()
			m.Advance(100 * time.Millisecond)
		}
		m.WantValidCursors(m.m)
		if !m.Service.Cursors.HasLongBacklog(m.Cursor(m.m, m.seg)) {
			t.Error("the backlog has left the first record")
		}

		// Claims whose responses were lost expire, and the others with them.
		for _, s := range m.servers {
			s.plan.Heal()
			s.plan.Release()
		}
		m.Advance(2 * time.Hour)
		m.running = nil
		m.wantPlacesFilled(m.servers[0])
	})
}

func TestMixedBacklogModel(t *testing.T) { checkBacklogModel(t, limitToTwo, 25_000, 150, 25, true) }

func TestMixedBacklogModel_Slow(t *testing.T) {
	for name, rule := range map[string]func(*record.Subscription){
		"limit":      limitToTwo,
		"fair limit": tenantRules()["fair limit"],
		"ordered":    func(s *record.Subscription) { s.Ordering, s.MaxInFlightPerKey = record.OrderingKey, 1 },
	} {
		t.Run(name+" on one server", func(t *testing.T) { checkBacklogModel(t, rule, 70_000, 400, 60, false) })
		t.Run(name+" on three with faults", func(t *testing.T) { checkBacklogModel(t, rule, 70_000, 400, 60, true) })
	}
}
