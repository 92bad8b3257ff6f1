package export

import (
	"bytes"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/internal/lib/parquet"
	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/pkg/local"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/seed"
)

const topic = "orders"

// serve starts a server with a topic that holds the given number of messages.
func serve(t *testing.T, messages int) (*local.Server, *client.Client) {
	t.Helper()
	server, err := local.Start(t.Context(), local.Options{Dir: t.TempDir(), Listen: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = server.Close(context.Background()) })
	c := connect(t, server.URL(), nil)
	if _, err := c.CreateTopic(t.Context(), topic, client.TopicConfig{Scaling: &client.Scaling{MinSegments: client.Of(3)}}); err != nil {
		t.Fatal(err)
	}
	produce(t, c, 0, messages)
	return server, c
}

func connect(t *testing.T, url string, transport http.RoundTripper) *client.Client {
	t.Helper()
	o := client.Options{Retry: client.RetryPolicy{Attempts: 1}}
	if transport != nil {
		o.HTTPClient = &http.Client{Transport: transport}
		// The transports wrap http.DefaultTransport. A connection that it has opened but never used would delay the
		// server's shutdown by five seconds.
		t.Cleanup(http.DefaultClient.CloseIdleConnections)
	}
	c, err := client.New(url, o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

const keys = 17

// produce sends messages whose bodies are numbers that increase per key. Some carry incompressible padding, so that the
// export has several parts.
func produce(t *testing.T, c *client.Client, from, to int) {
	t.Helper()
	for from < to {
		var list []client.Message
		for ; from < to && len(list) < 100; from++ {
			m := client.Message{Key: fmt.Appendf(nil, "k%d", from%keys), Body: strconv.AppendInt(nil, int64(from), 10)}
			if from%5 == 0 {
				m.Headers = map[string]string{"random": hex.EncodeToString(seed.Bytes(t, 6000))}
			}
			list = append(list, m)
		}
		results, err := c.Produce(t.Context(), topic, list, client.Guard{})
		if err != nil {
			t.Fatal(err)
		}
		for _, r := range results {
			if r.Err != nil {
				t.Fatal(r.Err)
			}
		}
	}
}

// check verifies that an export contains messages 0 to least-1 once each, in order per key and without gaps.
func check(t *testing.T, output []byte, least int) {
	t.Helper()
	r, err := input.New(t.Context(), bytes.NewReader(output), input.Options{Format: input.Messages})
	if err != nil {
		t.Fatal(err)
	}
	last, count := make(map[string]int), 0
	for {
		var rec input.Record
		if err := r.Next(&rec); err != nil {
			if count < least {
				t.Errorf("%d messages, want %d: %v", count, least, err)
			}
			return
		}
		count++
		n, err := strconv.Atoi(string(rec.Body))
		before, known := last[string(rec.Key)]
		if err != nil || known && n != before+keys || !known && n >= keys {
			t.Fatalf("message %d of %s comes after %d, %v", n, rec.Key, before, err)
		}
		last[string(rec.Key)] = n
	}
}

func newExport(c *client.Client, to Target, f Form) *Export {
	return &Export{
		Client: c, Topic: topic, Form: f, Target: to, Command: "test",
		Persist: func(_ context.Context, call func() error) error { return call() },
		Report:  func(queue.MessageID, error) {},
	}
}

func run(ctx context.Context, e *Export) (Counts, error) {
	if err := e.Open(ctx); err != nil {
		return Counts{}, err
	}
	return e.Run(ctx)
}

// crashingTarget is a Target with small parts that simulates a crash before or after a chosen call takes effect.
type crashingTarget struct {
	Target
	left  int
	after bool
	part  int
}

var errKilled = errors.New("killed")

func (m *crashingTarget) partBytes(int) int { return m.part }

func (m *crashingTarget) call(f func() error) error {
	m.left--
	if m.left > 0 {
		return f()
	}
	if m.after && m.left == 0 {
		_ = f()
	}
	return errKilled
}

func (m *crashingTarget) begin(ctx context.Context, s *state) error {
	return m.call(func() error { return m.Target.begin(ctx, s) })
}

func (m *crashingTarget) add(ctx context.Context, data []byte, s *state) error {
	return m.call(func() error { return m.Target.add(ctx, data, s) })
}

func (m *crashingTarget) finish(ctx context.Context, s *state) error {
	return m.call(func() error { return m.Target.finish(ctx, s) })
}

// bucket starts a fake S3 server with one bucket.
func bucket(t *testing.T) *s3.Client {
	t.Helper()
	fake := httptest.NewServer(gofakes3.New(s3mem.New(), gofakes3.WithLogger(gofakes3.DiscardLog())).Server())
	t.Cleanup(fake.Close)
	c := s3.New(s3.Options{
		BaseEndpoint: &fake.URL, Region: "us-east-1", UsePathStyle: true, Credentials: credentials.NewStaticCredentialsProvider("key", "secret", ""),
		RequestChecksumCalculation: aws.RequestChecksumCalculationWhenRequired, ResponseChecksumValidation: aws.ResponseChecksumValidationWhenRequired,
		Retryer: aws.NopRetryer{},
	})
	if _, err := c.CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: aws.String("backups")}); err != nil {
		t.Fatal(err)
	}
	return c
}

// file and object return a Target and a function that reads its output.
func file(path string) (Target, func() []byte) {
	return &File{Path: path}, func() []byte { data, _ := os.ReadFile(path); return data }
}

func object(t *testing.T, store *s3.Client, key string) (Target, func() []byte) {
	o := &Object{S3: store, Bucket: "backups", Key: key}
	return o, func() []byte {
		r, err := o.Open(t.Context(), func(_ context.Context, call func() error) error { return call() })
		if err != nil {
			return nil
		}
		data := make([]byte, r.Size)
		_, _ = r.ReadAt(data, 0)
		return data
	}
}

func TestConflictAtTheCompletionAdvisesARestart(t *testing.T) {
	fake := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<Error><Code>ConditionalRequestConflict</Code></Error>", http.StatusConflict)
	}))
	defer fake.Close()
	store := s3.New(s3.Options{BaseEndpoint: &fake.URL, Region: "us-east-1", UsePathStyle: true, Credentials: aws.AnonymousCredentials{}})
	err := (&Object{S3: store, Bucket: "backups", Key: "output"}).finish(t.Context(), &state{Upload: "id", Size: 1})
	if !queue.Is(err, queue.KindConflict) || !strings.Contains(err.Error(), "--restart") {
		t.Errorf("got %v", err)
	}
}

// The response to the request that created an empty output was lost, so the request is retried.
func TestEmptyObjectSurvivesLostResponse(t *testing.T) {
	_, c := serve(t, 0)
	store := bucket(t)
	target, _ := object(t, store, "output")
	e := newExport(c, target, Form{JSONL, ""})
	if err := e.Open(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := store.PutObject(t.Context(), &s3.PutObjectInput{Bucket: aws.String("backups"), Key: aws.String("output")}); err != nil {
		t.Fatal(err)
	}
	if _, err := e.Run(t.Context()); err != nil {
		t.Error(err)
	}
}

// An empty topic still produces a readable output.
func TestFailedPlanLeavesNothingToResume(t *testing.T) {
	_, c := serve(t, 50)
	down := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer down.Close()
	path, form := filepath.Join(t.TempDir(), "output"), Form{JSONL, ""}
	target, _ := file(path)
	if _, err := run(t.Context(), newExport(connect(t, down.URL, nil), target, form)); err == nil {
		t.Fatal("the export from an unavailable server succeeded")
	}
	target, read := file(path)
	if _, err := run(t.Context(), newExport(c, target, form)); err != nil {
		t.Fatal(err)
	}
	if got := bytes.Count(read(), []byte("\n")); got != 50 {
		t.Errorf("the second run exported %d messages, want 50", got)
	}
}

func TestExportOfEmptyTopic(t *testing.T) {
	_, c := serve(t, 0)
	store := bucket(t)
	for form, begin := range map[Form]string{{JSONL, ""}: "", {JSONL, "gz"}: "\x1f\x8b", {CSV, ""}: "\ufeffid,key,", {Parquet, ""}: "PAR1"} {
		path := filepath.Join(t.TempDir(), "output")
		for i := range 2 {
			target, read := file(path)
			if i == 1 {
				target, read = object(t, store, form.String())
			}
			if counts, err := run(t.Context(), newExport(c, target, form)); err != nil || counts != (Counts{}) {
				t.Errorf("%v: %+v, %v", form, counts, err)
			}
			if got := read(); !bytes.HasPrefix(got, []byte(begin)) || got == nil {
				t.Errorf("%v: %q", form, got)
			}
		}
	}
}

// Wherever an export crashes, the next one resumes and produces the same bytes as an uninterrupted export.
func TestKilledExportResumes(t *testing.T) {
	testKilledExportResumes(t, []Form{{JSONL, ""}}, []string{"file"})
}

func TestKilledExportResumesInEveryForm_Slow(t *testing.T) {
	testKilledExportResumes(t, []Form{{JSONL, ""}, {JSONL, "zst"}, {CSV, "gz"}, {Parquet, ""}}, []string{"file", "object"})
}

func testKilledExportResumes(t *testing.T, forms []Form, kinds []string) {
	_, c := serve(t, 300)
	store := bucket(t)
	var first *client.Segment
	for s, err := range c.Segments(t.Context(), topic) {
		if err != nil {
			t.Fatal(err)
		}
		first = s
	}
	for _, f := range forms {
		for _, kind := range kinds {
			if kind == "object" && f.Pack != "" {
				continue
			}
			t.Run(kind+"."+f.String(), func(t *testing.T) {
				t.Parallel()
				dir, n := t.TempDir(), 0
				// output returns a new Target and a function that reads its output.
				output := func() (Target, func() []byte) {
					n++
					if kind == "file" {
						return file(filepath.Join(dir, strconv.Itoa(n)))
					}
					return object(t, store, f.String()+strconv.Itoa(n))
				}
				target, read := output()
				part, messages := 100_000, uint64(300)
				var to Bound
				if f.Format == Parquet { // row groups are larger, so make each message a part
					part, messages, to.ID = 0, 5, queue.MessageID{Segment: first.ID, Offset: 5}
				}
				export := func(target Target, left int, after bool) (*crashingTarget, Counts, error) {
					m := &crashingTarget{target, left, after, part}
					e := newExport(c, m, f)
					e.To = to
					counts, err := run(t.Context(), e)
					return m, counts, err
				}
				whole, counts, err := export(target, 1<<20, false)
				if err != nil || counts.Messages != messages {
					t.Fatalf("%+v, %v", counts, err)
				}
				want, calls := read(), 1<<20-whole.left
				switch f.Format {
				case JSONL:
					check(t, want, 300)
				case Parquet:
					r, err := parquet.NewReader(bytes.NewReader(want), int64(len(want)))
					if err != nil || r.Rows() != 5 {
						t.Fatalf("%v", err)
					}
				}
				if calls < 4 {
					t.Fatalf("%d calls, so there is only one part", calls)
				}
				for i := range 2 * calls {
					target, read := output()
					if _, _, err := export(target, i/2+1, i%2 == 1); !errors.Is(err, errKilled) {
						t.Fatalf("call %d: %v", i/2, err)
					}
					if got := read(); len(got) > 0 && !bytes.Equal(got, want) {
						t.Errorf("killed at call %d, a partial output exists under the final name", i/2)
					}
					if _, counts, err := export(target, 1<<20, false); err != nil || counts.Messages != messages {
						if i < 2*calls-1 { // after the last call, the export is already complete
							t.Fatalf("after call %d: %+v, %v", i/2, counts, err)
						}
					}
					if got := read(); !bytes.Equal(got, want) {
						t.Errorf("killed at call %d (after it: %t), the output differs: got %d bytes, want %d", i/2, i%2 == 1, len(got), len(want))
					}
				}
			})
		}
	}
}

// pagingTransport forces small pages of segments and calls a function after each.
type pagingTransport struct {
	http.RoundTripper
	pages func()
}

func (b *pagingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if !strings.HasSuffix(r.URL.Path, "/segments") {
		return b.RoundTripper.RoundTrip(r)
	}
	r = r.Clone(r.Context())
	q := r.URL.Query()
	q.Set("limit", "1")
	r.URL.RawQuery = q.Encode()
	defer b.pages()
	return b.RoundTripper.RoundTrip(r)
}

// A segment created during the listing must be skipped, because the plan lacks the messages that precede it.
func TestPlanWhileSegmentsSplit(t *testing.T) {
	server, other := serve(t, 300)
	next := 300
	c := connect(t, server.URL(), &pagingTransport{http.DefaultTransport, func() {
		produce(t, other, next, next+100)
		next += 100
		if next > 600 {
			return
		}
		for s, err := range other.OpenSegments(t.Context(), topic) {
			if err == nil {
				_, err = other.Split(t.Context(), topic, s.ID, client.SplitOptions{})
			}
			if err != nil {
				t.Error(err)
			}
		}
		produce(t, other, next, next+100)
		next += 100
	}})
	var out bytes.Buffer
	if _, err := run(t.Context(), newExport(c, &Stream{W: &out}, Form{Format: JSONL})); err != nil {
		t.Fatal(err)
	}
	check(t, out.Bytes(), 300)
}

// The output has every message that existed at the start, and a later message only if it has its predecessors too.
func TestExportWhileSegmentsSplit_Slow(t *testing.T) {
	_, c := serve(t, 2000)
	r := seed.Rand(t)
	next := 2000
	for range 4 {
		least := next
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			for ctx.Err() == nil {
				produce(t, c, next, next+50)
				next += 50
				for s, err := range c.OpenSegments(t.Context(), topic) {
					if err == nil && r.IntN(4) == 0 {
						_, _ = c.Split(t.Context(), topic, s.ID, client.SplitOptions{})
					}
				}
			}
		}()
		time.Sleep(time.Duration(r.IntN(20)) * time.Millisecond)
		var out bytes.Buffer
		_, err := run(t.Context(), newExport(c, &Stream{W: &out}, Form{Format: JSONL}))
		stop()
		<-done
		if err != nil {
			t.Fatal(err)
		}
		check(t, out.Bytes(), least)
	}
}

// corruptingTransport simulates a server that cannot read some messages.
type corruptingTransport struct {
	http.RoundTripper
	offset int
}

func (d *corruptingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	q := r.URL.Query()
	from, _ := strconv.Atoi(q.Get("offset"))
	limit, _ := strconv.Atoi(q.Get("limit"))
	switch {
	case !strings.HasSuffix(r.URL.Path, "/records") || from > d.offset || from+limit <= d.offset:
	case from == d.offset:
		w := httptest.NewRecorder()
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusInternalServerError)
		_, _ = w.WriteString(`{"error":{"code":"corrupt","message":"the message's data is damaged or missing","retryable":false}}`)
		return w.Result(), nil
	default:
		q.Set("limit", strconv.Itoa(d.offset-from))
		r = r.Clone(r.Context())
		r.URL.RawQuery = q.Encode()
	}
	return d.RoundTripper.RoundTrip(r)
}

func TestUnreadableMessagesAreReported(t *testing.T) {
	server, _ := serve(t, 300)
	c := connect(t, server.URL(), &corruptingTransport{http.DefaultTransport, 7})
	var out bytes.Buffer
	var named []string
	e := newExport(c, &Stream{W: &out}, Form{Format: JSONL})
	e.Report = func(id queue.MessageID, _ error) { named = append(named, id.String()) }
	counts, err := run(t.Context(), e)
	if err != nil || counts.Messages != 297 || counts.Unreadable != 3 || len(named) != 3 || !strings.HasSuffix(named[0], "-7") {
		t.Errorf("%+v, %v, reported %v", counts, err, named)
	}
	if lines := bytes.Count(out.Bytes(), []byte("\n")); lines != 297 {
		t.Errorf("%d lines", lines)
	}
	e = newExport(c, &Stream{W: &out}, Form{Format: JSONL})
	e.FailFast = true
	if _, err := run(t.Context(), e); !queue.Is(err, queue.KindCorrupt) {
		t.Errorf("with FailFast: %v", err)
	}
}
