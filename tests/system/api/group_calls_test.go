package api

import (
	"fmt"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

type groupOperation func(*readers.Service) error

func errOf[T any](_ T, err error) error { return err }

func (fx *groupFixture) heartbeatOp(report readers.Report) groupOperation {
	return func(s *readers.Service) error { return errOf(s.Heartbeat(fx.ctx, report)) }
}

func (fx *groupFixture) joinOp(name string) groupOperation {
	return func(s *readers.Service) error { return errOf(s.Join(fx.ctx, joinRequest(name))) }
}

// state summarizes the group: the number of members, then the owner and checkpoint of each segment.
func (fx *groupFixture) state() string {
	st, err := fx.Readers.Status(fx.ctx, ordersTopic, groupName)
	if queue.CodeOf(err) == queue.CodeGroupNotFound {
		return "none"
	}
	fx.Must(err)
	words := []string{fmt.Sprint(len(st.Members), ":")}
	for _, seg := range st.Segments {
		words = append(words, fmt.Sprint(seg.Member, "@", seg.Offset))
	}
	return strings.Join(words, " ")
}

func (fx *groupFixture) groupRecords() (n int) {
	for _, item := range fx.Records.All() {
		if kind := item.Record.Kind(); kind == meta.KindReaderGroup || kind == meta.KindReaderMember {
			n++
		}
	}
	return n
}

func (fx *groupFixture) joinMembers(members int) {
	for i := range members {
		fx.join(fmt.Sprint("m", i))
	}
}

const (
	readMap   = "get n; query t; "
	readGroup = "get rg; query rg; "
	readHeads = "get all s; "
	putMember = "put reader member rg; "
	transact  = "transact rg; "
	// noteGroups records in the topic that it has groups.
	noteGroups = "get t; transact t; "
)

// underLease marks the calls that hold the membership lease, in the profiles that use it.
func underLease(calls string) string { return "[" + calls + "]" }

// groupOperations each start with one segment of five messages. cost lists the store calls of a process that has the topic's
// map cached, and after is the resulting state.
var groupOperations = []struct {
	name, cost, after string
	prepare           func(*groupFixture) groupOperation
}{
	{"first join", readMap + underLease("get rg; "+transact) + noteGroups, "1: a@0", func(fx *groupFixture) groupOperation { return fx.joinOp("a") }},
	{"first join at latest", readMap + underLease("get rg; query t; "+readHeads+transact) + noteGroups, "1: a@5", func(fx *groupFixture) groupOperation {
		req := joinRequest("a")
		req.Start.Kind = topics.StartLatest
		return func(s *readers.Service) error { return errOf(s.Join(fx.ctx, req)) }
	}},
	{"join", readMap + underLease(readGroup+transact), "2: a@0", func(fx *groupFixture) groupOperation { fx.join("a"); return fx.joinOp("b") }},
	{"idle heartbeat", readGroup + putMember, "1: a@0", func(fx *groupFixture) groupOperation { return fx.heartbeatOp(fx.join("a").report()) }},
	{"heartbeat with a position", readGroup + readHeads + putMember, "1: a@3", func(fx *groupFixture) groupOperation {
		a := fx.join("a")
		return fx.heartbeatOp(a.report(a.at(0, 3)))
	}},
	{"heartbeat that finishes", readGroup + readHeads + transact, "1: a@0 a@0", func(fx *groupFixture) groupOperation {
		a := fx.join("a")
		fx.split(0)
		return fx.heartbeatOp(a.releasing(a.at(0, 5)))
	}},
	{"heartbeat that takes over", readGroup + transact, "1: b@3", func(fx *groupFixture) groupOperation {
		a := fx.join("a")
		a.heartbeat(a.report(a.at(0, 3)))
		return fx.heartbeatOp(fx.join("b").accusing())
	}},
	{"checkpoint", "get rg; " + readHeads + putMember, "1: a@3", func(fx *groupFixture) groupOperation {
		a := fx.join("a")
		return func(s *readers.Service) error { return s.Checkpoint(fx.ctx, a.report(a.at(0, 3))) }
	}},
	{"leave", underLease(readGroup + readHeads + transact), "0: @5", func(fx *groupFixture) groupOperation {
		a := fx.join("a")
		return func(s *readers.Service) error { return s.Leave(fx.ctx, a.report(a.at(0, 5))) }
	}},
	{"status", readMap + readGroup + readHeads, "1: a@0", func(fx *groupFixture) groupOperation {
		fx.join("a")
		return func(s *readers.Service) error { return errOf(s.Status(fx.ctx, ordersTopic, groupName)) }
	}},
	{"list", "query rg; ", "1: a@0", func(fx *groupFixture) groupOperation {
		fx.join("a")
		return func(s *readers.Service) error { _, _, err := s.List(fx.ctx, ordersTopic, "", 10); return err }
	}},
	{"delete", readMap + readGroup + transact, "none", func(fx *groupFixture) groupOperation {
		fx.join("a")
		return func(s *readers.Service) error { return s.Delete(fx.ctx, ordersTopic, groupName) }
	}},
	{"delete of 100 members", readMap + readGroup + transact + transact, "none", func(fx *groupFixture) groupOperation {
		fx.joinMembers(100)
		return func(s *readers.Service) error { return s.Delete(fx.ctx, ordersTopic, groupName) }
	}},
	{"join after half a delete", readMap + underLease(readGroup+transact+transact) + noteGroups, "1: a@0", func(fx *groupFixture) groupOperation {
		fx.joinMembers(100)
		plan := fault.NewPlan(fault.Options{}, fault.Rule{Op: "transact", Nth: 2, Fault: fault.FailBefore})
		teststore.WantCode(fx.T, fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan))).Readers.Delete(fx.ctx, ordersTopic, groupName),
			queue.CodeOutcomeUnknown)
		return fx.joinOp("a")
	}},
	{"follow", readMap, "none", func(fx *groupFixture) groupOperation {
		return func(s *readers.Service) error {
			return errOf(s.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic}))
		}
	}},
	{"poll", readHeads, "none", func(fx *groupFixture) groupOperation {
		m := fx.Topic(ordersTopic)
		return func(s *readers.Service) error {
			return errOf(s.Poll(fx.ctx, readers.Topic{Name: ordersTopic, ID: m.ID()}, map[queue.SegmentID]readers.Position{m.Open[0].ID: {}}, lease))
		}
	}},
}

// storeCalls runs do in a new process and lists its store calls, each with the prefix of its partition key.
func (fx *groupFixture) storeCalls(do groupOperation) string {
	plan := fault.NewPlan(fault.Options{})
	sys := fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan)))
	fx.Must(sys.Catalog.Open(fx.ctx, ordersTopic))
	before := len(plan.Calls())
	fx.Must(do(sys.Readers))
	var out strings.Builder
	for _, c := range plan.Calls()[before:] {
		if strings.HasPrefix(c.Op, "transact") {
			c.Op = "transact"
		}
		fmt.Fprintf(&out, "%s %s; ", c.Op, c.Key[:strings.IndexAny(c.Key, "/ ")])
	}
	return out.String()
}

// Only the creation of a group, or the first heartbeat after an upgrade, writes the topic's record.
func TestGroupsAreNotedInTheTopic(t *testing.T) {
	withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
		heartbeat := fx.heartbeatOp(fx.join("a").report())
		older := *fx.Topic(ordersTopic).Topic
		older.Advisory = record.Advisory{}
		fx.PutRecord(&older)
		if got := fx.storeCalls(heartbeat); !strings.HasSuffix(got, "transact t; ") {
			t.Errorf("got store calls %q for the first heartbeat, want a write of the topic", got)
		}
		if got, want := fx.storeCalls(heartbeat), readGroup+putMember; got != want {
			t.Errorf("got store calls %q for the next heartbeat, want %q", got, want)
		}
		if got := fx.storeCalls(fx.joinOp("b")); strings.Contains(got, "transact t; ") {
			t.Errorf("got store calls %q for a further member, want no write of the topic", got)
		}
	})
}

func TestGroupStoreCalls(t *testing.T) {
	for _, c := range groupOperations {
		t.Run(c.name, func(t *testing.T) {
			withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
				fx.send(5)
				var acquire, release string
				if fx.Readers.LeaseMembership {
					acquire, release = "get i; put attempt i; ", "delete attempt i; "
				}
				want := strings.NewReplacer("[", acquire, "]", release).Replace(c.cost)
				if got := fx.storeCalls(c.prepare(fx)); got != want {
					t.Errorf("got store calls %q, want %q", got, want)
				}
			})
		})
	}
}

// An operation takes effect completely or not at all, and a retry in another process completes it.
func TestGroupOperationsSurviveEachFault_Slow(t *testing.T) {
	for _, c := range groupOperations {
		t.Run(c.name, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				withGroupFixture(t, 1, func(t *testing.T, fx *groupFixture) {
					fx.send(5)
					do := c.prepare(fx)
					before := fx.state()
					err := do(fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan))).Readers)
					if got := fx.state(); got != c.after && (got != before || err == nil) || err != nil && !queue.Retryable(err) {
						t.Fatalf("got state %q and error %v; want %q, or %q with a retryable error", got, err, c.after, before)
					}
					if err := do(fx.Readers); c.after != "none" || queue.CodeOf(err) != queue.CodeGroupNotFound {
						fx.Must(err)
					}
					plan.Release()
					if got := fx.state(); got != c.after || got == "none" && fx.groupRecords() > 0 {
						t.Errorf("after a retry: %q with %d records, want %q", got, fx.groupRecords(), c.after)
					}
				})
			}, append(fault.DefaultFaults(), fault.Late, fault.Repeat)...)
		})
	}
}
