//go:build localstack

package localstack

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

// TestMedia follows the README of examples/media outside the checkout, with the packages of a release and the real cdk command.
func TestMedia(t *testing.T) {
	w := newEmptyDeployer(t)
	release := w.buildPackages(t)
	m := w.deployMedia(t, release)

	t.Run("the page shows results and failures", m.page)
	t.Run("requests need a valid token", m.tokens)
	t.Run("uploads and jobs belong to their customer", m.tickets)
	t.Run("uploads are validated", m.validation)
	t.Run("formats", m.formats)
	t.Run("further jobs wait while another customer's runs, and can be cancelled", m.limitPerCustomer)
	t.Run("Python declares and grants the same as TypeScript", func(t *testing.T) { w.compareLanguages(t, release, m.project) })
}

// page drives the deployed page with Chromium.
func (m *media) page(t *testing.T) {
	const frames = 20 * 60 * sampleRate // 212 MB
	dir := t.TempDir()
	large, bad := filepath.Join(dir, "concert.wav"), filepath.Join(dir, "notes.wav")
	done[any](t)(nil, os.WriteFile(large, crescendo(frames, 2), 0o600))
	done[any](t)(nil, os.WriteFile(bad, []byte("These are only notes."), 0o600))
	m.deployer.command(t, buildTimeout, "tools/chromium")
	out := m.deployer.command(t, 5*time.Minute, "node", "tests/external/console/media.js", m.origin, m.addUser(t, "page"), password, large, bad)

	var seen struct {
		Refusal string
		Rows    []struct {
			Text, Waveform string
			Progress       float64
		}
		Puts, Errors []string
	}
	if err := json.Unmarshal([]byte(out), &seen); err != nil || len(seen.Rows) != 2 {
		t.Fatalf("%v: %s", err, out)
	}
	if !strings.Contains(seen.Refusal, "Incorrect username or password") {
		t.Errorf("after a wrong password, the page shows %q", seen.Refusal)
	}
	if row := seen.Rows[0]; row.Text != "1200.0 seconds, peak 50%" || row.Progress != 1 || strings.Count(row.Waveform, "M") != 200 ||
		!strings.HasSuffix(row.Waveform, "M199.5 -0.5V0.5") {
		t.Errorf("the large file shows %+v", row)
	}
	if got, want := seen.Rows[1].Text, "Failed: not a usable WAV file: file does not start with RIFF id"; got != want {
		t.Errorf("the bad file shows %q, want %q", got, want)
	}
	if len(seen.Puts) != 2 || slices.ContainsFunc(seen.Puts, func(url string) bool { return !strings.Contains(url, m.BucketName) }) {
		t.Errorf("the files went to %q, want the bucket %s", seen.Puts, m.BucketName)
	}
	if len(seen.Errors) > 0 {
		t.Errorf("the page has logged %q", seen.Errors)
	}
}

func (m *media) tokens(t *testing.T) {
	own, other := strings.Split(m.signIn(t, "tokens-a").token, "."), strings.Split(m.signIn(t, "tokens-b").token, ".")
	for name, token := range map[string]string{
		"no token": "", "not a token": "secret", "another's claims under one's own signature": own[0] + "." + other[1] + "." + own[2],
	} {
		for _, path := range []string{"/uploads", "/jobs", "/status", "/cancel"} {
			if a := (customer{m, token}).post(t, path, describe([]byte("x"))); a.status != http.StatusUnauthorized {
				t.Errorf("%s with %s: %v", path, name, a)
			}
		}
	}
}

func (m *media) tickets(t *testing.T) {
	owner, other := m.signIn(t, "tickets-a"), m.signIn(t, "tickets-b")
	upload := owner.upload(t, crescendo(sampleRate, 2))
	other.wantStatus(t, http.StatusForbidden, "/jobs", upload)
	submitted, repeated := owner.submit(t, upload), owner.submit(t, upload)
	other.wantStatus(t, http.StatusNotFound, "/cancel", submitted)
	if got := owner.await(t, submitted); got.State != "succeeded" {
		t.Errorf("the job ends as %+v", got)
	}
	if submitted != repeated {
		t.Errorf("a repeated request made the job %s beside %s", repeated.ID, submitted.ID)
	}
	other.wantStatus(t, http.StatusNotFound, "/status", submitted)
	owner.wantStatus(t, http.StatusForbidden, "/jobs", ticket{submitted.ID})
	for _, unknown := range []any{object{}, mediaJob{".."}, mediaJob{"none"}, mediaJob{"0000000000000000-0"}} {
		owner.wantStatus(t, http.StatusNotFound, "/status", unknown)
	}
}

func (m *media) validation(t *testing.T) {
	c := m.signIn(t, "validation")
	c.wantStatus(t, http.StatusRequestEntityTooLarge, "/uploads", object{"size": 2_000_000_001, "checksum": "crc32c:00000000"})
	for _, request := range []any{
		nil,
		object{"size": 1},
		object{"size": "1", "checksum": "crc32c:00000000"},
		object{"size": -1, "checksum": "crc32c:00000000"},
		object{"size": 1, "checksum": "none"},
		describe(nil),
	} {
		c.wantStatus(t, http.StatusBadRequest, "/uploads", request)
	}
	var neverStored ticket
	c.post(t, "/uploads", describe([]byte("x"))).into(t, &neverStored)
	c.wantStatus(t, http.StatusBadRequest, "/jobs", neverStored)
}

func (m *media) formats(t *testing.T) {
	c := m.signIn(t, "formats")
	for _, width := range []int{2, 3, 4} {
		got := c.await(t, c.submit(t, c.upload(t, crescendo(3*sampleRate, width)))).Report
		if got.Seconds != 3 || got.Peak != 0.5 || len(got.Waveform) != 200 {
			t.Fatalf("samples of %d bytes: %+v", width, got)
		}
		for bar, level := range got.Waveform {
			if want := float64(bar+1) / 400; math.Abs(level-want) > 0.0002 {
				t.Errorf("samples of %d bytes: bar %d is %v, want %v", width, bar, level, want)
			}
		}
	}
	for reason, file := range map[string][]byte{
		"it ends too early": crescendo(60*sampleRate, 2)[:8<<20],
		"it has no samples": crescendo(0, 2),
		"WAV file: it ends": slices.Replace(crescendo(100, 2), 16, 20, 0, 0, 1, 0), // the first chunk claims 64 KiB
	} {
		if got := c.await(t, c.submit(t, c.upload(t, file))); !strings.Contains(got.Report.Error, reason) {
			t.Errorf("got %+v, want the error %q", got, reason)
		}
	}
}

// limitPerCustomer keeps two jobs running by holding back their function's acks.
func (m *media) limitPerCustomer(t *testing.T) {
	busy, other := m.signIn(t, "limit-a"), m.signIn(t, "limit-b")
	file := crescendo(sampleRate, 2)
	first, second, third, others := busy.upload(t, file), busy.upload(t, file), busy.upload(t, file), other.upload(t, file)
	held, release := m.relay.holdAcks(2)
	defer release()
	jobs := []mediaJob{busy.submit(t, first), busy.submit(t, second)}
	eventually(t, "two jobs are running", held)
	jobs = append(jobs, busy.submit(t, third))
	cancelled := busy.submit(t, busy.upload(t, file))
	busy.wantStatus(t, http.StatusOK, "/cancel", cancelled)

	if got := other.await(t, other.submit(t, others)); got.State != "succeeded" {
		t.Errorf("the other customer's job ends as %+v", got)
	}
	subscription, err := m.admin.GetSubscription(t.Context(), "recordings", "workers")
	done[any](t)(nil, err)
	if got := busy.result(t, jobs[2]); got.Phase != "queued" || subscription.Status.InFlight != 2 {
		t.Errorf("the third job is %+v, and %d jobs are running; want queued and 2", got, subscription.Status.InFlight)
	}
	eventually(t, "a running job shows its progress", func() bool {
		got := busy.result(t, jobs[0])
		return got.Phase == "running" && got.Progress != nil
	})
	release()
	if got := busy.await(t, cancelled); got.State != "cancelled" {
		t.Errorf("the cancelled job ends as %+v", got)
	}
	for _, job := range jobs {
		if got := busy.await(t, job); got.State != "succeeded" {
			t.Errorf("a job ends as %+v", got)
		}
	}
}

// customer makes the requests of the page.
type customer struct {
	media *media
	token string
}

type ticket struct {
	Ticket string `json:"ticket"`
}

type mediaJob struct {
	ID string `json:"id"`
}

type jobResult struct {
	State, Phase string
	Progress     *float64
	Report       struct {
		Seconds, Peak float64
		Waveform      []float64
		Error         string
	}
}

func (c customer) post(t *testing.T, path string, in any) response {
	t.Helper()
	body, err := json.Marshal(in)
	done[any](t)(nil, err)
	headers := map[string]string{"Content-Type": "application/json"}
	if c.token != "" {
		headers["Authorization"] = c.token
	}
	return c.media.fetch(t, "POST", c.media.backend+path, headers, body)
}

func (c customer) wantStatus(t *testing.T, want int, path string, in any) {
	t.Helper()
	if a := c.post(t, path, in); a.status != want {
		t.Errorf("%s with %v: got %v, want status %d", path, in, a, want)
	}
}

func describe(file []byte) object {
	return object{"size": len(file), "checksum": fmt.Sprintf("crc32c:%08x", crc32.Checksum(file, crc32.MakeTable(crc32.Castagnoli)))}
}

func (c customer) upload(t *testing.T, file []byte) ticket {
	t.Helper()
	var target struct {
		URL, Method, Ticket string
		Headers             map[string]string
	}
	c.post(t, "/uploads", describe(file)).into(t, &target)
	if a := c.media.fetch(t, target.Method, target.URL, target.Headers, file); a.status != http.StatusOK {
		t.Fatalf("upload: %v", a)
	}
	return ticket{target.Ticket}
}

func (c customer) submit(t *testing.T, upload ticket) (job mediaJob) {
	t.Helper()
	c.post(t, "/jobs", upload).into(t, &job)
	return job
}

func (c customer) result(t *testing.T, job mediaJob) (result jobResult) {
	t.Helper()
	c.post(t, "/status", job).into(t, &result)
	return result
}

func (c customer) await(t *testing.T, job mediaJob) (result jobResult) {
	t.Helper()
	eventually(t, "the job ends", func() bool {
		result = c.result(t, job)
		return result.State != "pending"
	})
	return result
}

const sampleRate = 44100

// crescendo returns a stereo WAV file with samples of width bytes. Its left channel is silent, and its right one is a square wave
// whose level rises evenly to a half.
func crescendo(frames, width int) []byte {
	size := frames * 2 * width
	var file bytes.Buffer
	for _, field := range []any{
		[]byte("RIFF"), uint32(36 + size), []byte("WAVEfmt "), uint32(16), uint16(1), uint16(2),
		uint32(sampleRate), uint32(sampleRate * 2 * width), uint16(2 * width), uint16(8 * width), []byte("data"), uint32(size),
	} {
		_ = binary.Write(&file, binary.LittleEndian, field) // every field has a fixed size
	}
	samples := make([]byte, size)
	for i := range frames {
		level := (i + 1) << 14 / frames * (1 - i%2*2)
		binary.LittleEndian.PutUint16(samples[(i+1)*2*width-2:], uint16(level))
	}
	return append(file.Bytes(), samples...)
}
