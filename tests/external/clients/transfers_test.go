//go:build clients

package clients

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/spillway-mq/spillway/tests/support/faultylink"
)

const (
	mebibyte = 1 << 20
	// A body of singleBytes takes one request, and one of partsBytes takes three, of which the first two have partBytes.
	singleBytes, partsBytes, partBytes = 10 * mebibyte, 17*mebibyte + 1, 8 * mebibyte
	// neverInlineBytes is a size that a server delivers by reference, whatever the request prefers.
	neverInlineBytes = 33 * mebibyte
	// faultAt is the position of a fault in the body of a request or a response.
	faultAt = 7 * mebibyte
	// resumeSlack allows for bytes that had reached the client before a break, but not yet its SDK. It is far below faultAt, so
	// a download that starts again exceeds it.
	resumeSlack = mebibyte

	// corruptFailure matches the report of a damaged body.
	corruptFailure = "^corrupt:"
	// outageFailure is the error code with which the link rejects requests. A report must name it.
	outageFailure = "ServiceUnavailable"
)

// transferScenario is a test of the transfer contract. It runs with every SDK and the command line, for each of its sizes and modes.
type transferScenario struct {
	name string
	run  func(*testing.T, *transfer)
	// sizes are those of the body: singleBytes and partsBytes, unless it is set.
	sizes []int64
	// modes are the ways in which the handler gets the body. Uploads have none.
	modes []string
	// cliOnly excludes the SDKs.
	cliOnly bool
}

func transferScenarios() []transferScenario {
	stream, file, both := []string{"stream"}, []string{"file"}, []string{"stream", "file"}
	single := []int64{singleBytes}
	return []transferScenario{
		{name: "upload/clean", run: uploadCleanly},
		{name: "upload/break", run: uploadAfterBreak(settings{})},
		{name: "upload/break with a pipe", run: uploadAfterBreak(settings{"pipe": true}), cliOnly: true},
		{name: "upload/silence", run: impatiently(uploadAfterSilence)},
		{name: "upload/slowness", run: impatiently(uploadSlowly)},
		{name: "upload/flipped bit", run: uploadWithFlippedBit},
		{name: "upload/expired URL", run: uploadWithExpiredURL},
		{name: "upload/outage", run: impatiently(uploadInOutage)},
		{name: "upload/delays only its key", run: uploadDelaysOnlyItsKey, sizes: single},

		{name: "download/clean", run: downloadCleanly, modes: both},
		{name: "download/first bytes", run: streamBeginsEarly, modes: stream},
		{name: "download/break", run: downloadAfterBreak, modes: both},
		{name: "download/silence", run: impatiently(downloadAfterSilence), modes: both},
		{name: "download/slowness", run: impatiently(downloadSlowly), modes: both},
		{name: "download/flipped bit", run: streamWithFlippedBit, modes: stream},
		{name: "download/flipped bit", run: fileWithFlippedBit, modes: file},
		{name: "download/flipped bit on disk", run: downloadDamagedObject, modes: both},
		{name: "download/expired URL", run: downloadWithExpiredURL, modes: both},
		{name: "download/outage", run: impatiently(downloadInOutage), modes: both},
		{name: "download/late reader", run: impatiently(downloadWithPause("read_delay")), modes: stream},
		{name: "download/pausing reader", run: impatiently(downloadWithPause("read_pause")), modes: stream},
		{name: "download/for curl", run: urlForCurl, sizes: single, modes: []string{"url"}},
	}
}

// TestTransfers runs the sizes and modes that runScenarios leaves out.
func TestTransfers(t *testing.T) {
	t.Parallel()
	binary := buildServer(t)
	workers := allWorkers(t, binary)
	for _, s := range transferScenarios() {
		s.runWithEach(t, binary, workers, s.cases()[1:])
	}
}

type transferCase struct {
	size int64
	mode string
}

// cases returns each size with each mode. The first has several parts, if the scenario allows that.
func (s transferScenario) cases() (all []transferCase) {
	if s.sizes == nil {
		s.sizes = []int64{partsBytes, singleBytes}
	}
	if s.modes == nil {
		s.modes = []string{"file"}
	}
	for _, size := range s.sizes {
		for _, mode := range s.modes {
			all = append(all, transferCase{size, mode})
		}
	}
	return all
}

// runWithEach starts a parallel subtest for each worker and case.
func (s transferScenario) runWithEach(t *testing.T, binary string, workers []sdk, cases []transferCase) {
	sizeNames := map[int64]string{singleBytes: "single", partsBytes: "parts", neverInlineBytes: "large"}
	for _, w := range workers {
		if s.cliOnly && !w.isCLI() {
			continue
		}
		for _, c := range cases {
			t.Run(strings.Join([]string{w.name, s.name, sizeNames[c.size], c.mode}, "/"), func(t *testing.T) {
				t.Parallel()
				s.run(t, newTransfer(t, startOnDataFolder(t, binary), w, c.size, c.mode))
			})
		}
	}
}

// impatiently runs a scenario that waits for the stall timeout or the retry period, and that returns an error if one expires early.
func impatiently(try func(x *transfer, timeout time.Duration) error) func(*testing.T, *transfer) {
	return func(t *testing.T, x *transfer) { withGrowingTimeout(t, x, 2*time.Second, try) }
}

func impatient(timeout time.Duration) settings {
	return settings{"stall_timeout": timeout.Seconds(), "retry_for": timeout.Seconds()}
}

func fault(kind faultylink.Kind) faultylink.Fault { return faultylink.Fault{Kind: kind, At: faultAt} }

// slowerThan returns a rate at which reaching faultAt takes longer than timeout.
func slowerThan(timeout time.Duration) faultylink.Rates {
	return faultylink.Rates{PerConnection: faultAt / (1.5 * timeout.Seconds())}
}

// uploadCleanly also checks the progress reports, the content type, and the number of requests.
func uploadCleanly(t *testing.T, x *transfer) {
	producer := x.startUpload(settings{"content_type": "video/mp4"})
	traffic, message := x.expectUploaded(producer)
	expectValue(t, "uploaded bytes", traffic.Uploaded(), x.size)
	expectValue(t, "requests", len(traffic), map[int64]int{singleBytes: 1, partsBytes: 3}[x.size])
	expectValue(t, "content type", message.Headers()["content-type"], "video/mp4")
}

func uploadAfterBreak(s settings) func(*testing.T, *transfer) {
	return func(t *testing.T, x *transfer) { must(t, x.checkUploadResumes(faultylink.Break, s)) }
}

func uploadAfterSilence(x *transfer, timeout time.Duration) error {
	return x.checkUploadResumes(faultylink.Silence, settings{"stall_timeout": timeout.Seconds()})
}

// uploadSlowly breaks an upload after it has made progress for longer than the stall timeout and the retry period.
func uploadSlowly(x *transfer, timeout time.Duration) error {
	x.link.Limit(slowerThan(timeout))
	return x.checkUploadResumes(faultylink.Break, impatient(timeout))
}

// checkUploadResumes returns an error unless only the request which a fault has hit is sent again.
func (x *transfer) checkUploadResumes(kind faultylink.Kind, s settings) error {
	x.t.Helper()
	x.link.Inject(fault(kind))
	producer := x.startUpload(s)
	if producer.wait() != 0 {
		return fmt.Errorf("the upload failed:\n%s", producer.output())
	}
	traffic, message := x.expectUploaded(producer)
	expectValue(x.t, "content type", message.Headers()["content-type"], "")
	return checkValue("uploaded bytes", traffic.Uploaded(), x.size+faultAt)
}

func uploadWithFlippedBit(t *testing.T, x *transfer) {
	x.link.Inject(fault(faultylink.FlipBit))
	traffic, _ := x.expectUploaded(x.startUpload(settings{}))
	repeated := map[int64]int64{singleBytes: singleBytes, partsBytes: partBytes}[x.size]
	expectValue(t, "uploaded bytes", traffic.Uploaded(), x.size+repeated)
}

func uploadWithExpiredURL(t *testing.T, x *transfer) {
	x.link.Inject(faultylink.Fault{Kind: faultylink.ExpireURL})
	traffic, _ := x.expectUploaded(x.startUpload(settings{}))
	expectValue(t, "uploaded bytes", traffic.Uploaded(), x.size)
	expectValue(t, "requests with the expired URL", countStatus(traffic, http.StatusForbidden), 1)
}

func countStatus(traffic faultylink.Traffic, status int) (n int) {
	for _, r := range traffic {
		if r.Status == status {
			n++
		}
	}
	return n
}

// uploadInOutage expects an error from a store that always fails, although each attempt sends all of its bytes.
func uploadInOutage(x *transfer, timeout time.Duration) error {
	x.link.Inject(faultylink.Fault{Kind: faultylink.Outage})
	producer := x.startUpload(impatient(timeout))
	producer.expectFailure("error ")
	expectNoSignature(producer)
	expectValue(x.t, "stored messages", len(x.keys()), 0)
	if output := producer.output(); !strings.Contains(output, outageFailure) {
		return fmt.Errorf("the error does not contain %q:\n%s", outageFailure, output)
	}
	return nil
}

// uploadDelaysOnlyItsKey silences the upload of one key. Another key's upload and small message must pass it.
func uploadDelaysOnlyItsKey(t *testing.T, x *transfer) {
	file := func(key string, body []byte) string {
		path := filepath.Join(t.TempDir(), key)
		must(t, os.WriteFile(path, body, 0o600))
		return path
	}
	x.link.Inject(fault(faultylink.Silence))
	producer := x.workerWith(settings{"stall_timeout": 600}).start(t, "upload", x.gateway.url,
		file("held", x.body), file("held", []byte("later")), file("large", x.body[:2*mebibyte]), file("small", []byte("small")))
	producer.await("the other keys", func() bool { return x.link.Pending() == 0 && len(x.keys()) >= 2 })
	expectEqual(t, "stored during the upload", sorted(x.keys()), []string{"large 2097152", "small 5"})

	x.link.BreakConnections()
	producer.expectExit(0)
	expectEqual(t, "stored afterwards", x.keys()[2:], []string{fmt.Sprint("held ", x.size), "held 5"})
}

func downloadCleanly(t *testing.T, x *transfer) {
	x.store()
	consumer := x.startDownload(settings{})
	traffic := x.expectDownloaded(consumer, 0)
	expectValue(t, "downloaded bytes", traffic.Downloaded(), x.size)
	expectValue(t, "requests", len(traffic), map[int64]int{singleBytes: 1, partsBytes: 3}[x.size])
	expectEqual(t, "content types", consumer.linesAfter("type "), []string{storedType})
}

// streamBeginsEarly expects the handler to get the start of a body while the link holds back a later part.
func streamBeginsEarly(_ *testing.T, x *transfer) {
	x.store()
	x.link.Inject(fault(faultylink.Silence))
	consumer := x.startDownload(settings{"stall_timeout": 600})
	consumer.awaitOutput("reading\n")
	consumer.await("the silence", func() bool { return x.link.Pending() == 0 })
	x.expectNotHandled(consumer)
	x.link.BreakConnections()
	x.expectDownloaded(consumer, 0)
}

func downloadAfterBreak(t *testing.T, x *transfer) {
	must(t, x.checkDownloadResumes(settings{}, fault(faultylink.Break)))
}

func downloadAfterSilence(x *transfer, timeout time.Duration) error {
	return x.checkDownloadResumes(settings{"stall_timeout": timeout.Seconds()}, fault(faultylink.Silence))
}

// downloadSlowly breaks a download after it has made progress for longer than the stall timeout and the retry period.
func downloadSlowly(x *transfer, timeout time.Duration) error {
	x.store()
	x.link.Limit(slowerThan(timeout))
	x.link.Inject(fault(faultylink.Break))
	traffic, err := x.checkResumed(x.startDownload(impatient(timeout)))
	if err != nil {
		return err
	}
	return checkValue("requests", len(traffic), map[int64]int{singleBytes: 2, partsBytes: 4}[x.size])
}

// downloadWithPause breaks a download whose handler does not read for longer than the stall timeout and the retry period.
func downloadWithPause(setting string) func(*transfer, time.Duration) error {
	return func(x *transfer, timeout time.Duration) error {
		s := impatient(timeout)
		s[setting] = 1.5 * timeout.Seconds()
		return x.checkDownloadResumes(s, fault(faultylink.Break))
	}
}

// checkDownloadResumes stores the body, and downloads it with the given faults.
func (x *transfer) checkDownloadResumes(s settings, faults ...faultylink.Fault) error {
	x.t.Helper()
	x.store()
	x.link.Inject(faults...)
	_, err := x.checkResumed(x.startDownload(s))
	return err
}

// streamWithFlippedBit expects the first delivery to fail, and the second to succeed.
func streamWithFlippedBit(t *testing.T, x *transfer) {
	x.store()
	x.link.Inject(fault(faultylink.FlipBit))
	consumer := x.startDownload(settings{})
	x.expectDownloaded(consumer, 1)
	must(t, x.checkFailure(consumer, corruptFailure))
}

// fileWithFlippedBit expects the download to be repeated within the first delivery.
func fileWithFlippedBit(t *testing.T, x *transfer) {
	x.store()
	x.link.Inject(fault(faultylink.FlipBit))
	traffic := x.expectDownloaded(x.startDownload(settings{}), 0)
	expectValue(t, "downloaded bytes", traffic.Downloaded(), 2*x.size)
}

func downloadDamagedObject(t *testing.T, x *transfer) {
	x.store()
	x.flipBitOnDisk()
	consumer := x.startDownload(settings{})
	must(t, x.checkFailure(consumer, corruptFailure))
	x.expectNotHandled(consumer)
}

// downloadWithExpiredURL lets the URL expire in the middle of a download.
func downloadWithExpiredURL(t *testing.T, x *transfer) {
	must(t, x.checkDownloadResumes(settings{}, fault(faultylink.Break), faultylink.Fault{Kind: faultylink.ExpireURL}))
	expectValue(t, "renewals", len(x.gateway.received(isExtension)), 1)
}

// downloadInOutage ends a download halfway. The handler must get an error and no end of input, and the message must stay.
func downloadInOutage(x *transfer, timeout time.Duration) error {
	x.store()
	x.link.Inject(fault(faultylink.Break), faultylink.Fault{Kind: faultylink.Outage})
	consumer := x.startDownload(impatient(timeout))
	if err := x.checkFailure(consumer, outageFailure); err != nil {
		return err
	}
	x.expectNotHandled(consumer)
	expectNoSignature(consumer)

	x.link.Inject()
	return x.checkHandledOnce(consumer)
}

// urlForCurl lets the server deliver the body as it prefers, so the SDK may have to ask for the URL.
func urlForCurl(t *testing.T, x *transfer) {
	x.store()
	x.gateway.setRule(nil)
	consumer := x.startDownload(settings{})
	consumer.expectExit(0)
	expectValue(t, "requests of the worker", len(x.link.TakeTraffic()), 0)
	x.expectCurlGetsBody(consumer)
}

// expectNoSignature checks that a worker's errors do not reveal a presigned URL.
func expectNoSignature(p *program) {
	p.t.Helper()
	if strings.Contains(strings.ToLower(p.output()), "signature=") {
		p.t.Error("the output contains a presigned URL")
	}
}
