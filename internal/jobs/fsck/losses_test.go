package fsck_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/jobs/fsck"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/fault"
)

// sendBatch appends nine messages in one object, and returns its key and the ID of the first one.
func (r *rig) sendBatch(bodyBytes int) (string, queue.MessageID) {
	r.t.Helper()
	req, random := produce.Request{Topic: "orders"}, rand.NewChaCha8([32]byte{})
	for range 9 {
		body := make([]byte, bodyBytes)
		_, _ = random.Read(body)
		req.Messages = append(req.Messages, produce.Message{Key: []byte("k"), Body: body})
	}
	got, err := r.sys.Produce.Produce(r.t.Context(), req)
	r.must(errors.Join(err, got.Runs[0].Err))
	tail := r.head("orders").Tail
	return tail[len(tail)-1].Object, got.Runs[0].ID
}

// TestLossesNameTheirMessages: an operator decides by these IDs what to send again.
func TestLossesNameTheirMessages(t *testing.T) {
	r := newRig(t, "memory")
	damaged, first := r.sendBatch(20_000)
	gone, _ := r.sendBatch(20_000)
	alsoGone, _ := r.sendBatch(20_000)
	r.sendBatch(20_000)
	r.blob.keys[damaged] = true
	r.must(r.blob.Delete(t.Context(), gone, alsoGone))
	id := func(n queue.Offset) string {
		return queue.MessageID{Segment: first.Segment, Offset: first.Offset + n}.String()
	}
	type loss struct {
		kind        fsck.Kind
		first, last string
		messages    uint64
	}
	want := map[string]loss{
		damaged: {fsck.Corrupt, id(4), id(4), 1}, gone: {fsck.Missing, id(9), id(17), 9}, alsoGone: {fsck.Missing, id(18), id(26), 9},
	}
	found, sum := r.check(fsck.Options{Data: true})
	for _, f := range found {
		if got := (loss{f.Kind, f.First, f.Last, f.Messages}); got != want[f.Key] || f.Topic != "orders" {
			t.Errorf("%s of %q: %+v, want %+v", f.Key, f.Topic, got, want[f.Key])
		}
	}
	if len(found) != len(want) || sum.Harmful != uint64(len(want)) || sum.Harmless != 0 {
		t.Errorf("%d findings, want %d: %+v", len(found), len(want), sum)
	}
}

// TestOutageIsNotDamage: a request that fails must end the check. It must not be reported as a loss, nor hide one.
func TestOutageIsNotDamage(t *testing.T) {
	r := newRig(t, "memory")
	damaged, _ := r.sendBatch(150_000) // too large to be read at once and cached
	r.blob.keys[damaged] = true
	fault.EachStep(t, func(t *testing.T, plan *fault.Plan) {
		var s sink
		deps := fsck.Deps{Meta: fault.Meta(r.meta, plan), Scanner: r.meta, Blob: fault.Blob(r.blob, plan), IDs: r.ids, Clock: r.clock}
		_, err := fsck.Check(t.Context(), deps, fsck.Options{Data: true}, &s)
		if len(plan.Fired()) > 0 && queue.Is(err, queue.KindUnavailable) && len(s.found) == 0 {
			return
		}
		if err != nil || len(s.found) != 1 || s.found[0].Messages != 1 {
			t.Errorf("%d findings, want the one damaged message: %v", len(s.found), err)
		}
	}, fault.FailBefore)
}

// TestRepairSparesWhatMayBelongToALoss: the objects of a lost page look unused, and the page may yet be restored.
func TestRepairSparesWhatMayBelongToALoss(t *testing.T) {
	r := newRig(t, "memory")
	page := r.page("orders")
	r.drop(page)
	r.put(&record.Cursor{Subscription: r.ids.Subscription(), Segment: page.Segment})
	r.pass(50 * time.Hour)
	found, sum := r.check(fsck.Options{Repair: true})
	for _, f := range found {
		if f.Repaired {
			t.Errorf("repaired: %+v", f)
		}
	}
	if sum.Harmful != 1 || sum.Harmless == 0 {
		t.Errorf("%+v", sum)
	}
	r.put(page)
	if _, sum := r.check(fsck.Options{Data: true}); sum.Harmful != 0 {
		t.Errorf("with the page restored: %+v", sum)
	}
}

// TestStreamThatBreaksIsNoResult: a report that is cut off must not pass for one without findings.
func TestStreamThatBreaksIsNoResult(t *testing.T) {
	var out bytes.Buffer
	stream := &fsck.Stream{W: &out, Flush: func() error { return nil }}
	if err := errors.Join(stream.Progress(&fsck.Summary{}), stream.Found(&fsck.Finding{Text: "lost"}), stream.End(&fsck.Summary{Harmful: 1}, nil)); err != nil {
		t.Fatal(err)
	}
	whole, s := strings.TrimSpace(out.String()), new(sink)
	if sum, err := fsck.Receive(strings.NewReader(whole), s); err != nil || sum.Harmful != 1 || len(s.found) != 1 || s.found[0].Text != "lost" {
		t.Errorf("the whole stream: %+v, %d findings, %v", sum, len(s.found), err)
	}
	for n := range len(whole) {
		if _, err := fsck.Receive(strings.NewReader(whole[:n]), new(sink)); err == nil {
			t.Fatalf("no error for the first %d of %d bytes", n, len(whole))
		}
	}

	out.Reset()
	if err := stream.End(&fsck.Summary{}, &queue.Error{Op: "scan", Kind: queue.KindDenied}); err != nil {
		t.Fatal(err)
	}
	if _, err := fsck.Receive(&out, new(sink)); !queue.Is(err, queue.KindDenied) {
		t.Errorf("a check that failed: %v", err)
	}
	broken := errors.New("broken pipe")
	stream.Flush = func() error { return broken }
	if err := stream.Found(&fsck.Finding{}); !errors.Is(err, broken) {
		t.Errorf("a flush that fails: %v", err)
	}
}
