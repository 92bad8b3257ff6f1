package api

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/features/logread"
	"github.com/spillway-mq/spillway/internal/features/readers"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/store/primary"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// failoverFixture is a groupFixture whose database can be replaced by an earlier copy of itself.
type failoverFixture struct {
	*groupFixture
	database *memmeta.Store
	primary  primary.ID
	// bodies lists what was sent. handled and reports are what the readers have seen, and are guarded by mu.
	bodies  []string
	handled map[string]int
	reports []error
}

func withFailovers(t *testing.T, segments int, test func(*testing.T, *failoverFixture)) {
	t.Helper()
	withGroupFixture(t, segments, func(t *testing.T, base *groupFixture) {
		fx := &failoverFixture{groupFixture: base, handled: make(map[string]int)}
		fx.promote(fx.Records)
		test(t, fx)
	})
}

// promote replaces all processes by those of a new primary. Requests in flight end on the old one.
func (fx *failoverFixture) promote(database *memmeta.Store) {
	fx.database = database
	fx.primary.Timeline++
	fx.Restart(fx.onPrimary(database))
	fx.sdk = fx.client(direct{rest.New(fx.Process.System, rest.Deps{})})
	for i := range fx.servers {
		fx.servers[i].Store(new(rest.New(fx.NewProcess(fx.onPrimary(database)).System, rest.Deps{})))
	}
}

func (fx *failoverFixture) onPrimary(store meta.Store) testsys.Option {
	return func(d *system.Deps) { d.Meta, d.Primary = store, fx.primary }
}

// sendUnique sends n messages with distinct keys, whose bodies no other message has.
func (fx *failoverFixture) sendUnique(n int) {
	var messages []client.Message
	for i := range n {
		body := fmt.Sprint("message ", len(fx.bodies))
		fx.bodies = append(fx.bodies, body)
		messages = append(messages, client.Message{Key: fmt.Append(nil, "k", i), Body: []byte(body)})
	}
	fx.produce(ordersTopic, messages...)
}

func (fx *failoverFixture) startReader(o client.ReaderOptions) *runningReader {
	o.OnError = func(err error) {
		fx.mu.Lock()
		defer fx.mu.Unlock()
		fx.reports = append(fx.reports, err)
	}
	return fx.start(ordersTopic, o, func(_ context.Context, m *client.Received) error {
		fx.mu.Lock()
		defer fx.mu.Unlock()
		fx.handled[string(m.Body)]++
		return nil
	})
}

// wantEachHandledOnce lets the readers catch up, and returns their reports.
func (fx *failoverFixture) wantEachHandledOnce() []error {
	fx.T.Helper()
	advance(2 * queue.MaxWait)
	fx.mu.Lock()
	defer fx.mu.Unlock()
	for _, body := range fx.bodies {
		if fx.handled[body] != 1 {
			fx.T.Fatalf("%q was handled %d times; reports: %v", body, fx.handled[body], fx.reports)
		}
	}
	return slices.Clone(fx.reports)
}

func isError[E error](err error) bool {
	return errors.As(err, new(E))
}

func TestReadersSkipNothingInAFailover(t *testing.T) {
	type step = func(*failoverFixture)
	send := func(n int) step { return func(fx *failoverFixture) { fx.sendUnique(n) } }
	split := func(fx *failoverFixture) { fx.split(0) }
	merge := func(fx *failoverFixture) { fx.merge(0) }
	restart := func(fx *failoverFixture) { fx.promote(fx.database) }
	pause := func(*failoverFixture) { advance(lease) }
	join := func(fx *failoverFixture) { fx.startReader(client.ReaderOptions{Group: groupName}) }
	for _, tc := range []struct {
		name        string
		lost, after []step
		groupOnly   bool
	}{
		{name: "nothing is lost", after: []step{send(8)}},
		{name: "the producer returns first", lost: []step{send(8)}, after: []step{send(20)}},
		{name: "as many messages follow as were lost", lost: []step{send(8)}, after: []step{send(8)}},
		{name: "the reader returns first", lost: []step{send(20)}, after: []step{pause, send(8)}},
		{name: "a whole primary is lost", lost: []step{send(8), restart, send(8)}, after: []step{send(20)}},
		{name: "two failovers in a row", lost: []step{send(8)}, after: []step{send(4), restart, send(20)}},
		{name: "a split is lost", lost: []step{send(8), split, send(8)}, after: []step{send(20)}},
		{name: "a merge is lost", lost: []step{merge, send(8)}, after: []step{pause, pause, pause, send(20)}},
		{name: "a lost split is repeated later", lost: []step{split, send(8)}, after: []step{pause, pause, pause, split, send(20)}},
		{name: "other changes replace the lost ones", lost: []step{send(8), split, send(8), split}, after: []step{send(8), merge, send(8), split, send(8)}},
		{name: "a member and its lease are lost", lost: []step{join, pause, send(8)}, after: []step{send(20)}, groupOnly: true},
	} {
		for _, group := range []string{groupName, ""} {
			if tc.groupOnly && group == "" {
				continue
			}
			t.Run(tc.name+"/group="+group, func(t *testing.T) {
				withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
					fx.sendUnique(8)
					fx.split(0)
					fx.sendUnique(8)
					reader := fx.startReader(client.ReaderOptions{Group: group})
					fx.wantEachHandledOnce()
					standby := fx.database.Clone()
					for _, step := range tc.lost {
						step(fx)
					}
					fx.wantEachHandledOnce()
					fx.promote(standby)
					for _, step := range tc.after {
						step(fx)
					}
					reports := fx.wantEachHandledOnce()
					rewound := slices.ContainsFunc(reports, isError[*client.RewoundError])
					if rewound != (len(tc.lost) > 0) || slices.ContainsFunc(reports, isError[*client.DroppedError]) {
						t.Errorf("reports = %v, want rewinds exactly if messages were lost, and no dropped messages", reports)
					}
					fx.Must(reader.stop())
				})
			})
		}
	}
}

// The reader starts after lost messages without having read any. The failover also loses its group.
func TestReaderFromLatestSkipsNothingInAFailover(t *testing.T) {
	for _, group := range []string{groupName, ""} {
		withFailovers(t, 2, func(t *testing.T, fx *failoverFixture) {
			fx.send(8)
			advance(time.Minute)
			standby := fx.database.Clone()
			fx.send(8)
			fx.split(0)
			reader := fx.startReader(client.ReaderOptions{Group: group, Start: client.Position{Word: client.Latest}})
			fx.promote(standby)
			fx.sendUnique(20)
			fx.wantEachHandledOnce()
			fx.Must(reader.stop())
			if len(fx.handled) != 20 {
				t.Errorf("group %q: handled %v, want only the 20 new messages", group, fx.handled)
			}
		})
	}
}

func TestFencedMemberReportsWhatAFailoverDid(t *testing.T) {
	for name, tc := range map[string]struct{ messagesLost, groupLost, otherMember bool }{
		"takeover after a restart":           {otherMember: true},
		"takeover after a loss":              {messagesLost: true, otherMember: true},
		"the member recreates the group":     {messagesLost: true, groupLost: true},
		"another member recreates the group": {messagesLost: true, groupLost: true, otherMember: true},
	} {
		t.Run(name, func(t *testing.T) {
			withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
				o := client.ReaderOptions{Group: groupName, Start: client.Position{Word: client.Latest}}
				id := fx.Topic(ordersTopic).Open[0].ID
				fx.send(1)
				advance(time.Minute)
				standby := fx.database.Clone()
				reader := fx.startReader(o)
				if !tc.groupLost {
					standby = fx.database.Clone()
				}
				fx.sendUnique(3)
				fx.wantEachHandledOnce()
				if !tc.messagesLost {
					standby = fx.database
				}
				// The lease runs out, so the member cannot read again before its heartbeat is fenced.
				reader.cutOff.Store(true)
				fx.promote(standby)
				fx.send(4)
				if tc.otherMember {
					fx.startReader(o)
				}
				advance(3 * lease)
				reader.cutOff.Store(false)

				var got, want []error
				for _, err := range fx.wantEachHandledOnce() {
					if isError[*client.RewoundError](err) || isError[*client.GroupRecreatedError](err) {
						got = append(got, err)
					}
				}
				if tc.messagesLost {
					want = append(want, &client.RewoundError{Segment: id, From: 4, To: 1})
				}
				if tc.groupLost && tc.otherMember {
					want = append(want, &client.GroupRecreatedError{Group: groupName, Unread: map[queue.SegmentID]queue.Offset{id: 1}})
				}
				if fmt.Sprint(got) != fmt.Sprint(want) {
					t.Errorf("got the reports %v, want %v", got, want)
				}
				fx.Must(reader.stop())
			})
		})
	}
}

// The reader learns from the old primary that the segment has ended, and tells the new one.
func TestLostSealDoesNotFinishASegment(t *testing.T) {
	for _, group := range []string{groupName, ""} {
		withFailovers(t, 1, func(_ *testing.T, fx *failoverFixture) {
			promoted := make(chan struct{})
			reader := fx.startReader(client.ReaderOptions{Group: group, Flush: func() error { <-promoted; return nil }})
			reader.cutOff.Store(true)
			fx.sendUnique(3)
			standby := fx.database.Clone()
			fx.split(0)
			reader.cutOff.Store(false)
			advance(lease)
			fx.promote(standby)
			fx.sendUnique(3)
			close(promoted)
			fx.wantEachHandledOnce()
			fx.Must(reader.stop())
		})
	}
}

func TestLostSealOfATopicReopensFinishedSegments(t *testing.T) {
	withFailovers(t, 2, func(t *testing.T, fx *failoverFixture) {
		fx.sendUnique(8)
		standby := fx.database.Clone()
		fx.Must(fx.sdk.SealTopic(fx.ctx, ordersTopic, client.SealOptions{}))
		plan, err := fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic})
		fx.Must(err)
		id := plan.Segments[0].Segment
		page, err := fx.LogRead.Records(fx.ctx, logread.RecordsRequest{Topic: ordersTopic, Segment: id})
		fx.Must(err)
		plan, err = fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic, Cursor: plan.Cursor, Finished: []queue.SegmentID{id}})
		fx.Must(err)
		fx.promote(standby)

		_, err = fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic, Cursor: plan.Cursor[:len(plan.Cursor)-4]})
		teststore.WantCode(t, err, queue.CodeInvalidArgument)
		plan, err = fx.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic, Cursor: plan.Cursor})
		fx.Must(err)
		if got := plan.Segments[0]; len(plan.Segments) != 2 || got.Segment != id || got.Offset != page.Next {
			t.Errorf("got %+v, want both segments, and %s from offset %d", plan.Segments, id, page.Next)
		}
	})
}

func TestCheckpointPastTheEndIsInvalidBeforeAnyFailover(t *testing.T) {
	withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
		fx.sendUnique(3)
		member := fx.join("a")
		teststore.WantCode(t, fx.Readers.Checkpoint(fx.ctx, member.report(member.at(0, 4))), queue.CodeInvalidArgument)
	})
}

func TestCheckpointOfAnotherPrimaryIsStoredUpToTheCommonPoint(t *testing.T) {
	withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
		fx.sendUnique(3)
		member := fx.join("a")
		standby := fx.database.Clone()
		fx.sendUnique(5)
		id := member.Segments[0].Segment
		page, err := fx.LogRead.Records(fx.ctx, logread.RecordsRequest{Topic: ordersTopic, Segment: id})
		fx.Must(err)
		fx.promote(standby)

		report := member.report(member.at(0, page.Next))
		teststore.WantCode(t, fx.Readers.Checkpoint(fx.ctx, report), queue.CodeFenced)
		report.Histories = readers.Histories{id: "no token"}
		teststore.WantCode(t, fx.Readers.Checkpoint(fx.ctx, report), queue.CodeInvalidArgument)
		report.Histories[id] = page.History
		for _, when := range []string{"past the end", "within the segment"} {
			fx.Must(fx.Readers.Checkpoint(fx.ctx, report))
			if got := fx.groupStatus().Segments[0].Offset; got != 3 {
				t.Errorf("checkpoint %s: stored %d, want 3", when, got)
			}
			fx.sendUnique(10)
		}
	})
}

func TestStoredPositionIsTranslatedInJSONAndFrames(t *testing.T) {
	withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
		fx.sendUnique(3)
		for _, bodyBytes := range []*int{nil, new(10)} {
			standby := fx.database.Clone()
			fx.sendUnique(5)
			o := client.RecordsOptions{Segment: fx.Topic(ordersTopic).Open[0].ID, BodyBytes: bodyBytes}
			page, err := fx.sdk.ReadRecords(fx.ctx, ordersTopic, o)
			fx.Must(err)
			fx.promote(standby)
			o.Offset, o.History = page.NextOffset, page.History
			page, err = fx.sdk.ReadRecords(fx.ctx, ordersTopic, o)
			fx.Must(err)
			if !page.PrimaryChanged || page.NextOffset != 3 || page.History == o.History {
				t.Errorf("got %+v, want offset 3 on the new primary", page)
			}
		}
	})
}

func TestReadersSeeOnlyWhatTheSynchronousStandbyHas(t *testing.T) {
	withFailovers(t, 1, func(t *testing.T, fx *failoverFixture) {
		id := fx.Topic(ordersTopic).Open[0].ID
		store := fault.NewReplicated(fx.database, fx.database.Clone())
		writer, other := fx.NewProcess(fx.onPrimary(store)), fx.NewProcess(fx.onPrimary(store))
		read := func(what string, p *testsys.Process, offset queue.Offset, wantWaits int) error {
			before := store.Waits()
			_, err := p.LogRead.Records(fx.ctx, logread.RecordsRequest{Topic: ordersTopic, Segment: id, Offset: offset, Limit: 1})
			if got := store.Waits() - before; got != wantWaits {
				t.Errorf("%s: waited for %d barriers, want %d", what, got, wantWaits)
			}
			return err
		}
		message := produce.Message{Body: []byte("x")}
		writer.Send(ordersTopic, message, message)
		fx.Must(read("own append", writer, 0, 0))
		fx.Must(read("empty read", other, 2, 0))
		fx.Must(read("append of another process", other, 0, 1))
		fx.Must(read("next page", other, 1, 0))

		store.DisconnectAfter(0)
		_, err := writer.TrySend(produce.Request{Topic: ordersTopic, Messages: []produce.Message{message}})
		teststore.WantCode(t, err, queue.CodeOutcomeUnknown)
		for _, p := range []*testsys.Process{writer, other} {
			teststore.WantCode(t, read("unreplicated message", p, 2, 1), queue.CodeUnavailable)
			fx.Must(read("replicated message", p, 1, 0))
		}
		_, err = other.Readers.Follow(fx.ctx, readers.FollowRequest{Topic: ordersTopic})
		teststore.WantCode(t, err, queue.CodeUnavailable)
		fx.split(0)
		teststore.WantCode(t, read("unreplicated seal", other, 3, 1), queue.CodeUnavailable)
	})
}
