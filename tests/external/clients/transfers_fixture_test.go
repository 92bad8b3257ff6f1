//go:build clients

package clients

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spillway-mq/spillway/pkg/client"
	"github.com/spillway-mq/spillway/tests/support/faultylink"
	"github.com/spillway-mq/spillway/tests/support/process"
)

// storedType is the content type of the message that transfer.store sends.
const storedType = "audio/ogg"

// linkedDeployment is a deployment whose presigned URLs lead over a faulty link. Requests of the API do not use the link.
type linkedDeployment struct {
	*deployment
	link *faultylink.Link
	// data is the data folder, if the deployment has one.
	data string
}

func startLink(t *testing.T, target string) *faultylink.Link {
	t.Helper()
	link, err := faultylink.Start(t.Context(), target)
	must(t, err)
	t.Cleanup(link.Close)
	return link
}

func startOnDataFolder(t *testing.T, binary string) linkedDeployment {
	t.Helper()
	data := filepath.Join(t.TempDir(), "data")
	d := startBehindLink(t, binary, "--data", data)
	d.data = data
	return d
}

// startBehindLink starts a server that serves its objects itself. The flags select its storage.
func startBehindLink(t *testing.T, binary string, storage ...string) (d linkedDeployment) {
	t.Helper()
	server := process.NewWith(t, process.Options{Binary: binary, Args: func(addr, _ string) []string {
		return append([]string{"serve", "--listen", addr, "--public-url", d.link.URL}, storage...)
	}})
	d.link = startLink(t, server.URL())
	d.deployment = deploy(t, server)
	return d
}

// transfer is what one transfer scenario runs on.
type transfer struct {
	linkedDeployment
	sdk
	gateway *gateway
	body    []byte
	size    int64
	// mode is the argument of the worker's command download.
	mode string
}

func newTransfer(t *testing.T, d linkedDeployment, s sdk, size int64, mode string) *transfer {
	t.Helper()
	config := longClaims()
	config.Backoff = &[]float64{0.1}
	d.create(workerTopic, config)
	x := &transfer{linkedDeployment: d, sdk: s, gateway: d.startGateway(), body: make([]byte, size), size: size, mode: mode}
	_, _ = rand.NewChaCha8([32]byte{}).Read(x.body) // never fails
	// Otherwise the server would deliver the scenarios' small bodies inline.
	x.gateway.intercept(isClaim, x.gateway.forwardWith("deliver", `"reference"`))
	return x
}

// eachTransfer runs a subtest for each worker and size, one after another, because they share the deployment.
func eachTransfer(t *testing.T, d linkedDeployment, sdks []sdk, run func(*testing.T, *transfer)) {
	for _, s := range sdks {
		for name, size := range map[string]int64{"single": singleBytes, "parts": partsBytes} {
			t.Run(s.name+"/"+name, func(t *testing.T) { run(t, newTransferOn(t, d, s, size, "stream")) })
		}
	}
}

// newTransferOn returns a transfer on a deployment that a parent test has started. It deletes its topic when t ends.
func newTransferOn(t *testing.T, d linkedDeployment, s sdk, size int64, mode string) *transfer {
	t.Helper()
	shared := d.deployment
	d.deployment = &deployment{Server: shared.Server, t: t, client: shared.client}
	t.Cleanup(func() { must(t, shared.client.DeleteTopic(shared.t.Context(), workerTopic)) })
	d.link.TakeTraffic()
	return newTransfer(t, d, s, size, mode)
}

func (x *transfer) digest() string { return fmt.Sprintf("%x", sha256.Sum256(x.body)) }

func (x *transfer) workerWith(s settings) command { return x.command.with(x.t, s) }

// keys returns the stored messages as "KEY SIZE", in the order of the log.
func (x *transfer) keys() []string {
	x.t.Helper()
	var messages []string
	for m, err := range x.client.PeekAll(x.t.Context(), workerTopic, client.PeekOptions{}) {
		must(x.t, err)
		messages = append(messages, fmt.Sprintf("%s %d", m.Key, m.Size))
	}
	return messages
}

func (x *transfer) startUpload(s settings) *program {
	x.t.Helper()
	path := filepath.Join(x.t.TempDir(), "body")
	must(x.t, os.WriteFile(path, x.body, 0o600))
	return x.workerWith(s).start(x.t, "upload", x.gateway.url, path)
}

// expectUploaded expects a producer to overcome every fault, to report its progress, and to store the body once. It returns the
// upload's traffic and the message.
func (x *transfer) expectUploaded(producer *program) (faultylink.Traffic, *client.Received) {
	x.t.Helper()
	traffic := x.expectSent(producer)
	x.link.Limit(faultylink.Rates{})
	message := onlyMessage(x.t, x.deployment, workerTopic)
	body, err := message.Bytes(x.t.Context())
	must(x.t, err)
	if !bytes.Equal(body, x.body) {
		x.t.Fatalf("the stored body of %d bytes differs from the %d that were sent", len(body), x.size)
	}
	return traffic, message
}

// expectSent is the part of expectUploaded that does not read the message.
func (x *transfer) expectSent(producer *program) faultylink.Traffic {
	x.t.Helper()
	producer.expectExit(0)
	expectValue(x.t, "faults that did not occur", x.link.Pending(), 0)
	var done []int64
	for _, line := range producer.linesAfter("progress ") {
		var bytes, total int64
		_, err := fmt.Sscan(line, &bytes, &total)
		must(x.t, err)
		expectValue(x.t, "total of a progress report", total, x.size)
		done = append(done, bytes)
	}
	if !x.isCLI() && (len(done) < 2 || !slices.IsSorted(done) || done[len(done)-1] != x.size) {
		x.t.Errorf("the progress was %v, want it to rise to %d in steps", done, x.size)
	}
	return x.link.TakeTraffic()
}

// store sends the body without a worker.
func (x *transfer) store() {
	x.t.Helper()
	object, err := x.client.UploadBytes(x.t.Context(), workerTopic, x.body)
	must(x.t, err)
	message := client.Message{Headers: map[string]string{"content-type": storedType}}
	results, err := x.client.Reference(x.t.Context(), workerTopic, []client.Reference{{Object: object, Message: message}}, client.Guard{})
	must(x.t, err)
	must(x.t, results[0].Results[0].Err)
	x.link.TakeTraffic()
}

// flipBitOnDisk damages the stored body, in whichever files of the data folder have it.
func (x *transfer) flipBitOnDisk() {
	x.t.Helper()
	flipped := false
	must(x.t, filepath.WalkDir(x.data, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		data, err := os.ReadFile(path)      // #nosec G122 -- the test's own folder
		if errors.Is(err, fs.ErrNotExist) { // the server has removed a temporary file
			return nil
		}
		at := bytes.Index(data, x.body[faultAt:faultAt+64])
		if err != nil || at < 0 {
			return err
		}
		data[at] ^= 1
		flipped = true
		return os.WriteFile(path, data, 0o600) // #nosec G122 G703 -- the test's own folder
	}))
	if !flipped {
		x.t.Fatal("the body is not in the data folder")
	}
}

func (x *transfer) startDownload(s settings) *program {
	x.t.Helper()
	worker := x.workerWith(s)
	worker.env = append(worker.env, "TMPDIR="+x.t.TempDir()) // a worker that the test kills cannot remove its files
	return worker.start(x.t, "download", x.gateway.url, x.mode)
}

// expectDownloaded expects a consumer to overcome every fault, to read the whole body after the given number of failed
// deliveries, and to acknowledge the message. It returns the download's traffic.
func (x *transfer) expectDownloaded(consumer *program, failures int) faultylink.Traffic {
	x.t.Helper()
	traffic, err := x.checkDownloaded(consumer, failures)
	must(x.t, err)
	return traffic
}

// checkDownloaded is expectDownloaded, but returns an error for what an expired timeout can cause.
func (x *transfer) checkDownloaded(consumer *program, failures int) (faultylink.Traffic, error) {
	x.t.Helper()
	if err := errors.Join(x.checkHandledOnce(consumer), checkValue("failed deliveries", len(consumer.linesAfter("failed ")), failures)); err != nil {
		return nil, err
	}
	expectValue(x.t, "faults that did not occur", x.link.Pending(), 0)
	return x.link.TakeTraffic(), nil
}

// checkHandledOnce waits for a consumer's exit, and returns an error unless it has read the body once and acknowledged it. A wrong body
// fails the test.
func (x *transfer) checkHandledOnce(consumer *program) error {
	x.t.Helper()
	status, digests := consumer.wait(), consumer.linesAfter("sha256 ")
	for _, digest := range digests {
		expectValue(x.t, "digest", digest, x.digest())
	}
	if status != 0 {
		return fmt.Errorf("the download failed:\n%s", consumer.output())
	}
	return errors.Join(checkValue("complete reads", len(digests), 1),
		checkValue("unfinished messages", x.unfinished(workerTopic, workerSubscription), 0))
}

// checkResumed returns an error unless a download has continued at the byte that a fault has hit.
func (x *transfer) checkResumed(consumer *program) (faultylink.Traffic, error) {
	x.t.Helper()
	traffic, err := x.checkDownloaded(consumer, 0)
	if got := traffic.Downloaded(); err == nil && (got < x.size || got > x.size+resumeSlack) {
		err = fmt.Errorf("the link carried %d bytes for a body of %d", got, x.size)
	}
	return traffic, err
}

// checkFailure waits for the first failed delivery, and returns an error unless its report matches a pattern.
func (x *transfer) checkFailure(consumer *program, pattern string) error {
	x.t.Helper()
	consumer.await("a failed delivery", func() bool { return consumer.hasExited() || len(consumer.linesAfter("failed ")) > 0 })
	if failures := consumer.linesAfter("failed "); len(failures) == 0 || !regexp.MustCompile(pattern).MatchString(failures[0]) {
		return fmt.Errorf("the deliveries failed with %q, want a match of %s", failures, pattern)
	}
	return nil
}

// expectNotHandled expects that no handler has reached the end of its input, and that the message is still there.
func (x *transfer) expectNotHandled(consumer *program) {
	x.t.Helper()
	expectEqual(x.t, "digests", consumer.linesAfter("sha256 "), nil)
	expectValue(x.t, "unfinished messages", x.unfinished(workerTopic, workerSubscription), 1)
}

// expectCurlGetsBody fetches the URL that a consumer has printed, with no headers.
func (x *transfer) expectCurlGetsBody(consumer *program) {
	x.t.Helper()
	urls := consumer.linesAfter("url ")
	if len(urls) != 1 || !strings.HasPrefix(urls[0], x.link.URL+"/") {
		x.t.Fatalf("the handler got the URLs %q, want one of the link", urls)
	}
	if body := run(x.t, ".", []string{"curl", "--disable", "--silent", "--show-error", "--fail", "--noproxy", "*", urls[0]}); body != string(x.body) {
		x.t.Errorf("curl got %d bytes that differ from the body", len(body))
	}
}
