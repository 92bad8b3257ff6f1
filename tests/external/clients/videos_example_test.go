//go:build clients

package clients

import (
	"bytes"
	"encoding/json"
	"io"
	"mime/multipart"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/spillwaytest"
	"github.com/spillway-mq/spillway/tests/support/process"
	"github.com/spillway-mq/spillway/tests/support/wait"
)

// fakeFFmpeg copies its input. It never finishes one that begins with "slow".
const fakeFFmpeg = `#!/bin/sh
while [ "$(head -c 4 "$5")" = slow ]; do echo out_time=00:00:01.000000 || exit 1; sleep 0.1; done
cp "$5" "$6"
`

// TestVideosExample runs the service and the worker of examples/fastapi/videos.py.
func TestVideosExample(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile("../../../examples/fastapi/videos.py")
	must(t, err)
	if lines := len(regexp.MustCompile(`(?m)^.*\S`).FindAll(source, -1)); lines > 40 {
		t.Errorf("the example has %d lines that are not blank, want at most 40", lines)
	}
	dir, addr := t.TempDir(), process.FreeAddress(t)
	write(t, dir+"/videos.py", strings.ReplaceAll(string(source), documentedAddress, spillwaytest.Start(t).URL))
	must(t, os.WriteFile(dir+"/ffmpeg", []byte(fakeFFmpeg), 0o700)) // #nosec G306 -- it is a program
	host, port, err := net.SplitHostPort(addr)
	must(t, err)
	service := pythonCommand(t, "-m", "uvicorn", "videos:app", "--app-dir", dir).start(t, "--host", host, "--port", port)
	service.awaitOutput("Uvicorn running on")
	work := pythonCommand(t, dir+"/videos.py")
	work.env = append(work.env, "PATH="+dir+string(filepath.ListSeparator)+os.Getenv("PATH"))
	worker := work.start(t)
	ada, bob := videoCustomer{t, addr, "ada"}, videoCustomer{t, addr, "bob"}

	first, second := ada.upload("slow"), ada.upload("slow")
	ada.await(first, "pending running 00:00:01.000000")
	ada.await(second, "pending running 00:00:01.000000")
	large := strings.Repeat("video", 1<<20)
	third, other := ada.upload(large), bob.upload("small")
	bob.await(other, "succeeded")
	expectValue(t, "a small result", bob.call(http.MethodGet, other+"/result", http.StatusOK), "small")
	expectValue(t, "the job beyond the customer's limit", ada.status(third), "pending queued")
	ada.call(http.MethodGet, third+"/result", http.StatusConflict)

	for _, path := range []string{first, first + "/result", "/videos/0000000000000000-99", "/videos/nonsense"} {
		bob.call(http.MethodGet, path, http.StatusNotFound)
	}
	bob.call(http.MethodDelete, first, http.StatusNotFound)

	expectValue(t, "the cancel", ada.call(http.MethodDelete, first, http.StatusOK), `{"cancelled":true}`)
	ada.await(third, "succeeded")
	expectValue(t, "the cancelled job", strings.Fields(ada.status(first))[0], "cancelled")
	expectValue(t, "a late cancel", ada.call(http.MethodDelete, third, http.StatusOK), `{"cancelled":false}`)
	resp, body := ada.send(http.MethodGet, third+"/result", "", http.NoBody)
	if body != large || resp.Request.URL.Host == addr || resp.Header.Get("Content-Type") != "video/webm" {
		t.Errorf("the large result has %d bytes of %s from %s", len(body), resp.Header.Get("Content-Type"), resp.Request.URL.Host)
	}

	ada.call(http.MethodDelete, second, http.StatusOK)
	worker.stop()
	expectValue(t, "the worker's log", worker.output(), "")
}

// videoCustomer calls the example's service.
type videoCustomer struct {
	t          *testing.T
	addr, name string
}

// videoResponse is what a test needs of a response whose body has been read.
type videoResponse struct {
	StatusCode int
	Header     http.Header
	Request    *http.Request
}

func (c videoCustomer) send(method, path, contentType string, body io.Reader) (videoResponse, string) {
	c.t.Helper()
	req, err := http.NewRequestWithContext(c.t.Context(), method, "http://"+c.addr+path, body)
	must(c.t, err)
	req.Header.Set("Customer", c.name)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	resp, err := http.DefaultClient.Do(req)
	must(c.t, err)
	text, err := io.ReadAll(resp.Body)
	must(c.t, err)
	must(c.t, resp.Body.Close())
	return videoResponse{resp.StatusCode, resp.Header, resp.Request}, string(text)
}

func (c videoCustomer) call(method, path string, want int) string {
	c.t.Helper()
	resp, body := c.send(method, path, "", http.NoBody)
	if resp.StatusCode != want {
		c.t.Fatalf("%s %s as %s: status %d, want %d: %s", method, path, c.name, resp.StatusCode, want, body)
	}
	return body
}

// upload returns the path of the new job.
func (c videoCustomer) upload(video string) string {
	c.t.Helper()
	var form bytes.Buffer
	writer := multipart.NewWriter(&form)
	file, err := writer.CreateFormFile("video", "talk.mp4")
	must(c.t, err)
	_, err = io.WriteString(file, video)
	must(c.t, err)
	must(c.t, writer.Close())
	_, body := c.send(http.MethodPost, "/videos", writer.FormDataContentType(), &form)
	var job struct{ ID string }
	must(c.t, json.Unmarshal([]byte(body), &job))
	return "/videos/" + job.ID
}

// status returns a job's state, and its phase and progress if it has any.
func (c videoCustomer) status(path string) string {
	c.t.Helper()
	var job struct {
		State, Phase string
		Progress     struct{ Position string }
	}
	must(c.t, json.Unmarshal([]byte(c.call(http.MethodGet, path, http.StatusOK)), &job))
	return strings.TrimSpace(job.State + " " + job.Phase + " " + job.Progress.Position)
}

func (c videoCustomer) await(path, want string) {
	c.t.Helper()
	wait.For(c.t, path+" to be "+want, func() bool { return c.status(path) == want })
}
