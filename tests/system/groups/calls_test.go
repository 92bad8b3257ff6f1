package groups_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/engine/readers"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

type call func(*readers.Service) error

func errOf[T any](_ T, err error) error { return err }

func (r *rig) beating(report readers.Report) call {
	return func(s *readers.Service) error { return errOf(s.Heartbeat(r.ctx, report)) }
}

func (r *rig) joining(name string) call {
	return func(s *readers.Service) error { return errOf(s.Join(r.ctx, joinOf(name))) }
}

// state is the group in short: its members, and the holder and checkpoint of each segment.
func (r *rig) state() string {
	st, err := r.Readers.Status(r.ctx, orders, index)
	if queue.CodeOf(err) == queue.CodeGroupNotFound {
		return "none"
	}
	r.must(err)
	words := []string{fmt.Sprint(len(st.Members), ":")}
	for _, seg := range st.Segments {
		words = append(words, fmt.Sprint(seg.Member, "@", seg.Offset))
	}
	return strings.Join(words, " ")
}

func (r *rig) groupRecords() (n int) {
	for _, item := range r.store.All() {
		if kind := item.Record.Kind(); kind == meta.KindReaderGroup || kind == meta.KindReaderMember {
			n++
		}
	}
	return n
}

func (r *rig) crowd(members int) {
	for i := range members {
		r.join(fmt.Sprint("m", i))
	}
}

const (
	readMap   = "get n; query t; "
	readGroup = "get rg; query rg; "
	readHeads = "get all s; "
	putMember = "put reader member rg; "
	transact  = "transact rg; "
)

// calls begin with one segment of five messages. cost are the store calls of a process that has the map; after is the state.
var calls = []struct {
	name, cost, after string
	prepare           func(*rig) call
}{
	{"first join", readMap + "get rg; " + transact, "1: a@0", func(r *rig) call { return r.joining("a") }},
	{"first join at latest", readMap + "get rg; query t; " + readHeads + transact, "1: a@5", func(r *rig) call {
		req := joinOf("a")
		req.Start.Kind = topics.StartLatest
		return func(s *readers.Service) error { return errOf(s.Join(r.ctx, req)) }
	}},
	{"join", readMap + readGroup + transact, "2: a@0", func(r *rig) call { r.join("a"); return r.joining("b") }},
	{"idle heartbeat", readGroup + putMember, "1: a@0", func(r *rig) call { return r.beating(r.join("a").report()) }},
	{"heartbeat with a position", readGroup + readHeads + putMember, "1: a@3", func(r *rig) call {
		a := r.join("a")
		return r.beating(a.report(a.at(0, 3)))
	}},
	{"heartbeat that finishes", readGroup + readHeads + transact, "1: a@0 a@0", func(r *rig) call {
		a := r.join("a")
		r.split(0)
		return r.beating(a.releasing(a.at(0, 5)))
	}},
	{"heartbeat that takes over", readGroup + transact, "1: b@3", func(r *rig) call {
		a := r.join("a")
		a.beat(a.report(a.at(0, 3)))
		return r.beating(r.join("b").accusing())
	}},
	{"checkpoint", "get rg; " + readHeads + putMember, "1: a@3", func(r *rig) call {
		a := r.join("a")
		return func(s *readers.Service) error { return s.Checkpoint(r.ctx, a.report(a.at(0, 3))) }
	}},
	{"leave", readGroup + readHeads + transact, "0: @5", func(r *rig) call {
		a := r.join("a")
		return func(s *readers.Service) error { return s.Leave(r.ctx, a.report(a.at(0, 5))) }
	}},
	{"status", readMap + readGroup + readHeads, "1: a@0", func(r *rig) call {
		r.join("a")
		return func(s *readers.Service) error { return errOf(s.Status(r.ctx, orders, index)) }
	}},
	{"list", "query rg; ", "1: a@0", func(r *rig) call {
		r.join("a")
		return func(s *readers.Service) error { _, _, err := s.List(r.ctx, orders, "", 10); return err }
	}},
	{"delete", readMap + readGroup + transact, "none", func(r *rig) call {
		r.join("a")
		return func(s *readers.Service) error { return s.Delete(r.ctx, orders, index) }
	}},
	{"delete of 100 members", readMap + readGroup + transact + transact, "none", func(r *rig) call {
		r.crowd(100)
		return func(s *readers.Service) error { return s.Delete(r.ctx, orders, index) }
	}},
	{"join after half a delete", readMap + readGroup + transact + transact, "1: a@0", func(r *rig) call {
		r.crowd(100)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 2, Fault: fault.FailBefore})
		r.refused(r.system(fault.Meta(r.store, plan)).Readers.Delete(r.ctx, orders, index), queue.CodeOutcomeUnknown)
		return r.joining("a")
	}},
	{"follow", readMap, "none", func(r *rig) call {
		return func(s *readers.Service) error { return errOf(s.Follow(r.ctx, readers.FollowRequest{Topic: orders})) }
	}},
	{"poll", readHeads, "none", func(r *rig) call {
		m := r.topic()
		return func(s *readers.Service) error {
			return errOf(s.Poll(r.ctx, readers.Topic{Name: orders, ID: m.ID()}, map[queue.SegmentID]queue.Offset{m.Open[0].ID: 0}, lease))
		}
	}},
}

// cost lists the store calls of do, each with how its partition begins.
func (r *rig) cost(do call) string {
	plan := fault.NewPlan(fault.Options{})
	sys := r.system(fault.Meta(r.store, plan))
	r.must(errOf(sys.Topics.Open(r.ctx, orders)))
	before := len(plan.Calls())
	r.must(do(sys.Readers))
	var out strings.Builder
	for _, c := range plan.Calls()[before:] {
		if strings.HasPrefix(c.Op, "transact") {
			c.Op = "transact"
		}
		fmt.Fprintf(&out, "%s %s; ", c.Op, c.Key[:strings.IndexAny(c.Key, "/ ")])
	}
	return out.String()
}

func TestStoreCalls(t *testing.T) {
	for _, c := range calls {
		t.Run(c.name, func(t *testing.T) {
			with(t, 1, func(t *testing.T, r *rig) {
				r.send(5)
				if got := r.cost(c.prepare(r)); got != c.cost {
					t.Errorf("got %q, want %q", got, c.cost)
				}
			})
		})
	}
}

// TestEachStepFails: a call does all or nothing, and a retry at another process does the rest.
func TestEachStepFails(t *testing.T) {
	for _, c := range calls {
		t.Run(c.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				with(t, 1, func(t *testing.T, r *rig) {
					r.send(5)
					do := c.prepare(r)
					before := r.state()
					err := do(r.system(fault.Meta(r.store, plan)).Readers)
					if got := r.state(); got != c.after && (got != before || err == nil) || err != nil && !queue.Retryable(err) {
						t.Fatalf("%q has become %q: %v", before, got, err)
					}
					if err := do(r.Readers); c.after != "none" || queue.CodeOf(err) != queue.CodeGroupNotFound {
						r.must(err)
					}
					plan.Release()
					if got := r.state(); got != c.after || got == "none" && r.groupRecords() > 0 {
						t.Errorf("after a retry: %q with %d records, want %q", got, r.groupRecords(), c.after)
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
		})
	}
}
