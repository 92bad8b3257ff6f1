package api

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/core/consume"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// archiveFixture is a system that archives segments early, with the topic "orders" and its subscription "steady".
type archiveFixture struct {
	*testsys.System
	api http.Handler
	// sent are the bodies produced so far, and times their timestamps.
	sent  []string
	times []time.Time
}

func newArchiveFixture(t *testing.T) *archiveFixture {
	stores := teststore.New(t, teststore.Options{})
	deps := system.Deps{Profile: testsys.Profile(t), After: testsys.SkipWaits(stores), KeepSealed: 4}
	fx := &archiveFixture{System: testsys.New(stores, deps)}
	fx.api = rest.New(fx.Process.System, rest.Deps{})
	fx.do("PUT", ordersPath, `{}`, nil)
	fx.do("PUT", ordersPath+"/subscriptions/steady", `{"ordering":"key"}`, nil)
	return fx
}

func (fx *archiveFixture) do(method, path, body string, out any) {
	fx.T.Helper()
	req := httptest.NewRequestWithContext(fx.T.Context(), method, path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	rec := httptest.NewRecorder()
	fx.api.ServeHTTP(rec, req)
	if rec.Code >= http.StatusBadRequest {
		fx.T.Fatalf("%s %s %s: %d %s", method, path, body, rec.Code, rec.Body)
	}
	if out != nil {
		fx.Must(json.NewDecoder(rec.Body).Decode(out))
	}
}

// addHistory splits or merges the topic's segments so many times. Each time it first sends one message for each of four
// keys, and afterwards drains "steady" and runs the leader.
func (fx *archiveFixture) addHistory(changes int) {
	fx.T.Helper()
	for range changes {
		n := len(fx.sent) / 4
		for key := range 4 {
			body := fmt.Sprintf("%d-%04d", key, n)
			fx.do("POST", ordersPath+"/messages", fmt.Sprintf(`{"messages":[{"key":"k%d","body":%q}]}`, key, body), nil)
			fx.sent, fx.times = append(fx.sent, body), append(fx.times, fx.Now())
		}
		var open wire.SegmentList
		fx.do("GET", ordersPath+"/segments?state=open", "", &open)
		if len(open.Segments) == 1 {
			fx.do("POST", ordersPath+"/segments/"+string(open.Segments[0].ID)+"/split", `{"into":3}`, nil)
		} else {
			ids, _ := json.Marshal(map[string]any{"segments": []queue.SegmentID{open.Segments[0].ID, open.Segments[1].ID, open.Segments[2].ID}})
			fx.do("POST", ordersPath+"/segments/merge", string(ids), nil)
		}
		fx.Advance(10 * time.Minute)
		fx.consume("steady", 7)
		fx.Must(fx.Scale.Run(fx.T.Context()))
	}
}

// consume claims and acks all messages of a subscription, batchSize at a time, and returns their bodies.
func (fx *archiveFixture) consume(sub string, batchSize int) (got []string) {
	fx.T.Helper()
	for {
		var claimed struct{ Messages []wire.Message }
		fx.do("POST", ordersPath+"/subscriptions/"+sub+"/claims", fmt.Sprintf(`{"max_messages":%d}`, batchSize), &claimed)
		if len(claimed.Messages) == 0 {
			return got
		}
		var acks wire.ReceiptsRequest
		for _, m := range claimed.Messages {
			got = append(got, *m.Body)
			acks.Receipts = append(acks.Receipts, m.Receipt)
		}
		body, _ := json.Marshal(acks)
		fx.do("POST", ordersPath+"/subscriptions/"+sub+"/ack", string(body), nil)
	}
}

// wantBodies checks that each message arrived exactly once and, if keyed, in order within its key.
func (fx *archiveFixture) wantBodies(what string, got, want []string, keyed bool) {
	fx.T.Helper()
	last := make(map[string]string)
	for _, body := range got {
		if keyed && body < last[body[:1]] {
			fx.T.Errorf("%s: %s was delivered after %s", what, body, last[body[:1]])
			break
		}
		last[body[:1]] = body
	}
	got, want = slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))
	if !slices.Equal(got, want) {
		fx.T.Errorf("%s: got %d messages, want the %d sent", what, len(got), len(want))
	}
}

func (fx *archiveFixture) listSegments() (out []wire.Segment) {
	fx.T.Helper()
	for cursor := ""; ; {
		var page wire.SegmentList
		fx.do("GET", ordersPath+"/segments?limit=7"+cursor, "", &page)
		out = append(out, page.Segments...)
		if page.NextCursor == "" {
			return out
		}
		cursor = "&cursor=" + page.NextCursor
	}
}

// A topic with a long history of splits and merges has few segments in its map, and all readers still find the others.
func TestArchivedSegmentsStayReadable(t *testing.T) { checkArchivedSegments(t, 40) }

func TestManyArchivedSegmentsStayReadable_Slow(t *testing.T) { checkArchivedSegments(t, 400) }

func checkArchivedSegments(t *testing.T, changes int) {
	fx := newArchiveFixture(t)
	fx.addHistory(changes)
	m := fx.Topic("orders")
	if len(m.Segments) > 20 {
		t.Errorf("the map has %d segments, want at most 20", len(m.Segments))
	}
	var st wire.Topic
	fx.do("GET", ordersPath, "", &st)
	if st.Segments.Sealed < 2*changes || st.Messages.Stored != uint64(4*changes) {
		t.Errorf("got %+v and %+v, want at least %d sealed segments and %d ready messages", st.Segments, st.Messages, 2*changes, 4*changes)
	}
	segments := fx.listSegments()
	if len(segments) != st.Segments.Sealed+st.Segments.Open || !slices.IsSortedFunc(segments, func(a, b wire.Segment) int {
		return int(a.Epoch) - int(b.Epoch)
	}) {
		t.Errorf("got %d listed segments, want %d sorted by epoch", len(segments), st.Segments.Sealed+st.Segments.Open)
	}
	t.Run("read", func(t *testing.T) { fx.T = t; fx.readAll(segments) })
	for _, ordering := range []string{"none", "key"} {
		t.Run("earliest "+ordering, func(t *testing.T) {
			fx.T = t
			path := ordersPath + "/subscriptions/" + ordering
			var sub wire.Subscription
			fx.do("PUT", path, `{"start":"earliest","ordering":"`+ordering+`"}`, nil)
			fx.do("GET", path, "", &sub)
			if sub.Status.Ready != uint64(len(fx.sent)) {
				t.Errorf("got %d ready messages, want %d", sub.Status.Ready, len(fx.sent))
			}
			fx.wantBodies("earliest", fx.consume(ordering, 50), fx.sent, ordering == "key")
			at := fx.times[4*changes/3].UTC().Format(time.RFC3339Nano)
			fx.do("POST", path+"/seek", `{"to":"`+at+`"}`, nil)
			fx.wantBodies("since "+at, fx.consume(ordering, 50), fx.sent[4*changes/3/4*4:], ordering == "key")
			fx.do("POST", path+"/seek", `{"to":"latest"}`, nil)
			fx.wantBodies("latest", fx.consume(ordering, 50), nil, false)
			before := len(fx.sent)
			fx.addHistory(3)
			fx.wantBodies("after latest", fx.consume(ordering, 50), fx.sent[before:], ordering == "key")
		})
	}
}

// readAll reads each segment as a log, fetches each message by its ID, and peeks from the beginning.
func (fx *archiveFixture) readAll(segments []wire.Segment) {
	fx.T.Helper()
	var logs, peeked []string
	for _, seg := range segments {
		var log wire.RecordList
		fx.do("GET", ordersPath+"/segments/"+string(seg.ID)+"/records", "", &log)
		for _, m := range log.Records {
			logs = append(logs, *m.Body)
			var byID wire.Message
			fx.do("GET", ordersPath+"/messages/"+m.ID, "", &byID)
			if *byID.Body != *m.Body {
				fx.T.Errorf("message %s: got body %s, want %s", m.ID, *byID.Body, *m.Body)
			}
		}
		if !slices.Equal(log.Successors, seg.Successors) {
			fx.T.Errorf("segment %s: got successors %v, want %v", seg.ID, log.Successors, seg.Successors)
		}
	}
	fx.wantBodies("logs", logs, fx.sent, true)
	for cursor := ""; ; {
		var page wire.MessageList
		fx.do("GET", ordersPath+"/messages?limit=100"+cursor, "", &page)
		for _, m := range page.Messages {
			peeked = append(peeked, *m.Body)
		}
		if page.NextCursor == "" {
			break
		}
		cursor = "&cursor=" + page.NextCursor
	}
	fx.wantBodies("peek", peeked, fx.sent, true)
}

// Whichever store call fails, and whichever process continues, a subscription receives all archived messages.
func TestArchiveReadSurvivesEachFault_Slow(t *testing.T) {
	for _, ordering := range []string{"none", "key"} {
		t.Run(ordering, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				fx := newArchiveFixture(t)
				fx.addHistory(3)
				fx.do("PUT", ordersPath+"/subscriptions/s", `{"ordering":"`+ordering+`"}`, nil)
				got := make(map[string]bool)
				faulty := fx.NewProcess(testsys.WithMeta(fault.Meta(fx.Records, plan)))
				for _, p := range []*testsys.Process{faulty, faulty, fx.NewProcess()} {
					for {
						out, err := p.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "orders", Subscription: "s", MaxMessages: 30})
						if err != nil || len(out.Deliveries) == 0 {
							break
						}
						for _, d := range out.Deliveries {
							for i := range d.Count {
								got[fmt.Sprint(d.Segment, d.Offset+queue.Offset(i))] = true
							}
						}
						if _, err := p.Consume.Ack(t.Context(), "orders", "s", testsys.Receipts(out)); err != nil {
							break
						}
					}
					plan.Release()
					fx.Advance(time.Minute) // let the claims whose responses were lost expire
				}
				if len(got) != len(fx.sent) {
					t.Errorf("got %d messages, want %d", len(got), len(fx.sent))
				}
			}, fault.DefaultFaults()...)
		})
	}
}

// Deleting a topic leaves no record of its archived segments.
func TestArchivedSegmentsAreRemoved(t *testing.T) {
	fx := newArchiveFixture(t)
	fx.addHistory(40)
	fx.do("DELETE", ordersPath, "", nil)
	for range 12 {
		fx.Advance(queue.GracePeriod + time.Minute)
		fx.Must(fx.Compact.Run(t.Context()))
	}
	for _, item := range fx.Records.All() {
		switch item.Record.Kind() {
		case meta.KindEvent, meta.KindLease, meta.KindTombstone, meta.KindRebalanceRequest:
		case meta.KindActivity: // the leader removes these, and it does not run here
		default:
			t.Errorf("record %s was not removed", item.Record.Key())
		}
	}
}

func TestPurgeFarBehindWaitsForLiveClaims(t *testing.T) {
	const late = ordersPath + "/subscriptions/late"
	fx := newArchiveFixture(t)
	fx.addHistory(140) // more segments than a view holds
	fx.do("PUT", late, `{"ordering":"key","start":"earliest"}`, nil)
	running := testsys.Receipts(fx.Claim("orders", "late", 1))
	wantStatus := func(when string, ready int, inFlight uint64) {
		t.Helper()
		if st, err := fx.Backlog.Status(t.Context(), "orders", "late"); err != nil || int(st.Ready) != ready || st.InFlight != inFlight {
			t.Errorf("%s: %d ready and %d in flight (%v), want %d and %d", when, st.Ready, st.InFlight, err, ready, inFlight)
		}
	}

	rec := httptest.NewRecorder()
	fx.api.ServeHTTP(rec, httptest.NewRequestWithContext(t.Context(), "POST", late+"/purge", nil))
	if body := rec.Body.String(); rec.Code != http.StatusConflict || !strings.Contains(body, string(queue.CodeJobsRunning)) || !strings.Contains(body, "pause it") {
		t.Fatalf("got %d %s, want a refusal that names the way forward", rec.Code, body)
	}
	wantStatus("after the refusal", len(fx.sent)-1, 1)

	fx.do("POST", late+"/pause", "", nil)
	fx.Ack("orders", "late", running...)
	fx.do("POST", late+"/purge", "", nil)
	wantStatus("after the purge", 0, 0)
	fx.do("POST", late+"/resume", "", nil)
	fx.addHistory(1)
	fx.wantBodies("after the purge", fx.consume("late", 7), fx.sent[len(fx.sent)-4:], true)
}
