package boltmeta_test

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/internal/store/meta"
	"github.com/spillway-mq/spillway/internal/store/meta/boltmeta"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/pkg/queue"
)

// childEnv makes the test binary run as a test's child process. Its value is "<role> <path>".
const childEnv = "SPILLWAY_BOLTMETA_CHILD"

func TestMain(m *testing.M) {
	role, path, ok := strings.Cut(os.Getenv(childEnv), " ")
	if !ok {
		os.Exit(m.Run())
	}
	var err error
	switch role {
	case "append":
		err = appendForever(path, boltmeta.Options{})
	case "append-and-reclaim":
		err = appendForever(path, boltmeta.Options{ReclaimAfter: time.Millisecond, Slack: 1, WALAfter: 2})
	case "full":
		err = fillUp(path)
	case "drain":
		err = drainFullDisk(path)
	default:
		err = fmt.Errorf("no role %q", role)
	}
	if err != nil {
		fmt.Println("error:", err)
		os.Exit(1)
	}
}

func child(ctx context.Context, role, path string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, os.Args[0])
	cmd.Env = append(os.Environ(), childEnv+"="+role+" "+path)
	cmd.Stderr = os.Stderr
	return cmd
}

const crashSegment = queue.SegmentID("seg0000000000000")

func crashRef(n uint64) record.Ref {
	r := record.Ref{Kind: record.RefBatch, Inline: true, Object: strconv.FormatUint(n, 10), Count: 1, Len: 1000}
	binary.BigEndian.PutUint64(r.ID[:], n)
	return r
}

// appendForever appends from 8 goroutines and rolls as a real writer does. It prints one line for each acknowledged
// append: "<ref number> <offset>".
func appendForever(path string, opts boltmeta.Options) error {
	s, err := boltmeta.Open(path, opts)
	if err != nil {
		return err
	}
	if opts.ReclaimAfter > 0 {
		go churn(s)
	}
	ctx := context.Background()
	_, err = s.Apply(ctx, meta.Put{Record: &record.Head{Segment: crashSegment, Range: queue.Ring()}, If: meta.Absent(), Version: 1})
	if err != nil && !meta.IsConditionFailed(err, meta.ReasonExists) {
		return err
	}
	start := uint64(time.Now().UnixNano())
	var out sync.Mutex
	failed := make(chan error)
	for worker := range uint64(8) {
		go func() {
			for n := start + worker; ; n += 8 {
				id := strconv.FormatUint(n, 10)
				res, err := s.Apply(ctx, record.Append{
					Segment: crashSegment, Refs: []record.Ref{crashRef(n)}, Payload: &record.Payload{ID: id, Data: make([]byte, 1000)},
				})
				switch {
				case meta.IsConditionFailed(err, meta.ReasonTailFull):
					n -= 8
				case err != nil:
					failed <- err
					return
				default:
					out.Lock()
					fmt.Println(n, res.Offset)
					out.Unlock()
				}
				if err := roll(ctx, s); err != nil {
					failed <- err
					return
				}
			}
		}()
	}
	return <-failed
}

// churn keeps the reclaimer busy.
func churn(s meta.Store) {
	var puts, deletes []meta.Op
	for i := range 100 {
		p := &record.Payload{ID: fmt.Sprint("churn", i), Data: make([]byte, 8000)}
		puts = append(puts, meta.Put{Record: p, Version: 1})
		deletes = append(deletes, meta.Delete{Key: p.Key(), Kind: meta.KindPayload})
	}
	for {
		for _, ops := range [][]meta.Op{puts, deletes} {
			if _, err := s.Transact(context.Background(), ops); err != nil {
				fmt.Println("error:", err)
			}
		}
	}
}

func roll(ctx context.Context, s meta.Store) error {
	h, _, err := meta.Fetch[*record.Head](ctx, s, record.HeadKey(crashSegment))
	if err != nil || len(h.Tail) < queue.RollRefs {
		return err
	}
	_, err = s.Transact(ctx, []meta.Op{
		meta.Put{Record: &record.RefPage{Segment: crashSegment, First: h.TailFirst, Refs: h.Tail}, If: meta.Absent(), Version: 1},
		record.Trim{Segment: crashSegment, First: h.TailFirst, Count: len(h.Tail)},
	})
	if _, failed := meta.AsConditionFailed(err); failed {
		return nil
	}
	return err
}

// TestKillKeepsAcknowledgedAppends kills a process while it appends. Every acknowledged append must be stored at its
// offset, with its payload.
func TestKillKeepsAcknowledgedAppends(t *testing.T) { killWhileAppending(t, "append") }

func TestKillDuringShrink_Slow(t *testing.T) {
	for range 3 {
		killWhileAppending(t, "append-and-reclaim")
	}
}

func killWhileAppending(t *testing.T, role string) {
	path := filepath.Join(t.TempDir(), "meta.db")
	acked := make(map[queue.Offset]uint64)
	for round := range 6 {
		cmd := child(t.Context(), role, path)
		out, err := cmd.StdoutPipe()
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		lines := bufio.NewScanner(out)
		for n := 0; lines.Scan(); n++ {
			var ref uint64
			var off queue.Offset
			if _, err := fmt.Sscan(lines.Text(), &ref, &off); err != nil {
				t.Fatalf("unexpected output from the child: %q", lines.Text())
			}
			acked[off] = ref
			if n == 100+round*150 {
				// Lines that the child prints before it dies are still read and checked.
				if err := cmd.Process.Kill(); err != nil {
					t.Fatal(err)
				}
			}
		}
		_ = cmd.Wait() // the child was killed, so an error is expected
		checkAcked(t, path, acked)
	}
	if len(acked) < 1000 {
		t.Errorf("only %d appends were acknowledged", len(acked))
	}
}

func checkAcked(t *testing.T, path string, acked map[queue.Offset]uint64) {
	t.Helper()
	s, err := boltmeta.Open(path, boltmeta.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = s.Close() }()
	h, _, err := meta.Fetch[*record.Head](t.Context(), s, record.HeadKey(crashSegment))
	if err != nil {
		t.Fatal(err)
	}
	if err := h.Check(); err != nil {
		t.Fatal(err)
	}
	all := make(map[queue.Offset]record.RefID)
	next := queue.Offset(0)
	add := func(refs []record.Ref) {
		for _, r := range refs {
			all[next] = r.ID
			next += queue.Offset(r.Count)
			if _, err := s.Get(t.Context(), record.PayloadKey(r.Object)); err != nil {
				t.Fatalf("payload of %d: %v", next, err)
			}
		}
	}
	for q := record.PagesFrom(crashSegment, 0, 100); ; {
		page, err := s.Query(t.Context(), q)
		if err != nil {
			t.Fatal(err)
		}
		for _, item := range page.Items {
			p := item.Record.(*record.RefPage)
			if p.First != next {
				t.Fatalf("a page starts at %d, want %d", p.First, next)
			}
			add(p.Refs)
		}
		if !page.More {
			break
		}
		q.From = meta.After(page.Items[len(page.Items)-1].Record.Key().SK)
	}
	if h.TailFirst != next {
		t.Fatalf("the tail starts at %d, pages end at %d", h.TailFirst, next)
	}
	add(h.Tail)
	for off, n := range acked {
		if all[off] != crashRef(n).ID {
			t.Errorf("acknowledged append %d is not at offset %d", n, off)
		}
	}
}
