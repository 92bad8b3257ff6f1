package archive

import (
	"bytes"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/blob/memblob"
	"github.com/spillway-mq/spillway/internal/store/blob/signedurl"
	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/memmeta"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/internal/transport/rest"
	"github.com/spillway-mq/spillway/pkg/httpapi/wire"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

const orders = "/v1/topics/orders"

// rig is a system that archives segments early, with a topic whose segments are split and merged again and again.
type rig struct {
	t       *testing.T
	now     atomic.Int64
	store   *memmeta.Store
	objects blob.Store
	ids     *queue.IDs
	sys     *system.System
	api     http.Handler
	sent    []string
	times   []time.Time
}

func newRig(t *testing.T) *rig {
	r := &rig{t: t, store: memmeta.New(t), ids: queue.NewIDs(rand.NewChaCha8([32]byte{1}))}
	r.now.Store(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano())
	r.objects = memblob.New(t, r.clock, memblob.Options{IDs: r.ids})
	r.sys = r.system(r.store)
	r.api = rest.New(r.sys, rest.Deps{})
	r.do("PUT", orders, `{}`, nil)
	r.do("PUT", orders+"/subscriptions/steady", `{"ordering":"key"}`, nil)
	return r
}

func (r *rig) clock() time.Time { return time.Unix(0, r.now.Load()) }

func (r *rig) pass(d time.Duration) { r.now.Add(int64(d)) }

// system is a new process.
func (r *rig) system(records meta.Store) *system.System {
	return system.New(system.Deps{
		Meta: records, Blob: r.objects, Presigner: signedurl.NewSigner([signedurl.KeyBytes]byte{1}), IDs: r.ids, Clock: r.clock, KeepSealed: 4,
	})
}

func (r *rig) do(method, path, body string, out any) {
	r.t.Helper()
	req := httptest.NewRequestWithContext(r.t.Context(), method, path, strings.NewReader(body))
	req.Header.Set("Content-Type", "application/json")
	rec := httptest.NewRecorder()
	r.api.ServeHTTP(rec, req)
	if rec.Code >= http.StatusBadRequest {
		r.t.Fatalf("%s %s %s: %d %s", method, path, body, rec.Code, rec.Body)
	}
	if out != nil {
		if err := json.NewDecoder(bytes.NewReader(rec.Body.Bytes())).Decode(out); err != nil {
			r.t.Fatal(err)
		}
	}
}

// history sends one message of each of four keys between changes, each of which seals segments, and lets the leader work.
func (r *rig) history(changes int) {
	r.t.Helper()
	for range changes {
		n := len(r.sent) / 4
		for key := range 4 {
			body := fmt.Sprintf("%d-%04d", key, n)
			r.do("POST", orders+"/messages", fmt.Sprintf(`{"messages":[{"key":"k%d","body":%q}]}`, key, body), nil)
			r.sent, r.times = append(r.sent, body), append(r.times, r.clock())
		}
		var open wire.SegmentList
		r.do("GET", orders+"/segments?state=open", "", &open)
		if len(open.Segments) == 1 {
			r.do("POST", orders+"/segments/"+string(open.Segments[0].ID)+"/split", `{"into":3}`, nil)
		} else {
			ids, _ := json.Marshal(map[string]any{"segments": []queue.SegmentID{open.Segments[0].ID, open.Segments[1].ID, open.Segments[2].ID}})
			r.do("POST", orders+"/segments/merge", string(ids), nil)
		}
		r.pass(10 * time.Minute)
		r.consume("steady", 7)
		if _, err := r.sys.Scale.Run(r.t.Context()); err != nil {
			r.t.Fatal(err)
		}
	}
}

// consume takes all that a subscription has, some at a time.
func (r *rig) consume(sub string, some int) (got []string) {
	r.t.Helper()
	for {
		var claimed struct{ Messages []wire.Message }
		r.do("POST", orders+"/subscriptions/"+sub+"/claims", fmt.Sprintf(`{"max_messages":%d}`, some), &claimed)
		if len(claimed.Messages) == 0 {
			return got
		}
		var acks wire.ReceiptsRequest
		for _, m := range claimed.Messages {
			got = append(got, *m.Body)
			acks.Receipts = append(acks.Receipts, m.Receipt)
		}
		body, _ := json.Marshal(acks)
		r.do("POST", orders+"/subscriptions/"+sub+"/ack", string(body), nil)
	}
}

// want holds that messages came once each, and with keyed in the order of their keys.
func (r *rig) want(what string, got, want []string, keyed bool) {
	r.t.Helper()
	last := make(map[string]string)
	for _, body := range got {
		if keyed && body < last[body[:1]] {
			r.t.Errorf("%s: %s comes after %s", what, body, last[body[:1]])
			break
		}
		last[body[:1]] = body
	}
	got, want = slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))
	if !slices.Equal(got, want) {
		r.t.Errorf("%s: %d messages, want %d", what, len(got), len(want))
	}
}

func (r *rig) list() (out []wire.Segment) {
	r.t.Helper()
	for cursor := ""; ; {
		var page wire.SegmentList
		r.do("GET", orders+"/segments?limit=7"+cursor, "", &page)
		out = append(out, page.Segments...)
		if page.NextCursor == "" {
			return out
		}
		cursor = "&cursor=" + page.NextCursor
	}
}

// TestArchivedSegments: a topic that was split and merged for long has few segments in its map, and everything that needs
// the others finds them.
func TestArchivedSegments(t *testing.T) {
	r := newRig(t)
	const changes = 400
	r.history(changes)
	m, err := r.sys.Topics.Reload(t.Context(), "orders")
	if err != nil {
		t.Fatal(err)
	}
	if len(m.Segments) > 20 {
		t.Errorf("the map has %d segments", len(m.Segments))
	}
	var st wire.Topic
	r.do("GET", orders, "", &st)
	if st.Segments.Sealed < 2*changes || st.Messages.Ready != 4*changes {
		t.Errorf("status: %+v %+v", st.Segments, st.Messages)
	}
	segments := r.list()
	if len(segments) != st.Segments.Sealed+st.Segments.Open || !slices.IsSortedFunc(segments, func(a, b wire.Segment) int { return int(a.Epoch) - int(b.Epoch) }) {
		t.Errorf("%d segments are listed", len(segments))
	}
	t.Run("read", func(t *testing.T) { r.t = t; r.readAll(segments) })
	for _, ordering := range []string{"none", "key"} {
		t.Run("earliest "+ordering, func(t *testing.T) {
			r.t = t
			path := orders + "/subscriptions/" + ordering
			var sub wire.Subscription
			r.do("PUT", path, `{"start":"earliest","ordering":"`+ordering+`"}`, nil)
			if r.do("GET", path, "", &sub); sub.Status.Ready != uint64(len(r.sent)) {
				t.Errorf("%d messages are ready", sub.Status.Ready)
			}
			r.want("earliest", r.consume(ordering, 50), r.sent, ordering == "key")
			at := r.times[4*changes/3].UTC().Format(time.RFC3339Nano)
			r.do("POST", path+"/seek", `{"to":"`+at+`"}`, nil)
			r.want("since "+at, r.consume(ordering, 50), r.sent[4*changes/3/4*4:], ordering == "key")
			r.do("POST", path+"/seek", `{"to":"latest"}`, nil)
			r.want("latest", r.consume(ordering, 50), nil, false)
			before := len(r.sent)
			r.history(3)
			r.want("after latest", r.consume(ordering, 50), r.sent[before:], ordering == "key")
		})
	}
}

// readAll reads each segment as a log, some by message id, and peeks from the beginning.
func (r *rig) readAll(segments []wire.Segment) {
	r.t.Helper()
	var logs, peeked []string
	for _, seg := range segments {
		var log wire.RecordList
		r.do("GET", orders+"/segments/"+string(seg.ID)+"/records", "", &log)
		for _, m := range log.Records {
			logs = append(logs, *m.Body)
			var one wire.Message
			if r.do("GET", orders+"/messages/"+m.ID, "", &one); *one.Body != *m.Body {
				r.t.Errorf("%s is %s, not %s", m.ID, *one.Body, *m.Body)
			}
		}
		if !slices.Equal(log.Successors, seg.Successors) {
			r.t.Errorf("%s is followed by %v, not %v", seg.ID, log.Successors, seg.Successors)
		}
	}
	r.want("logs", logs, r.sent, true)
	for cursor := ""; ; {
		var page wire.MessageList
		r.do("GET", orders+"/messages?limit=100"+cursor, "", &page)
		for _, m := range page.Messages {
			peeked = append(peeked, *m.Body)
		}
		if page.NextCursor == "" {
			break
		}
		cursor = "&cursor=" + page.NextCursor
	}
	r.want("peek", peeked, r.sent, true)
}

// TestArchiveReadAtEachFault: whatever store call fails, and whoever continues, a subscription gets all that is archived.
func TestArchiveReadAtEachFault(t *testing.T) {
	for _, ordering := range []string{"none", "key"} {
		t.Run(ordering, func(t *testing.T) {
			fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
				r := newRig(t)
				r.history(3)
				r.do("PUT", orders+"/subscriptions/s", `{"ordering":"`+ordering+`"}`, nil)
				got := make(map[string]bool)
				broken := r.system(fault.Meta(r.store, plan))
				for _, sys := range []*system.System{broken, broken, r.system(r.store)} {
					for {
						out, err := sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "orders", Subscription: "s", MaxMessages: 30})
						if err != nil || len(out.Deliveries) == 0 {
							break
						}
						var receipts []queue.Receipt
						for _, d := range out.Deliveries {
							for i := range d.Count {
								got[fmt.Sprint(d.Segment, d.Offset+queue.Offset(i))] = true
							}
							receipts = append(receipts, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + queue.Offset(d.Count)})
						}
						if _, err := sys.Consume.Ack(t.Context(), "orders", "s", receipts); err != nil {
							break
						}
					}
					plan.Release()
					r.pass(time.Minute) // what was claimed for nobody comes again
				}
				if len(got) != len(r.sent) {
					t.Errorf("%d of %d messages came", len(got), len(r.sent))
				}
			}, fault.DefaultFaults()...)
		})
	}
}

// TestArchivedSegmentsAreRemoved: nothing of them is left once their topic is deleted.
func TestArchivedSegmentsAreRemoved(t *testing.T) {
	r := newRig(t)
	r.history(40)
	r.do("DELETE", orders, "", nil)
	for range 12 {
		r.pass(queue.GracePeriod + time.Minute)
		if _, err := r.sys.Compact.Run(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	for _, item := range r.store.All() {
		switch item.Record.Kind() {
		case meta.KindEvent, meta.KindLease, meta.KindTombstone, meta.KindRebalanceRequest:
		default:
			t.Errorf("left: %s", item.Record.Key())
		}
	}
}
