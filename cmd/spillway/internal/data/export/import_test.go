package export

import (
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/input"
	"github.com/spillway-mq/spillway/cmd/spillway/internal/data/load"
	"github.com/spillway-mq/spillway/pkg/client"
)

// crashingTransport forwards requests until it simulates a crash, before or after the last request takes effect.
type crashingTransport struct {
	http.RoundTripper
	mu    sync.Mutex // guards left
	left  int
	after bool
}

func (d *crashingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method != http.MethodPost {
		return d.RoundTripper.RoundTrip(r)
	}
	d.mu.Lock()
	d.left--
	left := d.left
	d.mu.Unlock()
	if left > 0 {
		return d.RoundTripper.RoundTrip(r)
	}
	if left == 0 && d.after {
		if resp, err := d.RoundTripper.RoundTrip(r); err == nil {
			_ = resp.Body.Close()
		}
	}
	return nil, errKilled
}

// Wherever an import crashes, the next one resumes, and each message is stored once, in order per key. This also holds
// if the step in flight was short, and if segments split in between.
func TestKilledImportResumes_Slow(t *testing.T) {
	server, _ := serve(t, 0)
	const messages = 7_000 // two steps, the last of them short
	var file bytes.Buffer
	for i := range messages {
		fmt.Fprintf(&file, `{"key":"k%d","body":"%d"}`+"\n", i%keys, i)
		if i%1000 == 0 {
			file.WriteString("damaged\n")
		}
	}
	// Runs an import until it finishes or crashes. An interrupted import also reads less of the input.
	copyTo := func(c *client.Client, to, journal string, read int, timeout time.Duration) error {
		j, _, err := load.OpenJournal(journal, "test", nil)
		if err != nil {
			t.Fatal(err)
		}
		p, err := client.NewProducer(c, to, client.ProducerOptions{Ordered: true, ID: j.Producer, Sent: j.Sent, DeliveryTimeout: timeout})
		if err != nil {
			t.Fatal(err)
		}
		var counts load.Counts
		steps := load.NewSteps(load.NewProducer(p, c, to), &counts, j.Progress, j.Save)
		_, err = load.Run(t.Context(), bytes.NewReader(file.Bytes()[:read]), steps, load.Options{Input: input.Options{Format: input.Messages}, Skip: j.Read}, &counts)
		return errors.Join(err, steps.Err())
	}
	c := connect(t, server.URL(), nil)
	for i := range 4 {
		for _, read := range []int{file.Len(), file.Len()/2/100*100 + bytes.IndexByte(file.Bytes()[file.Len()/2/100*100:], '\n') + 1} {
			name := fmt.Sprintf("killed-%d-%d", i, read)
			if _, err := c.CreateTopic(t.Context(), name, client.TopicConfig{}); err != nil {
				t.Fatal(err)
			}
			journal := filepath.Join(t.TempDir(), "journal")
			err := copyTo(connect(t, server.URL(), &crashingTransport{RoundTripper: http.DefaultTransport, left: i/2 + 1, after: i%2 == 1}), name, journal, read, 300*time.Millisecond)
			if dies := i/2 < 1 || read == file.Len(); dies && err == nil {
				t.Fatalf("%s was not killed", name)
			}
			for s, err := range c.OpenSegments(t.Context(), name) {
				if err == nil {
					_, err = c.Split(t.Context(), name, s.ID, client.SplitOptions{Into: 2})
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			if err := copyTo(c, name, journal, file.Len(), time.Minute); err != nil {
				t.Fatal(err)
			}
			var out bytes.Buffer
			e := newExport(c, &Stream{W: &out}, Form{Format: JSONL})
			e.Topic = name
			if counts, err := run(t.Context(), e); err != nil || counts.Messages != messages {
				t.Errorf("%s: %+v, %v", name, counts, err)
			}
			check(t, out.Bytes(), messages)
			if strings.Contains(out.String(), "damaged") {
				t.Error("a damaged line was sent")
			}
		}
	}
}
