//go:build !race

package host_test

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/functions/internal/cloudtest"
	"github.com/spillway-mq/spillway/functions/internal/host"
	"github.com/spillway-mq/spillway/internal/admin/topics"
	"github.com/spillway-mq/spillway/internal/aws/cloud"
	"github.com/spillway-mq/spillway/internal/aws/preset"
	"github.com/spillway-mq/spillway/internal/config/stacks"
	"github.com/spillway-mq/spillway/internal/core/produce"
	"github.com/spillway-mq/spillway/internal/store/blob"
	"github.com/spillway-mq/spillway/internal/store/meta/record"
	"github.com/spillway-mq/spillway/internal/system"
	"github.com/spillway-mq/spillway/pkg/batch"
	"github.com/spillway-mq/spillway/pkg/queue"
	"github.com/spillway-mq/spillway/tests/support/teststore"
	"github.com/spillway-mq/spillway/tests/support/testsys"
)

// maxPeakMiB leaves part of the memory to Lambda's own processes.
const maxPeakMiB = preset.LowestMaxMemoryMiB - 64

// memoryFixture runs a function as a process of its own, so that its memory excludes the fake stores.
type memoryFixture struct {
	*testsys.System
	t      *testing.T
	stores system.Deps
	env    map[string]string
	random *rand.ChaCha8
}

func newMemoryFixture(t *testing.T) *memoryFixture {
	fake := cloudtest.New(t)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("X-Amz-Target") != "" {
			fake.Dynamo.ServeHTTP(w, r)
		} else {
			fake.S3.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	env := map[string]string{
		"AWS_REGION": "us-east-1", "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_EC2_METADATA_DISABLED": "true",
		"AWS_ENDPOINT_URL": server.URL, "AWS_LAMBDA_FUNCTION_MEMORY_SIZE": strconv.Itoa(preset.LowestMaxMemoryMiB),
		"SPILLWAY_TABLE": cloudtest.Table, "SPILLWAY_BUCKET": cloudtest.Bucket, "SPILLWAY_ACCOUNT": "000000000000", "GOMAXPROCS": "2",
	}
	// Messages are sent in the past, so that all work is due when the function runs.
	past := teststore.New(t, teststore.Options{Start: time.Now().Add(-72 * time.Hour)})
	config, err := host.FromEnvironment("test", func(name string) string { return env[name] })
	past.Must(err)
	stores, err := cloud.New(config.AWS, config.Config)
	past.Must(err)
	past.Must(stores.BucketOwner().Claim(t.Context()))
	deps := system.Deps{Meta: stores.Meta, Blob: stores.Blob, Profile: system.Lambda()}
	return &memoryFixture{System: testsys.New(past, deps), t: t, stores: deps, env: env, random: rand.NewChaCha8([32]byte{})}
}

func buildFunction(t *testing.T, name string) string {
	program := filepath.Join(t.TempDir(), name)
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", program, "../../"+name).CombinedOutput(); err != nil {
		t.Fatalf("build %s: %v\n%s", name, err, out)
	}
	return program
}

// invoke serves one event through Lambda's runtime API, and checks the program's peak resident memory.
func (f *memoryFixture) invoke(program string, event any) {
	t := f.t
	var served atomic.Bool
	results := make(chan error, 2)
	mux := http.NewServeMux()
	mux.HandleFunc("GET /2018-06-01/runtime/invocation/next", func(w http.ResponseWriter, r *http.Request) {
		if served.Swap(true) {
			<-r.Context().Done()
			return
		}
		w.Header().Set("Lambda-Runtime-Aws-Request-Id", "1")
		w.Header().Set("Lambda-Runtime-Deadline-Ms", fmt.Sprint(time.Now().Add(time.Hour).UnixMilli()))
		if err := json.NewEncoder(w).Encode(event); err != nil {
			t.Error(err)
		}
	})
	mux.HandleFunc("POST /2018-06-01/runtime/invocation/1/{result}", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		if r.PathValue("result") != "response" {
			err = fmt.Errorf("the invocation failed: %s", body)
		}
		w.WriteHeader(http.StatusAccepted)
		results <- err
	})
	api := httptest.NewServer(mux)
	defer api.Close()

	cmd := exec.CommandContext(t.Context(), program)
	cmd.Env = []string{"AWS_LAMBDA_RUNTIME_API=" + api.Listener.Addr().String()}
	for name, value := range f.env {
		cmd.Env = append(cmd.Env, name+"="+value)
	}
	cmd.Stderr = os.Stderr
	f.Must(cmd.Start())
	defer func() { _ = cmd.Process.Kill() }()
	go func() { results <- fmt.Errorf("the function exited: %w", cmd.Wait()) }()
	f.Must(<-results)

	// Maxrss would include the memory that the test had when it started the program.
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
	f.Must(err)
	_, value, _ := strings.Cut(string(status), "VmHWM:")
	var peakKiB int
	f.Must(fmt.Sscan(value, &peakKiB))
	t.Logf("peak memory: %d MiB", peakKiB>>10)
	if peakKiB>>10 > maxPeakMiB {
		t.Errorf("the peak memory exceeds %d MiB", maxPeakMiB)
	}
}

// memoryLoad is a number of uploaded batches with incompressible messages. Keys repeat after the given number.
type memoryLoad struct{ batches, perBatch, bodyBytes, headerBytes, keys, keyBytes int }

func (f *memoryFixture) randomBytes(n int) []byte {
	data := make([]byte, n)
	f.Must(f.random.Read(data))
	return data
}

func (f *memoryFixture) send(topic string, l memoryLoad) {
	ctx := f.t.Context()
	for b := range l.batches {
		encoder := batch.NewEncoder(batch.Options{})
		for i := range l.perBatch {
			r := batch.Record{Key: fmt.Appendf(nil, "%0*d", l.keyBytes, (b*l.perBatch+i)%cmp.Or(l.keys, 1)), Body: f.randomBytes(l.bodyBytes)}
			r.Slot = queue.SlotOf(r.Key)
			if l.headerBytes > 0 {
				var err error
				r.Headers, err = batch.MakeHeaders(map[string]string{"h": base64.StdEncoding.EncodeToString(f.randomBytes(l.headerBytes / 4 * 3))})
				f.Must(err)
			}
			f.Must(encoder.Add(&r))
		}
		data, err := encoder.Finish(nil, f.IDs.Nonce())
		f.Must(err)
		object, err := f.Produce.PutUpload(ctx, f.Topic(topic), bytes.NewReader(data), blob.Expected{Size: int64(len(data))})
		f.Must(err)
		result, err := f.Produce.References(ctx, produce.ReferencesRequest{Topic: topic, References: []produce.Reference{{Object: object, Batch: true}}})
		f.Must(err)
		for _, run := range result.Runs {
			f.Must(run.Err)
		}
	}
}

func (f *memoryFixture) storedMiB(prefix string) int64 {
	var size int64
	for page, err := range blob.Pages(f.t.Context(), f.stores.Blob, prefix) {
		f.Must(err)
		for _, object := range page.Objects {
			size += object.Size
		}
	}
	return size >> 20
}

func TestCompactorFitsLowestMaxMemory_Slow(t *testing.T) {
	program := buildFunction(t, "compactor")
	export := topics.Config{Files: record.FilesParquet}
	byKey := topics.Config{Compaction: record.LatestPerKey}
	for name, tc := range map[string]struct {
		config topics.Config
		loads  []memoryLoad
		// The compactor has done its work when it has written wantMiB under prefix.
		prefix  string
		wantMiB int64
	}{
		"merge": {topics.Config{}, []memoryLoad{{batches: 1000, perBatch: 8, bodyBytes: 64 << 10}}, blob.PrefixSegments, 450},
		// A file is largest when it is almost full of bodies and headers, and a batch of almost its size follows.
		"export of large batches": {export, []memoryLoad{
			{batches: 15, perBatch: 270, bodyBytes: 16_100, headerBytes: 16_000},
			{batches: 1, perBatch: 8, bodyBytes: 8_300_000},
			{batches: 2, perBatch: 16, bodyBytes: 8_300_000},
		}, blob.PrefixFiles, 420},
		"export of a huge body": {export, []memoryLoad{
			{batches: 1, perBatch: 1, bodyBytes: 200 << 20},
			{batches: 1, perBatch: 1, bodyBytes: 1 << 20},
		}, blob.PrefixFiles, 1},
		"export of large headers": {export, []memoryLoad{{batches: 160, perBatch: 250, bodyBytes: 1, headerBytes: 16_000}}, blob.PrefixFiles, 450},
		// The largest batches that are rewritten, while the index of keys is full.
		"compaction by key": {byKey, []memoryLoad{
			{batches: 1, perBatch: 1000, bodyBytes: 33_000, headerBytes: 16_000, keys: 999, keyBytes: 20},
			{batches: 1, perBatch: 1000, bodyBytes: 33_000, headerBytes: 16_000, keys: 999, keyBytes: 21},
			{batches: 130, perBatch: 10_000, bodyBytes: 1, keys: 1_200_000},
		}, blob.PrefixSegments, 90},
	} {
		t.Run(name, func(t *testing.T) {
			f := newMemoryFixture(t)
			f.CreateTopic("t", tc.config)
			for _, l := range tc.loads {
				f.send("t", l)
			}
			// On a slow machine, an export yields to the next run.
			for written := int64(0); written < tc.wantMiB; {
				f.invoke(program, nil)
				before := written
				written = f.storedMiB(tc.prefix)
				if written == before {
					t.Fatalf("the compactor wrote %d MiB, want at least %d", written, tc.wantMiB)
				}
			}
		})
	}
}

func TestProviderFitsLowestMaxMemory_Slow(t *testing.T) {
	f := newMemoryFixture(t)
	var response atomic.Value
	cloudFormation := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		response.Store(string(body))
	}))
	defer cloudFormation.Close()
	text := []byte("topics:\n")
	for i := range 100 {
		text = fmt.Appendf(text, "  t%d: {subscriptions: {s: {trigger: {function: bill}}}}\n", i)
	}
	f.invoke(buildFunction(t, "provider"), stacks.Event{
		RequestType: "Create", RequestID: "1", ResponseURL: cloudFormation.URL, LogicalResourceID: "Topics",
		StackID:            "arn:aws:cloudformation:us-east-1:000000000000:stack/Shop/1",
		ResourceProperties: map[string]any{"Declarations": string(text), "SkipFunctionCheck": "true"},
	})
	if got := fmt.Sprint(response.Load()); !strings.Contains(got, `"SUCCESS"`) {
		t.Errorf("response = %s, want success", got)
	}
}
