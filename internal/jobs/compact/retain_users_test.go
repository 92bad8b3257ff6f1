package compact_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/engine/consume"
	"github.com/spillway-mq/spillway/internal/engine/produce"
	"github.com/spillway-mq/spillway/internal/engine/topics"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// TestRetainSlowKey: a key whose first message fails keeps all from that message on, however far the other keys are, until they are too
// old. Then the key goes on with its next message.
func TestRetainSlowKey(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Age: 24 * time.Hour, Consumed: time.Hour}))
	cfg := topics.SubscriptionConfig{Ordering: record.OrderingKey, MaxInFlight: 10_000}
	if _, _, err := r.sys.Topics.CreateSubscription(t.Context(), "one", "sub", cfg, topics.Start{}); err != nil {
		t.Fatal(err)
	}
	const all, first, every = 400, 105, 10 // of the messages from first on each tenth has the slow key
	isSlow := func(off queue.Offset) bool { return off >= first && (off-first)%every == 0 }
	for i := range all {
		key := fmt.Sprintf("k%d", i%every)
		if isSlow(queue.Offset(i)) {
			key = "slow"
		}
		r.send("one", produce.Message{Key: []byte(key), Body: []byte("x")})
	}
	// claim takes what there is; slow says what becomes of the slow key.
	claim := func(slow func([]queue.Receipt) error) (got int) {
		for {
			c, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 1})
			if err != nil {
				t.Fatal(err)
			}
			if len(c.Deliveries) == 0 {
				return got
			}
			d := c.Deliveries[0]
			one := []queue.Receipt{{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1}}
			if got++; isSlow(d.Offset) {
				err = slow(one)
			} else {
				_, err = r.sys.Consume.Ack(t.Context(), "one", "sub", one)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	fail := func(one []queue.Receipt) error {
		_, err := r.sys.Consume.Release(t.Context(), "one", "sub", one, consume.ReleaseOptions{Delay: 10 * time.Hour, HasDelay: true})
		return err
	}
	const slow = (all-first-1)/every + 1
	if got := claim(fail); got != all-slow+1 {
		t.Errorf("%d messages were delivered, want those of the other keys and one", got)
	}
	r.hours(4)
	left := r.read("one")
	for id := range left {
		if id.Offset < first {
			t.Errorf("message %d is left", id.Offset)
			break
		}
	}
	if len(left) != all-first {
		t.Errorf("%d messages are left, want all %d from the failed one on", len(left), all-first)
	}
	r.hours(22)
	if left := r.read("one"); len(left) != 0 {
		t.Errorf("%d messages are left that are too old", len(left))
	}
	if kept := r.retained("one"); kept.Unread["sub"] != slow {
		t.Errorf("unread %v, want the %d of the slow key", kept.Unread, slow)
	}
	r.send("one", produce.Message{Key: []byte("slow"), Body: []byte("y")})
	if got := claim(func(one []queue.Receipt) error {
		_, err := r.sys.Consume.Ack(t.Context(), "one", "sub", one)
		return err
	}); got != 1 {
		t.Errorf("%d messages were delivered after that, want the new one", got)
	}
	r.audit()
}

// TestRetainManySubscriptions: what all have finished is dropped if a transaction can make sure of all of them. Otherwise it stays, and
// the topic counts as one that grows without bound.
func TestRetainManySubscriptions(t *testing.T) {
	r := newRig(t)
	r.create("one", keeping(topics.Retention{Consumed: time.Minute}))
	r.send("one", produce.Message{Body: []byte("x")})
	for i := range queue.MaxRetentionSubscriptions + 1 {
		r.subscribe("one", fmt.Sprint("s", i))
		r.take("one", fmt.Sprint("s", i), 1)
	}
	for _, want := range []uint64{1, 0} {
		if want == 0 {
			if err := r.sys.Topics.DeleteSubscription(t.Context(), "one", "s0"); err != nil {
				t.Fatal(err)
			}
		}
		r.hours(1)
		if st, err := r.sys.Topics.Status(t.Context(), "one"); err != nil || st.Messages != want || st.Unbounded() != (want > 0) {
			t.Errorf("%d messages are left, want %d; unbounded: %v, %v", st.Messages, want, st.Unbounded(), err)
		}
	}
}

// TestRetainUploads: uploads go with their messages, but not before the URLs expire that were given out just before.
func TestRetainUploads(t *testing.T) {
	for name, keeps := range map[string]topics.Retention{
		"age": {Age: time.Hour}, "consumed": {Consumed: time.Hour}, "bytes": {Bytes: queue.MinRetentionBytes},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t)
			r.create("one", keeping(keeps))
			r.subscribe("one", "sub")
			var uploads []string
			for range 4 {
				uploads = append(uploads, r.upload("one", strings.Repeat("x", queue.MinRetentionBytes/2)))
			}
			if err := r.submit("one", uploads...); err != nil {
				t.Fatal(err)
			}
			r.pass(time.Hour - time.Minute)
			got, err := r.sys.Consume.Claim(t.Context(), consume.ClaimRequest{Topic: "one", Subscription: "sub", MaxMessages: 10, ByReference: true})
			if err != nil || len(got.Deliveries) != len(uploads) {
				t.Fatalf("%d deliveries, %v", len(got.Deliveries), err)
			}
			until := make(map[string]queue.Millis)
			var done []queue.Receipt
			for _, d := range got.Deliveries {
				until[strings.TrimPrefix(d.Presigned.URL, "/")] = d.PresignedExpires
				done = append(done, queue.Receipt{Segment: d.Segment, Claim: d.Claim, Lo: d.Offset, Hi: d.Offset + 1})
			}
			if _, err := r.sys.Consume.Ack(t.Context(), "one", "sub", done); err != nil {
				t.Fatal(err)
			}
			dropped := false // while URLs are valid
			for range 60 {
				there, now := r.objects(), queue.MillisOf(r.clock())
				for object, expires := range until {
					if expires > now && !slices.Contains(there, object) {
						t.Fatalf("%s is gone %v before its URL expires", object, expires.Sub(now))
					}
					dropped = dropped || expires > now && len(r.retained("one").Dropped) > 0
				}
				r.pass(5 * time.Minute)
				r.run()
			}
			want := 0
			if keeps.Bytes > 0 {
				want = 2
			}
			if n := len(r.objects()); n != want || !dropped {
				t.Errorf("%d uploads are left, want %d; messages were dropped while URLs were valid: %v", n, want, dropped)
			}
			r.audit()
		})
	}
}
