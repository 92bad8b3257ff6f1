//go:build linux

package soak

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/diskspace"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/seed"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

const refillDisk = 48 << 20

// refillLoop fills a small file system through the topic "flood", while the topic "kept" receives messages that must
// survive. The bodies of both are interleaved in the same files.
type refillLoop struct {
	t      *testing.T
	rng    *rand.Rand
	disk   *disk
	server *process.Server
	client *client.Client
	// kept has the bodies that "kept" has acknowledged, and acked the IDs that its subscription has finished.
	kept  map[string]string
	acked map[string]bool
	kills int
}

// TestKillWhileDiskFillsAndEmpties fills and empties a disk SPILLWAY_REFILLS times (default 3), with default settings and
// the real clock. Twelve rounds cover each combination of a body size, a purge or deletion, and a reserve that another
// program has used up. The server is killed while the disk fills, while it is full, and while space is reclaimed.
func TestKillWhileDiskFillsAndEmpties(t *testing.T) {
	l := &refillLoop{
		t: t, rng: rand.New(rand.NewPCG(seed.Fresh(t), 0)), disk: newDisk(t, refillDisk),
		kept: make(map[string]string), acked: make(map[string]bool),
	}
	if !l.disk.mounted {
		t.Fatal("this test must be able to mount a file system: run it as root, or allow user namespaces")
	}
	l.server = process.NewWith(t, process.Options{Data: l.disk.data()})
	l.server.Start()
	var err error
	l.client, err = client.New(l.server.URL(), client.Options{HTTPClient: &http.Client{Transport: l.server.Pool}, Retry: client.RetryPolicy{Attempts: 1}})
	l.must(nil, err)
	l.must(l.client.CreateTopic(t.Context(), "kept", client.TopicConfig{}))
	l.must(l.client.CreateSubscription(t.Context(), "kept", "s", client.SubscriptionConfig{}))
	for round := range process.Number(t, "SPILLWAY_REFILLS", 3) {
		size := []int{7000, 100_000, 1_040_000}[round%3]
		l.runRound(size, round%2 == 0, round%4 >= 2)
	}
	l.must(nil, l.server.Stop(wait.Limit))
	if out, err := exec.CommandContext(t.Context(), l.server.Binary(), "fsck", "--bodies", "--data", l.disk.data()).CombinedOutput(); err != nil {
		t.Errorf("fsck: %v\n%s", err, out)
	}
	t.Logf("%d messages survived %d kills", len(l.kept), l.kills)
}

func (l *refillLoop) runRound(size int, purge, withoutReserve bool) {
	ctx := l.t.Context()
	l.must(l.client.CreateTopic(ctx, "flood", client.TopicConfig{}))
	stored := l.fill(size)
	if stored < refillDisk/3 || l.free() < refillDisk/10 {
		l.t.Fatalf("sends stopped after %d bytes with %d free, want a third of the disk stored and half of the reserve free", stored, l.free())
	}
	out, _ := exec.CommandContext(ctx, l.server.Binary(), "status", "kept", "--fail-on", "warning", "--endpoint", l.server.URL()).CombinedOutput()
	if !strings.Contains(string(out), "largest topics: flood") {
		l.t.Errorf("status does not name the topic that fills the disk:\n%s", out)
	}
	if withoutReserve {
		l.must(nil, l.disk.fill(l.server.PID(), 0))
	}
	l.restart()
	l.consume()

	began, want := time.Now(), l.free()+stored*4/5
	if purge {
		l.must(l.client.PurgeTopic(ctx, "flood"))
	} else {
		l.must(nil, l.client.DeleteTopic(ctx, "flood"))
	}
	l.awaitFree(want)
	l.t.Logf("bodies of %d bytes, purge %t, without a reserve %t: %d MB came back after %v",
		size, purge, withoutReserve, stored/1e6, time.Since(began).Round(time.Millisecond))
	l.must(nil, l.send("kept", 20_000, 1))
	if withoutReserve {
		l.must(nil, l.disk.free(l.server.PID()))
	}
	l.verify()
}

// fill sends until the server refuses, and returns the bytes that "flood" has accepted.
func (l *refillLoop) fill(size int) (stored int64) {
	count := 1 + size/1_000_000 // a request above 1 MiB gets a file of its own
	killAt, keepAt := l.rng.Int64N(refillDisk/3), int64(0)
	for {
		if killAt >= 0 && stored >= killAt {
			killAt = -1
			l.restart()
		}
		err := l.send("flood", size, count)
		if err == nil {
			stored += int64(size * count)
		}
		if err == nil && stored >= keepAt {
			keepAt += refillDisk / 10
			err = cmp.Or(l.send("kept", 200, 1), l.send("kept", 9000, 1))
		}
		if queue.CodeOf(err) == queue.CodeStorageFull {
			return stored
		}
		l.must(nil, err)
	}
}

// awaitFree waits for free space. A change of the free space shows that the server is moving or removing data, so the first
// changes each cause a kill.
func (l *refillLoop) awaitFree(want int64) {
	end, last := time.Now().Add(wait.Limit), l.free()
	for kills := 0; last < want; time.Sleep(100 * time.Microsecond) {
		if time.Now().After(end) {
			l.t.Fatalf("%d bytes are free after %v, want %d", last, wait.Limit, want)
		}
		if l.free() == last {
			continue
		}
		if kills < 3 {
			kills++
			time.Sleep(time.Duration(l.rng.IntN(2000)) * time.Microsecond)
			l.restart()
		}
		last = l.free()
	}
}

func (l *refillLoop) send(topic string, size, count int) error {
	messages := make([]client.Message, count)
	for i := range messages {
		messages[i].Body = make([]byte, size)
		for at := range size {
			messages[i].Body[at] = byte(l.rng.Uint32())
		}
	}
	results, err := l.client.Produce(l.t.Context(), topic, messages, client.Guard{})
	for i, r := range results {
		err = cmp.Or(err, r.Err)
		if r.Err == nil && topic == "kept" {
			l.kept[r.ID.String()] = string(messages[i].Body)
		}
	}
	return err
}

// consume claims and acknowledges all new messages of "kept".
func (l *refillLoop) consume() {
	for len(l.acked) < len(l.kept) {
		got, err := l.client.Claim(l.t.Context(), "kept", "s", client.ClaimOptions{MaxMessages: 1})
		l.must(nil, err)
		if len(got) != 1 || l.acked[got[0].ID.String()] {
			l.t.Fatalf("claimed %d messages after %d of %d acks, want one that was not acknowledged", len(got), len(l.acked), len(l.kept))
		}
		errs, err := l.client.Ack(l.t.Context(), "kept", "s", []client.Receipt{got[0].Receipt})
		l.must(nil, cmp.Or(append(errs, err)...))
		l.acked[got[0].ID.String()] = true
	}
}

func (l *refillLoop) verify() {
	found := 0
	for m, err := range l.client.PeekAll(l.t.Context(), "kept", client.PeekOptions{}) {
		l.must(nil, err)
		body, err := m.Bytes(l.t.Context())
		l.must(nil, err)
		if string(body) != l.kept[m.ID.String()] {
			l.t.Fatalf("message %s has another body than was acknowledged", m.ID)
		}
		found++
	}
	if found != len(l.kept) {
		l.t.Fatalf("found %d of %d acknowledged messages", found, len(l.kept))
	}
}

func (l *refillLoop) restart() {
	l.kills++
	l.server.Kill()
	l.server.Start()
}

func (l *refillLoop) free() int64 {
	_, free, err := diskspace.Measure(l.disk.dir)
	l.must(nil, err)
	return free
}

func (l *refillLoop) must(_ any, err error) {
	l.t.Helper()
	if err != nil {
		l.t.Fatal(err)
	}
}
